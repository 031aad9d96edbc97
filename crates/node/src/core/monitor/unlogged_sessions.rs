//! Stops writes on the primary that bypass its binlog. Such rows exist only on that server, until
//! a comparison finds them and the replicas are cloned.
//!
//! They come from sessions with `sql_log_bin=0`, which `mysqldump` sets in a dump of a server with
//! GTIDs, and from replication channels to other servers. The ports refuse such sessions themselves
//! where they can read their commands, so this check is for the other ways to the server. It misses no session,
//! however short, because mysqld records the time of the last assignment to the variable.

use std::time::Duration;

use quorate_mysqld::{AdminSession, AdminSessionError, Host};
use quorate_net::Net;
use quorate_role::MysqldLifecycleState;
use quorate_types::{GtidSet, error_chain};
use tokio::sync::Notify;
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
    /// The promotion to which the next fields refer.
    promoted_at_ms: u64,
    /// The last assignment to `sql_log_bin` that was seen, in Unix microseconds.
    assigned_at_us: Option<u64>,
    /// A time at which no session could write without the binlog, in Unix milliseconds.
    clean_at_ms: u64,
    /// Whether the last run found an assignment or killed a session, which may still have committed after that.
    is_settling: bool,
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for UnloggedWriteCheck {
    const NAME: &'static str = "unlogged writes";
    const INTERVAL: Duration = Duration::from_millis(500);
    const TIMEOUT: Option<Duration> = Some(LOGIN_TIMEOUT.saturating_add(SERVER_RESPONSE_TIMEOUT));

    fn runs_in(phase: &MysqldLifecycleState) -> bool {
        matches!(phase, MysqldLifecycleState::Primary { .. })
    }

    fn requests(context: &NodeContext) -> Option<&Notify> {
        Some(&context.shared.unlogged_check_requested)
    }

    fn reset(&mut self) {
        *self = Self::default();
    }

    async fn run(&mut self, mut run: CheckRun<'_, N, H>) -> CheckResult {
        let (context, server) = (run.context, run.server);
        let started = Instant::now();
        let session = run.session().await?;
        let follows = server.writability.has_other_writer();
        let obstacle = match self.check(context, session, follows).await {
            Ok(true) => None,
            Ok(false) => Some("performance_schema is off".to_owned()),
            Err(error) if error.session_is_usable() => Some(error_chain(&error)),
            Err(error) => return Err(error.into()),
        };
        let report = &context.shared.unlogged_writes;
        report
            .send_modify(|report| (report.obstacle, report.checked_at) = (obstacle, Some(started)));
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
        let (report, now_ms) = (&context.shared.unlogged_writes, context.clock.wall_ms());
        let promoted_at_ms = report.borrow().promoted_at_ms;
        if std::mem::replace(&mut self.promoted_at_ms, promoted_at_ms) != promoted_at_ms {
            (self.assigned_at_us, self.clean_at_ms) = (None, promoted_at_ms);
        }
        let assignment = session.last_sql_log_bin_assignment().await?;
        let assigned_at_us = assignment.as_ref().map(|assignment| assignment.at_us);
        let new = assignment.filter(|assignment| match self.assigned_at_us {
            Some(seen_us) => assignment.at_us != seen_us,
            None => assignment.at_us / 1000 >= promoted_at_ms,
        });
        if let Some(assignment) = &new {
            report.send_modify(|report| report.assigned_by = Some(assignment.account.clone()));
            self.request_comparison(context);
        }
        // A stored program lets any account assign the variable.
        let active_s = new
            .is_some()
            .then(|| now_ms.saturating_sub(self.clean_at_ms) / 1000 + 1);
        let has_stopped = self
            .stop_writes(context, session, follows, active_s)
            .await?;
        self.assigned_at_us = assigned_at_us;
        let was_settling = std::mem::replace(&mut self.is_settling, new.is_some() || has_stopped);
        if was_settling || has_stopped {
            self.request_comparison(context);
        }
        self.check_gtid_purged(context, session).await?;
        let lists_sessions = session.has_performance_schema().await?;
        if lists_sessions && !self.is_settling {
            self.clean_at_ms = now_ms;
        }
        Ok(lists_sessions)
    }

    /// Has the tables compared that were written since the last time at which all sessions were logged.
    fn request_comparison(&self, context: &NodeContext) {
        // InnoDB's times have whole seconds, and lag slightly.
        let since_s = (self.clean_at_ms / 1000).saturating_sub(1);
        context.shared.pending_checks.send_modify(|pending| {
            let earlier = pending.unlogged_since_s.unwrap_or(since_s);
            pending.unlogged_since_s = Some(earlier.min(since_s));
        });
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
                "{} GTIDs that the cluster does not have were added to gtid_purged, which costs this \
                 server one clone when it stops being the primary. Load dumps with `quorate load`",
                added.count()
            );
            publish(context, finding);
        }
        Ok(())
    }

    /// Returns whether anything was stopped. See `kill_unlogged_sessions` for `active_s`.
    async fn stop_writes(
        &mut self,
        context: &NodeContext,
        session: &mut AdminSession,
        follows: bool,
        active_s: Option<u64>,
    ) -> Result<bool, AdminSessionError> {
        let channels = session.remove_applying_channels(follows).await?;
        for channel in &channels {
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
        let killed = session.kill_unlogged_sessions(&names, active_s).await?;
        for account in &killed {
            let action = format!(
                "killed a session of {account} that had sql_log_bin=0. If it has written anything, the \
                 replicas will be cloned: load dumps with `quorate load`"
            );
            report(context, &action);
        }
        self.users = Some((names, at));
        Ok(!channels.is_empty() || !killed.is_empty())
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
    let pending = &context.shared.pending_checks;
    pending.send_modify(|pending| pending.is_unlogged_write_likely = true);
    let report = &context.shared.unlogged_writes;
    report.send_modify(|report| report.found = Some((finding, Instant::now())));
}
