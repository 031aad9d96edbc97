//! The first part of a planned shutdown: taking the node out of service for clients (protocol 6).
//!
//! Raft, the gate and mysqld keep working meanwhile, so that open transactions can commit.

use std::sync::Arc;
use std::time::Duration;

use quorate_proxy::{DrainStage, GateHandle, PortDrain, ProxyHandle};
use tokio::time::{Instant, sleep};

use crate::core::context::NodeContext;

/// A node assumes that it is behind a load balancer if a health endpoint was requested within this
/// time.
const HEALTH_CHECK_MEMORY: Duration = Duration::from_secs(60);
/// A node expects further clients if one is connected, or has connected within this time.
const CLIENT_MEMORY: Duration = Duration::from_secs(10);
/// How long running commands may still take after the drain timeout.
const COMMAND_GRACE: Duration = Duration::from_secs(2);
/// How long the drain continues without a Raft leader. An election takes less, and without a
/// majority no transaction can commit anyway.
const NO_LEADER_TIMEOUT: Duration = Duration::from_millis(1500);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Drains the sessions on this node's ports, and those that read from its server.
pub(crate) struct ClientDrain {
    context: Arc<NodeContext>,
    gate: GateHandle,
    ports: PortDrain,
}

impl ClientDrain {
    pub(crate) fn new(context: &Arc<NodeContext>, gate: &GateHandle, proxy: &ProxyHandle) -> Self {
        Self {
            context: context.clone(),
            gate: gate.clone(),
            ports: proxy.drain().clone(),
        }
    }

    /// Drains the clients, and then runs `stop_server`. The drain timeout keeps running meanwhile,
    /// because a primary's handover waits for the transactions of other nodes' clients. It expires
    /// early if `hurry` resolves, or if the cluster has no leader.
    pub(crate) async fn run_before(
        &self,
        stop_server: impl Future<Output = ()>,
        hurry: impl Future<Output = ()>,
    ) {
        let (serving, timing) = (&self.context.serving, &self.context.config.timing);
        let expects_clients = serving.was_health_checked(HEALTH_CHECK_MEMORY)
            && self.ports.has_had_clients(CLIENT_MEMORY);
        let notice = match expects_clients {
            true => timing.shutdown_notice,
            false => Duration::ZERO,
        };
        serving.mark_stopping();
        let (connections, timeout) = (self.ports.open_connections(), timing.shutdown_drain);
        tracing::info!(connections, ?notice, ?timeout, "draining client sessions");
        let give_up = async {
            tokio::select! {
                biased;
                () = hurry => {}
                () = self.wait_for_leader_loss() => {}
            }
        };
        let stages = async {
            advance_stages(&self.ports, notice, timeout, give_up).await;
            std::future::pending::<()>().await;
        };
        let steps = async {
            let is_drained = self.unless_overdue(self.wait_for_sessions()).await;
            stop_server.await;
            // Idle clients are given time to receive their final error while mysqld stops.
            if is_drained {
                self.unless_overdue(self.ports.wait_until_drained()).await;
            }
        };
        tokio::select! {
            biased;
            () = stages => {}
            () = steps => {}
        }
    }

    async fn wait_for_sessions(&self) {
        self.ports.wait_for_sessions().await;
        while self.gate.reading_sessions() > 0 {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn wait_for_leader_loss(&self) {
        let mut contact_at = Instant::now();
        while contact_at.elapsed() < NO_LEADER_TIMEOUT {
            sleep(POLL_INTERVAL).await;
            if self.context.participation.has_leader_contact() {
                contact_at = Instant::now();
            }
        }
    }

    /// Returns whether `drained` resolves before the drain timeout and its grace period have passed.
    async fn unless_overdue(&self, drained: impl Future<Output = ()>) -> bool {
        let overdue = async {
            self.ports.wait_for(DrainStage::Expired).await;
            sleep(COMMAND_GRACE).await;
        };
        tokio::select! {
            biased;
            () = drained => return true,
            () = overdue => {}
        }
        tracing::info!(
            connections = self.ports.open_connections(),
            reading_sessions = self.gate.reading_sessions(),
            "drain timeout expired; shutting down with sessions still open"
        );
        false
    }
}

/// Moves the ports through the stages of a shutdown.
async fn advance_stages(
    ports: &PortDrain,
    notice: Duration,
    timeout: Duration,
    hurry: impl Future<Output = ()>,
) {
    let timers = async {
        if !notice.is_zero() {
            ports.advance(DrainStage::Notice);
            sleep(notice).await;
        }
        ports.advance(DrainStage::PortsClosed);
        sleep(timeout).await;
    };
    tokio::select! {
        biased;
        () = hurry => {}
        () = timers => {}
    }
    ports.advance(DrainStage::Expired);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds after which the ports close and the drain expires.
    async fn schedule(notice: u64, hurry_after: u64) -> [u64; 2] {
        let (ports, start, seconds) = (PortDrain::default(), Instant::now(), Duration::from_secs);
        let hurry = sleep(seconds(hurry_after));
        let reached = async |stage: DrainStage| {
            ports.wait_for(stage).await;
            start.elapsed().as_secs()
        };
        let ((), closed, expired) = tokio::join!(
            advance_stages(&ports, seconds(notice), seconds(10), hurry),
            reached(DrainStage::PortsClosed),
            reached(DrainStage::Expired),
        );
        [closed, expired]
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_follows_the_notice_unless_hurried() {
        assert_eq!(schedule(4, 100).await, [4, 14]);
        assert_eq!(schedule(0, 100).await, [0, 10]);
        assert_eq!(schedule(4, 1).await, [1, 1]);
    }
}
