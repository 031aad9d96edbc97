//! The main loop of one online schema change, from the first copied row to the cutover.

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

/// How many times a step is retried after a duplicate key error before the table is locked to
/// confirm the error.
const DUPLICATES: u32 = 3;
/// While the copy is idle, the checkpoint is saved whenever it has advanced by more than this many
/// log entries.
const NOTE_AFTER: u64 = 10_000;
/// The maximum number of unread log entries at the start of the cutover. They must be processed
/// while the table is locked.
const FEW: u64 = 100;
/// How many consecutive steps under the table lock may be interrupted, usually by the time limit,
/// before the change is abandoned.
const HOLDS_MAX: u32 = 20;

/// A running online schema change on the primary.
pub(super) struct Work<'w, N> {
    worker: &'w Worker<N>,
    steps: Steps,
    follower: Follower<Log>,
    pace: Pace,
    /// The number of consecutive steps that failed with a duplicate key error.
    duplicates: u32,
    /// The backoff for attempts to lock the table. `next_try` is the earliest time of the next
    /// attempt.
    tries: Tries,
    next_try: Instant,
}

impl<'w, N: Net> Work<'w, N> {
    /// Resumes a change from its saved state. Creates the shadow table first if that has not
    /// happened yet.
    pub(super) async fn resume(worker: &'w Worker<N>, change: Change) -> Result<Self, Failure> {
        let mut session = worker.copying_session().await?;
        let alteration = change.alteration();
        let size = FoundTable::find(&mut session, &change.name()).await?;
        let (change, copy) = match change.made {
            true => {
                let resumed = TableCopy::resume(&mut session, &alteration, change.started_s);
                (change, resumed.await?)
            }
            // The previous primary failed before it had created the shadow table.
            false => worker.make_new_table(&mut session, change).await??,
        };
        let holds = worker.holds.load(Ordering::Relaxed);
        if holds >= HOLDS_MAX {
            let why = format!(
                "the cutover exceeded its time limit of {HOLD_MAX:?} in {holds} consecutive \
                 attempts; try again when the write load is lower"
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

    /// Runs the change until it has succeeded, failed or been stopped, and returns its final state.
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
                        tracing::debug!(error = %why, "duplicate key in the shadow table; retrying the step");
                        // The changed rows since the last saved checkpoint were rolled back, so
                        // read them again, in a single batch.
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
                    "" => tracing::info!(%table, change, "online schema change completed"),
                    why => tracing::info!(%table, change, error = %why, "online schema change aborted; the table was not changed"),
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

    /// Restarts the tracking of changed rows at the last saved checkpoint, with batches of
    /// `keys_max` keys.
    fn follow_from(&mut self, keys_max: usize) {
        let table = self.steps.copy.followed().clone();
        let place = &self.steps.change.followed;
        self.follower = Follower::new(self.worker.log.clone(), table, place, keys_max);
    }

    async fn begin_anew(&mut self, why: &str) -> Result<(), Failure> {
        tracing::info!(reason = %why, "restarting the row copy of the online schema change");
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
            self.rest(&format!("is waiting for node {node}, which lags by {lag:.1} s"))
                .await?;
        } else if change.copied != Copied::All {
            self.copy().await?;
        } else if Instant::now() < self.next_try {
            self.rest("is waiting for a transaction that uses the table")
                .await?;
        } else {
            self.end().await?;
        }
        Ok(())
    }

    /// Reports `doing` in the status, and sleeps for one poll interval.
    async fn rest(&mut self, doing: &str) -> Result<(), Failure> {
        self.worker.tell(Some(self.steps.change.told(doing)));
        let (place, noted) = (self.follower.place(), &self.steps.change.followed);
        // Save the checkpoint now and then, because old log entries are purged.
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
            .tell(Some(self.steps.change.told("is copying rows")));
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
            .tell(Some(self.steps.change.told("is performing the cutover")));
        self.steps.copy.get_ready(&mut self.steps.session).await?;
        while self.follower.behind() > FEW {
            self.follower.catch_up(&mut self.steps).await?;
        }
        self.alone(Purpose::Rename, self.follower.place()).await
    }

    /// Performs `purpose` under the exclusive table lock, or schedules a retry if the lock is not
    /// granted.
    async fn alone(&mut self, purpose: Purpose, place: Place) -> Result<(), Failure> {
        let mut other = self.worker.session().await?;
        let (log, holds) = (&self.worker.log, &self.worker.holds);
        // Count the attempt as interrupted until it is known to have finished.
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
            // No other session could write under the lock, so the duplicate is genuine.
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
                    _ => Answer::NotNow(format!("an online schema change of {table} is already \
                         running, and only one can run at a time")),
                };
                asked.answer(answer);
                return Ok(());
            }
            Order::Stop { ticket } if !ticket.is_empty() && *ticket != next.ticket => {
                asked.answer(Answer::NotNow("the requested online schema change is not running".to_owned()));
                return Ok(());
            }
            Order::Pause => {
                next.paused = true;
                format!("Online schema change of {table} paused; it stays paused after a failover \
                     or switchover")
            }
            Order::Resume => {
                next.paused = false;
                format!("Online schema change of {table} resumed")
            }
            Order::Stop { .. } => {
                next.ended = Some(Ending::stopped());
                format!("Online schema change of {table} stopped; the table was not changed")
            }
        };
        self.steps.commit(next).await?;
        asked.answer(Answer::Done(text));
        Ok(())
    }
}
