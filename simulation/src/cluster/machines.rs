//! Faults of a node's machine: power loss, freezes, and slow or failing disks.

use std::time::Duration;

use quorate_types::NodeId;

use super::Cluster;
use crate::disk::SimulatedDisk;
use crate::mysqld::Pace;
use crate::random::Random;

/// State and statistics of the simulated power losses.
pub(super) struct PowerLosses {
    /// Random generator that decides how much unsynced Raft log data is lost.
    random: Random,
    /// Number of accepted transactions that power losses removed from a binlog.
    taken: u64,
}

impl PowerLosses {
    pub(super) const fn new(random: Random) -> Self {
        Self { random, taken: 0 }
    }
}

impl Cluster {
    /// Simulates a power loss on a node's machine: kills its processes, and discards some or all
    /// unsynced data. [`Cluster::start_sidecar`] restarts the node.
    pub fn power_off(&mut self, node: NodeId) {
        self.note(&format!("FAULT power off n{node}"));
        self.end_sidecar(node);
        self.stand_still(node, false);
        let machine = self.machine(node);
        machine.kill_servers();
        let mut taken = machine.logged();
        machine.lose_unsynced();
        taken = taken.difference(&machine.logged());
        self.power_losses.taken += taken.count() - taken.difference(&self.accepted()).count();
        let seed = self.power_losses.random.next_u64();
        self.log_disk(node).crash(seed);
    }

    /// Returns the number of accepted transactions that power losses have removed from a server's
    /// binlog.
    #[must_use]
    pub fn taken(&self) -> u64 {
        self.power_losses.taken
    }

    /// Freezes or resumes a node's entire machine, both mysqld and sidecar, like a suspended
    /// virtual machine.
    pub fn stand_still(&mut self, node: NodeId, still: bool) {
        let net = self.world.with(|state| state.nets[&node].clone());
        if still != net.is_running() {
            return;
        }
        let what = if still {
            "FAULT freeze"
        } else {
            "HEAL resume"
        };
        self.note(&format!("{what} the machine of n{node}"));
        net.set_stall(still.then(|| self.elapsed()));
        if let Some(server) = self.machine(node).server() {
            server.pause(still);
        }
    }

    /// Sets the disk sync and applier latencies of a node's mysqld.
    pub fn set_pace(&mut self, node: NodeId, pace: Pace) {
        self.note(&format!("SPEED of mysqld on n{node}: {pace:?}"));
        self.machine(node).set_pace(pace);
    }

    /// Returns a handle to the disk that holds a node's Raft log.
    pub(super) fn log_disk(&self, node: NodeId) -> SimulatedDisk {
        self.world.with(|state| state.disks[&node].clone())
    }

    /// Makes each sync of a node's Raft log take a random time of up to `sync_max`.
    pub fn slow_log_disk(&mut self, node: NodeId, sync_max: Duration) {
        self.note(&format!("FAULT slow down the log disk of n{node}: {sync_max:?}"));
        self.log_disk(node).slow(sync_max);
    }

    /// Blocks all syncs of a node's Raft log until [`Cluster::mend_log_disk`] is called.
    pub fn hang_log_disk(&mut self, node: NodeId) {
        self.note(&format!("FAULT the log disk of n{node} hangs"));
        self.log_disk(node).hang();
    }

    /// Makes the next sync of a node's Raft log fail.
    pub fn fail_log_disk(&mut self, node: NodeId) {
        self.note(&format!("FAULT the log disk of n{node} fails"));
        self.log_disk(node).fail();
    }

    /// Heals the disk of a node's Raft log: syncs succeed again, at their normal speed.
    pub fn mend_log_disk(&mut self, node: NodeId) {
        self.log_disk(node).mend();
    }
}
