//! Checks which passwords each node is running with, by logging in to its feed: a feed accepts only
//! the password that its node loaded at startup.

use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_client::cluster::peer_port::infer_peer_endpoint;
use quorate_config::{Config, Secrets};
use quorate_mysql_wire::{ClientTls, ConnectError, ConnectOptions, Connection, ServerError};
use quorate_mysqld::FEED_USER;
use quorate_net::{ClusterTls, Endpoint, Net, TokioNet, node_server_name};
use quorate_node::admin_client;
use quorate_types::{Member, NodeId, Secret, Standing};
use quorate_wire::v1::MembersRequest;

use crate::machine::local_node::LocalNodeClient;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The error returned when the value of `--feed` is invalid.
#[derive(Debug, thiserror::Error)]
#[error("expected ID=HOST:PORT, such as 2=db2.example:7012")]
pub(super) struct ParseFeedArgError;

/// Parses the `ID=HOST:PORT` value of `--feed`.
pub(super) fn parse_feed_arg(text: &str) -> Result<(u64, Endpoint), ParseFeedArgError> {
    let parts = text.split_once('=');
    let parts = parts.and_then(|(id, endpoint)| Some((id.parse().ok()?, endpoint.parse().ok()?)));
    parts.ok_or(ParseFeedArgError)
}

/// Checks that every node with a server is running with `secrets`. An unreachable node is an error
/// too, unless `allow_unreachable` is set. Returns the IDs of the nodes that were skipped.
pub(super) async fn check_all_nodes(
    config: &Config,
    secrets: &Secrets,
    overrides: &[(u64, Endpoint)],
    allow_unreachable: bool,
) -> anyhow::Result<Vec<u64>> {
    let tls = LocalNodeClient::new(config)?.tls;
    let (mut problems, mut unchecked) = (Vec::new(), Vec::new());
    for (id, grpc) in fetch_server_members(config, tls.as_ref()).await? {
        let explicit = overrides.iter().find(|(node, _)| *node == id.0);
        let endpoint = match explicit {
            Some((_, endpoint)) => Some(endpoint.clone()),
            None => infer_peer_endpoint(config, &grpc, &config.listen.feed),
        };
        let endpoint = endpoint.with_context(|| {
            format!(
                "failed to determine the feed address of node {id}; \
             specify it with --feed"
            )
        })?;
        // Assume that all nodes are configured alike. A feed on loopback does not use TLS.
        let tls = tls.as_ref().filter(|_| !config.listen.feed.is_local());
        let login = log_in(id, &endpoint, tls, &secrets.feed);
        match tokio::time::timeout(REQUEST_TIMEOUT, login).await {
            Ok(Ok(true)) => {}
            Ok(Ok(false)) => problems.push(format!(
                "node {id} is still running with the old passwords; run `quorate passwords use` \
                 there and restart it"
            )),
            _ if allow_unreachable => {
                eprintln!("Node {id} is unreachable; its passwords were not checked.");
                unchecked.push(id.0);
            }
            Ok(Err(error)) => {
                problems.push(unreachable_message(id, &endpoint, &format!("{error:#}")))
            }
            Err(_) => problems.push(unreachable_message(id, &endpoint, "timed out")),
        }
    }
    ensure!(
        problems.is_empty(),
        "nothing was changed:\n{}",
        problems.join("\n")
    );
    Ok(unchecked)
}

fn unreachable_message(id: NodeId, endpoint: &Endpoint, reason: &str) -> String {
    format!(
        "failed to check the passwords of node {id}: {reason}. Start the node, or specify its feed \
         with --feed if the address is not {endpoint}"
    )
}

/// Returns the members that run a MySQL server, with their gRPC addresses.
async fn fetch_server_members(
    config: &Config,
    tls: Option<&ClusterTls>,
) -> anyhow::Result<Vec<(NodeId, Endpoint)>> {
    let mut client = admin_client(&TokioNet, tls, config.node, &config.listen.grpc);
    let response = tokio::time::timeout(REQUEST_TIMEOUT, client.members(MembersRequest {})).await;
    let members = response.context("timed out waiting for the member list from this node")?;
    let members = members
        .context("failed to fetch the member list from this node")?
        .into_inner()
        .members;
    let mut servers = Vec::new();
    for member in members {
        let (id, member): (NodeId, Member) = member
            .try_into()
            .context("failed to parse the member list")?;
        if !member.witness && member.standing != Standing::Removed {
            let endpoint = member.address.parse()?;
            servers.push((id, endpoint));
        }
    }
    Ok(servers)
}

/// Logs in to a node's feed, and returns whether it accepts `password`.
async fn log_in(
    id: NodeId,
    endpoint: &Endpoint,
    tls: Option<&ClusterTls>,
    password: &Secret,
) -> anyhow::Result<bool> {
    let tls = tls.map(|tls| tls.client_config(&node_server_name(id)));
    let tls = tls.transpose()?;
    let options = ConnectOptions {
        user: FEED_USER.to_owned(),
        password: password.clone(),
        tls: tls.map(|(config, server_name)| ClientTls {
            config,
            server_name,
        }),
        ..ConnectOptions::default()
    };
    let io = TokioNet.connect(endpoint).await?;
    match Connection::connect(io, &options).await {
        Ok(_) => Ok(true),
        Err(ConnectError::Server(error)) if error.code == ServerError::ACCESS_DENIED => Ok(false),
        Err(error) => Err(error.into()),
    }
}
