//! Gives a backend session the settings of the client's session: first the values that it inherited
//! from its server, and then the commands with which the client changed them.

use super::error::LoginFailure;
use super::server::BackendSession;
use super::state::{SessionState, SettingsSnapshot};
use crate::packets::protocol::COM_RESET_CONNECTION;

/// How often differing variables are set. One assignment can change another variable.
const RESTORE_ROUNDS: usize = 2;

/// The session on which settings are replayed.
#[derive(Clone, Copy)]
pub(super) enum ReplayTarget {
    /// A session that has just logged in. `may_write` is whether it serves a port for writes.
    New { may_write: bool },
    /// A replica session that has the client's earlier settings.
    Replica,
}

/// Executes `commands`, which come from the session's replay log.
pub(super) async fn replay_settings(
    server: &mut BackendSession,
    state: &SessionState,
    commands: &[Vec<u8>],
    target: ReplayTarget,
) -> Result<(), LoginFailure> {
    // Only the first command can be a reset, which makes the session inherit new values.
    let resets = commands.first() == Some(&vec![COM_RESET_CONNECTION]);
    let (reset, rest) = commands.split_at(usize::from(resets));
    execute_all(server, reset).await?;
    match target {
        ReplayTarget::New { may_write } => restore_inherited(server, state, may_write).await?,
        ReplayTarget::Replica if resets => restore_inherited(server, state, false).await?,
        ReplayTarget::Replica => {}
    }
    execute_all(server, rest).await
}

async fn execute_all(
    server: &mut BackendSession,
    commands: &[Vec<u8>],
) -> Result<(), LoginFailure> {
    match commands.is_empty() || server.execute_pipelined(commands).await? {
        true => Ok(()),
        false => Err(LoginFailure::SettingRejected),
    }
}

/// Sets the variables for which this server has given the session other values than the original
/// one. Fails if a value still differs afterwards, as it does if the account may not set it.
async fn restore_inherited(
    server: &mut BackendSession,
    state: &SessionState,
    may_write: bool,
) -> Result<(), LoginFailure> {
    let Some(original) = state.inherited.snapshot() else {
        return Ok(());
    };
    let (query, mut rounds) = (SettingsSnapshot::full_query(), 0);
    loop {
        let row = server.query_row(&query).await?.ok();
        let current = row.and_then(SettingsSnapshot::parse);
        let current = current.ok_or(LoginFailure::SettingRejected)?;
        let differences = original.differences(&current, may_write);
        let required = differences.iter().find(|one| one.is_required);
        match required {
            Some(one) if rounds == RESTORE_ROUNDS => {
                return Err(LoginFailure::SettingDiffers(one.name));
            }
            None if differences.is_empty() || rounds > 0 => return Ok(()),
            _ => {}
        }
        let commands: Vec<_> = differences
            .iter()
            .map(|one| state.status.query_payload(&one.sql))
            .collect();
        // The next query shows which assignments were rejected.
        server.execute_pipelined(&commands).await?;
        // Between release series, `optimizer_switch` differs even after it was set.
        if required.is_none() {
            return Ok(());
        }
        rounds += 1;
    }
}
