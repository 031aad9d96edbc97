//! The drain job, which lets running transactions finish before a switchover (protocol 4.8).

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_types::Epoch;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::Jobs;

/// How long clients run between two attempts to pause them. Longer than a pause, so clients run
/// most of the time during a long drain.
const BETWEEN: Duration = Duration::from_millis(100);

impl<N: Net, H: Host> Jobs<N, H> {
    /// Pauses clients until none is in a command or a transaction, for at most
    /// `timing.switchover_drain_ms`.
    ///
    /// A long transaction causes repeated short pauses for the other clients, and is cut off at the
    /// deadline. Short transactions on a slow server are allowed to finish.
    pub(super) async fn drain(&self, epoch: Epoch) {
        self.doing("draining running transactions");
        let begun = Instant::now();
        let end = begun + self.context.config.timing.switchover_drain;
        let (mut blind, mut is_server_quiet) = (BTreeSet::new(), false);
        loop {
            let is_last = Instant::now() >= end;
            let are_quiet = self.connections.are_quiet(epoch, is_last, &mut blind).await;
            let is_done = are_quiet && (blind.is_empty() || is_server_quiet);
            if is_done || is_last {
                tracing::debug!(is_done, after = ?begun.elapsed(), "finished draining; client sessions are paused");
                return;
            }
            self.connections.go_on(epoch, &blind);
            if blind.is_empty() {
                sleep_until(end.min(Instant::now() + BETWEEN)).await;
                continue;
            }
            // The proxies cannot inspect these sessions, so ask mysqld. Under load, some of them
            // are always in a transaction.
            let sessions = &self.server.client_sessions;
            let rests = async { while !sessions.open_transactions().await.is_empty() {} };
            is_server_quiet = timeout_at(end, rests).await.is_ok();
        }
    }
}
