//! A replica's applier executes a statement with the settings that the primary had, which its node may not have heard
//! of yet.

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

/// So long what comes before the statement may take. A server that takes longer is busy with something, and stops no applier.
pub(super) const CATCH_UP_S: f64 = 0.2;
/// So long the statement may take to come. Then the server is as the cluster wants it again.
const LENT_FOR: Duration = Duration::from_secs(2);
/// The same if it still has something to execute: that may wait for another setting.
const LENT_MAX: Duration = Duration::from_secs(10);
/// Whether it has executed something, without waiting for it.
pub(super) const LOOK_S: f64 = 0.001;
/// One primary asks, for one statement after the other.
const ORDERS_MAX: usize = 4;

/// Has the own server apply statements with these settings; the error says why it does not.
pub(crate) type ExecuteWith =
    Arc<dyn Fn(SharedSettings, GtidSet) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

pub(super) struct Order {
    settings: SharedSettings,
    /// A statement that had others, and may not be accepted here yet.
    after: GtidSet,
    done: oneshot::Sender<Result<(), String>>,
}

/// Other settings than the cluster's, for an applier.
#[derive(Debug)]
pub(super) struct Lent {
    /// Those that the server had.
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
        settings_history::hear(&self.context, &order.settings);
        let obeyed = self.execute_with((&order.settings, &order.after), session, known);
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
        (settings, after): (&SharedSettings, &GtidSet),
        session: &mut Session,
        known: &mut Known,
    ) -> Result<Result<(), &'static str>, ControlError> {
        let Ok(_between_jobs) = self.state.try_lock() else {
            return Ok(Err("its server changes its role"));
        };
        if self.context.phase() != Phase::Replica {
            return Ok(Err("it is no replica"));
        }
        if let Some(usual) = &known.usual {
            let is_same = usual
                .iter()
                .all(|(name, value)| settings.get(name) == Some(value));
            return Ok(is_same
                .then_some(())
                .ok_or("its server executes a statement"));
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
            return Ok(Err("its server lags"));
        }
        let now = session.new_sessions_execute_with().await?;
        // Before anything is changed: an answer may be missing.
        let lent = known.lent.get_or_insert_with(|| Lent {
            own: now.clone(),
            since: Instant::now(),
        });
        lent.since = Instant::now();
        session.have_applier_execute_with(settings, &now).await?;
        Ok(Ok(()))
    }

    /// Gives the server its own settings back when the statement is over.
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
        // One of them may be the cluster's by now, and what a new primary gives back would hold for every server.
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
