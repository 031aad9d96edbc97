//! Preparatory steps: queries that the proxy runs on the server before it sends a client's command.

use std::io;

use tokio::time::timeout;

use super::auto_increment::{AutoIncrementInfo, set_insert_id};
use super::error::{Interrupt, MigrationError};
use super::relay::SessionRelay;
use super::route::PreStep;
use super::server::BackendSession;
use super::state::{SessionState, UnreadVariables};
use crate::packets::frames::LOGIN_STEP_TIMEOUT;
use crate::packets::internal_query::send_command;
use crate::packets::protocol::COM_PING;
use crate::sql::autocommit::AutoIncrementValue;

const ENABLE_TRACKING: &str =
    "SET SESSION session_track_gtids = OWN_GTID, SESSION session_track_state_change = ON";
/// Variant of the tracking statement for an open transaction, in which `session_track_gtids` cannot
/// be set and so cannot have changed.
const ENABLE_TRACKING_IN_TXN: &str = "SET SESSION session_track_state_change = ON";

pub(super) async fn run(step: PreStep, relay: &mut SessionRelay<'_>) -> Result<(), Interrupt> {
    let (server, state) = (&mut relay.server, relay.tracker.state_mut());
    match step {
        PreStep::RefreshState => {
            let response = send_command(server.io(), &[COM_PING]).await?;
            state.on_refreshed(&response);
        }
        PreStep::EnableTracking => {
            let sql = match state.status().in_transaction() {
                true => ENABLE_TRACKING_IN_TXN,
                false => ENABLE_TRACKING,
            };
            let is_enabled = server.set(sql).await?;
            state.commits_mut().set_tracking(is_enabled);
        }
        PreStep::ReadVariables => read_variables(server, state).await?,
        PreStep::RestoreInsertId => {
            state.found_rows_mut().invalidate();
            let restored = timeout(LOGIN_STEP_TIMEOUT, restore_insert_id(server, state)).await;
            let id = restored.ok().flatten();
            let id = id.ok_or(MigrationError::InsertIdNotRestored)?;
            state.insert_id_mut().set(id);
        }
    }
    Ok(())
}

/// Reads the values that the session's recent statements assigned to user variables.
async fn read_variables(server: &mut BackendSession, state: &mut SessionState) -> io::Result<()> {
    let mut values = Vec::new();
    for name in state.variables().names() {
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
    let mut id = state.insert_id().last_certain();
    for inserted in state.insert_id().candidates() {
        if !inserted.is_same_table(state.settings().context_count()) {
            return None;
        }
        let (schema, table) = (&inserted.insert.table.schema, &inserted.insert.table.name);
        let auto_increment = AutoIncrementInfo::fetch(server, schema.as_deref(), table).await?;
        match auto_increment.classify_value(&inserted.insert) {
            AutoIncrementValue::Generated => {
                id = Some(inserted.id);
                break;
            }
            AutoIncrementValue::Explicit => {}
            AutoIncrementValue::Unknown => return None,
        }
    }
    set_insert_id(server, id?).await?;
    id
}
