//! The start of a server that nobody but the node writes to. Who finds its socket gets no OK for what the log
//! would not have.

use std::time::Duration;

use quorate_mysqld::{
    Accounts, CONTROL_USER, ControlError, FirstSessionError, Host, Version, first_session,
    record_boot,
};
use quorate_net::Net;
use quorate_types::Rule;
use tokio::time::timeout;

use super::{JobError, Jobs};
use crate::server::logins::{Logins, ServerError};
use crate::server::state::ServerState;

/// A server takes connections before it has made the accounts: moments, and seconds on a busy machine.
const LOGIN_MAX: Duration = Duration::from_secs(30);

/// What becomes of the passwords of the node's own accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Passwords {
    /// They stay: another node may know newer ones than this one.
    Stay,
    /// They are those of this node.
    Set,
}

impl<N: Net, H: Host> Jobs<N, H> {
    /// Ends the server if it runs, judges its data, and starts it.
    pub(super) async fn restart(&self, state: &mut ServerState<N, H>) -> Result<(), JobError> {
        if self.start_anew(state, Passwords::Stay).await? {
            return Ok(());
        }
        // Somebody changed them, perhaps past the log.
        tracing::warn!("mysqld refuses this node: it is started again, with the node's passwords");
        match self.start_anew(state, Passwords::Set).await? {
            true => Ok(()),
            false => Err(JobError::Failed("mysqld refuses this node".to_owned())),
        }
    }

    /// Starts a server that is read-only from its first moment on, and runs what the node writes there before
    /// it lets anybody in. So there is no time in which others could write. False if it refuses the node.
    pub(super) async fn start_closed(
        &self,
        state: &mut ServerState<N, H>,
        passwords: Passwords,
    ) -> Result<bool, JobError> {
        self.doing("starting mysqld");
        let version = Version::parse_supported(&self.context.server_version);
        let version = version.map_err(ControlError::from)?;
        let statements = match passwords {
            Passwords::Stay => Accounts::upkeep(version),
            Passwords::Set => {
                let script = Accounts::from(&self.context.secrets).script(version);
                script.map_err(ControlError::Random)?
            }
        };
        state.host.write_init_file(&statements)?;
        record_boot(&state.host)?;
        let settings = state.settings.clone();
        if !Rule::ReadOnlyUntilPromoted.holds() {
            state.settings.extra.push("super-read-only=OFF".to_owned());
        }
        let started = state.start().await;
        state.settings = settings;
        started?;
        self.watch_exit(state);
        let process = state.process().ok_or(ServerError::Ended)?;
        let options = Logins::options(CONTROL_USER, &state.logins.control);
        let socket = &state.logins.socket;
        let first = first_session(&state.host, &*process, &state.net, socket, &options);
        let late = |_| ServerError::Late("the first login to mysqld", LOGIN_MAX);
        let lets_in = match timeout(LOGIN_MAX, first).await.map_err(late)? {
            Ok(session) => {
                state.control = Some(session);
                true
            }
            Err(FirstSessionError::Refused(_)) => false,
            Err(FirstSessionError::Exited(_)) => return Err(ServerError::Ended.into()),
        };
        state.host.remove_init_file()?;
        Ok(lets_in)
    }
}
