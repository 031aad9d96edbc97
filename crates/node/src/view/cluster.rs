//! Combines this node's state, its peers' reports and the Raft state into a [`ClusterView`], and
//! publishes it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_consensus::RaftView;
use quorate_types::{ClusterView, Members, NodeId, NodeView, Role, Safety, Standing};
use quorate_wire::RaftRole;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::context::Context;
use crate::control::decisions::Decisions;
use crate::findings::Control;
use crate::history::recent::Lasting;
use crate::history::samples::{MINUTE, MOMENT, Sampler};
use crate::history::timeline::Timeline;
use crate::history::{self, memory};
use crate::http::{
    EventKind, HistoryEvent, HistoryJson, LiveJson, Sample, StatusJson, StatusSource,
};
use crate::tasks::Tasks;
use crate::view::followers::Followers;
use crate::view::held_up::held_up;
use crate::view::own::OwnView;
use crate::view::reports::{PeerReport, REPORT_MAX, Reports};
use crate::view::safety::{Known, judge, more_cautious};

/// The interval at which the view is rebuilt, to pick up changes that cause no notification, such
/// as lag or a silent peer.
const LOOK: Duration = Duration::from_millis(50);

/// The state against which each new view is compared, to produce log lines, events and chart
/// samples.
struct News {
    primary: Option<NodeId>,
    is_stale: bool,
    safety: Lasting,
    timeline: Timeline,
    /// The samplers for the last day and for the last five minutes.
    samplers: [Sampler; 2],
}

/// The task that builds and publishes the cluster view. It also supplies the data for the HTTP
/// status.
#[derive(Clone)]
pub(crate) struct ViewMaker {
    context: Arc<Context>,
    own: OwnView,
    reports: watch::Receiver<Reports>,
}

impl ViewMaker {
    pub(crate) fn start(
        own: OwnView,
        reports: watch::Receiver<Reports>,
        context: &Arc<Context>,
        tasks: &mut Tasks,
    ) -> Self {
        let maker = Self {
            context: context.clone(),
            own,
            reports,
        };
        let control = context.latest.control.subscribe();
        tasks.spawn(maker.clone().run(control));
        tasks.spawn(history::keep(context.recent.clone()));
        tasks.spawn(memory::keep(context.memory.clone()));
        maker
    }

    async fn run(self, mut control: watch::Receiver<Control>) {
        let mut look = tokio::time::interval(LOOK);
        look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        let mut set_primary = self.context.consensus.set_primary();
        let mut raft = self.context.consensus.view();
        let refresh = &self.context.latest.status_refresh;
        let (mut status_requests, mut reports) = (refresh.requests(), self.reports.clone());
        let mut leader = None;
        let mut decisions = Decisions::new(&self.context);
        let mut followers = Followers::default();
        let now = Instant::now();
        let mut news = News {
            primary: None,
            is_stale: false,
            safety: Lasting::default(),
            timeline: Timeline::default(),
            samplers: [MINUTE, MOMENT].map(|every| Sampler::new(every, now)),
        };
        loop {
            // The Raft state changes thousands of times per second. Rebuild the view at once only
            // for a new epoch or leader.
            let urgent = tokio::select! {
                biased;
                Ok(()) = set_primary.changed() => true,
                Ok(()) = raft.changed() => {
                    let before = std::mem::replace(&mut leader, raft.borrow_and_update().leader);
                    before != leader
                }
                Ok(()) = control.changed() => true,
                _ = look.tick() => true,
                Ok(()) = status_requests.changed() => true,
                Ok(()) = reports.changed() => refresh.is_pending(),
                else => return,
            };
            if !urgent {
                continue;
            }
            let confirmed_at = self.oldest_poll();
            let view = self.make(&mut followers);
            let participation = &self.context.participation;
            participation.set_heard(self.hears_a_leader());
            participation.set_left_out(self.is_left_out());
            decisions.on_view(&view).await;
            self.tell(&mut news, &view);
            self.context.roles.publish(view);
            refresh.confirm(confirmed_at);
        }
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
    fn tell(&self, news: &mut News, view: &ClusterView) {
        let next = view.primary.or(news.primary);
        let before = std::mem::replace(&mut news.primary, next);
        if before.is_some() && before != next {
            self.context.metrics.primary_changes.inc();
        }
        let id = self.context.node();
        let is_stale = view.nodes.get(&id).is_some_and(|own| own.is_stale);
        let was_stale = std::mem::replace(&mut news.is_stale, is_stale);
        let reads = match (was_stale, is_stale) {
            (false, true) => Some(format!(
                "the replication lag of node {id} exceeds the limit: reads are routed to other nodes"
            )),
            (true, false) => Some(format!(
                "the replication lag of node {id} is within the limit again"
            )),
            _ => None,
        };
        let safety = news.safety.look(view.safety_line(), Instant::now());
        for what in [reads, safety].into_iter().flatten() {
            tracing::info!(status = %what, "cluster health changed");
            self.context.recent.note_as(EventKind::Safety, what);
        }
        self.record(news, view);
    }

    /// Adds samples and events to the history.
    fn record(&self, news: &mut News, view: &ClusterView) {
        let (context, now) = (&self.context, Instant::now());
        let (recent, wall_ms) = (&context.recent, context.clock.wall_ms());
        for PeerReport { report, .. } in self.reports.borrow().values() {
            for order in &report.orders {
                recent.hear_order(order);
            }
        }
        let [day, live] = &mut news.samplers;
        let timed = |sample: Sample| Sample {
            at_ms: wall_ms,
            ..sample
        };
        if let Some(sample) = day.look(view, now) {
            recent.history().add_sample(timed(sample));
        }
        if let Some(sample) = live.look(view, now) {
            recent.history().add_live(timed(sample));
        }
        let members = context.members();
        let events = news
            .timeline
            .look(view, &members, &recent.handed_over(), now);
        for (event, since) in events {
            if event.kind == EventKind::Failover {
                context.metrics.failovers.inc();
            }
            let age = u64::try_from(now.duration_since(since).as_millis()).unwrap_or_default();
            recent.history().add_event(HistoryEvent {
                at_ms: wall_ms.saturating_sub(age),
                ..event
            });
        }
    }

    fn make(&self, followers: &mut Followers) -> ClusterView {
        let state = self.context.applied_state();
        let raft = self.context.raft_view();
        let reports = self.reports.borrow().clone();
        if let Some(leader) = raft.leader.filter(|_| self.hears_a_leader())
            && let Some(PeerReport { report, .. }) = reports.get(&leader.node)
        {
            self.own.on_leader(report.applied);
        }
        let own = self.context.node();
        let mut ids = self.context.book.nodes();
        ids.insert(own);
        let node = |id: NodeId| {
            let mut view = match reports.get(&id) {
                _ if id == own => self.own.view(),
                Some(peer) if peer.is_current() => peer.report.view.clone(),
                silent => {
                    let member = state.members.get(&id).cloned().unwrap_or_default();
                    NodeView {
                        message: silence(silent.map(|peer| peer.received_at.elapsed())),
                        gate_address: member.gate_address,
                        mysql_address: member.mysql_address,
                        host: silent.map_or_else(String::new, |peer| peer.report.view.host.clone()),
                        program_version: self.context.memory.version(id),
                        ..NodeView::default()
                    }
                }
            };
            view.learner = !raft.voters.contains(&id);
            // The node's last report may predate the log entry that ended its epoch.
            if view.role == Role::Primary && state.primary != Some(id) {
                (view.role, view.healthy) = (Role::Demoting, false);
                view.message = "stepping down: its epoch as primary has ended".to_owned();
            }
            (id, view)
        };
        let nodes = ids.into_iter().map(node).collect();
        let (known, now_ms) = (&self.context.memory, self.context.clock.wall_ms());
        known.note_versions(&nodes);
        for PeerReport { report, .. } in reports.values() {
            known.note_archive(report.last_archive_ms, now_ms);
            known.note_backup(report.last_backup_ms, now_ms);
            known.note_proof(report.last_proof_ms, now_ms);
        }
        ClusterView {
            held_up: held_up(&nodes, &state.members),
            archive_age_s: memory::age_s(known.last_archive_ms(now_ms), now_ms),
            backup_age_s: memory::age_s(known.last_backup_ms(now_ms), now_ms),
            backup_proof_age_s: memory::age_s(known.last_proof_ms(now_ms), now_ms),
            safety: self.safety(&nodes, &raft, &state.members, followers),
            cluster: Some(self.context.cluster),
            term: raft.term,
            leader: raft.leader.map(|leader| leader.node),
            epoch: state.epoch,
            primary: state.primary,
            applied: state.index(),
            accepted: (*state.accepted).clone(),
            nodes,
            retention: self.context.latest.retention.borrow().clone(),
        }
    }

    /// Computes the cluster's fault tolerance from the given nodes. A follower also takes the
    /// leader's result into account, because only the leader knows how far the other logs are.
    /// Returns `None` if this node is not a member.
    fn safety(
        &self,
        nodes: &BTreeMap<NodeId, NodeView>,
        raft: &RaftView,
        members: &Members,
        followers: &mut Followers,
    ) -> Option<Safety> {
        let now = Instant::now();
        followers.look(raft, now);
        if raft.voters.is_empty() || (self.context.participation.is_removed() && !raft.is_leader) {
            return None;
        }
        let leader = raft
            .leader
            .filter(|_| !raft.is_leader && self.hears_a_leader());
        let reports = self.reports.borrow();
        let answered = self.context.consensus.lease().answered();
        let boot_time = self.context.clock.boot_time();
        let silent = |id| Some(boot_time.saturating_sub(*answered.get(&id)?));
        let known = nodes.iter().map(|(id, view)| {
            let member = members.get(id);
            let is_learner = member.is_some_and(|member| member.standing == Standing::Learner);
            let known = Known {
                view,
                is_to_vote: !is_learner || !view.learner,
                has_server: member.map_or(view.role != Role::Witness, |member| !member.witness),
                is_refused: raft.is_leader && self.context.consensus.is_refused(*id),
                is_overdue: reports.get(id).is_some_and(PeerReport::is_overdue),
                late: followers.late(*id, raft, silent(*id), now),
            };
            (*id, known)
        });
        let own = judge(&known.collect());
        let of_leader = leader.and_then(|leader| reports.get(&leader.node)?.report.safety.clone());
        Some(more_cautious(own, of_leader))
    }

    /// Returns whether this node is in contact with a Raft leader that counts it as a member:
    /// either this node with a valid lease, or a peer whose recent report confirms it. Raft's own
    /// state is not enough: a node that was removed during a partition is never notified, and its
    /// state would look current forever.
    fn hears_a_leader(&self) -> bool {
        let context = &self.context;
        let Some(leader) = context.raft_view().leader else {
            return false;
        };
        if leader.node == context.node() {
            return context.roles.lease_holds(context.clock.boot_time());
        }
        let reports = self.reports.borrow();
        reports.get(&leader.node).is_some_and(|peer| {
            let report = &peer.report;
            peer.received_at.elapsed() < REPORT_MAX
                && report.raft == RaftRole::Leader
                && (report.members.is_empty() || report.members.contains(&context.node()))
                && report.term == leader.term
        })
    }

    /// Returns whether a recent report from a leader of the current or a later term omits this node
    /// from the members.
    fn is_left_out(&self) -> bool {
        let raft = self.context.raft_view();
        let reports = self.reports.borrow();
        !raft.is_leader
            && reports.values().any(|peer| {
                let report = &peer.report;
                peer.received_at.elapsed() < REPORT_MAX
                    && report.raft == RaftRole::Leader
                    && report.term >= raft.term
                    && !report.members.is_empty()
                    && !report.members.contains(&self.context.node())
            })
    }
}

/// Returns the status message for an unreachable node, given the age of its last report.
fn silence(lasts: Option<Duration>) -> String {
    match lasts.map(|lasts| lasts.as_secs()) {
        None => "no response since the reporting node started".to_owned(),
        Some(0..2) => "the connection to the node failed".to_owned(),
        Some(seconds @ 2..120) => format!("no response for {seconds} s"),
        Some(seconds @ 120..7200) => format!("no response for {} min", seconds / 60),
        Some(seconds) => format!("no response for {} h", seconds / 3600),
    }
}

impl StatusSource for ViewMaker {
    fn refresh(&self) -> BoxFuture<'_, ()> {
        self.context.latest.status_refresh.wait().boxed()
    }

    fn status(&self) -> StatusJson {
        let mut status = StatusJson::from_view(&self.context.cluster_view());
        status.recent = self.context.recent.list();
        status.node = Some(self.context.node().0);
        let name = &self.context.config.cluster_name;
        status.name = name.clone().unwrap_or_default();
        status
    }

    fn history(&self) -> HistoryJson {
        let context = &self.context;
        context.recent.history().json(context.clock.wall_ms())
    }

    fn live(&self) -> LiveJson {
        let context = &self.context;
        context.recent.history().live(context.clock.wall_ms())
    }

    fn healthy(&self) -> Result<(), String> {
        let view = self.context.cluster_view();
        match view.nodes.get(&self.context.node()) {
            Some(own) if own.healthy && !own.is_stale => Ok(()),
            Some(own) => Err(format!("{}: {}", own.role, own.message)),
            None => Err(NodeView::STARTING.to_owned()),
        }
    }

    fn summary(&self) -> String {
        self.context.cluster_view().summary_line()
    }
}
