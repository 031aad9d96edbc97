//! The gRPC service behind `quorate sessions`, which lists and kills the client sessions of the cluster.
//!
//! mysqld knows what a connection is doing, its gate knows the client's machine, and its proxy knows why it is pinned or
//! waiting. Each is asked on request, so that statements cost nothing more.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_mysqld::{AdminSession, AdminSessionError, SessionActivity};
use quorate_net::{CallerIdentity, Endpoint};
use quorate_proxy::{
    GateHandle, Interruptions, ProxyHandle, STANDALONE, SessionOrigin, WriteThrottle,
    assigns_session_id,
};
use quorate_types::{NodeId, Role, error_chain};
use quorate_wire::v1::sessions_client::SessionsClient;
use quorate_wire::v1::sessions_server::Sessions;
use quorate_wire::v1::{
    KillSessionReply, KillSessionRequest, ListSessionsReply, ListSessionsRequest,
    ProxiedConnection, ServerSession,
};
use tokio::runtime::Handle;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::api::audit::{describe_requester, identify_requester};
use crate::core::context::NodeContext;
use crate::core::server::ServerHandle;
use crate::feature_state::FeatureState;
use crate::feature_state::connected_proxies::display_address;
use crate::interruptions::NodeInterruptions;
use crate::rpc::{RpcResult, require_node_caller, unavailable};

const SERVER_TIMEOUT: Duration = Duration::from_secs(2);
/// A peer needs longer than its server, so that it can name the cause.
const PEER_TIMEOUT: Duration = Duration::from_millis(2500);

#[derive(Clone)]
pub(crate) struct SessionsService {
    context: Arc<NodeContext>,
    server: Arc<dyn ServerHandle>,
    proxy: ProxyHandle,
    interruptions: NodeInterruptions,
    throttle: WriteThrottle,
    /// Requests from other nodes arrive on the Raft runtime, which must not do this work.
    runtime: Handle,
}

impl SessionsService {
    pub(crate) fn new(
        context: &Arc<NodeContext>,
        server: Arc<dyn ServerHandle>,
        proxy: &ProxyHandle,
        gate: &GateHandle,
        throttle: &WriteThrottle,
    ) -> Self {
        Self {
            context: context.clone(),
            server,
            proxy: proxy.clone(),
            interruptions: NodeInterruptions::new(context, gate),
            throttle: throttle.clone(),
            runtime: Handle::current(),
        }
    }

    fn peer(&self, node: NodeId) -> Result<SessionsClient<Channel>, Status> {
        let channel = self.context.clients.channel(node);
        let unknown = || Status::failed_precondition(format!("the cluster has no node {node}"));
        Ok(SessionsClient::new(channel.ok_or_else(unknown)?).max_decoding_message_size(usize::MAX))
    }

    async fn query<T>(
        &self,
        work: impl AsyncFnOnce(&mut AdminSession) -> Result<T, AdminSessionError>,
    ) -> Result<T, Status> {
        let run = async {
            let mut session = self.server.open_session().await.map_err(unavailable)?;
            work(&mut session).await.map_err(unavailable)
        };
        let result = timeout(SERVER_TIMEOUT, run).await;
        result.map_err(|_| Status::unavailable("mysqld did not respond"))?
    }

    /// Returns a function that names the machine of a session on this node's server.
    fn machine_namer(&self) -> impl Fn(&SessionActivity, Option<&SessionOrigin>) -> String {
        let (book, own) = (&self.context.address_book, self.context.node());
        let host_of = |node| {
            let address = book.display_address(node).parse::<Endpoint>().ok()?;
            Some((node, address.host()?.to_owned()))
        };
        let nodes = book.nodes().into_iter().chain([own]);
        let hosts: BTreeMap<_, _> = nodes.filter_map(host_of).collect();
        move |session, origin| {
            let (client, node) = match origin {
                Some(origin) => (origin.client, origin.node),
                None => (session.host.parse::<IpAddr>().ok(), own),
            };
            match client.filter(|address| !address.is_loopback()) {
                Some(address) => address.to_string(),
                None => hosts.get(&node).cloned().unwrap_or_default(),
            }
        }
    }

    async fn list_own(self) -> ListSessionsReply {
        let node = self.context.node();
        let mut reply = ListSessionsReply {
            connections: self.proxy.connections(),
            ..ListSessionsReply::default()
        };
        if self.context.config.witness {
            return reply;
        }
        let proxies = &FeatureState::of(&self.context).proxies;
        let origins = self.server.gate_sessions();
        // A standalone proxy is believed only about the connections from its own address.
        let is_credible = |address, one: &ProxiedConnection| {
            let client = origins
                .get(&one.connection_id.into())
                .and_then(|it| it.client);
            one.node == node.0
                && client == Some(address)
                && assigns_session_id(STANDALONE, one.session_id)
        };
        let (activity, reports) = tokio::join!(
            self.query(async |session| session.activity().await),
            proxies.ask_for_sessions(None, None, is_credible)
        );
        let origins = self.server.gate_sessions();
        for (address, report) in reports {
            let Some(mut connections) = report else {
                reply.gaps.push(format!(
                    "the proxy at {} did not respond to node {node} or runs an older release, so its sessions show no pins or waits", display_address(address)
                ));
                continue;
            };
            reply.connections.append(&mut connections);
        }
        let activity = match activity {
            Ok(activity) => activity,
            Err(error) => {
                reply.gaps.push(missing(node, error.message()));
                return reply;
            }
        };
        if !activity.has_all_blockers {
            reply.gaps.push(format!(
                "node {node} has waits for too many different rows to find all blockers; look for the oldest transaction"
            ));
        }
        let (paced, machine_of) = (self.throttle.paced_connections(), self.machine_namer());
        let sessions = activity.sessions.into_iter().map(|one| ServerSession {
            node: node.0,
            connection_id: one.id,
            machine: machine_of(&one, origins.get(&one.id.into())),
            is_internal: one.is_internal(),
            is_paced: paced.contains(&one.id),
            user: one.user,
            schema: one.schema,
            statement: one.statement,
            state: one.state,
            duration_s: one.duration_s,
            transaction_age_s: one.transaction_age_s,
            blocked_by: one.blocked_by.into_iter().collect(),
        });
        reply.sessions = sessions.collect();
        reply
    }

    async fn list_peer(&self, node: NodeId, role: Role) -> ListSessionsReply {
        let ask = async {
            if role == Role::Down {
                return Err(Status::unavailable("it is unreachable"));
            }
            let mut peer = self.peer(node)?;
            let reply = timeout(PEER_TIMEOUT, peer.list(ListSessionsRequest::default())).await;
            reply.map_err(|_| Status::unavailable("it did not respond"))?
        };
        let incomplete = |error: Status| ListSessionsReply {
            gaps: vec![match error.code() {
                tonic::Code::Unimplemented => missing(node, "it runs an older release"),
                _ => missing(node, error.message()),
            }],
            ..ListSessionsReply::default()
        };
        ask.await.map_or_else(incomplete, Response::into_inner)
    }

    /// Returns false if the server has no such connection.
    async fn kill_own(self, request: KillSessionRequest) -> Result<bool, Status> {
        let (node, id) = (self.context.node(), request.connection_id);
        // The proxy comes first, because it would repeat the command on another server if this one failed in between.
        if let Some(command) = request.command {
            self.proxy.cancel(command.into());
            self.interruptions.report_kill(command.into()).await;
            let origin = self.server.gate_sessions().remove(&id.into());
            let address = origin.and_then(|origin| origin.client);
            if address.is_some() && assigns_session_id(STANDALONE, command.session_id) {
                let proxies = &FeatureState::of(&self.context).proxies;
                proxies
                    .ask_for_sessions(address, Some(command), |_, _| false)
                    .await;
            }
        }
        let found = self.query(async |session| session.find_session(id).await);
        let Some(target) = found.await? else {
            return Ok(false);
        };
        if target.is_internal() {
            return Err(Status::failed_precondition(format!(
                "{node}:{id} belongs to Quorate or to mysqld, and is not a client's session"
            )));
        }
        let action = match request.only_query {
            true => "cancel the statement of",
            false => "close",
        };
        let description = format!("{action} session {node}:{id} of {:?}", target.user);
        let requester = describe_requester(request.ordered_by.as_ref());
        let recent = &self.context.recent;
        recent.record_admin_request(node, &description, requester);
        self.query(async |session| match request.only_query {
            true => session.kill_query(id.into()).await.map(|()| true),
            false => session.kill_client_session(id.into()).await.map(|_| true),
        })
        .await
    }
}

fn missing(node: NodeId, reason: &str) -> String {
    format!("the sessions on node {node} are missing: {reason}")
}

fn aborted(error: tokio::task::JoinError) -> Status {
    Status::unavailable(error_chain(&error))
}

#[tonic::async_trait]
impl Sessions for SessionsService {
    async fn list(&self, request: Request<ListSessionsRequest>) -> RpcResult<ListSessionsReply> {
        let (request, view) = (require_node_caller(request)?, self.context.cluster_view());
        let peers = view.nodes.iter();
        let peers = peers.filter(|(id, _)| request.asks_peers && **id != self.context.node());
        let (own, others) = tokio::join!(
            self.runtime.spawn(self.clone().list_own()),
            join_all(peers.map(|(id, node)| self.list_peer(*id, node.role)))
        );
        let mut all = own.map_err(aborted)?;
        for reply in others {
            all.sessions.extend(reply.sessions);
            all.connections.extend(reply.connections);
            all.gaps.extend(reply.gaps);
        }
        Ok(Response::new(all))
    }

    async fn kill(&self, request: Request<KillSessionRequest>) -> RpcResult<KillSessionReply> {
        let caller = CallerIdentity::from_request(&request);
        let mut request = require_node_caller(request)?;
        request.ordered_by = identify_requester(&caller, request.ordered_by);
        if request.node != self.context.node().0 {
            return self.peer(NodeId(request.node))?.kill(request).await;
        }
        let killed = self.runtime.spawn(self.clone().kill_own(request));
        let is_found = killed.await.map_err(aborted)??;
        Ok(Response::new(KillSessionReply { is_found }))
    }
}
