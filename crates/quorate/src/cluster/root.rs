//! `root` of a node's own server, for what only the primary can do.

use std::time::Duration;

use anyhow::bail;
use quorate_mysql_wire::ConnectOptions;
use quorate_mysqld::{ControlError, Session};
use quorate_net::{Endpoint, TokioNet};
use quorate_node::config::Config;
use quorate_types::Secret;

use crate::cluster::own::Cluster;

/// Each statement waits until a majority has it.
pub(crate) const DONE_MAX: Duration = Duration::from_secs(30);

/// `root` on the server's own socket, where a new cluster's has no password.
/// `refused` is what to do if it has another one.
pub(crate) async fn root(
    config: &Config,
    password: Secret,
    refused: &'static str,
) -> anyhow::Result<Session> {
    let session = log_in(config, "root", password).await;
    session.map_err(|error| {
        let why = match &error {
            ControlError::Login { .. } => refused,
            _ => "does this node run, and is this its user?",
        };
        anyhow::Error::new(error).context(why)
    })
}

/// On the server's own socket.
pub(crate) async fn log_in(
    config: &Config,
    user: &str,
    password: Secret,
) -> Result<Session, ControlError> {
    let options = ConnectOptions {
        user: user.to_owned(),
        password,
        secure_transport: true,
        ..ConnectOptions::default()
    };
    let socket = Endpoint::Unix(config.mysqld.socket.clone());
    Session::open(&TokioNet, &socket, &options).await
}

/// Refuses what only the primary can do, and says where to run it.
pub(crate) async fn must_be_primary(config: &Config, own: &mut Session) -> anyhow::Result<()> {
    if own.variable("super_read_only").await?.as_deref() == Some("0") {
        return Ok(());
    }
    let status = async { Cluster::new(config).ok()?.status().await.ok() }.await;
    if status
        .as_ref()
        .is_some_and(|status| status.following.is_some())
    {
        bail!("the cluster follows a source, and takes no writes: do this where the writes are");
    }
    let place = match status.and_then(|status| status.primary) {
        Some(id) => format!("node {id}"),
        None => "the one that is (`quorate status`)".to_owned(),
    };
    bail!("this node is not the primary: run this on the machine of {place}")
}
