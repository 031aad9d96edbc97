//! Opens the node's own connections to its mysqld, over the Unix socket.

use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use quorate_mysql_wire::{
    ChecksumRequest, ConnectOptions, Connection, ReplicaConnection, ReplicaOptions,
};
use quorate_mysqld::{CAPTURE_USER, CONTROL_USER, ControlError, Session};
use quorate_net::{Endpoint, Net};
use quorate_types::{Secret, Uuid, chain};
use tokio::time::timeout;

use crate::config::{Config, Secrets};

/// The timeout for a login on mysqld's socket. A slower login means that logins are blocked or that
/// mysqld hangs.
pub(crate) const LOGIN_MAX: Duration = Duration::from_secs(2);

/// An error while starting, connecting to or querying this node's mysqld.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServerError {
    #[error("{0} timed out after {1:?}")]
    Late(&'static str, Duration),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Host(#[from] quorate_mysqld::HostError),
    #[error("mysqld exited during startup; see its error log for the cause")]
    Ended,
    #[error("failed to log in to mysqld: {0}")]
    Connection(String),
}

/// Runs `work` with the timeout `bound`. `what` names the operation in the timeout error.
pub(crate) fn in_time<T, E: From<ServerError>>(
    what: &'static str,
    bound: Duration,
    work: impl Future<Output = Result<T, E>>,
) -> impl Future<Output = Result<T, E>> {
    timeout(bound, work).map(move |done| done.map_err(|_| ServerError::Late(what, bound))?)
}

/// Opens connections to mysqld, using its socket and the passwords of the node's own accounts.
#[derive(Clone, Debug)]
pub(crate) struct Logins {
    pub(crate) socket: Endpoint,
    pub(crate) control: Secret,
    pub(crate) capture: Secret,
}

impl Logins {
    pub(crate) fn new(config: &Config, secrets: &Secrets) -> Self {
        Self {
            socket: Endpoint::Unix(config.mysqld.socket.clone()),
            control: secrets.control.clone(),
            capture: secrets.capture.clone(),
        }
    }

    pub(crate) fn options(user: &str, password: &Secret) -> ConnectOptions {
        ConnectOptions {
            user: user.to_owned(),
            password: password.clone(),
            // The Unix socket is reachable only from this machine.
            secure_transport: true,
            ..ConnectOptions::default()
        }
    }

    pub(crate) async fn control(&self, net: &impl Net) -> Result<Session, ServerError> {
        self.session(net, CONTROL_USER, &self.control).await
    }

    /// Logs in as `root`, which has no password on the socket of a server that Quorate initialized.
    pub(crate) async fn root(&self, net: &impl Net) -> Result<Session, ServerError> {
        self.session(net, "root", &Secret::default()).await
    }

    pub(crate) async fn session(
        &self,
        net: &impl Net,
        user: &str,
        password: &Secret,
    ) -> Result<Session, ServerError> {
        let options = Self::options(user, password);
        let open = Session::open(net, &self.socket, &options);
        in_time("logging in to mysqld", LOGIN_MAX, open.err_into()).await
    }

    /// Opens a raw connection, used to forward the queries of another client.
    pub(crate) async fn connection(
        &self,
        net: &impl Net,
        user: &str,
        password: &Secret,
    ) -> Result<Connection, ServerError> {
        let options = Self::options(user, password);
        let open = async {
            let io = net.connect(&self.socket).await.map_err(not_connected)?;
            Connection::connect(io, &options)
                .await
                .map_err(not_connected)
        };
        in_time("logging in to mysqld", LOGIN_MAX, open).await
    }

    /// Opens capture's connection, registered as a semi-sync replica and ready to start the binlog
    /// dump.
    pub(crate) async fn replica(
        &self,
        net: &impl Net,
        server_id: u32,
        server_uuid: Uuid,
    ) -> Result<ReplicaConnection, ServerError> {
        let prepare = async {
            let connection = self.connection(net, CAPTURE_USER, &self.capture).await?;
            let options = ReplicaOptions {
                server_id,
                server_uuid,
                heartbeat_period: Duration::from_secs(1),
                checksum: ChecksumRequest::AsSource,
                semi_sync: true,
            };
            let prepared = ReplicaConnection::prepare(connection, &options).await;
            prepared.map_err(not_connected)
        };
        in_time("connecting capture to mysqld", LOGIN_MAX, prepare).await
    }
}

fn not_connected(error: impl std::error::Error) -> ServerError {
    ServerError::Connection(chain(&error))
}
