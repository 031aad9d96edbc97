//! Starts the temporary mysqld processes of a clone, which clients and other nodes cannot reach.

use quorate_mysqld::{
    AdminSession, Host, MysqldSettings, StartupConnectError, TemporaryServer, TemporaryServerError,
    temporary_socket,
};
use quorate_net::Net;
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
        let mut settings = state.settings.clone();
        // The scratch server's time zone tables are empty, and it needs no time zone.
        settings.defer_named_time_zone();
        Self {
            net: state.net.clone(),
            connector: ServerConnector {
                socket: temporary_socket(&settings),
                ..state.connector.clone()
            },
            settings,
        }
    }

    /// Starts a server on the data directory of `host`.
    pub(super) async fn start<H: Host>(&self, host: &H) -> Result<TemporaryServer<H>, JobError> {
        Ok(TemporaryServer::start(host, &self.settings).await?)
    }

    pub(super) async fn log_in<H: Host>(
        &self,
        server: &TemporaryServer<H>,
        user: &str,
        password: &Secret,
    ) -> Result<AdminSession, JobError> {
        let login = server.log_in(&self.net, user, password).await;
        Ok(login.map_err(|error| match error {
            TemporaryServerError::Connect(StartupConnectError::LoginRejected(error)) => {
                error.into()
            }
            TemporaryServerError::Connect(StartupConnectError::Exited(_)) => {
                ServerAccessError::ExitedDuringStart
            }
            TemporaryServerError::Stalled(error) => error.into(),
        })?)
    }
}
