//! Restores the passwords of the node's own MySQL accounts if they were changed, for example by a
//! rotation of all passwords.
//!
//! Open sessions survive such a change, so it would go unnoticed until the next failover, when no
//! node could log in to its mysqld.

use std::time::Duration;

use quorate_mysqld::{
    CAPTURE_USER, CLONE_USER, CONTROL_USER, FEED_USER, Host, InternalAccountPasswords,
};
use quorate_net::Net;
use quorate_role::MysqldLifecycleState;
use quorate_types::error_chain;

use crate::core::context::NodeContext;
use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::core::server::ManagedServer;
use crate::core::server::connector::{ServerAccessError, with_timeout};

/// The timeout for restoring the passwords. Each statement waits for a quorum.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(10);

/// The MySQL error code for "Aborted connection", caused by a failing `init_connect`, which
/// accounts created by an older release still run. For the feed account that is expected, because
/// feed consumers are ordinary clients.
const INIT_CONNECT_FAILED: u16 = 1184;

/// Checks the accounts on the primary, from which all servers replicate them, and restores them if
/// needed.
#[derive(Default)]
pub(super) struct NodeAccountCheck {
    /// Whether a failure to restore the accounts was logged since they last worked.
    is_logged: bool,
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for NodeAccountCheck {
    const NAME: &'static str = "node accounts";
    const INTERVAL: Duration = Duration::from_secs(5);

    fn runs_in(phase: &MysqldLifecycleState) -> bool {
        matches!(phase, MysqldLifecycleState::Primary { .. })
    }

    async fn run(&mut self, run: CheckRun<'_, N, H>) -> CheckResult {
        if run.server.ready_process().is_none() {
            return Ok(());
        }
        let Some(user) = find_refused_account(run.context, run.server).await else {
            self.is_logged = false;
            let convert = convert_hashes(run.context, run.server);
            return with_timeout("converting the password hashes", RESTORE_TIMEOUT, convert).await;
        };
        let restore = restore(run.context, run.server);
        match with_timeout("restoring the passwords", RESTORE_TIMEOUT, restore).await {
            Ok(()) => tracing::warn!(
                user,
                "mysqld refused one of the node's accounts; restored the passwords of all of them"
            ),
            Err(error) if self.is_logged => return Err(error),
            Err(error) => {
                tracing::error!(
                    user,
                    error = error_chain(&error),
                    "failed to restore a node account that mysqld refuses, so the next failover or \
                     switchover will restart the servers; use ALTER USER to set the password from \
                     the node's secrets file"
                );
                self.is_logged = true;
            }
        }
        Ok(())
    }
}

/// Returns the first of the node's accounts whose login mysqld refuses.
pub(super) async fn find_refused_account<N: Net, H: Host>(
    context: &NodeContext,
    server: &ManagedServer<N, H>,
) -> Option<&'static str> {
    let secrets = &context.secrets;
    let accounts = [
        (CONTROL_USER, &secrets.control),
        (CAPTURE_USER, &secrets.capture),
        (CLONE_USER, &secrets.clone),
        (FEED_USER, &secrets.feed),
    ];
    for (user, password) in accounts {
        let login = server
            .connector
            .open_session(&server.net, user, password)
            .await;
        if let Err(ServerAccessError::Control(error)) = login
            && (error.is_login_refused()
                || error.server_code() == Some(INIT_CONNECT_FAILED) && user != FEED_USER)
        {
            return Some(user);
        }
    }
    None
}

/// Hashes the accounts' passwords again if the server's format has changed. Once the server enforces that format, it
/// would refuse them.
async fn convert_hashes<N: Net, H: Host>(
    context: &NodeContext,
    server: &ManagedServer<N, H>,
) -> Result<(), ServerAccessError> {
    let mut session = server.session().await?;
    let variable = |name: &str| server.variables.get(name);
    // A cluster that follows a source writes nothing itself.
    if !server.writability.has_other_writer()
        && session.has_outdated_hash_format(variable).await?
        // During a rotation, this node's passwords may be the secondary ones.
        && session.has_current_passwords(&(&context.secrets).into()).await?
    {
        restore(context, server).await?;
        tracing::info!("stored the passwords of the node's accounts in the server's hash format");
    }
    Ok(())
}

/// Restores the accounts as `root`, which has no password on the socket of a server that Quorate
/// initialized.
async fn restore<N: Net, H: Host>(
    context: &NodeContext,
    server: &ManagedServer<N, H>,
) -> Result<(), ServerAccessError> {
    let mut root = server.connector.root_session(&server.net).await?;
    Ok(InternalAccountPasswords::from(&context.secrets)
        .restore(&mut root)
        .await?)
}
