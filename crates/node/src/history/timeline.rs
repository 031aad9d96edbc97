//! Derives history events from successive cluster views: failovers, switchovers, role changes and
//! membership changes.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_types::{ClusterView, Epoch, Members, NodeId, NodeView, Role, Standing};
use tokio::time::Instant;

use crate::history::json::{HistoryEvent, HistoryEventKind};
use crate::history::outage::serving_primary;

/// How long a state must last to become an event. This hides the steps of a switchover, and peers
/// that have not reported yet after a start.
const DEBOUNCE_PERIOD: Duration = Duration::from_secs(2);

/// Views arrive several times a second, so the process did not run during a longer interval.
const GAP_MIN: Duration = Duration::from_secs(3);

/// A value whose changes are reported only once it has been stable for [`DEBOUNCE_PERIOD`].
#[derive(Default)]
struct DebouncedValue<T> {
    reported: Option<T>,
    pending: Option<(T, Instant)>,
}

impl<T: Copy + PartialEq> DebouncedValue<T> {
    /// Records the current value. If a change has just become stable, returns the previously
    /// reported value and the time of the change.
    fn observe(&mut self, value: T, now: Instant) -> Option<(Option<T>, Instant)> {
        if self.reported == Some(value) {
            self.pending = None;
            return None;
        }
        let same = self.pending.filter(|(next, _)| *next == value);
        let since = same.map_or(now, |(_, since)| since);
        self.pending = Some((value, since));
        if now.duration_since(since) < DEBOUNCE_PERIOD {
            return None;
        }
        self.pending = None;
        Some((self.reported.replace(value), since))
    }
}

/// The cluster state that has already been reported as events, against which new views are
/// compared.
#[derive(Default)]
pub(crate) struct EventTimeline {
    /// The last node that was seen serving as the primary, and its epoch.
    primary: Option<(NodeId, Epoch)>,
    /// Changes that have not been reported yet, oldest first.
    changes: VecDeque<PrimaryChange>,
    nodes: BTreeMap<NodeId, DebouncedValue<(Role, bool)>>,
    standings: BTreeMap<NodeId, Standing>,
    is_learner: BTreeMap<NodeId, DebouncedValue<bool>>,
    /// Whether this node has a warning, by kind.
    warnings: BTreeMap<String, DebouncedValue<bool>>,
    observed_at: Option<Instant>,
}

/// A failover or a switchover.
struct PrimaryChange {
    from: NodeId,
    to: NodeId,
    /// The last epoch of `from`.
    last_epoch: Epoch,
    epoch: Epoch,
    at: Instant,
}

/// A history event, and the time at which the change that it describes happened.
pub(crate) type TimedEvent = (HistoryEvent, Instant);

fn event(kind: HistoryEventKind, node: NodeId, text: String) -> HistoryEvent {
    HistoryEvent::new(0, kind, Some(node), text)
}

impl EventTimeline {
    /// Returns an event if this node has not run for a while. All roles are then reported again, as after a start.
    pub(crate) fn observe_gap(&mut self, own: NodeId, now: Instant) -> Option<TimedEvent> {
        let last = self.observed_at.replace(now);
        let last = last.filter(|last| now - *last >= GAP_MIN)?;
        self.nodes.clear();
        let text = format!(
            "node {own} was suspended or stalled for {} s",
            (now - last).as_secs()
        );
        Some((event(HistoryEventKind::Start, own, text), last))
    }

    /// Returns the events that `view` and `members` give rise to. `switchover_epochs` lists the epochs
    /// whose primaries announced a planned switchover.
    pub(crate) fn observe(
        &mut self,
        view: &ClusterView,
        members: &Members,
        switchover_epochs: &[Epoch],
        now: Instant,
    ) -> Vec<TimedEvent> {
        let mut events: Vec<TimedEvent> = self
            .next_primary_change(view, switchover_epochs, now)
            .into_iter()
            .chain(self.membership_events(members).map(|event| (event, now)))
            .collect();
        self.nodes.retain(|id, _| view.nodes.contains_key(id));
        for (id, node) in &view.nodes {
            // A node that has not received the log yet takes all nodes for learners.
            if !members.is_empty()
                && let Some((Some(true), since)) = self
                    .is_learner
                    .entry(*id)
                    .or_default()
                    .observe(node.learner, now)
            {
                events.push((
                    event(
                        HistoryEventKind::Members,
                        *id,
                        format!("node {id} became a voter"),
                    ),
                    since,
                ));
            }
            let healthy = node.healthy && !node.is_stale;
            let state = self.nodes.entry(*id).or_default();
            if let Some((_, since)) = state.observe((node.role, healthy), now) {
                let role = HistoryEvent {
                    role: Some(node.role.to_string()),
                    healthy: Some(healthy),
                    ..event(HistoryEventKind::Role, *id, describe_node(*id, node))
                };
                events.push((role, since));
            }
        }
        events
    }

    /// Returns an event for each kind of warning that this node has raised or cleared. The peers collect them.
    pub(crate) fn observe_warnings(
        &mut self,
        own: NodeId,
        view: &ClusterView,
        now: Instant,
    ) -> Vec<TimedEvent> {
        let current = view
            .nodes
            .get(&own)
            .map_or(&[][..], |node| &node.service.warnings);
        for warning in current {
            self.warnings.entry(warning.kind.clone()).or_default();
        }
        let changes = self.warnings.iter_mut().filter_map(|(kind, state)| {
            let warning = current.iter().find(|warning| warning.kind == *kind);
            let (before, since) = state.observe(warning.is_some(), now)?;
            let text = match warning {
                Some(warning) => format!("node {own} raised {kind}: {}", warning.text),
                None => before.map(|_| format!("node {own} cleared {kind}"))?,
            };
            Some((event(HistoryEventKind::Warning, own, text), since))
        });
        changes.collect()
    }

    /// Returns the next change of the primary that is old enough to be described. Every change is reported, however
    /// soon the next one follows.
    fn next_primary_change(
        &mut self,
        view: &ClusterView,
        switchover_epochs: &[Epoch],
        now: Instant,
    ) -> Option<TimedEvent> {
        if let Some((to, epoch)) = serving_primary(view).zip(view.epoch)
            && let Some((from, last_epoch)) = self.primary.replace((to, epoch))
            && from != to
        {
            self.changes.push_back(PrimaryChange {
                from,
                to,
                last_epoch,
                epoch,
                at: now,
            });
        }
        if now.duration_since(self.changes.front()?.at) < DEBOUNCE_PERIOD {
            return None;
        }
        let PrimaryChange {
            from,
            to,
            last_epoch,
            epoch,
            at,
        } = self.changes.pop_front()?;
        let took_over = format!("node {to} took over from node {from}");
        let (kind, text) = match switchover_epochs.contains(&last_epoch) {
            true => (
                HistoryEventKind::Switchover,
                format!("{took_over} in a planned switchover"),
            ),
            false => (HistoryEventKind::Failover, took_over),
        };
        Some((
            HistoryEvent {
                epoch: Some(epoch.to_string()),
                ..event(kind, to, text)
            },
            at,
        ))
    }

    /// Returns an event for each member whose standing in the Raft log changed. The first member
    /// list after a start yields no events.
    fn membership_events(
        &mut self,
        members: &Members,
    ) -> impl Iterator<Item = HistoryEvent> + use<> {
        let next: BTreeMap<_, _> = members
            .iter()
            .map(|(id, member)| (*id, member.standing))
            .collect();
        let before = std::mem::replace(&mut self.standings, next.clone());
        let is_start = before.is_empty();
        let changed = next
            .into_iter()
            .filter(move |(id, standing)| !is_start && before.get(id) != Some(standing));
        changed.map(|(id, standing)| {
            let text = match standing {
                Standing::Removed => format!("node {id} was removed from the cluster"),
                Standing::Learner => format!("node {id} was added as a non-voting learner"),
                Standing::Voter => format!(
                    "node {id} is a member and will vote once it has caught \
                     up with the Raft log"
                ),
            };
            event(HistoryEventKind::Members, id, text)
        })
    }
}

fn describe_node(id: NodeId, node: &NodeView) -> String {
    let health = match node.role {
        Role::Primary | Role::Replica | Role::Witness if !node.healthy => " and unhealthy",
        _ => "",
    };
    let detail = match node.message.as_str() {
        // The message of a down node contains the length of the outage, which would be outdated
        // immediately.
        _ if node.role == Role::Down => String::new(),
        "" => String::new(),
        message => format!(": {message}"),
    };
    format!("node {id} {}{health}{detail}", describe_role(node.role))
}

/// Returns a predicate that describes a role, to follow `node N` or `which`.
fn describe_role(role: Role) -> &'static str {
    match role {
        Role::Primary => "is primary",
        Role::Replica => "is a replica",
        Role::Promoting => "is being promoted to primary",
        Role::Fenced => "is fenced because it cannot reach a majority",
        Role::Demoting => "is being demoted to a replica",
        Role::Repairing => "has a server that is stopped or being repaired",
        Role::Cloning => "has a server that is being cloned",
        Role::Witness => "is a witness",
        Role::Down => "is unreachable",
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::Member;

    use super::*;
    use crate::testing::{cluster, epoch, node};

    /// Feeds a timeline the same view for three seconds. Each letter is a node: P primary, R
    /// replica, D down.
    struct TimelineFixture {
        timeline: EventTimeline,
        start: Instant,
        tenths: u32,
    }

    impl TimelineFixture {
        fn observe(
            &mut self,
            letters: &str,
            epoch: Epoch,
            switchover_epochs: Option<Epoch>,
        ) -> Vec<String> {
            let role = |letter| match letter {
                'P' => Role::Primary,
                'R' => Role::Replica,
                _ => Role::Down,
            };
            let nodes = letters.chars().map(|one| node(role(one), one != 'D'));
            let view = ClusterView {
                epoch: Some(epoch),
                primary: Some(epoch.0.leader.node),
                ..cluster(nodes)
            };
            let mut reported = Vec::new();
            for _ in 0..30 {
                self.tenths += 1;
                let now = self.start + Duration::from_millis(100) * self.tenths;
                let events = self.timeline.observe(
                    &view,
                    &Members::new(),
                    switchover_epochs.as_slice(),
                    now,
                );
                reported.extend(events.into_iter().map(|(event, since)| {
                    assert_eq!(now.duration_since(since), DEBOUNCE_PERIOD);
                    event.what
                }));
            }
            reported
        }
    }

    #[test]
    fn distinguishes_failover_from_switchover() {
        let mut fixture = TimelineFixture {
            timeline: EventTimeline::default(),
            start: Instant::now(),
            tenths: 0,
        };
        let (first, second, third) = (epoch(1, 1, 1), epoch(2, 2, 2), epoch(3, 1, 3));
        let reported = fixture.observe("PRR", first, None);
        let expected = [
            "node 1 is primary",
            "node 2 is a replica",
            "node 3 is a replica",
        ];
        assert_eq!(reported, expected);
        assert_eq!(fixture.observe("PRR", first, None), [""; 0]);
        let expected = [
            "node 2 took over from node 1",
            "node 1 is unreachable",
            "node 2 is primary",
        ];
        assert_eq!(fixture.observe("DPR", second, None), expected);
        assert_eq!(
            fixture.observe("RPR", second, None),
            ["node 1 is a replica"]
        );
        let expected = [
            "node 1 took over from node 2 in a planned switchover",
            "node 1 is primary",
            "node 2 is a replica",
        ];
        assert_eq!(fixture.observe("PRR", third, Some(second)), expected);
        // The announced switchover has happened, so the next change is a failover.
        let reported = fixture.observe("DPR", epoch(4, 2, 4), Some(second));
        assert_eq!(reported[0], "node 2 took over from node 1");
    }

    #[test]
    fn rapid_changes_are_classified_by_their_own_epoch() {
        let epochs = [1, 2, 3, 1].into_iter().zip(1..);
        let epochs: Vec<_> = epochs.map(|(node, term)| epoch(term, node, term)).collect();
        let (start, mut timeline) = (Instant::now(), EventTimeline::default());
        let mut kinds = Vec::new();
        for tenth in 0..50_u32 {
            let epoch = epochs[(tenth as usize / 3).min(3)];
            let view = ClusterView {
                epoch: Some(epoch),
                primary: Some(epoch.0.leader.node),
                ..cluster([(); 3].map(|()| node(Role::Primary, true)))
            };
            let now = start + Duration::from_millis(100) * tenth;
            let change = timeline.next_primary_change(&view, &epochs[..2], now);
            if let Some((event, _)) = change {
                kinds.push(event.kind);
            }
        }
        let expected = [
            HistoryEventKind::Switchover,
            HistoryEventKind::Switchover,
            HistoryEventKind::Failover,
        ];
        assert_eq!(kinds, expected);
    }

    #[test]
    fn ignores_transient_values() {
        let start = Instant::now();
        let mut role = DebouncedValue::default();
        let letters = "aaaabcbaaaaacccc".chars();
        let reported = (0..).zip(letters).filter_map(|(second, letter)| {
            let now = start + Duration::from_secs(second);
            let (before, since) = role.observe(letter, now)?;
            Some((
                second,
                letter,
                before,
                since.duration_since(start).as_secs(),
            ))
        });
        let expected = [(2, 'a', None, 0), (14, 'c', Some('a'), 12)];
        assert_eq!(reported.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn reports_member_changes_but_not_initial_members() {
        let mut timeline = EventTimeline::default();
        let mut events_for = |standings: &[(u64, Standing)]| {
            let members = standings.iter().map(|(id, standing)| {
                let member = Member {
                    standing: *standing,
                    ..Member::default()
                };
                (NodeId(*id), member)
            });
            let events = timeline.membership_events(&members.collect());
            events.map(|event| event.what).collect::<Vec<_>>()
        };
        let voter = Standing::Voter;
        assert_eq!(events_for(&[]), [""; 0]);
        assert_eq!(events_for(&[(1, voter), (2, voter)]), [""; 0]);
        let three = events_for(&[(1, voter), (2, voter), (3, Standing::Learner)]);
        assert_eq!(three, ["node 3 was added as a non-voting learner"]);
        let two = events_for(&[(1, voter), (2, Standing::Removed), (3, voter)]);
        let expected = [
            "node 2 was removed from the cluster",
            "node 3 is a member and will vote once it has caught up with the Raft log",
        ];
        assert_eq!(two, expected);
    }
}
