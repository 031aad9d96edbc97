//! Tests of the apply time estimate and of the choice of the primary's successor.

use quorate_binlog::{TableRowChangeCounts, TransactionApplyCost};
use quorate_mysqld::{RowLookupMethod, TableName};

use super::*;
use crate::testing::{cluster, gtid, node, up_to};

fn deletes(table: &str, rows: u64, events: u64) -> TransactionApplyCost {
    let changes = TableRowChangeCounts {
        schema: "app".to_owned(),
        table: table.to_owned(),
        needs_lookup: true,
        rows,
        bytes: rows * 110,
        events,
    };
    TransactionApplyCost {
        changes: vec![changes],
        ..TransactionApplyCost::default()
    }
}

fn after(start: Instant, seconds: f64) -> Instant {
    start + Duration::from_secs_f64(seconds)
}

#[track_caller]
fn assert_within_factor(factor: f64, estimate: Duration, expected_s: f64) {
    let ratio = estimate.as_secs_f64() / expected_s;
    assert!(
        (1.0 / factor..factor).contains(&ratio),
        "{estimate:?}, expected {expected_s} s"
    );
}

#[test]
fn keyless_table_costs_one_scan_per_event() {
    let (mut backlog, start) = (ApplyBacklog::default(), Instant::now());
    let log = TableName::new("app", "log");
    backlog.push(gtid(1), deletes("keyed", 100_000, 1400), start);
    backlog.push(gtid(2), deletes("log", 50_000, 700), start);
    assert_eq!(backlog.tables_to_inspect(9, start), []);
    assert_eq!(backlog.tables_to_inspect(9, after(start, 1.0)).len(), 2);
    assert_within_factor(1.5, backlog.estimate(start).remaining, 1.3);

    let table_rows = 100_000;
    let index = |rows_per_key| RowLookupMethod::Index {
        table_rows,
        rows_per_key,
    };
    for (lookup, expected_s) in [
        (index(2), 1.3),
        (index(50_000), 47.0),
        (RowLookupMethod::TableScan { table_rows }, 47.0),
    ] {
        backlog.set_lookup(log.clone(), lookup);
        assert_within_factor(1.5, backlog.estimate(start).remaining, expected_s);
    }
    assert_eq!(backlog.estimate(start).table, Some(log));
    backlog.advance(&up_to(2), true, after(start, 47.0));
    assert_eq!(backlog.estimate(start).remaining, Duration::ZERO);
    assert!(backlog.is_ahead_of(&up_to(1)));
}

#[test]
fn learns_the_speed_of_slow_and_fast_appliers() {
    for transaction_s in [0.1, 0.005] {
        let (mut backlog, start) = (ApplyBacklog::default(), Instant::now());
        for number in 1..=5000 {
            backlog.push(gtid(number), deletes("t", 2000, 1), start);
        }
        assert!(backlog.len() < 2000);
        for tenth in 1..=40 {
            let elapsed_s = f64::from(tenth) / 10.0;
            let applied = up_to((elapsed_s / transaction_s).round() as u64);
            backlog.advance(&applied, true, after(start, elapsed_s));
        }
        let estimate = backlog.estimate(after(start, 4.0)).remaining;
        assert_within_factor(1.3, estimate, 5000.0 * transaction_s - 4.0);
    }
}

#[test]
fn idle_time_is_not_mistaken_for_slow_apply() {
    let (mut backlog, start) = (ApplyBacklog::default(), Instant::now());
    let first = backlog.push(gtid(1), deletes("t", 1, 1), start).estimated;
    for number in 1..100 {
        let now = after(start, number as f64 * 0.2);
        backlog.advance(&up_to(number), true, now);
        let cost = backlog.push(gtid(number + 1), deletes("t", 1, 1), now);
        assert_eq!(cost.estimated, first);
    }
}

#[test]
fn late_reports_of_a_distant_replica_are_not_mistaken_for_slow_apply() {
    let (mut backlog, start) = (ApplyBacklog::default(), Instant::now());
    let first = backlog.push(gtid(1), deletes("t", 1, 1), start).estimated;
    for number in 1..20 {
        let now = after(start, number as f64);
        backlog.record_idle();
        backlog.advance(&up_to(number), true, now);
        let cost = backlog.push(gtid(number + 1), deletes("t", 1, 1), now);
        assert_eq!(cost.estimated, first);
    }
}

#[test]
fn progress_within_a_transaction_corrects_the_model() {
    let (mut backlog, start) = (ApplyBacklog::default(), Instant::now());
    backlog.push(gtid(1), deletes("t", 1_000_000, 400), start);
    let now = after(start, 10.0);
    assert_eq!(backlog.slow_head(now), Some(gtid(1)));
    backlog.set_progress(gtid(1), 100_000, now);
    assert_within_factor(1.1, backlog.estimate(now).remaining, 90.0);
}

#[test]
fn large_transaction_counts_before_it_is_read_and_by_its_time_on_the_primary() {
    for (duration_s, expected_s) in [(1.0, 7.5), (20.0, 20.0), (3600.0, 37.5)] {
        let (mut backlog, start) = (ApplyBacklog::default(), Instant::now());
        let bytes = 150_000_000;
        backlog.announce(Some((gtid(1), TransactionOutline { bytes, duration_s })));
        assert_within_factor(1.1, backlog.estimate(start).remaining, expected_s);
        backlog.push(gtid(1), deletes("t", 1_000_000, 400), start);
        assert_within_factor(1.1, backlog.estimate(start).remaining, expected_s);
    }
}

#[test]
fn whole_seconds_of_the_binlog_do_not_add_up_over_a_batch_job() {
    let (mut backlog, start) = (ApplyBacklog::default(), Instant::now());
    let mut modelled = Duration::ZERO;
    for number in 1..=200 {
        let duration_s = 0.08 + (number % 10) as f64 / 10.0;
        let bytes = 1_100_000;
        backlog.announce(Some((
            gtid(number),
            TransactionOutline { bytes, duration_s },
        )));
        modelled += backlog
            .push(gtid(number), deletes("t", 10_000, 5), start)
            .estimated;
    }
    assert_within_factor(
        1.1,
        backlog.estimate(start).remaining,
        modelled.as_secs_f64(),
    );
}

#[test]
fn lock_wait_after_the_first_row_is_not_extrapolated() {
    let (mut backlog, start) = (ApplyBacklog::default(), Instant::now());
    backlog.push(gtid(1), deletes("t", 10_000, 4), start);
    let now = after(start, 5.0);
    backlog.set_progress(gtid(1), 1, now);
    let remaining = backlog.estimate(now).remaining;
    assert!(remaining <= Duration::from_secs(100), "{remaining:?}");
}

#[test]
fn long_statement_takes_as_long_as_on_the_primary_and_only_later_work_is_reducible() {
    let (mut backlog, start) = (ApplyBacklog::default(), Instant::now());
    let alter = TransactionApplyCost {
        long_statements_s: 90,
        long_statement_table: Some(("app".to_owned(), "t".to_owned())),
        ..TransactionApplyCost::default()
    };
    backlog.push(gtid(1), alter, start);
    backlog.push(gtid(2), deletes("other", 100_000, 40), start);
    let estimate = backlog.estimate(after(start, 30.0));
    assert_within_factor(1.05, estimate.remaining, 61.0);
    assert_eq!(estimate.table, Some(TableName::new("app", "t")));
    assert!(estimate.is_in_long_statement);
    assert_within_factor(1.2, estimate.reducible, 0.8);
    // The statement is overdue.
    assert_within_factor(1.05, backlog.estimate(after(start, 200.0)).remaining, 51.0);
}

#[test]
fn stalled_applier_suspends_flow_control() {
    let (mut backlog, start) = (ApplyBacklog::default(), Instant::now());
    for number in 1..=100 {
        backlog.push(gtid(number), deletes("t", 2000, 1), start);
    }
    assert!(backlog.estimate(after(start, 1.0)).reducible > Duration::from_secs(1));
    let stalled = backlog.estimate(after(start, 10.0));
    assert_eq!(stalled.reducible, Duration::ZERO);
    assert!(stalled.remaining > Duration::from_secs(2));
}

#[test]
fn successor_is_the_most_advanced_healthy_voter_of_the_oldest_series() {
    let replica = |executed, version: &str| NodeView {
        executed: up_to(executed),
        server_version: version.to_owned(),
        ..node(Role::Replica, true)
    };
    let executed_by_successor = |nodes: Vec<NodeView>| {
        successor(&cluster(nodes)).map(|successor| successor.executed.count())
    };
    let (old, new) = ("8.4.3", "9.7.4");
    assert_eq!(
        executed_by_successor(vec![replica(5, old), replica(9, old)]),
        Some(9)
    );
    assert_eq!(
        executed_by_successor(vec![replica(5, old), replica(9, new)]),
        Some(5)
    );
    let learner = NodeView {
        learner: true,
        ..replica(9, old)
    };
    let unusable = vec![
        node(Role::Primary, true),
        node(Role::Replica, false),
        learner,
    ];
    assert_eq!(executed_by_successor(unusable), None);
}

#[test]
fn unhealthy_replica_is_the_successor_while_it_advances() {
    let (mut progress, start) = (ReplicaProgress::default(), Instant::now());
    for (seconds, executed, expected) in [
        (0.0, 5, false),
        (1.0, 6, true),
        (2.5, 6, true),
        (3.5, 6, false),
    ] {
        let view = cluster([NodeView {
            executed: up_to(executed),
            ..node(Role::Replica, false)
        }]);
        assert_eq!(
            progress.successor(&view, after(start, seconds)).is_some(),
            expected,
            "after {seconds} s"
        );
    }
}
