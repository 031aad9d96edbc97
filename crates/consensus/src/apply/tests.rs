//! Property tests of the state machine over generated logs, and fixtures for its unit tests.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_types::{
    AcceptErrant, ApplyOutcome, BinlogSource, ClonePermit, ClonePermitChange, ClusterSettings,
    Command, Epoch, FRAGMENT_FIRST, Fragment, FragmentEnd, Gtid, GtidSet, GtidSource, Incarnation,
    LeaderId, LogId, LogIndex, Member, NodeId, RejectReason, Tag, Term, Transaction,
    TransactionBatch, Uuid,
};

use super::*;

type Log = Vec<(LogId, Command)>;

/// Random input for one generated log entry: the kind of command, the fault to inject, and two
/// parameters.
#[derive(Clone, Copy, Debug)]
struct GeneratorChoice {
    kind: u8,
    fault: u8,
    a: u8,
    b: u8,
}

fn choices() -> impl Strategy<Value = Vec<GeneratorChoice>> {
    let choice = (0..19_u8, 0..24_u8, any::<u8>(), any::<u8>());
    let choice = choice.prop_map(|(kind, fault, a, b)| GeneratorChoice { kind, fault, a, b });
    prop::collection::vec(choice, 0..80)
}

fn gtid(sequence: u64) -> Gtid {
    Gtid {
        source: GtidSource {
            uuid: Uuid([7; 16]),
            tag: Tag::EMPTY,
        },
        sequence,
    }
}

fn log_id(term: u64, node: u64, index: u64) -> LogId {
    LogId {
        leader: LeaderId {
            term: Term(term),
            node: NodeId(node),
        },
        index: LogIndex(index),
    }
}

fn source() -> BinlogSource {
    BinlogSource {
        file: Arc::from("binlog.000001"),
        format: Bytes::from_static(b"format"),
    }
}

fn batch(epoch: Epoch, first_number: u64, gtids: &[Gtid]) -> Command {
    let transactions = gtids.iter().map(|gtid| Transaction {
        gtid: *gtid,
        checksum: gtid.sequence as u32 ^ 0x55,
        events: Bytes::from_static(b"events"),
    });
    Command::Transactions(TransactionBatch {
        settings: quorate_types::TransactionSettings::new(),
        epoch,
        first_number,
        source: source(),
        transactions: transactions.collect(),
    })
}

fn fragment(epoch: Epoch, number: u64, gtid: Gtid, part: u32, end: Option<FragmentEnd>) -> Command {
    Command::Fragment(Fragment {
        settings: quorate_types::WriterSettings::new(),
        epoch,
        number,
        gtid,
        part,
        end,
        source: source(),
        bytes: Bytes::from_static(b"piece"),
    })
}

/// Returns the length and checksums of a transaction that consists of `parts` test fragments.
fn fragment_end(parts: u32) -> FragmentEnd {
    let bytes = b"piece".repeat(parts as usize);
    FragmentEnd {
        length: bytes.len() as u64,
        bytes_crc32: crc32fast::hash(&bytes),
        checksum: 0xabcd,
    }
}

/// Generates a command that is usually valid for `state` and sometimes faulty, so that every rule
/// is exercised.
fn next_command(
    state: &ReplicatedState,
    id: LogId,
    unused_gtid: u64,
    choice: GeneratorChoice,
) -> Command {
    let has_fault = |number| choice.fault == number;
    let mut epoch = state.epoch().unwrap_or(Epoch(id));
    if has_fault(0) {
        epoch.0.index = LogIndex(epoch.0.index.0 + 1);
    }
    let number = state.next_number() + u64::from(has_fault(1));
    let used_gtid = gtid(1 + u64::from(choice.b) % unused_gtid);
    match choice.kind {
        0 => Command::SetPrimary { node: None },
        1 | 2 => Command::SetPrimary {
            node: Some(NodeId(
                id.leader.node.0 + u64::from(choice.fault.is_multiple_of(4)),
            )),
        },
        3 => Command::Baseline {
            gtid_set: (unused_gtid + 500..unused_gtid + 503).map(gtid).collect(),
            checksum: choice.a.into(),
        },
        4 => Command::Purge {
            upto: LogIndex(choice.a.into()),
        },
        5 => Command::Members(
            [choice.a % 8, choice.b % 8]
                .map(|node| (NodeId(node.into()), Member::default()))
                .into(),
        ),
        16 | 17 => cloning_command(state, choice),
        18 => accept_errant_command(state, unused_gtid, choice),
        6 => Command::Settings(ClusterSettings::at_level(u32::from(choice.a % 3))),
        7..=10 => {
            let count = u64::from(choice.a % 4);
            let mut gtids: Vec<Gtid> = (unused_gtid..unused_gtid + count).map(gtid).collect();
            if has_fault(2) || has_fault(3) {
                gtids.push(used_gtid);
            }
            batch(epoch, number, &gtids)
        }
        _ => {
            let open = state
                .open
                .map_or((gtid(unused_gtid), FRAGMENT_FIRST), |open| {
                    (open.gtid, open.next_part)
                });
            let gtid = if has_fault(2) { used_gtid } else { open.0 };
            let part = open.1 + u32::from(has_fault(3));
            let mut end = (choice.a.is_multiple_of(3)).then(|| fragment_end(part));
            if let Some(end) = &mut end {
                end.length += u64::from(has_fault(4));
                end.bytes_crc32 ^= u32::from(has_fault(5));
            }
            fragment(epoch, number, gtid, part, end)
        }
    }
}

/// Generates a command that grants a clone permit if none is open, and otherwise releases it.
/// Sometimes it does the opposite, or uses a wrong sequence number.
fn cloning_command(state: &ReplicatedState, choice: GeneratorChoice) -> Command {
    let has_fault = |number| choice.fault == number;
    let is_grant = state.permits.open.is_none() != has_fault(0);
    let mut members = state.members.iter();
    let mut member = || members.next().map_or(NodeId(9), |(node, _)| *node);
    let permit = ClonePermit {
        recipient: member(),
        incarnation: Incarnation(u64::from(has_fault(1))),
        donor: member(),
        pinned: LogIndex(choice.a.into()),
    };
    Command::Cloning(ClonePermitChange {
        sequence: state.permits.last_sequence + u64::from(is_grant) + u64::from(has_fault(2)),
        permit: is_grant.then_some(permit),
    })
}

/// Generates an `AcceptErrant` command, usually for a member that has all accepted GTIDs and one
/// more.
fn accept_errant_command(
    state: &ReplicatedState,
    unused_gtid: u64,
    choice: GeneratorChoice,
) -> Command {
    let has_fault = |number| choice.fault == number;
    let mut executed = state.accepted().clone();
    if has_fault(1) {
        executed = GtidSet::new();
    }
    if !has_fault(2) {
        executed.insert(gtid(unused_gtid));
    }
    let first = state.members.keys().next();
    Command::AcceptErrant(AcceptErrant {
        node: first.copied().unwrap_or(NodeId(9)),
        incarnation: Incarnation(u64::from(has_fault(0))),
        executed,
    })
}

fn make_log(choices: &[GeneratorChoice]) -> Log {
    let mut state = ReplicatedState::default();
    let mut log = Vec::new();
    let (mut term, mut node) = (1, 1);
    for (index, choice) in (1..).zip(choices) {
        if choice.fault == 23 {
            (term, node) = (term + 1, u64::from(choice.b % 3) + 1);
        }
        let id = log_id(term, node, index);
        let command = next_command(&state, id, index * 10, *choice);
        state.apply(id, &command);
        log.push((id, command));
    }
    log
}

fn apply_log(snapshot: &mut Snapshot, log: &[(LogId, Command)]) -> Vec<ApplyOutcome> {
    let mut outcomes = Vec::new();
    for (id, command) in log {
        let (outcome, record) = snapshot.state.apply(*id, command);
        snapshot.records.extend(record.as_ref().map(Into::into));
        outcomes.push(outcome);
    }
    outcomes
}

proptest! {
    /// Covers threat A5: the state must not depend on whether a node started from a snapshot.
    #[test]
    fn equal_logs_give_equal_states_despite_snapshot(
        choices in choices(),
        split in any::<prop::sample::Index>(),
    ) {
        let log = make_log(&choices);
        let mut uninterrupted = Snapshot::default();
        apply_log(&mut uninterrupted, &log);

        let (before, after) = log.split_at(split.index(log.len() + 1));
        let mut first = Snapshot::default();
        apply_log(&mut first, before);
        let bytes = first.encode();
        let mut second = Snapshot::decode(&bytes).unwrap();
        prop_assert_eq!(&second, &first);
        apply_log(&mut second, after);
        prop_assert_eq!(&second, &uninterrupted);
        prop_assert_eq!(second.encode(), uninterrupted.encode());
    }

    /// Covers threat R9: a rejected transaction must not use up its number.
    #[test]
    fn only_accepted_entries_change_gtid_set_and_number(choices in choices()) {
        let mut state = ReplicatedState::default();
        for (id, command) in make_log(&choices) {
            let before = state.clone();
            let (outcome, record) = state.apply(id, &command);
            let mut expected = before.accepted.clone();
            if let (Command::Baseline { gtid_set, .. }, ApplyOutcome::Done) = (&command, outcome) {
                expected.union(gtid_set);
            }
            if let (Command::AcceptErrant(errant), ApplyOutcome::Done) = (&command, outcome) {
                prop_assert!(before.epoch.is_none() && before.permits.open.is_none());
                expected.union(&errant.executed);
            }
            let items = record.map(|record| record.transactions).unwrap_or_default();
            for item in &items {
                prop_assert!(expected.insert(item.gtid), "accepted twice: {}", item.gtid);
            }
            prop_assert_eq!(&state.accepted, &expected);
            match outcome {
                ApplyOutcome::Ignored => prop_assert_eq!(&state, &before),
                ApplyOutcome::PrimarySet { .. } => prop_assert_eq!(state.next_number, 1),
                ApplyOutcome::Done => prop_assert_eq!(state.next_number, before.next_number),
                ApplyOutcome::Transactions { accepted, rejected } => {
                    prop_assert_eq!(accepted as usize, items.len());
                    let number = before.next_number + u64::from(accepted);
                    prop_assert_eq!(state.next_number, number);
                    if accepted == 0 && rejected.is_some() {
                        prop_assert_eq!(&state, &before);
                    }
                }
            }
        }
    }

    #[test]
    fn index_records_round_trip(choices in choices()) {
        let mut state = ReplicatedState::default();
        for (id, command) in make_log(&choices) {
            if let (_, Some(record)) = state.apply(id, &command) {
                let bytes = record.encode();
                prop_assert_eq!(TransactionIndexRecord::decode(id.index, &bytes).unwrap(), record);
            }
        }
    }

    #[test]
    fn decoding_corrupt_bytes_never_panics(
        choices in choices(),
        at in any::<prop::sample::Index>(),
        value in any::<u8>(),
        noise in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        let _ = TransactionIndexRecord::decode(LogIndex(1), &noise);
        let _ = Snapshot::decode(&noise);
        let mut snapshot = Snapshot::default();
        apply_log(&mut snapshot, &make_log(&choices));
        let mut bytes = snapshot.encode().to_vec();
        let at = at.index(bytes.len());
        let damaged = bytes[at] != value;
        bytes[at] = value;
        prop_assert_eq!(Snapshot::decode(&bytes).is_err(), damaged);
        // Fix up the checksum, so that the corrupt bytes reach the parser.
        let body = bytes.len() - 4;
        let crc32 = crc32fast::hash(&bytes[..body]);
        bytes[body..].copy_from_slice(&crc32.to_le_bytes());
        let _ = Snapshot::decode(&bytes);
        bytes.truncate(at);
        prop_assert!(Snapshot::decode(&bytes).is_err());
    }
}

#[test]
fn generator_reaches_every_outcome() {
    let mut seen: BTreeMap<&str, u32> = BTreeMap::new();
    let mut number = 1_u32;
    let mut next = move |bound: u32| {
        number = number.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        ((number >> 16) % bound) as u8
    };
    for _ in 0..1200 {
        let choices: Vec<GeneratorChoice> = (0..60)
            .map(|_| GeneratorChoice {
                kind: next(19),
                fault: next(24),
                a: next(256),
                b: next(256),
            })
            .collect();
        let log = make_log(&choices);
        let outcomes = apply_log(&mut Snapshot::default(), &log);
        for ((_, command), outcome) in log.iter().zip(outcomes) {
            let name = match (command, outcome) {
                (Command::Baseline { .. }, ApplyOutcome::Done) => "baseline",
                (Command::Baseline { .. }, ApplyOutcome::Ignored) => "late baseline",
                (Command::AcceptErrant(_), ApplyOutcome::Done) => "errant transactions accepted",
                (Command::AcceptErrant(_), _) => "errant transactions not accepted",
                (Command::Cloning(cloning), ApplyOutcome::Done) if cloning.permit.is_some() => {
                    "permit"
                }
                (Command::Cloning(_), ApplyOutcome::Done) => "permit released",
                (Command::Cloning(_), _) => "permit command ignored",
                (Command::SetPrimary { .. }, ApplyOutcome::Ignored) => "foreign primary",
                (_, ApplyOutcome::PrimarySet { epoch: None }) => "no primary",
                (_, ApplyOutcome::PrimarySet { epoch: Some(_) }) => "primary",
                (_, ApplyOutcome::Ignored) => "ignored",
                (_, ApplyOutcome::Done) => "done",
                (Command::Fragment(part), ApplyOutcome::Transactions { rejected, .. }) => {
                    match (rejected, part.end) {
                        (None, None) => "fragment",
                        (None, Some(_)) => "last fragment",
                        (Some(RejectReason::InvalidFragment), _) => "broken fragment",
                        (Some(RejectReason::Collision { .. }), _) => "fragment with duplicate GTID",
                        (Some(_), _) => "fragment with wrong epoch or number",
                    }
                }
                (_, ApplyOutcome::Transactions { accepted, rejected }) => match rejected {
                    None => "complete batch",
                    Some(RejectReason::WrongEpoch) => "wrong epoch",
                    Some(RejectReason::OutOfOrder { .. }) => "out of order",
                    Some(RejectReason::Collision { .. }) if accepted > 0 => {
                        "collision after accepted transactions"
                    }
                    Some(RejectReason::Collision { .. }) => "collision",
                    Some(RejectReason::InvalidFragment) => "batch while a transaction is open",
                },
            };
            *seen.entry(name).or_default() += 1;
        }
    }
    assert_eq!(seen.len(), 23, "{seen:#?}");
}

fn apply(state: &mut ReplicatedState, index: u64, command: &Command) -> ApplyOutcome {
    state.apply(log_id(1, 1, index), command).0
}

/// Returns a `Members` command for nodes 1 to 3. Each node's incarnation equals its id.
fn three_members() -> Command {
    let member = |node: u64| {
        let member = Member {
            incarnation: Incarnation(node),
            ..Member::default()
        };
        (NodeId(node), member)
    };
    Command::Members((1..=3).map(member).collect())
}

mod errant;
mod permits;
mod rules;
mod snapshot_format;
