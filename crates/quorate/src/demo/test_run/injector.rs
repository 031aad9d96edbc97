//! Injects the planned faults one at a time, and records their impact.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::Signal;
use tokio::process::Command;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::coverage::{self, UntestedReason};
use super::result::{FaultRecord, RunResult};
use super::schedule::{self, FaultKind, PlannedFault};
use crate::demo::cluster::DemoCluster;
use crate::demo::proxy::PROXY;
use crate::demo::traffic::{CriticalPoint, HeldPacket, Traffic};
use crate::demo::{NodePorts, PortKind, own_binary, report};
use crate::machine::heartbeat::HeartbeatRecorder;

/// How long a fault that is due waits for a critical point that the program has never reached.
const NEW_POINT_WAIT: Duration = Duration::from_millis(300);
/// The wait for a transaction, in a program that has had one. Its only one may have been part of its startup.
const TRANSACTION_WAIT: Duration = Duration::from_secs(2);
/// The wait for a commit or a statement, which a fault must hit to count.
const WORK_WAIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A node that was frozen reports its old status for a moment.
const STALE_STATUS_TIME: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// The state of the program at a fault. There is no packet if one of its statements is still running.
struct CaughtSession {
    point: CriticalPoint,
    packet: Option<HeldPacket>,
}

pub(super) struct FaultInjector<'a> {
    pub(super) cluster: &'a mut DemoCluster,
    pub(super) traffic: &'a Traffic,
    pub(super) heartbeats: &'a HeartbeatRecorder,
    pub(super) result: &'a RefCell<RunResult>,
    pub(super) started_at: Instant,
}

impl FaultInjector<'_> {
    /// Runs until the cluster fails. After cancelling this, call [`Self::recover`].
    ///
    /// The kinds that have not tested the program yet take turns. Only then do the faults vary.
    pub(super) async fn run(&mut self, kinds: &[FaultKind], seed: u64) -> anyhow::Result<()> {
        let mut plan = schedule::plan(kinds, seed);
        let mut first_round: VecDeque<_> = plan.by_ref().take(kinds.len()).collect();
        loop {
            let untested = first_round.iter().position(|fault| {
                let faults = &self.result.borrow().faults;
                coverage::check(fault.kind, faults, self.traffic.counts()).is_err()
            });
            let next = untested.and_then(|at| {
                first_round.rotate_left(at + 1);
                first_round.back().copied()
            });
            let Some(fault) = next.or_else(|| plan.next()) else {
                return Ok(());
            };
            sleep(fault.delay).await;
            let injected_at = self.inject(fault).await?;
            if fault.kind.node_fault().is_some() {
                sleep_until(injected_at + fault.lasts).await;
            }
            self.recover().await?;
        }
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

    /// Stops a session at `point`, or else at the next best one. With `node`, only its own sessions can lose a commit.
    async fn catch_session(
        &self,
        point: CriticalPoint,
        node: Option<u16>,
        has_missed_transactions: bool,
    ) -> Option<CaughtSession> {
        use CriticalPoint::{AfterCommit, BeforeCommit, InTransaction, Statement};
        let fallback = (point == InTransaction).then_some(BeforeCommit);
        let better_points = [point].into_iter().chain(fallback);
        for point in better_points.filter(|point| *point != Statement) {
            let node = node.filter(|_| point == AfterCommit);
            let wait = match point {
                _ if node.is_some() || !self.traffic.has_reached(point) => NEW_POINT_WAIT,
                AfterCommit => WORK_WAIT,
                _ if has_missed_transactions => WORK_WAIT,
                _ => TRANSACTION_WAIT,
            };
            if let Ok(Ok(packet)) = timeout(wait, self.traffic.set_trap(point, node)).await {
                let packet = Some(packet);
                return Some(CaughtSession { point, packet });
            }
        }
        let mut trap = self.traffic.set_trap(Statement, None);
        let packet = match timeout(NEW_POINT_WAIT, &mut trap).await {
            Ok(packet) => packet.ok(),
            Err(_) if self.traffic.is_running_statement() => None,
            Err(_) => timeout(WORK_WAIT, trap).await.ok()?.ok(),
        };
        let point = Statement;
        Some(CaughtSession { point, packet })
    }

    /// Returns the time at which the fault began.
    async fn inject(&mut self, fault: PlannedFault) -> anyhow::Result<Instant> {
        let primary = self
            .cluster
            .wait_until_healthy(report::settled_primary, None)
            .await?;
        let node = self.choose_node(fault, primary);
        // In production, the primary's crash can leave the outcome of a commit unknown on any route.
        let loses_any_commit = fault.kind == FaultKind::Crash && node == primary;
        let counts = self.traffic.counts();
        let has_missed = coverage::check(fault.kind, &self.result.borrow().faults, counts)
            == Err(UntestedReason::NoTransactionMet);
        let caught = self
            .catch_session(
                fault.point,
                Some(node).filter(|_| !loses_any_commit),
                has_missed,
            )
            .await;
        let (point, packet) = caught.map_or((None, None), |it| (Some(it.point), it.packet));
        let injected_at = Instant::now();
        self.record(FaultRecord {
            kind: fault.kind,
            at: injected_at - self.started_at,
            node,
            was_primary: node == primary,
            hit: point.filter(|_| fault.kind != FaultKind::Switchover),
            counts_before: self.traffic.counts(),
            lasted: None,
            recovery: None,
            traffic: Default::default(),
        });
        match fault.kind.node_fault() {
            Some(node_fault) => self.cluster.inject(node_fault, node)?,
            None if fault.kind == FaultKind::CrashMysqld => {
                let server = self.cluster.processes(node)?.server;
                let server = server.context("the primary's mysqld is not running")?;
                server.signal(Signal::KILL)?;
            }
            None => {
                // A switchover waits for the open transactions, so it counts if the program works before and after it.
                drop(packet);
                self.switch_over(primary).await?;
                let after = self
                    .catch_session(CriticalPoint::Statement, None, false)
                    .await;
                if let Some(record) = self.result.borrow_mut().faults.last_mut() {
                    record.hit = point.and(after).map(|it| it.point);
                }
                return Ok(injected_at);
            }
        }
        match (fault.kind, packet) {
            (FaultKind::Crash, Some(packet)) if point == Some(CriticalPoint::AfterCommit) => {
                packet.lose();
            }
            // The primary would still execute the request until its lease expires.
            (FaultKind::Partition, _held) if node == primary => {
                timeout(WRITE_TIMEOUT, self.wait_for_successor(primary))
                    .await
                    .context("no node took over from the partitioned primary")?;
            }
            _ => {}
        }
        Ok(injected_at)
    }

    fn record(&self, fault: FaultRecord) {
        let result = &mut *self.result.borrow_mut();
        result.end_period(self.traffic.take_summary());
        self.heartbeats.take_longest_gap();
        eprintln!("quorate: {}", fault.describe());
        result.faults.push(fault);
    }

    async fn wait_for_successor(&self, primary: u16) {
        loop {
            let mut statuses = self.cluster.statuses().await;
            statuses.remove(&primary);
            if report::primary(&statuses).is_some() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn switch_over(&self, primary: u16) -> anyhow::Result<()> {
        let address = NodePorts::for_node(self.cluster.base_port, primary).address(PortKind::Grpc);
        let mut command = Command::new(own_binary()?);
        command
            .args(["switchover", "--addr", &address])
            .env_remove("QUORATE_CERTS");
        command
            .envs([self.cluster.cleanup.marker()])
            .kill_on_drop(true);
        // A switchover is refused while the program's bulk writes keep the replicas behind.
        let deadline = Instant::now() + WRITE_TIMEOUT;
        loop {
            let output = command.output().await?;
            if output.status.success() {
                return Ok(());
            }
            let error = String::from_utf8_lossy(&output.stderr);
            ensure!(
                Instant::now() < deadline,
                "the switchover failed: {}",
                error.trim()
            );
            sleep(STALE_STATUS_TIME).await;
        }
    }

    /// Ends the active fault, if any. Returns whether the cluster's recovery from the last fault is still to be recorded.
    fn heal(&mut self) -> anyhow::Result<bool> {
        let result = &mut *self.result.borrow_mut();
        let Some(fault) = result.faults.last_mut() else {
            return Ok(false);
        };
        if fault.lasted.is_none() && fault.kind.node_fault().is_some() {
            fault.lasted = Some(self.started_at.elapsed() - fault.at);
            self.cluster.heal(fault.node)?;
        }
        Ok(fault.recovery.is_none())
    }

    /// Ends the active fault, if any, and waits until the cluster is healthy and commits again.
    pub(super) async fn recover(&mut self) -> anyhow::Result<()> {
        let is_recovering = self.heal()?;
        if is_recovering {
            sleep(STALE_STATUS_TIME).await;
        }
        let primary = self
            .cluster
            .wait_until_healthy(report::settled_primary, None)
            .await?;
        timeout(WRITE_TIMEOUT, self.heartbeats.wait_for_commits(1))
            .await
            .context("writes did not resume")?;
        if is_recovering && let Some(fault) = self.result.borrow_mut().faults.last_mut() {
            fault.recovery = Some((self.heartbeats.take_longest_gap(), primary));
        }
        Ok(())
    }
}
