//! Decides whether a statement that a lost server was running may be sent to another server.
//!
//! If the server died, the statement may be the cause, and would crash the next server too. So a
//! statement is retried only if its server is known to have outlived it, as after a switchover, a
//! lost lease or too much replication lag.

use crate::session::state::SessionState;
use crate::sql::analysis::SessionStateEffect;

/// Returns the payload of the command in flight, if it is of a kind that can run again without the
/// client noticing.
pub(super) fn retryable_command(state: &SessionState) -> Option<&[u8]> {
    let is_retryable = !state.status().in_transaction() && state.command().may_retry();
    state.command().complete().filter(|_| is_retryable)
}

/// Returns whether the command in flight is retried even if its server died.
///
/// Connection pools do not expect `SET autocommit=0` to fail. A setting that calls a function is
/// not retried, because it may have crashed the server.
pub(super) fn is_plain_setting(state: &SessionState) -> bool {
    let command = state.command();
    matches!(command.info().effect, SessionStateEffect::Setting(_))
        && command
            .complete()
            .is_some_and(|payload| !payload.contains(&b'('))
}
