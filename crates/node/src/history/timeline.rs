//! Derives history events from successive cluster views: failovers, switchovers, role changes and
//! membership changes.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_types::{ClusterView, Epoch, Members, NodeId, NodeView, Role, Standing};
use tokio::time::Instant;

use crate::http::{EventKind, HistoryEvent};

/// How long a state must last to become an event. This hides the steps of a switchover, and peers
/// that have not reported yet after a start.
const STEADY: Duration = Duration::from_secs(2);

/// A value whose changes are reported only once it has been stable for [`STEADY`].
#[derive(Default)]
struct Steady<T> {
    told: Option<T>,
    next: Option<(T, Instant)>,
}

impl<T: Copy + PartialEq> Steady<T> {
    /// Records the current value. If a change has just become stable, returns the previously
    /// reported value and the time of the change.
    fn look(&mut self, value: T, now: Instant) -> Option<(Option<T>, Instant)> {
        if self.told == Some(value) {
            self.next = None;
            return None;
        }
        let same = self.next.filter(|(next, _)| *next == value);
        let since = same.map_or(now, |(_, since)| since);
        self.next = Some((value, since));
        if now.duration_since(since) < STEADY {
            return None;
        }
        self.next = None;
        Some((self.told.replace(value), since))
    }
}

/// The cluster state that has already been reported as events, against which new views are
/// compared.
#[derive(Default)]
pub(crate) struct Timeline {
    /// The last node that was seen serving as the primary, and its epoch.
    primary: Option<(NodeId, Epoch)>,
    /// Changes that have not been reported yet, oldest first.
    changes: VecDeque<PrimaryChange>,
    nodes: BTreeMap<NodeId, Steady<(Role, bool)>>,
    standings: BTreeMap<NodeId, Standing>,
}

/// A failover or a switchover.
struct PrimaryChange {
    from: NodeId,
    to: NodeId,
    /// The last epoch of `from`.
    ended: Epoch,
    at: Instant,
}

/// A history event, and the time at which the change that it describes happened.
pub(crate) type News = (HistoryEvent, Instant);

fn event(kind: EventKind, node: NodeId, what: String) -> HistoryEvent {
    HistoryEvent::new(0, kind, Some(node), what)
}

impl Timeline {
    /// Returns the events that `view` and `members` give rise to. `handed_over` lists the epochs
    /// whose primaries announced a planned switchover.
    pub(crate) fn look(
        &mut self,
        view: &ClusterView,
        members: &Members,
        handed_over: &[Epoch],
        now: Instant,
    ) -> Vec<News> {
        let mut news: Vec<News> = self
            .primary(view, handed_over, now)
            .into_iter()
            .chain(self.members(members).map(|event| (event, now)))
            .collect();
        self.nodes.retain(|id, _| view.nodes.contains_key(id));
        for (id, node) in &view.nodes {
            let healthy = node.healthy && !node.is_stale;
            let state = self.nodes.entry(*id).or_default();
            if let Some((_, since)) = state.look((node.role, healthy), now) {
                let role = HistoryEvent {
                    role: Some(node.role.to_string()),
                    healthy: Some(healthy),
                    ..event(EventKind::Role, *id, describe(*id, node))
                };
                news.push((role, since));
            }
        }
        news
    }

    /// Returns the next change of the primary that is old enough to be described. Every change is reported, however
    /// soon the next one follows.
    fn primary(&mut self, view: &ClusterView, handed_over: &[Epoch], now: Instant) -> Option<News> {
        let serves = |id: &NodeId| {
            view.nodes
                .get(id)
                .is_some_and(|node| node.role == Role::Primary)
        };
        if let Some((to, epoch)) = view.primary.filter(serves).zip(view.epoch)
            && let Some((from, ended)) = self.primary.replace((to, epoch))
            && from != to
        {
            self.changes.push_back(PrimaryChange {
                from,
                to,
                ended,
                at: now,
            });
        }
        if now.duration_since(self.changes.front()?.at) < STEADY {
            return None;
        }
        let PrimaryChange {
            from,
            to,
            ended,
            at,
        } = self.changes.pop_front()?;
        let took_over = format!("node {to} took over from node {from}");
        let is = state(view.nodes.get(&from).map_or(Role::Down, |node| node.role));
        let (kind, what) = match handed_over.contains(&ended) {
            true => (EventKind::Switchover, format!("{took_over} in a planned switchover")),
            false => (EventKind::Failover, format!("{took_over}, which {is}")),
        };
        Some((event(kind, to, what), at))
    }

    /// Returns an event for each member whose standing in the Raft log changed. The first member
    /// list after a start yields no events.
    fn members(&mut self, members: &Members) -> impl Iterator<Item = HistoryEvent> + use<> {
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
            let what = match standing {
                Standing::Removed => format!("node {id} was removed from the cluster"),
                Standing::Learner => format!("node {id} was added as a non-voting learner"),
                Standing::Voter => format!("node {id} is a member and will vote once it has caught \
                     up with the Raft log"),
            };
            event(EventKind::Members, id, what)
        })
    }
}

fn describe(id: NodeId, node: &NodeView) -> String {
    let health = match node.role {
        Role::Primary | Role::Replica | Role::Witness if !node.healthy => " and unhealthy",
        _ => "",
    };
    let why = match node.message.as_str() {
        // The message of a down node contains the length of the outage, which would be outdated
        // immediately.
        _ if node.role == Role::Down => String::new(),
        "" => String::new(),
        message => format!(": {message}"),
    };
    format!("node {id} {}{health}{why}", state(node.role))
}

/// Returns a predicate that describes a role, to follow `node N` or `which`.
fn state(role: Role) -> &'static str {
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
    struct Looks {
        timeline: Timeline,
        start: Instant,
        tenths: u32,
    }

    impl Looks {
        fn look(&mut self, letters: &str, epoch: Epoch, handed_over: Option<Epoch>) -> Vec<String> {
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
            let mut told = Vec::new();
            for _ in 0..30 {
                self.tenths += 1;
                let now = self.start + Duration::from_millis(100) * self.tenths;
                let news = self
                    .timeline
                    .look(&view, &Members::new(), handed_over.as_slice(), now);
                told.extend(news.into_iter().map(|(event, since)| {
                    assert_eq!(now.duration_since(since), STEADY);
                    event.what
                }));
            }
            told
        }
    }

    #[test]
    fn a_failover_is_told_from_a_switchover() {
        let mut looks = Looks {
            timeline: Timeline::default(),
            start: Instant::now(),
            tenths: 0,
        };
        let (first, second, third) = (epoch(1, 1, 1), epoch(2, 2, 2), epoch(3, 1, 3));
        let told = looks.look("PRR", first, None);
        let wanted = [
            "node 1 is primary",
            "node 2 is a replica",
            "node 3 is a replica",
        ];
        assert_eq!(told, wanted);
        assert_eq!(looks.look("PRR", first, None), [""; 0]);
        let wanted = [
            "node 2 took over from node 1, which is unreachable",
            "node 1 is unreachable",
            "node 2 is primary",
        ];
        assert_eq!(looks.look("DPR", second, None), wanted);
        assert_eq!(looks.look("RPR", second, None), ["node 1 is a replica"]);
        let wanted = [
            "node 1 took over from node 2 in a planned switchover",
            "node 1 is primary",
            "node 2 is a replica",
        ];
        assert_eq!(looks.look("PRR", third, Some(second)), wanted);
        // The announced switchover has happened, so the next change is a failover.
        let told = looks.look("DPR", epoch(4, 2, 4), Some(second));
        assert_eq!(
            told[0],
            "node 2 took over from node 1, which is unreachable"
        );
    }

    #[test]
    fn changes_in_quick_succession_are_each_classified_by_their_own_epoch() {
        let epochs = [1, 2, 3, 1].into_iter().zip(1..);
        let epochs: Vec<_> = epochs.map(|(node, term)| epoch(term, node, term)).collect();
        let (start, mut timeline) = (Instant::now(), Timeline::default());
        let mut kinds = Vec::new();
        for tenth in 0..50_u32 {
            let epoch = epochs[(tenth as usize / 3).min(3)];
            let view = ClusterView {
                epoch: Some(epoch),
                primary: Some(epoch.0.leader.node),
                ..cluster([(); 3].map(|()| node(Role::Primary, true)))
            };
            let now = start + Duration::from_millis(100) * tenth;
            let change = timeline.primary(&view, &epochs[..2], now);
            kinds.extend(change.map(|(event, _)| event.kind));
        }
        let expected = [
            EventKind::Switchover,
            EventKind::Switchover,
            EventKind::Failover,
        ];
        assert_eq!(kinds, expected);
    }

    #[test]
    fn the_steps_of_a_change_are_no_news() {
        let start = Instant::now();
        let mut role = Steady::default();
        let looks = "aaaabcbaaaaacccc".chars();
        let told = (0..).zip(looks).filter_map(|(second, letter)| {
            let now = start + Duration::from_secs(second);
            let (before, since) = role.look(letter, now)?;
            Some((
                second,
                letter,
                before,
                since.duration_since(start).as_secs(),
            ))
        });
        let wanted = [(2, 'a', None, 0), (14, 'c', Some('a'), 12)];
        assert_eq!(told.collect::<Vec<_>>(), wanted);
    }

    #[test]
    fn members_that_somebody_changes_are_news_and_those_at_a_start_are_not() {
        let mut timeline = Timeline::default();
        let mut told = |standings: &[(u64, Standing)]| {
            let members = standings.iter().map(|(id, standing)| {
                let member = Member {
                    standing: *standing,
                    ..Member::default()
                };
                (NodeId(*id), member)
            });
            let events = timeline.members(&members.collect());
            events.map(|event| event.what).collect::<Vec<_>>()
        };
        let voter = Standing::Voter;
        assert_eq!(told(&[]), [""; 0]);
        assert_eq!(told(&[(1, voter), (2, voter)]), [""; 0]);
        let three = told(&[(1, voter), (2, voter), (3, Standing::Learner)]);
        assert_eq!(three, ["node 3 was added as a non-voting learner"]);
        let two = told(&[(1, voter), (2, Standing::Removed), (3, voter)]);
        let wanted = [
            "node 2 was removed from the cluster",
            "node 3 is a member and will vote once it has caught up with the Raft log",
        ];
        assert_eq!(two, wanted);
    }
}
