//! Interns all Raft logs that occur in the model as one tree of entries, and caches the result of
//! the production `apply` for each entry.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_consensus::apply::ReplicatedState;
use quorate_role::LastAppliedPrimary;
use quorate_types::{
    ApplyOutcome, BinlogSource, Command, Epoch, Gtid, LeaderId, LogId, LogIndex, NodeId,
    RejectReason, Tag, Term, Transaction, TransactionBatch, Uuid,
};

use super::DisabledRule;
use super::list::PackedTransactionIdList;

/// An [`Epoch`] packed into 16 bits, with the same ordering.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct PackedEpoch(u16);

impl PackedEpoch {
    pub(super) fn new(epoch: Epoch) -> Self {
        let LogId { leader, index } = epoch.0;
        assert!(leader.term.0 < 64 && leader.node.0 < 4 && index.0 < 256);
        Self((leader.term.0 << 10 | leader.node.0 << 8 | index.0) as u16)
    }

    pub(super) fn epoch(self) -> Epoch {
        let bits = u64::from(self.0);
        let leader = LeaderId {
            term: Term(bits >> 10),
            node: NodeId(bits >> 8 & 3),
        };
        Epoch(LogId {
            leader,
            index: LogIndex(bits & 255),
        })
    }

    pub(super) fn leader(self) -> LeaderId {
        self.epoch().0.leader
    }
}

/// A GTID packed into one byte: the node whose server issued it, and the sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct PackedGtid(pub(super) u8);

impl PackedGtid {
    const PER_NODE: u8 = 8;

    pub(super) fn new(node: usize, number: u8) -> Self {
        Self(node as u8 * Self::PER_NODE + number)
    }

    /// Returns this GTID as a single bit of a bit set.
    pub(super) fn bit(self) -> u32 {
        1 << self.0
    }

    fn to_gtid(self) -> Gtid {
        Gtid {
            source: Uuid([self.0 / Self::PER_NODE + 1; 16]).into(),
            sequence: u64::from(self.0 % Self::PER_NODE),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ModelLogEntryPayload {
    /// A `SetPrimary` entry, which makes its leader the primary if `starts_epoch` is true, and
    /// otherwise only ends the previous epoch.
    SetPrimary { starts_epoch: bool },
    Transaction {
        epoch: PackedEpoch,
        number: u8,
        gtid: PackedGtid,
        txn: u8,
    },
}

/// An entry in the tree of logs. It also identifies the log that ends with it, which is the path
/// from the root.
pub(super) struct RaftLogPrefixTreeEntry {
    parent: u32,
    pub(super) id: LogId,
    pub(super) payload: Option<ModelLogEntryPayload>,
    state: ReplicatedState,
    pub(super) outcome: ApplyOutcome,
    /// Ids of the transactions accepted up to this entry, in order of acceptance.
    pub(super) accepted: PackedTransactionIdList,
    /// GTIDs of the accepted transactions, as a bit set.
    pub(super) gtids: u32,
    /// Epoch and number of the last accepted transaction.
    last_accepted: Option<(PackedEpoch, u8)>,
    /// The log invariant that this entry or an earlier one violates, if any.
    pub(super) violation: Option<&'static str>,
}

impl RaftLogPrefixTreeEntry {
    pub(super) fn index(&self) -> u8 {
        self.id.index.0 as u8
    }

    pub(super) fn applied(&self) -> LastAppliedPrimary {
        let epoch = self.state.epoch().zip(self.state.primary());
        LastAppliedPrimary {
            set_primary: self.state.last_set_primary(),
            epoch,
        }
    }
}

/// All logs seen so far, stored as a tree in which logs share their common prefixes.
pub(super) struct RaftLogPrefixTree {
    entries: Vec<RaftLogPrefixTreeEntry>,
    children: BTreeMap<(u32, LeaderId, ModelLogEntryPayload), u32>,
    omission: Option<DisabledRule>,
}

impl RaftLogPrefixTree {
    pub(super) fn new(omission: Option<DisabledRule>) -> Self {
        let root = RaftLogPrefixTreeEntry {
            parent: 0,
            id: LogId::default(),
            payload: None,
            state: ReplicatedState::default(),
            outcome: ApplyOutcome::Done,
            accepted: PackedTransactionIdList::default(),
            gtids: 0,
            last_accepted: None,
            violation: None,
        };
        Self {
            entries: vec![root],
            children: BTreeMap::new(),
            omission,
        }
    }

    pub(super) fn get(&self, entry: u32) -> &RaftLogPrefixTreeEntry {
        &self.entries[entry as usize]
    }

    /// Appends an entry to the log that ends at `entry`, and returns the id of the new entry.
    pub(super) fn append(
        &mut self,
        entry: u32,
        leader: LeaderId,
        payload: ModelLogEntryPayload,
    ) -> u32 {
        if let Some(&existing) = self.children.get(&(entry, leader, payload)) {
            return existing;
        }
        let new = self.apply(entry, leader, payload);
        let number =
            u32::try_from(self.entries.len()).expect("the number of log entries fits in u32");
        self.entries.push(new);
        self.children.insert((entry, leader, payload), number);
        number
    }

    /// Returns the entry at `index` in the log that ends at `entry`.
    pub(super) fn at(&self, mut entry: u32, index: u8) -> u32 {
        while self.get(entry).index() > index {
            entry = self.get(entry).parent;
        }
        entry
    }

    /// Returns whether the log that ends at `short` is a prefix of the log that ends at `long`.
    pub(super) fn extends(&self, long: u32, short: u32) -> bool {
        self.at(long, self.get(short).index()) == short
    }

    fn apply(
        &self,
        parent: u32,
        leader: LeaderId,
        payload: ModelLogEntryPayload,
    ) -> RaftLogPrefixTreeEntry {
        let before = self.get(parent);
        let id = LogId {
            leader,
            index: before.id.index.next(),
        };
        let mut state = before.state.clone();
        let (mut id_applied, mut command) = (id, command(leader, payload));
        if let Command::Transactions(batch) = &mut command {
            self.omit(&state, &mut id_applied, batch);
        }
        let (outcome, _) = state.apply(id_applied, &command);
        let mut entry = RaftLogPrefixTreeEntry {
            parent,
            id,
            payload: Some(payload),
            state,
            outcome,
            accepted: before.accepted,
            gtids: before.gtids,
            last_accepted: before.last_accepted,
            violation: before.violation,
        };
        if entry.state.last_set_primary() < before.state.last_set_primary() {
            entry.violation = Some("the epoch moved backwards");
        }
        if let (
            ModelLogEntryPayload::Transaction { .. },
            ApplyOutcome::Transactions { accepted: 1, .. },
        ) = (payload, outcome)
        {
            accept(&mut entry, payload);
        }
        entry
    }

    /// Disables a rule of `apply` by rewriting the batch so that it passes that rule's check.
    fn omit(&self, state: &ReplicatedState, id: &mut LogId, batch: &mut TransactionBatch) {
        let gtid = batch.transactions[0].gtid;
        match (self.omission, state.epoch()) {
            (Some(DisabledRule::AcceptsAnyEpoch), Some(epoch)) => {
                batch.epoch = epoch;
                id.leader = epoch.0.leader;
            }
            (Some(DisabledRule::AcceptsAnyOrder), _) => batch.first_number = state.next_number(),
            (Some(DisabledRule::AcceptsTwice), _) if state.accepted().contains(gtid) => {
                batch.transactions[0].gtid.source.tag = "again".parse::<Tag>().unwrap_or_default();
            }
            _ => {}
        }
    }
}

/// Records an accepted transaction, and checks the log's ordering and uniqueness invariants
/// independently of `apply`.
fn accept(entry: &mut RaftLogPrefixTreeEntry, payload: ModelLogEntryPayload) {
    let ModelLogEntryPayload::Transaction {
        epoch,
        number,
        gtid,
        txn,
    } = payload
    else {
        return;
    };
    let before = match entry.last_accepted {
        Some((last, before)) if last == epoch => before,
        _ => 0,
    };
    if number > before + 1 {
        entry.violation = Some("accepted before its predecessor in the binlog");
    }
    if entry.gtids & gtid.bit() != 0 || entry.accepted.contains(txn) {
        entry.violation = Some("accepted twice");
    }
    entry.last_accepted = Some((epoch, number));
    entry.gtids |= gtid.bit();
    entry.accepted = entry.accepted.with(txn);
}

fn command(leader: LeaderId, payload: ModelLogEntryPayload) -> Command {
    match payload {
        ModelLogEntryPayload::SetPrimary { starts_epoch } => Command::SetPrimary {
            node: starts_epoch.then_some(leader.node),
        },
        ModelLogEntryPayload::Transaction {
            epoch,
            number,
            gtid,
            txn,
        } => Command::Transactions(TransactionBatch {
            settings: quorate_types::TransactionSettings::new(),
            epoch: epoch.epoch(),
            first_number: u64::from(number),
            source: BinlogSource {
                file: "binlog.000001".into(),
                format: Bytes::new(),
            },
            transactions: vec![Transaction {
                gtid: gtid.to_gtid(),
                checksum: u32::from(txn),
                events: Bytes::new(),
            }],
        }),
    }
}

/// Returns whether a transaction was rejected because its number was not the next one.
pub(super) fn is_out_of_order(outcome: ApplyOutcome) -> bool {
    matches!(
        outcome,
        ApplyOutcome::Transactions {
            accepted: 0,
            rejected: Some(RejectReason::OutOfOrder { .. })
        }
    )
}

pub(super) fn is_accepted(outcome: ApplyOutcome) -> bool {
    matches!(outcome, ApplyOutcome::Transactions { accepted: 1, .. })
}

/// Returns the `LeaderId` for a term and a zero-based node index.
pub(super) fn leader(term: u8, node: usize) -> LeaderId {
    LeaderId {
        term: quorate_types::Term(u64::from(term)),
        node: NodeId(node as u64 + 1),
    }
}

/// Formats an entry for a counterexample.
pub(super) fn describe(entry: &RaftLogPrefixTreeEntry) -> String {
    let LogIndex(index) = entry.id.index;
    let term = entry.id.leader.term;
    let description = match entry.payload {
        None => "empty log".to_owned(),
        Some(ModelLogEntryPayload::SetPrimary {
            starts_epoch: false,
        }) => "SetPrimary none".to_owned(),
        Some(ModelLogEntryPayload::SetPrimary { starts_epoch: true }) => {
            format!("SetPrimary n{}", entry.id.leader.node)
        }
        Some(ModelLogEntryPayload::Transaction {
            epoch, number, txn, ..
        }) => format!("t{txn}, number {number} of epoch {}", epoch.epoch()),
    };
    format!("{index} of term {term} ({description})")
}
