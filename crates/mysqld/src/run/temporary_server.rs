//! A mysqld that only this process can reach, for a clone, a restore, an initial copy or a bootstrap.

use quorate_mysql_wire::ConnectOptions;
use quorate_net::{Endpoint, Net};
use quorate_types::Secret;

use crate::binlog::repair::wait_until_free;
use crate::host::{DatadirOrProcessError, Host, Signal};
use crate::run::first_session::{StartupConnectError, open_first_session};
use crate::run::progress::{ServerStalledError, signal_and_wait, while_server_works};
use crate::session::admin::AdminSession;
use crate::settings::MysqldSettings;

/// An error in logging in to a temporary server.
#[derive(Debug, thiserror::Error)]
pub enum TemporaryServerError {
    #[error(transparent)]
    Connect(#[from] StartupConnectError),
    #[error(transparent)]
    Stalled(#[from] ServerStalledError),
}

/// Returns the socket of a temporary server that is started with `settings`.
#[must_use]
pub fn temporary_socket(settings: &MysqldSettings) -> Endpoint {
    Endpoint::Unix(isolated(settings).socket)
}

fn isolated(settings: &MysqldSettings) -> MysqldSettings {
    let mut isolated = settings.clone();
    isolated.socket = settings.socket.with_file_name("clone.sock");
    isolated.extra.push("skip-networking".to_owned());
    isolated
}

/// A running mysqld without networking, and with a socket of its own. Dropping this leaves it running, so whoever uses
/// its data directory next must call [`ensure_stopped`](crate::ensure_stopped).
pub struct TemporaryServer<H: Host> {
    host: H,
    process: H::Process,
    socket: Endpoint,
}

impl<H: Host> TemporaryServer<H> {
    /// Starts mysqld on the data directory of `host`, and returns without waiting for it.
    ///
    /// # Errors
    /// If the process cannot be started.
    pub async fn start(host: &H, settings: &MysqldSettings) -> Result<Self, DatadirOrProcessError> {
        Ok(Self {
            process: host.start(&isolated(settings)).await?,
            host: host.clone(),
            socket: temporary_socket(settings),
        })
    }

    /// Logs in, and waits for that as long as mysqld works on its startup, which may include a crash recovery.
    ///
    /// # Errors
    /// If mysqld exits, stalls or rejects the login.
    pub async fn log_in(
        &self,
        net: &impl Net,
        user: &str,
        password: &Secret,
    ) -> Result<AdminSession, TemporaryServerError> {
        let options = ConnectOptions {
            user: user.to_owned(),
            password: password.clone(),
            // The Unix socket is reachable only from this machine.
            secure_transport: true,
            ..ConnectOptions::default()
        };
        let login = open_first_session(&self.host, &self.process, net, &self.socket, &options);
        Ok(while_server_works(&self.host, &self.process, login).await??)
    }

    /// Signals mysqld, and waits until its data directory is free. Kills it if its shutdown stalls, and returns that cause.
    ///
    /// # Errors
    /// If the process cannot be signalled, or its lock cannot be inspected.
    pub async fn stop(
        self,
        signal: Signal,
    ) -> Result<Option<ServerStalledError>, DatadirOrProcessError> {
        let stalled = signal_and_wait(&self.host, &self.process, signal).await?;
        wait_until_free(&self.host).await?;
        Ok(stalled)
    }

    /// Stops mysqld so that its data directory needs no crash recovery, and waits for that without a limit. No commit may
    /// be waiting for an ACK.
    ///
    /// # Errors
    /// Like [`Self::stop`].
    pub async fn shut_down(self) -> Result<(), DatadirOrProcessError> {
        self.host.signal(&self.process, Signal::Terminate)?;
        self.host.wait_for_exit(&self.process).await;
        wait_until_free(&self.host).await
    }
}
