//! Combines this node's state, its peers' reports and the Raft state into a [`ClusterView`], and
//! publishes it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_consensus::RaftNodeStatus;
use quorate_role::MysqldLifecycleState;
use quorate_types::{ClusterView, FaultTolerance, Members, NodeId, NodeView, Role, Standing};
use quorate_wire::RaftRole;
use quorate_wire::status_json::StatusJson;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::core::context::NodeContext;
use crate::core::control::decisions::ClusterViewEvaluator;
use crate::core::shared_state::NodeRoleStatus;
use crate::feature_state::FeatureState;
use crate::history::outage::OutageTracker;
use crate::history::recent::MessageDebouncer;
use crate::history::samples::{DAY_SAMPLE_INTERVAL, DashboardMetricsSampler, LIVE_SAMPLE_INTERVAL};
use crate::history::timeline::EventTimeline;
use crate::history::{self, facts};
use crate::http::{
    ChartSample, HealthCheckError, HistoryEvent, HistoryEventKind, HistoryJson, LiveSamplesJson,
    StatusSource,
};
use crate::peer_silence::{PrimarySilence, peer_silence_timeout};
use crate::tasks::BackgroundTasks;
use crate::view::followers::FollowerLogLag;
use crate::view::outdated_nodes::find_outdated_nodes;
use crate::view::own::LocalNodeStatusBuilder;
use crate::view::reports::{LastPeerStatusReport, PeerReports, REPORT_AGE_MAX};
use crate::view::safety::{NodeVotingAndLiveness, assess_safety, more_cautious};
use crate::view::shared_history;

/// The interval at which the view is rebuilt, to pick up changes that cause no notification, such
/// as lag or a silent peer.
const REFRESH_INTERVAL: Duration = Duration::from_millis(50);

const NOT_JOINED: &str =
    "has not joined this cluster: start it, or drop it with `quorate members remove`";

/// The state against which each new view is compared, to produce log lines, events and chart
/// samples.
struct ClusterViewChangeTracker {
    primary: Option<NodeId>,
    is_stale: bool,
    safety: MessageDebouncer,
    timeline: EventTimeline,
    outages: OutageTracker,
    /// The samplers for the last day and for the last five minutes.
    samplers: [DashboardMetricsSampler; 2],
}

/// The task that builds and publishes the cluster view. It also supplies the data for the HTTP
/// status.
#[derive(Clone)]
pub(crate) struct ClusterViewBuilder {
    context: Arc<NodeContext>,
    own: LocalNodeStatusBuilder,
    reports: watch::Receiver<PeerReports>,
}

impl ClusterViewBuilder {
    pub(crate) fn start(
        own: LocalNodeStatusBuilder,
        reports: watch::Receiver<PeerReports>,
        context: &Arc<NodeContext>,
        tasks: &mut BackgroundTasks,
    ) -> Self {
        let builder = Self {
            context: context.clone(),
            own,
            reports,
        };
        let control = context.shared.control();
        tasks.spawn(builder.clone().run(control));
        tasks.spawn(history::persist(context.recent.clone()));
        let recent = context.recent.clone();
        tasks.spawn(async move { recent.no_primary.persist().await });
        tasks.spawn(shared_history::collect_after_events(context.clone()));
        tasks.spawn(facts::persist(context.facts.clone()));
        builder
    }

    async fn run(self, mut control: watch::Receiver<NodeRoleStatus>) {
        let mut next_tick = Instant::now();
        let mut set_primary = self.context.raft.last_set_primary();
        let mut raft = self.context.raft.view();
        let refresh = &self.context.shared.status_refresh;
        let (mut status_requests, mut reports) = (refresh.requests(), self.reports.clone());
        let mut leader = None;
        let mut decisions = ClusterViewEvaluator::new(&self.context);
        let mut followers = FollowerLogLag::default();
        let mut silence = PrimarySilence::default();
        let now = Instant::now();
        let mut tracker = ClusterViewChangeTracker {
            primary: None,
            is_stale: false,
            safety: MessageDebouncer::default(),
            timeline: EventTimeline::default(),
            outages: OutageTracker::default(),
            samplers: [DAY_SAMPLE_INTERVAL, LIVE_SAMPLE_INTERVAL]
                .map(|every| DashboardMetricsSampler::new(every, now)),
        };
        loop {
            // The Raft state changes thousands of times per second. Rebuild the view at once only
            // for a new epoch or leader, and while this node as the leader chooses the next primary.
            let urgent = tokio::select! {
                biased;
                Ok(()) = set_primary.changed() => true,
                Ok(()) = raft.changed() => {
                    let before = std::mem::replace(&mut leader, raft.borrow_and_update().leader);
                    let is_leader = leader.is_some_and(|it| it.node == self.context.node());
                    before != leader || is_leader && self.context.phase() == MysqldLifecycleState::Replica
                }
                Ok(()) = control.changed() => true,
                () = sleep_until(next_tick) => true,
                Ok(()) = status_requests.changed() => true,
                Ok(()) = reports.changed() => refresh.is_pending(),
            };
            if !urgent {
                continue;
            }
            next_tick = self
                .context
                .clock
                .timers
                .round(Instant::now(), REFRESH_INTERVAL);
            let confirmed_at = self.oldest_poll();
            let view = self.build_view(&mut followers);
            let participation = &self.context.participation;
            participation.set_leader_contact(self.has_leader_contact());
            participation.set_excluded(self.is_excluded());
            decisions.on_view(&view).await;
            self.report_changes(&mut tracker, &view);
            let is_primary_silent = self.is_primary_silent(&mut silence, &view);
            self.context.serving.publish(view, is_primary_silent);
            refresh.confirm(confirmed_at);
        }
    }

    fn is_primary_silent(&self, silence: &mut PrimarySilence, view: &ClusterView) -> bool {
        let context = &self.context;
        let primary = view.primary.filter(|primary| *primary != context.node());
        let heard_at = primary.and_then(|primary| {
            let report = self
                .reports
                .borrow()
                .get(&primary)
                .map(|peer| peer.received_at);
            report.max(context.raft.last_heartbeat(primary))
        });
        silence.on_poll(primary, heard_at, Instant::now()) >= peer_silence_timeout(&context.config)
    }

    /// Returns the time up to which a view that is built now is confirmed by all peers that it
    /// relies on.
    fn oldest_poll(&self) -> Instant {
        let reports = self.reports.borrow();
        let counted = reports
            .values()
            .filter(|peer| peer.is_current() && !peer.is_overdue());
        let oldest = counted.map(|peer| peer.requested_at).min();
        oldest.unwrap_or_else(Instant::now)
    }

    /// Logs, counts and records the changes since the previous view.
    fn report_changes(&self, tracker: &mut ClusterViewChangeTracker, view: &ClusterView) {
        let next = view.primary.or(tracker.primary);
        let before = std::mem::replace(&mut tracker.primary, next);
        if before.is_some() && before != next {
            self.context.metrics.primary_changes.inc();
        }
        let id = self.context.node();
        let is_stale = view.nodes.get(&id).is_some_and(|own| own.is_stale);
        let was_stale = std::mem::replace(&mut tracker.is_stale, is_stale);
        let lag_change = match (was_stale, is_stale) {
            (false, true) => Some(format!(
                "the replication lag of node {id} exceeds the limit: reads are routed to other nodes"
            )),
            (true, false) => Some(format!(
                "the replication lag of node {id} is within the limit again"
            )),
            _ => None,
        };
        let safety = tracker.safety.observe(view.safety_line(), Instant::now());
        for text in [lag_change, safety].into_iter().flatten() {
            tracing::info!(status = %text, "cluster health changed");
            self.context
                .recent
                .record_as(HistoryEventKind::Safety, text);
        }
        self.record(tracker, view);
    }

    /// Adds samples and events to the history.
    fn record(&self, tracker: &mut ClusterViewChangeTracker, view: &ClusterView) {
        let (context, now) = (&self.context, Instant::now());
        let (recent, wall_ms) = (&context.recent, context.clock.wall_ms());
        for LastPeerStatusReport { report, .. } in self.reports.borrow().values() {
            for request in &report.admin_events {
                recent.merge_admin_request(request);
            }
        }
        let [day, live] = &mut tracker.samplers;
        let timed = |sample: ChartSample| ChartSample {
            at_ms: wall_ms,
            ..sample
        };
        if let Some(sample) = day.observe(view, now) {
            recent.history().add_sample(timed(sample));
        }
        if let Some(sample) = live.observe(view, now) {
            recent.history().add_live_sample(timed(sample));
        }
        let (members, gap) = (
            context.members(),
            tracker.timeline.observe_gap(context.node(), now),
        );
        let events = tracker
            .timeline
            .observe(view, &members, &recent.switchover_epochs(), now);
        let warnings = tracker.timeline.observe_warnings(context.node(), view, now);
        tracker.outages.observe(
            context.node(),
            view,
            |node| context.raft.last_heartbeat(node),
            now,
        );
        let silence =
            |node| Some(now.saturating_duration_since(context.raft.last_heartbeat(node)?));
        if recent
            .no_primary
            .observe(context.node(), view, silence, wall_ms)
        {
            FeatureState::of(context).history_changed.notify_one();
        }
        for (mut event, since) in gap.into_iter().chain(events).chain(warnings) {
            FeatureState::of(context).history_changed.notify_one();
            if event.kind == HistoryEventKind::Failover {
                context.metrics.failovers.inc();
                tracker.outages.annotate(&mut event, since);
            }
            let age = u64::try_from(now.duration_since(since).as_millis()).unwrap_or_default();
            recent.history().add_unique_event(HistoryEvent {
                at_ms: wall_ms.saturating_sub(age),
                ..event
            });
        }
    }

    fn build_view(&self, followers: &mut FollowerLogLag) -> ClusterView {
        let state = self.context.applied_state();
        let raft = self.context.raft_view();
        let reports = self.reports.borrow().clone();
        let current = reports.iter().filter(|(_, peer)| peer.is_current());
        let states = current.map(|(id, peer)| (*id, peer.state.clone()));
        let peer_states = &FeatureState::of(&self.context).peer_states;
        peer_states.send_replace(states.collect());
        if let Some(leader) = raft.leader.filter(|_| self.has_leader_contact())
            && let Some(LastPeerStatusReport { report, .. }) = reports.get(&leader.node)
        {
            self.own.record_leader_applied(report.applied);
        }
        let own = self.context.node();
        let mut ids = self.context.address_book.nodes();
        ids.insert(own);
        let node = |id: NodeId| {
            let mut view = match reports.get(&id) {
                _ if id == own => self.own.view(),
                Some(peer) if peer.is_current() => peer.report.view.clone(),
                last => {
                    let member = state.members.get(&id).cloned().unwrap_or_default();
                    NodeView {
                        message: match state.members.contains_key(&id)
                            || !state.members.contains_key(&own)
                        {
                            true => {
                                unreachable_message(last.map(|peer| peer.received_at.elapsed()))
                            }
                            false => NOT_JOINED.to_owned(),
                        },
                        gate_address: member.gate_address,
                        mysql_address: member.mysql_address,
                        host: last.map_or_else(String::new, |peer| peer.report.view.host.clone()),
                        program_version: self.context.facts.version(id),
                        ..NodeView::default()
                    }
                }
            };
            view.learner = !raft.voters.contains(&id);
            let member = state.members.get(&id);
            view.placement = member.map(|it| it.placement).unwrap_or_default();
            // The node's last report may predate the log entry that ended its epoch.
            if view.role == Role::Primary && state.primary != Some(id) {
                (view.role, view.healthy) = (Role::Demoting, false);
                view.message = "stepping down: its epoch as primary has ended".to_owned();
            }
            (id, view)
        };
        let nodes = ids.into_iter().map(node).collect();
        let (facts, now_ms) = (&self.context.facts, self.context.clock.wall_ms());
        facts.record_versions(&nodes);
        self.record_backup_facts(&reports, now_ms);
        ClusterView {
            held_up: find_outdated_nodes(&nodes),
            archive_age_s: facts::age_s(facts.last_archive_ms(now_ms), now_ms),
            restorable_from_age_s: facts::age_s(facts.restorable_from_ms(now_ms), now_ms),
            backup_age_s: facts::age_s(facts.last_backup_ms(now_ms), now_ms),
            backup_proof_age_s: facts::age_s(facts.last_verification_ms(now_ms), now_ms),
            safety: self.assess_safety(&nodes, &raft, &state.members, followers),
            cluster: Some(self.context.cluster),
            term: raft.term,
            leader: raft.leader.map(|leader| leader.node),
            epoch: state.epoch,
            primary: state.primary,
            applied: state.index(),
            accepted: (*state.accepted).clone(),
            nodes,
            retention: self.context.shared.retention.borrow().clone(),
        }
    }

    fn record_backup_facts(&self, reports: &PeerReports, now_ms: u64) {
        let facts = &self.context.facts;
        for LastPeerStatusReport { report, .. } in reports.values() {
            facts.record_archive(report.last_archive_ms, report.restorable_from_ms, now_ms);
            facts.record_backup(report.last_backup_ms, now_ms);
            facts.record_verification(report.last_trial_restore_ms, now_ms);
        }
    }

    /// Computes the cluster's fault tolerance from the given nodes. A follower also takes the
    /// leader's result into account, because only the leader knows how far the other logs are.
    /// Returns `None` if this node is not a member.
    fn assess_safety(
        &self,
        nodes: &BTreeMap<NodeId, NodeView>,
        raft: &RaftNodeStatus,
        members: &Members,
        followers: &mut FollowerLogLag,
    ) -> Option<FaultTolerance> {
        let now = Instant::now();
        followers.observe(raft, now);
        if raft.voters.is_empty() || (self.context.participation.is_removed() && !raft.is_leader) {
            return None;
        }
        let leader = raft
            .leader
            .filter(|_| !raft.is_leader && self.has_leader_contact());
        let reports = self.reports.borrow();
        let answered = self.context.raft.acked_heartbeats();
        let boot_time = self.context.clock.boot_time();
        let heartbeat_age = |id| Some(boot_time.saturating_sub(*answered.get(&id)?));
        let inputs = nodes.iter().map(|(id, view)| {
            let member = members.get(id);
            let is_learner = member.is_some_and(|member| member.standing == Standing::Learner);
            let inputs = NodeVotingAndLiveness {
                view,
                is_intended_voter: !is_learner || !view.learner,
                has_server: member.map_or(view.role != Role::Witness, |member| !member.witness),
                // A node without a cluster has an empty or a corrupt Raft directory.
                is_rejected: (raft.is_leader && self.context.raft.is_peer_rejected(*id))
                    || reports
                        .get(id)
                        .is_some_and(|peer| peer.report.cluster.is_none()),
                is_overdue: reports
                    .get(id)
                    .is_some_and(LastPeerStatusReport::is_overdue),
                log_lag: followers.lag(*id, raft, heartbeat_age(*id), now),
            };
            (*id, inputs)
        });
        let own = assess_safety(&inputs.collect());
        let from_leader =
            leader.and_then(|leader| reports.get(&leader.node)?.report.safety.clone());
        Some(more_cautious(own, from_leader))
    }

    /// Returns whether this node is in contact with a Raft leader that counts it as a member:
    /// either this node with a valid lease, or a peer whose recent report confirms it. Raft's own
    /// state is not enough: a node that was removed during a partition is never notified, and its
    /// state would look current forever.
    fn has_leader_contact(&self) -> bool {
        let context = &self.context;
        let Some(leader) = context.raft_view().leader else {
            return false;
        };
        if leader.node == context.node() {
            return context.serving.has_valid_lease(context.clock.boot_time());
        }
        let reports = self.reports.borrow();
        reports.get(&leader.node).is_some_and(|peer| {
            let report = &peer.report;
            peer.received_at.elapsed() < REPORT_AGE_MAX
                && report.raft == RaftRole::Leader
                && (report.members.is_empty() || report.members.contains(&context.node()))
                && report.term == leader.term
        })
    }

    /// Returns whether a recent report from a leader of the current or a later term omits this node
    /// from the members.
    fn is_excluded(&self) -> bool {
        let raft = self.context.raft_view();
        let reports = self.reports.borrow();
        !raft.is_leader
            && reports.values().any(|peer| {
                let report = &peer.report;
                peer.received_at.elapsed() < REPORT_AGE_MAX
                    && report.raft == RaftRole::Leader
                    && report.term >= raft.term
                    && !report.members.is_empty()
                    && !report.members.contains(&self.context.node())
            })
    }
}

/// Returns the status message for an unreachable node, given the age of its last report.
fn unreachable_message(age: Option<Duration>) -> String {
    match age.map(|age| age.as_secs()) {
        None => "no response since the responding node started".to_owned(),
        Some(0..2) => "the connection to the node failed".to_owned(),
        Some(seconds @ 2..120) => format!("no response for {seconds} s"),
        Some(seconds @ 120..7200) => format!("no response for {} min", seconds / 60),
        Some(seconds) => format!("no response for {} h", seconds / 3600),
    }
}

impl StatusSource for ClusterViewBuilder {
    fn refresh(&self) -> BoxFuture<'_, ()> {
        self.context.shared.status_refresh.wait().boxed()
    }

    fn status(&self) -> StatusJson {
        let mut status = StatusJson::from_view(&self.context.cluster_view());
        status.recent = self.context.recent.recent_events();
        status.node = Some(self.context.node().0);
        let proxies = FeatureState::of(&self.context).proxies.list();
        status.proxies = proxies.map(Into::into).collect();
        let last = |kind| {
            self.context
                .recent
                .history()
                .last_of_kind(kind)
                .map(Into::into)
        };
        status.last_failover = last(HistoryEventKind::Failover);
        status.last_outage = last(HistoryEventKind::Outage);
        let ports = self
            .context
            .config
            .listen
            .addresses()
            .into_iter()
            .filter(|(name, _)| name.starts_with("read_"));
        status.ports = ports
            .map(|(name, address)| (name.to_owned(), address.to_string()))
            .collect();
        let peers = FeatureState::of(&self.context).peer_states.borrow().clone();
        let urls = peers
            .iter()
            .filter_map(|(id, peer)| Some((id.0, peer.dashboard.clone()?)));
        status.dashboards = urls.collect();
        let name = &self.context.config.cluster_name;
        status.name = name.clone().unwrap_or_default();
        status
    }

    fn history(&self) -> HistoryJson {
        let context = &self.context;
        context.recent.listed_history(context.node())
    }

    fn live(&self) -> LiveSamplesJson {
        let context = &self.context;
        context.recent.history().live_json(context.clock.wall_ms())
    }

    fn check_health(&self) -> Result<(), HealthCheckError> {
        if !self.context.serving.on_health_check() {
            return Err(HealthCheckError::Stopping);
        }
        let view = self.context.cluster_view();
        match view.nodes.get(&self.context.node()) {
            Some(own) if own.healthy && !own.is_stale => Ok(()),
            Some(own) => Err(HealthCheckError::Unhealthy {
                role: own.role,
                message: own.message.clone(),
            }),
            None => Err(HealthCheckError::Starting),
        }
    }

    fn summary(&self) -> String {
        self.context.cluster_view().summary_line()
    }
}
