//! Tests of commands that are longer than the part which the state stores.

use super::*;

const PREPARED_AS_5: &[u8] = &[0, 5, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
const EXECUTE_5: &[u8] = &[COM_STMT_EXECUTE, 5, 0, 0, 0, 0, 1, 0, 0, 0];

/// Sends a command as the main loop does, which analyzes it first. `PAD` stands for enough data to
/// push the rest of the text out of the stored part.
fn send_long(session: &mut TestSession, code: u8, text: &str) {
    let text = text.replace("PAD", &"x".repeat(MAX_STORED_BYTES));
    let payload = [&[code], text.as_bytes()].concat();
    let info = session.state.analyze(&payload);
    session.state.set_next_info(Some(info));
    session.client(0, &payload);
}

#[test]
fn tracks_effects_after_the_stored_part() {
    use SessionPinReason::{CalcFoundRows, LongStatement, NamedLock, UserVariable};
    for (text, expected) in [
        ("INSERT INTO t VALUES ('PAD; @a := GET_LOCK')", None),
        ("INSERT INTO t VALUES ('PAD', @a := 1)", Some(UserVariable)),
        ("SELECT 'PAD' INTO @a", Some(UserVariable)),
        ("CALL p('PAD', @a)", Some(UserVariable)),
        ("DO LENGTH('PAD'), GET_LOCK('a', 1)", Some(NamedLock)),
        ("SELECT /*PAD*/ SQL_CALC_FOUND_ROWS 1", Some(CalcFoundRows)),
        ("SET @a = 1 /*PAD*/, @b = 2", Some(LongStatement)),
        ("SET @a = 'PAD'", Some(LongStatement)),
    ] {
        let mut session = TestSession::new();
        send_long(&mut session, COM_QUERY, text);
        session.server(1, OK);
        assert_eq!(session.state.migration_blocker(), expected, "{text}");
        assert_eq!(session.replayed(), [""; 0], "{text}");
    }
}

#[test]
fn long_prepared_statement_pins_until_closed() {
    for (text, remaining) in [
        ("DELETE FROM t WHERE a = 1 /*PAD*/ AND b = 2", None),
        ("SELECT 'PAD' INTO @a", Some(SessionPinReason::UserVariable)),
    ] {
        let mut session = TestSession::new();
        send_long(&mut session, COM_STMT_PREPARE, text);
        session.server(1, PREPARED_AS_5);
        session.client(0, EXECUTE_5);
        session.server(1, OK);
        assert!(session.state.migration_blocker().is_some(), "{text}");
        assert!(!session.state.has_same_meaning(5), "{text}");
        session.client(0, &[COM_STMT_CLOSE, 5, 0, 0, 0]);
        assert_eq!(session.state.migration_blocker(), remaining, "{text}");
    }
}

#[test]
fn parameter_values_are_not_sql() {
    let mut session = TestSession::new();
    session.command(COM_STMT_PREPARE, "INSERT INTO t VALUES (?)");
    session.server(1, PREPARED_AS_5);
    let data = "a;".repeat(MAX_STORED_BYTES);
    session.client(0, &[EXECUTE_5, data.as_bytes()].concat());
    assert!(session.state.check_continuation(b"a;", b"GET_LOCK"));
    assert_eq!(
        session.state.command.info().transaction.commit,
        StatementCommitBehavior::Transactional
    );
}

#[test]
fn checks_continuation_packets_and_their_boundaries() {
    // Each case has the results before and after a migration.
    for (previous, payload, is_pinned, is_allowed) in [
        ("xx", "xx', 'a@b.example')", false, true),
        ("x', @a :", "= 1)", true, true),
        ("x', GET_L", "OCK('a', 1))", true, true),
        ("x', FOUND_", "ROWS())", false, false),
    ] {
        let (previous, next) = (previous.as_bytes(), payload.as_bytes());
        let mut session = TestSession::new();
        send_long(&mut session, COM_QUERY, "INSERT INTO t VALUES ('PAD");
        assert!(session.state.check_continuation(previous, next));
        session.server(1, OK);
        assert_eq!(session.state.pinned_by().is_some(), is_pinned, "{payload}");
        session.state.on_migrated();
        send_long(&mut session, COM_QUERY, "INSERT INTO t VALUES ('PAD");
        let checked = session.state.check_continuation(previous, next);
        assert_eq!(checked, is_allowed, "{payload}");
    }
    let start = StatementInfo::analyze_start(b"SELECT 'x", SqlDialect::DEFAULT);
    let pin = SessionStateEffect::Pin(SessionPinReason::LongStatement);
    assert_eq!(start.effect.after_failure(), pin);
}

#[test]
fn failed_long_insert_may_have_generated_ids() {
    let mut session = TestSession::new();
    send_long(&mut session, COM_QUERY, "INSERT t VALUES (1) /*PAD*/, (2)");
    session.server(1, ERROR);
    assert_eq!(session.state.insert_id.last_certain(), None);
}
