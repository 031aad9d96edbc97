//! Tests of tracking the last insert id across statements and migrations.

use super::*;
use crate::packets::protocol::COM_QUERY;
use crate::session::state::SessionState;
use crate::session::state::tests::TestSession;
use crate::sql::SqlDialect;
use crate::sql::autocommit::AutoIncrementValue;

/// Returns the session state after these statements, each with the row count and insert id of its
/// response. A row count of 255 stands for an error.
fn state_after(statements: &[(&str, [u8; 2])]) -> SessionState {
    let mut session = TestSession::new();
    for (text, [rows, id]) in statements {
        session.command(COM_QUERY, text);
        match rows {
            255 => session.server(1, b"\xff\x26\x04#23000duplicate"),
            rows => session.server(1, &[0, *rows, *id, 2, 0, 0, 0]),
        }
    }
    session.state
}

/// Returns the last certain value and the ids of the later candidates, newest first.
fn tracked_ids(statements: &[(&str, [u8; 2])]) -> (Option<u64>, Vec<u64>) {
    let state = state_after(statements);
    let id = &state.insert_id;
    (
        id.last_certain(),
        id.candidates().map(|one| one.id).collect(),
    )
}

/// The row counts and ids in this test were recorded from a real server.
#[test]
fn ok_packet_sets_id_or_adds_candidate() {
    let sequence = ("UPDATE s SET v = LAST_INSERT_ID(v + 1)", [1, 9]);
    let plain = ("INSERT INTO t (v) VALUES (1)", [1, 20]);
    assert_eq!(tracked_ids(&[]), (Some(0), vec![]));
    assert_eq!(tracked_ids(&[sequence]), (Some(9), vec![]));
    assert_eq!(tracked_ids(&[sequence, plain]), (Some(9), vec![20]));
    assert_eq!(tracked_ids(&[plain, sequence]), (Some(9), vec![]));
    for (statement, expected) in [
        (("INSERT INTO n VALUES (7, 7)", [1, 0]), (Some(9), vec![20])),
        // The statement updated the existing row with this id.
        (
            (
                "INSERT INTO t (v) VALUES (6) ON DUPLICATE KEY UPDATE v = 666",
                [2, 5],
            ),
            (Some(9), vec![20]),
        ),
        (
            ("REPLACE INTO t VALUES (5, 777)", [2, 5]),
            (Some(9), vec![5, 20]),
        ),
        (
            ("INSERT INTO t (v) VALUES (777)", [255, 0]),
            (Some(9), vec![20]),
        ),
        (
            ("INSERT INTO t (v) VALUES (801), (777)", [255, 0]),
            (None, vec![]),
        ),
        (("DO LAST_INSERT_ID(34)", [0, 0]), (None, vec![])),
        (("DO LAST_INSERT_ID()", [0, 0]), (Some(9), vec![20])),
        (
            (
                "CREATE TABLE u (id INT AUTO_INCREMENT PRIMARY KEY) SELECT 5",
                [1, 1],
            ),
            (None, vec![]),
        ),
    ] {
        assert_eq!(
            tracked_ids(&[sequence, plain, statement]),
            expected,
            "{statement:?}"
        );
        let again = tracked_ids(&[sequence, plain, statement, sequence]);
        assert_eq!(again, (Some(9), vec![]), "{statement:?}");
    }
}

#[test]
fn deduplicates_and_limits_candidates() {
    let mut statements = Vec::new();
    for id in 1..100 {
        statements.push(("INSERT INTO t (id, v) VALUES (5, 6)", [1, id]));
    }
    assert_eq!(tracked_ids(&statements), (Some(0), vec![99]));
    let state = state_after(&statements);
    let candidate = state.insert_id.candidates().next().unwrap();
    let expected = Some(&vec![
        AutoIncrementValue::Explicit,
        AutoIncrementValue::Explicit,
    ]);
    assert_eq!(candidate.insert.values.single_row(), expected);

    let tables: Vec<_> = (0..=MAX_CANDIDATES)
        .map(|table| format!("INSERT INTO t{table} (v) VALUES (1)"))
        .collect();
    let statements: Vec<_> = tables.iter().map(|text| (&**text, [1, 3])).collect();
    assert_eq!(tracked_ids(&statements), (None, vec![3; MAX_CANDIDATES]));
}

#[test]
fn restores_id_only_after_migration() {
    let command = |text: &str| StatementInfo::analyze(text.as_bytes(), SqlDialect::DEFAULT);
    let mut state = state_after(&[("INSERT INTO t (v) VALUES (1)", [1, 20])]);
    let (reads_id, other) = (command("SELECT last_insert_id() + 1"), command("SELECT 1"));
    assert!(!state.insert_id.is_missing_for(&reads_id));
    state.on_migrated();
    assert!(state.insert_id.is_missing_for(&reads_id) && !state.insert_id.is_missing_for(&other));
    state.insert_id.set(20);
    assert!(!state.insert_id.is_missing_for(&reads_id));
    assert_eq!(state.replay_commands().len(), 1);
}

#[test]
fn restores_id_before_program_that_reads_it() {
    let programs = crate::StoredPrograms::default().with_insert_id_readers(["items".to_owned()]);
    let mut state = state_after(&[("INSERT INTO t (v) VALUES (1)", [1, 20])]);
    state.set_programs(&programs.into());
    let is_missing = |state: &SessionState, payload: &[u8]| {
        state.is_insert_id_missing(payload, &state.analyze(payload))
    };
    assert!(!is_missing(&state, b"\x03INSERT INTO items VALUES (1)"));
    state.on_migrated();
    assert!(is_missing(&state, b"\x03INSERT INTO items VALUES (1)"));
    assert!(is_missing(&state, b"\x03EXECUTE s"));
    assert!(!is_missing(&state, b"\x03INSERT INTO t VALUES (1)"));
}
