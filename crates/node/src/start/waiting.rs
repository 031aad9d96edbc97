//! Serves status requests while a new node waits to discover its cluster.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture, join};
use quorate_config::Config;
use quorate_consensus::apply::APPLY_LEVEL;
use quorate_net::ClusterTls;
use quorate_types::release::VERSION;
use quorate_types::{ClusterView, Incarnation, NodeId, NodeView, Role};
use quorate_wire::status_json::StatusJson;
use quorate_wire::v1::admin_server::{Admin, AdminServer};
use quorate_wire::v1::{
    AcceptErrantReply, AcceptErrantRequest, AlterTableReply, AlterTableRequest, ChangeMemberReply,
    ChangeMemberRequest, CheckReply, CheckRequest, ChecksumTableRequest, CloneReply, CloneRequest,
    CopyInstallationRequest, ExportRequest, FollowReply, FollowRequest, ForceServerReply,
    ForceServerRequest, HistoryReply, HistoryRequest, HoldReply, HoldRequest, JoinReply,
    JoinRequest, JudgeServerReply, JudgeServerRequest, KeepDataReply, KeepDataRequest,
    MembersReply, MembersRequest, NodeStatusReply, NodeStatusRequest, RestartReply, RestartRequest,
    SettingsReply, SettingsRequest, StatusReply, StatusRequest, SwitchoverReply, SwitchoverRequest,
    TemplateReply, TemplateRequest, VerdictReply, VerdictRequest, VerifyRequest,
};
use quorate_wire::{NodeStatusReport, RaftRole};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::announce::serve_unjoined;
use crate::api::export::ExportStreamItem;
use crate::api::installation::InstallationStream;
use crate::api::metrics::waiting_node_registry;
use crate::core::peers::handshakes::{accept_tls, authenticate};
use crate::http::{HealthCheckError, StatusSource};
use crate::rpc::RpcResult;
use crate::start::listeners::Listeners;
use crate::verify::{ChecksumResult, VerifyResult};
use crate::view::status_stream::StatusStream;

/// How long in-flight requests may take to finish once the cluster has been discovered.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

const BOOTSTRAP_HINT: &str = ". If the cluster is new, bootstrap exactly one node: `quorate install --bootstrap`, \
    `systemctl start quorate-bootstrap` or `quorate node --bootstrap`";

/// A minimal admin and HTTP service for a node that is not in a cluster yet. It reports that the
/// node is waiting, and rejects all other requests.
#[derive(Clone)]
pub(crate) struct UnjoinedNodeService {
    report: NodeStatusReport,
    initial_members: Vec<u64>,
    /// Whether the node has a cluster's data without a usable Raft log. No peer may then bootstrap.
    pub(crate) has_orphaned_data: bool,
}

impl UnjoinedNodeService {
    pub(crate) fn new(config: &Config, incarnation: Incarnation) -> Self {
        let peers = config.peers.iter();
        let peer_names: Vec<String> = peers
            .map(|(node, peer)| format!("node {node} ({})", peer.dial_grpc()))
            .collect();
        let view = NodeView {
            role: Role::Repairing,
            message: format!(
                "not in a cluster yet, waiting for a peer that belongs to one: {}{}",
                peer_names.join(", "),
                match (config.auto_bootstrap, config.join_only) {
                    (true, _) =>
                        "; a new cluster is bootstrapped only if all nodes respond and are empty",
                    (false, true) => "",
                    (false, false) => BOOTSTRAP_HINT,
                }
            ),
            gate_address: config.advertised.gate.to_string(),
            mysql_address: config.mysql_address(),
            learner: true,
            program_version: VERSION.to_owned(),
            ..NodeView::default()
        };
        let report = NodeStatusReport {
            node: config.node,
            view,
            raft: RaftRole::Learner,
            incarnation,
            apply_level: APPLY_LEVEL,
            ..NodeStatusReport::default()
        };
        Self {
            report,
            initial_members: Vec::new(),
            has_orphaned_data: false,
        }
    }

    pub(crate) fn set_message(&mut self, message: String) {
        self.report.view.message = message;
    }

    /// Reports to the peers that this node is empty, and that these nodes may form a new cluster.
    pub(crate) fn confirm_empty(&mut self, initial_members: Vec<u64>) {
        self.initial_members = initial_members;
    }

    /// Serves the status over gRPC and HTTP until `discovery` completes. Then closes its connections,
    /// so that none of them keeps returning the waiting status, and leaves the listeners to the
    /// node.
    pub(crate) async fn serve_until<T>(
        &self,
        listeners: &mut Listeners,
        tls: Option<&ClusterTls>,
        discovery: impl Future<Output = T>,
    ) -> T {
        let (stop, stopped) = oneshot::channel::<()>();
        // Fused, because it is polled again below even if it has completed.
        let mut serve = self.serve(listeners, tls, stopped).fuse();
        let serving = async {
            (&mut serve).await;
            std::future::pending::<T>().await
        };
        let discovery = tokio::select! {
            biased;
            discovery = discovery => discovery,
            never = serving => never,
        };
        let _ = stop.send(());
        let _ = timeout(SHUTDOWN_TIMEOUT, serve).await;
        discovery
    }

    /// Serves until `stopped` fires and in-flight gRPC requests have finished. The future is boxed
    /// so that it is compiled here, and not in every crate that supplies a `Net` type.
    fn serve<'a>(
        &self,
        listeners: &'a mut Listeners,
        tls: Option<&ClusterTls>,
        stopped: oneshot::Receiver<()>,
    ) -> BoxFuture<'a, ()> {
        let grpc_tls = tls.cloned();
        let grpc = tonic::transport::Server::builder()
            .add_service(AdminServer::new(self.clone()))
            .serve_with_incoming_shutdown(
                authenticate(
                    &mut listeners.grpc.incoming,
                    listeners.grpc.local.clone(),
                    grpc_tls,
                ),
                async {
                    let _ = stopped.await;
                },
            );
        let http_tls = tls.filter(|_| !listeners.http.local.is_local()).cloned();
        let http = accept_tls(&mut listeners.http.incoming, http_tls);
        let registry = Arc::new(waiting_node_registry(self.node(), self.view()));
        let router = crate::http::router(Arc::new(self.clone()), registry);
        let http = crate::http::serve_incoming(http, router);
        let health = OptionFuture::from(listeners.health.as_mut().map(serve_unjoined));
        Box::pin(async {
            let http = async {
                join(http, health).await;
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                _ended = grpc => {}
                () = http => {}
            }
        })
    }

    fn view(&self) -> ClusterView {
        ClusterView {
            nodes: [(self.report.node, self.report.view.clone())].into(),
            ..ClusterView::default()
        }
    }

    fn node(&self) -> NodeId {
        self.report.node
    }

    fn not_in_cluster(&self) -> Status {
        Status::unavailable(format!("node {} is not in a cluster yet", self.node()))
    }
}

#[tonic::async_trait]
impl Admin for UnjoinedNodeService {
    async fn status(&self, _: Request<StatusRequest>) -> RpcResult<StatusReply> {
        let reply = quorate_wire::status_reply(self.node(), &self.view());
        Ok(Response::new(reply))
    }

    async fn node_status(&self, _: Request<NodeStatusRequest>) -> RpcResult<NodeStatusReply> {
        Ok(Response::new(NodeStatusReply {
            initial_members: self.initial_members.clone(),
            has_orphaned_data: self.has_orphaned_data,
            ..(&self.report).into()
        }))
    }

    type WatchNodeStatusStream = StatusStream;

    async fn watch_node_status(&self, _: Request<NodeStatusRequest>) -> RpcResult<StatusStream> {
        // An open stream would delay the node's start, so let the peers poll.
        Err(Status::unimplemented("this node is not in a cluster yet"))
    }

    async fn history(&self, _: Request<HistoryRequest>) -> RpcResult<HistoryReply> {
        Err(self.not_in_cluster())
    }

    async fn restart(&self, _: Request<RestartRequest>) -> RpcResult<RestartReply> {
        Err(self.not_in_cluster())
    }

    async fn settings(&self, _: Request<SettingsRequest>) -> RpcResult<SettingsReply> {
        Err(self.not_in_cluster())
    }

    async fn template(&self, _: Request<TemplateRequest>) -> RpcResult<TemplateReply> {
        Err(self.not_in_cluster())
    }

    async fn switchover(&self, _: Request<SwitchoverRequest>) -> RpcResult<SwitchoverReply> {
        Err(self.not_in_cluster())
    }

    async fn hold(&self, _: Request<HoldRequest>) -> RpcResult<HoldReply> {
        Err(self.not_in_cluster())
    }

    async fn clone_server(&self, _: Request<CloneRequest>) -> RpcResult<CloneReply> {
        Err(self.not_in_cluster())
    }

    async fn keep_data(&self, _: Request<KeepDataRequest>) -> RpcResult<KeepDataReply> {
        Err(self.not_in_cluster())
    }

    async fn join(&self, _: Request<JoinRequest>) -> RpcResult<JoinReply> {
        Err(self.not_in_cluster())
    }

    type CopyInstallationStream = InstallationStream;

    async fn copy_installation(
        &self,
        _: Request<CopyInstallationRequest>,
    ) -> RpcResult<InstallationStream> {
        Err(self.not_in_cluster())
    }

    type ExportBinlogStream = ReceiverStream<ExportStreamItem>;

    async fn export_binlog(
        &self,
        _: Request<ExportRequest>,
    ) -> RpcResult<Self::ExportBinlogStream> {
        Err(self.not_in_cluster())
    }

    type VerifyStream = ReceiverStream<VerifyResult>;
    type ChecksumTableStream = ReceiverStream<ChecksumResult>;

    async fn verify(&self, _: Request<VerifyRequest>) -> RpcResult<Self::VerifyStream> {
        Err(self.not_in_cluster())
    }

    async fn checksum_table(
        &self,
        _: Request<ChecksumTableRequest>,
    ) -> RpcResult<Self::ChecksumTableStream> {
        Err(self.not_in_cluster())
    }

    type ChecksumAtPositionStream = ReceiverStream<ChecksumResult>;

    async fn checksum_at_position(
        &self,
        _: Request<tonic::Streaming<ChecksumTableRequest>>,
    ) -> RpcResult<Self::ChecksumAtPositionStream> {
        Err(self.not_in_cluster())
    }

    async fn tell_verdict(&self, _: Request<VerdictRequest>) -> RpcResult<VerdictReply> {
        Err(self.not_in_cluster())
    }

    async fn check(&self, _: Request<CheckRequest>) -> RpcResult<CheckReply> {
        Err(self.not_in_cluster())
    }

    async fn change_member(&self, _: Request<ChangeMemberRequest>) -> RpcResult<ChangeMemberReply> {
        Err(self.not_in_cluster())
    }

    async fn judge_server(&self, _: Request<JudgeServerRequest>) -> RpcResult<JudgeServerReply> {
        Err(self.not_in_cluster())
    }

    async fn accept_errant(&self, _: Request<AcceptErrantRequest>) -> RpcResult<AcceptErrantReply> {
        Err(self.not_in_cluster())
    }

    async fn force_server(&self, _: Request<ForceServerRequest>) -> RpcResult<ForceServerReply> {
        Err(self.not_in_cluster())
    }

    async fn alter_table(&self, _: Request<AlterTableRequest>) -> RpcResult<AlterTableReply> {
        Err(self.not_in_cluster())
    }

    async fn follow(&self, _: Request<FollowRequest>) -> RpcResult<FollowReply> {
        Err(self.not_in_cluster())
    }

    async fn members(&self, _: Request<MembersRequest>) -> RpcResult<MembersReply> {
        Err(self.not_in_cluster())
    }
}

impl StatusSource for UnjoinedNodeService {
    fn status(&self) -> StatusJson {
        StatusJson::from_view(&self.view())
    }

    fn check_health(&self) -> Result<(), HealthCheckError> {
        let message = self.report.view.message.clone();
        Err(HealthCheckError::NotInCluster { message })
    }

    fn summary(&self) -> String {
        String::new()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;
    use quorate_net::{Endpoint, Net, TokioNet};

    use super::*;
    use crate::core::peers::clients::admin_client;
    use crate::http::fetch_status;
    use crate::ports::ApplicationListeners;
    use crate::testing::VALID_CONFIG;

    async fn listener() -> quorate_net::Listener {
        let endpoint = Endpoint::Tcp("127.0.0.1:0".to_owned());
        TokioNet.listen(&endpoint).await.unwrap()
    }

    async fn listeners() -> Listeners {
        Listeners {
            applications: ApplicationListeners {
                proxies: None,
                read_write: listener().await,
                read_only: listener().await,
                split: None,
            },
            feed: listener().await,
            local_feed: None,
            http: listener().await,
            gate: listener().await,
            grpc: listener().await,
            health: None,
            sessions: crate::connection_counter::ConnectionUsage::default(),
        }
    }

    #[tokio::test]
    async fn reports_awaited_peers_then_releases_listeners() {
        let config = Config::parse(VALID_CONFIG, std::path::Path::new("/nowhere")).unwrap();
        let waiting = UnjoinedNodeService::new(&config, Incarnation(7));
        let mut listeners = listeners().await;
        let (http, grpc) = (listeners.http.local.clone(), listeners.grpc.local.clone());
        let query = async {
            let status = fetch_status(&TokioNet, &http).await.unwrap();
            let mut client = admin_client(&TokioNet, None, NodeId(1), &grpc);
            let reply = client.node_status(NodeStatusRequest {}).await.unwrap();
            (
                status,
                NodeStatusReport::try_from(reply.into_inner()).unwrap(),
            )
        };
        let (status, report) = waiting.serve_until(&mut listeners, None, query).await;
        let own = &status.nodes[0];
        assert_eq!((own.id, own.role.as_str()), (1, "repairing"));
        assert!(own.message.contains("node 2 (127.0.0.1:9001)"), "{own:?}");
        assert_eq!((report.cluster, report.node), (None, NodeId(1)));

        for listener in [&mut listeners.http, &mut listeners.grpc] {
            let connect = TokioNet.connect(&listener.local);
            let (connected, accepted) = tokio::join!(connect, listener.incoming.next());
            assert!(connected.is_ok() && accepted.is_some_and(|accepted| accepted.is_ok()));
        }
    }
}
