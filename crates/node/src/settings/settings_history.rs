//! Records the history of the primary's MySQL settings, which backups and archives include.
//!
//! Every node stores a copy, so the next primary can continue the history.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_mysqld::{
    AdminSession, AdminSessionError, SettingsHistory, SharedSettings, TIME_ZONE_KEY,
    is_recorded_setting,
};
use quorate_types::Gtid;

use crate::core::context::NodeContext;
use crate::core::state_file::StateFile;

static HISTORY_FILE: StateFile<SettingsHistory> = StateFile {
    name: "settings_history.json",
    description: "settings history",
    read_latest: |shared| SettingsHistory::clone(&shared.settings_history.borrow()),
};

/// Loads the history that the previous run of this node saved.
pub(super) fn load(context: &NodeContext) {
    if let Some(history) = HISTORY_FILE.load(context) {
        let current = &context.shared.settings_history;
        current.send_replace(Arc::new(history));
    }
}

/// Returns the cluster's settings history. If the primary has published none, the current settings
/// are taken from the global `variables` and the time `zone` of this node's server.
pub(crate) fn cluster_history(
    context: &NodeContext,
    variables: &BTreeMap<String, String>,
    zone: Option<String>,
) -> SettingsHistory {
    let current = context.shared.settings_history.borrow();
    let mut history = SettingsHistory::clone(&current);
    if history.now.is_empty() {
        let mut values = variables.clone();
        values.retain(|name, _| is_recorded_setting(name));
        values.extend(zone.map(|zone| (TIME_ZONE_KEY.to_owned(), zone)));
        // A replica overrides some settings, so prefer the cluster's values.
        values.extend((**context.shared.settings.borrow()).clone());
        history.now = values;
    }
    history
}

/// Records any changes in the global `variables` of the primary's mysqld.
pub(super) async fn record_changes(
    context: &Arc<NodeContext>,
    session: &mut AdminSession,
    variables: &BTreeMap<String, String>,
    zone: Option<&String>,
) -> Result<(), AdminSessionError> {
    let mut values: SharedSettings = variables.clone();
    values.retain(|name, _| is_recorded_setting(name));
    values.extend(zone.map(|zone| (TIME_ZONE_KEY.to_owned(), zone.clone())));
    let current = context.shared.settings_history.borrow().clone();
    if current.now == values {
        return Ok(());
    }
    let mut history = SettingsHistory::clone(&current);
    let seen_us = context.clock.wall_ms() * 1000;
    let is_first = current.now.is_empty();
    let times = match current.changed(&values).next() {
        Some(_) if !is_first => session.setting_change_times().await?,
        _ => BTreeMap::new(),
    };
    let executed = session.gtid_executed().await?;
    history.record(values, &executed, |name| {
        times.get(name).copied().unwrap_or(seen_us)
    });
    store(context, history);
    Ok(())
}

/// Records that the primary executed `statement` with `settings`, while a new session would have `defaults`.
pub(super) fn record_statement(
    context: &Arc<NodeContext>,
    statement: Gtid,
    settings: &SharedSettings,
    defaults: &SharedSettings,
) {
    update(context, |history, now_us| {
        history.record_statement((statement, now_us), settings.clone(), defaults)
    });
}

/// Records the settings that the log has for `statement`. The primary may fail before it publishes its history.
pub(super) fn record_logged(
    context: &Arc<NodeContext>,
    statement: Gtid,
    settings: &SharedSettings,
) {
    update(context, |history, now_us| {
        history.record_logged((statement, now_us), settings.clone())
    });
}

fn update(context: &Arc<NodeContext>, change: impl FnOnce(&mut SettingsHistory, u64)) {
    let mut history = SettingsHistory::clone(&context.shared.settings_history.borrow());
    change(&mut history, context.clock.wall_ms() * 1000);
    store(context, history);
}

/// Publishes `history`, and saves it to disk if it changed.
pub(crate) fn store(context: &Arc<NodeContext>, mut history: SettingsHistory) {
    let current = &context.shared.settings_history;
    let is_new = current.send_if_modified(|current| {
        // The incoming history may be older than a statement that was already recorded, so keep
        // those statements.
        history.add_statements(current.statements.iter().cloned());
        let is_new = **current != history;
        *current = Arc::new(history);
        is_new
    });
    if is_new {
        HISTORY_FILE.save_in_background(context);
    }
}
