//! Preparatory steps: queries that the proxy runs on the server before it sends a client's command.

use std::io;

use tokio::time::timeout;

use super::auto_increment::{AutoIncrementInfo, set_insert_id};
use super::error::{Interrupt, LoginFailure, MigrationError};
use super::relay::SessionRelay;
use super::route::PreStep;
use super::server::BackendSession;
use super::state::setting_use::copy_zone_sql;
use super::state::statement_savepoint::{SET_SAVEPOINT, StatementSavepoint, UNDO_STATEMENT};
use super::state::{
    CHECK_BINLOG, CommitMark, ENABLE_TRACKING, FoundRowsSource, SessionState, SettingsSnapshot,
    UnreadVariables, found_rows_query,
};
use crate::packets::frames::LOGIN_STEP_TIMEOUT;
use crate::packets::internal_query::send_command;
use crate::packets::protocol::COM_PING;
use crate::sql::autocommit::AutoIncrementValue;

/// Variant of the tracking statement for an open transaction, in which `session_track_gtids` cannot
/// be set and so cannot have changed.
const ENABLE_TRACKING_IN_TXN: &str = CHECK_BINLOG;
/// The highest value of `FOUND_ROWS()` that is restored after a reset. That takes time in proportion
/// to the value, which a pool would spend again on every reset until the session's next query.
const MAX_FOUND_ROWS_AFTER_RESET: u64 = 1000;

/// Runs a step, unless the server is lost first.
pub(super) async fn run(step: PreStep, relay: &mut SessionRelay<'_>) -> Result<(), Interrupt> {
    let lost = relay.server_lost();
    tokio::select! {
        biased;
        result = run_on_server(step, relay) => result,
        () = lost => {
            relay.server.abandon();
            Err(Interrupt::ServerLost)
        }
    }
}

async fn run_on_server(step: PreStep, relay: &mut SessionRelay<'_>) -> Result<(), Interrupt> {
    let (server, state) = (&mut relay.server, &mut relay.tracker.state);
    match step {
        PreStep::RefreshState => {
            let response = send_command(&mut server.io, &[COM_PING]).await?;
            state.on_refreshed(&response);
        }
        PreStep::EnableTracking => {
            let is_enabled = server.set(tracking_sql(state)).await?;
            on_tracking_set(state, is_enabled);
        }
        PreStep::ChangeMark(is_present) => {
            state.mark = match server.set(&CommitMark::sql(is_present)).await? {
                true if is_present => CommitMark::Present,
                true => CommitMark::Absent,
                false => CommitMark::Rejected,
            };
        }
        PreStep::SetSavepoint => {
            state.savepoint = match server.set(SET_SAVEPOINT).await? {
                true => StatementSavepoint::BeforeNextCommand,
                false => StatementSavepoint::Rejected,
            };
        }
        PreStep::UndoStatement => {
            // This fails if the error has rolled back the whole transaction.
            server.set(UNDO_STATEMENT).await?;
            state.savepoint = StatementSavepoint::Absent;
        }
        PreStep::CopyZone => {
            server.set(&copy_zone_sql()).await?;
            state.setting_use.has_zone_copy = true;
        }
        PreStep::ReadSettings => Box::pin(read_settings(server, state)).await?,
        PreStep::ReadVariables => read_variables(server, state).await?,
        PreStep::RestoreLockTimeout => restore_lock_timeout(relay).await?,
        PreStep::RestoreInsertId => {
            state.found_rows.invalidate();
            let restored = timeout(LOGIN_STEP_TIMEOUT, restore_insert_id(server, state)).await;
            let id = restored.ok().flatten();
            let id = id.ok_or(MigrationError::InsertIdNotRestored)?;
            state.insert_id.set(id);
        }
    }
    Ok(())
}

pub(super) async fn restore_lock_timeout(relay: &mut SessionRelay<'_>) -> Result<(), Interrupt> {
    let Some(seconds) = relay.state_mut().displaced_lock_timeout_s.take() else {
        return Ok(());
    };
    let sql = format!("SET SESSION lock_wait_timeout={seconds}");
    match relay.server.set(&sql).await? {
        true => Ok(()),
        false => Err(MigrationError::Login(LoginFailure::SettingRejected).into()),
    }
}

fn on_tracking_set(state: &mut SessionState, is_enabled: bool) {
    state.commits.set_tracking(is_enabled);
    state.may_bypass_binlog |= !is_enabled;
}

fn tracking_sql(state: &SessionState) -> &'static str {
    match state.commits.needs_tracking() && !state.status.in_transaction() {
        true => ENABLE_TRACKING,
        false => ENABLE_TRACKING_IN_TXN,
    }
}

/// Reads the session's unread settings, and enables tracking in the same round trip.
///
/// Afterwards `FOUND_ROWS()` has its previous value, and the diagnostics are those of a `SET`
/// without warnings. A second round trip is needed only if `FOUND_ROWS()` had an unusual value.
async fn read_settings(server: &mut BackendSession, state: &mut SessionState) -> io::Result<()> {
    let Some(query) = state.inherited.begin_reading() else {
        state.on_settings_read(None);
        return Ok(());
    };
    let usual_count = u64::from(!state.inherited.is_after_login());
    let is_after_reset = state.inherited.is_after_reset();
    let count_query = found_rows_query(usual_count).unwrap_or_default();
    let queries = [query.as_str(), count_query.as_str(), tracking_sql(state)];
    let [row, mut counted, tracked] = server.query_pipelined(queries).await?;
    if state.commits.needs_tracking() {
        on_tracking_set(state, tracked.is_some());
    }
    let snapshot = row.and_then(SettingsSnapshot::parse);
    let count = snapshot.as_ref().map(|snapshot| snapshot.found_rows);
    state.on_settings_read(snapshot);
    if count != Some(usual_count) && state.found_rows == FoundRowsSource::CurrentServer {
        counted = None;
        let count = count.filter(|count| !is_after_reset || *count <= MAX_FOUND_ROWS_AFTER_RESET);
        if let Some(count_query) = count.and_then(found_rows_query) {
            let queries = [count_query.as_str(), ENABLE_TRACKING_IN_TXN];
            let [recounted, _] = server.query_pipelined(queries).await?;
            counted = recounted;
        }
    }
    if counted.is_none() {
        state.found_rows.invalidate();
    }
    Ok(())
}

/// Reads the values that the session's recent statements assigned to user variables.
async fn read_variables(server: &mut BackendSession, state: &mut SessionState) -> io::Result<()> {
    let mut values = Vec::new();
    for name in state.variables.names() {
        let sql = UnreadVariables::value_sql(&name);
        let value = timeout(LOGIN_STEP_TIMEOUT, server.query_value(&sql)).await??;
        values.push((name, value));
    }
    state.set_variable_values(values);
    Ok(())
}

/// Determines which recorded insert last generated an id, and sets that id on the server. Returns
/// `None` if this is uncertain.
async fn restore_insert_id(server: &mut BackendSession, state: &SessionState) -> Option<u64> {
    let mut id = state.insert_id.last_certain();
    for inserted in state.insert_id.candidates() {
        if !inserted.is_same_table(state.settings.context_count()) {
            return None;
        }
        let (schema, table) = (&inserted.insert.table.schema, &inserted.insert.table.name);
        let auto_increment = AutoIncrementInfo::fetch(server, schema.as_deref(), table).await?;
        match auto_increment.classify_value(&inserted.insert) {
            AutoIncrementValue::Generated => {
                id = Some(inserted.id);
                break;
            }
            AutoIncrementValue::Explicit | AutoIncrementValue::Negative => {}
            AutoIncrementValue::Unknown => return None,
        }
    }
    // With `autocommit=0`, reading a table's definition opens a transaction, and fixes its snapshot.
    if state.is_between_manual_transactions() {
        server
            .set("ROLLBACK AND NO CHAIN NO RELEASE")
            .await
            .ok()?
            .then_some(())?;
    }
    set_insert_id(server, id?).await?;
    id
}
