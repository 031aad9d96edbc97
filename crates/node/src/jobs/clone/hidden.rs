//! Starts the temporary mysqld processes of a clone, which clients and other nodes cannot reach.

use quorate_mysqld::{Host, Settings, unreachable_settings};
use quorate_net::{Endpoint, Net};
use tokio::time::timeout;

use crate::jobs::JobError;
use crate::server::logins::{Logins, ServerError};
use crate::server::state::{START_LOOK, START_MAX, ServerState};

/// The settings and credentials for a temporary mysqld that only the clone job can connect to.
pub(super) struct Hidden<N> {
    pub(super) net: N,
    pub(super) logins: Logins,
    settings: Settings,
}

impl<N: Net> Hidden<N> {
    pub(super) fn new<H: Host>(state: &ServerState<N, H>) -> Self {
        let settings = unreachable_settings(&state.settings);
        Self {
            net: state.net.clone(),
            logins: Logins {
                socket: Endpoint::Unix(settings.socket.clone()),
                ..state.logins.clone()
            },
            settings,
        }
    }

    /// Starts mysqld on `host`, and waits until its socket accepts connections.
    pub(super) async fn start<H: Host>(&self, host: &H) -> Result<H::Process, JobError> {
        let process = host.start(&self.settings).await?;
        let answers = async {
            while self.net.connect(&self.logins.socket).await.is_err() {
                tokio::time::sleep(START_LOOK).await;
            }
        };
        tokio::select! {
            biased;
            () = host.exited(&process) => return Err(ServerError::Ended.into()),
            answered = timeout(START_MAX, answers) => {
                answered.map_err(|_| ServerError::Late("starting mysqld", START_MAX))?;
            }
        }
        Ok(process)
    }
}
