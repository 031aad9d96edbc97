//! Handles a mysqld that temporarily blocks all logins, which is not a failure of the server.
//!
//! For example, an account statement that waits behind a long `ALTER TABLE` blocks every login
//! (protocol 4.12).

use quorate_mysqld::AdminSession;
use tokio::time::timeout;

use crate::core::server::SERVER_RESPONSE_TIMEOUT;

/// Returns a status message that names the statements which block all logins, if there are any.
pub(super) async fn blocked_logins(spare: &mut Option<AdminSession>) -> Option<String> {
    let result = timeout(
        SERVER_RESPONSE_TIMEOUT,
        spare.as_mut()?.describe_blocked_logins(),
    )
    .await;
    if !matches!(result, Ok(Ok(_))) {
        *spare = None;
    }
    result.ok()?.ok()?
}
