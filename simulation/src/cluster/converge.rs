//! The convergence check: after all faults are healed, the cluster must accept writes and all
//! servers must have the same data.

use std::time::Duration;

use super::{Cluster, Violation};
use crate::disk::SimulatedDisk;

/// Extra time allowed for a stuck clone. The simulated network does not retransmit, so a clone that
/// lost a message in a partition hangs until the leader revokes its permit, after 30 s without
/// progress. The clone then restarts.
const SILENT_CLONE_MAX: Duration = Duration::from_secs(45);
/// A clone that was running within this time before the deadline may have been a stuck one.
const JUST_NOW: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(20);

/// The simulated time by which the cluster must have converged.
struct Until {
    at: Duration,
    may_be_later: bool,
}

impl Until {
    /// Extends the deadline for a stuck clone, at most once. Returns whether it was extended.
    fn put_off(&mut self) -> bool {
        if self.may_be_later {
            self.at += SILENT_CLONE_MAX;
        }
        std::mem::take(&mut self.may_be_later)
    }
}

impl Cluster {
    /// Heals all faults, and checks that the cluster converges: every node is a voter, a write
    /// succeeds through every node, and all servers have the same data. Stops the workload.
    ///
    /// # Errors
    /// Fails if an invariant is violated, or if a step does not finish within `timeout`. The
    /// deadline is extended once by 45 s if a node is being cloned when it expires.
    pub fn must_converge(&mut self, longest: Duration) -> Result<(), Violation> {
        self.heal();
        let mut until = Until {
            at: self.elapsed() + longest,
            may_be_later: true,
        };
        // Let pending admin requests, shutdowns and disk failures finish first, so that they cannot
        // disturb the later steps.
        self.wait("all admin requests and restarts have finished", &mut until, |cluster| {
            cluster.start_sidecars();
            cluster.nothing_is_under_way()
        })?;
        self.heal();
        // Restart the timeout, because an admin request can take 20 s just to be abandoned.
        until.at = until.at.max(self.elapsed() + longest);
        self.wait("every node is a voter", &mut until, |cluster| {
            cluster.start_sidecars();
            cluster.put_members_back()
        })?;
        self.write_through_all(&mut until)?;
        self.set_load(false);
        self.wait("all servers have the same data", &mut until, |cluster| {
            cluster.is_equal()
        })?;
        self.oracle.judge(&self.world)
    }

    /// Advances simulated time until `condition` is true. Fails when the deadline passes and cannot
    /// be extended.
    fn wait(
        &mut self,
        what: &str,
        until: &mut Until,
        mut is_so: impl FnMut(&mut Self) -> bool,
    ) -> Result<(), Violation> {
        let mut cloning = None;
        while !is_so(self) {
            if self.is_cloning() {
                cloning = Some(self.elapsed());
            }
            if self.elapsed() >= until.at {
                let just_now = |at: Duration| self.elapsed() < at + JUST_NOW;
                if !cloning.is_some_and(just_now) || !until.put_off() {
                    return Err(Violation(format!("cluster did not converge: timed out waiting \
                         until {what}")));
                }
            }
            self.run_for(LOOK)?;
        }
        Ok(())
    }

    /// Writes one row through the read-write port of each node.
    fn write_through_all(&mut self, until: &mut Until) -> Result<(), Violation> {
        for node in self.nodes() {
            let mut left = until.at.saturating_sub(self.elapsed());
            while self.try_to_write(node, left)?.is_none() {
                // A clone pins the Raft log, and writes stop while the log is near its size limit.
                if !self.is_cloning() || !until.put_off() {
                    return Err(Violation(format!(
                        "cluster did not converge: timed out writing through node {node}"
                    )));
                }
                left = until.at.saturating_sub(self.elapsed());
            }
        }
        Ok(())
    }

    /// Returns whether no shutdown, admin request or restart after a failed sync is pending.
    fn nothing_is_under_way(&self) -> bool {
        self.world.with(|state| {
            let failed = state.disks.values().any(SimulatedDisk::has_failed);
            state.stopping.is_empty() && state.orders == 0 && !failed
        })
    }

    /// Restarts every sidecar that has exited.
    fn start_sidecars(&mut self) {
        for node in self.nodes() {
            self.start_sidecar(node);
        }
    }

    /// Returns whether the clients are idle, and all nodes have the same accepted set and data.
    fn is_equal(&self) -> bool {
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
            && nodes
                .iter()
                .all(|node| self.machine(*node).has_executed(&accepted[0]));
        // Compare the rows last, because `data` copies all of a server's rows.
        let engines = || nodes.iter().filter_map(|node| self.data(*node));
        agreed
            && engines()
                .zip(engines().skip(1))
                .all(|(one, next)| one.inserted == next.inserted && one.registers == next.registers)
    }
}
