//! The way out when no server is left to clone from: what one server executed becomes accepted, and
//! all others are cloned from it.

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

/// A node judges its own server within a bound of its own.
const ANSWER_MAX: Duration = Duration::from_secs(15);

/// What a node said of its server, or why it said nothing.
type Answers = BTreeMap<NodeId, Result<Judgement, String>>;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Judgement {
    condition: ServerCondition,
    why: String,
    executed: Option<GtidSet>,
    /// Why its errant transactions cannot be accepted.
    unfit: Option<String>,
    is_being_forced: bool,
}

/// What would be done.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Plan {
    executed: GtidSet,
    /// This part of them becomes accepted.
    errant: GtidSet,
    /// All other servers: why they are cloned, and what is gone with their data, if that is known.
    replaced: BTreeMap<NodeId, (String, Option<GtidSet>)>,
}

/// Judges all servers, and accepts what one of them has.
pub(crate) struct ErrantAcceptance<'a> {
    pub(crate) context: &'a Context,
    pub(crate) judge_own: &'a JudgeOwn,
}

impl ErrantAcceptance<'_> {
    /// Only says what would be done, unless the set is `expected` that the chosen server has. To be called
    /// on the leader.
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
                "node {chosen}'s server has other transactions than were shown: look again"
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
        tracing::warn!(node = %chosen, errant = %set, "errant transactions were accepted by order");
        Ok(plan.reply(format!(
            "What node {chosen}'s server has is accepted. It is started again, and the others are \
             cloned from it: see `quorate status`."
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
            LeadError::NotLeader => "this node no longer leads",
            LeadError::Unconfirmed | LeadError::Late => "there is no quorum",
        })?;
        let state = self.context.applied_state();
        if let Some(primary) = state.primary {
            return Err(format!("node {primary} is the primary"));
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

    /// What every member with a server says of it.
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
                Err(_) => Err("it does not answer".to_owned()),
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
        let mut client = client.ok_or("it is not known where it is")?;
        let reply = client.judge_server(request).await;
        let reply = reply.map_err(|status| format!("it does not answer: {}", status.message()))?;
        Ok(reply.into_inner())
    }
}

async fn commit(leadership: &Leadership, command: Command) -> Result<(), String> {
    let done = leadership.commit(command, STEP_MAX).await;
    done.map_err(|error| match error {
        CommitError::Refused => {
            "something changed meanwhile, and nothing was accepted: look again".to_owned()
        }
        CommitError::Unknown | CommitError::Late => {
            "it may have been accepted or not: look again, which tells".to_owned()
        }
    })
}

fn judgement(reply: JudgeServerReply, incarnation: Incarnation) -> Result<Judgement, String> {
    if reply.incarnation != incarnation.0 {
        return Err("its Raft folder is another than the member's".to_owned());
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

/// Whether the chosen server's transactions may become accepted: no server may be left that the others
/// could be cloned from, and the chosen one must have everything that is accepted. What it lacked
/// might not fit to what it has, and then nobody would be left at all.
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
    let executed = executed.ok_or_else(|| format!("node {chosen}'s server does not answer"))?;
    let lacks = accepted.difference(&executed);
    if !lacks.is_empty() {
        return Err(format!(
            "node {chosen} cannot be chosen: it lacks what is accepted ({lacks})"
        ));
    }
    let errant = executed.difference(accepted);
    if errant.is_empty() {
        return Err(format!(
            "node {chosen}'s server has nothing that is not accepted"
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
            "node {chosen} is no member with a server; those are: {}",
            nodes.join(", ")
        )
    })?;
    let own = own.as_ref();
    own.map_err(|why| format!("node {chosen} cannot be chosen: {why}"))
}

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
                    "node {id}'s server may turn out to be whole ({why}): wait for it, or say that it \
                     is not to be waited for"
                ));
            }
            // Whoever says what is not known here may be whole.
            ServerCondition::Whole | ServerCondition::Unspecified => {
                return Err(format!(
                    "node {id}'s server is left ({why}): whoever needs it is cloned from it"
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
