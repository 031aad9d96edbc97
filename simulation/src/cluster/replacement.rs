//! Disk loss and disk rollback: wipes a machine's disks, or restores them from an older copy.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_storage::MemoryDisk;
use quorate_types::{GtidSet, Incarnation, NodeId};

use super::Cluster;
use crate::mysqld::machine::Folder;

/// A copy of the durable contents of a machine's disks: its Raft log and its data directories.
#[derive(Clone, Debug)]
pub struct DiskCopy {
    log: MemoryDisk,
    folders: BTreeMap<PathBuf, Folder>,
}

/// Record of a machine's disk loss, which [`Cluster::is_replaced`] uses to detect that the node has
/// recovered. Until then no other node may lose data permanently, because three nodes survive only
/// one such loss.
#[derive(Clone, Debug)]
pub struct Loss {
    node: NodeId,
    /// The node's incarnation before the loss.
    before: Option<Incarnation>,
    /// The accepted set at the time of the loss.
    accepted: Arc<GtidSet>,
}

impl Cluster {
    /// Powers a machine off, and replaces its disks with empty ones.
    pub fn lose_disks(&mut self, node: NodeId) -> Loss {
        let newest = self.newest_state();
        self.wipe_log(node);
        self.put_folders(node, BTreeMap::new());
        self.old_copies.remove(&node);
        Loss {
            node,
            before: newest.members.get(&node).map(|member| member.incarnation),
            accepted: newest.accepted.clone(),
        }
    }

    /// Powers a machine off, and copies its disks.
    pub fn copy_disks(&mut self, node: NodeId) -> DiskCopy {
        self.power_off(node);
        self.note(&format!("copy the disks of n{node}"));
        let folders = self.machine(node).with(|state| state.folders.clone());
        DiskCopy {
            log: self.log_image(node),
            folders,
        }
    }

    /// Takes a block-level snapshot of a running machine's disks, which contains only synced data.
    #[must_use]
    pub fn image(&self, node: NodeId) -> DiskCopy {
        self.note(&format!("take a disk image of running node n{node}"));
        let mut folders = self.machine(node).with(|state| state.folders.clone());
        for folder in folders.values_mut() {
            (folder.process, folder.claimed_by) = (None, None);
            folder.binlogs.lose_unsynced(0);
            folder.engine.lose_unsynced(0);
        }
        DiskCopy {
            log: self.log_image(node),
            folders,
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
    pub fn go_back_to(&mut self, node: NodeId, copy: &DiskCopy) {
        self.put_log_back(node, &copy.log);
        self.put_folders(node, copy.folders.clone());
    }

    /// Powers a machine off, and rolls its disks back to `copy`. [`Cluster::heal`] later replaces
    /// them with empty disks, as the manual instructs operators to do.
    pub fn put_disks_back(&mut self, node: NodeId, copy: &DiskCopy) {
        self.go_back_to(node, copy);
        self.old_copies.insert(node);
    }

    /// Powers a machine off, and deletes its Raft directory. The MySQL data directory is kept.
    pub fn wipe_log(&mut self, node: NodeId) {
        self.put_log_back(node, &MemoryDisk::new());
    }

    /// Returns a snapshot of the synced contents of a node's Raft directory.
    #[must_use]
    pub fn log_image(&self, node: NodeId) -> MemoryDisk {
        self.log_disk(node).image()
    }

    /// Powers a machine off, and replaces its Raft directory with `image`.
    pub fn put_log_back(&mut self, node: NodeId, image: &MemoryDisk) {
        self.power_off(node);
        self.note(&format!("FAULT replace the Raft directory of n{node}"));
        self.world.with(|state| {
            let disk = state.disks.get_mut(&node).expect("every node has a disk");
            disk.put_back(image);
        });
    }

    /// Kills a node's mysqld, and deletes its data directory.
    pub fn wipe_data(&mut self, node: NodeId) {
        self.note(&format!("FAULT wipe the data directory of n{node}"));
        let machine = self.machine(node);
        machine.kill_servers();
        let folder = machine.data_folder();
        machine.with(|state| {
            if let Some(folder) = state.folders.remove(&folder) {
                state.lost.union(&folder.engine.durable());
            }
        });
    }

    fn put_folders(&mut self, node: NodeId, folders: BTreeMap<PathBuf, Folder>) {
        self.note(&format!("FAULT replace the data directories of n{node}"));
        self.machine(node).with(|state| {
            for folder in state.folders.values() {
                state.lost.union(&folder.engine.durable());
            }
            state.folders = folders;
        });
    }

    /// Returns whether any machine has disks that `put_disks_back` rolled back.
    pub(crate) fn has_old_copies(&self) -> bool {
        !self.old_copies.is_empty()
    }

    /// Returns whether the cluster can survive the loss of one machine's disks: all nodes are
    /// voters, no admin request or clone is in progress, no disks are rolled back, and every server
    /// has data without errant transactions.
    #[must_use]
    pub fn survives_a_loss(&self) -> bool {
        let idle = self.world.with(|state| state.orders == 0);
        let mut nodes = self.nodes().into_iter();
        idle && !self.has_old_copies()
            && self.all_vote()
            && !self.is_cloning()
            && nodes.all(|node| self.data(node).is_some() && !self.is_errant(node))
    }

    /// Returns whether the node has recovered from `loss`: it is a voter with a new Raft directory,
    /// its server has everything that was accepted before the loss, and the cluster can survive
    /// another loss.
    #[must_use]
    pub fn is_replaced(&self, loss: &Loss) -> bool {
        let newest = self.newest_state();
        let now = newest.members.get(&loss.node);
        let is_new = now.is_some_and(|member| Some(member.incarnation) != loss.before);
        let data = self.data(loss.node);
        is_new
            && data.is_some_and(|data| data.all().contains_set(&loss.accepted))
            && self.survives_a_loss()
    }
}
