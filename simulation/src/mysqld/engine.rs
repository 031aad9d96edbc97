//! The storage engine of a simulated mysqld: two tables, two-phase commit, and the loss of unsynced
//! commits on power loss.

use std::collections::{BTreeMap, VecDeque};

use quorate_types::{Gtid, GtidSet, Secret};

/// A change to one row, made by a simulated transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Inserts a row into table `t`. Each key is inserted only once.
    Insert { key: u64, value: u64 },
    /// Updates a register, which is a row of table `r` that always exists.
    Set { key: u64, value: u64 },
    /// Updates a register through a statement that is logged as text, like DDL.
    Alter { key: u64, value: u64 },
}

/// Key of a [`Change::Alter`] that only the server that first executes it can commit: every applier fails on it.
pub(crate) const UNREPLAYABLE: u64 = (1 << 40) + 1;
/// Key of a [`Change::Alter`] whose effect remains when crash recovery rolls it back, like `DISCARD TABLESPACE`.
pub(crate) const IRREVERSIBLE: u64 = (1 << 40) + 2;
/// Key of a [`Change::Alter`] for which every applier computes the same wrong value.
pub(crate) const MISCOMPUTED: u64 = (1 << 40) + 3;

/// A prepared but uncommitted transaction. After a crash, recovery commits it or rolls it back.
#[derive(Clone, Debug)]
struct PreparedTransaction {
    changes: Vec<Change>,
    /// The transaction's GTID, once it is in the binlog.
    gtid: Option<Gtid>,
}

/// A commit whose record a power loss may take. The transaction is then prepared again, or gone.
#[derive(Clone, Debug)]
struct UnsyncedCommit {
    xid: u64,
    gtid: Gtid,
    changes: Vec<Change>,
    /// The previous value of the row of each change, for undoing the commit.
    old_values: Vec<Option<u64>>,
}

/// The tables and redo log of a simulated mysqld. Everything survives a kill, but only synced
/// commits are sure to survive a power loss.
#[derive(Clone, Debug, Default)]
pub struct Engine {
    /// The rows of table `t`, by key.
    pub inserted: BTreeMap<u64, u64>,
    /// The rows of table `r`, by key.
    pub registers: BTreeMap<u64, u64>,
    /// The GTIDs that the engine has recorded. Transactions without changes are usually not among
    /// them.
    pub executed: GtidSet,
    /// Executed transactions that changed nothing. A real engine does not record them; the
    /// invariant checks need them.
    pub(crate) no_op_gtids: GtidSet,
    /// The committed transactions with their changes, in the order in which they became visible.
    pub history: Vec<(Gtid, Vec<Change>)>,
    pub(crate) accounts: BTreeMap<String, Secret>,
    /// Prepared transactions, keyed by xid.
    prepared: BTreeMap<u64, PreparedTransaction>,
    /// Commits that are not synced yet, oldest first.
    unsynced: VecDeque<UnsyncedCommit>,
    /// Total number of commits that changed data.
    commits: u64,
    next_xid: u64,
    /// A power loss can take prepared transactions with a higher xid.
    last_synced_xid: u64,
}

impl Engine {
    /// Prepares a transaction, and returns its xid.
    pub(crate) fn prepare(&mut self, changes: &[Change]) -> u64 {
        self.next_xid += 1;
        let prepared = PreparedTransaction {
            changes: changes.to_vec(),
            gtid: None,
        };
        self.prepared.insert(self.next_xid, prepared);
        self.next_xid
    }

    pub(crate) fn mark_logged(&mut self, xid: u64, gtid: Gtid) {
        if let Some(prepared) = self.prepared.get_mut(&xid) {
            prepared.gtid = Some(gtid);
        }
    }

    /// Commits a prepared transaction, and returns its GTID. Returns `None` if `xid` is not both
    /// prepared and logged.
    pub(crate) fn commit(&mut self, xid: u64) -> Option<Gtid> {
        let PreparedTransaction { changes, gtid } = self.prepared.remove(&xid)?;
        let gtid = gtid?;
        if changes.is_empty() {
            self.no_op_gtids.insert(gtid);
            return Some(gtid);
        }
        let old_values = self.make_visible(gtid, changes.clone());
        self.commits += 1;
        self.unsynced.push_back(UnsyncedCommit {
            xid,
            gtid,
            changes,
            old_values,
        });
        Some(gtid)
    }

    pub(crate) fn commits(&self) -> u64 {
        self.commits
    }

    /// Records that a sync has finished. `commits` is the commit count at the start of the sync.
    pub(crate) fn mark_synced(&mut self, commits: u64) {
        let later = usize::try_from(self.commits.saturating_sub(commits)).unwrap_or(usize::MAX);
        let synced = self.unsynced.len().saturating_sub(later);
        self.unsynced.drain(..synced);
    }

    /// Returns the executed GTIDs that are sure to survive a power loss.
    pub(crate) fn durable(&self) -> GtidSet {
        let unsynced = self.unsynced.iter().map(|commit| commit.gtid).collect();
        self.executed.difference(&unsynced)
    }

    /// Returns the durable GTIDs, plus those of executed transactions that changed nothing.
    pub(crate) fn durable_with_no_ops(&self) -> GtidSet {
        let mut all = self.durable();
        all.union(&self.no_op_gtids);
        all
    }

    /// Returns all executed GTIDs, including those of transactions that changed nothing.
    pub(crate) fn all_executed(&self) -> GtidSet {
        let mut all = self.executed.clone();
        all.union(&self.no_op_gtids);
        all
    }

    pub(crate) fn sync_all(&mut self) {
        self.unsynced.clear();
    }

    /// Simulates a power loss: reverts all unsynced commits except the first `keep` to the prepared
    /// state.
    pub(crate) fn lose_unsynced(&mut self, keep: usize) {
        let lost = self.unsynced.split_off(keep.min(self.unsynced.len()));
        self.history.truncate(self.history.len() - lost.len());
        let mut reverted = GtidSet::new();
        for commit in lost.into_iter().rev() {
            for (change, old) in commit.changes.iter().zip(&commit.old_values).rev() {
                let (table, key) = match *change {
                    Change::Insert { key, .. } => (&mut self.inserted, key),
                    Change::Set { key, .. } | Change::Alter { key, .. } => {
                        (&mut self.registers, key)
                    }
                };
                match old {
                    Some(value) => table.insert(key, *value),
                    None => table.remove(&key),
                };
            }
            reverted.insert(commit.gtid);
            let prepared = PreparedTransaction {
                changes: commit.changes,
                gtid: Some(commit.gtid),
            };
            self.prepared.insert(commit.xid, prepared);
        }
        self.executed = self.executed.difference(&reverted);
        self.sync_all();
    }

    /// Syncs the redo log of a server that is not running.
    pub(crate) fn sync_redo_log(&mut self) {
        self.sync_all();
        self.last_synced_xid = self.next_xid;
    }

    /// Drops the prepared transactions that were not synced, although the binlog may still have them.
    pub(crate) fn lose_prepared(&mut self) {
        self.prepared.retain(|xid, _| *xid <= self.last_synced_xid);
    }

    pub(crate) fn roll_back(&mut self, xid: u64) {
        let logged = self
            .prepared
            .remove(&xid)
            .filter(|prepared| prepared.gtid.is_some());
        if let Some(
            [
                Change::Alter {
                    key: IRREVERSIBLE,
                    value,
                },
            ],
        ) = logged.as_ref().map(|prepared| &prepared.changes[..])
        {
            self.registers.insert(IRREVERSIBLE, *value);
        }
    }

    pub(crate) fn prepared_xids(&self) -> Vec<u64> {
        self.prepared.keys().copied().collect()
    }

    /// Applies a transaction's changes to the tables, and returns the previous value of each
    /// changed row.
    pub(crate) fn make_visible(&mut self, gtid: Gtid, changes: Vec<Change>) -> Vec<Option<u64>> {
        let old_values = changes.iter().map(|change| match *change {
            Change::Insert { key, value } => self.inserted.insert(key, value),
            Change::Set { key, value } | Change::Alter { key, value } => {
                self.registers.insert(key, value)
            }
        });
        let old_values = old_values.collect();
        self.executed.insert(gtid);
        self.history.push((gtid, changes));
        old_values
    }
}
