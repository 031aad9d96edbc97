//! Tests of the state that determines the outcome of a command whose response was lost.

use super::*;

/// Covers threat A38: mistaking an earlier commit for that of the last command.
#[test]
fn does_not_attribute_earlier_commit_to_last_command() {
    let mut session = TestSession::new();
    session.state.on_login(&account(CLIENT_SESSION_TRACK, 32));
    assert_eq!(
        session.last_command_gtids(&[4, 5]),
        None,
        "GTID tracking is not enabled yet"
    );
    assert_eq!(session.last_command_gtids(&[]), Some(Vec::new()));
    assert!(session.state.commits.needs_tracking());
    session.state.commits.set_tracking(true);
    assert!(!session.state.commits.needs_tracking());

    session.exchange("INSERT INTO t VALUES (1)", &ok_with_gtid(gtid(4)));
    session.command(COM_QUERY, "INSERT INTO t VALUES (2)");
    assert_eq!(session.last_command_gtids(&[4, 5]), Some(vec![5]));
    assert_eq!(session.last_command_gtids(&[4]), Some(Vec::new()));
    assert_eq!(session.last_command_gtids(&[5]), Some(vec![5]));

    // The server does not report what a failed statement committed. A statement that failed to
    // prepare committed nothing.
    session.server(1, ERROR);
    session.command(COM_STMT_PREPARE, "BEGIN");
    session.server(1, b"\xff\x0f\x05#HY000not supported");
    session.command(COM_QUERY, "INSERT INTO t VALUES (3)");
    assert_eq!(session.last_command_gtids(&[4, 5]), Some(vec![5]));
    session.server(1, ERROR);
    session.exchange("DROP TABLE t, nowhere", b"\xff\x26\x04#42S02unknown");
    session.command(COM_QUERY, "INSERT INTO t VALUES (3)");
    assert_eq!(session.last_command_gtids(&[4, 5]), None);
    // A response without a GTID does not resolve a missed commit, but the next GTID does.
    session.server(1, &[0, 1, 0, AUTOCOMMIT, 0, 0, 0]);
    session.command(COM_QUERY, "INSERT INTO t VALUES (4)");
    assert_eq!(session.last_command_gtids(&[4, 5]), None);
    session.server(1, &ok_with_gtid(gtid(5)));
    session.command(COM_QUERY, "INSERT INTO t VALUES (5)");
    assert_eq!(session.last_command_gtids(&[4, 5]), Some(Vec::new()));
    // This OK packet is truncated, so its GTID is unknown.
    let packet = ok_with_gtid(gtid(6));
    session.server(1, &packet[..packet.len() - 9]);
    session.ok("BEGIN", 0, IN_TRANS);
    session.command(COM_QUERY, "COMMIT");
    assert_eq!(session.last_command_gtids(&[4, 5]), None);
}

/// Covers threat A38 for a node whose applied index is older than the unreported commit.
#[test]
fn unreported_commit_is_remembered_when_tracking_is_renewed() {
    const OK: &[u8] = &[0, 0, 0, AUTOCOMMIT, 0, 0, 0];
    for (unreported, response, renewal) in [
        ("CREATE TABLE t (a INT)", ERROR, (COM_RESET_CONNECTION, "")),
        (
            "CREATE TABLE t (a INT)",
            ERROR,
            (COM_QUERY, "SET session_track_schema = 1"),
        ),
        (
            "COMMIT; SET session_track_gtids = OFF; DELETE FROM t",
            OK,
            (COM_QUERY, "DO 1"),
        ),
    ] {
        let mut session = TestSession::new();
        session.state.on_login(&account(CLIENT_SESSION_TRACK, 32));
        session.state.commits.set_tracking(true);
        session.ok("INSERT INTO t VALUES (1)", 0, IN_TRANS);
        session.exchange(unreported, response);
        session.state.commits.set_tracking(true);
        session.command(renewal.0, renewal.1);
        session.server(1, OK);
        session.state.commits.set_tracking(true);
        session.ok("INSERT INTO t VALUES (2)", 0, IN_TRANS);
        session.command(COM_QUERY, "COMMIT");
        assert_eq!(session.last_command_gtids(&[4]), None, "{renewal:?}");
    }
}

#[test]
fn reads_and_statements_within_a_transaction_cannot_commit() {
    for (status, text, expected) in [
        (AUTOCOMMIT, "SELECT a FROM t", false),
        (AUTOCOMMIT, "DELETE FROM t", true),
        (AUTOCOMMIT, "WITH a AS (SELECT 1) DELETE FROM t", true),
        (AUTOCOMMIT, "SELECT 1; DELETE FROM t", true),
        (IN_TRANS, "DELETE FROM t", false),
        (IN_TRANS, "CALL p()", true),
        (IN_TRANS, "COMMIT", true),
    ] {
        let mut session = TestSession::new();
        session.ok("DO 1", 0, status);
        session
            .state
            .set_programs(&Arc::new(StoredPrograms::new([], [], [])));
        session.command(COM_QUERY, text);
        assert_eq!(session.state.may_commit(), expected, "{text}");
    }
}

#[test]
fn transaction_is_empty_only_after_a_plain_begin() {
    for (before, statements, expected) in [
        ("DO 1", &["/* a */ begin;"][..], Some("BEGIN")),
        (
            "DO 1",
            &["start transaction read only"],
            Some("START TRANSACTION READ ONLY"),
        ),
        (
            "DO 1",
            &["START TRANSACTION /*!40100 WITH CONSISTENT SNAPSHOT */"],
            None,
        ),
        ("DO 1", &["BEGIN; DELETE FROM t"], None),
        ("DO 1", &["BEGIN", "SAVEPOINT a"], None),
        ("DO 1", &["BEGIN", "SELECT a FROM t"], None),
        ("DO 1", &["BEGIN", "BEGIN"], None),
        (
            "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
            &["BEGIN"],
            None,
        ),
    ] {
        let mut session = TestSession::new();
        session.ok(before, 0, AUTOCOMMIT);
        for statement in statements {
            session.ok(statement, 0, IN_TRANS);
        }
        assert_eq!(
            session.state.status.empty_transaction(),
            expected,
            "{statements:?}"
        );
        session.exchange("DELETE FROM t", ERROR);
        assert_eq!(session.state.status.empty_transaction(), None);
    }
}

#[test]
fn retries_only_reads_and_settings() {
    let mut session = TestSession::new();
    for (text, may_retry) in [
        ("SELECT a FROM t", true),
        ("INSERT INTO t VALUES (1)", false),
        ("RENAME TABLE t TO u", false),
        ("SELECT a FROM t FOR UPDATE", false),
        ("SET time_zone = '+01:00'", true),
        ("KILL QUERY 57", false),
        ("CALL p()", false),
    ] {
        session.ok("SELECT 1 INTO OUTFILE 'x'", 0, AUTOCOMMIT);
        session.command(COM_QUERY, text);
        assert_eq!(session.state.command.may_retry(), may_retry, "{text}");
        session.server(1, OK);
    }

    session.command(COM_QUERY, "SELECT 1");
    session.state.command.mark_retried();
    assert!(
        !session.state.command.may_retry(),
        "a command is retried only once"
    );
    session.server(1, &[0, 1, 0, AUTOCOMMIT, 0, 0, 0]);
    session.command(COM_QUERY, "SELECT 1");
    assert!(session.state.command.may_retry());
}

#[test]
fn first_statement_of_a_transaction_counts_as_part_of_it() {
    const NO_AUTOCOMMIT: u8 = 0;
    for (status, statement, expected) in [
        (AUTOCOMMIT, "INSERT INTO t VALUES (1)", false),
        (AUTOCOMMIT, "BEGIN", true),
        (AUTOCOMMIT, "START TRANSACTION", true),
        (AUTOCOMMIT, "XA START 'x'", true),
        (AUTOCOMMIT, "SET @a = 1; BEGIN", true),
        (NO_AUTOCOMMIT, "INSERT INTO t VALUES (1)", true),
        (AUTOCOMMIT, "DROP TABLE t", false),
        (IN_TRANS, "INSERT INTO t VALUES (1)", true),
        (
            AUTOCOMMIT,
            "CREATE PROCEDURE p() BEGIN DO 1; BEGIN END; END",
            false,
        ),
    ] {
        let mut session = TestSession::new();
        session.exchange("DO 1", &[0, 0, 0, status, 0, 0, 0]);
        session.command(COM_QUERY, statement);
        let is_open = session.state.expects_open_transaction();
        assert_eq!(is_open, expected, "{statement} with status {status}");
    }
}

#[test]
fn login_on_new_primary_restores_tracking_and_mark() {
    let mut session = TestSession::new();
    assert!(session.state.commit_setup_commands().is_empty());
    session.state.commits.set_tracking(true);
    session.state.mark = CommitMark::Present;
    assert_eq!(session.state.commit_setup_commands().len(), 2);
    session.state.on_migrated();
    assert!(!session.state.commits.needs_tracking());
    assert_eq!(session.state.mark, CommitMark::Present);

    session.ok("SET NAMES latin1", 0, AUTOCOMMIT);
    assert_eq!(session.state.mark, CommitMark::Absent);
    session.state.mark = CommitMark::Present;
    session.command_ok(COM_RESET_CONNECTION, "");
    assert_eq!(session.state.mark, CommitMark::Absent);
}
