//! Starts mysqld so that it is read-only for everyone from the first login on.
//!
//! Otherwise a client that connects directly to the socket could commit a write that never reaches
//! the log.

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

/// mysqld accepts connections before its init file has created the accounts. That usually takes
/// milliseconds, but seconds on a busy machine.
const LOGIN_MAX: Duration = Duration::from_secs(30);

/// Whether starting mysqld resets the passwords of the node's own accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Passwords {
    /// Keep the current passwords, because another node may know newer ones than this node.
    Stay,
    /// Set the passwords from this node's secrets.
    Set,
}

impl<N: Net, H: Host> Jobs<N, H> {
    /// Kills mysqld if it is running, validates its data, and starts it. Resets the node's
    /// passwords if the login is then refused.
    pub(super) async fn restart(&self, state: &mut ServerState<N, H>) -> Result<(), JobError> {
        if self.start_anew(state, Passwords::Stay).await? {
            return Ok(());
        }
        // Someone changed the passwords, possibly bypassing the log.
        tracing::warn!("mysqld refused this node's login; restarting it to reset the node's passwords");
        match self.start_anew(state, Passwords::Set).await? {
            true => Ok(()),
            false => Err(JobError::Failed("mysqld refuses this node's login, even after a password \
                 reset".to_owned())),
        }
    }

    /// Starts mysqld read-only. The node's own writes go into an init file, which runs before any
    /// login, so there is no window in which others could write. Returns false if mysqld refuses
    /// the node's login.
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
