//! Disk loss and disk rollback: wipes a machine's disks, or restores them from an older copy.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_storage::MemoryDisk;
use quorate_types::{GtidSet, Incarnation, NodeId};

use super::Cluster;
use crate::mysqld::machine::SimulatedDatadir;

/// A copy of the durable contents of a machine's disks: its Raft log and its data directories.
#[derive(Clone, Debug)]
pub struct DiskCopy {
    log: MemoryDisk,
    datadirs: BTreeMap<PathBuf, SimulatedDatadir>,
}

/// Record of a machine's disk loss, which [`Cluster::is_replaced`] uses to detect that the node has
/// recovered. Until then no other node may lose data permanently, because three nodes survive only
/// one such loss.
#[derive(Clone, Debug)]
pub struct SimulatedDiskLoss {
    node: NodeId,
    /// The node's incarnation before the loss.
    old_incarnation: Option<Incarnation>,
    /// The accepted set at the time of the loss.
    accepted: Arc<GtidSet>,
}

impl Cluster {
    /// Powers a machine off, and replaces its disks with empty ones.
    pub fn lose_disks(&mut self, node: NodeId) -> SimulatedDiskLoss {
        let newest = self.newest_state();
        self.wipe_log(node);
        self.replace_datadirs(node, BTreeMap::new());
        self.rolled_back_nodes.remove(&node);
        SimulatedDiskLoss {
            node,
            old_incarnation: newest.members.get(&node).map(|member| member.incarnation),
            accepted: newest.accepted.clone(),
        }
    }

    /// Powers a machine off, and copies its disks.
    pub fn copy_disks(&mut self, node: NodeId) -> DiskCopy {
        self.power_off(node);
        self.record(&format!("copy the disks of n{node}"));
        let datadirs = self.machine(node).with(|state| state.datadirs.clone());
        DiskCopy {
            log: self.log_image(node),
            datadirs,
        }
    }

    /// Takes a block-level snapshot of a running machine's disks, which contains only synced data.
    #[must_use]
    pub fn image(&self, node: NodeId) -> DiskCopy {
        self.record(&format!("take a disk image of running node n{node}"));
        let mut datadirs = self.machine(node).with(|state| state.datadirs.clone());
        for dir in datadirs.values_mut() {
            (dir.process, dir.claimed_by) = (None, None);
            dir.binlogs.lose_unsynced(0);
            dir.engine.lose_unsynced(0);
        }
        DiskCopy {
            log: self.log_image(node),
            datadirs,
        }
    }

    /// Copies a running machine's synced data file by file. Unlike with [`Cluster::image`], a node
    /// can detect that the Raft directory is a copy.
    #[must_use]
    pub fn copy_of_files(&self, node: NodeId) -> DiskCopy {
        DiskCopy {
            log: self.log_disk(node).copy(),
            ..self.image(node)
        }
    }

    /// Powers a machine off, and rolls its disks back to `copy`. The node must detect the rollback
    /// by itself, because [`Cluster::heal`] does not replace these disks.
    pub fn roll_back_disks(&mut self, node: NodeId, copy: &DiskCopy) {
        self.restore_log(node, &copy.log);
        self.replace_datadirs(node, copy.datadirs.clone());
    }

    /// Powers a machine off, and rolls its disks back to `copy`. [`Cluster::heal`] later replaces
    /// them with empty disks, as the manual instructs operators to do.
    pub fn roll_back_until_heal(&mut self, node: NodeId, copy: &DiskCopy) {
        self.roll_back_disks(node, copy);
        self.rolled_back_nodes.insert(node);
    }

    /// Powers a machine off, and deletes its Raft directory. The MySQL data directory is kept.
    pub fn wipe_log(&mut self, node: NodeId) {
        self.restore_log(node, &MemoryDisk::new());
    }

    /// Returns a snapshot of the synced contents of a node's Raft directory.
    #[must_use]
    pub fn log_image(&self, node: NodeId) -> MemoryDisk {
        self.log_disk(node).image()
    }

    /// Powers a machine off, and replaces its Raft directory with `image`.
    pub fn restore_log(&mut self, node: NodeId, image: &MemoryDisk) {
        self.power_off(node);
        self.record(&format!("FAULT replace the Raft directory of n{node}"));
        self.world.with(|state| {
            let disk = state.disks.get_mut(&node).expect("every node has a disk");
            disk.restore(image);
        });
    }

    /// Kills a node's mysqld, and deletes its data directory.
    pub fn wipe_data(&mut self, node: NodeId) {
        self.record(&format!("FAULT wipe the data directory of n{node}"));
        let machine = self.machine(node);
        machine.kill_servers();
        let dir = machine.datadir();
        machine.with(|state| {
            if let Some(dir) = state.datadirs.remove(&dir) {
                state.destroyed_gtids.union(&dir.engine.durable());
            }
        });
    }

    fn replace_datadirs(&mut self, node: NodeId, datadirs: BTreeMap<PathBuf, SimulatedDatadir>) {
        self.record(&format!("FAULT replace the data directories of n{node}"));
        self.machine(node).with(|state| {
            for dir in state.datadirs.values() {
                state.destroyed_gtids.union(&dir.engine.durable());
            }
            state.datadirs = datadirs;
        });
    }

    /// Returns whether any machine has disks that `roll_back_until_heal` rolled back.
    pub(crate) fn has_rolled_back_disks(&self) -> bool {
        !self.rolled_back_nodes.is_empty()
    }

    /// Returns whether the cluster can survive the loss of one machine's disks: all nodes are
    /// voters, no admin request or clone is in progress, no disks are rolled back, and every server
    /// has data without errant transactions.
    #[must_use]
    pub fn survives_a_loss(&self) -> bool {
        let idle = self.world.with(|state| state.pending_requests == 0);
        let mut nodes = self.nodes().into_iter();
        idle && !self.has_rolled_back_disks()
            && self.all_vote()
            && !self.is_cloning()
            && nodes.all(|node| self.data(node).is_some() && !self.is_errant(node))
    }

    /// Returns whether the node has recovered from `loss`: it is a voter with a new Raft directory,
    /// its server has everything that was accepted before the loss, and the cluster can survive
    /// another loss.
    #[must_use]
    pub fn is_replaced(&self, loss: &SimulatedDiskLoss) -> bool {
        let newest = self.newest_state();
        let current = newest.members.get(&loss.node);
        let is_new = current.is_some_and(|member| Some(member.incarnation) != loss.old_incarnation);
        let data = self.data(loss.node);
        is_new
            && data.is_some_and(|data| data.all_executed().contains_set(&loss.accepted))
            && self.survives_a_loss()
    }
}
