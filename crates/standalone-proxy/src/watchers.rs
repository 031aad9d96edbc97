//! Keeps a stream of updates open to every member, as the members change.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Fuse, FutureExt, OptionFuture};
use hyper_util::rt::TokioIo;
use quorate_net::Endpoint;
use quorate_proxy::{ProxyPortService, StoredPrograms};
use quorate_types::NodeId;
use quorate_types::release::unsupported_peer_reason;
use quorate_wire::v1::{
    CancelledRequest, ProxyHoldReply, ProxySessionsReport, ProxySessionsRequest, ProxyUpdate,
    ProxyView,
};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::WatchStream;
use tonic::{Code, Streaming};

use crate::cluster::RemoteCluster;
use crate::link::{NodeClient, NodeLink};

/// A node sends four updates in this time.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
const RECONNECT_DELAY: Duration = Duration::from_millis(250);
/// The delay after a working stream has ended. The next attempt shows whether the node has exited.
const FIRST_RECONNECT_DELAY: Duration = Duration::from_millis(20);
/// A node accepts messages of up to 256 KiB.
const CONNECTIONS_PER_REPORT: usize = 2000;
/// Each line has the ID and the address of a node.
const MEMBERS_FILE: &str = "members.txt";

/// The reason why a node's stream has ended. Clients can see the message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WatchError {
    #[error("{}", root_cause(.0))]
    Connect(#[from] tonic::transport::Error),
    #[error("{}", std::error::Error::source(.0).map_or_else(|| .0.message().to_owned(), root_cause))]
    Stream(#[from] tonic::Status),
    #[error("no response")]
    Silent(#[from] tokio::time::error::Elapsed),
    #[error("the node has closed the connection")]
    Closed,
    #[error("the node cannot reach a majority")]
    NoLeader,
    #[error("the node {}", unsupported_peer_reason())]
    TooOld,
    #[error("node {0} responds at its address")]
    OtherNode(u64),
    #[error("the node belongs to another cluster, so restart the proxy after a recovery")]
    OtherCluster,
}

fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

/// Watches the `configured` nodes and those recorded in `dir`, and then the members that they report.
pub(crate) async fn watch_members(
    cluster: Arc<RemoteCluster>,
    configured: BTreeMap<NodeId, Endpoint>,
    dir: Option<PathBuf>,
) {
    let mut initial = dir.as_deref().map(read_members).unwrap_or_default();
    initial.retain(|_, address| cluster.tls.is_some() || address.is_local());
    cluster.members.send_replace(
        configured
            .clone()
            .into_iter()
            .chain(initial)
            .map(|(id, address)| (id, Some(address)))
            .collect(),
    );
    // Dropping a set stops its task.
    let (mut changes, mut watchers) = (
        cluster.members.subscribe(),
        BTreeMap::<NodeId, JoinSet<()>>::new(),
    );
    loop {
        let members = changes.borrow_and_update().clone();
        let removed: Vec<_> = watchers
            .keys()
            .copied()
            .filter(|id| !members.contains_key(id))
            .collect();
        for id in removed {
            watchers.remove(&id).unwrap_or_default().shutdown().await;
            cluster.links.send_modify(|links| drop(links.remove(&id)));
            cluster.update(|reports| {
                reports.by_node.remove(&id);
                reports.problems.remove(&id);
            });
        }
        for &id in members.keys() {
            watchers.entry(id).or_insert_with(|| {
                JoinSet::from_iter([watch_node(
                    cluster.clone(),
                    id,
                    configured.get(&id).cloned(),
                )])
            });
        }
        if let Some(dir) = dir.clone() {
            let _ = tokio::task::spawn_blocking(move || write_members(&dir, &members)).await;
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

pub(crate) fn read_members(dir: &Path) -> BTreeMap<NodeId, Endpoint> {
    let text = std::fs::read_to_string(dir.join(MEMBERS_FILE)).unwrap_or_default();
    text.lines()
        .filter_map(|line| line.split_once(' '))
        .filter_map(|(id, address)| Some((NodeId(id.parse().ok()?), address.parse().ok()?)))
        .collect()
}

fn write_members(dir: &Path, members: &BTreeMap<NodeId, Option<Endpoint>>) {
    let text: String = members
        .iter()
        .filter_map(|(id, address)| Some(format!("{id} {}\n", address.as_ref()?)))
        .collect();
    if let Err(error) =
        quorate_mysqld::replace_file(dir, MEMBERS_FILE, "members.new", text.as_bytes())
    {
        tracing::warn!(%error, dir = %dir.display(), "failed to record the nodes; the next start uses only the configured ones");
    }
}

async fn watch_node(cluster: Arc<RemoteCluster>, node: NodeId, configured: Option<Endpoint>) {
    let mut prefers_configured = true;
    loop {
        let reported = cluster.members.borrow().get(&node).cloned().flatten();
        let address = match prefers_configured {
            true => configured.clone().or(reported),
            false => reported.or(configured.clone()),
        };
        let mut was_connected = false;
        if let Some(address) = address {
            let Err(error) = receive(&cluster, node, &address).await;
            cluster.update(|reports| {
                if let Some(report) = reports.by_node.get_mut(&node) {
                    was_connected = std::mem::take(&mut report.is_connected);
                    report.is_unreachable = !was_connected;
                }
                prefers_configured ^= !was_connected;
                if reports.problems.insert(node, error.to_string()).is_none() {
                    tracing::warn!(%node, %address, %error, "the proxy has no connection to a node");
                }
            });
        }
        sleep(if was_connected {
            FIRST_RECONNECT_DELAY
        } else {
            RECONNECT_DELAY
        })
        .await;
    }
}

async fn open(
    cluster: &Arc<RemoteCluster>,
    node: NodeId,
    address: &Endpoint,
    replies: watch::Receiver<ProxyHoldReply>,
) -> Result<(NodeClient, Streaming<ProxyUpdate>), WatchError> {
    let target = (cluster.net.clone(), cluster.tls.clone(), address.clone());
    let connector = tower::service_fn(move |_: http::Uri| {
        let (net, tls, address) = target.clone();
        async move {
            ProxyPortService::Rpc
                .connect(&*net, tls.as_ref(), node, &address)
                .await
                .map(TokioIo::new)
        }
    });
    // Without the box, Rust 1.90 cannot prove that this function's future is `Send`.
    let channel = tonic::transport::Endpoint::from_static("http://quorate")
        .connect_with_connector(connector)
        .boxed()
        .await?;
    let mut client = NodeClient::new(channel).max_decoding_message_size(usize::MAX);
    // No message has the node's version, but this method came with the oldest supported release. It
    // rejects an empty request at once.
    let probe = client.cancelled(CancelledRequest::default()).await;
    if probe.is_err_and(|status| status.code() == Code::Unimplemented) {
        return Err(WatchError::TooOld);
    }
    let updates = client
        .watch(WatchStream::from_changes(replies))
        .await?
        .into_inner();
    Ok((client, updates))
}

/// Connects to a node, and returns its current view.
pub(crate) async fn fetch_view(
    cluster: &Arc<RemoteCluster>,
    node: NodeId,
    address: &Endpoint,
) -> Result<ProxyView, WatchError> {
    let replies = watch::Sender::default();
    let (_client, mut updates) = timeout(
        SILENCE_TIMEOUT,
        open(cluster, node, address, replies.subscribe()),
    )
    .await??;
    let update = timeout(SILENCE_TIMEOUT, updates.message()).await??;
    let view = update
        .and_then(|update| update.view)
        .ok_or(WatchError::Closed)?;
    match view.node == node.0 {
        true => Ok(view),
        false => Err(WatchError::OtherNode(view.node)),
    }
}

/// Avoids loopback for a node on this machine, if that also responds at the machine's network address. Accounts match the
/// proxy's address, so all nodes should see the same one.
async fn network_address(
    cluster: &Arc<RemoteCluster>,
    node: NodeId,
    address: &Endpoint,
) -> Result<Endpoint, WatchError> {
    let members: Vec<_> = cluster
        .members
        .borrow()
        .values()
        .flatten()
        .cloned()
        .collect();
    let lookup = cluster.net.address_seen_by(address, &members);
    let Ok(Some(own)) = timeout(SILENCE_TIMEOUT, lookup).await else {
        return Ok(address.clone());
    };
    // In this order, a node that is just starting does not seem to listen only on loopback.
    let over_loopback = fetch_view(cluster, node, address).await;
    match fetch_view(cluster, node, &own).await {
        Ok(_) => Ok(own),
        Err(_) => over_loopback.map(|_| address.clone()),
    }
}

/// Sends `node` the connections to its server, without delaying the stream.
fn report_sessions(
    cluster: &RemoteCluster,
    node: NodeId,
    request: ProxySessionsRequest,
    mut client: NodeClient,
) {
    let mut connections = Vec::new();
    match (cluster.ports.get(), request.cancel) {
        (Some(ports), Some(command)) => ports.cancel(command.into()),
        (Some(ports), None) => connections = ports.connections(),
        (None, _) => {}
    }
    connections.retain(|one| one.node == node.0);
    tokio::spawn(timeout(SILENCE_TIMEOUT, async move {
        loop {
            let report = ProxySessionsReport {
                request_id: request.id,
                connections: connections
                    .split_off(connections.len().saturating_sub(CONNECTIONS_PER_REPORT)),
                has_more: !connections.is_empty(),
            };
            if client.report_sessions(report).await.is_err() || connections.is_empty() {
                return;
            }
        }
    }));
}

/// Connects to a node, and applies its updates until that fails.
async fn receive(
    cluster: &Arc<RemoteCluster>,
    node: NodeId,
    address: &Endpoint,
) -> Result<std::convert::Infallible, WatchError> {
    let address = &network_address(cluster, node, address).await?;
    let replies = watch::Sender::<ProxyHoldReply>::default();
    let (client, mut updates) = timeout(
        SILENCE_TIMEOUT,
        open(cluster, node, address, replies.subscribe()),
    )
    .await??;
    cluster.links.send_modify(|links| {
        drop(links.insert(
            node,
            Arc::new(NodeLink::new(address.clone(), client.clone())),
        ))
    });
    let (mut programs, mut last_view) = (Arc::new(StoredPrograms::unlisted()), None);
    let mut reply = std::pin::pin!(Fuse::terminated());
    loop {
        let update = tokio::select! {
            biased;
            (hold_id, is_idle) = &mut reply => {
                replies.send_modify(|reply| (reply.hold_id, reply.is_idle) = (hold_id, is_idle));
                continue;
            }
            update = timeout(SILENCE_TIMEOUT, updates.message()) => update??.ok_or(WatchError::Closed)?,
        };
        programs = update
            .programs
            .map_or(programs, |names| Arc::new(names.into()));
        last_view = update.view.or(last_view);
        let view = last_view.clone().unwrap_or_default();
        if view.node != node.0 {
            return Err(WatchError::OtherNode(view.node));
        }
        // The first node to respond may be a survivor of a cluster that was given up.
        if !view.has_leader_contact && cluster.reports.borrow().newest.is_none() {
            return Err(WatchError::NoLeader);
        }
        let (mut is_own_cluster, mut was_connected) = (false, false);
        cluster.update(|reports| {
            was_connected = reports.is_connected(node);
            is_own_cluster = reports.insert(view, programs.clone());
        });
        if !is_own_cluster {
            return Err(WatchError::OtherCluster);
        }
        if !was_connected {
            tracing::info!(%node, %address, "connected to node");
        }
        // This is also the sign of life without which the node closes this proxy's sessions.
        replies.send_modify(|reply| reply.report = Some(cluster.own_report()));
        if let Some(request) = update.sessions {
            report_sessions(cluster, node, request, client.clone());
        }
        if let Some(request) = update.hold {
            let held = cluster
                .ports
                .get()
                .zip(request.epoch)
                .map(|(ports, epoch)| ports.hold(epoch.into(), request));
            let hold_id = update.hold_id;
            reply.set(
                OptionFuture::from(held)
                    .map(move |is_idle| (hold_id, is_idle.flatten() != Some(false)))
                    .fuse(),
            );
        }
    }
}
