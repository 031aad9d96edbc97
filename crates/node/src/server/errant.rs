//! The node's side of `quorate recover`, for when no server is left to clone from (protocol 4.10).
//!
//! It reports the condition of the local server to the Raft leader, and returns the server to
//! service once its errant transactions have been accepted.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_role::{Defect, Input, Phase};
use quorate_types::{ClusterView, GtidSet, NodeView, Role, chain};
use quorate_wire::v1::{JudgeServerReply, JudgeServerRequest, ServerCondition};
use tokio::time::timeout;

use crate::context::Context;
use crate::server::logins::ServerError;
use crate::server::{ANSWER_MAX, Server};
use crate::tasks::Tasks;

/// The interval between checks whether an operator has had the errant transactions accepted.
const LOOK: Duration = Duration::from_millis(500);
/// The timeout for inspecting the server, which includes checking all settings and waiting for
/// sessions that delay `super_read_only=ON`.
const JUDGE_MAX: Duration = Duration::from_secs(10);
const LOCK_WAIT_S: u32 = 3;

/// Reports the condition of this node's server, after preparing or forcing it if the request says so.
pub(crate) type JudgeOwn =
    Arc<dyn Fn(JudgeServerRequest) -> BoxFuture<'static, JudgeServerReply> + Send + Sync>;

/// Handles the leader's recovery requests for this node's server, and watches for the acceptance of
/// its errant transactions.
pub(crate) struct OwnErrant<N, H: Host> {
    context: Arc<Context>,
    server: Arc<Server<N, H>>,
}

impl<N: Net, H: Host> OwnErrant<N, H> {
    pub(crate) fn start(
        context: &Arc<Context>,
        server: &Arc<Server<N, H>>,
        tasks: &mut Tasks,
    ) -> JudgeOwn {
        let own = Arc::new(Self {
            context: context.clone(),
            server: server.clone(),
        });
        tasks.spawn(own.clone().watch());
        Arc::new(move |request| {
            let own = own.clone();
            async move { own.judge(request).await }.boxed()
        })
    }

    /// Notifies role control once everything that its errant server executed has been accepted.
    async fn watch(self: Arc<Self>) {
        loop {
            tokio::time::sleep(LOOK).await;
            if self.unfit().is_some() {
                continue;
            }
            let executed = timeout(JUDGE_MAX, self.executed()).await;
            let Ok(Ok(executed)) = executed else { continue };
            let accepted = self.context.accepted();
            // Check again, because a clone may have started meanwhile, which makes `executed`
            // irrelevant.
            if self.unfit().is_none() && accepted.contains_set(&executed) {
                self.context.tell_control(Input::Absolved).await;
            }
        }
    }

    /// Asks role control for a forced recovery, and waits until it has begun. Role control may refuse.
    async fn start_forced_recovery(&self) {
        let mut control = self.context.latest.control.subscribe();
        self.context.tell_control(Input::ForceRecovery).await;
        let started = control.wait_for(|control| is_being_forced(&control.phase));
        drop(timeout(ANSWER_MAX, started).await);
    }

    async fn judge(&self, request: JudgeServerRequest) -> JudgeServerReply {
        if request.force {
            self.start_forced_recovery().await;
        }
        let control = self.context.latest.control.borrow().clone();
        let health = self.context.latest.health.borrow().clone();
        let (condition, why) = match control.phase {
            Phase::Replica if health.is_blocked => (ServerCondition::MustClone, health.message),
            _ => (condition(&control.phase), control.message),
        };
        let mut reply = JudgeServerReply {
            incarnation: self.context.identity.incarnation.0,
            condition: condition.into(),
            why: match why.is_empty() {
                true => control.role_with_lease.to_string(),
                false => why,
            },
            is_being_forced: is_being_forced(&control.phase),
            ..JudgeServerReply::default()
        };
        reply.unfit = self.unfit().unwrap_or_default();
        if condition != ServerCondition::MustClone
            || reply.is_being_forced
            || self.server.running.borrow().is_none()
        {
            return reply;
        }
        // A server that is not eligible is only inspected, not prepared.
        match timeout(
            JUDGE_MAX,
            self.look(request.prepare && reply.unfit.is_empty()),
        )
        .await
        {
            Ok(Ok((executed, wrong))) => {
                reply.executed_gtid_set = Some(executed.to_wire().into());
                if reply.unfit.is_empty() {
                    reply.unfit = wrong.unwrap_or_default();
                }
            }
            Ok(Err(error)) => reply.unfit = chain(&error),
            Err(_) => reply.unfit = "mysqld is not responding".to_owned(),
        }
        reply
    }

    /// Returns why this server's errant transactions cannot be accepted, as far as is known without
    /// querying mysqld.
    fn unfit(&self) -> Option<String> {
        let Phase::MustClone {
            defect: Defect::Errant,
            ..
        } = self.context.phase()
        else {
            return Some("the server is not in the errant state".to_owned());
        };
        let runs = self.server.running.borrow().is_some();
        (!runs).then(|| "mysqld is not running".to_owned())
    }

    async fn executed(&self) -> Result<GtidSet, ServerError> {
        let mut session = self.server.session().await?;
        Ok(session.gtid_executed().await?)
    }

    /// Returns the server's `gtid_executed`, and any problem other than errant transactions. With
    /// `prepare`, it first stops writes and syncs the engine.
    async fn look(&self, prepare: bool) -> Result<(GtidSet, Option<String>), ServerError> {
        let mut session = self.server.session().await?;
        if prepare {
            // The success of this statement proves that no commit is in flight.
            session.set_read_only(LOCK_WAIT_S).await?;
            // This is the only copy of the errant transactions until the first clone has finished.
            session.sync_engine().await?;
        }
        let status = session.replication_status().await?;
        let mut wrong = session
            .check_settings()
            .await?
            .first()
            .map(|finding| format!("mysqld is misconfigured: {finding}"));
        if prepare && !session.is_safe_replica().await? {
            wrong = Some("mysqld is writable, or is a semi-sync source".to_owned());
        }
        if !status.applying && !status.apply_error.is_empty() {
            wrong = Some(format!(
                "the server cannot apply an accepted transaction: {}",
                status.apply_error
            ));
        }
        Ok((status.executed, wrong))
    }
}

fn condition(phase: &Phase) -> ServerCondition {
    match phase {
        Phase::MustClone { .. } => ServerCondition::MustClone,
        Phase::Repairing { .. } | Phase::Stopping => ServerCondition::Repairing,
        _ => ServerCondition::Whole,
    }
}

fn is_being_forced(phase: &Phase) -> bool {
    matches!(
        phase,
        Phase::MustClone {
            defect: Defect::BeingForced,
            ..
        }
    )
}

/// Appends the remedy to the status message of a server that must be cloned, if no donor is left.
pub(crate) fn name_way_out(message: String, phase: &Phase, view: &ClusterView) -> String {
    let may_be_donor = |node: &NodeView| match node.role {
        Role::Cloning | Role::Repairing | Role::Down | Role::Witness => false,
        Role::Replica => node.healthy,
        _ => true,
    };
    let remedy = match phase {
        _ if view.nodes.values().any(may_be_donor) => return message,
        Phase::MustClone { defect, .. } => match defect {
            Defect::Errant => "run `quorate recover --accept-errant ID`",
            Defect::IrreversibleChange | Defect::Suspect => {
                "run `quorate recover --force-server ID`"
            }
            Defect::Damaged | Defect::Behind => {
                "start a node that has a usable server, or restore a backup"
            }
            Defect::Outdated | Defect::BeingForced => return message,
        },
        _ => return message,
    };
    format!("{message}; no server is left to clone from. If that does not change, {remedy}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, node};

    #[test]
    fn the_way_out_is_named_only_where_nobody_is_left_to_clone_from() {
        let must_clone = Phase::MustClone {
            retry_at: Duration::ZERO,
            defect: Defect::Errant,
            message: String::new(),
        };
        let named = |phase: &Phase, roles: &[Role]| {
            let view = cluster(roles.iter().map(|role| node(*role, true)));
            let message = name_way_out("why".to_owned(), phase, &view);
            assert!(message.starts_with("why"), "{message}");
            message.contains("--accept-errant")
        };
        let lost = [Role::Cloning, Role::Repairing, Role::Down, Role::Witness];
        assert!(named(&must_clone, &lost));
        for left in [Role::Primary, Role::Replica, Role::Promoting, Role::Fenced] {
            assert!(!named(&must_clone, &[Role::Cloning, left]));
        }
        assert!(!named(&Phase::Replica, &lost));
    }
}
