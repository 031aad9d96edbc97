//! What a simulated server's engine holds.

use std::collections::{BTreeMap, VecDeque};

use quorate_types::{Gtid, GtidSet, Secret};

/// One change of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A row of table `t`, whose keys are used once only.
    Insert { key: u64, value: u64 },
    /// A register: a row of table `r`, which is there from the beginning.
    Set { key: u64, value: u64 },
    /// The same by a statement that is logged as such, as DDL is.
    Alter { key: u64, value: u64 },
}

/// Key of a [`Change::Alter`] that only the server that first executes it can commit: every applier fails on it.
pub(crate) const UNREPLAYABLE: u64 = (1 << 40) + 1;
/// Key of a [`Change::Alter`] whose effect remains when crash recovery rolls it back, like `DISCARD TABLESPACE`.
pub(crate) const IRREVERSIBLE: u64 = (1 << 40) + 2;

/// A transaction that is on disk and not committed: a crash leaves it to the recovery.
#[derive(Clone, Debug)]
struct Prepared {
    changes: Vec<Change>,
    /// Once it is in the binlog.
    gtid: Option<Gtid>,
}

/// A commit whose record a power loss may take. The transaction is then prepared again, or gone.
#[derive(Clone, Debug)]
struct Unsynced {
    xid: u64,
    gtid: Gtid,
    changes: Vec<Change>,
    /// For each change: what was there before.
    before: Vec<Option<u64>>,
}

/// The tables, and the redo log: everything here survives a kill, and what was synced a loss of power.
#[derive(Clone, Debug, Default)]
pub struct Engine {
    pub inserted: BTreeMap<u64, u64>,
    pub registers: BTreeMap<u64, u64>,
    /// What the engine names: not what changed nothing.
    pub executed: GtidSet,
    /// What was executed and changed nothing. No server knows it by its engine: this is for the oracle.
    pub(crate) idle: GtidSet,
    /// Every transaction with what it did, in the order in which it became visible.
    pub history: Vec<(Gtid, Vec<Change>)>,
    pub(crate) accounts: BTreeMap<String, Secret>,
    /// By xid.
    prepared: BTreeMap<u64, Prepared>,
    /// In the order in which they became visible.
    unsynced: VecDeque<Unsynced>,
    /// How many commits there were.
    commits: u64,
    next_xid: u64,
    /// A power loss can take prepared transactions with a higher xid.
    last_synced_xid: u64,
}

impl Engine {
    /// Puts a transaction on disk; its xid.
    pub(crate) fn prepare(&mut self, changes: &[Change]) -> u64 {
        self.next_xid += 1;
        let prepared = Prepared {
            changes: changes.to_vec(),
            gtid: None,
        };
        self.prepared.insert(self.next_xid, prepared);
        self.next_xid
    }

    pub(crate) fn was_logged(&mut self, xid: u64, gtid: Gtid) {
        if let Some(prepared) = self.prepared.get_mut(&xid) {
            prepared.gtid = Some(gtid);
        }
    }

    /// Makes a prepared transaction visible; its GTID.
    pub(crate) fn commit(&mut self, xid: u64) -> Option<Gtid> {
        let Prepared { changes, gtid } = self.prepared.remove(&xid)?;
        let gtid = gtid?;
        if changes.is_empty() {
            self.idle.insert(gtid);
            return Some(gtid);
        }
        let before = self.make_visible(gtid, changes.clone());
        self.commits += 1;
        self.unsynced.push_back(Unsynced {
            xid,
            gtid,
            changes,
            before,
        });
        Some(gtid)
    }

    pub(crate) fn commits(&self) -> u64 {
        self.commits
    }

    /// The first so many commits are on disk: a sync that began when there were as many is over.
    pub(crate) fn synced(&mut self, commits: u64) {
        let later = usize::try_from(self.commits.saturating_sub(commits)).unwrap_or(usize::MAX);
        let synced = self.unsynced.len().saturating_sub(later);
        self.unsynced.drain(..synced);
    }

    /// What a loss of power leaves of what was executed.
    pub(crate) fn durable(&self) -> GtidSet {
        let unsynced = self.unsynced.iter().map(|commit| commit.gtid).collect();
        self.executed.difference(&unsynced)
    }

    /// The same with what changed nothing.
    pub(crate) fn ever_durable(&self) -> GtidSet {
        let mut all = self.durable();
        all.union(&self.idle);
        all
    }

    /// All that was executed, whatever names it.
    pub(crate) fn all(&self) -> GtidSet {
        let mut all = self.executed.clone();
        all.union(&self.idle);
        all
    }

    pub(crate) fn sync_all(&mut self) {
        self.unsynced.clear();
    }

    /// Takes the records of commits away that were not synced, but for the first `keep`.
    pub(crate) fn lose_unsynced(&mut self, keep: usize) {
        let lost = self.unsynced.split_off(keep.min(self.unsynced.len()));
        self.history.truncate(self.history.len() - lost.len());
        let mut no_longer = GtidSet::new();
        for commit in lost.into_iter().rev() {
            for (change, before) in commit.changes.iter().zip(&commit.before).rev() {
                let (table, key) = match *change {
                    Change::Insert { key, .. } => (&mut self.inserted, key),
                    Change::Set { key, .. } | Change::Alter { key, .. } => {
                        (&mut self.registers, key)
                    }
                };
                match before {
                    Some(value) => table.insert(key, *value),
                    None => table.remove(&key),
                };
            }
            no_longer.insert(commit.gtid);
            let prepared = Prepared {
                changes: commit.changes,
                gtid: Some(commit.gtid),
            };
            self.prepared.insert(commit.xid, prepared);
        }
        self.executed = self.executed.difference(&no_longer);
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

    /// For each change: what was there before.
    pub(crate) fn make_visible(&mut self, gtid: Gtid, changes: Vec<Change>) -> Vec<Option<u64>> {
        let before = changes.iter().map(|change| match *change {
            Change::Insert { key, value } => self.inserted.insert(key, value),
            Change::Set { key, value } | Change::Alter { key, value } => {
                self.registers.insert(key, value)
            }
        });
        let before = before.collect();
        self.executed.insert(gtid);
        self.history.push((gtid, changes));
        before
    }
}
