//! The convergence check: after all faults are healed, the cluster must accept writes and all
//! servers must have the same data.

use std::time::Duration;

use super::{Cluster, Violation};
use crate::disk::SimulatedDisk;

/// Extra time allowed for a stuck clone. The simulated network does not retransmit, so a clone that
/// lost a message in a partition hangs until the leader revokes its permit, after 30 s without
/// progress. The clone then restarts.
const STUCK_CLONE_GRACE: Duration = Duration::from_secs(45);
/// A clone that was running within this time before the deadline may have been a stuck one.
const RECENT_CLONE_WINDOW: Duration = Duration::from_secs(5);
/// Covers the longest backoff of a preferred node.
const RETURN_TIMEOUT: Duration = Duration::from_secs(80);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The simulated time by which the cluster must have converged.
struct ConvergenceDeadline {
    at: Duration,
    can_extend: bool,
}

impl ConvergenceDeadline {
    /// Extends the deadline for a stuck clone, at most once. Returns whether it was extended.
    fn try_extend(&mut self) -> bool {
        if self.can_extend {
            self.at += STUCK_CLONE_GRACE;
        }
        std::mem::take(&mut self.can_extend)
    }
}

impl Cluster {
    /// Heals all faults, and checks that the cluster converges: every node is a voter, a write
    /// succeeds through every node, all servers have the same data, and the primary is on a preferred
    /// node. Stops the workload.
    ///
    /// # Errors
    /// Fails if an invariant is violated, or if a step does not finish within `timeout`. The
    /// deadline is extended once by 45 s if a node is being cloned when it expires.
    pub fn must_converge(&mut self, timeout: Duration) -> Result<(), Violation> {
        self.heal();
        let mut deadline = ConvergenceDeadline {
            at: self.elapsed() + timeout,
            can_extend: true,
        };
        // Let pending admin requests, shutdowns and disk failures finish first, so that they cannot
        // disturb the later steps.
        self.wait_until(
            "all admin requests and restarts have finished",
            &mut deadline,
            |cluster| {
                cluster.start_sidecars();
                cluster.is_quiescent()
            },
        )?;
        self.heal();
        // Restart the timeout, because an admin request can take 20 s just to be abandoned.
        deadline.at = deadline.at.max(self.elapsed() + timeout);
        self.wait_until("every node is a voter", &mut deadline, |cluster| {
            cluster.start_sidecars();
            cluster.restore_members()
        })?;
        self.write_through_all(&mut deadline)?;
        self.set_load(false);
        self.wait_until("all servers have the same data", &mut deadline, |cluster| {
            cluster.has_converged()
        })?;
        if !self.has_preferred_primary() {
            self.lift_hold();
            self.run_until(
                "the primary is on a preferred node",
                RETURN_TIMEOUT,
                Self::has_preferred_primary,
            )?;
        }
        self.oracle.check_final(&self.world)
    }

    /// Advances simulated time until `condition` is true. Fails when the deadline passes and cannot
    /// be extended.
    fn wait_until(
        &mut self,
        description: &str,
        deadline: &mut ConvergenceDeadline,
        mut condition: impl FnMut(&mut Self) -> bool,
    ) -> Result<(), Violation> {
        let mut last_clone_at = None;
        while !condition(self) {
            if self.is_cloning() {
                last_clone_at = Some(self.elapsed());
            }
            if self.elapsed() >= deadline.at {
                let is_recent = |at: Duration| self.elapsed() < at + RECENT_CLONE_WINDOW;
                if !last_clone_at.is_some_and(is_recent) || !deadline.try_extend() {
                    return Err(Violation(format!(
                        "cluster did not converge: timed out waiting \
                         until {description}"
                    )));
                }
            }
            self.run_for(POLL_INTERVAL)?;
        }
        Ok(())
    }

    /// Writes one row through the read-write port of each node.
    fn write_through_all(&mut self, deadline: &mut ConvergenceDeadline) -> Result<(), Violation> {
        for node in self.nodes() {
            let mut remaining = deadline.at.saturating_sub(self.elapsed());
            while self.try_to_write(node, remaining)?.is_none() {
                // A clone pins the Raft log, and writes stop while the log is near its size limit.
                if !self.is_cloning() || !deadline.try_extend() {
                    return Err(Violation(format!(
                        "cluster did not converge: timed out writing through node {node}"
                    )));
                }
                remaining = deadline.at.saturating_sub(self.elapsed());
            }
        }
        Ok(())
    }

    /// Returns whether no shutdown, admin request or restart after a failed sync is pending.
    fn is_quiescent(&self) -> bool {
        self.world.with(|state| {
            let failed = state.disks.values().any(SimulatedDisk::has_failed);
            state.stopping.is_empty() && state.pending_requests == 0 && !failed
        })
    }

    /// Restarts every sidecar that has exited.
    fn start_sidecars(&mut self) {
        for node in self.nodes() {
            self.start_sidecar(node);
        }
    }

    /// Returns whether the clients are idle, and all nodes have the same accepted set and data.
    fn has_converged(&self) -> bool {
        let idle = self.world.with(|state| {
            let mut operations = state.history.operations.iter().rev().take(100);
            operations.all(|operation| operation.ended.is_some())
        });
        let nodes = self.nodes();
        let accepted: Vec<_> = nodes
            .iter()
            .filter_map(|node| Some(self.probe(*node)?.applied_state().accepted.clone()))
            .collect();
        let agreed = idle
            && accepted.len() == nodes.len()
            && accepted.iter().all(|set| *set == accepted[0])
            && self
                .world
                .with(|state| state.servers())
                .values()
                .all(|machine| machine.has_executed(&accepted[0]));
        // Compare the rows last, because `data` copies all of a server's rows.
        let engines = || nodes.iter().filter_map(|node| self.data(*node));
        agreed
            && engines().zip(engines().skip(1)).all(|(engine, next)| {
                engine.inserted == next.inserted && engine.registers == next.registers
            })
    }
}
