//! Abstract model of Raft, which is assumed to be correct: there is one committed log, and every
//! later leader has all of it.
//!
//! The model allows more than real Raft does. A new leader may have any prefix of the uncommitted
//! entries of any node, however old, and may commit them at any time.

use super::Action;
use super::cluster::{Cluster, Steps};
use super::log;
use super::roles::In;
use super::world::{NOWHERE, REFUSED, World};

impl<const N: usize> Cluster<N> {
    /// Adds a node's possible Raft steps: commit, apply, step down, or win an election.
    pub(super) fn raft(&mut self, world: &World<N>, node: usize, steps: &mut Steps<N>) {
        let own = world.nodes[node];
        if !own.runs {
            return;
        }
        let end = self.log.get(world.committed).index();
        if own.leading == world.term && self.log.get(own.log).index() > end {
            let next = self.log.at(own.log, end + 1);
            self.take(
                world,
                Action::Commit { place: next },
                steps,
                |cluster, world| {
                    cluster.commit(world, next);
                },
            );
        }
        if own.applied < end {
            let one = own.applied + 1;
            // The role state machine sees only the latest applied state, so it can skip
            // intermediate ones.
            for upto in [one, end].into_iter().take(1 + usize::from(one < end)) {
                self.take(
                    world,
                    Action::Apply { node, upto },
                    steps,
                    |cluster, world| {
                        cluster.apply(world, node, upto);
                    },
                );
            }
        }
        if own.leading != 0 && own.leading != world.term {
            self.take(
                world,
                Action::HearLeader { node },
                steps,
                |cluster, world| {
                    cluster.follow(world, node);
                },
            );
        }
        self.elections(world, node, steps);
    }

    fn commit(&mut self, world: &mut World<N>, place: u32) {
        world.committed = place;
        for node in 0..N {
            self.forget_what_cannot_commit(world, node);
        }
    }

    /// Resets a node's log to the committed log, unless it already extends it. A node that still
    /// believes it is the leader keeps its log and may append to it, but those entries never
    /// commit.
    pub(super) fn forget_what_cannot_commit(&self, world: &mut World<N>, node: usize) {
        let own = &mut world.nodes[node];
        if own.leading == 0 && !self.log.extends(own.log, world.committed) {
            own.log = world.committed;
        }
    }

    fn apply(&mut self, world: &mut World<N>, node: usize, upto: u8) {
        let own = &mut world.nodes[node];
        let before = self
            .log
            .get(self.log.at(world.committed, own.applied))
            .applied();
        own.applied = upto;
        let after = self.log.get(self.log.at(world.committed, upto)).applied();
        let proposed = own.set_primary;
        if proposed != NOWHERE && proposed != REFUSED && self.log.get(proposed).index() <= upto {
            own.set_primary = NOWHERE;
            let index = self.log.get(proposed).index();
            if self.log.at(world.committed, index) == proposed {
                let id = self.log.get(proposed).id;
                self.tell(world, node, In::Proposed(id));
            }
        }
        if before != after {
            self.tell(world, node, In::Applied(after.set_primary, after.epoch));
        }
    }

    /// Makes a node step down because it has learned of a newer leader.
    fn follow(&mut self, world: &mut World<N>, node: usize) {
        self.leads_no_more(world, node);
        self.forget_what_cannot_commit(world, node);
        self.tell(world, node, In::Leading(None));
    }

    fn leads_no_more(&mut self, world: &mut World<N>, node: usize) {
        let own = &mut world.nodes[node];
        own.leading = 0;
        own.set_primary = NOWHERE;
        own.gave_away = false;
        // Peer reports expire quickly, so clear them.
        self.tell(world, node, In::Peers(0, 0));
    }

    fn elections(&mut self, world: &World<N>, node: usize, steps: &mut Steps<N>) {
        let leader = &world.nodes[usize::from(world.leader)];
        let gone = !leader.runs || leader.leading != world.term;
        // A leader that stopped its heartbeats may be re-elected, but that uses up the election
        // budget.
        let wanted = (leader.gave_away || leader.silent) && usize::from(world.leader) != node;
        let end = self.log.get(world.committed).index();
        let mut logs = vec![world.committed];
        for other in &world.nodes {
            if self.log.extends(other.log, world.committed) {
                let last = self.log.get(other.log).index();
                logs.extend((end..=last).map(|index| self.log.at(other.log, index)));
            }
        }
        logs.sort_unstable();
        logs.dedup();
        for place in logs {
            let action = Action::Elect { node, place };
            let elect = |cluster: &mut Self, world: &mut World<N>| cluster.lead(world, node, place);
            if gone || wanted {
                self.take(world, action, steps, elect);
            } else {
                self.fault(world, action, steps, |left| &mut left.elections, elect);
            }
        }
    }

    /// Elects the first node in term 1, with an empty log.
    pub(super) fn elect_first(&mut self, world: &mut World<N>) {
        world.term = 0;
        self.lead(world, 0, NOWHERE);
    }

    /// Makes `node` the leader of a new term, with the log that ends at `entry`.
    fn lead(&mut self, world: &mut World<N>, node: usize, place: u32) {
        self.leads_no_more(world, node);
        world.term += 1;
        world.leader = node as u8;
        let own = &mut world.nodes[node];
        own.leading = world.term;
        own.log = place;
        let leader = log::leader(world.term, node);
        self.tell(world, node, In::Leading(Some(leader)));
    }
}
