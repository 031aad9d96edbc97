//! Tests of reading and restoring the settings that a session takes from its server.

use super::*;
use crate::packets::protocol::{CLIENT_SESSION_TRACK, COM_QUERY, COM_RESET_CONNECTION};
use crate::session::state::tests::{AUTOCOMMIT, TestSession};
use crate::sql::pin_reason::SessionPinReason;
use crate::testing::account;

const OK_WITH_WARNING: &[u8] = &[0, 0, 0, AUTOCOMMIT, 0, 1, 0];

/// Builds the result of a query for `variables`. Those that are not in `values` are 1.
fn snapshot_of(variables: &[&InheritedVariable], values: &[(&str, &str)]) -> SettingsSnapshot {
    let mut text = "0".to_owned();
    for variable in variables {
        let given = values.iter().find(|(name, _)| *name == variable.name);
        text.push('\0');
        text.push_str(given.map_or("1", |(_, value)| *value));
    }
    SettingsSnapshot::parse(vec![Some(text.into_bytes())]).unwrap()
}

fn full_snapshot(values: &[(&str, &str)]) -> SettingsSnapshot {
    snapshot_of(&VARIABLES.iter().collect::<Vec<_>>(), values)
}

/// Responds to the settings query.
fn read(session: &mut TestSession, values: &[(&str, &str)]) {
    let snapshot = snapshot_of(&session.state.inherited.unread.variables, values);
    session.state.on_settings_read(Some(snapshot));
}

fn logged_in(values: &[(&str, &str)]) -> TestSession {
    let mut session = TestSession::new();
    session.state.on_login(&account(CLIENT_SESSION_TRACK, 32));
    assert!(session.state.inherited.may_read_unnoticed());
    read(&mut session, values);
    session
}

#[test]
fn lists_each_variable_once() {
    let mut names: Vec<_> = VARIABLES.iter().map(|variable| variable.name).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), VARIABLES.len());
    assert!(!names.contains(&""));
}

#[test]
fn assigns_the_values_that_differ() {
    let original = full_snapshot(&[
        ("role", "`a`@`%`"),
        ("long_query_time", "0.500000"),
        ("sql_mode", ""),
        ("time_zone", "+05:00"),
        ("innodb_strict_mode", "0"),
        ("character_set_results", "NULL"),
    ]);
    let statements = |for_writes| -> Vec<String> {
        let all = original.differences(&full_snapshot(&[]), for_writes);
        let text = |one: SettingAssignment| String::from_utf8(one.sql).unwrap();
        all.into_iter().map(text).collect()
    };
    let expected = [
        "SET ROLE `a`@`%`",
        "SET SESSION long_query_time = 0.500000",
        "SET SESSION sql_mode = _utf8mb4 X''",
        "SET SESSION time_zone = _utf8mb4 X'2b30353a3030'",
        "SET SESSION character_set_results = NULL",
    ];
    assert_eq!(statements(false), expected);
    assert!(statements(true).contains(&"SET SESSION innodb_strict_mode = 0".to_owned()));
    assert!(original.differences(&original, true).is_empty());
}

#[test]
fn accepts_only_a_higher_packet_limit() {
    let limit = |bytes: &str| full_snapshot(&[("max_allowed_packet", bytes)]);
    let (low, high) = (limit("67108864"), limit("134217728"));
    assert!(low.differences(&high, true).is_empty());
    let lowered = high.differences(&low, true);
    assert!(matches!(&lowered[..], [one] if one.is_required));
}

#[test]
fn reads_again_only_after_reset_or_unusual_setting() {
    let mut session = logged_in(&[]);
    for text in [
        "SET NAMES utf8mb4",
        "SET @@SESSION.sql_mode = CONCAT(@@sql_mode, ',STRICT_ALL_TABLES'), wait_timeout = 9",
        "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
        "SET use_secondary_engine = DEFAULT",
        "SELECT 1",
    ] {
        session.ok(text, 0, AUTOCOMMIT);
        assert!(!session.state.inherited.needs_reading(), "{text}");
        assert!(session.state.may_read_from_replica(), "{text}");
    }
    session.command_ok(COM_RESET_CONNECTION, "");
    let inherited = &session.state.inherited;
    assert!(inherited.may_read_unnoticed() && inherited.snapshot().is_none());
    assert!(!session.state.may_read_from_replica());
    assert_eq!(session.state.migration_blocker(), None);
}

#[test]
fn replays_the_value_that_default_had() {
    let mut session = logged_in(&[]);
    session.command_ok(COM_QUERY, "SET sql_select_limit = DEFAULT");
    assert!(session.state.inherited.may_read_unnoticed());
    read(&mut session, &[("sql_select_limit", "70")]);
    assert_eq!(session.replayed(), ["SET SESSION sql_select_limit = 70"]);

    // The query would destroy the warning, so it waits for the next statement.
    session.exchange("SET time_zone = @@GLOBAL.time_zone", OK_WITH_WARNING);
    assert!(!session.state.inherited.may_read_unnoticed());
    let unread = Some(SessionPinReason::UnreadSettings);
    assert_eq!(session.state.migration_blocker(), unread);
    read(&mut session, &[]);
    assert_eq!(session.state.migration_blocker(), None);
}

#[test]
fn failed_query_pins_session() {
    let mut session = TestSession::new();
    session.state.on_login(&account(CLIENT_SESSION_TRACK, 32));
    let inherited = &mut session.state.inherited;
    let attempts = std::iter::from_fn(|| inherited.begin_reading()).count();
    assert_eq!(attempts, usize::from(MAX_READ_ATTEMPTS));
    session.state.on_settings_read(None);
    assert!(!session.state.inherited.needs_reading());
    let unread = Some(SessionPinReason::UnreadSettings);
    assert_eq!(session.state.pinned_by(), unread);
}

#[test]
fn analyzes_statements_in_the_sessions_dialect() {
    for (setting, statement) in [
        (
            ("character_set_client", "latin1"),
            &b"\x03SELECT 5\xa0INTO @a"[..],
        ),
        (
            ("sql_mode", "PIPES_AS_CONCAT,ANSI_QUOTES"),
            &b"\x03SELECT 5 AS \"a\\\" INTO @a -- \""[..],
        ),
    ] {
        let mut session = logged_in(&[setting]);
        session.client(0, statement);
        session.server(1, &[0, 1, 0, AUTOCOMMIT, 0, 0, 0]);
        assert_eq!(session.state.variables.names(), ["@a"], "{setting:?}");
        // The return to the default dialect must be noticed too.
        session.command_ok(COM_QUERY, "SET NAMES utf8mb4, sql_mode = ''");
        assert!(session.state.inherited.needs_reading(), "{setting:?}");
    }
}

#[test]
fn multibyte_charset_pins_session_however_it_is_selected() {
    let mut session = logged_in(&[]);
    session.command_ok(COM_QUERY, "SET character_set_client = 28");
    read(&mut session, &[("character_set_client", "gbk")]);
    let unsupported = Some(SessionPinReason::UnsupportedCharset);
    assert_eq!(session.state.pinned_by(), unsupported);
}
