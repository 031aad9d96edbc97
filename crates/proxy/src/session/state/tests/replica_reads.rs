//! Tests of the state that decides whether a replica may serve a read.

use super::*;
use crate::packets::response::MAX_PAYLOAD_LENGTH;

fn session() -> TestSession {
    let mut session = TestSession::new();
    session.state.commits.set_tracking(true);
    session
}

#[test]
fn replays_only_missing_settings() {
    let mut session = session();
    session.ok("SET time_zone = '+01:00'", 0, AUTOCOMMIT);
    let replayed = session.state.settings.count();
    session.ok("SET time_zone = '+02:00'", 0, AUTOCOMMIT);
    session.command_ok(COM_INIT_DB, "shop");
    let settings_after = |session: &TestSession, replayed| -> Vec<String> {
        let text = |payload: Vec<u8>| String::from_utf8(payload[1..].to_vec()).unwrap();
        let commands = session.state.settings.commands_after(replayed);
        commands.into_iter().map(text).collect()
    };
    let expected = ["SET time_zone = '+02:00'", "shop"];
    assert_eq!(settings_after(&session, replayed), expected);
    let replayed = session.state.settings.count();
    assert!(settings_after(&session, replayed).is_empty());
    // A reset clears everything except the default database.
    session.command_ok(COM_RESET_CONNECTION, "");
    assert_eq!(settings_after(&session, replayed), ["", "shop"]);
}

#[test]
fn transaction_or_pin_prevents_replica_reads() {
    let mut session = session();
    for (text, flags, expected) in [
        ("SET NAMES utf8mb4", AUTOCOMMIT, true),
        ("BEGIN", IN_TRANS, false),
        ("COMMIT", AUTOCOMMIT, true),
        ("SET autocommit = 0", 0, false),
        ("SET autocommit = 1", AUTOCOMMIT, true),
        ("CREATE TEMPORARY TABLE t (a INT)", AUTOCOMMIT, false),
        ("DROP TEMPORARY TABLE t", AUTOCOMMIT, true),
        ("LOCK TABLES t READ", AUTOCOMMIT, false),
        ("UNLOCK TABLES", AUTOCOMMIT, true),
        ("SELECT GET_LOCK('a', 1)", AUTOCOMMIT, false),
        ("SELECT GET_LOCK('a', 1)", AUTOCOMMIT, false),
        ("DO RELEASE_LOCK('b')", AUTOCOMMIT, false),
        ("DO RELEASE_LOCK('a')", AUTOCOMMIT, false),
        ("DO RELEASE_LOCK('a')", AUTOCOMMIT, true),
        ("DO GET_LOCK('a', 1)", AUTOCOMMIT, false),
    ] {
        session.ok(text, 0, flags);
        assert_eq!(session.state.may_read_from_replica(), expected, "{text}");
    }
    session.command_ok(COM_RESET_CONNECTION, "");
    assert!(session.state.may_read_from_replica());
}

#[test]
fn tracks_observed_data_and_last_commit() {
    let mut session = session();
    let before = session.state.commits.observed().count;
    session.ok("SET time_zone = '+01:00'", 0, AUTOCOMMIT);
    assert_eq!(session.state.commits.observed().count, before);
    session.exchange("INSERT INTO t VALUES (1)", &ok_with_gtid(gtid(23)));
    assert_eq!(session.state.commits.observed().count, before + 1);
    assert_eq!(session.state.commits.observed().last_commit, Some(gtid(23)));
    // The failed statement may have dropped the first table.
    session.exchange("DROP TABLE t, nowhere", b"\xff\x1b\x04#42S02unknown");
    assert_eq!(session.state.commits.observed().count, before + 2);
    assert_eq!(session.state.commits.observed().last_commit, None);
    session.state.on_migrated();
    assert_eq!(session.state.commits.observed().count, before + 3);
    // This result may contain newer rows than any that a replica read has waited for.
    session.ok("SELECT a FROM t FOR UPDATE", 0, AUTOCOMMIT);
    assert_eq!(session.state.commits.observed().count, before + 4);
}

/// Covers MaxScale bug MXS-2521: without the parameter types, rows were compared with `NULL`.
#[test]
fn adds_omitted_parameter_types() {
    let mut session = session();
    session.command(COM_STMT_PREPARE, "SELECT a FROM t WHERE b = ?");
    session.server(1, &[0, 7, 0, 0, 0, 1, 0, 1, 0, 0, 0, 0]);
    let front = [COM_STMT_EXECUTE, 7, 0, 0, 0, 0, 1, 0, 0, 0, 0];
    let mut with_types = |command| session.state.prepared.with_param_types(command, false);
    let with = packet(0, &[&front[..], &[1, 3, 0, 5, 0, 0, 0]].concat());
    let without = packet(0, &[&front[..], &[0, 5, 0, 0, 0]].concat());
    assert_eq!(with_types(with.clone()), Some(with.clone()));
    assert_eq!(with_types(without), Some(with));
    let long = [&front[..], &[0], &vec![0; MAX_PAYLOAD_LENGTH as usize - 12]].concat();
    assert_eq!(with_types(packet(0, &long)), None);
}

#[test]
fn database_change_alters_prepared_meaning() {
    let mut session = session();
    session.command(COM_STMT_PREPARE, "SELECT a FROM t");
    session.server(1, &[0, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    session.ok("SET autocommit = 1", 0, AUTOCOMMIT);
    assert!(session.state.has_same_meaning(7));
    session.ok("USE stock", 0, AUTOCOMMIT);
    assert!(!session.state.has_same_meaning(7) && !session.state.has_same_meaning(8));
}

#[test]
fn user_variable_change_alters_prepared_meaning() {
    let mut session = session();
    session.ok("SET @v = 5", 0, AUTOCOMMIT);
    for (id, text) in [(7, "SELECT a FROM t WHERE b > @v"), (8, "SELECT @@version")] {
        session.command(COM_STMT_PREPARE, text);
        session.server(1, &[0, id, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    }
    assert!(session.state.has_same_meaning(7) && session.state.has_same_meaning(8));
    session.ok("SET @v = 'five'", 0, AUTOCOMMIT);
    assert!(!session.state.has_same_meaning(7) && session.state.has_same_meaning(8));
}

#[test]
fn found_rows_of_replica_lasts_until_primary_may_set_it() {
    use FoundRowsSource::{CurrentServer, Replica, Unknown};
    let updated = |matched: u8| {
        let message = format!("Rows matched: {matched}  Changed: 0  Warnings: 1");
        [OK, &[message.len() as u8], message.as_bytes()].concat()
    };
    let procedure = "PROCEDURE p() BEGIN SELECT 1; SELECT 2; END";
    let trigger = "CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW BEGIN DO 1; DO 2; END";
    for (text, response, expected) in [
        ("UPDATE t SET a = a", updated(10), CurrentServer),
        ("UPDATE t SET a = 1 WHERE a < 0", updated(0), Unknown),
        ("DO 1", OK.to_vec(), CurrentServer),
        ("INSERT INTO t VALUES (1)", OK.to_vec(), Replica),
        ("INSERT INTO t VALUES (1)", ERROR.to_vec(), Replica),
        ("INSERT INTO t SELECT 1", OK.to_vec(), Unknown),
        ("SELECT (TABLE t)", ERROR.to_vec(), Unknown),
        (trigger, OK.to_vec(), Unknown),
        (
            &format!("CREATE DEFINER = a@b {procedure}"),
            OK.to_vec(),
            Unknown,
        ),
        (
            "COMMIT; ALTER EVENT e DO BEGIN DO 1; DO 2; END",
            OK.to_vec(),
            Unknown,
        ),
        (&format!("DO 0; {trigger}"), OK.to_vec(), CurrentServer),
        ("CREATE TABLE t (a INT); DO 0", OK.to_vec(), CurrentServer),
        (
            "CREATE TEMPORARY TABLE t (a INT); DO 0",
            OK.to_vec(),
            CurrentServer,
        ),
        (
            "CREATE VIEW v AS SELECT 1; DO 0",
            OK.to_vec(),
            CurrentServer,
        ),
        (
            &format!("CREATE /*!80400 DEFINER = a@b */ {procedure}"),
            OK.to_vec(),
            Unknown,
        ),
        (
            &format!("/*!80400 CREATE */ {procedure}"),
            OK.to_vec(),
            Unknown,
        ),
    ] {
        let mut session = session();
        session.state.found_rows = Replica;
        session.exchange(text, &response);
        assert_eq!(session.state.found_rows, expected, "{text}");
        session.command_ok(COM_RESET_CONNECTION, "");
        assert_eq!(session.state.found_rows, expected, "{text}, reset");
    }
}
