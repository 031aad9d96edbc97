//! Interns all Raft logs that occur in the model as one tree of entries, and caches the result of
//! the production `apply` for each entry.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_consensus::apply::State;
use quorate_role::Applied;
use quorate_types::{
    BinlogSource, Command, Gtid, LeaderId, LogId, LogIndex, NodeId, Outcome, Rejection, Tag,
    Transaction, TransactionBatch, Uuid,
};

use super::Omission;
use super::list::List;
use super::world::Era;

/// A GTID packed into one byte: the node whose server issued it, and the sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Name(pub(super) u8);

impl Name {
    const PER_NODE: u8 = 8;

    pub(super) fn new(node: usize, number: u8) -> Self {
        Self(node as u8 * Self::PER_NODE + number)
    }

    /// Returns this GTID as a single bit of a bit set.
    pub(super) fn bit(self) -> u32 {
        1 << self.0
    }

    fn gtid(self) -> Gtid {
        Gtid {
            source: Uuid([self.0 / Self::PER_NODE + 1; 16]).into(),
            sequence: u64::from(self.0 % Self::PER_NODE),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Payload {
    /// A `SetPrimary` entry, which makes its leader the primary if `starts_epoch` is true, and
    /// otherwise only ends the previous epoch.
    SetPrimary { begins: bool },
    Transaction {
        epoch: Era,
        number: u8,
        name: Name,
        content: u8,
    },
}

/// An entry in the tree of logs. It also identifies the log that ends with it, which is the path
/// from the root.
pub(super) struct Place {
    parent: u32,
    pub(super) id: LogId,
    pub(super) payload: Option<Payload>,
    state: State,
    pub(super) outcome: Outcome,
    /// Ids of the transactions accepted up to this entry, in order of acceptance.
    pub(super) accepted: List,
    /// GTIDs of the accepted transactions, as a bit set.
    pub(super) names: u32,
    /// Epoch and number of the last accepted transaction.
    last: Option<(Era, u8)>,
    /// The log invariant that this entry or an earlier one violates, if any.
    pub(super) wrong: Option<&'static str>,
}

impl Place {
    pub(super) fn index(&self) -> u8 {
        self.id.index.0 as u8
    }

    pub(super) fn applied(&self) -> Applied {
        let epoch = self.state.epoch().zip(self.state.primary());
        Applied {
            set_primary: self.state.set_primary(),
            epoch,
        }
    }
}

/// All logs seen so far, stored as a tree in which logs share their common prefixes.
pub(super) struct Log {
    places: Vec<Place>,
    children: BTreeMap<(u32, LeaderId, Payload), u32>,
    omission: Option<Omission>,
}

impl Log {
    pub(super) fn new(omission: Option<Omission>) -> Self {
        let root = Place {
            parent: 0,
            id: LogId::default(),
            payload: None,
            state: State::default(),
            outcome: Outcome::Done,
            accepted: List::default(),
            names: 0,
            last: None,
            wrong: None,
        };
        Self {
            places: vec![root],
            children: BTreeMap::new(),
            omission,
        }
    }

    pub(super) fn get(&self, place: u32) -> &Place {
        &self.places[place as usize]
    }

    /// Appends an entry to the log that ends at `entry`, and returns the id of the new entry.
    pub(super) fn append(&mut self, place: u32, leader: LeaderId, payload: Payload) -> u32 {
        if let Some(&known) = self.children.get(&(place, leader, payload)) {
            return known;
        }
        let new = self.apply(place, leader, payload);
        let number = u32::try_from(self.places.len()).expect("the number of log entries fits in u32");
        self.places.push(new);
        self.children.insert((place, leader, payload), number);
        number
    }

    /// Returns the entry at `index` in the log that ends at `entry`.
    pub(super) fn at(&self, mut place: u32, index: u8) -> u32 {
        while self.get(place).index() > index {
            place = self.get(place).parent;
        }
        place
    }

    /// Returns whether the log that ends at `short` is a prefix of the log that ends at `long`.
    pub(super) fn extends(&self, long: u32, short: u32) -> bool {
        self.at(long, self.get(short).index()) == short
    }

    fn apply(&self, parent: u32, leader: LeaderId, payload: Payload) -> Place {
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
        let mut place = Place {
            parent,
            id,
            payload: Some(payload),
            state,
            outcome,
            accepted: before.accepted,
            names: before.names,
            last: before.last,
            wrong: before.wrong,
        };
        if place.state.set_primary() < before.state.set_primary() {
            place.wrong = Some("the epoch moved backwards");
        }
        if let (Payload::Transaction { .. }, Outcome::Transactions { accepted: 1, .. }) =
            (payload, outcome)
        {
            accept(&mut place, payload);
        }
        place
    }

    /// Disables a rule of `apply` by rewriting the batch so that it passes that rule's check.
    fn omit(&self, state: &State, id: &mut LogId, batch: &mut TransactionBatch) {
        let once = batch.transactions[0].gtid;
        match (self.omission, state.epoch()) {
            (Some(Omission::AcceptsAnyEpoch), Some(epoch)) => {
                batch.epoch = epoch;
                id.leader = epoch.0.leader;
            }
            (Some(Omission::AcceptsAnyOrder), _) => batch.first_number = state.next_number(),
            (Some(Omission::AcceptsTwice), _) if state.accepted().contains(once) => {
                batch.transactions[0].gtid.source.tag = "again".parse::<Tag>().unwrap_or_default();
            }
            _ => {}
        }
    }
}

/// Records an accepted transaction, and checks the log's ordering and uniqueness invariants
/// independently of `apply`.
fn accept(place: &mut Place, payload: Payload) {
    let Payload::Transaction {
        epoch,
        number,
        name,
        content,
    } = payload
    else {
        return;
    };
    let before = match place.last {
        Some((last, before)) if last == epoch => before,
        _ => 0,
    };
    if number > before + 1 {
        place.wrong = Some("accepted before its predecessor in the binlog");
    }
    if place.names & name.bit() != 0 || place.accepted.contains(content) {
        place.wrong = Some("accepted twice");
    }
    place.last = Some((epoch, number));
    place.names |= name.bit();
    place.accepted = place.accepted.with(content);
}

fn command(leader: LeaderId, payload: Payload) -> Command {
    match payload {
        Payload::SetPrimary { begins } => Command::SetPrimary {
            node: begins.then_some(leader.node),
        },
        Payload::Transaction {
            epoch,
            number,
            name,
            content,
        } => Command::Transactions(TransactionBatch {
            epoch: epoch.epoch(),
            first_number: u64::from(number),
            source: BinlogSource {
                file: "binlog.000001".into(),
                format: Bytes::new(),
            },
            transactions: vec![Transaction {
                gtid: name.gtid(),
                checksum: u32::from(content),
                events: Bytes::new(),
            }],
        }),
    }
}

/// Returns whether a transaction was rejected because its number was not the next one.
pub(super) fn is_out_of_order(outcome: Outcome) -> bool {
    matches!(
        outcome,
        Outcome::Transactions {
            accepted: 0,
            rejected: Some(Rejection::OutOfOrder { .. })
        }
    )
}

pub(super) fn is_accepted(outcome: Outcome) -> bool {
    matches!(outcome, Outcome::Transactions { accepted: 1, .. })
}

/// Returns the `LeaderId` for a term and a zero-based node index.
pub(super) fn leader(term: u8, node: usize) -> LeaderId {
    LeaderId {
        term: quorate_types::Term(u64::from(term)),
        node: NodeId(node as u64 + 1),
    }
}

/// Formats an entry for a counterexample.
pub(super) fn show(place: &Place) -> String {
    let LogIndex(index) = place.id.index;
    let term = place.id.leader.term;
    let what = match place.payload {
        None => "empty log".to_owned(),
        Some(Payload::SetPrimary { begins: false }) => "SetPrimary none".to_owned(),
        Some(Payload::SetPrimary { begins: true }) => {
            format!("SetPrimary n{}", place.id.leader.node)
        }
        Some(Payload::Transaction {
            epoch,
            number,
            content,
            ..
        }) => format!("t{content}, number {number} of epoch {}", epoch.epoch()),
    };
    format!("{index} of term {term} ({what})")
}
