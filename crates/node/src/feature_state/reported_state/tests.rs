//! Tests of the reported state between current nodes, and in both directions with released nodes.

use quorate_mysqld::{
    GlobalVariableChange, PossiblyDivergedTables, StatementSessionVariables, TableName,
    is_shared_setting,
};
use quorate_wire::v1::{Fact, Node};
use quorate_wire::{decode_message, encode_message};
use serde_json::Value;

use super::*;
use crate::core::shared_state::pending_checks::{
    ConsistencyCheckCheckpoint, ConsistencyCheckCursor,
};
use crate::testing::gtid;

// The keys and documents of release f3db468a, for the values that `state` returns.
const HISTORY_KEY: &str = "settings over time";
const CHECKS_KEY: &str = "to compare";
const HISTORY_JSON: &str = r#"{"now": {"sql_mode": "ANSI"},
    "changes": [{"at_us": 1, "name": "sql_mode", "was": "", "value": "ANSI", "executed": "u:1-5"},
                {"at_us": 2, "name": "TZ", "was": null, "value": "UTC", "executed": ""}],
    "statements": [{"at_us": 3, "gtid": "u:7", "settings": {"default_week_format": "1"}}]}"#;
const CHECKS_JSON: &str = r#"{
    "open": {"rows_since_s": 0, "definitions_since_s": null, "schemas": ["", "app"]},
    "looked_to": 0, "late": null, "compared": {"3": "a-1-1"}}"#;
const LATE_JSON: &str = r#"{"number": "b-2-1",
    "suspects": {"rows_since_s": null, "definitions_since_s": 9, "schemas": []}}"#;

fn setting(name: &str, value: &str) -> SharedSettings {
    [(name.to_owned(), value.to_owned())].into()
}

fn history() -> SettingsHistory {
    let change = |at_us: u64, name: &str, was: Option<&str>, value: &str, executed: &str| {
        GlobalVariableChange {
            at_us,
            name: name.to_owned(),
            was: was.map(str::to_owned),
            value: value.to_owned(),
            executed: executed.to_owned(),
        }
    };
    SettingsHistory {
        now: setting("sql_mode", "ANSI"),
        changes: vec![
            change(1, "sql_mode", Some(""), "ANSI", "u:1-5"),
            change(2, "TZ", None, "UTC", ""),
        ],
        statements: vec![StatementSessionVariables {
            at_us: 3,
            gtid: "u:7".to_owned(),
            settings: setting("default_week_format", "1"),
        }],
    }
}

/// Returns a state that a released node can have too. Its zeros and empty strings must stay distinct
/// from missing values.
fn state() -> ReportedState {
    ReportedState {
        history: Some(Arc::new(history())),
        marks: None,
        checks: Some(ConsistencyChecksSnapshot {
            open: PossiblyDivergedTables {
                rows_since_s: Some(0),
                definitions_since_s: None,
                schemas: [String::new(), "app".to_owned()].into(),
                ..PossiblyDivergedTables::default()
            },
            looked_to: Some(0),
            compared: [(3, "a-1-1".to_owned())].into(),
            ..ConsistencyChecksSnapshot::default()
        }),
        late: Some(TablesToVerifyAfterCatchUp {
            number: "b-2-1".to_owned(),
            suspects: PossiblyDivergedTables {
                definitions_since_s: Some(9),
                ..PossiblyDivergedTables::default()
            },
        }),
    }
}

fn checkpoint() -> ConsistencyCheckCheckpoint {
    let name = |table: &str| TableName {
        schema: "app".to_owned(),
        table: table.to_owned(),
    };
    ConsistencyCheckCheckpoint {
        pass_started_ms: 20,
        last_complete_ms: 10,
        unlogged: PossiblyDivergedTables {
            tables: ["app.t".to_owned()].into(),
            catalog: true,
            ..PossiblyDivergedTables::default()
        },
        position: Some(ConsistencyCheckCursor {
            table: name("orders"),
            after: vec!["37".to_owned(), String::new()],
            is_table_in_doubt: true,
            is_incomplete: false,
        }),
    }
}

/// Returns a reply without the typed fields, as a released node sends it.
fn reply(settings: &[(&str, &str)], computed_late: &str) -> NodeStatusReply {
    let entry = |&(name, value): &(&str, &str)| Fact {
        name: name.to_owned(),
        value: value.to_owned(),
    };
    NodeStatusReply {
        node: Some(Node {
            settings: settings.iter().map(entry).collect(),
            computed_late: computed_late.to_owned(),
            ..Node::default()
        }),
        ..NodeStatusReply::default()
    }
}

fn settings_of(reply: &NodeStatusReply) -> SharedSettings {
    let entries = reply.node.clone().unwrap().settings.into_iter();
    entries.map(|entry| (entry.name, entry.value)).collect()
}

fn parse(json: &str) -> Value {
    serde_json::from_str(json).unwrap()
}

#[test]
fn typed_fields_round_trip_and_take_precedence() {
    let mut full = state();
    full.checks.as_mut().unwrap().checkpoint = checkpoint();
    let empty = ReportedState {
        history: Some(Arc::default()),
        checks: Some(ConsistencyChecksSnapshot::default()),
        late: Some(TablesToVerifyAfterCatchUp::default()),
        marks: Some(DataMarks::default()),
    };
    let other_documents = [
        (HISTORY_KEY, r#"{"now": {"TZ": "CET"}, "changes": []}"#),
        (CHECKS_KEY, r#"{"looked_to": 99}"#),
    ];
    for state in [full, empty] {
        let mut sent = reply(&[("sql_mode", "ANSI")], "");
        state.clone().write_to(&mut sent);
        sent.node = reply(&other_documents, r#"{"number": "other"}"#).node;
        let mut received: NodeStatusReply = decode_message(encode_message(&sent)).unwrap();
        assert_eq!(ReportedState::take_from(&mut received), state);
        assert_eq!(settings_of(&received), SharedSettings::new());
    }
}

#[test]
fn reads_status_of_released_node() {
    let settings = [
        (HISTORY_KEY, HISTORY_JSON),
        ("sql_mode", "ANSI"),
        (CHECKS_KEY, CHECKS_JSON),
    ];
    let mut received = reply(&settings, LATE_JSON);
    assert_eq!(ReportedState::take_from(&mut received), state());
    assert_eq!(received, reply(&[("sql_mode", "ANSI")], LATE_JSON));
}

#[test]
fn writes_status_for_released_node() {
    let mut sent = reply(&[("sql_mode", "ANSI")], "");
    state().write_to(&mut sent);
    let mut settings = settings_of(&sent);
    assert_eq!(parse(&settings[HISTORY_KEY]), parse(HISTORY_JSON));
    let mut checks = parse(&settings[CHECKS_KEY]);
    // Released nodes have no background check, and skip unknown fields.
    checks.as_object_mut().unwrap().remove("checkpoint");
    assert_eq!(checks, parse(CHECKS_JSON));
    let late = encode_late_values(state().late.as_ref());
    assert_eq!(parse(&late), parse(LATE_JSON));
    assert_eq!(encode_late_values(None), "");
    // Released nodes adopt only the entries that are shared settings.
    settings.retain(|name, _| is_shared_setting(name));
    assert_eq!(settings, setting("sql_mode", "ANSI"));
}

#[test]
fn missing_or_malformed_documents_are_ignored() {
    let malformed = [(HISTORY_KEY, "{"), (CHECKS_KEY, r#"{"looked_to": "x"}"#)];
    let replies = [
        NodeStatusReply::default(),
        reply(&[("sql_mode", "ANSI")], ""),
        reply(&malformed, "text"),
    ];
    for mut received in replies {
        let state = ReportedState::take_from(&mut received);
        assert_eq!(state, ReportedState::default());
    }
}

#[test]
fn node_without_settings_reports_only_late_values() {
    let mut sent = reply(&[], "");
    state().write_to(&mut sent);
    assert_eq!(settings_of(&sent), SharedSettings::new());
    let expected = ReportedState {
        late: state().late,
        ..ReportedState::default()
    };
    assert_eq!(ReportedState::take_from(&mut sent), expected);
}

#[test]
fn request_carries_history_for_current_and_released_nodes() {
    let defaults = setting("div_precision_increment", "4");
    let mut sent = execute_with_request(&defaults, &history(), Some(gtid(6)));
    assert_eq!(sent.after, gtid(6).to_string());
    let legacy = sent.settings.remove(HISTORY_KEY).unwrap();
    assert_eq!(parse(&legacy), parse(HISTORY_JSON));
    let mut received: ExecuteWithRequest = decode_message(encode_message(&sent)).unwrap();
    assert_eq!(take_history(&mut received), Some(history()));
    let settings: SharedSettings = received.settings.into_iter().collect();
    assert_eq!(settings, defaults);
}

#[test]
fn reads_request_of_released_primary() {
    let mut received = ExecuteWithRequest {
        settings: setting(HISTORY_KEY, HISTORY_JSON).into_iter().collect(),
        ..ExecuteWithRequest::default()
    };
    assert_eq!(take_history(&mut received), Some(history()));
    assert_eq!(received, ExecuteWithRequest::default());
    assert_eq!(take_history(&mut received), None);
}
