//! The node's side of fresh reads, which are replica reads that must see recent commits (protocol
//! 6).
//!
//! Before the proxy sends such a read to a replica, it obtains a Raft read index and waits until
//! the replica's mysqld has executed everything up to that index. This module implements both
//! steps, for the local mysqld and, over gRPC, for those of other nodes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use quorate_mysqld::{AdminSession, Host};
use quorate_net::Net;
use quorate_proxy::{
    ClientProcess, ClusterWatch, FreshReadError, FreshReadSource, ProxyHandle,
    ServerDependentViewNames, SessionConnection,
};
use quorate_types::{LogIndex, NodeId, ReadFreshness, Role};
use quorate_wire::v1::reads_client::ReadsClient;
use quorate_wire::v1::reads_server::Reads;
use quorate_wire::v1::{
    FindSessionsReply, FindSessionsRequest, HasSnapshotReply, HasSnapshotRequest, LocalNamesReply,
    LocalNamesRequest, LockedServerReply, LockedServerRequest, ShownReply, ShownRequest,
    find_sessions_reply,
};
use tokio::sync::Mutex;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use crate::core::context::NodeContext;
use crate::core::server::ManagedServer;
use crate::rpc::{RpcResult, require_node_caller};

/// Timeout for each step that a fresh read waits for.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Registers the [`FreshReadSource`] implementation, after which sessions on the read-only port can
/// request fresh reads.
pub(crate) fn start<N: Net, H: Host>(
    context: &Arc<NodeContext>,
    server: &Arc<ManagedServer<N, H>>,
) {
    let fresh = ConsistentReadWaiter {
        context: Arc::downgrade(context),
        configured_freshness: context.config.read_only.freshness,
        server: server.clone(),
        session: Mutex::default(),
    };
    // This function is called only once, so `set` cannot fail.
    let _ = context.serving.fresh_reads.set(Arc::new(fresh));
}

/// The node's implementation of [`FreshReadSource`].
struct ConsistentReadWaiter<N, H: Host> {
    /// A weak reference, because the context owns this struct.
    context: std::sync::Weak<NodeContext>,
    configured_freshness: Option<ReadFreshness>,
    server: Arc<ManagedServer<N, H>>,
    /// The session for waiting until mysqld has executed a GTID set. It is locked during the wait,
    /// and one wait serves many reads.
    session: Mutex<Option<AdminSession>>,
}

impl<N: Net, H: Host> FreshReadSource for ConsistentReadWaiter<N, H> {
    fn configured_freshness(&self) -> Option<ReadFreshness> {
        self.configured_freshness
    }

    fn read_index(&self) -> BoxFuture<'_, Result<LogIndex, FreshReadError>> {
        async {
            let context = self.context.upgrade().ok_or(FreshReadError::ShuttingDown)?;
            let barrier = timeout(WAIT_TIMEOUT, context.raft.barrier()).await;
            let barrier = barrier.map_err(|_| FreshReadError::MajorityTimeout)?;
            barrier.map_err(|error| FreshReadError::ReadIndex(Arc::new(error)))
        }
        .boxed()
    }

    fn wait_until_visible(
        &self,
        node: NodeId,
        upto: LogIndex,
    ) -> BoxFuture<'_, Result<LogIndex, FreshReadError>> {
        async move {
            let context = self.context.upgrade().ok_or(FreshReadError::ShuttingDown)?;
            if node == context.node() {
                return self.wait_for_local_server(&context, upto).await;
            }
            let channel = context.clients.channel(node);
            let channel = channel.ok_or(FreshReadError::UnknownAddress { node })?;
            let request = ShownRequest { upto: upto.0 };
            let shown = ReadsClient::new(channel).shown(request).await;
            let shown = shown.map_err(|status| peer_error(node, &status))?;
            Ok(LogIndex(shown.into_inner().upto))
        }
        .boxed()
    }

    fn has_snapshot(&self, node: NodeId, connection_id: u32) -> BoxFuture<'_, bool> {
        let lookup = async move {
            let context = self.context.upgrade()?;
            if node == context.node() {
                let open = self.server.client_sessions.open_transactions().await;
                let own = open
                    .iter()
                    .find(|txn| txn.session == u64::from(connection_id));
                return Some(own?.is_snapshot_read);
            }
            let mut peer = ReadsClient::new(context.clients.channel(node)?);
            let reply = peer
                .has_snapshot(HasSnapshotRequest { connection_id })
                .await;
            Some(reply.ok()?.into_inner().has_snapshot)
        };
        timeout(WAIT_TIMEOUT, lookup)
            .map(|found| found == Ok(Some(true)))
            .boxed()
    }

    fn local_views(
        &self,
        node: NodeId,
        known: u64,
    ) -> BoxFuture<'_, Result<(u64, Option<ServerDependentViewNames>), FreshReadError>> {
        async move {
            let context = self.context.upgrade().ok_or(FreshReadError::ShuttingDown)?;
            if node == context.node() {
                let names = context.serving.views.names(known);
                return names.ok_or(FreshReadError::ViewsNotLoaded);
            }
            let channel = context.clients.channel(node);
            let channel = channel.ok_or(FreshReadError::UnknownAddress { node })?;
            let request = LocalNamesRequest { version: known };
            let reply = ReadsClient::new(channel).local_names(request).await;
            let reply = reply.map_err(|status| peer_error(node, &status))?;
            let reply = reply.into_inner();
            let names = reply.names.into_iter().map(Vec::from);
            let names = (!reply.is_known).then(|| ServerDependentViewNames::from_list(names));
            Ok((reply.version, names))
        }
        .boxed()
    }

    fn server_locked_elsewhere<'a>(
        &'a self,
        client: &'a ClientProcess,
    ) -> BoxFuture<'a, Result<Option<NodeId>, FreshReadError>> {
        async move {
            let context = self.context.upgrade().ok_or(FreshReadError::ShuttingDown)?;
            let view = context.cluster_view();
            let peers = view
                .nodes
                .iter()
                .filter(|(id, node)| **id != context.node() && node.role != Role::Down);
            let replies =
                join_all(peers.map(|(id, _)| ask_for_locked_server(&context, *id, client))).await;
            // One holder makes the other replies irrelevant.
            let found = replies.iter().flatten().find_map(|server| *server);
            match replies.into_iter().find_map(Result::err) {
                Some(error) if found.is_none() => Err(error),
                _ => Ok(found),
            }
        }
        .boxed()
    }

    fn find_sessions_elsewhere(&self, id: u32) -> BoxFuture<'_, Vec<SessionConnection>> {
        async move {
            let Some(context) = self.context.upgrade() else {
                return Vec::new();
            };
            let view = context.cluster_view();
            let peers = view.nodes.iter();
            let peers =
                peers.filter(|(peer, node)| **peer != context.node() && node.role != Role::Down);
            let replies = join_all(peers.map(|(peer, _)| ask_for_sessions(&context, *peer, id)));
            replies.await.into_iter().flatten().flatten().collect()
        }
        .boxed()
    }
}

async fn ask_for_sessions(
    context: &NodeContext,
    node: NodeId,
    id: u32,
) -> Option<Vec<SessionConnection>> {
    let mut peer = ReadsClient::new(context.clients.channel(node)?);
    let reply = timeout(WAIT_TIMEOUT, peer.find_sessions(FindSessionsRequest { id })).await;
    let connections = reply.ok()?.ok()?.into_inner().connections.into_iter();
    let connections = connections.map(|one| SessionConnection {
        session_id: one.session_id,
        node: NodeId(one.node),
        connection_id: one.connection_id,
        user: one.user,
        command_number: one.is_busy.then_some(one.command_number),
        is_id_known: one.is_id_known,
        former_id: Some(one.former_id).filter(|id| *id != 0),
    });
    Some(connections.collect())
}

async fn ask_for_locked_server(
    context: &NodeContext,
    node: NodeId,
    client: &ClientProcess,
) -> Result<Option<NodeId>, FreshReadError> {
    let channel = context.clients.channel(node);
    let mut peer = ReadsClient::new(channel.ok_or(FreshReadError::UnknownAddress { node })?);
    let request = LockedServerRequest {
        address: client
            .address
            .map(|address| address.to_string())
            .unwrap_or_default(),
        user: client.user.clone(),
        process_id: client.process_id.clone(),
    };
    match timeout(WAIT_TIMEOUT, peer.locked_server(request)).await {
        Ok(Ok(reply)) => Ok(reply.into_inner().node.map(NodeId)),
        // A node that waits to join has no clients.
        Ok(Err(status)) if status.code() == tonic::Code::Unimplemented => Ok(None),
        Ok(Err(status)) => Err(peer_error(node, &status)),
        Err(_) => Err(peer_error(node, &Status::deadline_exceeded("timed out"))),
    }
}

impl<N: Net, H: Host> ConsistentReadWaiter<N, H> {
    /// Waits until the local mysqld has executed all transactions accepted up to log index `upto`.
    /// Returns the highest index for which that is known.
    async fn wait_for_local_server(
        &self,
        context: &NodeContext,
        upto: LogIndex,
    ) -> Result<LogIndex, FreshReadError> {
        let node = context.node();
        self.server.feed_pace.hurry();
        let mut applied = context.raft.applied_state();
        let known = timeout(
            WAIT_TIMEOUT,
            applied.wait_for(|state| state.index() >= upto),
        )
        .await;
        let Ok(Ok(state)) = known.map(|known| known.map(|state| state.clone())) else {
            return Err(FreshReadError::LogLag { node });
        };
        let mut cached_session = self.session.lock().await;
        let session = self.server.reuse_or_connect(cached_session.take()).await;
        let mut session = session.map_err(|error| FreshReadError::Mysqld(Arc::new(error)))?;
        let has_executed = session.wait_for_gtids(&state.accepted, WAIT_TIMEOUT.as_secs_f64());
        let has_executed = timeout(2 * WAIT_TIMEOUT, has_executed).await;
        let has_executed = has_executed.map_err(|_| FreshReadError::MysqldTimeout)?;
        let has_executed = has_executed.map_err(|error| FreshReadError::Mysqld(Arc::new(error)))?;
        *cached_session = Some(session);
        match has_executed {
            true => Ok(state.index()),
            false => Err(FreshReadError::ReplicationLag { node }),
        }
    }
}

fn peer_error(node: NodeId, status: &Status) -> FreshReadError {
    let message = status.message().to_owned();
    FreshReadError::Peer { node, message }
}

/// The gRPC service through which other nodes wait for the local mysqld to catch up before they
/// send it a fresh read.
pub(crate) struct ReplicaCatchUpWaitService {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) proxy: ProxyHandle,
}

#[tonic::async_trait]
impl Reads for ReplicaCatchUpWaitService {
    async fn shown(&self, request: Request<ShownRequest>) -> RpcResult<ShownReply> {
        let upto = LogIndex(require_node_caller(request)?.upto);
        let reads = self.context.serving.fresh_reads();
        let reads = reads.ok_or_else(|| Status::unavailable("the node is still starting"))?;
        let shown = reads.wait_until_visible(self.context.node(), upto).await;
        let shown = shown.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(ShownReply { upto: shown.0 }))
    }

    async fn has_snapshot(
        &self,
        request: Request<HasSnapshotRequest>,
    ) -> RpcResult<HasSnapshotReply> {
        let connection_id = require_node_caller(request)?.connection_id;
        let reads = self.context.serving.fresh_reads();
        let reads = reads.ok_or_else(|| Status::unavailable("the node is still starting"))?;
        let has_snapshot = reads.has_snapshot(self.context.node(), connection_id).await;
        Ok(Response::new(HasSnapshotReply { has_snapshot }))
    }

    async fn locked_server(
        &self,
        request: Request<LockedServerRequest>,
    ) -> RpcResult<LockedServerReply> {
        let request = require_node_caller(request)?;
        let client = ClientProcess {
            address: request.address.parse().ok(),
            user: request.user,
            process_id: request.process_id,
        };
        let node = self.proxy.server_locked_by(&client).map(|node| node.0);
        Ok(Response::new(LockedServerReply { node }))
    }

    async fn find_sessions(
        &self,
        request: Request<FindSessionsRequest>,
    ) -> RpcResult<FindSessionsReply> {
        let found = self.proxy.find_sessions(require_node_caller(request)?.id);
        let connections = found
            .into_iter()
            .map(|one| find_sessions_reply::Connection {
                session_id: one.session_id,
                node: one.node.0,
                connection_id: one.connection_id,
                user: one.user,
                is_busy: one.command_number.is_some(),
                command_number: one.command_number.unwrap_or(0),
                is_id_known: one.is_id_known,
                former_id: one.former_id.unwrap_or_default(),
            });
        let connections = connections.collect();
        Ok(Response::new(FindSessionsReply { connections }))
    }

    async fn local_names(&self, request: Request<LocalNamesRequest>) -> RpcResult<LocalNamesReply> {
        local_names(&self.context, require_node_caller(request)?.version)
    }
}

pub(crate) fn local_names(context: &NodeContext, known: u64) -> RpcResult<LocalNamesReply> {
    let names = context.serving.views.names(known);
    let (version, names) =
        names.ok_or_else(|| Status::unavailable(FreshReadError::ViewsNotLoaded.to_string()))?;
    let is_known = names.is_none();
    let names = names.map(|names| names.to_list()).unwrap_or_default();
    Ok(Response::new(LocalNamesReply {
        version,
        is_known,
        names: names.into_iter().map(Into::into).collect(),
    }))
}
