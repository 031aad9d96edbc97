//! The node's side of `quorate recover`, for when no server is left to clone from (protocol 4.10).
//!
//! It reports the condition of the local server to the Raft leader. `monitor/accepted_errant.rs`
//! returns the server to service once its errant transactions have been accepted.

use std::sync::Arc;
use std::time::Duration;

use quorate_role::{CloneRequiredReason, MysqldLifecycleState, RoleInput};
use quorate_types::{ClusterView, GtidSet, NodeView, Role, error_chain};
use quorate_wire::v1::{JudgeServerReply, JudgeServerRequest, ServerCondition};
use tokio::time::timeout;

use crate::core::context::NodeContext;
use crate::core::server::connector::ServerAccessError;
use crate::core::server::{SERVER_RESPONSE_TIMEOUT, ServerHandle};

/// The timeout for inspecting the server, which includes checking all settings and waiting for
/// sessions that delay `super_read_only=ON`.
pub(crate) const INSPECT_TIMEOUT: Duration = Duration::from_secs(10);
const LOCK_WAIT_S: u32 = 3;

/// Handles the leader's recovery requests for this node's server.
pub(crate) struct LocalErrantGtidHandler {
    context: Arc<NodeContext>,
    server: Arc<dyn ServerHandle>,
}

impl LocalErrantGtidHandler {
    pub(crate) fn new(context: &Arc<NodeContext>, server: Arc<dyn ServerHandle>) -> Self {
        let context = context.clone();
        Self { context, server }
    }

    /// Asks role control for a forced recovery, and waits until it has begun. Role control may refuse.
    async fn start_forced_recovery(&self) {
        let mut control = self.context.shared.control.subscribe();
        self.context.notify_control(RoleInput::ForceRecovery).await;
        let started = control.wait_for(|control| is_being_forced(&control.phase));
        drop(timeout(SERVER_RESPONSE_TIMEOUT, started).await);
    }

    /// Reports the condition of this node's server, after preparing or forcing it if the request says so.
    pub(crate) async fn report_condition(&self, request: JudgeServerRequest) -> JudgeServerReply {
        if request.force {
            self.start_forced_recovery().await;
        }
        let control = self.context.shared.control.borrow().clone();
        let health = self.context.shared.health.borrow().clone();
        let (condition, reason) = match control.phase {
            MysqldLifecycleState::Replica if health.is_blocked => {
                (ServerCondition::MustClone, health.message)
            }
            _ => (condition(&control.phase), control.message),
        };
        let mut reply = JudgeServerReply {
            incarnation: self.context.identity.incarnation.0,
            condition: condition.into(),
            why: match reason.is_empty() {
                true => control.role_with_lease.to_string(),
                false => reason,
            },
            is_being_forced: is_being_forced(&control.phase),
            ..JudgeServerReply::default()
        };
        reply.unfit = self.ineligible_reason().unwrap_or_default();
        if condition != ServerCondition::MustClone
            || reply.is_being_forced
            || !self.server.is_running()
        {
            return reply;
        }
        // A server that is not eligible is only inspected, not prepared.
        match timeout(
            INSPECT_TIMEOUT,
            self.inspect(request.prepare && reply.unfit.is_empty()),
        )
        .await
        {
            Ok(Ok((executed, problem))) => {
                reply.executed_gtid_set = Some(executed.to_wire().into());
                if reply.unfit.is_empty() {
                    reply.unfit = problem.unwrap_or_default();
                }
            }
            Ok(Err(error)) => reply.unfit = error_chain(&error),
            Err(_) => reply.unfit = "mysqld is not responding".to_owned(),
        }
        reply
    }

    /// Returns why this server's errant transactions cannot be accepted, as far as is known without
    /// querying mysqld.
    pub(crate) fn ineligible_reason(&self) -> Option<String> {
        let MysqldLifecycleState::MustClone {
            defect: CloneRequiredReason::Errant,
            ..
        } = self.context.phase()
        else {
            return Some("the server is not in the errant state".to_owned());
        };
        (!self.server.is_running()).then(|| "mysqld is not running".to_owned())
    }

    /// Returns the server's `gtid_executed`, and any problem other than errant transactions. With
    /// `prepare`, it first stops writes and syncs the engine.
    async fn inspect(&self, prepare: bool) -> Result<(GtidSet, Option<String>), ServerAccessError> {
        let mut session = self.server.open_session().await?;
        if prepare {
            // The success of this statement proves that no commit is in flight.
            session.set_read_only(LOCK_WAIT_S).await?;
            // This is the only copy of the errant transactions until the first clone has finished.
            session.sync_engine().await?;
        }
        let status = session.replication_status().await?;
        let mut problem = session
            .check_settings()
            .await?
            .first()
            .map(|finding| format!("mysqld is misconfigured: {finding}"));
        if prepare && !session.is_safe_replica().await? {
            problem = Some("mysqld is writable, or is a semi-sync source".to_owned());
        }
        if !status.applying && !status.apply_error.is_empty() {
            problem = Some(format!(
                "the server cannot apply an accepted transaction: {}",
                status.apply_error
            ));
        }
        Ok((status.executed, problem))
    }
}

fn condition(phase: &MysqldLifecycleState) -> ServerCondition {
    match phase {
        MysqldLifecycleState::MustClone { .. } => ServerCondition::MustClone,
        MysqldLifecycleState::Repairing { .. } | MysqldLifecycleState::Stopping => {
            ServerCondition::Repairing
        }
        _ => ServerCondition::Whole,
    }
}

fn is_being_forced(phase: &MysqldLifecycleState) -> bool {
    matches!(
        phase,
        MysqldLifecycleState::MustClone {
            defect: CloneRequiredReason::BeingForced,
            ..
        }
    )
}

/// Appends the remedy to the status message of a server that must be cloned, if no donor is left.
pub(crate) fn append_remedy(
    message: String,
    phase: &MysqldLifecycleState,
    view: &ClusterView,
) -> String {
    let may_be_donor = |node: &NodeView| match node.role {
        Role::Cloning | Role::Repairing | Role::Down | Role::Witness => false,
        Role::Replica => node.has_trusted_server(),
        _ => true,
    };
    let remedy = match phase {
        _ if view.nodes.values().any(may_be_donor) => return message,
        MysqldLifecycleState::MustClone { defect, .. } => match defect {
            CloneRequiredReason::Errant => "run `quorate recover --accept-errant ID`",
            CloneRequiredReason::IrreversibleChange | CloneRequiredReason::Suspect => {
                "run `quorate recover --force-server ID`"
            }
            CloneRequiredReason::Damaged | CloneRequiredReason::MissingPurged => {
                "start a node that has a usable server, or restore a backup"
            }
            CloneRequiredReason::Marked
            | CloneRequiredReason::Outdated
            | CloneRequiredReason::BeingForced => return message,
        },
        _ => return message,
    };
    format!("{message}; no server is left to clone from. If that does not change, {remedy}")
}

/// Returns the reason for cloning a server that has the errant transactions `errant`.
pub(crate) fn errant_message(errant: &GtidSet) -> String {
    format!("the data contains errant transactions, which were never accepted: {errant}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, node};

    #[test]
    fn appends_remedy_only_without_donor() {
        let must_clone = MysqldLifecycleState::MustClone {
            retry_at: Duration::ZERO,
            defect: CloneRequiredReason::Errant,
            message: String::new(),
        };
        let names_remedy = |phase: &MysqldLifecycleState, roles: &[Role]| {
            let view = cluster(roles.iter().map(|role| node(*role, true)));
            let message = append_remedy("why".to_owned(), phase, &view);
            assert!(message.starts_with("why"), "{message}");
            message.contains("--accept-errant")
        };
        let lost = [Role::Cloning, Role::Repairing, Role::Down, Role::Witness];
        assert!(names_remedy(&must_clone, &lost));
        for remaining in [Role::Primary, Role::Replica, Role::Promoting, Role::Fenced] {
            assert!(!names_remedy(&must_clone, &[Role::Cloning, remaining]));
        }
        assert!(!names_remedy(&MysqldLifecycleState::Replica, &lost));
    }
}
