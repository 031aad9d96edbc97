//! The names under which some methods of [`Cluster`] were released. Each calls the current method.

use std::collections::BTreeMap;

use quorate_storage::MemoryDisk;
use quorate_types::NodeId;

use super::Cluster;
use super::replacement::DiskCopy;

impl Cluster {
    /// The former name of [`Self::partition`].
    pub fn cut(&mut self, a: NodeId, b: NodeId) {
        self.partition(a, b);
    }

    /// The former name of [`Self::heal_link`].
    pub fn join(&mut self, a: NodeId, b: NodeId) {
        self.heal_link(a, b);
    }

    /// The former name of [`Self::withhold_messages`].
    pub fn hold(&mut self, a: NodeId, b: NodeId) {
        self.withhold_messages(a, b);
    }

    /// The former name of [`Self::freeze`].
    pub fn stand_still(&mut self, node: NodeId, frozen: bool) {
        self.freeze(node, frozen);
    }

    /// The former name of [`Self::heal_log_disk`].
    pub fn mend_log_disk(&mut self, node: NodeId) {
        self.heal_log_disk(node);
    }

    /// The former name of [`Self::lost_binlog_transactions`].
    pub fn taken(&self) -> u64 {
        self.lost_binlog_transactions()
    }

    /// The former name of [`Self::restore_members`].
    pub fn put_members_back(&mut self) -> bool {
        self.restore_members()
    }

    /// The former name of [`Self::roll_back_disks`].
    pub fn go_back_to(&mut self, node: NodeId, copy: &DiskCopy) {
        self.roll_back_disks(node, copy);
    }

    /// The former name of [`Self::roll_back_until_heal`].
    pub fn put_disks_back(&mut self, node: NodeId, copy: &DiskCopy) {
        self.roll_back_until_heal(node, copy);
    }

    /// The former name of [`Self::restore_log`].
    pub fn put_log_back(&mut self, node: NodeId, image: &MemoryDisk) {
        self.restore_log(node, image);
    }

    /// The former name of [`Self::has_exited`].
    pub fn is_ended(&self, node: NodeId) -> bool {
        self.has_exited(node)
    }

    /// The former name of [`Self::unknown_reasons`].
    pub fn unknown_why(&self) -> BTreeMap<String, u64> {
        self.unknown_reasons()
    }
}
