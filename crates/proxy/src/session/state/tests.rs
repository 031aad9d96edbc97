//! Tests of session state tracking, driven by scripted client and server packets.

use super::*;
use crate::packets::framing::Framing;
use crate::sql::programs::Programs;
use crate::testing::{account, packet};

pub(super) const AUTOCOMMIT: u8 = 2;
pub(super) const IN_TRANS: u8 = 3;
/// The length at which the replay log is compacted.
const SETTINGS_FEW: usize = 17;

/// An OK packet that reports no rows, no insert id and no state changes.
const OK: &[u8] = &[0, 0, 0, AUTOCOMMIT, 0, 0, 0];
const ERROR: &[u8] = b"\xff\x26\x04#23000duplicate";

/// A test session whose client has minimal capabilities: OK packets have no info text, and queries
/// have no attributes.
pub(super) struct Session {
    framing: Framing,
    pub(super) state: SessionState,
}

impl Session {
    pub(super) fn new() -> Self {
        let mut session = Self {
            framing: Framing::default(),
            state: SessionState::default(),
        };
        session.server(0, &[10, 0]);
        session.client(1, &[0; 36]);
        session.server(2, OK);
        session.state.begin(&account(0, 32));
        session
    }

    pub(super) fn client(&mut self, sequence: u8, payload: &[u8]) {
        let bytes = packet(sequence, payload);
        self.framing.client_sent_before(&bytes, &mut self.state);
    }

    pub(super) fn server(&mut self, sequence: u8, payload: &[u8]) {
        let bytes = packet(sequence, payload);
        self.framing.server_sent_before(&bytes, &mut self.state);
    }

    pub(super) fn command(&mut self, command: u8, text: &str) {
        self.client(0, &[&[command], text.as_bytes()].concat());
    }

    /// Sends a statement, and feeds in a single-packet response.
    pub(super) fn answered(&mut self, text: &str, answer: &[u8]) {
        self.command(COM_QUERY, text);
        self.server(1, answer);
    }

    /// Sends a command, and feeds in an empty OK packet.
    pub(super) fn done(&mut self, command: u8, text: &str) {
        self.command(command, text);
        self.server(1, OK);
    }

    /// Sends a statement, and feeds in an OK packet with this insert id and these status flags.
    pub(super) fn ok(&mut self, text: &str, id: u8, flags: u8) {
        self.answered(text, &[0, 1, id, flags, 0, 0, 0]);
        assert!(self.framing.is_between_commands(), "{text}");
    }

    /// Returns the GTID sequence numbers that are attributed to the last command, given those of
    /// the session's accepted transactions.
    fn with_last(&self, accepted: &[u64]) -> Option<Vec<u64>> {
        let accepted = accepted.iter().copied().map(gtid).collect();
        let found = self.state.of_the_last_command(accepted)?;
        Some(found.iter().map(|gtid| gtid.sequence).collect())
    }

    fn again(&self) -> Vec<String> {
        let text = |payload: Vec<u8>| String::from_utf8(payload[1..].to_vec()).unwrap();
        self.state.to_say_again().into_iter().map(text).collect()
    }
}

fn read(text: &str) -> Reading {
    Reading::of(text.as_bytes(), true)
}

#[test]
fn settings_are_said_again_in_their_order() {
    let mut session = Session::new();
    session.ok("SET NAMES latin1", 0, AUTOCOMMIT);
    session.done(COM_INIT_DB, "shop");
    session.ok("SET @a = 1", 0, AUTOCOMMIT);
    session.ok("SET NAMES utf8mb4", 0, AUTOCOMMIT);
    session.ok("UPDATE s SET a = LAST_INSERT_ID(a + 1)", 7, AUTOCOMMIT);
    let expected = [
        "shop",
        "SET @a = 1",
        "SET NAMES utf8mb4",
        "SET last_insert_id = 7",
    ];
    assert_eq!(session.again(), expected);
    session.ok("SET @b = @a", 0, AUTOCOMMIT);
    session.ok("SET @a = 2", 0, AUTOCOMMIT);
    assert_eq!(
        session.again().len(),
        6,
        "the value of @b came from the first @a"
    );
    assert_eq!(session.state.obstacle(), None);
}

/// Connection pools change some settings for every transaction, and keep their connections for
/// days.
#[test]
fn settings_that_alternate_are_no_burden() {
    for (first, turns, expected) in [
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
            SETTINGS_FEW,
        ),
    ] {
        let mut session = Session::new();
        session.ok(first, 0, AUTOCOMMIT);
        for _ in 0..100 {
            for text in turns {
                session.ok(text, 0, AUTOCOMMIT);
            }
        }
        assert_eq!(session.state.obstacle(), None, "{first}");
        let again = session.again();
        assert!(again.len() <= expected, "{again:?}");
        assert_eq!(again.last().map(|text| &**text), Some(turns[1]));
    }
}

#[test]
fn a_server_that_followed_a_detour_is_told_all_anew() {
    let mut session = Session::new();
    let mut known = Vec::new();
    for _ in 0..SETTINGS_FEW {
        for text in [
            "SET @old = @@sql_mode, sql_mode = ''",
            "SET sql_mode = @old",
        ] {
            session.ok(text, 0, AUTOCOMMIT);
            known.push(session.state.settings());
        }
    }
    let last = known.pop().unwrap();
    assert!(session.state.knows_all_after(last));
    assert!(
        known
            .iter()
            .any(|known| !session.state.knows_all_after(*known))
    );
}

#[test]
fn user_variables_are_asked_for_where_that_disturbs_nobody() {
    let mut session = Session::new();
    session.ok("SELECT @a := NOW()", 0, AUTOCOMMIT);
    session.ok("SET @b = @A", 0, AUTOCOMMIT);
    assert_eq!(session.state.obstacle(), Some(PinReason::UserVariable));
    let may_read = |text: &str| session.state.may_read_variables(&read(text));
    assert!(may_read("SELECT 1"));
    // The proxy's query would change the result of `FOUND_ROWS()`.
    assert!(!may_read("UPDATE t SET a = 1") && !may_read("SELECT FOUND_ROWS()"));
    let names: Vec<_> = session
        .state
        .questions()
        .into_iter()
        .map(|(name, _)| name)
        .collect();
    assert_eq!(names, [b"@a", b"@b"]);
    let values = ["5", "_utf8mb4 X'41' COLLATE utf8mb4_bin"].map(|value| Some(value.to_owned()));
    session
        .state
        .variables_are(names.into_iter().zip(values).collect());
    assert_eq!(session.state.obstacle(), None);
    let found = read("SELECT FOUND_ROWS()");
    session.answered("SELECT f()", b"\xff\x6c\x06#45000no");
    assert!(
        session.state.lacks_found_rows(&found),
        "FOUND_ROWS() now refers to the proxy's own query"
    );
    session.ok("SELECT 1", 0, AUTOCOMMIT);
    assert!(!session.state.lacks_found_rows(&found));
    let said = ["SET @a = 5", "SET @b = _utf8mb4 X'41' COLLATE utf8mb4_bin"];
    assert_eq!(session.again(), said);

    session.client(0, b"\x03SELECT @\xe4 := 1");
    session.server(1, &[0, 1, 0, AUTOCOMMIT, 0, 0, 0]);
    assert!(
        session.state.questions().is_empty(),
        "a variable name that is not UTF-8 cannot be queried"
    );
    session.state.variables_are(Vec::new());
    assert_eq!(session.state.obstacle(), Some(PinReason::UserVariable));
    session.state.reset();

    session.ok("SELECT 1 INTO @c", 0, AUTOCOMMIT);
    session.ok("SET @c = 2", 0, AUTOCOMMIT);
    assert_eq!(session.state.obstacle(), None, "the later literal assignment replaces the unknown value");
    session.ok("SELECT 1 INTO @c", 0, AUTOCOMMIT);
    session.ok("SET sql_mode = @c", 0, AUTOCOMMIT);
    assert!(session.state.obstacle().is_some());
    session.state.variables_are(vec![(b"@c".to_vec(), None)]);
    assert!(
        session.state.obstacle().is_some(),
        "a value that is too long to replay pins the session"
    );
}

#[test]
fn a_refused_setting_is_forgotten() {
    let mut session = Session::new();
    session.answered("SET sql_mode = 'nonsense'", b"\xff\xcf\x04#42000no");
    assert_eq!(session.again(), [""; 0]);
    assert_eq!(session.state.obstacle(), None);
}

#[test]
fn a_reset_takes_back_all_but_the_database() {
    let mut session = Session::new();
    session.ok("USE shop", 0, AUTOCOMMIT);
    session.ok("SET time_zone = '+01:00'", 0, AUTOCOMMIT);
    session.ok("DO GET_LOCK('a', 1)", 0, AUTOCOMMIT);
    assert_eq!(session.state.obstacle(), Some(PinReason::NamedLock));
    session.done(COM_RESET_CONNECTION, "");
    assert_eq!(session.state.obstacle(), None);
    assert_eq!(session.again(), ["", "USE shop"]);
}

#[test]
fn an_error_that_may_have_committed_leaves_doubt() {
    let mut session = Session::new();
    session.ok("BEGIN", 0, IN_TRANS);
    session.command(COM_QUERY, "INSERT INTO t VALUES (1)");
    assert_eq!(session.state.fate(), Fate::Rows);
    session.server(1, ERROR);
    assert!(session.state.in_transaction() && session.state.obstacle().is_some());
    session.ok("INSERT INTO t VALUES (2)", 0, IN_TRANS);
    assert_eq!(session.state.obstacle(), None, "the next OK packet refreshed the state");
    session.answered("CREATE TABLE t (a INT)", b"\xff\x1a\x04#42S01exists");
    assert!(session.state.obstacle().is_some());
    session.ok("SELECT 1 INTO OUTFILE 'x'", 0, AUTOCOMMIT);
    assert!(!session.state.in_transaction() && session.state.obstacle().is_none());
}

#[test]
fn a_prepared_statement_is_known_until_it_is_closed() {
    let mut session = Session::new();
    session.command(COM_STMT_PREPARE, "UPDATE t SET a = 1");
    session.server(1, &[0, 5, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(
        session.state.prepared()[&5].command,
        b"\x16UPDATE t SET a = 1"
    );
    session.client(0, &[COM_STMT_EXECUTE, 5, 0, 0, 0, 0, 1, 0, 0, 0]);
    assert_eq!(session.state.fate(), Fate::Rows);
    session.server(1, OK);
    session.client(0, &[COM_STMT_SEND_LONG_DATA, 5, 0, 0, 0, 0, 0, b'x']);
    assert_eq!(session.state.obstacle(), Some(PinReason::PendingLongData));
    session.client(0, &[COM_STMT_RESET, 5, 0, 0, 0]);
    session.server(1, OK);
    assert_eq!(session.state.obstacle(), None);
    session.client(0, &[COM_STMT_CLOSE, 5, 0, 0, 0]);
    assert!(session.state.prepared().is_empty());
    assert_eq!(session.state.last_prepared(), 5);
}

#[test]
fn what_follows_a_long_beginning_is_searched() {
    for (end, is_understood) in [
        ("'a')", true),
        ("GET_LOCK('a', 1))", false),
        ("@a:=1)", false),
    ] {
        let mut session = Session::new();
        let text = format!("INSERT INTO t VALUES ('{}', {end}", "x".repeat(KEPT_BYTES));
        session.ok(&text, 0, AUTOCOMMIT);
        assert_eq!(session.state.obstacle().is_none(), is_understood, "{end}");
    }
    // The parameter values of a prepared statement are not scanned as SQL.
    let mut session = Session::new();
    session.command(COM_STMT_PREPARE, "INSERT INTO t VALUES (?)");
    session.server(1, &[0, 5, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    let front = [COM_STMT_EXECUTE, 5, 0, 0, 0, 0, 1, 0, 0, 0];
    session.client(
        0,
        &[&front[..], "a;".repeat(KEPT_BYTES).as_bytes()].concat(),
    );
    assert_eq!(session.state.fate(), Fate::Rows);
}

#[test]
fn a_word_that_nobody_asked_for_ends_what_can_go_on() {
    let mut session = Session::new();
    session.server(0, b"\xff\x1d\x04shutdown");
    assert!(session.state.obstacle().is_some());
}

pub(super) fn gtid(number: u64) -> Gtid {
    let text = format!("3e11fa47-71ca-11e1-9e33-c80aa9429562:{number}");
    text.parse().unwrap()
}

/// Builds an OK packet that reports a commit with this GTID.
pub(super) fn told(gtid: Gtid) -> Vec<u8> {
    let text = gtid.to_string();
    let change = [
        &[3, text.len() as u8 + 2, 0, text.len() as u8],
        text.as_bytes(),
    ]
    .concat();
    let front = [0, 1, 0, AUTOCOMMIT, 0x40, 0, 0, 0, change.len() as u8];
    [&front[..], &change].concat()
}

/// Covers threat A38: mistaking an earlier commit for that of the last command.
#[test]
fn an_earlier_commit_is_not_taken_for_the_last_one() {
    let mut session = Session::new();
    session.state.begin(&account(CLIENT_SESSION_TRACK, 32));
    assert_eq!(session.with_last(&[4, 5]), None, "GTID tracking is not enabled yet");
    assert_eq!(session.with_last(&[]), Some(Vec::new()));
    assert!(session.state.due().is_some() && session.state.is_due());
    session.state.tracks(true);
    assert!(session.state.due().is_none() && !session.state.is_due());

    session.answered("INSERT INTO t VALUES (1)", &told(gtid(4)));
    session.command(COM_QUERY, "INSERT INTO t VALUES (2)");
    assert_eq!(session.with_last(&[4, 5]), Some(vec![5]));
    assert_eq!(session.with_last(&[4]), Some(Vec::new()));
    assert_eq!(session.with_last(&[5]), Some(vec![5]));

    // The server does not report what a failed statement committed. A statement that failed to
    // prepare committed nothing.
    session.server(1, ERROR);
    session.command(COM_STMT_PREPARE, "BEGIN");
    session.server(1, b"\xff\x0f\x05#HY000not supported");
    session.command(COM_QUERY, "INSERT INTO t VALUES (3)");
    assert_eq!(session.with_last(&[4, 5]), Some(vec![5]));
    session.server(1, ERROR);
    session.answered("DROP TABLE t, nowhere", b"\xff\x26\x04#42S02unknown");
    session.command(COM_QUERY, "INSERT INTO t VALUES (3)");
    assert_eq!(session.with_last(&[4, 5]), None);
    // A response without a GTID does not resolve a missed commit, but the next GTID does.
    session.server(1, &[0, 1, 0, AUTOCOMMIT, 0, 0, 0]);
    session.command(COM_QUERY, "INSERT INTO t VALUES (4)");
    assert_eq!(session.with_last(&[4, 5]), None);
    session.server(1, &told(gtid(5)));
    session.command(COM_QUERY, "INSERT INTO t VALUES (5)");
    assert_eq!(session.with_last(&[4, 5]), Some(Vec::new()));
    // This OK packet is truncated, so its GTID is unknown.
    let cut = told(gtid(6));
    session.server(1, &cut[..cut.len() - 9]);
    session.ok("BEGIN", 0, IN_TRANS);
    session.command(COM_QUERY, "COMMIT");
    assert_eq!(session.with_last(&[4, 5]), None);
}

#[test]
fn only_reads_and_settings_are_sent_again() {
    let mut session = Session::new();
    for (text, may_be) in [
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
        assert_eq!(session.state.may_be_repeated(), may_be, "{text}");
        session.server(1, OK);
    }

    session.command(COM_QUERY, "SELECT 1");
    session.state.repeats();
    assert!(!session.state.may_be_repeated(), "a command is retried only once");
    session.server(1, &[0, 1, 0, AUTOCOMMIT, 0, 0, 0]);
    session.command(COM_QUERY, "SELECT 1");
    assert!(session.state.may_be_repeated());
}

#[test]
fn a_procedure_binds_a_session_unless_the_server_tells_all_that_it_leaves() {
    let known = Arc::new(Programs::new([], ["pay".to_owned()], []));
    for (text, programs, is_bound) in [
        ("CALL pay(5)", &known, false),
        ("CALL pay(5)", &Arc::default(), true),
        ("CALL other()", &known, true),
    ] {
        let mut session = Session::new();
        session.command(COM_QUERY, text);
        session.state.note_programs(programs);
        session.server(1, OK);
        assert_eq!(session.state.binds().is_some(), is_bound, "{text}");
        assert_eq!(session.state.insert_id().certain(), None, "{text}");
    }
}

#[test]
fn an_error_binds_a_session_whose_statement_may_be_half_done() {
    for (text, binds) in [
        ("USE other; SELECT * FROM missing", true),
        ("INSERT INTO t VALUES (1)", false),
        ("CREATE TABLE t (a INT)", false),
    ] {
        let mut session = Session::new();
        session.answered(text, b"\xff\x1b\x04#42S02unknown");
        assert_eq!(session.state.binds().is_some(), binds, "{text}");
    }
}

/// The server may be lost before the proxy can refresh the session state.
#[test]
fn an_error_costs_no_session_whose_statement_left_nothing() {
    const SYNTAX: &[u8] = b"\xff\x28\x04#42000syntax";
    let all = Arc::new(Programs::new([], [], ["audited".to_owned()]));
    let (none, insert) = (Arc::default(), "INSERT INTO t VALUES (1)");
    let audited = "INSERT INTO audited VALUES (1)";
    let several = "BEGIN; INSERT INTO t VALUES (1)";
    for (text, error, programs, flags, goes_on) in [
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
        let mut session = Session::new();
        session.ok("SET autocommit = 1", 0, flags);
        session.command(COM_QUERY, text);
        session.state.note_programs(programs);
        session.server(1, error);
        assert_eq!(session.state.obstacle().is_none(), goes_on, "{text}");
    }
}

/// A function or a trigger may change state that the statement's text does not mention.
#[test]
fn what_only_the_server_knows_of_binds_a_session() {
    const CHANGED: &[u8] = &[0, 1, 0, AUTOCOMMIT, 0x40, 0, 0, 0, 4, 2, 2, 1, b'1'];
    for (before, text, binds) in [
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
        let mut session = Session::new();
        if let Some(before) = before {
            session.answered(before, ERROR);
        }
        session.answered(text, CHANGED);
        assert_eq!(session.state.binds().is_some(), binds, "{before:?} {text}");
        session.command(COM_RESET_CONNECTION, "");
        session.server(1, CHANGED);
        assert_eq!(session.state.obstacle(), None);
    }
    let mut session = Session::new();
    session.answered("INSERT INTO t VALUES (1)", ERROR);
    assert!(session.state.is_unsure());
    session.state.is_sure(Some(OK));
    assert_eq!(session.state.obstacle(), None);
}

/// Reproduces a sysbench session that has just had a deadlock error when the primary is killed.
#[test]
fn a_plain_statement_that_fails_in_a_transaction_costs_that_at_most() {
    let programs = std::sync::Arc::new(Programs::new([], [], ["with_trigger".to_owned()]));
    let fails = |session: &mut Session, table: &str| {
        session.command(COM_QUERY, &format!("INSERT INTO {table} VALUES (1)"));
        session.state.note_programs(&programs);
        session.server(1, ERROR);
        session.state.obstacle().is_some()
    };
    for (first, flags) in [("BEGIN", IN_TRANS), ("SET autocommit = 0", 0)] {
        let mut session = Session::new();
        session.ok(first, 0, flags);
        assert!(
            !fails(&mut session, "t") && session.state.in_transaction(),
            "{first}"
        );
        assert!(
            fails(&mut session, "with_trigger") && fails(&mut session, "t"),
            "{first}"
        );
    }
}

#[test]
fn settings_of_the_next_transaction_wait_for_it() {
    let mut session = Session::new();
    session.ok(
        "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        0,
        AUTOCOMMIT,
    );
    session.ok("SELECT 1", 0, AUTOCOMMIT);
    assert!(session.state.obstacle().is_some());
    session.ok("BEGIN", 0, IN_TRANS);
    assert_eq!(session.state.obstacle(), None);
}

#[test]
fn a_variable_keeps_the_settings_that_its_value_was_read_with() {
    let mut session = Session::new();
    for text in ["SET NAMES latin1", "SET @v = 'x'", "SET NAMES utf8mb4"] {
        session.ok(text, 0, AUTOCOMMIT);
    }
    assert_eq!(session.again().len(), 3);
}

#[test]
fn other_settings_beside_names_stay() {
    let mut session = Session::new();
    session.ok("SET NAMES utf8mb4, autocommit = 0", 0, 0);
    session.ok("SET NAMES utf8mb4", 0, 0);
    assert_eq!(session.again().len(), 2);
}

#[test]
fn a_session_of_another_user_stays_one() {
    let mut session = Session::new();
    session.done(COM_CHANGE_USER, "other\0");
    assert!(session.state.obstacle().is_some());
    session.done(COM_RESET_CONNECTION, "");
    assert_eq!(session.state.obstacle(), Some(PinReason::UserChanged));
}

#[test]
fn a_change_to_the_same_user_is_a_reset() {
    let change = |user: &str, database: &str, collation: u8| {
        let text = format!("{user}\0\x01x{database}\0");
        [text.as_bytes(), &[collation, 0]].concat()
    };
    let mut session = Session::new();
    for (payload, obstacle, again) in [
        (
            change("other", "shop", 45),
            Some(PinReason::UserChanged),
            vec![],
        ),
        (change("web", "stock", 45), None, vec!["stock"]),
        (
            change("web", "shop", 255),
            Some(PinReason::CharsetChanged),
            vec!["shop"],
        ),
        (
            change("web", "", 45),
            Some(PinReason::DatabaseCleared),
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
        assert_eq!(session.state.obstacle(), obstacle);
        assert_eq!(session.again(), again);
    }
}

#[test]
fn a_password_that_was_proved_to_another_server_is_not_shown_to_this_one() {
    for (proof_bytes, is_refused) in [(20, true), (32, false)] {
        let mut state = SessionState::default();
        state.begin(&account(0, proof_bytes));
        let command = [COM_CHANGE_USER, b'a', 0];
        assert!(!state.is_for_the_first(&command));
        state.moved();
        assert_eq!(state.is_for_the_first(&command), is_refused);
        assert!(!state.is_for_the_first(&[COM_PING]));
    }
}

#[test]
fn a_lock_binds_wherever_it_was_taken() {
    for text in [
        "INSERT INTO t VALUES (3, GET_LOCK('l', 0), 1)",
        "UPDATE t SET a = GET_LOCK('l', 0)",
        "DELETE FROM t WHERE GET_LOCK('l', 0)",
    ] {
        let mut session = Session::new();
        session.ok(text, 0, AUTOCOMMIT);
        assert!(session.state.binds().is_some(), "{text}");
        let mut session = Session::new();
        session.answered(text, ERROR);
        assert!(session.state.binds().is_some(), "{text}, after an error");
    }
}

#[test]
fn found_rows_are_those_of_the_last_select() {
    let mut session = Session::new();
    let asks = read("SELECT FOUND_ROWS()");
    session.ok("SELECT 1 INTO OUTFILE 'x'", 0, AUTOCOMMIT);
    assert!(!session.state.lacks_found_rows(&asks));
    session.state.moved();
    session.ok("USE shop", 0, AUTOCOMMIT);
    session.ok("INSERT INTO t VALUES (1)", 0, AUTOCOMMIT);
    assert!(session.state.lacks_found_rows(&asks));
    assert!(!session.state.lacks_found_rows(&read("SELECT 'found_rows'")));
    // A query that a replica executed earlier is no longer the last query.
    assert!(!session.state.needs_found_rows(&asks));
    session.state.found_at_replica();
    session.state.moved();
    assert!(session.state.needs_found_rows(&asks));
    assert!(session.state.needs_found_rows(&read("SHOW TABLES")));
    assert!(!session.state.needs_found_rows(&read("SHOW WARNINGS")));
    session.done(COM_QUERY, "SELECT 1");
    assert!(!session.state.lacks_found_rows(&asks));
}

#[test]
fn several_statements_leave_what_each_of_them_does() {
    const MORE: u8 = 8;
    let mut session = Session::new();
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
    assert_eq!(session.state.obstacle(), None);
    assert_eq!(session.again(), ["SET time_zone = '+01:00'", " USE shop"]);
    assert_eq!(session.state.insert_id().certain(), None, "the insert id of an intermediate result is not tracked");
}

#[test]
fn a_reset_does_not_tell_the_database_that_an_error_left() {
    let mut session = Session::new();
    session.command(COM_QUERY, "USE south; INSERT INTO north.t VALUES (2)");
    session.server(1, ERROR);
    session.done(COM_RESET_CONNECTION, "");
    assert_eq!(session.state.obstacle(), Some(PinReason::UnknownDatabase));
    session.ok("USE north", 0, AUTOCOMMIT);
    assert_eq!(session.state.obstacle(), None);
}
