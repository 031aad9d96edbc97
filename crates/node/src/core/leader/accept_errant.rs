//! Recovery of a cluster in which every server needs a clone, so that no donor is left (protocol
//! 4.10).
//!
//! On an operator's request, the leader adds the errant transactions of one chosen server to the
//! accepted set. All other servers are then cloned from that server. This implements
//! `quorate recover --accept-errant` and `--force-server`.

mod error;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_consensus::AppliedState;
use quorate_consensus::apply::ACCEPT_ERRANT_LEVEL;
use quorate_types::{
    AcceptErrant, ClusterSettings, Command, GtidSet, Incarnation, Member, Members, NodeId, Role,
    Standing,
};
use quorate_wire::v1::force_server_request::Step;
use quorate_wire::v1::{
    AcceptErrantReply, ForceServerReply, ForceServerRequest, JudgeServerReply, JudgeServerRequest,
    ReplacedServer, ServerCondition,
};
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::error::ErrantGtidRecoveryError;
use self::error::FetchRecoveryStatusError;
use crate::core::context::NodeContext;
use crate::core::leadership::{LEADER_STEP_TIMEOUT, LeaderHandle, require_apply_level};
use crate::core::server::errant::LocalErrantGtidHandler;

/// The timeout for a node to assess its server. The node applies its own time limit to the
/// assessment as well.
const ASSESSMENT_TIMEOUT: Duration = Duration::from_secs(15);

/// Slightly longer than it takes to revoke the permit of a short clone that has stalled.
const PERMIT_EXPIRY_TIMEOUT: Duration = Duration::from_secs(35);
const PERMIT_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Each node's assessment of its server, or the reason why none is available.
type ServerAssessments = BTreeMap<NodeId, Result<MysqldRecoveryStatus, FetchRecoveryStatusError>>;

/// A node's report on whether its server is usable, is being repaired, or needs a clone.
#[derive(Clone, Debug, PartialEq, Eq)]
struct MysqldRecoveryStatus {
    condition: ServerCondition,
    reason: String,
    executed: Option<GtidSet>,
    /// The reason why this server's errant transactions cannot be accepted, if there is one.
    obstacle: Option<String>,
    is_being_forced: bool,
}

/// The consequences of accepting one server's errant transactions, which the operator sees before
/// confirming.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ErrantGtidRecoveryPlan {
    executed: GtidSet,
    /// The part of the executed GTID set that would become accepted.
    errant: GtidSet,
    /// For each other server, the reason why it would be cloned and, if known, the GTIDs that would
    /// be lost with its data.
    replaced: BTreeMap<NodeId, (String, Option<GtidSet>)>,
}

/// Handles the admin requests that recover a cluster in which no server can be the primary or a
/// clone donor.
pub(crate) struct ErrantGtidRecoveryHandler<'a> {
    pub(crate) context: &'a NodeContext,
    pub(crate) assess_own: &'a LocalErrantGtidHandler,
}

impl ErrantGtidRecoveryHandler<'_> {
    /// Accepts the errant transactions of the `chosen` server. Must be called on the Raft leader.
    ///
    /// Without `expected`, this is a dry run that only returns the plan. Otherwise `expected` must
    /// equal the server's executed GTID set, which the operator saw in the dry run.
    pub(crate) async fn accept(
        &self,
        chosen: NodeId,
        do_not_wait: bool,
        expected: Option<GtidSet>,
    ) -> Result<AcceptErrantReply, ErrantGtidRecoveryError> {
        let (leadership, state) = self.check_preconditions().await?;
        let prepare = expected.is_some().then_some(chosen);
        let assessments = self
            .collect_assessments(&state.members, prepare, None)
            .await;
        let plan = plan_acceptance(chosen, do_not_wait, &state.accepted, &assessments)?;
        let Some(expected) = expected else {
            return Ok(plan.reply(String::new()));
        };
        if plan.executed != expected {
            return Err(ErrantGtidRecoveryError::GtidSetChanged(chosen));
        }
        if state.settings.apply_level < ACCEPT_ERRANT_LEVEL {
            let apply_level = ACCEPT_ERRANT_LEVEL;
            let settings = Command::Settings(ClusterSettings::at_level(apply_level));
            leadership.commit(settings, LEADER_STEP_TIMEOUT).await?;
        }
        let incarnation = state.members.get(&chosen).map(|member| member.incarnation);
        let errant = AcceptErrant {
            node: chosen,
            incarnation: incarnation.unwrap_or_default(),
            executed: plan.executed.clone(),
        };
        let command = Command::AcceptErrant(errant);
        leadership.commit(command, LEADER_STEP_TIMEOUT).await?;
        let set = &plan.errant;
        tracing::warn!(
            node = %chosen,
            errant = %set,
            "accepted errant transactions on an operator's request"
        );
        Ok(plan.reply(format!(
            "The transactions of node {chosen}'s server are now accepted. That server will \
             restart, and the others will be cloned from it. Run `quorate status` to follow the \
             progress."
        )))
    }

    /// Checks that no server can be the primary or a donor, and starts or polls the forced recovery of one. Servers
    /// that are unreachable or still being repaired do not prevent it: the reply lists them for the operator.
    pub(crate) async fn force(
        &self,
        request: &ForceServerRequest,
    ) -> Result<ForceServerReply, ErrantGtidRecoveryError> {
        let chosen = NodeId(request.node);
        let (_, state) = self.check_preconditions().await?;
        let mut assessments = self.collect_assessments(&state.members, None, None).await;
        ensure_no_donor(true, &assessments)?;
        if chosen_server(chosen, &assessments)?.condition != ServerCondition::MustClone {
            return Err(ErrantGtidRecoveryError::ChosenRepairing(chosen));
        }
        if request.step() == Step::Start {
            assessments = self
                .collect_assessments(&state.members, None, Some(chosen))
                .await;
            if !chosen_server(chosen, &assessments)?.is_being_forced {
                return Err(ErrantGtidRecoveryError::ForceNotStarted(chosen));
            }
        }
        let describe = |(id, response): (
            &NodeId,
            &Result<MysqldRecoveryStatus, FetchRecoveryStatusError>,
        )| {
            let what = match response {
                Ok(assessment) => assessment.reason.clone(),
                Err(error) => error.to_string(),
            };
            ReplacedServer {
                node: id.0,
                what,
                lost_gtid_set: None,
            }
        };
        Ok(ForceServerReply {
            refusal: String::new(),
            is_running: chosen_server(chosen, &assessments)?.is_being_forced,
            servers: assessments.iter().map(describe).collect(),
        })
    }

    /// Returns whether a node has failed during a clone or right after it, and its permit has not been revoked yet.
    fn has_abandoned_permit(&self) -> bool {
        let (state, view) = (self.context.applied_state(), self.context.cluster_view());
        let recipient = state
            .permits
            .current()
            .and_then(|(_, permit)| view.nodes.get(&permit.recipient));
        state.primary.is_none() && recipient.is_some_and(|node| node.role == Role::Down)
    }

    /// Confirms this node's leadership, and that the cluster has no primary and no clone in progress.
    async fn check_preconditions(
        &self,
    ) -> Result<(LeaderHandle, Arc<AppliedState>), ErrantGtidRecoveryError> {
        let deadline = Instant::now() + PERMIT_EXPIRY_TIMEOUT;
        while self.has_abandoned_permit() && Instant::now() < deadline {
            sleep(PERMIT_POLL_INTERVAL).await;
        }
        let leadership =
            LeaderHandle::obtain(self.context.consensus(), LEADER_STEP_TIMEOUT).await?;
        let state = self.context.applied_state();
        if let Some(primary) = state.primary {
            return Err(ErrantGtidRecoveryError::HasPrimary(primary));
        }
        if let Some((_, permit)) = state.permits.current() {
            let (recipient, donor) = (permit.recipient, permit.donor);
            return Err(ErrantGtidRecoveryError::CloneInProgress { recipient, donor });
        }
        require_apply_level(&state.members, ACCEPT_ERRANT_LEVEL)?;
        Ok((leadership, state))
    }

    /// Requests an assessment from every member that has a server. The node `prepare` first stops
    /// writes and syncs its engine, and the node `force` starts a forced recovery.
    async fn collect_assessments(
        &self,
        members: &Members,
        prepare: Option<NodeId>,
        force: Option<NodeId>,
    ) -> ServerAssessments {
        let has_server = |member: &Member| member.standing != Standing::Removed && !member.witness;
        let with_server = members.iter().filter(|(_, member)| has_server(member));
        let assessments = with_server.map(|(id, member)| async move {
            let request = JudgeServerRequest {
                cluster_id: self.context.cluster.0,
                prepare: prepare == Some(*id),
                force: force == Some(*id),
            };
            let response = timeout(ASSESSMENT_TIMEOUT, self.request_assessment(*id, request)).await;
            let response = match response {
                Ok(Ok(reply)) => parse_assessment(reply, member.incarnation),
                Ok(Err(error)) => Err(error),
                Err(_) => Err(FetchRecoveryStatusError::Timeout),
            };
            (*id, response)
        });
        join_all(assessments).await.into_iter().collect()
    }

    async fn request_assessment(
        &self,
        node: NodeId,
        request: JudgeServerRequest,
    ) -> Result<JudgeServerReply, FetchRecoveryStatusError> {
        if node == self.context.node() {
            return Ok(self.assess_own.report_condition(request).await);
        }
        let client = self.context.clients.admin(node);
        let mut client = client.ok_or(FetchRecoveryStatusError::UnknownAddress)?;
        let reply = client.judge_server(request).await;
        let reply = reply.map_err(|status| FetchRecoveryStatusError::Unreachable {
            message: status.message().to_owned(),
        })?;
        Ok(reply.into_inner())
    }
}

fn parse_assessment(
    reply: JudgeServerReply,
    incarnation: Incarnation,
) -> Result<MysqldRecoveryStatus, FetchRecoveryStatusError> {
    if reply.incarnation != incarnation.0 {
        return Err(FetchRecoveryStatusError::WrongIncarnation);
    }
    let executed = reply.executed_gtid_set.as_deref();
    let executed = executed.map(GtidSet::try_from_wire).transpose();
    Ok(MysqldRecoveryStatus {
        condition: reply.condition(),
        reason: reply.why,
        executed: executed.map_err(FetchRecoveryStatusError::InvalidGtidSet)?,
        obstacle: (!reply.unfit.is_empty()).then_some(reply.unfit),
        is_being_forced: reply.is_being_forced,
    })
}

/// Checks that the chosen server's errant transactions may become accepted, and returns the plan.
///
/// No server may be left that could be a clone donor, and the chosen server must have every
/// accepted transaction. A missing transaction might conflict with its errant ones, which would
/// leave no usable server at all.
fn plan_acceptance(
    chosen: NodeId,
    do_not_wait: bool,
    accepted: &GtidSet,
    assessments: &ServerAssessments,
) -> Result<ErrantGtidRecoveryPlan, ErrantGtidRecoveryError> {
    ensure_no_donor(do_not_wait, assessments)?;
    let candidate = chosen_server(chosen, assessments)?;
    if let Some(obstacle) = &candidate.obstacle {
        return Err(ErrantGtidRecoveryError::ChosenUnfit {
            node: chosen,
            obstacle: obstacle.clone(),
            reason: candidate.reason.clone(),
        });
    }
    let executed = candidate.executed.clone();
    let executed = executed.ok_or(ErrantGtidRecoveryError::ChosenUnreachable(chosen))?;
    let missing = accepted.difference(&executed);
    if !missing.is_empty() {
        return Err(ErrantGtidRecoveryError::ChosenIncomplete {
            node: chosen,
            missing,
        });
    }
    let errant = executed.difference(accepted);
    if errant.is_empty() {
        return Err(ErrantGtidRecoveryError::NoErrantTransactions(chosen));
    }
    let others = assessments.iter().filter(|(id, _)| **id != chosen);
    let replaced = others.map(|(id, response)| {
        let (reason, theirs) = match response {
            Ok(assessment) => (assessment.reason.clone(), assessment.executed.as_ref()),
            Err(error) => (error.to_string(), None),
        };
        let lost = theirs.map(|theirs| theirs.difference(&executed));
        (*id, (reason, lost))
    });
    Ok(ErrantGtidRecoveryPlan {
        replaced: replaced.collect(),
        executed,
        errant,
    })
}

fn chosen_server(
    chosen: NodeId,
    assessments: &ServerAssessments,
) -> Result<&MysqldRecoveryStatus, ErrantGtidRecoveryError> {
    let candidate =
        assessments
            .get(&chosen)
            .ok_or_else(|| ErrantGtidRecoveryError::ChosenHasNoServer {
                node: chosen,
                candidates: assessments.keys().copied().collect(),
            })?;
    let candidate = candidate.as_ref();
    candidate.map_err(|error| ErrantGtidRecoveryError::ChosenUnassessed {
        node: chosen,
        cause: error.clone(),
    })
}

/// Fails if any server could be a clone donor. A server that is unreachable or being repaired might
/// become one, and is ignored only with `do_not_wait`.
fn ensure_no_donor(
    do_not_wait: bool,
    assessments: &ServerAssessments,
) -> Result<(), ErrantGtidRecoveryError> {
    for (&node, response) in assessments {
        let (condition, reason) = match response {
            Ok(assessment) => (assessment.condition, assessment.reason.clone()),
            Err(_) if do_not_wait => continue,
            Err(error) => {
                let cause = error.clone();
                return Err(ErrantGtidRecoveryError::UnassessedServer { node, cause });
            }
        };
        match condition {
            ServerCondition::MustClone => {}
            ServerCondition::Repairing if do_not_wait => {}
            ServerCondition::Repairing => {
                return Err(ErrantGtidRecoveryError::RepairingServer { node, reason });
            }
            // A condition that this version does not know might mean that the server is usable.
            ServerCondition::Whole | ServerCondition::Unspecified => {
                return Err(ErrantGtidRecoveryError::UsableServer { node, reason });
            }
        }
    }
    Ok(())
}

impl ErrantGtidRecoveryPlan {
    fn reply(&self, text: String) -> AcceptErrantReply {
        let replaced = self
            .replaced
            .iter()
            .map(|(id, (description, lost))| ReplacedServer {
                node: id.0,
                what: description.clone(),
                lost_gtid_set: lost.as_ref().map(|lost| lost.to_wire().into()),
            });
        AcceptErrantReply {
            accepted: true,
            text,
            leader: None,
            executed_gtid_set: self.executed.to_wire().into(),
            errant_gtid_set: self.errant.to_wire().into(),
            replaced: replaced.collect(),
        }
    }
}

#[cfg(test)]
mod tests;
