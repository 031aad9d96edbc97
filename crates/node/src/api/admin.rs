//! The gRPC admin service, which handles requests from the `quorate` command and from other nodes.

use std::sync::Arc;

use quorate_net::Caller;
use quorate_proxy::ProxyHandle;
use quorate_types::{GtidSet, Incarnation, Member, NodeId};
use quorate_wire::v1::admin_server::Admin;
use quorate_wire::v1::{
    AcceptErrantReply, AcceptErrantRequest, AlterTableReply, AlterTableRequest, ChangeMemberReply,
    ChangeMemberRequest, CheckReply, CheckRequest, ChecksumTableRequest, CloneReply, CloneRequest,
    ExportRequest, FollowReply, FollowRequest, ForceServerReply, ForceServerRequest, HoldReply,
    HoldRequest, JoinReply, JoinRequest, JudgeServerReply, JudgeServerRequest, LeaderHint,
    MembersReply, MembersRequest, NodeStatusReply, NodeStatusRequest, OrderedBy, StatusReply,
    StatusRequest, SwitchoverReply, SwitchoverRequest, VerdictReply, VerdictRequest, VerifyRequest,
};
use tokio::time::{Instant, sleep};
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
use crate::leader::switchover::{RETRY_INTERVAL, RetryBudget, Switchover, SwitchoverError};
use crate::leadership::leader;
use crate::peers::clients::AdminConnection;
use crate::rpc::{Handler, Reply, invalid, must_be_ours, of_a_node, unavailable};
use crate::server::errant::JudgeOwn;
use crate::server::statement_settings::StatementsService;
use crate::verify::{Checksummed, CompareTables, Verified};
use crate::view::own::OwnView;

/// Implementation of the gRPC admin service for a node that belongs to a cluster.
pub(crate) struct AdminService {
    pub(crate) context: Arc<Context>,
    pub(crate) own: OwnView,
    pub(crate) membership: Arc<Membership>,
    pub(crate) permits: Arc<ClonePermits>,
    pub(crate) proxy: ProxyHandle,
    pub(crate) questions: Questions,
}

/// Handlers for the requests that involve the local mysqld. The `Net` and `Host` type parameters
/// are erased, so that the admin service is compiled only once.
pub(crate) struct Questions {
    pub(crate) backup: BackupService,
    pub(crate) export: Export,
    pub(crate) check: Check,
    pub(crate) accounts: OwnAccounts,
    pub(crate) tables: Arc<dyn CompareTables>,
    pub(crate) judge: JudgeOwn,
    pub(crate) statements: StatementsService,
    /// Handles a request to start, pause, resume or stop an online schema change, or forwards it to
    /// the primary.
    pub(crate) alter: Handler<AlterTableRequest, AlterTableReply>,
    /// Reports or changes who writes to the cluster (clients, an external source or nobody), or
    /// forwards the request to the primary.
    pub(crate) follow: Handler<FollowRequest, FollowReply>,
}

impl AdminService {
    /// Returns a connection to the Raft leader for forwarding a request, or `None` if this node is
    /// the leader.
    pub(crate) fn leads_elsewhere(&self) -> Result<Option<AdminConnection>, String> {
        let leader = leader(&self.context.consensus).ok_or("there is currently no Raft leader")?;
        if leader == self.context.node() {
            return Ok(None);
        }
        let client = self.context.clients.of(leader);
        let unknown = || format!("the address of the Raft leader, node {leader}, is unknown");
        client.map(Some).ok_or_else(unknown)
    }

    pub(crate) fn hint(&self) -> Option<LeaderHint> {
        let node = leader(&self.context.consensus)?;
        Some(LeaderHint {
            node: node.0,
            address: self.context.book.for_people(node),
        })
    }
}

/// Checks that the caller has a node certificate, and records the caller's identity in the request
/// field that `by` selects.
fn order<T>(request: Request<T>, by: fn(&mut T) -> &mut Option<OrderedBy>) -> Result<T, Status> {
    let caller = Caller::of(&request);
    let mut request = of_a_node(request)?;
    let by = by(&mut request);
    *by = ordered_by(&caller, by.take());
    Ok(request)
}

fn must_speak_for(caller: &Caller, node: NodeId) -> Result<(), Status> {
    match caller.speaks_for(node) {
        true => Ok(()),
        false => {
            let why = format!("the client certificate does not belong to node {node}");
            Err(Status::permission_denied(why))
        }
    }
}

#[tonic::async_trait]
impl Admin for AdminService {
    async fn status(&self, _: Request<StatusRequest>) -> Reply<StatusReply> {
        self.context.latest.status_refresh.wait().await;
        let view = self.context.cluster_view();
        let reply = quorate_wire::status_reply(self.context.node(), &view);
        Ok(Response::new(reply))
    }

    async fn node_status(&self, _: Request<NodeStatusRequest>) -> Reply<NodeStatusReply> {
        Ok(Response::new((&self.own.report()).into()))
    }

    async fn switchover(&self, request: Request<SwitchoverRequest>) -> Reply<SwitchoverReply> {
        let request = order(request, |request| &mut request.by)?;
        let (asked_for, requester) = (request.to.map(NodeId), who(request.by.as_ref()));
        let mut switchover = Switchover::new(&self.context, asked_for, requester);
        let mut budget = RetryBudget::new(Instant::now());
        let switched = loop {
            let result = match self.leads_elsewhere() {
                Ok(None) => switchover.attempt(&budget).await,
                Ok(Some(mut leader)) => return leader.switchover(request).await,
                Err(why) => Err(SwitchoverError::NoLeader(why)),
            };
            match result {
                Err(error) if budget.allows_retry(&error, Instant::now()) => {
                    sleep(RETRY_INTERVAL).await
                }
                result => break result.map_err(|error| error.to_string()),
            }
        };
        let (primary, epoch) = switched.as_ref().ok().copied().unzip();
        Ok(Response::new(SwitchoverReply {
            accepted: switched.is_ok(),
            reason: switched.err().unwrap_or_default(),
            primary: primary.map(|primary| primary.0),
            epoch: epoch.flatten().map(Into::into),
            leader: self.hint(),
        }))
    }

    async fn hold(&self, request: Request<HoldRequest>) -> Reply<HoldReply> {
        let request = of_a_node(request)?;
        let epoch = request.epoch.ok_or_else(|| invalid("the request has no epoch"))?.into();
        self.context.recent.on_hold(epoch, request.longest_ms);
        let quiet = new_connections::obey(&self.proxy, epoch, request).await;
        Ok(Response::new(HoldReply { quiet }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Reply<JoinReply> {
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
            let reason = format!("cluster id mismatch: this node belongs to cluster {}", self.context.cluster);
            return Ok(Response::new(reply(false, reason)));
        }
        let member = request.member.ok_or_else(|| invalid("the request has no member"))?;
        let (node, member) = <(NodeId, Member)>::try_from(member).map_err(invalid)?;
        must_speak_for(&caller, node)?;
        let joined = self.membership.join(node, member).await;
        Ok(Response::new(match joined {
            Ok(()) => reply(true, String::new()),
            Err(error @ JoinError::Removed(_)) => JoinReply {
                removed: true,
                ..reply(false, error.to_string())
            },
            Err(JoinError::NotLeader) => reply(false, "this node is not the Raft leader".to_owned()),
            Err(error) => reply(false, quorate_types::chain(&error)),
        }))
    }

    async fn clone_server(&self, request: Request<CloneRequest>) -> Reply<CloneReply> {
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
            Ok(granted) => Ok(Response::new(reply(granted, "no such clone permit".to_owned()))),
            Err(error @ PermitError::NotLeader) => Err(unavailable(error)),
            Err(error) => Ok(Response::new(reply(None, error.to_string()))),
        }
    }

    type ExportBinlogStream = ReceiverStream<Exported>;

    async fn export_binlog(
        &self,
        request: Request<ExportRequest>,
    ) -> Reply<Self::ExportBinlogStream> {
        let executed =
            GtidSet::try_from_wire(&of_a_node(request)?.executed_gtid_set).map_err(invalid)?;
        Ok(Response::new((self.questions.export)(executed)))
    }

    type VerifyStream = ReceiverStream<Verified>;
    type ChecksumTableStream = ReceiverStream<Checksummed>;

    async fn verify(&self, request: Request<VerifyRequest>) -> Reply<Self::VerifyStream> {
        of_a_node(request)?;
        Ok(Response::new(self.questions.tables.compare_all()))
    }

    async fn checksum_table(
        &self,
        request: Request<ChecksumTableRequest>,
    ) -> Reply<Self::ChecksumTableStream> {
        let request = of_a_node(request)?;
        Ok(Response::new(self.questions.tables.checksum(request)))
    }

    async fn tell_verdict(&self, request: Request<VerdictRequest>) -> Reply<VerdictReply> {
        self.questions.tables.on_verdict(of_a_node(request)?);
        Ok(Response::new(VerdictReply {}))
    }

    async fn check(&self, _: Request<CheckRequest>) -> Reply<CheckReply> {
        Ok(Response::new((self.questions.check)().await?))
    }

    async fn change_member(
        &self,
        request: Request<ChangeMemberRequest>,
    ) -> Reply<ChangeMemberReply> {
        let request = order(request, |request| &mut request.by)?;
        Ok(Response::new(self.change(request).await?))
    }

    async fn judge_server(&self, request: Request<JudgeServerRequest>) -> Reply<JudgeServerReply> {
        let request = of_a_node(request)?;
        must_be_ours(self.context.cluster, request.cluster_id)?;
        Ok(Response::new((self.questions.judge)(request).await))
    }

    async fn accept_errant(
        &self,
        request: Request<AcceptErrantRequest>,
    ) -> Reply<AcceptErrantReply> {
        let request = order(request, |request| &mut request.by)?;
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
        let expected = expected.map_err(invalid)?;
        let is_order = expected.is_some();
        let acceptance = ErrantAcceptance {
            context: &self.context,
            judge_own: &self.questions.judge,
        };
        let node = NodeId(request.node);
        let done = acceptance.accept(node, request.do_not_wait, expected).await;
        if is_order && done.is_ok() {
            let what = format!("admin request: clone all other servers from node {node}");
            let recent = &self.context.recent;
            recent.note_order(node, what, who(request.by.as_ref()));
        }
        Ok(Response::new(done.unwrap_or_else(refused)))
    }

    async fn force_server(&self, request: Request<ForceServerRequest>) -> Reply<ForceServerReply> {
        let request = order(request, |request| &mut request.by)?;
        let refused = |refusal: String| ForceServerReply {
            refusal,
            ..ForceServerReply::default()
        };
        match self.leads_elsewhere() {
            Ok(None) => {}
            Ok(Some(mut leader)) => return leader.force_server(request).await,
            Err(why) => return Ok(Response::new(refused(why))),
        }
        let acceptance = ErrantAcceptance {
            context: &self.context,
            judge_own: &self.questions.judge,
        };
        let reply = acceptance.force(&request).await;
        Ok(Response::new(reply.unwrap_or_else(refused)))
    }

    async fn alter_table(&self, request: Request<AlterTableRequest>) -> Reply<AlterTableReply> {
        let request = order(request, |request| &mut request.by)?;
        let (what, by) = (in_words(&request), who(request.by.as_ref()));
        let reply = (self.questions.alter)(request).await?;
        let node = self.context.node();
        if reply.accepted && self.context.cluster_view().primary == Some(node) {
            self.context.recent.note_order(node, what, by);
        }
        Ok(Response::new(reply))
    }

    async fn follow(&self, request: Request<FollowRequest>) -> Reply<FollowReply> {
        let request = order(request, |request| &mut request.by)?;
        let (what, by) = (writer_in_words(&request), who(request.by.as_ref()));
        let reply = (self.questions.follow)(request).await?;
        let node = self.context.node();
        if let Some(what) = what.filter(|_| self.context.cluster_view().primary == Some(node)) {
            self.context.recent.note_order(node, what, by);
        }
        Ok(Response::new(reply))
    }

    async fn members(&self, _: Request<MembersRequest>) -> Reply<MembersReply> {
        let members = self.context.members();
        let list = quorate_wire::v1::MemberList::from(&*members);
        Ok(Response::new(MembersReply {
            members: list.members,
        }))
    }
}
