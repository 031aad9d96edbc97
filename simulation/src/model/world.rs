//! The state of the modeled cluster, kept small so that the model checker can store millions of
//! states.

use super::list::PackedTransactionIdList;
use super::log::{PackedEpoch, PackedGtid};

/// Maximum number of transactions in a model run, including errant ones.
pub(super) const TXNS_MAX: usize = 4;

/// Entry id of the empty log, which also means "no entry".
pub(super) const NO_ENTRY: u32 = 0;
/// Sentinel entry id for a proposal that Raft refused, and that is therefore in no log.
pub(super) const REFUSED: u32 = u32::MAX;
/// Sentinel entry id for a proposal that has not reached Raft yet.
pub(super) const DELAYED: u32 = u32::MAX - 2;
/// Sentinel entry id for a proposal that capture knows it must retry: it was refused, or rejected
/// because an earlier one was refused.
pub(super) const MUST_RETRY: u32 = u32::MAX - 1;

/// One state of the modeled cluster of `N` nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct ModelState<const N: usize> {
    /// Id of the last committed log entry.
    pub(super) committed: u32,
    /// The newest Raft term. `leader` is the node that was elected in it.
    pub(super) term: u8,
    pub(super) leader: u8,
    /// Number of transactions started so far, which is also the next transaction id.
    pub(super) next_txn: u8,
    /// The GTID of each transaction, indexed by transaction id.
    pub(super) gtids: [PackedGtid; TXNS_MAX],
    /// Bit set of the transactions that were acknowledged to a client.
    pub(super) acknowledged: u8,
    /// Bit set of the transactions that a repair discarded.
    pub(super) discarded: u8,
    /// Bit set of the errant transactions, which an operator committed directly on a replica.
    pub(super) errant: u8,
    /// Whether a healthy server was wrongly marked for cloning.
    pub(super) needless_clone: bool,
    /// The remaining budget of writes and faults.
    pub(super) budget: Faults,
    pub(super) nodes: [ModelNodeState; N],
}

/// The budget of a model run: how many writes and how many faults of each kind may occur.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Faults {
    /// Transactions that clients commit on the primary.
    pub writes: u8,
    /// Crashes of a sidecar, a mysqld, or both at once.
    pub crashes: u8,
    /// Elections that occur although the leader is running and is not transferring leadership.
    pub elections: u8,
    /// Disconnects of capture from its mysqld.
    pub captures: u8,
    /// Proposals that Raft refuses although the node remains the leader.
    pub refusals: u8,
    /// Switchover requests and reports of healthy peers, which can trigger a leadership transfer.
    pub orders: u8,
    /// Errant transactions, which an operator commits directly on a replica.
    pub errant: u8,
    /// Proposals that reach Raft late, possibly after their capture has stopped.
    pub delays: u8,
    /// Transactions for which a client explicitly sets the next GTID of another server.
    pub named: u8,
}

/// The modeled state of one node: its sidecar, its Raft log and its mysqld.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ModelNodeState {
    /// Whether the sidecar is running. A sidecar crash resets all fields except `log` and `server`.
    pub(super) running: bool,
    /// Id of the interned state of the node's role state machine.
    pub(super) role_state: u32,
    /// The term in which this node believes it is the leader, or 0.
    pub(super) leader_term: u8,
    /// Index of the last log entry that this node has applied.
    pub(super) applied: u8,
    /// Entry id of the `SetPrimary` proposal whose outcome this node is waiting for.
    pub(super) set_primary: u32,
    /// The epoch for which the node's gate is open, or `None` if it is closed.
    pub(super) gate: Option<PackedEpoch>,
    /// Whether this node has started a leadership transfer, which ends its lease for the rest of
    /// the term.
    pub(super) transferring: bool,
    /// Whether this node has stopped sending Raft heartbeats.
    pub(super) heartbeats_off: bool,
    pub(super) job_step: JobStep,
    pub(super) capture: ModelBinlogReaderState,
    /// A delayed proposal that has not reached Raft yet.
    pub(super) delayed: Option<PendingProposal>,
    /// Whether mysqld has exited without the role state machine knowing yet.
    pub(super) exited: bool,
    /// Id of the last entry in this node's Raft log, committed or not. The log survives crashes.
    pub(super) log: u32,
    pub(super) server: ModelMysqldState,
}

/// The modeled state of a mysqld and its data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ModelMysqldState {
    pub(super) running: bool,
    /// Whether `super_read_only` is off.
    pub(super) writable: bool,
    /// Whether the semi-sync source is enabled, so that commits wait for an ACK.
    pub(super) semi_sync: bool,
    /// Whether the server replicates from the feed.
    pub(super) replicating: bool,
    /// The transactions committed in the storage engine, in commit order.
    pub(super) engine: PackedTransactionIdList,
    /// The transactions that are in the binlog, but wait for their ACK before the engine commits
    /// them.
    pub(super) tail: PackedTransactionIdList,
    /// The last epoch recorded in the server's marker file.
    pub(super) marker: Option<PackedEpoch>,
}

/// The next step of the job that a node is running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum JobStep {
    #[default]
    None,
    /// Repair: adopt the running server, or kill it.
    Kill {
        adopt: bool,
    },
    /// Repair: once the log is applied up to `barrier` and the server's last epoch has ended,
    /// discard the unaccepted tail and start the server.
    DiscardTail {
        barrier: u8,
    },
    /// Repair: once the log is applied up to `barrier`, validate the executed set and start
    /// replication.
    StartReplication {
        barrier: u8,
    },
    /// Promotion: once all accepted transactions are executed, stop replication and enable
    /// semi-sync.
    CatchUp {
        epoch: PackedEpoch,
    },
    /// Promotion: recheck the executed set, attach capture and enable writes.
    EnableWrites {
        epoch: PackedEpoch,
    },
    /// The job has finished, and the role state machine has yet to be notified.
    Report,
    Drain,
    EndWrites,
    Demote,
    Clone,
}

/// The modeled state of capture during one epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ModelBinlogReaderState {
    pub(super) epoch: Option<PackedEpoch>,
    /// Whether capture has stopped without the role state machine knowing yet.
    pub(super) ended: bool,
    /// The transactions read from the binlog, starting with number 1 of the epoch.
    pub(super) read: PackedTransactionIdList,
    /// Number of read transactions that were accepted, and therefore acknowledged.
    pub(super) accepted: u8,
    /// Number of read transactions that were proposed.
    pub(super) proposed: u8,
    /// For each open proposal, the id of its log entry, or a sentinel: [`REFUSED`], [`DELAYED`] or
    /// [`MUST_RETRY`].
    pub(super) entries: [u32; TXNS_MAX],
}

/// A proposal that capture has made, but that has not reached Raft yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct PendingProposal {
    pub(super) epoch: PackedEpoch,
    pub(super) number: u8,
    pub(super) txn: u8,
}

impl ModelBinlogReaderState {
    pub(super) fn new(epoch: PackedEpoch) -> Self {
        Self {
            epoch: Some(epoch),
            ..Self::default()
        }
    }

    /// Returns the epoch, as long as capture can still propose and acknowledge transactions.
    pub(super) fn active_epoch(&self) -> Option<PackedEpoch> {
        self.epoch.filter(|_| !self.ended)
    }

    /// Stops capture. Only the epoch is kept, so that the stop can be reported.
    pub(super) fn end(&mut self) {
        *self = Self {
            epoch: self.epoch,
            ended: self.epoch.is_some(),
            ..Self::default()
        };
    }

    /// Returns whether a proposal was refused, and capture is waiting for the outcomes of all later
    /// ones before it retries.
    pub(super) fn is_retrying(&self) -> bool {
        self.entries.get(usize::from(self.accepted)) == Some(&MUST_RETRY)
    }

    /// Returns the zero-based index of the oldest proposal whose outcome capture has not seen yet.
    pub(super) fn oldest_open(&self) -> Option<u8> {
        (self.accepted..self.proposed).find(|index| self.entries[usize::from(*index)] != MUST_RETRY)
    }
}

impl<const N: usize> ModelState<N> {
    /// Returns the GTIDs of the transactions in `list`, as a bit set.
    pub(super) fn gtids_of(&self, list: PackedTransactionIdList) -> u32 {
        let bits = list
            .iter()
            .map(|index| self.gtids[usize::from(index)].bit());
        bits.fold(0, |set, bit| set | bit)
    }
}

impl std::fmt::Display for ModelMysqldState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let flag = |on, flag: &'static str| if on { flag } else { "" };
        write!(
            f,
            "mysqld {}{}{}{} with {:?}, waiting {:?}",
            if self.running { "up" } else { "down" },
            flag(self.writable, ", writable"),
            flag(self.semi_sync, ", semi-sync"),
            flag(self.replicating, ", replicating"),
            self.engine,
            self.tail,
        )
    }
}
