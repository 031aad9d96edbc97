//! Builds this node's description of itself: its role, health, lag and status message.

use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::apply::APPLY_LEVEL;
use quorate_proxy::{GateHandle, ProxyHandle, RoleWatch};
use quorate_role::MysqldLifecycleState;
use quorate_types::release::VERSION;
use quorate_types::{GtidSet, LogIndex, NodeView, Role, ServiceHealth};
use quorate_wire::v1::NodeStatusReply;
use quorate_wire::{NodeStatusReport, RaftRole};
use tokio::time::Instant;

use crate::core::context::NodeContext;
use crate::core::event_record;
use crate::core::server::errant::append_remedy;
use crate::core::server::watchdog::UNRESPONSIVE;
use crate::core::shared_state::{NodeRoleStatus, ServerHealth};
use crate::feature_state::FeatureState;
use crate::feature_state::reported_state::ReportedState;
use crate::view::commit_latency::CommitLatency;
use crate::view::lag::{ReplicationLagTracker, ReplicationProgress};
use crate::view::warnings::current_warnings;

const REMOVED_MESSAGE: &str = "this node was removed from the cluster and serves no clients; add it again \
     with `quorate members add`, or delete its directories";

const JUST_STARTED_MESSAGE: &str =
    "this node has just started and briefly does not vote in elections";

const NO_LEADER_MESSAGE: &str = "this witness has no contact with a Raft leader";

const STOPPING_MESSAGE: &str = "shutting down; waiting for client sessions to finish";

const STALE_MESSAGE: &str = "replication lag exceeds the limit; this replica serves no reads until it has \
     caught up";
const MARKED_MESSAGE: &str =
    "its data differs from the primary's, so this replica serves no reads and cannot be promoted";
const CATCHING_UP_MESSAGE: &str = "catching up; this replica serves no reads until the primary has checked its tables for consistency";
const UNCHECKED_MESSAGE: &str = "this replica has applied statements whose results each server computes \
     itself, and serves no reads until the primary has checked the tables for consistency";

/// The time after a start during which the status does not claim that no clone donor is left. The
/// peers may not have reported yet, and their servers may be starting too.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Builds this node's [`NodeView`] for the status, and the [`NodeStatusReport`] for its peers.
#[derive(Clone)]
pub(crate) struct LocalNodeStatusBuilder {
    context: Arc<NodeContext>,
    gate: GateHandle,
    proxy: ProxyHandle,
    started_at: Instant,
    lag: ReplicationLagTracker,
    commit_latency: CommitLatency,
}

impl LocalNodeStatusBuilder {
    pub(crate) fn new(context: &Arc<NodeContext>, gate: GateHandle, proxy: ProxyHandle) -> Self {
        Self {
            context: context.clone(),
            gate,
            proxy,
            started_at: Instant::now(),
            lag: ReplicationLagTracker::default(),
            commit_latency: CommitLatency::default(),
        }
    }

    /// Records the index up to which the Raft leader has applied its log, for measuring this node's
    /// lag.
    pub(crate) fn record_leader_applied(&self, applied: LogIndex) {
        self.lag.record_leader_applied(applied, Instant::now());
    }

    pub(crate) fn view(&self) -> NodeView {
        let (context, latest) = (&self.context, &self.context.shared);
        let features = FeatureState::of(context);
        let (control, health) = (latest.control().borrow().clone(), self.health());
        let raft = context.raft_view();
        let removed = context.participation.is_removed() && !raft.is_leader;
        let role = match context.serving.has_valid_lease(context.clock.boot_time()) {
            // Whatever the state of its server, a removed node lets nothing through its gate and no
            // replica follows it.
            _ if removed => Role::Fenced,
            true => control.role_with_lease,
            false => control.role_without_lease,
        };
        let is_abstaining = self.is_abstaining(role);
        let raft_dir_problem = context.raft.raft_dir_state().exclusion_reason();
        let healthy = match role {
            _ if is_abstaining || raft_dir_problem.is_some() => false,
            Role::Primary => health.is_healthy,
            // The last check may date from a promotion or a repair, when it does not judge replication.
            Role::Replica => health.is_healthy && !health.has_failed_transaction,
            Role::Witness => raft.is_leader || context.participation.has_leader_contact(),
            _ => false,
        };
        let message = match role {
            _ if removed => Some(REMOVED_MESSAGE.to_owned()),
            _ if raft_dir_problem.is_some() => raft_dir_problem.map(str::to_owned),
            _ if is_abstaining => Some(JUST_STARTED_MESSAGE.to_owned()),
            Role::Witness if !healthy => Some(NO_LEADER_MESSAGE.to_owned()),
            role => self.unhealthy_message(role, &control, &health.message),
        };
        let message = message.map(|message| self.with_remedy(message, &control.phase));
        let progress = self.progress(&health.executed);
        let (lag_max, placement) = (context.config.read_only.max_lag, context.placement());
        let (lag, exceeds_max_lag) = self.lag.observe(progress, lag_max, Instant::now());
        let is_stale = exceeds_max_lag && role == Role::Replica && !placement.is_reporting;
        let has_late_values = latest.pending_checks.borrow().late.is_some();
        let differs = latest.data_marks.get().listed_names();
        let backlog = features.backlog.borrow().clone();
        NodeView {
            role,
            healthy,
            message: match healthy {
                true if !differs.is_empty() => self.healthy_message(MARKED_MESSAGE),
                true => self.healthy_message(no_reads_message(is_stale, has_late_values, progress)),
                false => message.unwrap_or_default(),
            },
            gate_address: context.config.advertised.gate.to_string(),
            mysql_address: context.config.mysql_address(),
            lag_transactions: progress.missing,
            lag_ms: u64::try_from(lag.as_millis()).unwrap_or(u64::MAX),
            is_stale,
            is_stopping: context.serving.is_stopping(),
            busy_ms: u64::try_from(backlog.remaining.as_millis()).unwrap_or(u64::MAX),
            busy_table: backlog.table,
            executed: health.executed,
            durable: latest.durable().clone(),
            server_version: health.version,
            learner: raft.learners.contains(&context.node()),
            placement,
            sessions: self.gate.read_only_sessions(),
            kept_cuts: features.discarded_transactions.borrow().clone(),
            log: *latest.log.borrow(),
            differs,
            computed_late: if has_late_values { "unchecked" } else { "" }.to_owned(),
            settings: (**latest.settings.borrow()).clone(),
            host: context.host_name.clone(),
            commit_us: self.mean_commit_us(),
            program_version: VERSION.to_owned(),
            bound_sessions: self.proxy.pinned_sessions(),
            table_change: features.schema_change.borrow().clone(),
            following: features.following.borrow().clone(),
            service: self.service(),
            events_recorded: event_record::position(context),
        }
    }

    fn is_abstaining(&self, role: Role) -> bool {
        matches!(role, Role::Replica | Role::Witness) && self.context.raft.is_in_vote_delay()
    }

    fn service(&self) -> ServiceHealth {
        let warnings = current_warnings(&self.context);
        let port = self
            .context
            .config
            .listen
            .proxies
            .as_ref()
            .and_then(quorate_net::Endpoint::port);
        ServiceHealth {
            warnings,
            proxy_port: port.map_or(0, u32::from),
            read_write_address: self.context.config.read_write_address(),
            ..self.context.shared.service.borrow().clone()
        }
    }

    /// Appends to `message` the problems that do not make the node unhealthy.
    fn with_warnings(&self, message: &str) -> String {
        let mut parts = Vec::from_iter((!message.is_empty()).then(|| message.to_owned()));
        parts.extend(
            current_warnings(&self.context)
                .into_iter()
                .map(|warning| warning.text),
        );
        parts.join("; ")
    }

    fn healthy_message(&self, no_reads_reason: &str) -> String {
        match self.context.serving.is_stopping() {
            true => STOPPING_MESSAGE.to_owned(),
            false if no_reads_reason.is_empty() => {
                let check = FeatureState::of(&self.context).suspect_check_message();
                self.with_warnings(&check.unwrap_or_default())
            }
            false => self.with_warnings(no_reads_reason),
        }
    }

    fn mean_commit_us(&self) -> u64 {
        let commits = &self.context.metrics.capture.acknowledged;
        self.commit_latency.mean_us(commits, Instant::now())
    }

    /// Returns the last health check, overridden by the watchdog, which notices a hang sooner.
    fn health(&self) -> ServerHealth {
        let latest = &self.context.shared;
        let mut health = latest.health().clone();
        if health.is_healthy && *latest.unresponsive.borrow() {
            (health.is_healthy, health.message) = (false, UNRESPONSIVE.to_owned());
        }
        health
    }

    fn progress(&self, executed: &GtidSet) -> ReplicationProgress {
        let context = &self.context;
        let accepted = context.accepted();
        ReplicationProgress {
            accepted: accepted.count(),
            missing: match context.config.witness {
                true => 0,
                false => accepted.difference(executed).count(),
            },
            applied: *context.raft.applied().borrow(),
        }
    }

    /// Appends advice for the operator to `message`, unless the node has only just started.
    fn with_remedy(&self, message: String, phase: &MysqldLifecycleState) -> String {
        match self.started_at.elapsed() < STARTUP_GRACE_PERIOD {
            true => message,
            false => append_remedy(message, phase, &self.context.cluster_view()),
        }
    }

    /// Returns the status message of an unhealthy node: the reason for its state, or the progress
    /// of its current job. A clone shows both.
    fn unhealthy_message(
        &self,
        role: Role,
        control: &NodeRoleStatus,
        health: &str,
    ) -> Option<String> {
        let job_progress = self.context.shared.job_progress.borrow().clone();
        let reason = &control.message;
        if role == Role::Cloning {
            let mut parts = vec![match job_progress.is_empty() {
                true => reason.clone(),
                false => format!("{job_progress}; reason for the clone: {reason}"),
            }];
            parts.extend(self.context.shared.clone_warning.borrow().clone());
            return Some(parts.join("; "));
        }
        let texts = [reason, health, &job_progress, default_message(role)];
        texts
            .into_iter()
            .find(|text| !text.is_empty())
            .map(str::to_owned)
    }

    pub(crate) fn report(&self) -> NodeStatusReply {
        self.unencoded_report().into()
    }

    pub(crate) fn unencoded_report(&self) -> UnencodedReport {
        let context = &self.context;
        let (node, raft) = (context.node(), context.raft_view());
        let now_ms = context.clock.wall_ms();
        let report = NodeStatusReport {
            cluster: Some(context.cluster),
            node,
            view: self.view(),
            raft: match &*raft {
                view if view.is_leader => RaftRole::Leader,
                view if view.voters.contains(&node) => RaftRole::Follower,
                _ => RaftRole::Learner,
            },
            incarnation: context.identity.incarnation,
            server_uuid: context.shared.health().uuid,
            term: raft.term,
            leader: raft.leader.map(|leader| leader.node),
            last_index: raft.last_log.unwrap_or(LogIndex::ZERO),
            applied: *context.raft.applied().borrow(),
            apply_level: APPLY_LEVEL,
            members: raft.voters.union(&raft.learners).copied().collect(),
            safety: context.cluster_view().safety.clone(),
            last_archive_ms: context.facts.last_archive_ms(now_ms),
            restorable_from_ms: context.facts.restorable_from_ms(now_ms),
            last_backup_ms: context.facts.last_backup_ms(now_ms),
            last_trial_restore_ms: context.facts.last_verification_ms(now_ms),
            admin_events: context.recent.admin_requests(),
        };
        let checks = context.shared.pending_checks.borrow().snapshot();
        let state = ReportedState {
            history: Some(context.shared.settings_history.borrow().clone()),
            late: checks.late.clone(),
            checks: Some(checks),
            marks: Some(context.reported_marks()),
            dashboard: dashboard_url(context),
        };
        UnencodedReport { report, state }
    }
}

/// Returns the address of this node's dashboard. A port on the network has the host by which the peers know this node.
fn dashboard_url(context: &NodeContext) -> Option<String> {
    let (http, grpc) = (&context.config.listen.http, &context.config.advertised.grpc);
    let (port, grpc) = (http.port()?, grpc.to_string());
    Some(match (http.is_local(), &context.tls) {
        (false, Some(_)) => format!("https://{}:{port}/", grpc.rsplit_once(':')?.0),
        (false, None) => format!("http://{}:{port}/", grpc.rsplit_once(':')?.0),
        (true, _) => format!("http://{http}/"),
    })
}

/// A status report in the form that is cheap to build and to compare.
#[derive(Clone, PartialEq)]
pub(crate) struct UnencodedReport {
    report: NodeStatusReport,
    state: ReportedState,
}

impl From<UnencodedReport> for NodeStatusReply {
    fn from(UnencodedReport { report, state }: UnencodedReport) -> Self {
        let mut reply = Self::from(&report);
        state.write_to(&mut reply);
        reply
    }
}

/// Returns the reason why a healthy node serves no reads, or an empty string if it serves them.
fn no_reads_message(
    is_stale: bool,
    has_late_values: bool,
    progress: ReplicationProgress,
) -> &'static str {
    match (is_stale, has_late_values) {
        (true, _) => STALE_MESSAGE,
        (false, true) if progress.missing > 0 => CATCHING_UP_MESSAGE,
        (false, true) => UNCHECKED_MESSAGE,
        (false, false) => "",
    }
}

/// Returns the default status message for an unhealthy node in this role, which is used if no
/// specific one is available.
fn default_message(role: Role) -> &'static str {
    match role {
        Role::Fenced => {
            "this node cannot reach a majority: writes are blocked, and its server \
             serves no reads"
        }
        Role::Promoting => {
            "being promoted to primary: writes are blocked until the promotion completes"
        }
        Role::Demoting => {
            "being demoted to a replica: writes are blocked until the next primary is ready"
        }
        Role::Primary | Role::Replica => "waiting for the first health check of mysqld",
        Role::Down => "shutting down",
        Role::Repairing | Role::Cloning | Role::Witness => "",
    }
}
