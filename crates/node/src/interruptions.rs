//! Exchanges with other nodes what a proxy cannot see of an interrupted statement: that a user had cancelled it,
//! and why its server has exited.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use quorate_mysqld::ExitCause;
use quorate_proxy::{
    Cancellation, CancelledCommand, CancelledStatements, GateHandle, Interruptions, ProxyHandle,
    assigns_session_id, decode_cancelled, encode_cancelled,
};
use quorate_types::{Epoch, NodeId, Role};
use quorate_wire::v1::interruptions_client::InterruptionsClient;
use quorate_wire::v1::{
    CancelledReply, CancelledRequest, LastExitReply, LastExitRequest, ReportKillReply,
    ReportKillRequest, interruptions_server,
};
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status};

use crate::core::context::NodeContext;
use crate::rpc::{RpcResult, invalid, require_node_caller};

/// How long a `KILL` waits for the node of its target.
const REPORT_KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a request waits for mysqld to exit. A process closes its sockets before that.
const EXIT_TIMEOUT: Duration = Duration::from_millis(1500);
/// An older exit cannot be the one that a proxy has just noticed.
const RECENT_EXIT: Duration = Duration::from_secs(5);

/// Asks any node on behalf of this node's proxy, and responds for this node's server.
#[derive(Clone)]
pub(crate) struct NodeInterruptions {
    context: Arc<NodeContext>,
    gate: GateHandle,
}

impl NodeInterruptions {
    pub(crate) fn new(context: &Arc<NodeContext>, gate: &GateHandle) -> Self {
        Self {
            context: context.clone(),
            gate: gate.clone(),
        }
    }

    pub(crate) async fn local_cancelled(
        &self,
        request: CancelledRequest,
    ) -> RpcResult<CancelledReply> {
        let epoch = request
            .epoch
            .ok_or_else(|| invalid("the request has no epoch"))?;
        let cancelled = self.gate.cancelled_statements(epoch.into()).await;
        let cancelled = cancelled.ok_or_else(|| Status::not_found("no such demotion is known"))?;
        Ok(Response::new(encode_cancelled(&cancelled)))
    }

    pub(crate) async fn local_exit(&self) -> LastExitReply {
        let (mut exits, asked_at) = (self.context.shared.last_exit.subscribe(), Instant::now());
        let recent = exits.wait_for(|exit| {
            exit.as_ref()
                .is_some_and(|(at, _)| *at + RECENT_EXIT > asked_at)
        });
        let exit = timeout(EXIT_TIMEOUT, recent)
            .await
            .ok()
            .and_then(|exit| exit.ok()?.clone());
        let mut reply = LastExitReply::default();
        match exit.map(|(_, cause)| cause).unwrap_or_default() {
            ExitCause::Unknown => {}
            ExitCause::Killed => reply.was_killed = true,
            ExitCause::Crashed(connections) => reply.crashed_connections = connections,
        }
        reply
    }

    async fn report_kill_to(&self, node: NodeId, request: ReportKillRequest) {
        if let Some(channel) = self.context.clients.channel(node) {
            let mut peer = InterruptionsClient::new(channel);
            // The report of the next demotion is the fallback.
            let _ = timeout(REPORT_KILL_TIMEOUT, peer.report_kill(request)).await;
        }
    }
}

impl Interruptions for NodeInterruptions {
    fn cancelled_statements(&self, epoch: Epoch) -> BoxFuture<'_, Option<CancelledStatements>> {
        async move {
            let node = epoch.0.leader.node;
            if node == self.context.node() {
                return self.gate.cancelled_statements(epoch).await;
            }
            let mut peer = InterruptionsClient::new(self.context.clients.channel(node)?);
            let epoch = Some(epoch.into());
            let reply = peer.cancelled(CancelledRequest { epoch }).await.ok()?;
            Some(decode_cancelled(reply.into_inner()))
        }
        .boxed()
    }

    fn last_exit(&self, node: NodeId) -> BoxFuture<'_, Option<LastExitReply>> {
        async move {
            if node == self.context.node() {
                return Some(self.local_exit().await);
            }
            let mut peer = InterruptionsClient::new(self.context.clients.channel(node)?);
            Some(peer.last_exit(LastExitRequest {}).await.ok()?.into_inner())
        }
        .boxed()
    }

    fn report_kill(&self, command: CancelledCommand) -> BoxFuture<'_, ()> {
        let request = ReportKillRequest {
            session_id: command.session_id,
            command_number: command.command_number,
            only_query: command.cancellation == Cancellation::Query,
        };
        let view = self.context.cluster_view();
        let peers = view.nodes.iter();
        let peers =
            peers.filter(|(id, node)| **id != self.context.node() && node.role != Role::Down);
        let peers = peers.filter(|(id, _)| assigns_session_id(**id, command.session_id));
        let reports = peers.map(|(id, _)| self.report_kill_to(*id, request));
        join_all(reports).map(drop).boxed()
    }
}

/// The gRPC service for the proxies of other nodes.
pub(crate) struct InterruptionsService {
    pub(crate) local: NodeInterruptions,
    pub(crate) proxy: ProxyHandle,
}

#[tonic::async_trait]
impl interruptions_server::Interruptions for InterruptionsService {
    async fn cancelled(&self, request: Request<CancelledRequest>) -> RpcResult<CancelledReply> {
        let request = require_node_caller(request)?;
        self.local.local_cancelled(request).await
    }

    async fn last_exit(&self, request: Request<LastExitRequest>) -> RpcResult<LastExitReply> {
        require_node_caller(request)?;
        Ok(Response::new(self.local.local_exit().await))
    }

    async fn report_kill(&self, request: Request<ReportKillRequest>) -> RpcResult<ReportKillReply> {
        self.proxy.cancel(require_node_caller(request)?.into());
        Ok(Response::new(ReportKillReply {}))
    }
}
