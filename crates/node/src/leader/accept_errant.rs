//! Recovery of a cluster in which every server needs a clone, so that no donor is left (protocol
//! 4.10).
//!
//! On an operator's request, the leader adds the errant transactions of one chosen server to the
//! accepted set. All other servers are then cloned from that server. This implements
//! `quorate recover --accept-errant` and `--force-server`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_consensus::AppliedState;
use quorate_consensus::apply::ACCEPT_ERRANT_LEVEL;
use quorate_types::{
    AcceptErrant, Command, GtidSet, Incarnation, Member, Members, NodeId, Settings, Standing,
};
use quorate_wire::v1::force_server_request::Step;
use quorate_wire::v1::{
    AcceptErrantReply, ForceServerReply, ForceServerRequest, JudgeServerReply, JudgeServerRequest,
    ReplacedServer, ServerCondition,
};
use tokio::time::timeout;

use crate::context::Context;
use crate::leadership::{CommitError, LeadError, Leadership, STEP_MAX, all_know};
use crate::server::errant::JudgeOwn;

/// The timeout for a node to assess its server. The node applies its own time limit to the
/// assessment as well.
const ANSWER_MAX: Duration = Duration::from_secs(15);

/// Each node's assessment of its server, or the reason why none is available.
type Answers = BTreeMap<NodeId, Result<Judgement, String>>;

/// A node's report on whether its server is usable, is being repaired, or needs a clone.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Judgement {
    condition: ServerCondition,
    why: String,
    executed: Option<GtidSet>,
    /// The reason why this server's errant transactions cannot be accepted, if there is one.
    unfit: Option<String>,
    is_being_forced: bool,
}

/// The consequences of accepting one server's errant transactions, which the operator sees before
/// confirming.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Plan {
    executed: GtidSet,
    /// The part of the executed GTID set that would become accepted.
    errant: GtidSet,
    /// For each other server, the reason why it would be cloned and, if known, the GTIDs that would
    /// be lost with its data.
    replaced: BTreeMap<NodeId, (String, Option<GtidSet>)>,
}

/// Handles the admin requests that recover a cluster in which no server can be the primary or a
/// clone donor.
pub(crate) struct ErrantAcceptance<'a> {
    pub(crate) context: &'a Context,
    pub(crate) judge_own: &'a JudgeOwn,
}

impl ErrantAcceptance<'_> {
    /// Accepts the errant transactions of the `chosen` server. Must be called on the Raft leader.
    ///
    /// Without `expected`, this is a dry run that only returns the plan. Otherwise `expected` must
    /// equal the server's executed GTID set, which the operator saw in the dry run.
    pub(crate) async fn accept(
        &self,
        chosen: NodeId,
        do_not_wait: bool,
        expected: Option<GtidSet>,
    ) -> Result<AcceptErrantReply, String> {
        let (leadership, state) = self.lead_without_primary().await?;
        let prepare = expected.is_some().then_some(chosen);
        let answers = self.judgements(&state.members, prepare, None).await;
        let plan = decide(chosen, do_not_wait, &state.accepted, &answers)?;
        let Some(expected) = expected else {
            return Ok(plan.reply(String::new()));
        };
        if plan.executed != expected {
            return Err(format!(
                "the GTID set of node {chosen}'s server has changed since it was shown; run the \
                 command again"
            ));
        }
        if state.settings.apply_level < ACCEPT_ERRANT_LEVEL {
            let apply_level = ACCEPT_ERRANT_LEVEL;
            let settings = Command::Settings(Settings::at_level(apply_level));
            commit(&leadership, settings).await?;
        }
        let incarnation = state.members.get(&chosen).map(|member| member.incarnation);
        let errant = AcceptErrant {
            node: chosen,
            incarnation: incarnation.unwrap_or_default(),
            executed: plan.executed.clone(),
        };
        commit(&leadership, Command::AcceptErrant(errant)).await?;
        let set = &plan.errant;
        tracing::warn!(node = %chosen, errant = %set, "accepted errant transactions on an operator's request");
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
    ) -> Result<ForceServerReply, String> {
        let chosen = NodeId(request.node);
        let (_, state) = self.lead_without_primary().await?;
        let mut answers = self.judgements(&state.members, None, None).await;
        nobody_is_left(true, &answers)?;
        if chosen_server(chosen, &answers)?.condition != ServerCondition::MustClone {
            return Err(format!(
                "node {chosen} is still repairing its server: wait for the result"
            ));
        }
        if request.step() == Step::Start {
            answers = self.judgements(&state.members, None, Some(chosen)).await;
            if !chosen_server(chosen, &answers)?.is_being_forced {
                return Err(format!(
                    "node {chosen} did not start the forced recovery: check its status, and that it runs this version"
                ));
            }
        }
        let describe = |(id, answer): (&NodeId, &Result<Judgement, String>)| {
            let (Ok(Judgement { why, .. }) | Err(why)) = answer;
            ReplacedServer {
                node: id.0,
                what: why.clone(),
                lost_gtid_set: None,
            }
        };
        Ok(ForceServerReply {
            refusal: String::new(),
            is_running: chosen_server(chosen, &answers)?.is_being_forced,
            servers: answers.iter().map(describe).collect(),
        })
    }

    /// Confirms this node's leadership, and that the cluster has no primary and no clone in progress.
    async fn lead_without_primary(&self) -> Result<(Leadership, Arc<AppliedState>), String> {
        let leadership = Leadership::obtain(&self.context.consensus, STEP_MAX).await;
        let leadership = leadership.map_err(|error| match error {
            LeadError::NotLeader => "this node is no longer the Raft leader",
            LeadError::Unconfirmed | LeadError::Late => "the Raft leader cannot reach a quorum",
        })?;
        let state = self.context.applied_state();
        if let Some(primary) = state.primary {
            return Err(format!("node {primary} is the primary, so the cluster needs no recovery"));
        }
        if let Some((_, permit)) = state.permits.current() {
            let (recipient, donor) = (permit.recipient, permit.donor);
            return Err(format!(
                "node {recipient} is being cloned from node {donor}"
            ));
        }
        all_know(&state.members, ACCEPT_ERRANT_LEVEL)?;
        Ok((leadership, state))
    }

    /// Requests an assessment from every member that has a server. The node `prepare` first stops
    /// writes and syncs its engine, and the node `force` starts a forced recovery.
    async fn judgements(
        &self,
        members: &Members,
        prepare: Option<NodeId>,
        force: Option<NodeId>,
    ) -> Answers {
        let has_server = |member: &Member| member.standing != Standing::Removed && !member.witness;
        let asked = members.iter().filter(|(_, member)| has_server(member));
        let answers = asked.map(|(id, member)| async move {
            let request = JudgeServerRequest {
                cluster_id: self.context.cluster.0,
                prepare: prepare == Some(*id),
                force: force == Some(*id),
            };
            let answer = timeout(ANSWER_MAX, self.ask_judgement(*id, request)).await;
            let answer = match answer {
                Ok(Ok(reply)) => judgement(reply, member.incarnation),
                Ok(Err(why)) => Err(why),
                Err(_) => Err("the node did not respond in time".to_owned()),
            };
            (*id, answer)
        });
        join_all(answers).await.into_iter().collect()
    }

    async fn ask_judgement(
        &self,
        node: NodeId,
        request: JudgeServerRequest,
    ) -> Result<JudgeServerReply, String> {
        if node == self.context.node() {
            return Ok((self.judge_own)(request).await);
        }
        let client = self.context.clients.of(node);
        let mut client = client.ok_or("the node's address is unknown")?;
        let reply = client.judge_server(request).await;
        let reply = reply.map_err(|status| format!("the node is unreachable: {}", status.message()))?;
        Ok(reply.into_inner())
    }
}

async fn commit(leadership: &Leadership, command: Command) -> Result<(), String> {
    let done = leadership.commit(command, STEP_MAX).await;
    done.map_err(|error| match error {
        CommitError::Refused => {
            "the cluster state changed in the meantime, and nothing was accepted; run the command again".to_owned()
        }
        CommitError::Unknown | CommitError::Late => {
            "the outcome of the request is unknown; run the command again to check whether the \
             transactions were accepted".to_owned()
        }
    })
}

fn judgement(reply: JudgeServerReply, incarnation: Incarnation) -> Result<Judgement, String> {
    if reply.incarnation != incarnation.0 {
        return Err("the node's Raft directory is not the one that is registered for this member".to_owned());
    }
    let executed = reply.executed_gtid_set.as_deref();
    let executed = executed.map(GtidSet::try_from_wire).transpose();
    Ok(Judgement {
        condition: reply.condition(),
        why: reply.why,
        executed: executed.map_err(|error| error.to_string())?,
        unfit: (!reply.unfit.is_empty()).then_some(reply.unfit),
        is_being_forced: reply.is_being_forced,
    })
}

/// Checks that the chosen server's errant transactions may become accepted, and returns the plan.
///
/// No server may be left that could be a clone donor, and the chosen server must have every
/// accepted transaction. A missing transaction might conflict with its errant ones, which would
/// leave no usable server at all.
fn decide(
    chosen: NodeId,
    do_not_wait: bool,
    accepted: &GtidSet,
    answers: &Answers,
) -> Result<Plan, String> {
    nobody_is_left(do_not_wait, answers)?;
    let own = chosen_server(chosen, answers)?;
    if let Some(unfit) = &own.unfit {
        return Err(format!(
            "node {chosen} cannot be chosen: {unfit} ({})",
            own.why
        ));
    }
    let executed = own.executed.clone();
    let executed = executed.ok_or_else(|| format!("node {chosen}'s server is unreachable"))?;
    let lacks = accepted.difference(&executed);
    if !lacks.is_empty() {
        return Err(format!(
            "node {chosen} cannot be chosen: its server is missing accepted transactions ({lacks})"
        ));
    }
    let errant = executed.difference(accepted);
    if errant.is_empty() {
        return Err(format!(
            "node {chosen}'s server has no errant transactions to accept"
        ));
    }
    let others = answers.iter().filter(|(id, _)| **id != chosen);
    let replaced = others.map(|(id, answer)| {
        let (why, theirs) = match answer {
            Ok(judgement) => (judgement.why.clone(), judgement.executed.as_ref()),
            Err(why) => (why.clone(), None),
        };
        let lost = theirs.map(|theirs| theirs.difference(&executed));
        (*id, (why, lost))
    });
    Ok(Plan {
        replaced: replaced.collect(),
        executed,
        errant,
    })
}

fn chosen_server(chosen: NodeId, answers: &Answers) -> Result<&Judgement, String> {
    let own = answers.get(&chosen).ok_or_else(|| {
        let nodes: Vec<String> = answers.keys().map(ToString::to_string).collect();
        format!(
            "node {chosen} is not a member with a MySQL server; choose one of these nodes: {}",
            nodes.join(", ")
        )
    })?;
    let own = own.as_ref();
    own.map_err(|why| format!("node {chosen} cannot be chosen: {why}"))
}

/// Fails if any server could be a clone donor. A server that is unreachable or being repaired might
/// become one, and is ignored only with `do_not_wait`.
fn nobody_is_left(do_not_wait: bool, answers: &Answers) -> Result<(), String> {
    for (id, answer) in answers {
        let (condition, why) = match answer {
            Ok(judgement) => (judgement.condition, &judgement.why),
            Err(why) => (ServerCondition::Repairing, why),
        };
        match condition {
            ServerCondition::MustClone => {}
            ServerCondition::Repairing if do_not_wait => {}
            ServerCondition::Repairing => {
                return Err(format!(
                    "node {id}'s server may still turn out to be usable ({why}); wait for it, or \
                     pass --no-wait"
                ));
            }
            // A condition that this version does not know might mean that the server is usable.
            ServerCondition::Whole | ServerCondition::Unspecified => {
                return Err(format!(
                    "node {id}'s server is still usable ({why}); servers that need a clone will be \
                     cloned from it automatically"
                ));
            }
        }
    }
    Ok(())
}

impl Plan {
    fn reply(&self, text: String) -> AcceptErrantReply {
        let replaced = self
            .replaced
            .iter()
            .map(|(id, (what, lost))| ReplacedServer {
                node: id.0,
                what: what.clone(),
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
