//! Builds this node's description of itself: its role, health, lag and status message.

use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::apply::APPLY_LEVEL;
use quorate_mysqld::SharedSettings;
use quorate_proxy::{GateHandle, ProxyHandle};
use quorate_types::{GtidSet, LogIndex, NodeView, Role};
use quorate_wire::{NodeReport, RaftRole};
use tokio::time::Instant;

use crate::context::Context;
use crate::findings::due::TOLD_AS;
use crate::findings::{Control, Health};
use crate::server::errant::name_way_out;
use crate::server::pulse::UNRESPONSIVE;
use crate::server::settings_history;
use crate::view::commit_latency::CommitLatency;
use crate::view::held_up::VERSION;
use crate::view::lag::{Lag, Progress};

const REMOVED: &str = "this node was removed from the cluster and serves no clients; add it again \
     with `quorate members add`, or delete its directories";

const JUST_STARTED: &str = "this node has just started and briefly does not vote in elections";

const STALE: &str = "replication lag exceeds the limit; this replica serves no reads until it has \
     caught up";
const CATCHES_UP: &str =
    "catching up; this replica serves no reads until the primary has checked its tables for consistency";
const NOT_COMPARED: &str = "this replica has applied statements whose results each server computes \
     itself, and serves no reads until the primary has checked the tables for consistency";

/// The time after a start during which the status does not claim that no clone donor is left. The
/// peers may not have reported yet, and their servers may be starting too.
const UNREPORTED_MAX: Duration = Duration::from_secs(10);

/// Builds this node's [`NodeView`] for the status, and the [`NodeReport`] that its peers poll.
#[derive(Clone)]
pub(crate) struct OwnView {
    context: Arc<Context>,
    gate: GateHandle,
    proxy: ProxyHandle,
    started_at: Instant,
    lag: Lag,
    commit_latency: CommitLatency,
}

impl OwnView {
    pub(crate) fn new(context: &Arc<Context>, gate: GateHandle, proxy: ProxyHandle) -> Self {
        Self {
            context: context.clone(),
            gate,
            proxy,
            started_at: Instant::now(),
            lag: Lag::default(),
            commit_latency: CommitLatency::default(),
        }
    }

    /// Records the index up to which the Raft leader has applied its log, for measuring this node's
    /// lag.
    pub(crate) fn on_leader(&self, applied: LogIndex) {
        self.lag.on_leader(applied, Instant::now());
    }

    pub(crate) fn view(&self) -> NodeView {
        let (context, latest) = (&self.context, &self.context.latest);
        let control = latest.control.borrow().clone();
        let health = self.health();
        let holds = context.roles.lease_holds(context.clock.boot_time());
        let raft = context.raft_view();
        let leads = raft.is_leader;
        let removed = context.participation.is_removed() && !leads;
        let role = match holds {
            // Whatever the state of its server, a removed node lets nothing through its gate and no
            // replica follows it.
            _ if removed => Role::Fenced,
            true => control.role_with_lease,
            false => control.role_without_lease,
        };
        let sits_out =
            matches!(role, Role::Replica | Role::Witness) && context.consensus.sits_out();
        let out = context.consensus.folder().why_out();
        let healthy = match role {
            _ if sits_out || out.is_some() => false,
            Role::Primary | Role::Replica => health.fit,
            Role::Witness => leads || context.participation.is_heard(),
            _ => false,
        };
        let message = match role {
            _ if removed => Some(REMOVED.to_owned()),
            _ if out.is_some() => out.map(str::to_owned),
            _ if sits_out => Some(JUST_STARTED.to_owned()),
            Role::Witness if !healthy => Some("this witness has no contact with a Raft leader".to_owned()),
            role => self.at_work(role, &control, &health.message),
        };
        let message = message.map(|message| match self.started_at.elapsed() < UNREPORTED_MAX {
            true => message,
            false => name_way_out(message, &control.phase, &context.cluster_view()),
        });
        let progress = self.progress(&health.executed);
        let lag_max = context.config.read_only.max_lag;
        let (lag, is_late) = self.lag.look(progress, lag_max, Instant::now());
        let is_stale = is_late && role == Role::Replica;
        let computed_late = latest.due.borrow().told_late();
        let backlog = latest.backlog.borrow().clone();
        let commits = &context.metrics.capture.acknowledged;
        NodeView {
            role,
            healthy,
            message: match healthy {
                true => why_no_reads(is_stale, &computed_late, progress).to_owned(),
                false => message.unwrap_or_default(),
            },
            gate_address: context.config.reached_at.gate.to_string(),
            mysql_address: context.config.mysql_address(),
            lag_transactions: progress.lacks,
            lag_ms: u64::try_from(lag.as_millis()).unwrap_or(u64::MAX),
            is_stale,
            busy_ms: u64::try_from(backlog.remaining.as_millis()).unwrap_or(u64::MAX),
            busy_table: backlog.table,
            executed: health.executed,
            durable: latest.durable.borrow().clone(),
            server_version: health.version,
            learner: raft.learners.contains(&context.node()),
            sessions: self.gate.read_only_sessions(),
            kept_cuts: latest.kept_cuts.borrow().clone(),
            log: *latest.log.borrow(),
            differs: latest.differs.borrow().iter().cloned().collect(),
            computed_late,
            settings: self.settings(),
            host: context.host_name.clone(),
            commit_us: self.commit_latency.mean_us(commits, Instant::now()),
            program_version: VERSION.to_owned(),
            bound_sessions: self.proxy.bound_sessions(),
            table_change: latest.table_change.borrow().clone(),
            following: latest.following.borrow().clone(),
        }
    }

    /// Returns the last health check, overridden by the watchdog, which notices a hang sooner.
    fn health(&self) -> Health {
        let latest = &self.context.latest;
        let mut health = latest.health.borrow().clone();
        if health.fit && *latest.unresponsive.borrow() {
            (health.fit, health.message) = (false, UNRESPONSIVE.to_owned());
        }
        health
    }

    /// Returns the shared MySQL settings, plus the state that the next primary needs to continue:
    /// the pending consistency checks and the settings history. A node without settings reports an
    /// empty map, as older versions do.
    fn settings(&self) -> SharedSettings {
        let latest = &self.context.latest;
        let mut settings = (**latest.settings.borrow()).clone();
        if !settings.is_empty() {
            let due = latest.due.borrow().kept();
            let due = serde_json::to_string(&due).expect("pending checks always serialize to JSON");
            settings.insert(TOLD_AS.to_owned(), due);
            let history = serde_json::to_string(&**latest.settings_history.borrow());
            let history = history.expect("the settings history always serializes to JSON");
            settings.insert(settings_history::TOLD_AS.to_owned(), history);
        }
        settings
    }

    fn progress(&self, executed: &GtidSet) -> Progress {
        let context = &self.context;
        let accepted = context.accepted();
        Progress {
            accepted: accepted.count(),
            lacks: match context.config.witness {
                true => 0,
                false => accepted.difference(executed).count(),
            },
            applied: *context.consensus.applied().borrow(),
        }
    }

    /// Returns the status message of an unhealthy node: the reason for its state, or the progress
    /// of its current job. A clone shows both.
    fn at_work(&self, role: Role, control: &Control, health: &str) -> Option<String> {
        let doing = self.context.latest.doing.borrow().clone();
        let why = &control.message;
        if role == Role::Cloning {
            return Some(match doing.is_empty() {
                true => why.clone(),
                false => format!("{doing}; reason for the clone: {why}"),
            });
        }
        let texts = [why, health, &doing, meaning(role)];
        texts
            .into_iter()
            .find(|text| !text.is_empty())
            .map(str::to_owned)
    }

    pub(crate) fn report(&self) -> NodeReport {
        let context = &self.context;
        let (node, raft) = (context.node(), context.raft_view());
        let now_ms = context.clock.wall_ms();
        NodeReport {
            cluster: Some(context.cluster),
            node,
            view: self.view(),
            raft: match &*raft {
                view if view.is_leader => RaftRole::Leader,
                view if view.voters.contains(&node) => RaftRole::Follower,
                _ => RaftRole::Learner,
            },
            incarnation: context.identity.incarnation,
            server_uuid: context.latest.health.borrow().uuid,
            term: raft.term,
            leader: raft.leader.map(|leader| leader.node),
            last: raft.last_log.unwrap_or(LogIndex::ZERO),
            applied: *context.consensus.applied().borrow(),
            apply_level: APPLY_LEVEL,
            members: raft.voters.union(&raft.learners).copied().collect(),
            safety: context.cluster_view().safety.clone(),
            last_archive_ms: context.memory.last_archive_ms(now_ms),
            last_backup_ms: context.memory.last_backup_ms(now_ms),
            last_proof_ms: context.memory.last_proof_ms(now_ms),
            orders: context.recent.orders(),
        }
    }
}

/// Returns the reason why a healthy node serves no reads, or an empty string if it serves them.
fn why_no_reads(is_stale: bool, computed_late: &str, progress: Progress) -> &'static str {
    match (is_stale, computed_late.is_empty()) {
        (true, _) => STALE,
        (false, false) if progress.lacks > 0 => CATCHES_UP,
        (false, false) => NOT_COMPARED,
        (false, true) => "",
    }
}

/// Returns the default status message for an unhealthy node in this role, which is used if no
/// specific one is available.
fn meaning(role: Role) -> &'static str {
    match role {
        Role::Fenced => "this node cannot reach a majority: writes are blocked, and its server \
             serves no reads",
        Role::Promoting => "being promoted to primary: writes are blocked until the promotion completes",
        Role::Demoting => {
            "being demoted to a replica: writes are blocked until the next primary is ready"
        }
        Role::Primary | Role::Replica => "waiting for the first health check of mysqld",
        Role::Down => "shutting down",
        Role::Repairing | Role::Cloning | Role::Witness => "",
    }
}
