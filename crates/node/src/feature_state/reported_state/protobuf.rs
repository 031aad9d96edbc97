//! Conversions between the reported state and its protobuf messages. They are not in `quorate_wire`,
//! because that crate is in a lower layer than these types.

use quorate_mysqld::{
    GlobalVariableChange, PossiblyDivergedTables, SettingsHistory, SharedSettings,
    StatementSessionVariables, TableName,
};
use quorate_wire::v1;

use crate::core::shared_state::pending_checks::{
    ConsistencyCheckCheckpoint, ConsistencyCheckCursor, ConsistencyChecksSnapshot,
    TablesToVerifyAfterCatchUp,
};

pub(super) fn encode_history(history: &SettingsHistory) -> v1::SettingsHistory {
    let change = |change: GlobalVariableChange| v1::SettingChange {
        at_us: change.at_us,
        name: change.name,
        previous_value: change.was,
        value: change.value,
        gtid_executed: change.executed,
    };
    let statement = |statement: StatementSessionVariables| v1::StatementSettings {
        at_us: statement.at_us,
        gtid: statement.gtid,
        settings: encode_settings(statement.settings),
    };
    v1::SettingsHistory {
        current: encode_settings(history.now.clone()),
        changes: history.changes.iter().cloned().map(change).collect(),
        statements: history.statements.iter().cloned().map(statement).collect(),
    }
}

pub(super) fn decode_history(history: v1::SettingsHistory) -> SettingsHistory {
    let change = |change: v1::SettingChange| GlobalVariableChange {
        at_us: change.at_us,
        name: change.name,
        was: change.previous_value,
        value: change.value,
        executed: change.gtid_executed,
    };
    let statement = |statement: v1::StatementSettings| StatementSessionVariables {
        at_us: statement.at_us,
        gtid: statement.gtid,
        settings: decode_settings(statement.settings),
    };
    SettingsHistory {
        now: decode_settings(history.current),
        changes: history.changes.into_iter().map(change).collect(),
        statements: history.statements.into_iter().map(statement).collect(),
    }
}

fn encode_settings(settings: SharedSettings) -> Vec<v1::Setting> {
    let setting = |(name, value)| v1::Setting { name, value };
    settings.into_iter().map(setting).collect()
}

fn decode_settings(settings: Vec<v1::Setting>) -> SharedSettings {
    let entry = |setting: v1::Setting| (setting.name, setting.value);
    settings.into_iter().map(entry).collect()
}

/// Omits the late values. They concern only the sender's own server, and have their own field.
pub(super) fn encode_checks(checks: ConsistencyChecksSnapshot) -> v1::PendingChecks {
    let entry = |(node, id)| v1::ComparedLateValues { node, id };
    v1::PendingChecks {
        unresolved: Some(encode_suspects(checks.open)),
        scanned_to_index: checks.looked_to,
        compared: checks.compared.into_iter().map(entry).collect(),
        background: Some(encode_checkpoint(checks.checkpoint)),
    }
}

pub(super) fn decode_checks(checks: v1::PendingChecks) -> ConsistencyChecksSnapshot {
    let entry = |late: v1::ComparedLateValues| (late.node, late.id);
    ConsistencyChecksSnapshot {
        open: decode_suspects(checks.unresolved.unwrap_or_default()),
        looked_to: checks.scanned_to_index,
        late: None,
        compared: checks.compared.into_iter().map(entry).collect(),
        checkpoint: decode_checkpoint(checks.background.unwrap_or_default()),
    }
}

pub(super) fn encode_late_values(late: TablesToVerifyAfterCatchUp) -> v1::LateValues {
    v1::LateValues {
        id: late.number,
        tables: Some(encode_suspects(late.suspects)),
    }
}

pub(super) fn decode_late_values(late: v1::LateValues) -> TablesToVerifyAfterCatchUp {
    TablesToVerifyAfterCatchUp {
        number: late.id,
        suspects: decode_suspects(late.tables.unwrap_or_default()),
    }
}

fn encode_suspects(suspects: PossiblyDivergedTables) -> v1::SuspectTables {
    v1::SuspectTables {
        rows_since_s: suspects.rows_since_s,
        definitions_since_s: suspects.definitions_since_s,
        schemas: suspects.schemas.into_iter().collect(),
        tables: suspects.tables.into_iter().collect(),
        catalog: suspects.catalog,
    }
}

fn decode_suspects(suspects: v1::SuspectTables) -> PossiblyDivergedTables {
    PossiblyDivergedTables {
        rows_since_s: suspects.rows_since_s,
        definitions_since_s: suspects.definitions_since_s,
        schemas: suspects.schemas.into_iter().collect(),
        tables: suspects.tables.into_iter().collect(),
        catalog: suspects.catalog,
    }
}

fn encode_checkpoint(checkpoint: ConsistencyCheckCheckpoint) -> v1::BackgroundCheck {
    let position = |cursor: ConsistencyCheckCursor| v1::CheckCursor {
        schema: cursor.table.schema,
        table: cursor.table.table,
        after: cursor.after,
        is_table_in_doubt: cursor.is_table_in_doubt,
        is_incomplete: cursor.is_incomplete,
    };
    v1::BackgroundCheck {
        pass_started_ms: checkpoint.pass_started_ms,
        last_complete_ms: checkpoint.last_complete_ms,
        position: checkpoint.position.map(position),
        unlogged: Some(encode_suspects(checkpoint.unlogged)),
        ..v1::BackgroundCheck::default()
    }
}

fn decode_checkpoint(check: v1::BackgroundCheck) -> ConsistencyCheckCheckpoint {
    let position = |cursor: v1::CheckCursor| ConsistencyCheckCursor {
        table: TableName::new(&cursor.schema, &cursor.table),
        after: cursor.after,
        is_table_in_doubt: cursor.is_table_in_doubt,
        is_incomplete: cursor.is_incomplete,
    };
    ConsistencyCheckCheckpoint {
        pass_started_ms: check.pass_started_ms,
        last_complete_ms: check.last_complete_ms,
        position: check.position.map(position),
        unlogged: decode_suspects(check.unlogged.unwrap_or_default()),
    }
}
