//! Starts the temporary mysqld processes of a clone, which clients and other nodes cannot reach.

use quorate_mysqld::{
    AdminSession, CONTROL_USER, Host, MysqldSettings, StartupConnectError, isolated_settings,
    open_first_session, while_server_works,
};
use quorate_net::{Endpoint, Net};
use quorate_types::Secret;

use crate::core::jobs::JobError;
use crate::core::server::connector::{ServerAccessError, ServerConnector};
use crate::core::server::state::MysqldProcessAndSessions;

/// The settings and credentials for a temporary mysqld that only the clone job can connect to.
pub(super) struct TempCloneServerConfig<N> {
    pub(super) net: N,
    pub(super) connector: ServerConnector,
    settings: MysqldSettings,
}

impl<N: Net> TempCloneServerConfig<N> {
    pub(super) fn new<H: Host>(state: &MysqldProcessAndSessions<N, H>) -> Self {
        let mut settings = isolated_settings(&state.settings);
        // The scratch server's time zone tables are empty, and it needs no time zone.
        settings.defer_named_time_zone();
        Self {
            net: state.net.clone(),
            connector: ServerConnector {
                socket: Endpoint::Unix(settings.socket.clone()),
                ..state.connector.clone()
            },
            settings,
        }
    }

    pub(super) async fn start<H: Host>(&self, host: &H) -> Result<H::Process, JobError> {
        Ok(host.start(&self.settings).await?)
    }

    /// Logs in to the scratch server, whose root account has no password.
    pub(super) async fn root_session<H: Host>(
        &self,
        host: &H,
        process: &H::Process,
    ) -> Result<AdminSession, JobError> {
        self.log_in(host, process, "root", &Secret::default()).await
    }

    pub(super) async fn control_session<H: Host>(
        &self,
        host: &H,
        process: &H::Process,
    ) -> Result<AdminSession, JobError> {
        let password = &self.connector.control_password;
        self.log_in(host, process, CONTROL_USER, password).await
    }

    /// Waits for a login for as long as mysqld works on its startup, which includes the crash recovery of a copy.
    async fn log_in<H: Host>(
        &self,
        host: &H,
        process: &H::Process,
        user: &str,
        password: &Secret,
    ) -> Result<AdminSession, JobError> {
        let options = ServerConnector::connect_options(user, password);
        let login = open_first_session(host, process, &self.net, &self.connector.socket, &options);
        let login = while_server_works(host, process, login).await;
        match login.map_err(ServerAccessError::from)? {
            Ok(session) => Ok(session),
            Err(StartupConnectError::LoginRejected(error)) => Err(error.into()),
            Err(StartupConnectError::Exited(_)) => Err(ServerAccessError::ExitedDuringStart.into()),
        }
    }
}
