//! Tests of session state tracking, driven by scripted client and server packets.

mod commits;
mod connection_id;
mod long_statements;
mod remaining_state;
mod replica_reads;

use quorate_types::Gtid;

use super::command::MAX_STORED_BYTES;
use super::*;
use crate::packets::protocol::COM_PING;
use crate::packets::protocol::{COM_STMT_CLOSE, COM_STMT_SEND_LONG_DATA};
use crate::packets::protocol_tracker::ProtocolTracker;
use crate::sql::stored_programs::StoredPrograms;
use crate::testing::{account, packet};

pub(super) const AUTOCOMMIT: u8 = 2;
pub(super) const IN_TRANS: u8 = 3;
/// The length at which the replay log is compacted.
const COMPACTED_LEN: usize = 17;

/// An OK packet that reports no rows, no insert id and no state changes.
const OK: &[u8] = &[0, 0, 0, AUTOCOMMIT, 0, 0, 0];
const ERROR: &[u8] = b"\xff\x26\x04#23000duplicate";

/// A test session whose client has minimal capabilities: OK packets have no info text, and queries
/// have no attributes.
pub(super) struct TestSession {
    framing: ProtocolTracker,
    pub(super) state: SessionState,
}

impl TestSession {
    pub(super) fn new() -> Self {
        let mut session = Self {
            framing: ProtocolTracker::default(),
            state: SessionState::default(),
        };
        session.server(0, &[10, 0]);
        session.client(1, &[0; 36]);
        session.server(2, OK);
        session.state.on_login(&account(0, 32));
        session
    }

    pub(super) fn client(&mut self, sequence: u8, payload: &[u8]) {
        let bytes = packet(sequence, payload);
        self.framing.observe_client_bytes(&bytes, &mut self.state);
    }

    pub(super) fn server(&mut self, sequence: u8, payload: &[u8]) {
        let bytes = packet(sequence, payload);
        self.framing.observe_server_bytes(&bytes, &mut self.state);
    }

    pub(super) fn command(&mut self, command: u8, text: &str) {
        self.client(0, &[&[command], text.as_bytes()].concat());
    }

    /// Sends a statement, and feeds in a single-packet response.
    pub(super) fn exchange(&mut self, text: &str, response: &[u8]) {
        self.command(COM_QUERY, text);
        self.server(1, response);
    }

    /// Sends a command, and feeds in an empty OK packet.
    pub(super) fn command_ok(&mut self, command: u8, text: &str) {
        self.command(command, text);
        self.server(1, OK);
    }

    /// Sends a statement, and feeds in an OK packet with this insert id and these status flags.
    pub(super) fn ok(&mut self, text: &str, id: u8, flags: u8) {
        self.exchange(text, &[0, 1, id, flags, 0, 0, 0]);
        assert!(self.framing.is_between_commands(), "{text}");
    }

    /// Returns the GTID sequence numbers that are attributed to the last command, given those of
    /// the session's accepted transactions.
    fn last_command_gtids(&self, accepted: &[u64]) -> Option<Vec<u64>> {
        let commit = |sequence: &u64| crate::LoggedCommit {
            gtid: gtid(*sequence),
            is_marked: true,
        };
        let accepted: Vec<_> = accepted.iter().map(commit).collect();
        let found = self.state.commits.of_last_command(&accepted)?;
        Some(found.iter().map(|commit| commit.gtid.sequence).collect())
    }

    pub(super) fn replayed(&self) -> Vec<String> {
        let text = |payload: Vec<u8>| String::from_utf8(payload[1..].to_vec()).unwrap();
        self.state.replay_commands().into_iter().map(text).collect()
    }
}

fn analyze(text: &str) -> StatementInfo {
    StatementInfo::analyze(text.as_bytes(), SqlDialect::DEFAULT)
}

#[test]
fn cursor_pins_until_its_last_row() {
    let mut session = TestSession::new();
    session.command(COM_STMT_PREPARE, "SELECT id FROM t");
    session.server(1, &[0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    for (flags, expected) in [(0x42, Some(SessionPinReason::OpenCursor)), (0x82, None)] {
        session.client(0, &[COM_STMT_FETCH, 1, 0, 0, 0, 9, 0, 0, 0]);
        session.server(1, &[HEADER_EOF, 0, 0, flags, 0]);
        assert_eq!(session.state.migration_blocker(), expected);
    }
}

#[test]
fn replays_settings_in_order() {
    let mut session = TestSession::new();
    session.ok("SET NAMES latin1", 0, AUTOCOMMIT);
    session.command_ok(COM_INIT_DB, "shop");
    session.ok("SET @a = 1", 0, AUTOCOMMIT);
    session.ok("SET NAMES utf8mb4", 0, AUTOCOMMIT);
    session.ok("UPDATE s SET a = LAST_INSERT_ID(a + 1)", 7, AUTOCOMMIT);
    let expected = [
        "shop",
        "SET @a = 1",
        "SET NAMES utf8mb4",
        "SET last_insert_id = 7",
    ];
    assert_eq!(session.replayed(), expected);
    session.ok("SET @b = @a", 0, AUTOCOMMIT);
    session.ok("SET @a = 2", 0, AUTOCOMMIT);
    assert_eq!(
        session.replayed().len(),
        6,
        "the value of @b came from the first @a"
    );
    assert_eq!(session.state.migration_blocker(), None);
}

/// Connection pools change some settings for every transaction, and keep their connections for
/// days.
#[test]
fn alternating_settings_keep_replay_log_short() {
    for (first, alternating, expected) in [
        (
            "SET sql_mode = CONCAT(@@sql_mode, ',ANSI'), autocommit = 1",
            ["SET autocommit = 0", "SET autocommit = 1"],
            2,
        ),
        (
            "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
            [
                "SET SESSION TRANSACTION READ ONLY",
                "SET SESSION TRANSACTION READ WRITE",
            ],
            2,
        ),
        ("SET @a = 1", ["SET @a = 2", "SET @b = @a + 1"], 2),
        (
            "SET NAMES latin1",
            ["SET NAMES utf8mb4", "SET character_set_results = NULL"],
            2,
        ),
        (
            "SET time_zone = '+01:00'",
            [
                "SET @old = @@sql_mode, sql_mode = ''",
                "SET sql_mode = @old",
            ],
            COMPACTED_LEN,
        ),
    ] {
        let mut session = TestSession::new();
        session.ok(first, 0, AUTOCOMMIT);
        for _ in 0..100 {
            for text in alternating {
                session.ok(text, 0, AUTOCOMMIT);
            }
        }
        assert_eq!(session.state.migration_blocker(), None, "{first}");
        let commands = session.replayed();
        assert!(commands.len() <= expected, "{commands:?}");
        assert_eq!(commands.last().map(|text| &**text), Some(alternating[1]));
    }
}

#[test]
fn compaction_invalidates_partial_replay() {
    let mut session = TestSession::new();
    let mut counts = Vec::new();
    for _ in 0..COMPACTED_LEN {
        for text in [
            "SET @old = @@sql_mode, sql_mode = ''",
            "SET sql_mode = @old",
        ] {
            session.ok(text, 0, AUTOCOMMIT);
            counts.push(session.state.settings.count());
        }
    }
    let last = counts.pop().unwrap();
    assert!(session.state.settings.can_replay_from(last));
    assert!(
        counts
            .iter()
            .any(|counts| !session.state.settings.can_replay_from(*counts))
    );
}

#[test]
fn reads_user_variables_only_when_unobservable() {
    let mut session = TestSession::new();
    session.ok("SELECT @a := NOW()", 0, AUTOCOMMIT);
    session.ok("SET @b = @A", 0, AUTOCOMMIT);
    assert_eq!(
        session.state.migration_blocker(),
        Some(SessionPinReason::UserVariable)
    );
    let may_read = |text: &str| session.state.may_read_variables(&analyze(text));
    assert!(may_read("SELECT 1"));
    // The proxy's query would change the result of `FOUND_ROWS()`.
    assert!(!may_read("UPDATE t SET a = 1") && !may_read("SELECT FOUND_ROWS()"));
    let names = session.state.variables.names();
    assert_eq!(names, ["@a", "@b"]);
    let values = ["5", "_utf8mb4 X'41' COLLATE utf8mb4_bin"].map(|value| Some(value.to_owned()));
    session
        .state
        .set_variable_values(names.into_iter().zip(values).collect());
    assert_eq!(session.state.migration_blocker(), None);
    let found = analyze("SELECT FOUND_ROWS()");
    session.exchange("SELECT f()", b"\xff\x6c\x06#45000no");
    assert!(
        session.state.found_rows.is_missing_for(&found),
        "FOUND_ROWS() now refers to the proxy's own query"
    );
    session.ok("SELECT 1", 0, AUTOCOMMIT);
    assert!(!session.state.found_rows.is_missing_for(&found));
    let expected = ["SET @a = 5", "SET @b = _utf8mb4 X'41' COLLATE utf8mb4_bin"];
    assert_eq!(session.replayed(), expected);

    session.client(0, b"\x03SELECT @\xe4 := 1");
    session.server(1, &[0, 1, 0, AUTOCOMMIT, 0, 0, 0]);
    assert!(
        session.state.variables.names().is_empty(),
        "a variable name that is not UTF-8 cannot be queried"
    );
    session.state.set_variable_values(Vec::new());
    assert_eq!(
        session.state.migration_blocker(),
        Some(SessionPinReason::UserVariable)
    );
    session.state.reset();

    session.ok("SELECT 1 INTO @c", 0, AUTOCOMMIT);
    session.ok("SET @c = 2", 0, AUTOCOMMIT);
    assert_eq!(
        session.state.migration_blocker(),
        None,
        "the later literal assignment replaces the unknown value"
    );
    session.ok("SELECT 1 INTO @c", 0, AUTOCOMMIT);
    session.ok("SET sql_mode = @c", 0, AUTOCOMMIT);
    assert!(session.state.migration_blocker().is_some());
    session
        .state
        .set_variable_values(vec![("@c".to_owned(), None)]);
    assert!(
        session.state.migration_blocker().is_some(),
        "a value that is too long to replay pins the session"
    );
}

#[test]
fn rejected_setting_is_not_replayed() {
    let mut session = TestSession::new();
    session.exchange("SET sql_mode = 'nonsense'", b"\xff\xcf\x04#42000no");
    assert_eq!(session.replayed(), [""; 0]);
    assert_eq!(session.state.migration_blocker(), None);
}

#[test]
fn reset_keeps_only_default_database() {
    let mut session = TestSession::new();
    session.ok("USE shop", 0, AUTOCOMMIT);
    session.ok("SET time_zone = '+01:00'", 0, AUTOCOMMIT);
    session.ok("DO GET_LOCK('a', 1)", 0, AUTOCOMMIT);
    assert_eq!(
        session.state.migration_blocker(),
        Some(SessionPinReason::NamedLock)
    );
    session.command_ok(COM_RESET_CONNECTION, "");
    assert_eq!(session.state.migration_blocker(), None);
    assert_eq!(session.replayed(), ["", "USE shop"]);
}

#[test]
fn error_blocks_migration_until_next_ok() {
    let mut session = TestSession::new();
    session.ok("BEGIN", 0, IN_TRANS);
    session.command(COM_QUERY, "INSERT INTO t VALUES (1)");
    assert_eq!(
        session.state.command.info().transaction.commit,
        StatementCommitBehavior::Transactional
    );
    session.server(1, ERROR);
    assert!(session.state.status.in_transaction() && session.state.migration_blocker().is_some());
    session.ok("INSERT INTO t VALUES (2)", 0, IN_TRANS);
    assert_eq!(
        session.state.migration_blocker(),
        None,
        "the next OK packet refreshed the state"
    );
    session.exchange("CREATE TABLE t (a INT)", b"\xff\x1a\x04#42S01exists");
    assert!(session.state.migration_blocker().is_some());
    session.ok("SELECT 1 INTO OUTFILE 'x'", 0, AUTOCOMMIT);
    assert!(!session.state.status.in_transaction() && session.state.migration_blocker().is_none());
}

#[test]
fn tracks_prepared_statement_until_closed() {
    let mut session = TestSession::new();
    session.command(COM_STMT_PREPARE, "UPDATE t SET a = 1");
    session.server(1, &[0, 5, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(
        session.state.prepared.get(5).unwrap().command,
        b"\x16UPDATE t SET a = 1"
    );
    session.client(0, &[COM_STMT_EXECUTE, 5, 0, 0, 0, 0, 1, 0, 0, 0]);
    assert_eq!(
        session.state.command.info().transaction.commit,
        StatementCommitBehavior::Transactional
    );
    session.server(1, OK);
    session.client(0, &[COM_STMT_SEND_LONG_DATA, 5, 0, 0, 0, 0, 0, b'x']);
    assert_eq!(
        session.state.migration_blocker(),
        Some(SessionPinReason::PendingLongData)
    );
    session.client(0, &[COM_STMT_RESET, 5, 0, 0, 0]);
    session.server(1, OK);
    assert_eq!(session.state.migration_blocker(), None);
    session.client(0, &[COM_STMT_CLOSE, 5, 0, 0, 0]);
    assert!(session.state.prepared.get(5).is_none());
    assert_eq!(session.state.prepared.last_id(), 5);
}

#[test]
fn unsolicited_packet_pins_session() {
    let mut session = TestSession::new();
    session.server(0, b"\xff\x1d\x04shutdown");
    assert!(session.state.migration_blocker().is_some());
}

pub(super) fn gtid(number: u64) -> Gtid {
    let text = format!("3e11fa47-71ca-11e1-9e33-c80aa9429562:{number}");
    text.parse().unwrap()
}

/// Builds an OK packet that reports a commit with this GTID.
pub(super) fn ok_with_gtid(gtid: Gtid) -> Vec<u8> {
    let text = gtid.to_string();
    let change = [
        &[3, text.len() as u8 + 2, 0, text.len() as u8],
        text.as_bytes(),
    ]
    .concat();
    let front = [0, 1, 0, AUTOCOMMIT, 0x40, 0, 0, 0, change.len() as u8];
    [&front[..], &change].concat()
}

#[test]
fn procedure_pins_session_unless_fully_tracked() {
    let known_programs = Arc::new(StoredPrograms::new([], ["pay".to_owned()], []));
    for (text, programs, is_pinned) in [
        ("CALL pay(5)", &known_programs, false),
        ("CALL pay(5)", &Arc::default(), true),
        ("CALL other()", &known_programs, true),
    ] {
        let mut session = TestSession::new();
        session.command(COM_QUERY, text);
        session.state.check_programs(programs);
        session.server(1, OK);
        assert_eq!(session.state.pinned_by().is_some(), is_pinned, "{text}");
        assert_eq!(session.state.insert_id.last_certain(), None, "{text}");
    }
}

#[test]
fn partly_executed_command_pins_session() {
    for (text, is_pinned) in [
        ("USE other; SELECT * FROM missing", true),
        ("INSERT INTO t VALUES (1)", false),
        ("CREATE TABLE t (a INT)", false),
    ] {
        let mut session = TestSession::new();
        session.exchange(text, b"\xff\x1b\x04#42S02unknown");
        assert_eq!(session.state.pinned_by().is_some(), is_pinned, "{text}");
    }
}

/// The server may be lost before the proxy can refresh the session state.
#[test]
fn error_without_side_effects_allows_migration() {
    const SYNTAX: &[u8] = b"\xff\x28\x04#42000syntax";
    let all = Arc::new(StoredPrograms::new([], [], ["audited".to_owned()]));
    let (none, insert) = (Arc::default(), "INSERT INTO t VALUES (1)");
    let audited = "INSERT INTO audited VALUES (1)";
    let several = "BEGIN; INSERT INTO t VALUES (1)";
    for (text, error, programs, flags, can_migrate) in [
        (insert, ERROR, &all, AUTOCOMMIT, true),
        (insert, ERROR, &none, AUTOCOMMIT, false),
        (audited, ERROR, &all, AUTOCOMMIT, false),
        (several, ERROR, &all, AUTOCOMMIT, false),
        ("SELECT a INTO @a FROM t", ERROR, &all, AUTOCOMMIT, false),
        ("SELEKT 1", SYNTAX, &all, 0, true),
        ("SELEKT 1", ERROR, &all, AUTOCOMMIT, false),
        ("SET @a = 1; SELEKT 1", SYNTAX, &all, AUTOCOMMIT, false),
        ("/*!80000 CALL p() */", SYNTAX, &all, AUTOCOMMIT, false),
    ] {
        let mut session = TestSession::new();
        session.ok("SET autocommit = 1", 0, flags);
        session.command(COM_QUERY, text);
        session.state.check_programs(programs);
        session.server(1, error);
        assert_eq!(
            session.state.migration_blocker().is_none(),
            can_migrate,
            "{text}"
        );
    }
}

/// A function or a trigger may change state that the statement's text does not mention.
#[test]
fn unexplained_state_change_pins_session() {
    const CHANGED: &[u8] = &[0, 1, 0, AUTOCOMMIT, 0x40, 0, 0, 0, 4, 2, 2, 1, b'1'];
    for (before, text, is_pinned) in [
        (None, "INSERT INTO t VALUES (1)", true),
        (None, "SELECT f()", true),
        (None, "SELECT /*+ SET_VAR(sort_buffer_size = 1) */ 1", false),
        (None, "SET @a = 1", false),
        (None, "USE shop", false),
        (None, "DROP TEMPORARY TABLE t", false),
        // A trigger may have changed session state before the row was rejected.
        (Some("INSERT INTO t VALUES (1)"), "SELECT 1", true),
        (Some("INSERT INTO t VALUES (1)"), "SET @a = 1", true),
    ] {
        let mut session = TestSession::new();
        if let Some(before) = before {
            session.exchange(before, ERROR);
        }
        session.exchange(text, CHANGED);
        assert_eq!(
            session.state.pinned_by().is_some(),
            is_pinned,
            "{before:?} {text}"
        );
        session.command(COM_RESET_CONNECTION, "");
        session.server(1, CHANGED);
        assert_eq!(session.state.migration_blocker(), None);
    }
    let mut session = TestSession::new();
    session.exchange("INSERT INTO t VALUES (1)", ERROR);
    assert!(session.state.status.is_stale());
    session.state.on_refreshed(OK);
    assert_eq!(session.state.migration_blocker(), None);
}

/// Reproduces a sysbench session that has just had a deadlock error when the primary is killed.
#[test]
fn plain_error_in_transaction_allows_migration() {
    let programs = std::sync::Arc::new(StoredPrograms::new([], [], ["with_trigger".to_owned()]));
    let fails = |session: &mut TestSession, table: &str| {
        session.command(COM_QUERY, &format!("INSERT INTO {table} VALUES (1)"));
        session.state.check_programs(&programs);
        session.server(1, ERROR);
        session.state.migration_blocker().is_some()
    };
    for (first, flags) in [("BEGIN", IN_TRANS), ("SET autocommit = 0", 0)] {
        let mut session = TestSession::new();
        session.ok(first, 0, flags);
        assert!(
            !fails(&mut session, "t") && session.state.status.in_transaction(),
            "{first}"
        );
        assert!(
            fails(&mut session, "with_trigger") && fails(&mut session, "t"),
            "{first}"
        );
    }
}

#[test]
fn set_transaction_pins_until_transaction_begins() {
    let mut session = TestSession::new();
    session.ok(
        "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        0,
        AUTOCOMMIT,
    );
    session.ok("SELECT 1", 0, AUTOCOMMIT);
    assert!(session.state.migration_blocker().is_some());
    session.ok("BEGIN", 0, IN_TRANS);
    assert_eq!(session.state.migration_blocker(), None);
}

#[test]
fn options_outlive_transaction_that_autocommit_ends() {
    for (begin, end, is_pinned) in [
        ("START TRANSACTION READ ONLY", "SET autocommit = 1", true),
        ("START TRANSACTION READ ONLY", "COMMIT", false),
        ("BEGIN", "SET autocommit = 1", false),
    ] {
        let mut session = TestSession::new();
        session.ok("SET autocommit = 0", 0, 0);
        session.ok(begin, 0, 1);
        session.ok(end, 0, AUTOCOMMIT);
        session.ok("SET autocommit = 1", 0, AUTOCOMMIT);
        let blocker = session.state.migration_blocker();
        assert_eq!(blocker.is_some(), is_pinned, "{begin}; {end}");
    }
}

#[test]
fn savepoint_pins_until_server_reports_transaction() {
    for (end, flags) in [("COMMIT", 0), ("ROLLBACK", 0), ("DELETE FROM t", 1)] {
        let mut session = TestSession::new();
        session.ok("SAVEPOINT s", 0, AUTOCOMMIT);
        assert_eq!(session.state.migration_blocker(), None);
        session.ok("SET autocommit = 0", 0, 0);
        session.ok("DO 0; SAVEPOINT s", 0, 0);
        session.ok("ROLLBACK TO s", 0, 0);
        let blocker = session.state.migration_blocker();
        assert_eq!(blocker, Some(SessionPinReason::Savepoint));
        session.ok(end, 0, flags);
        assert_eq!(session.state.migration_blocker(), None, "{end}");
    }
}

#[test]
fn keeps_settings_that_variable_value_depends_on() {
    let mut session = TestSession::new();
    for text in ["SET NAMES latin1", "SET @v = 'x'", "SET NAMES utf8mb4"] {
        session.ok(text, 0, AUTOCOMMIT);
    }
    assert_eq!(session.replayed().len(), 3);
}

#[test]
fn keeps_assignments_combined_with_set_names() {
    let mut session = TestSession::new();
    session.ok("SET NAMES utf8mb4, autocommit = 0", 0, 0);
    session.ok("SET NAMES utf8mb4", 0, 0);
    assert_eq!(session.replayed().len(), 2);
}

#[test]
fn user_change_pins_session_across_reset() {
    let mut session = TestSession::new();
    session.command_ok(COM_CHANGE_USER, "other\0");
    assert!(session.state.migration_blocker().is_some());
    session.command_ok(COM_RESET_CONNECTION, "");
    assert_eq!(
        session.state.migration_blocker(),
        Some(SessionPinReason::UserChanged)
    );
}

#[test]
fn change_to_same_user_resets_session() {
    let change = |user: &str, database: &str, collation: u8| {
        let text = format!("{user}\0\x01x{database}\0");
        [text.as_bytes(), &[collation, 0]].concat()
    };
    let mut session = TestSession::new();
    for (payload, blocker, commands) in [
        (
            change("other", "shop", 45),
            Some(SessionPinReason::UserChanged),
            vec![],
        ),
        (change("web", "stock", 45), None, vec!["stock"]),
        (
            change("web", "shop", 255),
            Some(SessionPinReason::CharsetChanged),
            vec!["shop"],
        ),
        (
            change("web", "shop", 28),
            Some(SessionPinReason::UnsupportedCharset),
            vec!["shop"],
        ),
        (
            change("web", "", 45),
            Some(SessionPinReason::DatabaseCleared),
            vec![],
        ),
        (change("web", "shop", 45), None, vec!["shop"]),
    ] {
        session.ok("SET @a = 1", 0, AUTOCOMMIT);
        session.ok("SELECT GET_LOCK('a', 1)", 0, AUTOCOMMIT);
        session.client(0, &[&[COM_CHANGE_USER], &payload[..]].concat());
        // The server sends a new scramble, and the client responds to it.
        session.server(1, b"\xfecaching_sha2_password\0");
        session.client(2, b"proof");
        session.server(3, OK);
        assert_eq!(session.state.migration_blocker(), blocker);
        assert_eq!(session.replayed(), commands);
    }
}

#[test]
fn detects_old_scramble_after_migration() {
    for (proof_bytes, is_rejected) in [(20, true), (32, false)] {
        let mut state = SessionState::default();
        state.on_login(&account(0, proof_bytes));
        let command = [COM_CHANGE_USER, b'a', 0];
        assert!(!state.uses_old_scramble(&command));
        state.on_migrated();
        assert_eq!(state.uses_old_scramble(&command), is_rejected);
        assert!(!state.uses_old_scramble(&[COM_PING]));
    }
}

#[test]
fn named_lock_in_any_statement_pins_session() {
    for text in [
        "INSERT INTO t VALUES (3, GET_LOCK('l', 0), 1)",
        "UPDATE t SET a = GET_LOCK('l', 0)",
        "DELETE FROM t WHERE GET_LOCK('l', 0)",
    ] {
        let mut session = TestSession::new();
        session.ok(text, 0, AUTOCOMMIT);
        assert!(session.state.pinned_by().is_some(), "{text}");
        let mut session = TestSession::new();
        session.exchange(text, ERROR);
        assert!(
            session.state.pinned_by().is_some(),
            "{text}, after an error"
        );
    }
}

#[test]
fn found_rows_follows_last_select() {
    let mut session = TestSession::new();
    let reads_found_rows = analyze("SELECT FOUND_ROWS()");
    session.ok("SELECT 1 INTO OUTFILE 'x'", 0, AUTOCOMMIT);
    assert!(!session.state.found_rows.is_missing_for(&reads_found_rows));
    session.state.on_migrated();
    session.ok("USE shop", 0, AUTOCOMMIT);
    session.ok("INSERT INTO t VALUES (1)", 0, AUTOCOMMIT);
    assert!(session.state.found_rows.is_missing_for(&reads_found_rows));
    assert!(
        !session
            .state
            .found_rows
            .is_missing_for(&analyze("SELECT 'found_rows'"))
    );
    // A query that a replica executed earlier is no longer the last query.
    assert!(!session.state.found_rows.must_copy_for(&reads_found_rows));
    session.state.found_rows = FoundRowsSource::Replica;
    session.state.on_migrated();
    assert!(session.state.found_rows.must_copy_for(&reads_found_rows));
    assert!(
        session
            .state
            .found_rows
            .must_copy_for(&analyze("SHOW TABLES"))
    );
    assert!(
        !session
            .state
            .found_rows
            .must_copy_for(&analyze("SHOW WARNINGS"))
    );
    session.command_ok(COM_QUERY, "SELECT 1");
    assert!(!session.state.found_rows.is_missing_for(&reads_found_rows));
}

#[test]
fn applies_each_effect_of_multi_statement() {
    const MORE: u8 = 8;
    let mut session = TestSession::new();
    session.command(
        COM_QUERY,
        "SET time_zone = '+01:00'; INSERT INTO t (a) VALUES (1); USE shop",
    );
    for (sequence, id, flags) in [
        (1, 0, AUTOCOMMIT | MORE),
        (2, 7, AUTOCOMMIT | MORE),
        (3, 0, AUTOCOMMIT),
    ] {
        session.server(sequence, &[0, 1, id, flags, 0, 0, 0]);
    }
    assert_eq!(session.state.migration_blocker(), None);
    assert_eq!(
        session.replayed(),
        ["SET time_zone = '+01:00'", " USE shop"]
    );
    assert_eq!(
        session.state.insert_id.last_certain(),
        None,
        "the insert id of an intermediate result is not tracked"
    );
}

#[test]
fn reset_keeps_database_unknown_after_error() {
    let mut session = TestSession::new();
    session.command(COM_QUERY, "USE south; INSERT INTO north.t VALUES (2)");
    session.server(1, ERROR);
    session.command_ok(COM_RESET_CONNECTION, "");
    assert_eq!(
        session.state.migration_blocker(),
        Some(SessionPinReason::UnknownDatabase)
    );
    session.ok("USE north", 0, AUTOCOMMIT);
    assert_eq!(session.state.migration_blocker(), None);
}
