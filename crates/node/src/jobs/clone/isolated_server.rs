//! Starts the temporary mysqld processes of a clone, which clients and other nodes cannot reach.

use quorate_mysqld::{Host, MysqldSettings, isolated_settings};
use quorate_net::{Endpoint, Net};
use tokio::time::timeout;

use crate::jobs::JobError;
use crate::server::connector::{ServerAccessError, ServerConnector};
use crate::server::state::{MAX_STARTUP_TIME, MysqldProcessAndSessions, STARTUP_POLL_INTERVAL};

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

    /// Starts mysqld on `host`, and waits until its socket accepts connections.
    pub(super) async fn start<H: Host>(&self, host: &H) -> Result<H::Process, JobError> {
        let process = host.start(&self.settings).await?;
        let socket_ready = async {
            while self.net.connect(&self.connector.socket).await.is_err() {
                tokio::time::sleep(STARTUP_POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = host.wait_for_exit(&process) => return Err(ServerAccessError::ExitedDuringStart.into()),
            result = timeout(MAX_STARTUP_TIME, socket_ready) => {
                result.map_err(|_| ServerAccessError::Timeout("starting mysqld", MAX_STARTUP_TIME))?;
            }
        }
        Ok(process)
    }
}
