//! Opens the node's own connections to its mysqld, over the Unix socket.

use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use quorate_config::{Config, Secrets};
use quorate_mysql_wire::{
    ConnectError, ConnectOptions, Connection, ReplicaConnection, ReplicaOptions, ReplicaSetupError,
    RequestedBinlogChecksum,
};
use quorate_mysqld::{AdminSession, AdminSessionError, CAPTURE_USER, CONTROL_USER};
use quorate_net::{BoxIo, Endpoint, Net};
use quorate_types::{Secret, Uuid};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::time::timeout;

/// The timeout for a login on mysqld's socket. A slower login means that logins are blocked or that
/// mysqld hangs.
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(2);

/// An error while starting, connecting to or querying this node's mysqld.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServerAccessError {
    #[error("{0} timed out after {1:?}")]
    Timeout(&'static str, Duration),
    #[error(transparent)]
    Control(#[from] AdminSessionError),
    #[error(transparent)]
    Host(#[from] quorate_mysqld::DatadirOrProcessError),
    #[error(
        "mysqld exited during startup; see its error log for the cause. If that shows no error, \
         mysqld may have been killed for exceeding a memory limit"
    )]
    ExitedDuringStart,
    #[error(transparent)]
    Stalled(#[from] quorate_mysqld::ServerStalledError),
    #[error("failed to connect to mysqld")]
    Connect(#[source] std::io::Error),
    #[error("failed to log in to mysqld")]
    Login(#[source] ConnectError),
    #[error("failed to register as a replica of mysqld")]
    RegisterReplica(#[source] ReplicaSetupError),
    #[error(transparent)]
    Files(std::io::Error),
}

/// Runs `work` with the timeout `time_limit`. `operation` names the operation in the timeout error.
pub(crate) fn with_timeout<T, E: From<ServerAccessError>>(
    operation: &'static str,
    time_limit: Duration,
    work: impl Future<Output = Result<T, E>>,
) -> impl Future<Output = Result<T, E>> {
    timeout(time_limit, work)
        .map(move |result| result.map_err(|_| ServerAccessError::Timeout(operation, time_limit))?)
}

/// Opens connections to mysqld, using its socket and the passwords of the node's own accounts.
#[derive(Clone, Debug)]
pub(crate) struct ServerConnector {
    pub(crate) socket: Endpoint,
    pub(crate) control_password: Secret,
    pub(crate) capture_password: Secret,
}

impl ServerConnector {
    pub(crate) fn new(config: &Config, secrets: &Secrets) -> Self {
        Self {
            socket: Endpoint::Unix(config.mysqld.socket.clone()),
            control_password: secrets.control.clone(),
            capture_password: secrets.capture.clone(),
        }
    }

    pub(crate) fn connect_options(user: &str, password: &Secret) -> ConnectOptions {
        ConnectOptions {
            user: user.to_owned(),
            password: password.clone(),
            // The Unix socket is reachable only from this machine.
            secure_transport: true,
            ..ConnectOptions::default()
        }
    }

    pub(crate) async fn control_session(
        &self,
        net: &impl Net,
    ) -> Result<AdminSession, ServerAccessError> {
        self.open_session(net, CONTROL_USER, &self.control_password)
            .await
    }

    /// Like [`Self::control_session`], and calls `on_greeting` once mysqld has sent its first bytes.
    pub(crate) async fn control_session_observed(
        &self,
        net: &impl Net,
        on_greeting: impl FnOnce(),
    ) -> Result<AdminSession, ServerAccessError> {
        let options = Self::connect_options(CONTROL_USER, &self.control_password);
        let open = async {
            let io = net.connect(&self.socket).await;
            let mut io = BufReader::new(io.map_err(ServerAccessError::Connect)?);
            if io.fill_buf().await.is_ok_and(|bytes| !bytes.is_empty()) {
                on_greeting();
            }
            Ok(AdminSession::log_in(BoxIo::new(io), &self.socket, &options).await?)
        };
        with_timeout("logging in to mysqld", LOGIN_TIMEOUT, open).await
    }

    /// Logs in as `root`, which has no password on the socket of a server that Quorate initialized.
    pub(crate) async fn root_session(
        &self,
        net: &impl Net,
    ) -> Result<AdminSession, ServerAccessError> {
        self.open_session(net, "root", &Secret::default()).await
    }

    pub(crate) async fn open_session(
        &self,
        net: &impl Net,
        user: &str,
        password: &Secret,
    ) -> Result<AdminSession, ServerAccessError> {
        let options = Self::connect_options(user, password);
        let open = AdminSession::open(net, &self.socket, &options);
        with_timeout("logging in to mysqld", LOGIN_TIMEOUT, open.err_into()).await
    }

    /// Opens a raw connection, used to forward the queries of another client.
    pub(crate) async fn open_connection(
        &self,
        net: &impl Net,
        user: &str,
        password: &Secret,
    ) -> Result<Connection, ServerAccessError> {
        let options = Self::connect_options(user, password);
        let open = async {
            let io = net
                .connect(&self.socket)
                .await
                .map_err(ServerAccessError::Connect)?;
            Connection::connect(io, &options)
                .await
                .map_err(ServerAccessError::Login)
        };
        with_timeout("logging in to mysqld", LOGIN_TIMEOUT, open).await
    }

    /// Opens capture's connection, registered as a semi-sync replica and ready to start the binlog
    /// dump.
    pub(crate) async fn replica_connection(
        &self,
        net: &impl Net,
        server_id: u32,
        server_uuid: Uuid,
    ) -> Result<ReplicaConnection, ServerAccessError> {
        let prepare = async {
            let connection = self
                .open_connection(net, CAPTURE_USER, &self.capture_password)
                .await?;
            let options = ReplicaOptions {
                server_id,
                server_uuid,
                heartbeat_period: Duration::from_secs(1),
                checksum: RequestedBinlogChecksum::SameAsSource,
                semi_sync: true,
            };
            let prepared = ReplicaConnection::prepare(connection, &options).await;
            prepared.map_err(ServerAccessError::RegisterReplica)
        };
        with_timeout("connecting capture to mysqld", LOGIN_TIMEOUT, prepare).await
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use quorate_net::TokioNet;

    use super::*;

    #[tokio::test]
    async fn failed_connection_keeps_its_cause() {
        let dir = tempfile::tempdir().unwrap();
        let connector = ServerConnector {
            socket: Endpoint::Unix(dir.path().join("absent.sock")),
            control_password: Secret::default(),
            capture_password: Secret::default(),
        };
        let password = Secret::default();
        let result = connector
            .open_connection(&TokioNet, "root", &password)
            .await;
        let Err(ServerAccessError::Connect(cause)) = result else {
            panic!("expected a failure to connect");
        };
        assert_eq!(cause.kind(), ErrorKind::NotFound);
    }
}
