//! The sidecar's accounts, whose passwords somebody may change with those of all others. Its open sessions go on
//! then, and at the next change of the primary no server lets its sidecar in.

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
/// Each statement waits for a majority.
const RESTORE_MAX: Duration = Duration::from_secs(10);

/// "Access denied", "Account is locked", "Your password has expired".
pub(crate) const REFUSED: &[u16] = &[1045, 3118, 1862];
/// "Aborted connection", by an `init_connect` that accounts of an earlier version run. Consumers of the feed are
/// clients like others.
const INIT_CONNECT: u16 = 1184;

/// Looks on the primary, whose accounts all servers have. Runs for as long as the node does.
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
                "mysqld refused an account of this node: all of them have their passwords again"
            ),
            _ if is_said => {}
            failed => {
                let error = match failed {
                    Ok(Err(error)) => chain(&error),
                    _ => format!("no answer in {RESTORE_MAX:?}"),
                };
                tracing::error!(
                    user,
                    error,
                    "mysqld refuses an account of this node, and the next change of the primary will restart the \
                     servers: give it the password of the node's secrets file (ALTER USER)"
                );
                is_said = true;
            }
        }
    }
}

/// An account that the server does not let in.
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

/// Logs in as `root`, who has no password on the socket of a server that was made here.
async fn restore<N: Net, H: Host>(
    context: &Context,
    server: &Server<N, H>,
) -> Result<(), ServerError> {
    let mut root = server.logins.root(&server.net).await?;
    Ok(Accounts::from(&context.secrets).restore(&mut root).await?)
}
