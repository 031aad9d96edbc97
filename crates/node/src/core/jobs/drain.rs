//! The drain job, which lets running transactions finish before a switchover (protocol 4.8).

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_types::{Epoch, Role};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::JobRunner;

/// How long clients run between two attempts to pause them. Longer than a pause, so clients run
/// most of the time during a long drain.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl<N: Net, H: Host> JobRunner<N, H> {
    /// Pauses clients until none is in a command or a transaction, for at most
    /// `timing.switchover_drain_ms`. A shutdown first uses the rest of its own drain timeout.
    ///
    /// A long transaction causes repeated short pauses for the other clients, and is cut off at the
    /// deadline. Short transactions on a slow server are allowed to finish.
    pub(super) async fn drain(&self, epoch: Epoch) {
        self.set_progress("draining running transactions");
        if self.drain_for_shutdown(epoch).await {
            return;
        }
        let started_at = Instant::now();
        let deadline = started_at + self.context.config.timing.switchover_drain;
        let (mut opaque_nodes, mut is_server_idle) = (BTreeSet::new(), false);
        let mut slow_nodes = BTreeSet::new();
        loop {
            let paused_at = Instant::now();
            let is_last = paused_at >= deadline;
            let are_idle = self
                .connections
                .hold_until_idle(epoch, is_last, &mut opaque_nodes, &mut slow_nodes)
                .await;
            let is_done = are_idle && (opaque_nodes.is_empty() || is_server_idle);
            if is_done || is_last {
                tracing::debug!(
                    is_done,
                    after = ?started_at.elapsed(),
                    "finished draining; client sessions are paused"
                );
                return;
            }
            self.connections.resume(epoch, &opaque_nodes);
            if opaque_nodes.is_empty() {
                let interval = RETRY_INTERVAL.max(paused_at.elapsed() * 2);
                sleep_until(deadline.min(Instant::now() + interval)).await;
                continue;
            }
            // The proxies cannot inspect these sessions, so ask mysqld. Under load, some of them
            // are always in a transaction.
            let sessions = &self.server.client_sessions;
            let wait_until_idle = async { while !sessions.open_transactions().await.is_empty() {} };
            is_server_idle = timeout_at(deadline, wait_until_idle).await.is_ok();
        }
    }

    /// Waits for the transactions that the proxies can see, while a shutdown has time left. Returns
    /// true if all sessions are known to be idle and paused.
    ///
    /// Each attempt pauses clients only until the short transactions have finished. In between, all
    /// clients run, because the timeout is too long to keep new connections waiting.
    async fn drain_for_shutdown(&self, epoch: Epoch) -> bool {
        let mut slow_nodes = BTreeSet::new();
        while self.connections.has_shutdown_time_left() {
            let view = self.context.cluster_view();
            let down = view
                .nodes
                .iter()
                .filter(|(_, node)| node.role == Role::Down);
            let down: BTreeSet<_> = down.map(|(id, _)| *id).collect();
            let paused_at = Instant::now();
            let answers = self
                .connections
                .hold_and_ask(epoch, true, &down, &mut slow_nodes)
                .await;
            if answers.iter().all(|(_, is_idle)| *is_idle != Some(false)) {
                return down.is_empty() && answers.iter().all(|(_, is_idle)| is_idle.is_some());
            }
            self.connections.release(epoch);
            // A long transaction that began after the first attempt makes every pause a full one.
            sleep(RETRY_INTERVAL.max(paused_at.elapsed() * 2)).await;
        }
        false
    }
}
