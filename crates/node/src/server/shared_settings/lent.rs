//! A replica's applier executes a statement with the settings that its session had at the primary.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_mysqld::{ControlError, Host, Session, SharedSettings};
use quorate_net::Net;
use quorate_role::Phase;
use quorate_types::{Gtid, GtidSet, chain};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use super::{Known, SettingsKeeper};
use crate::server::{ANSWER_MAX, settings_history};

/// For what comes before the statement. A server that takes longer is busy with something, and stops no applier.
const CATCH_UP_S: f64 = 0.2;
/// For the statement to come. Then the server is as the cluster wants it again.
const LENT_FOR: Duration = Duration::from_secs(2);
/// The same if it still has something to execute: that may wait for another setting.
const LENT_MAX: Duration = Duration::from_secs(10);
/// Whether it has executed something, without waiting for it.
const LOOK_S: f64 = 0.001;
/// One primary asks, for one statement after the other.
const ORDERS_MAX: usize = 4;

/// Has the own server apply statements with other settings; the error says why it does not.
pub(crate) type ExecuteWith =
    Arc<dyn Fn(Lending) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// What the primary's node asks for.
pub(crate) struct Lending {
    pub(crate) settings: SharedSettings,
    /// A statement that had others, and may not be accepted here yet.
    pub(crate) after: GtidSet,
    /// None if new sessions of the primary have the same settings.
    pub(crate) only_for: Option<OneStatement>,
}

/// A statement whose session has settings of its own. Rows behind it must not be applied with them.
#[derive(Clone, Debug)]
pub(crate) struct OneStatement {
    pub(crate) gtid: Gtid,
    /// Those of the other sessions.
    pub(crate) usual: SharedSettings,
}

pub(super) struct Order {
    lending: Lending,
    done: oneshot::Sender<Result<(), String>>,
}

/// Other settings than the cluster's, for an applier.
#[derive(Debug)]
pub(super) struct Lent {
    /// Those that the server had.
    pub(super) own: SharedSettings,
    since: Instant,
    /// The feed gives the server nothing behind it.
    pub(super) only_for: Option<OneStatement>,
}

/// Lets the feed go on when it is dropped.
struct Unbind<'b>(&'b watch::Sender<Option<Gtid>>);

impl Drop for Unbind<'_> {
    fn drop(&mut self) {
        self.0.send_replace(None);
    }
}

pub(super) fn orders() -> (ExecuteWith, mpsc::Receiver<Order>) {
    let (orders, received) = mpsc::channel(ORDERS_MAX);
    let execute_with = move |lending| {
        let orders = orders.clone();
        async move {
            let (done, is_done) = oneshot::channel();
            let order = Order { lending, done };
            let not_ready = "its server is not ready".to_owned();
            if orders.try_send(order).is_err() {
                return Err(not_ready);
            }
            is_done.await.unwrap_or(Err(not_ready))
        }
        .boxed()
    };
    (Arc::new(execute_with), received)
}

impl<N: Net, H: Host> SettingsKeeper<N, H> {
    /// Whether the session can be used further.
    pub(super) async fn obey(
        &self,
        order: Order,
        session: &mut Session,
        known: &mut Known,
    ) -> bool {
        // For backups and archives, if the primary fails right behind the statement.
        settings_history::hear(&self.context, &order.lending.settings);
        let obeyed = self.execute_with(&order.lending, session, known);
        let obeyed = timeout(ANSWER_MAX, obeyed).await;
        let (answer, is_usable) = match obeyed {
            Ok(Ok(answer)) => (answer.map_err(str::to_owned), true),
            Ok(Err(error)) => (Err(chain(&error)), error.session_is_usable()),
            Err(_) => (Err("mysqld does not answer".to_owned()), false),
        };
        // Who asked may have gone on.
        let _ = order.done.send(answer);
        is_usable
    }

    async fn execute_with(
        &self,
        lending: &Lending,
        session: &mut Session,
        known: &mut Known,
    ) -> Result<Result<(), &'static str>, ControlError> {
        let Lending {
            settings,
            after,
            only_for,
        } = lending;
        self.end_statement(session, known).await?;
        let Ok(_between_jobs) = self.state.try_lock() else {
            return Ok(Err("its server changes its role"));
        };
        if self.context.latest.control.borrow().phase != Phase::Replica {
            return Ok(Err("it is no replica"));
        }
        if session.applier_executes_with(settings).await? {
            if let Some(lent) = &mut known.lent {
                lent.since = Instant::now();
                self.bind(lent, only_for.clone());
            }
            return Ok(Ok(()));
        }
        let mut before = GtidSet::clone(&self.context.accepted());
        before.union(after);
        if !session.executes(&before, CATCH_UP_S).await? {
            return Ok(Err("its server lags"));
        }
        let now = session.new_sessions_execute_with().await?;
        // Before anything is changed: an answer may be missing.
        let lent = known.lent.get_or_insert_with(|| Lent {
            own: now.clone(),
            since: Instant::now(),
            only_for: None,
        });
        lent.since = Instant::now();
        self.bind(lent, only_for.clone());
        session.have_applier_execute_with(settings, &now).await?;
        Ok(Ok(()))
    }

    fn bind(&self, lent: &mut Lent, only_for: Option<OneStatement>) {
        let bound = only_for.as_ref().map(|statement| statement.gtid);
        self.context.latest.feed_bound.send_replace(bound);
        lent.only_for = only_for;
    }

    /// Has the applier go on with the usual settings behind a statement that had its own, once that is executed or
    /// never comes.
    async fn end_statement(
        &self,
        session: &mut Session,
        known: &mut Known,
    ) -> Result<(), ControlError> {
        let Some(lent) = &mut known.lent else {
            return Ok(());
        };
        let Some(OneStatement { gtid, usual }) = lent.only_for.clone() else {
            return Ok(());
        };
        let is_over = match self.context.accepted().contains(gtid) {
            true => {
                session
                    .executes(&[gtid].into_iter().collect(), CATCH_UP_S)
                    .await?
            }
            false => lent.since.elapsed() >= LENT_FOR,
        };
        if !is_over {
            return Ok(());
        }
        let between_jobs = self.state.try_lock();
        let phase = self.context.latest.control.borrow().phase.clone();
        let applies_more = match phase {
            Phase::Replica if between_jobs.is_err() => return Ok(()),
            Phase::Replica => true,
            // It leaves the applier alone until everything is executed.
            Phase::Promoting { .. } => !session.executes(&self.context.accepted(), LOOK_S).await?,
            _ => false,
        };
        // Whatever fails: a server that gets no more transactions is worse than one that is compared later.
        let _unbinds = Unbind(&self.context.latest.feed_bound);
        (lent.only_for, lent.since) = (None, Instant::now());
        if applies_more {
            let now = session.new_sessions_execute_with().await?;
            session.have_applier_execute_with(&usual, &now).await?;
        }
        session.close_computing_tables().await
    }

    /// Gives the server its own settings back when the statement is over.
    pub(super) async fn give_back(
        &self,
        session: &mut Session,
        known: &mut Known,
        phase: &Phase,
    ) -> Result<(), ControlError> {
        self.end_statement(session, known).await?;
        let Some(lent) = known.lent.as_ref().filter(|lent| lent.only_for.is_none()) else {
            return Ok(());
        };
        let since = lent.since.elapsed();
        let accepted = self.context.accepted();
        let is_needed = *phase == Phase::Replica
            && (since < LENT_FOR
                || since < LENT_MAX && !session.executes(&accepted, LOOK_S).await?);
        if is_needed {
            return Ok(());
        }
        let mut own = lent.own.clone();
        if *phase == Phase::Replica {
            self.hear_the_primary(known).await;
            // One of them may be the cluster's by now.
            for (name, value) in &mut own {
                if let Some(kept) = known.kept.get(name) {
                    value.clone_from(kept);
                }
            }
        }
        let now = session.new_sessions_execute_with().await?;
        let is_other = |(name, value): &(&String, &String)| now.get(*name) != Some(*value);
        for (name, value) in own.iter().filter(is_other) {
            session.set_shared(name, value).await?;
        }
        if *phase == Phase::Replica && !session.applier_executes_with(&own).await? {
            known.fresh.extend(own.into_keys());
        }
        known.lent = None;
        Ok(())
    }
}
