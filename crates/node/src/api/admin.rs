//! The gRPC admin service, which handles requests from the `quorate` command and from other nodes.

use std::sync::Arc;

use quorate_net::CallerIdentity;
use quorate_proxy::{ProxyHandle, RoleWatch};
use quorate_schema_change::AlterTableHandler;
use quorate_types::{GtidSet, Incarnation, Member, NodeId};
use quorate_wire::v1::admin_server::Admin;
use quorate_wire::v1::{
    AcceptErrantReply, AcceptErrantRequest, AlterTableReply, AlterTableRequest, ChangeMemberReply,
    ChangeMemberRequest, CheckReply, CheckRequest, ChecksumTableRequest, CloneReply, CloneRequest,
    CopyInstallationRequest, ExportRequest, FollowReply, FollowRequest, ForceServerReply,
    ForceServerRequest, HistoryReply, HistoryRequest, HoldReply, HoldRequest, JoinReply,
    JoinRequest, JudgeServerReply, JudgeServerRequest, KeepDataReply, KeepDataRequest, LeaderHint,
    MembersReply, MembersRequest, NodeStatusReply, NodeStatusRequest, OrderedBy, RestartReply,
    RestartRequest, SettingsReply, SettingsRequest, StatusReply, StatusRequest, SwitchoverReply,
    SwitchoverRequest, TemplateReply, TemplateRequest, VerdictReply, VerdictRequest, VerifyRequest,
};
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::api::audit::{
    describe_alter_request, describe_follow_request, describe_requester, identify_requester,
};
use crate::api::backup::BackupService;
use crate::api::export::{BinlogExporter, ExportStreamItem};
use crate::api::installation::{self, InstallationStream};
use crate::api::server_check::check_server;
use crate::api::sessions::SessionsService;
use crate::api::statements::StatementsService;
use crate::api::template;
use crate::api::{keep_data, restart, settings};
use crate::core::context::NodeContext;
use crate::core::leader::accept_errant::{ErrantGtidRecoveryError, ErrantGtidRecoveryHandler};
use crate::core::leader::clone_permits::{
    ClonePermitError, ClonePermitManager, ClonePermitRequest, GrantedClonePermit,
};
use crate::core::leader::membership::{MemberJoinError, MembershipController};
use crate::core::leader::switchover::{RETRY_INTERVAL, RetryBudget, Switchover, SwitchoverError};
use crate::core::leadership::{LeaderLookupError, current_leader};
use crate::core::peers::clients::AdminConnection;
use crate::core::server::ServerHandle;
use crate::core::server::errant::LocalErrantGtidHandler;
use crate::feature_state::FeatureState;
use crate::follow::FollowHandler;
use crate::history::json::HistoryEventKind;
use crate::interruptions::NodeInterruptions;
use crate::password_cache::LocalAccountLookup;
use crate::rpc::{
    RpcResult, forwarding_error, invalid, require_node_caller, require_same_cluster, unavailable,
};
use crate::verify::{ChecksumResult, ConsistencyChecker, VerifyResult};
use crate::view::own::LocalNodeStatusBuilder;
use crate::view::shared_history;
use crate::view::status_stream::{self, StatusStream};

/// Implementation of the gRPC admin service for a node that belongs to a cluster.
pub(crate) struct AdminService {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) own_view: LocalNodeStatusBuilder,
    pub(crate) membership: Arc<MembershipController>,
    pub(crate) permits: Arc<ClonePermitManager>,
    pub(crate) proxy: ProxyHandle,
    pub(crate) handlers: MysqldRequestHandlers,
}

/// Handlers for the requests that involve the local mysqld. The `Net` and `Host` type parameters
/// are erased, so that the admin service is compiled only once.
pub(crate) struct MysqldRequestHandlers {
    pub(crate) backup: BackupService,
    pub(crate) exporter: BinlogExporter,
    pub(crate) server: Arc<dyn ServerHandle>,
    pub(crate) accounts: LocalAccountLookup,
    pub(crate) interruptions: NodeInterruptions,
    pub(crate) tables: ConsistencyChecker,
    pub(crate) server_validator: LocalErrantGtidHandler,
    pub(crate) statements: StatementsService,
    pub(crate) sessions: SessionsService,
    pub(crate) alter: AlterTableHandler,
    pub(crate) follow: FollowHandler,
}

impl AdminService {
    /// Returns a connection to the Raft leader for forwarding a request, or `None` if this node is
    /// the leader.
    pub(crate) fn remote_leader(&self) -> Result<Option<AdminConnection>, LeaderLookupError> {
        let leader = current_leader(&self.context.raft).ok_or(LeaderLookupError::NoLeader)?;
        if leader == self.context.node() {
            return Ok(None);
        }
        let client = self.context.clients.admin(leader);
        client
            .map(Some)
            .ok_or(LeaderLookupError::UnknownAddress(leader))
    }

    /// Records a request that the primary executes, unless this node only forwarded it.
    fn record_if_primary(&self, description: &str, requester: String) {
        let (node, recent) = (self.context.node(), &self.context.recent);
        if self.context.cluster_view().primary == Some(node) {
            recent.record_admin_request(node, description, requester);
        }
    }

    pub(crate) fn leader_hint(&self) -> Option<LeaderHint> {
        let node = current_leader(&self.context.raft)?;
        Some(LeaderHint {
            node: node.0,
            address: self.context.address_book.display_address(node),
        })
    }
}

/// Checks that the caller has a node certificate, and records the caller's identity in the request
/// field that `by` selects.
fn authorize_admin_request<T>(
    request: Request<T>,
    by: fn(&mut T) -> &mut Option<OrderedBy>,
) -> Result<T, Status> {
    let caller = CallerIdentity::from_request(&request);
    let mut request = require_node_caller(request)?;
    let by = by(&mut request);
    *by = identify_requester(&caller, by.take());
    Ok(request)
}

fn require_node_identity(caller: &CallerIdentity, node: NodeId) -> Result<(), Status> {
    match caller.may_act_as(node) {
        true => Ok(()),
        false => {
            let reason = format!("the client certificate does not belong to node {node}");
            Err(Status::permission_denied(reason))
        }
    }
}

#[tonic::async_trait]
impl Admin for AdminService {
    async fn status(&self, _: Request<StatusRequest>) -> RpcResult<StatusReply> {
        self.context.shared.status_refresh.wait().await;
        let view = self.context.cluster_view();
        let mut reply = quorate_wire::status_reply(self.context.node(), &view);
        reply.proxies = FeatureState::of(&self.context).proxies.list().collect();
        reply.name = self.context.config.cluster_name.clone().unwrap_or_default();
        let history = self.context.recent.history();
        reply.last_failover = history.last_of_kind(HistoryEventKind::Failover);
        reply.last_outage = history.last_of_kind(HistoryEventKind::Outage);
        Ok(Response::new(reply))
    }

    async fn history(&self, request: Request<HistoryRequest>) -> RpcResult<HistoryReply> {
        Ok(Response::new(
            shared_history::reply(&self.context, request.into_inner()).await,
        ))
    }

    async fn node_status(&self, request: Request<NodeStatusRequest>) -> RpcResult<NodeStatusReply> {
        // The report has the key at which the consistency check continues.
        require_node_caller(request)?;
        Ok(Response::new(self.own_view.report()))
    }

    type WatchNodeStatusStream = StatusStream;

    async fn watch_node_status(
        &self,
        request: Request<NodeStatusRequest>,
    ) -> RpcResult<StatusStream> {
        require_node_caller(request)?;
        let (own_view, serving) = (self.own_view.clone(), self.context.serving.clone());
        let stream = status_stream::serve(
            self.context.clock.timers,
            move || own_view.unencoded_report(),
            move || serving.is_stopping(),
        );
        Ok(Response::new(stream))
    }

    async fn restart(&self, request: Request<RestartRequest>) -> RpcResult<RestartReply> {
        let request = authorize_admin_request(request, |request| &mut request.by)?;
        Box::pin(restart::handle(&self.context, request))
            .await
            .map(Response::new)
    }

    async fn settings(&self, request: Request<SettingsRequest>) -> RpcResult<SettingsReply> {
        let request = authorize_admin_request(request, |request| &mut request.by)?;
        Box::pin(settings::handle(
            &self.context,
            &*self.handlers.server,
            request,
        ))
        .await
        .map(Response::new)
    }

    async fn template(&self, request: Request<TemplateRequest>) -> RpcResult<TemplateReply> {
        template::handle(&self.context, require_node_caller(request)?)
            .await
            .map(Response::new)
    }

    async fn switchover(&self, request: Request<SwitchoverRequest>) -> RpcResult<SwitchoverReply> {
        let request = authorize_admin_request(request, |request| &mut request.by)?;
        let (target, requester) = (
            request.to.map(NodeId),
            describe_requester(request.by.as_ref()),
        );
        let mut switchover = Switchover::new(&self.context, target, requester);
        let mut budget = RetryBudget::new(Instant::now());
        let switched = loop {
            let result = match self.remote_leader() {
                Ok(None) => switchover.attempt(&budget).await,
                Ok(Some(mut leader)) => {
                    return leader.switchover(request).await.map_err(forwarding_error);
                }
                Err(error) => Err(SwitchoverError::NoLeader(error)),
            };
            match result {
                Err(error) if budget.allows_retry(&error, Instant::now()) => {
                    sleep(RETRY_INTERVAL).await
                }
                result => break result.map_err(|error| error.to_string()),
            }
        };
        let is_hold_lost =
            switched.is_ok() && target.is_some() && !Box::pin(self.hold_primary()).await;
        let warning = is_hold_lost.then(|| {
            "the new primary did not confirm that it stays, and may move to a node with a higher priority".to_owned()
        });
        let (primary, epoch) = switched.as_ref().ok().copied().unzip();
        Ok(Response::new(SwitchoverReply {
            accepted: switched.is_ok(),
            reason: switched.err().or(warning).unwrap_or_default(),
            primary: primary.map(|primary| primary.0),
            epoch: epoch.flatten().map(Into::into),
            leader: self.leader_hint(),
        }))
    }

    async fn hold(&self, request: Request<HoldRequest>) -> RpcResult<HoldReply> {
        let request = require_node_caller(request)?;
        let epoch = request
            .epoch
            .ok_or_else(|| invalid("the request has no epoch"))?
            .into();
        self.context
            .recent
            .on_connections_paused(epoch, request.longest_ms);
        let quiet = self.proxy.hold(epoch, request).await;
        Ok(Response::new(HoldReply { quiet }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> RpcResult<JoinReply> {
        let caller = CallerIdentity::from_request(&request);
        let request = require_node_caller(request)?;
        let reply = |accepted, reason: String| JoinReply {
            accepted,
            reason,
            leader: self.leader_hint(),
            cluster_id: Some(self.context.cluster.0),
            removed: false,
        };
        if request
            .cluster_id
            .is_some_and(|id| id != self.context.cluster.0)
        {
            let reason = format!(
                "cluster id mismatch: this node belongs to cluster {}",
                self.context.cluster
            );
            return Ok(Response::new(reply(false, reason)));
        }
        let member = request
            .member
            .ok_or_else(|| invalid("the request has no member"))?;
        let (node, member) = <(NodeId, Member)>::try_from(member).map_err(invalid)?;
        require_node_identity(&caller, node)?;
        let joined = self.membership.join(node, member).await;
        Ok(Response::new(match joined {
            Ok(()) => reply(true, String::new()),
            Err(error @ MemberJoinError::Removed(_)) => JoinReply {
                removed: true,
                ..reply(false, error.to_string())
            },
            Err(MemberJoinError::NotLeader) => {
                reply(false, "this node is not the Raft leader".to_owned())
            }
            Err(error) => reply(false, quorate_types::error_chain(&error)),
        }))
    }

    async fn clone_server(&self, request: Request<CloneRequest>) -> RpcResult<CloneReply> {
        let caller = CallerIdentity::from_request(&request);
        let request = require_node_caller(request)?;
        require_same_cluster(self.context.cluster, request.cluster_id)?;
        let node = NodeId(request.node);
        require_node_identity(&caller, node)?;
        let result = match request.sequence {
            None => {
                let permit_request = ClonePermitRequest {
                    node,
                    incarnation: Incarnation(request.incarnation),
                    server_version: request.server_version,
                    failed_donors: request.not_from.into_iter().map(NodeId).collect(),
                };
                self.permits.grant(&permit_request).await.map(Some)
            }
            Some(sequence) => {
                let (progress, finished) = (request.progress, request.finished);
                self.permits
                    .report_progress(node, sequence, progress, finished)
                    .await
            }
        };
        let reply = |granted: Option<GrantedClonePermit>, reason: String| CloneReply {
            sequence: granted.map(|granted| granted.sequence),
            donor: granted.map_or(0, |granted| granted.donor.0),
            reason,
            leader: self.leader_hint(),
        };
        match result {
            Ok(granted) => Ok(Response::new(reply(
                granted,
                "no such clone permit".to_owned(),
            ))),
            Err(error @ ClonePermitError::NotLeader) => Err(unavailable(error)),
            Err(error) => Ok(Response::new(reply(None, error.to_string()))),
        }
    }

    type CopyInstallationStream = InstallationStream;

    async fn copy_installation(
        &self,
        request: Request<CopyInstallationRequest>,
    ) -> RpcResult<InstallationStream> {
        let downloaded = self.context.downloaded_mysql.as_deref();
        installation::send(downloaded, &require_node_caller(request)?).map(Response::new)
    }

    type ExportBinlogStream = ReceiverStream<ExportStreamItem>;

    async fn export_binlog(
        &self,
        request: Request<ExportRequest>,
    ) -> RpcResult<Self::ExportBinlogStream> {
        let executed = GtidSet::try_from_wire(&require_node_caller(request)?.executed_gtid_set)
            .map_err(invalid)?;
        Ok(Response::new(self.handlers.exporter.export(executed)))
    }

    type VerifyStream = ReceiverStream<VerifyResult>;
    type ChecksumTableStream = ReceiverStream<ChecksumResult>;

    async fn verify(&self, request: Request<VerifyRequest>) -> RpcResult<Self::VerifyStream> {
        require_node_caller(request)?;
        Ok(Response::new(self.handlers.tables.compare_all()))
    }

    async fn checksum_table(
        &self,
        request: Request<ChecksumTableRequest>,
    ) -> RpcResult<Self::ChecksumTableStream> {
        let request = require_node_caller(request)?;
        Ok(Response::new(self.handlers.tables.checksum(request)))
    }

    type ChecksumAtPositionStream = ReceiverStream<ChecksumResult>;

    async fn checksum_at_position(
        &self,
        request: Request<tonic::Streaming<ChecksumTableRequest>>,
    ) -> RpcResult<Self::ChecksumAtPositionStream> {
        let requests = require_node_caller(request)?;
        Ok(Response::new(
            self.handlers.tables.checksum_at_position(requests),
        ))
    }

    async fn tell_verdict(&self, request: Request<VerdictRequest>) -> RpcResult<VerdictReply> {
        let verdict = require_node_caller(request)?;
        self.handlers.tables.on_verdict(verdict).await?;
        Ok(Response::new(VerdictReply {}))
    }

    async fn keep_data(&self, request: Request<KeepDataRequest>) -> RpcResult<KeepDataReply> {
        let request = authorize_admin_request(request, |request| &mut request.by)?;
        if !request.is_from_leader
            && let Some(mut leader) = self.remote_leader().map_err(unavailable)?
        {
            return leader.keep_data(request).await.map_err(forwarding_error);
        }
        Box::pin(keep_data::handle(&self.context, request))
            .await
            .map(Response::new)
    }

    async fn check(&self, _: Request<CheckRequest>) -> RpcResult<CheckReply> {
        let reply = check_server(&self.context, &*self.handlers.server);
        let differences = FeatureState::of(&self.context)
            .configuration_differences
            .borrow()
            .clone();
        Ok(Response::new(CheckReply {
            differences,
            ..reply.await?
        }))
    }

    async fn change_member(
        &self,
        request: Request<ChangeMemberRequest>,
    ) -> RpcResult<ChangeMemberReply> {
        let request = authorize_admin_request(request, |request| &mut request.by)?;
        Ok(Response::new(self.handle_member_change(request).await?))
    }

    async fn judge_server(
        &self,
        request: Request<JudgeServerRequest>,
    ) -> RpcResult<JudgeServerReply> {
        let request = require_node_caller(request)?;
        require_same_cluster(self.context.cluster, request.cluster_id)?;
        Ok(Response::new(
            self.handlers
                .server_validator
                .report_condition(request)
                .await,
        ))
    }

    async fn accept_errant(
        &self,
        request: Request<AcceptErrantRequest>,
    ) -> RpcResult<AcceptErrantReply> {
        let request = authorize_admin_request(request, |request| &mut request.by)?;
        let refused = |error: ErrantGtidRecoveryError| AcceptErrantReply {
            text: error.to_string(),
            leader: self.leader_hint(),
            ..AcceptErrantReply::default()
        };
        match self.remote_leader() {
            Ok(None) => {}
            Ok(Some(mut leader)) => {
                return leader
                    .accept_errant(request)
                    .await
                    .map_err(forwarding_error);
            }
            Err(error) => return Ok(Response::new(refused(error.into()))),
        }
        let expected = request.executed_gtid_set.as_deref();
        let expected = expected.map(GtidSet::try_from_wire).transpose();
        let expected = expected.map_err(invalid)?;
        let is_confirmed = expected.is_some();
        let acceptance = ErrantGtidRecoveryHandler {
            context: &self.context,
            assess_own: &self.handlers.server_validator,
        };
        let node = NodeId(request.node);
        let result = acceptance.accept(node, request.do_not_wait, expected).await;
        if is_confirmed && result.is_ok() {
            let description = format!("clone all other servers from node {node}");
            let recent = &self.context.recent;
            let requester = describe_requester(request.by.as_ref());
            recent.record_admin_request(node, &description, requester);
        }
        Ok(Response::new(result.unwrap_or_else(refused)))
    }

    async fn force_server(
        &self,
        request: Request<ForceServerRequest>,
    ) -> RpcResult<ForceServerReply> {
        let request = authorize_admin_request(request, |request| &mut request.by)?;
        let refused = |error: ErrantGtidRecoveryError| ForceServerReply {
            refusal: error.to_string(),
            ..ForceServerReply::default()
        };
        match self.remote_leader() {
            Ok(None) => {}
            Ok(Some(mut leader)) => {
                return leader.force_server(request).await.map_err(forwarding_error);
            }
            Err(error) => return Ok(Response::new(refused(error.into()))),
        }
        let acceptance = ErrantGtidRecoveryHandler {
            context: &self.context,
            assess_own: &self.handlers.server_validator,
        };
        let reply = acceptance.force(&request).await;
        Ok(Response::new(reply.unwrap_or_else(refused)))
    }

    async fn alter_table(&self, request: Request<AlterTableRequest>) -> RpcResult<AlterTableReply> {
        let request = authorize_admin_request(request, |request| &mut request.by)?;
        let description = describe_alter_request(&request);
        let requester = describe_requester(request.by.as_ref());
        let reply = self.handlers.alter.handle(request).await?;
        if reply.accepted {
            self.record_if_primary(&description, requester);
        }
        Ok(Response::new(reply))
    }

    async fn follow(&self, request: Request<FollowRequest>) -> RpcResult<FollowReply> {
        let request = authorize_admin_request(request, |request| &mut request.by)?;
        let description = describe_follow_request(&request);
        let requester = describe_requester(request.by.as_ref());
        let reply = self.handlers.follow.handle(request).await?;
        if let Some(description) = description {
            self.record_if_primary(&description, requester);
        }
        Ok(Response::new(reply))
    }

    async fn members(&self, _: Request<MembersRequest>) -> RpcResult<MembersReply> {
        let members = self.context.members();
        let list = quorate_wire::v1::MemberList::from(&*members);
        Ok(Response::new(MembersReply {
            members: list.members,
        }))
    }
}
