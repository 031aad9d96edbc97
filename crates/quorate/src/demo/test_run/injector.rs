//! Injects the planned faults one at a time, and records their impact.

use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::Signal;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use super::result::{FaultRecord, RunResult};
use super::schedule::{FaultKind, PlannedFault};
use crate::demo::cluster::DemoCluster;
use crate::demo::proxy::PROXY;
use crate::demo::traffic::{CriticalPoint, Traffic};
use crate::demo::{NodePorts, PortKind, own_binary, report};
use crate::machine::heartbeat::HeartbeatRecorder;

/// How long a fault that is due waits for the program to reach its critical point.
const TRAP_WAIT: Duration = Duration::from_millis(500);
/// The additional wait for a commit through any node, in a program that writes rarely.
const COMMIT_WAIT: Duration = Duration::from_secs(10);
const FIRST_USE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A node that was frozen reports its old status for a moment.
const STALE_STATUS_TIME: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct FaultInjector<'a> {
    pub(super) cluster: &'a mut DemoCluster,
    pub(super) traffic: &'a Traffic,
    pub(super) heartbeats: &'a HeartbeatRecorder,
    pub(super) result: &'a mut RunResult,
    pub(super) started_at: Instant,
    /// While a fault is active: the number of requests that it cannot have affected.
    pub(super) unaffected_requests: Option<u64>,
}

impl FaultInjector<'_> {
    /// Runs until the cluster fails. After cancelling this, call [`Self::recover`].
    pub(super) async fn run(
        &mut self,
        warmup: Duration,
        plan: impl Iterator<Item = PlannedFault>,
    ) -> anyhow::Result<()> {
        while self.traffic.requests_begun() == 0 {
            sleep(FIRST_USE_POLL_INTERVAL).await;
        }
        sleep(warmup).await;
        for fault in plan {
            sleep(fault.delay).await;
            self.inject(fault).await?;
            sleep(fault.lasts).await;
            self.recover().await?;
        }
        Ok(())
    }

    /// Among the replicas, prefers one that the program is connected to.
    fn choose_node(&self, fault: PlannedFault, primary: u16) -> u16 {
        let used = self.traffic.used_nodes();
        let replica = used
            .iter()
            .chain(&self.cluster.ids)
            .copied()
            .find(|id| ![primary, PROXY].contains(id));
        replica.filter(|_| fault.prefers_replica).unwrap_or(primary)
    }

    async fn inject(&mut self, fault: PlannedFault) -> anyhow::Result<()> {
        let primary = self
            .cluster
            .wait_until_healthy(report::settled_primary, None)
            .await?;
        let node = self.choose_node(fault, primary);
        let at_commit = fault.point == CriticalPoint::Commit;
        let trap = self
            .traffic
            .set_trap(fault.point, at_commit.then_some(node));
        let mut held = timeout(TRAP_WAIT, trap).await.ok().and_then(Result::ok);
        if at_commit && held.is_none() && self.traffic.has_committed() {
            held = timeout(COMMIT_WAIT, self.traffic.set_trap(fault.point, None))
                .await
                .ok()
                .and_then(Result::ok);
        }
        // A response can be lost only with the node that sends it.
        let node = held
            .as_ref()
            .filter(|held| at_commit && held.node != PROXY)
            .map_or(node, |held| held.node);
        self.result.end_period(self.traffic.take_summary());
        self.heartbeats.take_longest_gap();
        self.unaffected_requests = Some(self.traffic.requests_ended());
        let record = FaultRecord {
            planned: fault,
            at: self.started_at.elapsed(),
            node,
            was_primary: node == primary,
            hit_point: held.is_some(),
            met_program: None,
            recovery: None,
            traffic: Default::default(),
        };
        eprintln!("quorate: {}", record.describe());
        self.result.faults.push(record);
        match fault.kind.node_fault() {
            Some(fault) => self.cluster.inject(fault, node),
            None if fault.kind == FaultKind::CrashMysqld => self
                .cluster
                .processes(node)?
                .server
                .context("the primary's mysqld is not running")?
                .signal(Signal::KILL),
            None => {
                // A switchover waits for the open transactions.
                drop(held);
                self.switch_over(primary).await
            }
        }
    }

    async fn switch_over(&self, primary: u16) -> anyhow::Result<()> {
        let address = NodePorts::for_node(self.cluster.base_port, primary).address(PortKind::Grpc);
        let mut command = Command::new(own_binary()?);
        command
            .args(["switchover", "--addr", &address])
            .env_remove("QUORATE_CERTS");
        let output = command
            .envs([self.cluster.cleanup.marker()])
            .kill_on_drop(true)
            .output()
            .await?;
        ensure!(
            output.status.success(),
            "the switchover failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(())
    }

    /// Ends the active fault, if any, and waits until the cluster is healthy and commits again.
    pub(super) async fn recover(&mut self) -> anyhow::Result<()> {
        let mut unfinished = self
            .result
            .faults
            .last_mut()
            .filter(|fault| fault.recovery.is_none());
        if let Some(fault) = &mut unfinished {
            if let Some(unaffected) = self.unaffected_requests.take() {
                fault.met_program = Some(self.traffic.requests_begun() > unaffected);
                if fault.planned.kind.node_fault().is_some() {
                    self.cluster.heal(fault.node)?;
                }
            }
            sleep(STALE_STATUS_TIME).await;
        }
        let primary = self
            .cluster
            .wait_until_healthy(report::settled_primary, None)
            .await?;
        timeout(WRITE_TIMEOUT, self.heartbeats.wait_for_commits(1))
            .await
            .context("writes did not resume")?;
        if let Some(fault) = unfinished {
            fault.recovery = Some((self.heartbeats.take_longest_gap(), primary));
        }
        Ok(())
    }
}
