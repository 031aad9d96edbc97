//! Collects what the running nodes report: the status, their versions, history and metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, anyhow};
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::credentials::{ClientCredentials, connect_address, grpc_addresses};
use quorate_client::cluster::nodes::NodeListArgs;
use quorate_client::cluster::peer_port::infer_peer_endpoint;
use quorate_client::cluster::status_text::render_status;
use quorate_client::cluster::{admin, status};
use quorate_client::output::table::format_table;
use quorate_config::Config;
use quorate_net::{ClusterTls, Endpoint};
use quorate_types::NodeId;
use quorate_wire::status_json::StatusJson;
use quorate_wire::v1::{Member, MembersRequest};

use super::bundle::SupportBundleContents;
use super::http::NodeHttpEndpoint;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The documents to fetch from each node, as the HTTP path and the file name in the bundle.
const DOCUMENTS: [(&str, &str); 3] = [
    ("/metrics", "metrics.txt"),
    ("/api/status", "status.json"),
    ("/api/history", "history.json"),
];

/// Queries the cluster. `local` has the configs of the nodes on this machine. Returns a table of
/// the nodes' versions, which is empty if no node responds.
pub(super) async fn collect(
    bundle: &mut SupportBundleContents,
    nodes: &NodeListArgs,
    local: &[Config],
) -> String {
    let mut grpc: BTreeMap<_, _> = local.iter().flat_map(grpc_addresses).collect();
    let mut versions = String::new();
    match fetch_status(nodes).await {
        Ok((responder, status)) => {
            let json = serde_json::to_string_pretty(&status).map_err(Into::into);
            bundle.record("status.json", json);
            bundle.record("status.txt", Ok(render_status(&status)));
            let members = fetch_members(&responder).await.unwrap_or_else(|error| {
                bundle.record("list of members", Err(error));
                Vec::new()
            });
            if !members.is_empty() {
                // The config files may still list removed nodes.
                let address = |member: &Member| member.address.parse::<Endpoint>().ok();
                let members = members.iter();
                let members = members.filter_map(|m| Some((NodeId(m.node), address(m)?)));
                grpc = members.collect();
            }
            versions = format_versions(&status, &members);
        }
        Err(error) => bundle.record("status.json", Err(error)),
    }
    if grpc.is_empty() {
        let reason = anyhow!("the addresses of the nodes are unknown");
        bundle.record("history and metrics", Err(reason));
    }
    // A certificate that fails to load is already recorded as the reason for the missing status.
    let credentials = nodes.certs.as_deref().map(ClientCredentials::load);
    let tls = credentials.and_then(Result::ok).map(|loaded| loaded.tls);
    for (node, address) in &grpc {
        match find_http_port(*node, address, local, tls.as_ref()) {
            Ok(port) => collect_documents(bundle, &port).await,
            Err(error) => bundle.record(&format!("node-{node}: history and metrics"), Err(error)),
        }
    }
    versions
}

/// Returns the status from the first node that responds, even if it has not joined a cluster.
async fn fetch_status(nodes: &NodeListArgs) -> anyhow::Result<(NodeAddressArgs, StatusJson)> {
    let mut errors = Vec::new();
    for node in nodes.addresses() {
        match status::fetch(&node).await {
            Ok(status) => return Ok((node, status)),
            Err(error) => errors.push(format!("{error:#}")),
        }
    }
    errors.dedup();
    Err(anyhow!("no node responded:\n{}", errors.join("\n")))
}

async fn fetch_members(node: &NodeAddressArgs) -> anyhow::Result<Vec<Member>> {
    let request = admin::call(node, async |client| client.members(MembersRequest {}).await);
    Ok(with_timeout(request).await?.members)
}

async fn with_timeout<T>(request: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let response = tokio::time::timeout(REQUEST_TIMEOUT, Box::pin(request)).await;
    response.map_err(|_| anyhow!("no response within {} s", REQUEST_TIMEOUT.as_secs()))?
}

/// Returns the HTTP port of the node whose gRPC address is `grpc`.
///
/// Nodes do not report their HTTP addresses. Another machine is assumed to use the same layout of
/// ports as this one, or else that of `quorate init`, in which HTTP follows gRPC.
fn find_http_port<'a>(
    node: NodeId,
    grpc: &Endpoint,
    local: &[Config],
    tls: Option<&'a ClusterTls>,
) -> anyhow::Result<NodeHttpEndpoint<'a>> {
    let own = local.iter().find(|config| config.node == node);
    let listen = match (own, local.first()) {
        (Some(own), _) => Some(own.listen.http.clone()),
        (None, Some(other)) => infer_peer_endpoint(other, grpc, &other.listen.http),
        (None, None) => next_port(grpc),
    };
    let listen = listen.with_context(|| format!("failed to infer the HTTP port from {grpc}"))?;
    Ok(NodeHttpEndpoint {
        node,
        address: connect_address(&listen),
        tls: tls.filter(|_| !listen.is_local()),
    })
}

fn next_port(address: &Endpoint) -> Option<Endpoint> {
    let (text, port) = (address.to_string(), address.port()?.checked_add(1)?);
    Some(Endpoint::Tcp(format!(
        "{}:{port}",
        text.rsplit_once(':')?.0
    )))
}

/// Fetches a node's documents. After one failure the rest is skipped, which bounds the delay that
/// an unreachable node causes.
async fn collect_documents(bundle: &mut SupportBundleContents, port: &NodeHttpEndpoint<'_>) {
    let mut has_failed = false;
    for (path, name) in DOCUMENTS {
        let text = match has_failed {
            true => Err(anyhow!("skipped after the previous failure")),
            false => with_timeout(port.get(path)).await.with_context(|| {
                let advice = match port.address.is_local() {
                    true => "",
                    false => " (if that node serves HTTP only on loopback, collect a bundle there)",
                };
                format!("failed to fetch {path} from {}{advice}", port.address)
            }),
        };
        has_failed = text.is_err();
        bundle.record(&format!("node-{}/{name}", port.node), text);
    }
}

fn format_versions(status: &StatusJson, members: &[Member]) -> String {
    let rows = status.nodes.iter().map(|node| {
        let member = members.iter().find(|member| member.node == node.id);
        let mysql = member.map(|member| member.server_version.clone());
        [
            node.id.to_string(),
            node.version.clone(),
            mysql.unwrap_or_default(),
        ]
    });
    format!("\n{}", format_table(["NODE", "QUORATE", "MYSQL"], rows))
}
