//! Tests of the GTID recovery plan: a table for each rule, and properties over random servers.

use proptest::prelude::*;
use quorate_binlog::StorageEngineWriteKind::{self, Rows, Unknown, Xa};
use quorate_types::{Gtid, GtidSet, Uuid};

use super::{GtidFacts, GtidGap, GtidRecoveryPlan, plan};
use crate::core::jobs::error::MustCloneReason;

const OWN: Uuid = Uuid([1; 16]);
const OTHER: Uuid = Uuid([2; 16]);

fn gtid(uuid: Uuid, sequence: u64) -> Gtid {
    Gtid {
        source: uuid.into(),
        sequence,
    }
}

fn gtids(uuid: Uuid, sequences: &[u64]) -> GtidSet {
    let all = sequences.iter().map(|sequence| gtid(uuid, *sequence));
    all.collect()
}

/// A restarted server that has executed `executed` of the accepted transactions 1 to 3 of `uuid`.
fn restarted(uuid: Uuid, executed: &[u64]) -> GtidFacts {
    GtidFacts {
        server_uuid: OWN,
        started: true,
        executed_at_first: gtids(uuid, executed),
        executed: gtids(uuid, executed),
        accepted: gtids(uuid, &[1, 2, 3]).into(),
        marker_executed: Some(GtidSet::new()),
        ..GtidFacts::default()
    }
}

#[derive(Debug, PartialEq, Eq)]
enum GapOutcome {
    Marked,
    Resent,
    Cloned,
}

/// Returns the outcome for transaction 2 of `uuid`. Its `write_kind` is `None` if it was purged.
fn gap_outcome(
    is_ordered: bool,
    write_kind: Option<StorageEngineWriteKind>,
    uuid: Uuid,
    is_logged: bool,
) -> GapOutcome {
    let (mut facts, missing) = (restarted(uuid, &[1, 3]), gtids(uuid, &[2]));
    facts.marker_executed = is_ordered.then(GtidSet::new);
    if is_logged {
        facts.logged = missing.clone();
    }
    match write_kind {
        Some(write_kind) => facts.gaps.push(GtidGap {
            gtid: gtid(uuid, 2),
            write_kind,
        }),
        None => facts.purged_gaps = missing.clone(),
    }
    match plan(&facts) {
        Ok(plan) if plan.unrecorded == missing => GapOutcome::Marked,
        Ok(plan) if plan.unrecorded.is_empty() => GapOutcome::Resent,
        Err(MustCloneReason::Gap(gap)) if gap == missing => GapOutcome::Cloned,
        other => panic!("unexpected result: {other:?}"),
    }
}

/// Covers threat A35.
#[test]
fn gap_in_an_ordered_history_depends_only_on_the_transaction() {
    let table = [
        (Some(Unknown), GapOutcome::Marked),
        (Some(Xa), GapOutcome::Resent),
        (Some(Rows), GapOutcome::Cloned),
        (None, GapOutcome::Marked),
    ];
    for (write_kind, expected) in table {
        for (uuid, is_logged) in [(OWN, false), (OWN, true), (OTHER, false), (OTHER, true)] {
            let outcome = gap_outcome(true, write_kind, uuid, is_logged);
            assert_eq!(outcome, expected, "{write_kind:?} {uuid} {is_logged}");
        }
    }
}

#[test]
fn purged_gap_is_not_marked_if_it_may_be_a_lost_xa_transaction() {
    let missing = gtids(OTHER, &[2]);
    let only_if = |is_in: bool| gtids(OTHER, if is_in { &[2] } else { &[] });
    // Each row has: in the binlog, as a write, in the marker, with a donor, and whether it is marked.
    let table = [
        (true, true, false, true, false),
        (true, true, false, false, false),
        (true, false, false, true, true),
        (false, false, true, true, true),
        (false, false, false, true, false),
        (false, false, false, false, true),
    ];
    for (is_logged, is_write, is_in_marker, has_donor, expected) in table {
        let facts = GtidFacts {
            purged_gaps: missing.clone(),
            logged: only_if(is_logged),
            logged_writes: only_if(is_write),
            marker_executed: Some(only_if(is_in_marker)),
            has_donor,
            ..restarted(OTHER, &[1, 3])
        };
        let is_marked = match plan(&facts) {
            Ok(plan) if plan.unrecorded == missing => true,
            Err(MustCloneReason::Gap(gap)) if gap == missing => false,
            other => panic!("unexpected result: {other:?}"),
        };
        assert_eq!(is_marked, expected, "{facts:?}");
    }
}

#[test]
fn gap_left_by_an_older_release_depends_on_the_binlog() {
    let table = [
        (Some(Unknown), OWN, true, GapOutcome::Marked),
        (Some(Unknown), OTHER, true, GapOutcome::Marked),
        (Some(Unknown), OWN, false, GapOutcome::Cloned),
        (Some(Unknown), OTHER, false, GapOutcome::Resent),
        (Some(Rows), OWN, true, GapOutcome::Resent),
        (Some(Rows), OTHER, false, GapOutcome::Resent),
        (Some(Xa), OWN, true, GapOutcome::Resent),
        (Some(Xa), OTHER, false, GapOutcome::Resent),
        (None, OTHER, true, GapOutcome::Marked),
        (None, OTHER, false, GapOutcome::Cloned),
    ];
    for (write_kind, uuid, is_logged, expected) in table {
        let outcome = gap_outcome(false, write_kind, uuid, is_logged);
        assert_eq!(outcome, expected, "{write_kind:?} {uuid} {is_logged}");
    }
}

/// Covers threat A36.
#[test]
fn gtid_that_was_missing_before_a_restart_must_have_been_in_the_binlog() {
    // Each row has `started`, `logged`, and the expected `missing_own` unless the server is cloned.
    let table = [
        (true, gtids(OWN, &[2]), Some(gtids(OWN, &[3]))),
        (true, gtids(OWN, &[1, 3]), None),
        (false, GtidSet::new(), Some(gtids(OWN, &[2, 3]))),
    ];
    for (started, logged, expected) in table {
        let facts = GtidFacts {
            started,
            logged,
            marker_missing_own: gtids(OWN, &[2, 3]),
            ..restarted(OWN, &[1, 2])
        };
        let missing_own = match plan(&facts) {
            Ok(plan) => Some(plan.missing_own),
            Err(MustCloneReason::PossiblyReusedGtids(found)) if found == gtids(OWN, &[2]) => None,
            Err(other) => panic!("unexpected reason: {other:?}"),
        };
        assert_eq!(missing_own, expected, "{facts:?}");
    }
}

#[test]
fn errant_transaction_is_reported_before_other_defects() {
    let facts = GtidFacts {
        inert: gtids(OWN, &[4]),
        marker_missing_own: gtids(OWN, &[1]),
        gaps: vec![GtidGap {
            gtid: gtid(OWN, 2),
            write_kind: Rows,
        }],
        ..restarted(OWN, &[1, 3, 4, 5])
    };
    let reason = plan(&facts).unwrap_err();
    let is_errant = matches!(&reason, MustCloneReason::Errant(set) if *set == gtids(OWN, &[5]));
    assert!(is_errant, "{reason:?}");
}

/// Covers threat A23.
#[test]
fn gtids_that_appear_after_the_read_index_cause_no_clone() {
    let facts = GtidFacts {
        executed: gtids(OWN, &[1, 2, 3, 4]),
        marker_missing_own: gtids(OWN, &[2, 3]),
        ..restarted(OWN, &[1])
    };
    assert_eq!(plan(&facts).unwrap().unrecorded, GtidSet::new());
}

/// An accepted transaction of a random history.
#[derive(Clone, Debug)]
struct ModelTransaction {
    write_kind: StorageEngineWriteKind,
    is_own: bool,
    /// Whether `gtid_executed` lists it, if the server got that far.
    is_recorded: bool,
    is_logged: bool,
}

/// The facts about a server, together with the truth that the plan cannot see.
#[derive(Debug, Default)]
struct ModelServer {
    facts: GtidFacts,
    /// The accepted transactions that have taken effect on the server.
    applied: GtidSet,
    /// The accepted transactions that originated on the server.
    own: GtidSet,
    has_lost_writes: bool,
    has_local_changes: bool,
}

impl ModelServer {
    fn accept(&mut self, transaction: &ModelTransaction) -> Gtid {
        let uuid = if transaction.is_own { OWN } else { OTHER };
        let mut accepted = GtidSet::clone(&self.facts.accepted);
        let gtid = gtid(uuid, accepted.count() + 1);
        accepted.insert(gtid);
        self.facts.accepted = accepted.into();
        if transaction.is_own {
            self.own.insert(gtid);
        }
        gtid
    }

    /// Adds a transaction that precedes the server's last commit.
    fn add_earlier(&mut self, transaction: &ModelTransaction, is_purged: bool) {
        let (gtid, write_kind) = (self.accept(transaction), transaction.write_kind);
        let is_statement = write_kind == Unknown;
        // Without a donor, the plan assumes that the server did not lose a transaction that is in
        // neither the log nor the binlog.
        let is_untraceable = is_purged && !is_statement && !transaction.is_logged;
        let is_recorded = transaction.is_recorded || is_untraceable;
        if is_recorded || is_statement {
            self.applied.insert(gtid);
        }
        // After a power loss, the binlog can also list transactions that the engine lost.
        if transaction.is_logged {
            self.facts.logged.insert(gtid);
            if !is_statement {
                self.facts.logged_writes.insert(gtid);
            }
        }
        if is_recorded {
            self.facts.executed.insert(gtid);
        } else if is_purged {
            self.facts.purged_gaps.insert(gtid);
            self.has_lost_writes |= !is_statement;
        } else {
            self.facts.gaps.push(GtidGap { gtid, write_kind });
            self.has_lost_writes |= write_kind == Rows;
        }
    }

    /// Adds a transaction that the server has not reached. A local statement may have its GTID.
    fn add_later(&mut self, transaction: &ModelTransaction) {
        let gtid = self.accept(transaction);
        if transaction.is_own && transaction.is_recorded {
            self.facts.executed.insert(gtid);
            self.facts.reused.insert(gtid);
        }
    }

    fn add_unaccepted(&mut self, sequence: u64, is_inert: bool) {
        self.facts.executed.insert(gtid(OWN, sequence));
        if is_inert {
            self.facts.inert.insert(gtid(OWN, sequence));
        }
        self.has_local_changes |= !is_inert;
    }

    /// Returns `gtid_executed` after `plan` was executed.
    fn executed_after(&self, plan: &GtidRecoveryPlan) -> GtidSet {
        let mut executed = self.facts.executed.clone();
        executed.union(&plan.unrecorded);
        executed
    }
}

prop_compose! {
    fn any_transaction()(
        write_kind in prop::sample::select(vec![Rows, Xa, Unknown, Unknown]),
        is_own in any::<bool>(),
        is_recorded in prop::bool::weighted(0.7),
        is_logged in prop::bool::weighted(0.7),
    ) -> ModelTransaction {
        ModelTransaction { write_kind, is_own, is_recorded, is_logged }
    }
}

prop_compose! {
    fn any_server()(
        earlier in prop::collection::vec(any_transaction(), 0..12),
        purged in 0..4_usize,
        later in prop::collection::vec(any_transaction(), 0..4),
        unaccepted in prop::collection::vec(prop::bool::weighted(0.85), 0..3),
        is_ordered in any::<bool>(),
        started in any::<bool>(),
    ) -> ModelServer {
        let mut server = ModelServer::default();
        for (index, transaction) in earlier.iter().enumerate() {
            server.add_earlier(transaction, index < purged);
        }
        for transaction in &later {
            server.add_later(transaction);
        }
        for (sequence, is_inert) in (100..).zip(unaccepted) {
            server.add_unaccepted(sequence, is_inert);
        }
        server.facts.server_uuid = OWN;
        server.facts.started = started;
        server.facts.marker_executed = is_ordered.then(GtidSet::new);
        server.facts.executed_at_first = server.facts.executed.clone();
        server
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1024,
        rng_seed: proptest::test_runner::RngSeed::Fixed(35),
        ..ProptestConfig::default()
    })]

    #[test]
    fn never_marks_a_transaction_whose_changes_are_missing(server in any_server()) {
        if let Ok(plan) = plan(&server.facts) {
            prop_assert!(server.applied.contains_set(&plan.unrecorded));
            // MySQL refuses to add a GTID that the server already has.
            prop_assert!(plan.unrecorded.intersection(&server.facts.executed).is_empty());
        }
    }

    #[test]
    fn never_keeps_an_unaccepted_transaction_with_changes(server in any_server()) {
        let is_errant = matches!(plan(&server.facts), Err(MustCloneReason::Errant(_)));
        prop_assert_eq!(is_errant, server.has_local_changes);
    }

    /// Covers threat A35.
    #[test]
    fn ordered_server_is_cloned_only_if_damaged_and_replays_nothing(server in any_server()) {
        if server.facts.marker_executed.is_some() {
            let result = plan(&server.facts);
            prop_assert_eq!(result.is_err(), server.has_lost_writes || server.has_local_changes);
            if let Ok(plan) = result {
                prop_assert!(server.executed_after(&plan).contains_set(&server.applied));
            }
        }
    }

    /// Covers threat A36.
    #[test]
    fn marker_lists_exactly_the_own_transactions_that_are_missing(server in any_server()) {
        if let Ok(plan) = plan(&server.facts) {
            prop_assert_eq!(plan.missing_own, server.own.difference(&server.applied));
        }
    }
}
