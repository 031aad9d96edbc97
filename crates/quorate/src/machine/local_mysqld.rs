//! Logs in to the local node's mysqld over its Unix socket, for commands that must run SQL on the
//! primary.

use std::time::Duration;

use anyhow::bail;
use quorate_config::Config;
use quorate_mysql_wire::ConnectOptions;
use quorate_mysqld::{AdminSession, AdminSessionError};
use quorate_net::{Endpoint, TokioNet};
use quorate_types::Secret;

use crate::machine::local_node::LocalNodeClient;

/// Timeout for account changes on the primary. Each statement waits until a majority of the nodes
/// has stored it.
pub(crate) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Logs in as `connect_as_root` over the local mysqld's Unix socket. In a new cluster, `connect_as_root` has no password
/// there.
///
/// `login_advice` is the advice to add to the error if the server rejects the login.
pub(crate) async fn connect_as_root(
    config: &Config,
    password: Secret,
    login_advice: &'static str,
) -> anyhow::Result<AdminSession> {
    let session = connect_local(config, "root", password).await;
    session.map_err(|error| {
        let advice = match &error {
            AdminSessionError::Login { .. } => login_advice,
            _ => {
                "cannot reach the local mysqld (check that the node is running and that you run \
                 this command as the node's OS user)"
            }
        };
        anyhow::Error::new(error).context(advice)
    })
}

/// Logs in as `user` over the local mysqld's Unix socket.
pub(crate) async fn connect_local(
    config: &Config,
    user: &str,
    password: Secret,
) -> Result<AdminSession, AdminSessionError> {
    let options = ConnectOptions {
        user: user.to_owned(),
        password,
        secure_transport: true,
        ..ConnectOptions::default()
    };
    let socket = Endpoint::Unix(config.mysqld.socket.clone());
    AdminSession::open(&TokioNet, &socket, &options).await
}

/// Fails unless the local server is the writable primary. The error names the host on which to run
/// the command instead.
pub(crate) async fn ensure_primary(
    config: &Config,
    session: &mut AdminSession,
) -> anyhow::Result<()> {
    if session.global_variable("super_read_only").await?.as_deref() == Some("0") {
        return Ok(());
    }
    let status = async { LocalNodeClient::new(config).ok()?.status().await.ok() }.await;
    if status
        .as_ref()
        .is_some_and(|status| status.following.is_some())
    {
        bail!(
            "the cluster is following an external source and accepts no writes: make this change \
             on the source"
        );
    }
    let primary = match status.and_then(|status| status.primary) {
        Some(id) => format!("node {id}"),
        None => "the primary (see `quorate status`)".to_owned(),
    };
    bail!("this node is not the primary: run this command on the host of {primary}")
}
