//! Stops the running statements when the primary's gate closes, and records which of them users had cancelled before.
//!
//! A proxy retries an interrupted statement on the next primary. It sees no `KILL` that reaches mysqld by another way,
//! such as the server's own socket.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use quorate_types::Epoch;
use tokio::time::timeout;

use crate::{Cancellation, CancelledStatements, MysqldSessionControl};

/// How long to wait for mysqld to kill all statements when the gate closes. After that, sessions
/// are closed anyway.
const STOP_STATEMENTS_TIMEOUT: Duration = Duration::from_secs(1);

/// The last epoch whose end the gate has prepared or reached.
struct EndingEpoch {
    epoch: Epoch,
    /// The connections that mysqld closed while the gate admitted no new ones.
    closed_by_server: Vec<u32>,
    /// Kills all running statements. Set once the gate has closed.
    stop_statements: Option<Shared<BoxFuture<'static, Option<CancelledStatements>>>>,
    revoked_sessions: u64,
}

pub(super) struct Demotion {
    sessions: Arc<dyn MysqldSessionControl>,
    ending: Mutex<Option<EndingEpoch>>,
}

impl Demotion {
    pub(super) fn new(sessions: Arc<dyn MysqldSessionControl>) -> Self {
        Self {
            sessions,
            ending: Mutex::default(),
        }
    }

    fn update<T>(&self, epoch: Epoch, change: impl FnOnce(&mut EndingEpoch) -> T) -> T {
        let mut ending = self.ending.lock();
        ending.take_if(|ending| ending.epoch != epoch);
        change(ending.get_or_insert_with(|| EndingEpoch {
            epoch,
            closed_by_server: Vec::new(),
            stop_statements: None,
            revoked_sessions: 0,
        }))
    }

    /// Records that mysqld closed a connection during the pause of a switchover, as after a `KILL`. At any other time
    /// the proxy notices that by itself, because the server still accepts new connections.
    pub(super) fn on_closed_in_pause(&self, epoch: Epoch, id: u32) {
        self.update(epoch, |ending| ending.closed_by_server.push(id));
    }

    /// Waits until the running statements of this epoch's sessions have been killed. The first
    /// caller starts killing them. Returns the number of earlier callers.
    ///
    /// This must happen before any backend connection is closed. Otherwise a statement waiting for
    /// a lock would acquire it when the holder's session closes, and run without the protection
    /// that the lock was meant to give.
    pub(super) async fn stop_statements_once(&self, epoch: Epoch) -> u64 {
        let (stop_statements, earlier) = self.update(epoch, |ending| {
            let stop_statements = ending.stop_statements.get_or_insert_with(|| {
                let sessions = self.sessions.clone();
                // The timeout is inside, because this future is stored. If its callers gave up
                // instead, it would keep the control session locked without ever being polled.
                let stop = async move {
                    let stopped = timeout(STOP_STATEMENTS_TIMEOUT, sessions.stop_all_statements());
                    stopped.await.ok()?.map(Arc::new)
                };
                stop.boxed().shared()
            });
            ending.revoked_sessions += 1;
            (stop_statements.clone(), ending.revoked_sessions - 1)
        });
        stop_statements.await;
        earlier
    }

    /// Returns the statements that users had cancelled when the gate closed for this epoch, or `None` if that is unknown.
    pub(super) async fn cancelled_statements(&self, epoch: Epoch) -> Option<CancelledStatements> {
        let (closed, stop_statements) = {
            let ending = self.ending.lock();
            let ending = ending.as_ref().filter(|ending| ending.epoch == epoch)?;
            (
                ending.closed_by_server.clone(),
                ending.stop_statements.clone(),
            )
        };
        // If the gate had no session left to close, mysqld was not asked.
        let mut cancelled = match stop_statements {
            Some(stop) => BTreeMap::clone(&*stop.await?),
            None if self.sessions.check_accepts_clients().await.is_ok() => BTreeMap::new(),
            // A crash closes every connection.
            None => return None,
        };
        cancelled.extend(closed.into_iter().map(|id| (id, Cancellation::Connection)));
        Some(Arc::new(cancelled))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{FakeSessions, epoch};

    #[tokio::test(start_paused = true)]
    async fn slow_server_does_not_leave_the_control_session_locked() {
        let sessions = Arc::new(FakeSessions {
            stop_duration: Some(2 * STOP_STATEMENTS_TIMEOUT),
            ..FakeSessions::default()
        });
        let demotion = Demotion::new(sessions.clone());
        demotion.stop_statements_once(epoch(1)).await;
        assert!(sessions.control_session.try_lock().is_ok());
        assert!(demotion.cancelled_statements(epoch(1)).await.is_none());
    }
}
