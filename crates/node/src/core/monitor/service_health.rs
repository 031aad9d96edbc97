//! Finds out whether commits and logins complete on this node, publishes the result, and moves the primary role away
//! if another node would do better (protocol 4.15).

mod connections;
mod handover;
mod stall;
mod sync_window;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_consensus::RaftNodeStatus;
use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_role::{MysqldLifecycleState, RoleInput};
use quorate_types::{NodeId, ServiceHealth};
use tokio::time::Instant;

use self::connections::ConnectionWatch;
use self::handover::{HandoverPolicy, LeaderSituation};
use self::stall::{CommitObstacle, CommitPathSample, CommitStallDetector};
use self::sync_window::SyncWindow;
use crate::core::context::NodeContext;
use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::core::server::watchdog::UNRESPONSIVE;
use crate::core::shared_state::set_if_changed;

/// The time without progress after which commits count as blocked.
const STALL_LIMIT: Duration = Duration::from_secs(2);
/// On a slow network, that time is at least this many election timeouts.
const STALL_LIMIT_ELECTIONS: u32 = 3;
/// A leader that has resigned has the longest log, and could win the next election. It abstains for this many election
/// timeouts.
const ABSTAIN_ELECTIONS: u32 = 10;
/// Proposals of this total size indicate a large transaction or a bulk load.
const BULK_BYTES: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct ServiceHealthCheck {
    detector: CommitStallDetector,
    log_syncs: SyncWindow,
    data_syncs: SyncWindow,
    connections: ConnectionWatch,
    handover: HandoverPolicy,
    /// The obstacle that was logged last.
    obstacle: Option<CommitObstacle>,
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for ServiceHealthCheck {
    const NAME: &'static str = "service health";
    const INTERVAL: Duration = stall::SAMPLE_INTERVAL;

    async fn run(&mut self, run: CheckRun<'_, N, H>) -> CheckResult {
        let (context, now) = (run.context, Instant::now());
        let raft = context.raft_view();
        let sample = sample_commit_path(context, &raft);
        self.log_syncs.add(sample.log_syncs, now);
        self.data_syncs.add(sample.data_syncs, now);
        let stall = self.detector.observe(&sample, stall_limit(context), now);
        let obstacle = stall.map(|stall| stall.obstacle);
        self.log_change(context, obstacle);

        let server = run.server.client_sessions.limiter.usage();
        let unresponsive = (*context.shared.unresponsive.borrow()).then(|| UNRESPONSIVE.to_owned());
        let commit_problem = obstacle
            .map(|obstacle| obstacle.describe(&context.config))
            .or_else(|| context.shared.commit_lock.borrow().clone());
        let login_problem = (self.connections.observe(context, &server, now))
            .or_else(|| context.shared.refused_logins.borrow().clone());
        let sync = self.log_syncs.median().max(self.data_syncs.median());
        let wait = self
            .log_syncs
            .longest(now)
            .max(self.data_syncs.longest(now));
        let data_free = context.shared.data_disk.usage.borrow().free_bytes;
        let service = ServiceHealth {
            proxy_port: 0,
            read_write_address: String::new(),
            commit_problem: commit_problem.or(unresponsive.clone()).unwrap_or_default(),
            login_problem: login_problem.or(unresponsive).unwrap_or_default(),
            disk_sync_us: u64::try_from(sync.as_micros()).unwrap_or(u64::MAX),
            disk_wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
            disk_free_bytes: data_free
                .into_iter()
                .chain(context.metrics.log.free_bytes())
                .min(),
            connections: server.counter.open() as u64,
            connections_max: server.max.unwrap_or(0) as u64,
            // The status report adds them.
            warnings: Vec::new(),
        };
        set_if_changed(&context.shared.service, service);

        let view = context.cluster_view();
        let situation = raft
            .leader
            .filter(|_| raft.is_leader)
            .map(|leader| LeaderSituation {
                leader,
                is_primary: is_primary(context),
                lasting_obstacle: obstacle.filter(|_| stall.is_some_and(|stall| stall.is_lasting)),
                sync,
                is_under_bulk_load: sample.is_disk_busy || sample.proposed_bytes >= BULK_BYTES,
                voters: raft.voters.len(),
                responsive_voters: responsive_voters(context, &raft),
                members: context.members(),
                view: &view,
            });
        if let Some(input) = self.handover.decide(situation.as_ref(), now) {
            hand_over(context, input, sync).await;
        }
        Ok(())
    }
}

impl ServiceHealthCheck {
    fn log_change(&mut self, context: &NodeContext, obstacle: Option<CommitObstacle>) {
        if std::mem::replace(&mut self.obstacle, obstacle) == obstacle {
            return;
        }
        match obstacle.map(|obstacle| obstacle.describe(&context.config)) {
            Some(problem) if is_primary(context) => {
                tracing::warn!(problem = %problem, "commits are blocked");
            }
            Some(problem) => {
                tracing::info!(problem = %problem, "this node could not commit as the primary")
            }
            None => tracing::info!("nothing blocks commits on this node any more"),
        }
    }
}

fn is_primary(context: &NodeContext) -> bool {
    matches!(
        context.phase(),
        MysqldLifecycleState::Primary { .. } | MysqldLifecycleState::Draining { .. }
    )
}

fn stall_limit(context: &NodeContext) -> Duration {
    let limit = STALL_LIMIT.max(STALL_LIMIT_ELECTIONS * context.config.timing.election_max);
    limit + context.consensus().election_backoff()
}

fn sample_commit_path(context: &NodeContext, raft: &RaftNodeStatus) -> CommitPathSample {
    let (consensus, disk) = (context.consensus(), &context.shared.data_disk);
    let applied = *consensus.applied().borrow();
    let leader = raft.leader.filter(|_| raft.is_leader);
    let boot_time = context.clock.boot_time();
    // A leader without a majority is not stalled but fenced.
    let has_lease = leader.is_some_and(|leader| consensus.lease().is_valid(leader, boot_time));
    let mut matched: Vec<_> = raft
        .voters
        .iter()
        .filter_map(|voter| *raft.matched.get(voter)?)
        .collect();
    matched.sort_unstable_by(|a, b| b.cmp(a));
    // Together with the leader, this many followers are a majority.
    let deciding = matched.get((raft.voters.len() / 2).saturating_sub(1));
    CommitPathSample {
        progress: leader.map(|_| applied.0.wrapping_add(deciding.map_or(0, |index| index.0))),
        has_unapplied_entries: has_lease && raft.last_log > Some(applied),
        // A new leader may first have to send the entries of its predecessor, whose size is not known.
        proposed_bytes: match is_primary(context) {
            true => consensus.proposed_bytes(),
            false => BULK_BYTES,
        },
        log_syncs: consensus.log_syncs().take_sample(),
        data_syncs: disk.probe_syncs.take_sample(),
        is_disk_full: *disk.is_probe_full.borrow(),
        is_server_asleep: disk.usage.borrow().is_server_asleep,
        is_disk_busy: disk.usage.borrow().is_busy(),
    }
}

/// Returns the other voters that have just answered a heartbeat. During a membership change there are none.
fn responsive_voters(context: &NodeContext, raft: &RaftNodeStatus) -> BTreeSet<NodeId> {
    let since = (context.clock.boot_time()).saturating_sub(2 * context.config.timing.election_max);
    let heartbeats = context.consensus().lease().acked_heartbeats().into_iter();
    heartbeats
        .filter(|(node, sent_at)| !raft.joint && raft.voters.contains(node) && *sent_at >= since)
        .map(|(node, _)| node)
        .collect()
}

async fn hand_over(context: &NodeContext, input: RoleInput, sync: Duration) {
    let (node, recent) = (context.node(), &context.recent);
    match &input {
        RoleInput::Resign { .. } => {
            let problem = context.shared.service.borrow().commit_problem.clone();
            tracing::warn!(problem = %problem, "giving up Raft leadership because commits are blocked");
            recent.record(format!("node {node} gives up leadership: {problem}"));
            let election = context.config.timing.election_max;
            let consensus = context.consensus();
            consensus.abstain(ABSTAIN_ELECTIONS * election + consensus.election_backoff());
        }
        RoleInput::Switchover { to } => {
            let sync_ms = sync.as_millis();
            tracing::warn!(%to, sync_ms, "switching over because the primary's disk is slow");
            recent.record(format!(
                "node {node} switches over to node {to}: its disk needs {sync_ms} ms for a sync"
            ));
        }
        _ => {}
    }
    context.notify_control(input).await;
}
