//! Tests of the reported state.

use quorate_mysqld::{
    GlobalVariableChange, PossiblyDivergedTables, StatementSessionVariables, TableName,
};
use quorate_wire::v1::{Fact, Node};
use quorate_wire::{decode_message, encode_message};

use quorate_mysqld::SharedSettings;

use super::*;
use crate::core::shared_state::pending_checks::{
    ConsistencyCheckCheckpoint, ConsistencyCheckCursor,
};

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

/// Returns a state whose zeros and empty strings must stay distinct
/// from missing values.
fn state() -> ReportedState {
    ReportedState {
        history: Some(Arc::new(history())),
        marks: None,
        dashboard: None,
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

fn reply(settings: &[(&str, &str)]) -> NodeStatusReply {
    let entry = |&(name, value): &(&str, &str)| Fact {
        name: name.to_owned(),
        value: value.to_owned(),
    };
    NodeStatusReply {
        node: Some(Node {
            settings: settings.iter().map(entry).collect(),
            ..Node::default()
        }),
        ..NodeStatusReply::default()
    }
}

fn settings_of(reply: &NodeStatusReply) -> SharedSettings {
    let entries = reply.node.clone().unwrap().settings.into_iter();
    entries.map(|entry| (entry.name, entry.value)).collect()
}

#[test]
fn state_round_trips_without_its_duplicates() {
    let mut full = state();
    full.checks.as_mut().unwrap().checkpoint = checkpoint();
    let empty = ReportedState {
        history: Some(Arc::default()),
        checks: Some(ConsistencyChecksSnapshot::default()),
        late: Some(TablesToVerifyAfterCatchUp::default()),
        marks: Some(DataMarks::default()),
        dashboard: Some("https://db1:7014/".to_owned()),
    };
    let other_documents = DUPLICATE_KEYS.map(|key| (key, "{}"));
    for state in [full, empty] {
        let mut sent = reply(&[("sql_mode", "ANSI")]);
        state.clone().write_to(&mut sent);
        sent.node = reply(&other_documents).node;
        let mut received: NodeStatusReply = decode_message(encode_message(&sent)).unwrap();
        assert_eq!(ReportedState::take_from(&mut received), state);
        assert_eq!(settings_of(&received), SharedSettings::new());
    }
}

#[test]
fn node_without_settings_reports_only_late_values() {
    let mut sent = reply(&[]);
    state().write_to(&mut sent);
    assert_eq!(settings_of(&sent), SharedSettings::new());
    let expected = ReportedState {
        late: state().late,
        ..ReportedState::default()
    };
    assert_eq!(ReportedState::take_from(&mut sent), expected);
}
