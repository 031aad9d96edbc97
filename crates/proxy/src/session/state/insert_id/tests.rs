//! Tests of tracking the last insert id across statements and migrations.

use super::*;
use crate::packets::protocol::COM_QUERY;
use crate::session::state::tests::Session;
use crate::sql::own_commit::Given;

/// Returns the session state after these statements, each with the row count and insert id of its
/// response. A row count of 255 stands for an error.
fn after(statements: &[(&str, [u8; 2])]) -> SessionState {
    let mut session = Session::new();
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
fn known(statements: &[(&str, [u8; 2])]) -> (Option<u64>, Vec<u64>) {
    let state = after(statements);
    let id = state.insert_id();
    (id.certain(), id.open().map(|one| one.id).collect())
}

/// The row counts and ids in this test were recorded from a real server.
#[test]
fn an_answer_tells_the_id_or_leaves_it_open() {
    let sequence = ("UPDATE s SET v = LAST_INSERT_ID(v + 1)", [1, 9]);
    let plain = ("INSERT INTO t (v) VALUES (1)", [1, 20]);
    assert_eq!(known(&[]), (Some(0), vec![]));
    assert_eq!(known(&[sequence]), (Some(9), vec![]));
    assert_eq!(known(&[sequence, plain]), (Some(9), vec![20]));
    assert_eq!(known(&[plain, sequence]), (Some(9), vec![]));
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
            known(&[sequence, plain, statement]),
            expected,
            "{statement:?}"
        );
        let again = known(&[sequence, plain, statement, sequence]);
        assert_eq!(again, (Some(9), vec![]), "{statement:?}");
    }
}

#[test]
fn statements_of_one_form_are_remembered_once() {
    let mut statements = Vec::new();
    for id in 1..100 {
        statements.push(("INSERT INTO t (id, v) VALUES (5, 6)", [1, id]));
    }
    assert_eq!(known(&statements), (Some(0), vec![99]));
    let state = after(&statements);
    let open = state.insert_id().open().next().unwrap();
    let expected = Some(&vec![Given::Itself, Given::Itself]);
    assert_eq!(open.insert.values.one(), expected);

    let tables: Vec<_> = (0..=OPEN_MAX)
        .map(|table| format!("INSERT INTO t{table} (v) VALUES (1)"))
        .collect();
    let statements: Vec<_> = tables.iter().map(|text| (&**text, [1, 3])).collect();
    assert_eq!(known(&statements), (None, vec![3; OPEN_MAX]));
}

#[test]
fn only_another_server_is_told() {
    let command = |text: &str| Reading::of(text.as_bytes(), true);
    let mut state = after(&[("INSERT INTO t (v) VALUES (1)", [1, 20])]);
    let (asks, other) = (command("SELECT last_insert_id() + 1"), command("SELECT 1"));
    assert!(!state.needs_insert_id(&asks));
    state.moved();
    assert!(state.needs_insert_id(&asks) && !state.needs_insert_id(&other));
    state.insert_id_is(20);
    assert!(!state.needs_insert_id(&asks));
    assert_eq!(state.to_say_again().len(), 1);
}
