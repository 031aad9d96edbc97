//! Stops writes on the primary that bypass its binlog. Such rows would exist only on that server,
//! and be lost at the next failover.
//!
//! They come from sessions with `sql_log_bin=0`, which `mysqldump` sets in a dump of a server with
//! GTIDs, and from replication channels to other servers.

use std::time::Duration;

use quorate_mysqld::{AdminSession, AdminSessionError, Host};
use quorate_net::Net;
use quorate_role::MysqldLifecycleState;
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::server::SERVER_RESPONSE_TIMEOUT;
use crate::server::connector::LOGIN_TIMEOUT;

/// How long the list of accounts that may disable the binlog is cached. Accounts and roles rarely
/// change.
const ACCOUNTS_CACHE_TIME: Duration = Duration::from_secs(10);

/// Kills unlogged sessions and removes foreign replication channels on the primary.
#[derive(Default)]
pub(super) struct UnloggedWriteCheck {
    /// The accounts that may disable the binlog, and the time at which they were listed.
    users: Option<(Vec<String>, Instant)>,
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for UnloggedWriteCheck {
    const NAME: &'static str = "unlogged writes";
    const INTERVAL: Duration = Duration::from_millis(500);
    const TIMEOUT: Option<Duration> = Some(LOGIN_TIMEOUT.saturating_add(SERVER_RESPONSE_TIMEOUT));

    fn runs_in(phase: &MysqldLifecycleState) -> bool {
        matches!(phase, MysqldLifecycleState::Primary { .. })
    }

    fn reset(&mut self) {
        self.users = None;
    }

    async fn run(&mut self, mut run: CheckRun<'_, N, H>) -> CheckResult {
        let (context, server) = (run.context, run.server);
        let session = run.session().await?;
        let follows = server.no_client_writes_epoch.borrow().is_some();
        match self.stop_writes(context, session, follows).await {
            // Without the performance schema, these sessions cannot be detected.
            Err(error) if error.session_is_usable() => Ok(()),
            result => Ok(result?),
        }
    }
}

impl UnloggedWriteCheck {
    async fn stop_writes(
        &mut self,
        context: &NodeContext,
        session: &mut AdminSession,
        follows: bool,
    ) -> Result<(), AdminSessionError> {
        for channel in session.remove_applying_channels(follows).await? {
            let action = format!(
                "stopped and removed {channel}, because its writes would exist on this server \
                 only. To import data from another server, use `quorate follow`"
            );
            report(context, &action);
        }
        let cached = self
            .users
            .take_if(|(_, at)| at.elapsed() < ACCOUNTS_CACHE_TIME);
        let (names, at) = match cached {
            Some(cached) => cached,
            None => (session.users_able_to_skip_binlog().await?, Instant::now()),
        };
        for account in session.kill_unlogged_sessions(&names).await? {
            let action = format!(
                "killed a session of {account} that had sql_log_bin=0, because its writes would \
                 exist on this server only. Load dumps without that line (mysqldump \
                 --set-gtid-purged=OFF)"
            );
            report(context, &action);
        }
        self.users = Some((names, at));
        Ok(())
    }
}

/// Logs `description` as an error, and adds it to the cluster's event history.
fn report(context: &NodeContext, description: &str) {
    tracing::error!(action = %description, "stopped writes that bypass the binlog on the primary");
    context.recent.record(description.to_owned());
}
