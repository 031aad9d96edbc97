//! Temporarily overrides the settings of a replica's applier at the primary's request.
//!
//! The applier must execute a statement with the primary's settings, even if this node has not yet
//! learned of a recent change to them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_mysqld::{ControlError, Host, Session, SharedSettings};
use quorate_net::Net;
use quorate_role::Phase;
use quorate_types::{GtidSet, chain};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::{Known, SettingsKeeper};
use crate::server::{ANSWER_MAX, settings_history};

/// How long to wait, in seconds, for the server to execute the transactions before the statement. A
/// server that needs longer is busy, so its applier is not stopped.
pub(super) const CATCH_UP_S: f64 = 0.2;
/// How long an override waits for its statement to arrive. The cluster's settings are then
/// restored.
const LENT_FOR: Duration = Duration::from_secs(2);
/// How long an override may last while the server still has transactions to apply, which may be
/// waiting for another setting.
const LENT_MAX: Duration = Duration::from_secs(10);
/// The timeout, in seconds, for checking whether the server has executed a GTID set without waiting
/// for it.
pub(super) const LOOK_S: f64 = 0.001;
/// The capacity of the request queue. It is small because only the primary sends requests, one
/// statement at a time.
const ORDERS_MAX: usize = 4;

/// Makes this node's applier execute the next statements with the given settings, after it has
/// executed the given GTIDs. The error says why it cannot.
pub(crate) type ExecuteWith =
    Arc<dyn Fn(SharedSettings, GtidSet) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// A request from the primary to override the applier's settings for an upcoming statement.
pub(super) struct Order {
    settings: SharedSettings,
    /// The previous statement, which must first be executed with the old settings. It may not be
    /// accepted on this node yet.
    after: GtidSet,
    done: oneshot::Sender<Result<(), String>>,
}

/// An active override of the applier's settings with values other than the cluster's.
#[derive(Debug)]
pub(super) struct Lent {
    /// The server's settings before the override.
    pub(super) own: SharedSettings,
    since: Instant,
}

pub(super) fn orders() -> (ExecuteWith, mpsc::Receiver<Order>) {
    let (orders, received) = mpsc::channel(ORDERS_MAX);
    let execute_with = move |settings, after| {
        let orders = orders.clone();
        async move {
            let (done, is_done) = oneshot::channel();
            let order = Order {
                settings,
                after,
                done,
            };
            let not_ready = "the server is not ready".to_owned();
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
    /// Handles an override request and sends the response. Returns whether `session` is still
    /// usable.
    pub(super) async fn obey(
        &self,
        order: Order,
        session: &mut Session,
        known: &mut Known,
    ) -> bool {
        // Record the history now, so that backups and archives have it if the primary fails right
        // after the statement.
        settings_history::hear(&self.context, &order.settings);
        let obeyed = self.execute_with((&order.settings, &order.after), session, known);
        let obeyed = timeout(ANSWER_MAX, obeyed).await;
        let (answer, is_usable) = match obeyed {
            Ok(Ok(answer)) => (answer.map_err(str::to_owned), true),
            Ok(Err(error)) => (Err(chain(&error)), error.session_is_usable()),
            Err(_) => (Err("mysqld is not responding".to_owned()), false),
        };
        // The requester may have stopped waiting.
        let _ = order.done.send(answer);
        is_usable
    }

    async fn execute_with(
        &self,
        (settings, after): (&SharedSettings, &GtidSet),
        session: &mut Session,
        known: &mut Known,
    ) -> Result<Result<(), &'static str>, ControlError> {
        let Ok(_between_jobs) = self.state.try_lock() else {
            return Ok(Err("the server's role is changing"));
        };
        if self.context.phase() != Phase::Replica {
            return Ok(Err("the server is not a replica"));
        }
        if let Some(usual) = &known.usual {
            let is_same = usual
                .iter()
                .all(|(name, value)| settings.get(name) == Some(value));
            return Ok(is_same
                .then_some(())
                .ok_or("the server is executing a statement with other settings"));
        }
        if session.applier_executes_with(settings).await? {
            if let Some(lent) = &mut known.lent {
                lent.since = Instant::now();
            }
            return Ok(Ok(()));
        }
        let mut before = GtidSet::clone(&self.context.accepted());
        before.union(after);
        if !session.executes(&before, CATCH_UP_S).await? {
            return Ok(Err("the server has too much replication lag"));
        }
        let now = session.new_sessions_execute_with().await?;
        // Record the original values before changing anything, because the change may fail or be
        // cancelled midway.
        let lent = known.lent.get_or_insert_with(|| Lent {
            own: now.clone(),
            since: Instant::now(),
        });
        lent.since = Instant::now();
        session.have_applier_execute_with(settings, &now).await?;
        Ok(Ok(()))
    }

    /// Ends the override and restores the server's settings once the statement has had time to
    /// execute.
    pub(super) async fn give_back(
        &self,
        session: &mut Session,
        known: &mut Known,
        phase: &Phase,
    ) -> Result<(), ControlError> {
        let Some(lent) = &known.lent else {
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
        }
        // Prefer the cluster's current values. One may have changed meanwhile, and an old value
        // restored on a new primary would spread to every server.
        for (name, value) in &mut own {
            if let Some(kept) = known.kept.get(name) {
                value.clone_from(kept);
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
