//! Starts mysqld so that it is read-only for everyone from the first login on.
//!
//! Otherwise a client that connects directly to the socket could commit a write that never reaches
//! the log.

use quorate_mysqld::{
    AdminSessionError, BinlogFiles, CONTROL_USER, Host, InternalAccountPasswords,
    StartupConnectError, TableName, Version, open_first_session, record_boot, while_server_works,
};
use quorate_net::Net;
use quorate_types::{GtidSet, Rule};

use super::{JobError, JobRunner, MustCloneReason};
use crate::core::server::applier::has_serving_primary;
use crate::core::server::connector::{ServerAccessError, ServerConnector};
use crate::core::server::state::MysqldProcessAndSessions;

/// Whether starting mysqld resets the passwords of the node's own accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartupPasswordResetMode {
    /// Keep the current passwords, because another node may know newer ones than this node.
    Keep,
    /// Set the passwords from this node's secrets.
    Reset,
}

impl<N: Net, H: Host> JobRunner<N, H> {
    /// Kills mysqld if it is running, validates its data, and starts it. Does so a second time if
    /// crash recovery has left a table unusable.
    pub(super) async fn restart(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
    ) -> Result<(), JobError> {
        let unclosed = state.host.with_binlogs(BinlogFiles::find_unclosed).await;
        let may_have_crashed = !matches!(unclosed, Ok(None));
        self.restart_and_log_in(state).await?;
        if !may_have_crashed {
            return Ok(());
        }
        let Some(table) = Self::find_unusable_table(state).await? else {
            return Ok(());
        };
        tracing::info!(%table, "mysqld cannot open a table after crash recovery; restarting it");
        self.restart_and_log_in(state).await
    }

    /// Searches the started server for a stale tablespace. Fails if the server freezes, because the
    /// health monitor does not probe it yet.
    async fn find_unusable_table(
        state: &mut MysqldProcessAndSessions<N, H>,
    ) -> Result<Option<TableName>, JobError> {
        let host = state.host.clone();
        let process = state
            .process()
            .ok_or(ServerAccessError::ExitedDuringStart)?;
        let search = async {
            let session = state.session().await?;
            let table = session.find_stale_tablespace().await?;
            // The search has opened tables before the server has the cluster's settings.
            session.close_all_tables().await?;
            Ok(table)
        };
        let searched = while_server_works(&host, &*process, search).await;
        searched.map_err(ServerAccessError::from)?
    }

    /// Restarts mysqld, and resets the node's passwords if the login is then refused.
    async fn restart_and_log_in(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
    ) -> Result<(), JobError> {
        if self
            .recover_and_start(state, StartupPasswordResetMode::Keep)
            .await?
        {
            return Ok(());
        }
        // Someone changed the passwords, possibly bypassing the log.
        tracing::warn!(
            "mysqld refused this node's login; restarting it to reset the node's passwords"
        );
        match self
            .recover_and_start(state, StartupPasswordResetMode::Reset)
            .await?
        {
            true => Ok(()),
            false => Err(JobError::LoginRefused),
        }
    }

    /// Starts mysqld read-only. The node's own writes go into an init file, which runs before any
    /// login, so there is no window in which others could write. Returns false if mysqld refuses
    /// the node's login.
    pub(super) async fn start_read_only(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
        passwords: StartupPasswordResetMode,
    ) -> Result<bool, JobError> {
        self.set_progress("starting mysqld");
        let version = Version::parse_supported(&self.context.server_version);
        let version = version.map_err(AdminSessionError::from)?;
        let mut statements = match passwords {
            StartupPasswordResetMode::Keep => InternalAccountPasswords::upgrade_script(version),
            StartupPasswordResetMode::Reset => {
                let script =
                    InternalAccountPasswords::from(&self.context.secrets).init_script(version);
                script.map_err(AdminSessionError::Random)?
            }
        };
        let mut settings = state.settings.clone();
        // A new node must start before it has cloned the cluster's time zone tables.
        if settings.named_time_zone().is_some()
            && let Some(marker) = state.host.read_marker()?
            && marker.executed.is_some_and(|executed| executed.is_empty())
            && let Some(set_zone) = settings.defer_named_time_zone()
        {
            tracing::info!("deferring default-time-zone: the time zone tables may be empty");
            statements += &format!("{set_zone};\n");
        }
        state.host.write_init_file(&statements)?;
        record_boot(&state.host)?;
        let configured = std::mem::replace(&mut state.settings, settings);
        if !Rule::ReadOnlyUntilPromoted.holds() {
            state.settings.extra.push("super-read-only=OFF".to_owned());
        }
        let started = state.start().await;
        state.settings = configured;
        started?;
        self.watch_exit(state);
        let process = state
            .process()
            .ok_or(ServerAccessError::ExitedDuringStart)?;
        let options =
            ServerConnector::connect_options(CONTROL_USER, &state.connector.control_password);
        let socket = &state.connector.socket;
        let first = open_first_session(&state.host, &*process, &state.net, socket, &options);
        let first = while_server_works(&state.host, &*process, first).await;
        let logged_in = match first.map_err(ServerAccessError::from)? {
            Ok(session) => {
                state.control = Some(session);
                true
            }
            Err(StartupConnectError::LoginRejected(_)) => false,
            Err(StartupConnectError::Exited(_)) => {
                return Err(ServerAccessError::ExitedDuringStart.into());
            }
        };
        state.host.remove_init_file()?;
        Ok(logged_in)
    }

    /// Keeps the server out of service if it started without the named time zone in its options.
    /// It would serve clients in the wrong zone, and fail to start once it has data.
    pub(super) async fn check_named_time_zone(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
        executed: &GtidSet,
    ) -> Result<(), JobError> {
        let Some(zone) = state.settings.named_time_zone().map(str::to_owned) else {
            return Ok(());
        };
        if state.session().await?.knows_time_zone(&zone).await? {
            return Ok(());
        }
        if executed.is_empty() && has_serving_primary(&self.context.cluster_view()) {
            return Err(MustCloneReason::MissingTimeZone(zone).into());
        }
        Err(JobError::UnknownTimeZone(zone))
    }
}
