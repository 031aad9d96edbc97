//! Stops writes on the primary that bypass its binlog. Such rows would exist only on that server,
//! and be lost at the next failover.
//!
//! They come from sessions with `sql_log_bin=0`, which `mysqldump` sets in a dump of a server with
//! GTIDs, and from replication channels to other servers. The ports refuse such sessions themselves
//! where they can read their commands, so this check is for the other ways to the server.

use std::time::Duration;

use quorate_mysqld::{AdminSession, AdminSessionError, Host};
use quorate_net::Net;
use quorate_role::MysqldLifecycleState;
use quorate_types::{GtidSet, error_chain};
use tokio::time::Instant;

use crate::core::context::NodeContext;
use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::core::server::SERVER_RESPONSE_TIMEOUT;
use crate::core::server::connector::LOGIN_TIMEOUT;

/// How long the list of accounts that may disable the binlog is cached. Accounts and roles rarely
/// change.
const ACCOUNTS_CACHE_TIME: Duration = Duration::from_secs(10);

/// Kills unlogged sessions and removes foreign replication channels on the primary.
#[derive(Default)]
pub(super) struct UnloggedWriteCheck {
    /// The accounts that may disable the binlog, and the time at which they were listed.
    users: Option<(Vec<String>, Instant)>,
    /// The server's `gtid_executed` in the last run.
    executed: Option<GtidSet>,
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for UnloggedWriteCheck {
    const NAME: &'static str = "unlogged writes";
    const INTERVAL: Duration = Duration::from_millis(500);
    const TIMEOUT: Option<Duration> = Some(LOGIN_TIMEOUT.saturating_add(SERVER_RESPONSE_TIMEOUT));

    fn runs_in(phase: &MysqldLifecycleState) -> bool {
        matches!(phase, MysqldLifecycleState::Primary { .. })
    }

    fn reset(&mut self) {
        *self = Self::default();
    }

    async fn run(&mut self, mut run: CheckRun<'_, N, H>) -> CheckResult {
        let (context, server) = (run.context, run.server);
        let session = run.session().await?;
        let follows = server.writability.has_other_writer();
        let obstacle = match self.check(context, session, follows).await {
            Ok(true) => None,
            Ok(false) => Some("performance_schema is off".to_owned()),
            Err(error) if error.session_is_usable() => Some(error_chain(&error)),
            Err(error) => return Err(error.into()),
        };
        let report = &context.shared.unlogged_writes;
        report.send_modify(|report| report.obstacle = obstacle);
        Ok(())
    }
}

impl UnloggedWriteCheck {
    /// Returns whether the server can show the sessions that have turned `sql_log_bin` off.
    async fn check(
        &mut self,
        context: &NodeContext,
        session: &mut AdminSession,
        follows: bool,
    ) -> Result<bool, AdminSessionError> {
        self.stop_writes(context, session, follows).await?;
        self.check_gtid_purged(context, session).await?;
        session.has_performance_schema().await
    }

    /// Reports GTIDs that were added with `SET GLOBAL gtid_purged`. Purging a binlog file adds only
    /// those that were executed before.
    async fn check_gtid_purged(
        &mut self,
        context: &NodeContext,
        session: &mut AdminSession,
    ) -> Result<(), AdminSessionError> {
        // In this order, a GTID that is added between the queries is found by the next run.
        let executed = session.gtid_executed().await?;
        let purged = session.gtid_purged().await?;
        let Some(before) = self.executed.replace(executed) else {
            return Ok(());
        };
        let added = purged.difference(&before).difference(&context.accepted());
        if !added.is_empty() {
            tracing::error!(gtids = %added, "gtid_purged was changed on the primary");
            let finding = format!(
                "{} GTIDs that the cluster does not have were added to gtid_purged, so this server \
                 will be cloned once it is a replica. Load dumps with `quorate load`",
                added.count()
            );
            publish(context, finding);
        }
        Ok(())
    }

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
                "killed a session of {account} that had sql_log_bin=0. Anything that it wrote exists \
                 on this server only: run `quorate verify`, and load dumps with `quorate load`"
            );
            report(context, &action);
        }
        self.users = Some((names, at));
        Ok(())
    }
}

/// Logs an intervention as an error, and publishes it.
fn report(context: &NodeContext, description: &str) {
    tracing::error!(action = %description, "stopped writes that bypass the binlog on the primary");
    publish(context, description.to_owned());
}

/// Adds a finding to the node's status message and to the cluster's event history.
fn publish(context: &NodeContext, finding: String) {
    context.recent.record(finding.clone());
    let report = &context.shared.unlogged_writes;
    report.send_modify(|report| report.found = Some((finding, Instant::now())));
}
