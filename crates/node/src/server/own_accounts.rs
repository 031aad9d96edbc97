//! Restores the passwords of the node's own MySQL accounts if they were changed, for example by a
//! rotation of all passwords.
//!
//! Open sessions survive such a change, so it would go unnoticed until the next failover, when no
//! node could log in to its mysqld.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{Accounts, CAPTURE_USER, CLONE_USER, CONTROL_USER, FEED_USER, Host};
use quorate_net::Net;
use quorate_role::Phase;
use quorate_types::chain;
use tokio::time::timeout;

use crate::context::Context;
use crate::server::Server;
use crate::server::logins::ServerError;

const LOOK: Duration = Duration::from_secs(5);
/// The timeout for restoring the passwords. Each statement waits for a quorum.
const RESTORE_MAX: Duration = Duration::from_secs(10);

/// The MySQL error codes for "Access denied", "Account is locked" and "Your password has expired".
pub(crate) const REFUSED: &[u16] = &[1045, 3118, 1862];
/// The MySQL error code for "Aborted connection", caused by a failing `init_connect`, which
/// accounts created by an older release still run. For the feed account that is expected, because
/// feed consumers are ordinary clients.
const INIT_CONNECT: u16 = 1184;

/// Checks the accounts on the primary, from which all servers replicate them, and restores them if
/// needed. Runs for the lifetime of the node.
pub(crate) async fn keep<N: Net, H: Host>(context: Arc<Context>, server: Arc<Server<N, H>>) {
    let mut is_said = false;
    loop {
        tokio::time::sleep(LOOK).await;
        if !matches!(context.phase(), Phase::Primary { .. }) || server.ready_process().is_none() {
            continue;
        }
        let Some(user) = refused(&context, &server).await else {
            is_said = false;
            continue;
        };
        match timeout(RESTORE_MAX, restore(&context, &server)).await {
            Ok(Ok(())) => tracing::warn!(
                user,
                "mysqld refused one of the node's accounts; restored the passwords of all of them"
            ),
            _ if is_said => {}
            failed => {
                let error = match failed {
                    Ok(Err(error)) => chain(&error),
                    _ => format!("timed out after {RESTORE_MAX:?}"),
                };
                tracing::error!(
                    user,
                    error,
                    "failed to restore a node account that mysqld refuses, so the next failover or \
                     switchover will restart the servers; use ALTER USER to set the password from \
                     the node's secrets file"
                );
                is_said = true;
            }
        }
    }
}

/// Returns the first of the node's accounts whose login mysqld refuses.
pub(crate) async fn refused<N: Net, H: Host>(
    context: &Context,
    server: &Server<N, H>,
) -> Option<&'static str> {
    let secrets = &context.secrets;
    let accounts = [
        (CONTROL_USER, &secrets.control),
        (CAPTURE_USER, &secrets.capture),
        (CLONE_USER, &secrets.clone),
        (FEED_USER, &secrets.feed),
    ];
    for (user, password) in accounts {
        let login = server.logins.session(&server.net, user, password).await;
        if let Err(ServerError::Control(error)) = login
            && let Some(code) = error.server_code()
            && (REFUSED.contains(&code) || code == INIT_CONNECT && user != FEED_USER)
        {
            return Some(user);
        }
    }
    None
}

/// Restores the accounts as `root`, which has no password on the socket of a server that Quorate
/// initialized.
async fn restore<N: Net, H: Host>(
    context: &Context,
    server: &Server<N, H>,
) -> Result<(), ServerError> {
    let mut root = server.logins.root(&server.net).await?;
    Ok(Accounts::from(&context.secrets).restore(&mut root).await?)
}
