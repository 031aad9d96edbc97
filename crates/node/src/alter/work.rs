//! Work on one change, from its first row to its last.

use std::sync::atomic::Ordering;

use quorate_mysqld::{AlterError, FoundTable, TableCopy};
use quorate_net::Net;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::change::{Change, Copied, Ending, Failure, Place};
use super::changed::{ALL, Follower, SOME};
use super::finish::{Purpose, under_lock};
use super::orders::{Answer, Asked, Order};
use super::pace::{Pace, slowest};
use super::steps::Steps;
use super::tries::Tries;
use super::worker::Worker;
use super::{HOLD_MAX, LOOK};
use crate::log::Log;

/// How often a step with a duplicate is tried again before the table is locked to find out the truth.
const DUPLICATES: u32 = 3;
/// So many entries of the log are followed before it is noted, if nothing is copied.
const NOTE_AFTER: u64 = 10_000;
/// So few entries of the log can be followed while the table is locked.
const FEW: u64 = 100;
/// How often in a row the last step may take too long.
const HOLDS_MAX: u32 = 20;

pub(super) struct Work<'w, N> {
    worker: &'w Worker<N>,
    steps: Steps,
    follower: Follower<Log>,
    pace: Pace,
    /// So many steps in a row met a duplicate.
    duplicates: u32,
    /// Tries to lock the table, and when the next one comes.
    tries: Tries,
    next_try: Instant,
}

impl<'w, N: Net> Work<'w, N> {
    /// Goes on from a note, or begins anew if the new table is not there.
    pub(super) async fn resume(worker: &'w Worker<N>, change: Change) -> Result<Self, Failure> {
        let mut session = worker.copying_session().await?;
        let alteration = change.alteration();
        let size = FoundTable::find(&mut session, &change.name()).await?;
        let (change, copy) = match change.made {
            true => {
                let resumed = TableCopy::resume(&mut session, &alteration, change.started_s);
                (change, resumed.await?)
            }
            // Its primary died before that.
            false => worker.make_new_table(&mut session, change).await??,
        };
        let holds = worker.holds.load(Ordering::Relaxed);
        if holds >= HOLDS_MAX {
            let why = format!(
                "the last step took longer than {HOLD_MAX:?} each of {holds} times: try it when less is written"
            );
            return Err(Failure::given_up(why));
        }
        let (table, tries) = (copy.followed().clone(), Tries::new(holds));
        Ok(Self {
            worker,
            follower: Follower::new(worker.log.clone(), table, &change.followed, SOME),
            steps: Steps {
                session,
                copy,
                change,
                is_locked: false,
            },
            pace: Pace::new(size.rows, size.bytes),
            duplicates: 0,
            next_try: Instant::now() + tries.pause(),
            tries,
        })
    }

    /// Works until the change has ended, and gives its last note.
    pub(super) async fn run(
        mut self,
        orders: &mut mpsc::Receiver<Asked>,
    ) -> Result<Change, Failure> {
        loop {
            if let Ok(asked) = orders.try_recv() {
                self.obey(asked).await?;
            }
            if self.steps.change.ended.is_none() {
                match self.step().await {
                    Ok(()) => {}
                    Err(Failure::Duplicate(why)) => {
                        self.duplicates += 1;
                        tracing::debug!("a step is tried again: {why}");
                        // Of what was given out, nothing is copied since the last note.
                        self.follow_from(ALL);
                        sleep(LOOK).await;
                    }
                    Err(Failure::Anew(why)) => self.begin_anew(&why).await?,
                    Err(Failure::Final(why)) => self.fail(&why),
                    Err(interrupted @ Failure::Interrupted(_)) => return Err(interrupted),
                }
            }
            if let Some(ended) = &self.steps.change.ended {
                let (table, change) = (self.steps.change.name(), &self.steps.change.change);
                match ended.why().as_str() {
                    "" => tracing::info!(%table, change, "the table is changed"),
                    why => tracing::info!(%table, change, "the table stays as it was: {why}"),
                }
                let change = self.steps.change.clone();
                self.worker.clear(&mut self.steps.session, &change).await?;
                return Ok(change);
            }
        }
    }

    fn fail(&mut self, why: &AlterError) {
        let change = &mut self.steps.change;
        change.ended = Some(Ending::failed(why, &change.schema));
    }

    /// Begins where the last note says.
    fn follow_from(&mut self, keys_max: usize) {
        let table = self.steps.copy.followed().clone();
        let place = &self.steps.change.followed;
        self.follower = Follower::new(self.worker.log.clone(), table, place, keys_max);
    }

    async fn begin_anew(&mut self, why: &str) -> Result<(), Failure> {
        tracing::info!("the rows are copied anew: {why}");
        let change = self.steps.change.clone();
        let made = self
            .worker
            .make_new_table(&mut self.steps.session, change)
            .await?;
        match made {
            Ok((change, copy)) => {
                (self.steps.change, self.steps.copy) = (change, copy);
                self.follow_from(SOME);
            }
            Err(why) => self.fail(&why),
        }
        Ok(())
    }

    async fn step(&mut self) -> Result<(), Failure> {
        if self.duplicates > DUPLICATES && Instant::now() >= self.next_try {
            let rows = self.pace.rows();
            let place = self.steps.change.followed.clone();
            return self.alone(Purpose::Copy { rows }, place).await;
        }
        self.follower.catch_up(&mut self.steps).await?;
        let change = &self.steps.change;
        if change.copied == Copied::All && self.duplicates > 0 {
            self.no_duplicates();
        } else if change.paused {
            self.rest("is paused").await?;
        } else if let Some((node, lag)) = slowest(&self.worker.context.cluster_view()) {
            let lag = lag.as_secs_f64();
            self.rest(&format!("waits for node {node}, which lags by {lag:.1} s"))
                .await?;
        } else if change.copied != Copied::All {
            self.copy().await?;
        } else if Instant::now() < self.next_try {
            self.rest("waits for a transaction that uses the table")
                .await?;
        } else {
            self.end().await?;
        }
        Ok(())
    }

    async fn rest(&mut self, doing: &str) -> Result<(), Failure> {
        self.worker.tell(Some(self.steps.change.told(doing)));
        let (place, noted) = (self.follower.place(), &self.steps.change.followed);
        // The log is not kept for ever.
        if place.next > noted.next + NOTE_AFTER {
            let next = Change {
                followed: place,
                ..self.steps.change.clone()
            };
            self.steps.commit(next).await?;
        }
        sleep(LOOK).await;
        Ok(())
    }

    fn no_duplicates(&mut self) {
        self.duplicates = 0;
        self.follow_from(SOME);
    }

    async fn copy(&mut self) -> Result<(), Failure> {
        self.worker
            .tell(Some(self.steps.change.told("copies rows")));
        let rows = self.pace.rows();
        let began = Instant::now();
        self.steps.copy_rows(rows, self.follower.place()).await?;
        self.pace.took(began.elapsed());
        if self.duplicates > 0 {
            self.no_duplicates();
        }
        Ok(())
    }

    async fn end(&mut self) -> Result<(), Failure> {
        self.worker
            .tell(Some(self.steps.change.told("puts the new table in place")));
        self.steps.copy.get_ready(&mut self.steps.session).await?;
        while self.follower.behind() > FEW {
            self.follower.catch_up(&mut self.steps).await?;
        }
        self.alone(Purpose::Rename, self.follower.place()).await
    }

    /// Does what needs the table for itself, or notes when to try again.
    async fn alone(&mut self, purpose: Purpose, place: Place) -> Result<(), Failure> {
        let mut other = self.worker.session().await?;
        let (log, holds) = (&self.worker.log, &self.worker.holds);
        // It counts until it is known to be over.
        holds.fetch_add(1, Ordering::Relaxed);
        let wait = self.tries.wait();
        let done = under_lock(&mut self.steps, log, &mut other, (purpose, &place), wait).await;
        if !matches!(done, Err(Failure::Interrupted(_))) {
            holds.store(0, Ordering::Relaxed);
        }
        match done {
            Ok(true) => {
                self.tries = Tries::new(0);
                self.no_duplicates();
                Ok(())
            }
            Ok(false) => {
                let holders = self.steps.copy.holders(&mut other).await?;
                self.tries.failed(holders);
                self.next_try = Instant::now() + self.tries.pause();
                Ok(())
            }
            // Nobody else was there: it is so.
            Err(Failure::Duplicate(why)) => Err(Failure::Final(why)),
            Err(failure) => Err(failure),
        }
    }

    async fn obey(&mut self, asked: Asked) -> Result<(), Failure> {
        let mut next = self.steps.change.clone();
        let table = next.name();
        let text = match &asked.order {
            Order::Start { alteration, ticket } => {
                let is_same =
                    !ticket.is_empty() && (*ticket == next.ticket || next.does(alteration));
                let answer = match next.ending_of(ticket) {
                    Some(ending) if !ticket.is_empty() => Answer::Ended(ending),
                    _ if is_same => Answer::Runs {
                        id: next.id,
                        ticket: next.ticket,
                    },
                    _ => Answer::NotNow(format!("{table} is being changed: one table at a time")),
                };
                asked.answer(answer);
                return Ok(());
            }
            Order::Stop { ticket } if !ticket.is_empty() && *ticket != next.ticket => {
                asked.answer(Answer::NotNow("that change is not under way".to_owned()));
                return Ok(());
            }
            Order::Pause => {
                next.paused = true;
                format!("the change of {table} is paused, and stays so when the primary changes")
            }
            Order::Resume => {
                next.paused = false;
                format!("the change of {table} goes on")
            }
            Order::Stop { .. } => {
                next.ended = Some(Ending::stopped());
                format!("the change of {table} is stopped, and the table as it was")
            }
        };
        self.steps.commit(next).await?;
        asked.answer(Answer::Done(text));
        Ok(())
    }
}
