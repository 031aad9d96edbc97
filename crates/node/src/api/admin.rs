//! The admin service: what nodes and people ask over gRPC.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_net::Caller;
use quorate_proxy::ProxyHandle;
use quorate_types::{GtidSet, Incarnation, Member, NodeId};
use quorate_wire::v1::admin_server::Admin;
use quorate_wire::v1::{
    AcceptErrantReply, AcceptErrantRequest, AlterTableReply, AlterTableRequest, ChangeMemberReply,
    ChangeMemberRequest, CheckReply, CheckRequest, ChecksumTableRequest, CloneReply, CloneRequest,
    ExportRequest, FollowReply, FollowRequest, HoldReply, HoldRequest, JoinReply, JoinRequest,
    JudgeServerReply, JudgeServerRequest, LeaderHint, MembersReply, MembersRequest,
    NodeStatusReply, NodeStatusRequest, StatusReply, StatusRequest, SwitchoverReply,
    SwitchoverRequest, VerdictReply, VerdictRequest, VerifyRequest,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::api::backup::BackupService;
use crate::api::export::{Export, Exported};
use crate::api::orders::{in_words, ordered_by, who, writer_in_words};
use crate::api::server_check::Check;
use crate::context::Context;
use crate::jobs::new_connections;
use crate::known_passwords::OwnAccounts;
use crate::leader::accept_errant::ErrantAcceptance;
use crate::leader::clone_permits::{Ask, ClonePermits, Granted, PermitError};
use crate::leader::membership::{JoinError, Membership};
use crate::leader::switchover::{choose, switch, wait_until_compared, wait_until_level};
use crate::leadership::leader;
use crate::peers::clients::AdminConnection;
use crate::peers::handshakes::{must_be_ours, of_a_node};
use crate::server::errant::JudgeOwn;
use crate::server::statement_settings::StatementsService;
use crate::verify::{Checksummed, CompareTables, Verified};
use crate::view::own::OwnView;

/// What nodes and people ask this one.
pub(crate) struct AdminService {
    pub(crate) context: Arc<Context>,
    pub(crate) own: OwnView,
    pub(crate) membership: Arc<Membership>,
    pub(crate) permits: Arc<ClonePermits>,
    pub(crate) proxy: ProxyHandle,
    pub(crate) questions: Questions,
}

/// Carries an order about a table's change out, or has the primary do it.
pub(crate) type AlterTable = Arc<
    dyn Fn(AlterTableRequest) -> BoxFuture<'static, Result<AlterTableReply, Status>> + Send + Sync,
>;

/// Tells or changes who writes, or has the primary do it.
pub(crate) type Follow =
    Arc<dyn Fn(FollowRequest) -> BoxFuture<'static, Result<FollowReply, Status>> + Send + Sync>;

/// What concerns the own server only. None of it names a network or a server, so that this service is
/// compiled once.
pub(crate) struct Questions {
    pub(crate) backup: BackupService,
    pub(crate) export: Export,
    pub(crate) check: Check,
    pub(crate) accounts: OwnAccounts,
    pub(crate) tables: Arc<dyn CompareTables>,
    pub(crate) judge: JudgeOwn,
    pub(crate) statements: StatementsService,
    pub(crate) alter: AlterTable,
    pub(crate) follow: Follow,
}

impl AdminService {
    /// The node that leads, to pass a request on to; none if this one does.
    pub(crate) fn leads_elsewhere(&self) -> Result<Option<AdminConnection>, String> {
        let leader = leader(&self.context.consensus).ok_or("no node leads now")?;
        if leader == self.context.node() {
            return Ok(None);
        }
        let client = self.context.clients.of(leader);
        let unknown = || format!("node {leader} leads and is not known here");
        client.map(Some).ok_or_else(unknown)
    }

    pub(crate) fn hint(&self) -> Option<LeaderHint> {
        let node = leader(&self.context.consensus)?;
        Some(LeaderHint {
            node: node.0,
            address: self.context.book.for_people(node),
        })
    }

    fn refuse(&self, reason: String) -> Response<SwitchoverReply> {
        Response::new(SwitchoverReply {
            reason,
            leader: self.hint(),
            ..SwitchoverReply::default()
        })
    }
}

fn must_speak_for(caller: &Caller, node: NodeId) -> Result<(), Status> {
    match caller.speaks_for(node) {
        true => Ok(()),
        false => {
            let why = format!("the certificate is not that of node {node}");
            Err(Status::permission_denied(why))
        }
    }
}

#[tonic::async_trait]
impl Admin for AdminService {
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusReply>, Status> {
        let view = self.context.cluster_view();
        let reply = quorate_wire::status_reply(self.context.node(), &view);
        Ok(Response::new(reply))
    }

    async fn node_status(
        &self,
        _: Request<NodeStatusRequest>,
    ) -> Result<Response<NodeStatusReply>, Status> {
        Ok(Response::new((&self.own.report()).into()))
    }

    async fn switchover(
        &self,
        request: Request<SwitchoverRequest>,
    ) -> Result<Response<SwitchoverReply>, Status> {
        let caller = Caller::of(&request);
        let mut request = of_a_node(request)?;
        request.by = ordered_by(&caller, request.by);
        match self.leads_elsewhere() {
            Ok(None) => {}
            Ok(Some(mut leader)) => return leader.switchover(request).await,
            Err(why) => return Ok(self.refuse(why)),
        }
        let asked_for = request.to.map(NodeId);
        // It may wait for long where nothing speaks against the switchover.
        if let Ok(to) = choose(&self.context.cluster_view(), asked_for)
            && let Err(reason) = wait_until_level(&self.context, to).await
        {
            return Ok(self.refuse(reason));
        }
        wait_until_compared(&self.context, asked_for).await;
        let to = match choose(&self.context.cluster_view(), asked_for) {
            Ok(to) => to,
            Err(reason) => return Ok(self.refuse(reason)),
        };
        let what = format!("order: switchover to node {to}");
        let recent = &self.context.recent;
        recent.note_order(to, what, who(request.by.as_ref()));
        match switch(&self.context, to, asked_for.is_some()).await {
            Ok((primary, epoch)) => Ok(Response::new(SwitchoverReply {
                accepted: true,
                primary: Some(primary.0),
                epoch: epoch.map(Into::into),
                leader: self.hint(),
                ..SwitchoverReply::default()
            })),
            Err(reason) => Ok(self.refuse(reason)),
        }
    }

    async fn hold(&self, request: Request<HoldRequest>) -> Result<Response<HoldReply>, Status> {
        let request = of_a_node(request)?;
        let epoch = request
            .epoch
            .ok_or_else(|| Status::invalid_argument("no epoch"))?;
        let epoch = epoch.into();
        self.context.recent.on_hold(epoch, request.longest_ms);
        let quiet = new_connections::obey(&self.proxy, epoch, request).await;
        Ok(Response::new(HoldReply { quiet }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinReply>, Status> {
        let caller = Caller::of(&request);
        let request = of_a_node(request)?;
        let reply = |accepted, reason: String| JoinReply {
            accepted,
            reason,
            leader: self.hint(),
            cluster_id: Some(self.context.cluster.0),
            removed: false,
        };
        if request
            .cluster_id
            .is_some_and(|id| id != self.context.cluster.0)
        {
            let reason = format!("this is cluster {}", self.context.cluster);
            return Ok(Response::new(reply(false, reason)));
        }
        let wire = request
            .member
            .ok_or_else(|| Status::invalid_argument("no member"))?;
        let joining: Result<(NodeId, Member), _> = wire.try_into();
        let (node, member) =
            joining.map_err(|error| Status::invalid_argument(error.to_string()))?;
        must_speak_for(&caller, node)?;
        let joined = self.membership.join(node, member).await;
        Ok(Response::new(match joined {
            Ok(()) => reply(true, String::new()),
            Err(error @ JoinError::Removed(_)) => JoinReply {
                removed: true,
                ..reply(false, error.to_string())
            },
            Err(JoinError::NotLeader) => reply(false, "this node does not lead".to_owned()),
            Err(error) => reply(false, quorate_types::chain(&error)),
        }))
    }

    async fn clone_server(
        &self,
        request: Request<CloneRequest>,
    ) -> Result<Response<CloneReply>, Status> {
        let caller = Caller::of(&request);
        let request = of_a_node(request)?;
        must_be_ours(self.context.cluster, request.cluster_id)?;
        let node = NodeId(request.node);
        must_speak_for(&caller, node)?;
        let answer = match request.sequence {
            None => {
                let ask = Ask {
                    node,
                    incarnation: Incarnation(request.incarnation),
                    server_version: request.server_version,
                    not_from: request.not_from.into_iter().map(NodeId).collect(),
                };
                self.permits.ask(&ask).await.map(Some)
            }
            Some(sequence) => {
                let (progress, finished) = (request.progress, request.finished);
                self.permits
                    .report(node, sequence, progress, finished)
                    .await
            }
        };
        let reply = |granted: Option<Granted>, reason: String| CloneReply {
            sequence: granted.map(|granted| granted.sequence),
            donor: granted.map_or(0, |granted| granted.donor.0),
            reason,
            leader: self.hint(),
        };
        match answer {
            Ok(granted) => Ok(Response::new(reply(granted, "no such permit".to_owned()))),
            Err(PermitError::NotLeader) => {
                Err(Status::unavailable(PermitError::NotLeader.to_string()))
            }
            Err(error) => Ok(Response::new(reply(None, error.to_string()))),
        }
    }

    type ExportBinlogStream = ReceiverStream<Exported>;

    async fn export_binlog(
        &self,
        request: Request<ExportRequest>,
    ) -> Result<Response<Self::ExportBinlogStream>, Status> {
        let executed = GtidSet::try_from_wire(&of_a_node(request)?.executed_gtid_set)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(Response::new((self.questions.export)(executed)))
    }

    type VerifyStream = ReceiverStream<Verified>;
    type ChecksumTableStream = ReceiverStream<Checksummed>;

    async fn verify(
        &self,
        request: Request<VerifyRequest>,
    ) -> Result<Response<Self::VerifyStream>, Status> {
        of_a_node(request)?;
        Ok(Response::new(self.questions.tables.compare_all()))
    }

    async fn checksum_table(
        &self,
        request: Request<ChecksumTableRequest>,
    ) -> Result<Response<Self::ChecksumTableStream>, Status> {
        let request = of_a_node(request)?;
        Ok(Response::new(self.questions.tables.checksum(request)))
    }

    async fn tell_verdict(
        &self,
        request: Request<VerdictRequest>,
    ) -> Result<Response<VerdictReply>, Status> {
        self.questions.tables.on_verdict(of_a_node(request)?);
        Ok(Response::new(VerdictReply {}))
    }

    async fn check(&self, _: Request<CheckRequest>) -> Result<Response<CheckReply>, Status> {
        Ok(Response::new((self.questions.check)().await?))
    }

    async fn change_member(
        &self,
        request: Request<ChangeMemberRequest>,
    ) -> Result<Response<ChangeMemberReply>, Status> {
        let caller = Caller::of(&request);
        let mut request = of_a_node(request)?;
        request.by = ordered_by(&caller, request.by);
        Ok(Response::new(self.change(request).await?))
    }

    async fn judge_server(
        &self,
        request: Request<JudgeServerRequest>,
    ) -> Result<Response<JudgeServerReply>, Status> {
        let request = of_a_node(request)?;
        must_be_ours(self.context.cluster, request.cluster_id)?;
        Ok(Response::new((self.questions.judge)(request.prepare).await))
    }

    async fn accept_errant(
        &self,
        request: Request<AcceptErrantRequest>,
    ) -> Result<Response<AcceptErrantReply>, Status> {
        let caller = Caller::of(&request);
        let mut request = of_a_node(request)?;
        request.by = ordered_by(&caller, request.by);
        let refused = |why: String| AcceptErrantReply {
            text: why,
            leader: self.hint(),
            ..AcceptErrantReply::default()
        };
        match self.leads_elsewhere() {
            Ok(None) => {}
            Ok(Some(mut leader)) => return leader.accept_errant(request).await,
            Err(why) => return Ok(Response::new(refused(why))),
        }
        let expected = request.executed_gtid_set.as_deref();
        let expected = expected.map(GtidSet::try_from_wire).transpose();
        let expected = expected.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let is_order = expected.is_some();
        let acceptance = ErrantAcceptance {
            context: &self.context,
            judge_own: &self.questions.judge,
        };
        let node = NodeId(request.node);
        let done = acceptance.accept(node, request.do_not_wait, expected).await;
        if is_order && done.is_ok() {
            let what = format!("order: clone all other servers from node {node}");
            let recent = &self.context.recent;
            recent.note_order(node, what, who(request.by.as_ref()));
        }
        Ok(Response::new(done.unwrap_or_else(refused)))
    }

    async fn alter_table(
        &self,
        request: Request<AlterTableRequest>,
    ) -> Result<Response<AlterTableReply>, Status> {
        let caller = Caller::of(&request);
        let mut request = of_a_node(request)?;
        request.by = ordered_by(&caller, request.by);
        let (what, by) = (in_words(&request), who(request.by.as_ref()));
        let reply = (self.questions.alter)(request).await?;
        let node = self.context.node();
        if reply.accepted && self.context.cluster_view().primary == Some(node) {
            self.context.recent.note_order(node, what, by);
        }
        Ok(Response::new(reply))
    }

    async fn follow(
        &self,
        request: Request<FollowRequest>,
    ) -> Result<Response<FollowReply>, Status> {
        let caller = Caller::of(&request);
        let mut request = of_a_node(request)?;
        request.by = ordered_by(&caller, request.by);
        let (what, by) = (writer_in_words(&request), who(request.by.as_ref()));
        let reply = (self.questions.follow)(request).await?;
        let node = self.context.node();
        if let Some(what) = what.filter(|_| self.context.cluster_view().primary == Some(node)) {
            self.context.recent.note_order(node, what, by);
        }
        Ok(Response::new(reply))
    }

    async fn members(&self, _: Request<MembersRequest>) -> Result<Response<MembersReply>, Status> {
        let members = self.context.members();
        let list = quorate_wire::v1::MemberList::from(&*members);
        Ok(Response::new(MembersReply {
            members: list.members,
        }))
    }
}
