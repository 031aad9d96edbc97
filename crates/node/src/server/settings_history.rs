//! Records the history of the primary's MySQL settings, which backups and archives include.
//!
//! Every node stores a copy, so the next primary can continue the history.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;

use quorate_consensus::write_aside;
use quorate_mysqld::{ControlError, Session, SettingsHistory, SharedSettings, ZONE, is_kept};
use quorate_types::Gtid;

use crate::context::Context;
use crate::findings::Latest;

/// The key under which the primary publishes the history in the settings map. No MySQL variable has
/// this name. Other nodes and older releases look it up, so it must not change.
pub(crate) const TOLD_AS: &str = "settings over time";
const FILE: &str = "settings_history.json";

/// Loads the history that the previous run of this node saved.
pub(super) fn load(context: &Context) {
    let path = context.config.dir.join(FILE);
    let history = match std::fs::read(&path) {
        Ok(bytes) => serde_json::from_slice::<SettingsHistory>(&bytes).map_err(Into::into),
        Err(error) if error.kind() == ErrorKind::NotFound => return,
        Err(error) => Err(error),
    };
    match history {
        Ok(history) => drop(context.latest.settings_history.send_replace(history.into())),
        Err(error) => tracing::warn!(%error, path = %path.display(), "failed to read the settings history; ignoring the file"),
    }
}

/// Returns the cluster's settings history. If the primary has published none, the current settings
/// are taken from `variables`, the global variables of this node's server.
pub(crate) fn of_cluster(
    context: &Context,
    variables: &BTreeMap<String, String>,
) -> SettingsHistory {
    let known = context.latest.settings_history.borrow();
    let mut history = SettingsHistory::clone(&known);
    if history.now.is_empty() {
        let mut now = variables.clone();
        now.retain(|name, _| is_kept(name));
        // A replica overrides some settings, so prefer the cluster's values.
        now.extend((**context.latest.settings.borrow()).clone());
        history.now = now;
    }
    history
}

/// Records any changes in the global `variables` of the primary's mysqld.
pub(super) async fn note(
    context: &Arc<Context>,
    session: &mut Session,
    variables: &BTreeMap<String, String>,
    zone: Option<&String>,
) -> Result<(), ControlError> {
    let mut now: SharedSettings = variables.clone();
    now.retain(|name, _| is_kept(name));
    now.extend(zone.map(|zone| (ZONE.to_owned(), zone.clone())));
    let known = context.latest.settings_history.borrow().clone();
    if known.now == now {
        return Ok(());
    }
    let mut history = SettingsHistory::clone(&known);
    let seen_us = context.clock.wall_ms() * 1000;
    let is_first = known.now.is_empty();
    let times = match known.changed(&now).next() {
        Some(_) if !is_first => session.times_of_settings().await?,
        _ => BTreeMap::new(),
    };
    let executed = session.gtid_executed().await?;
    history.note(now, &executed, |name| {
        times.get(name).copied().unwrap_or(seen_us)
    });
    take(context, history);
    Ok(())
}

/// Records that the primary executed `statement` with `settings`, while a new session would have
/// `usual`. Returns the updated history as an entry for the settings map. The other nodes must
/// receive it before the statement can be accepted.
pub(super) fn note_statement(
    context: &Arc<Context>,
    statement: Gtid,
    settings: &SharedSettings,
    usual: &SharedSettings,
) -> (String, String) {
    let at_us = context.clock.wall_ms() * 1000;
    let mut history = SettingsHistory::clone(&context.latest.settings_history.borrow());
    history.note_statement((statement, at_us), settings.clone(), usual);
    let told = serde_json::to_string(&history).expect("the settings history is serializable as JSON");
    take(context, history);
    (TOLD_AS.to_owned(), told)
}

/// Adopts the history in the settings map from the primary. A primary of an older release sends
/// none.
pub(super) fn hear(context: &Arc<Context>, told: &SharedSettings) {
    let told = told.get(TOLD_AS).map(|told| serde_json::from_str(told));
    if let Some(Ok(history)) = told {
        take(context, history);
    }
}

/// Publishes `history`, and saves it to disk if it changed.
fn take(context: &Arc<Context>, mut history: SettingsHistory) {
    let known = &context.latest.settings_history;
    let is_new = known.send_if_modified(|known| {
        // The incoming history may be older than a statement that was already recorded, so keep
        // those statements.
        history.add_statements(known.statements.iter().cloned());
        let is_new = **known != history;
        *known = Arc::new(history);
        is_new
    });
    if !is_new {
        return;
    }
    let context = context.clone();
    write_aside(move || {
        let newest = |latest: &Latest| SettingsHistory::clone(&latest.settings_history.borrow());
        context.keep(FILE, "settings history", newest);
    });
}
