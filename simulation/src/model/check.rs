//! The properties that the model checker verifies: safety invariants for every state, and a healthy
//! state that must be reachable from every state.

use quorate_role::Phase;

use super::Omission;
use super::cluster::{Cluster, Steps};
use super::search::{Model, Step};
use super::world::{Era, NOWHERE, REFUSED, World};
use super::{Action, log};

impl<const N: usize> Cluster<N> {
    /// Returns whether the node's gate lets requests through to a running server. The leader of the
    /// newest term has a valid lease unless it has started a leadership transfer, because Raft
    /// elects no other node before the lease expires.
    fn serves(&self, world: &World<N>, node: usize) -> bool {
        let own = &world.nodes[node];
        let lease = own.leading == world.term && !own.gave_away;
        let lease = lease || self.omits(Omission::GateNeedsLease);
        own.runs && own.server.runs && own.gate.is_some() && lease
    }

    /// Returns the safety invariant that a node violates, as a phrase to follow the node's name.
    fn wrong_at(&self, world: &World<N>, node: usize) -> Option<&'static str> {
        let server = &world.nodes[node].server;
        let committed = self.log.get(world.committed);
        let serves = self.serves(world, node);
        // Errant transactions are exempt from the prefix check, and have separate checks.
        let engine = server.engine.filter(|one| world.errant >> one & 1 == 0);
        if !committed.accepted.starts_with(engine) {
            return Some("has a commit history that is not a prefix of the accepted transactions");
        }
        if serves && engine != server.engine {
            return Some("serves as primary with an errant transaction");
        }
        if serves && world.told & !engine.set() != 0 {
            return Some("serves as primary without an acknowledged transaction");
        }
        let epoch = committed.applied().epoch.map(|(epoch, _)| Era::new(epoch));
        if serves && world.nodes[node].gate != epoch && !self.omits(Omission::GateNeedsLease) {
            return Some("serves as primary in an epoch that has ended");
        }
        None
    }
}

impl<const N: usize> Model for Cluster<N> {
    type State = World<N>;

    fn initial(&mut self) -> World<N> {
        self.first()
    }

    fn steps(&mut self, world: &World<N>, steps: &mut Steps<N>) {
        self.all_steps(world, steps);
    }

    fn violation(&mut self, world: &World<N>) -> Option<String> {
        let committed = self.log.get(world.committed);
        if let Some(wrong) = committed.wrong {
            return Some(format!("entry {}: {wrong}", log::show(committed)));
        }
        let accepted = committed.accepted.set();
        if world.told & !accepted != 0 {
            return Some("a commit was acknowledged to a client, but is not accepted".to_owned());
        }
        if world.cut & accepted != 0 {
            return Some("a repair discarded an accepted transaction".to_owned());
        }
        if world.errant & accepted != 0 {
            return Some("an errant transaction became accepted".to_owned());
        }
        if world.thrown_away {
            return Some("a healthy server was marked for cloning".to_owned());
        }
        if (0..N).filter(|node| self.serves(world, *node)).count() > 1 {
            return Some("two gates serve at the same time".to_owned());
        }
        (0..N).find_map(|node| {
            let wrong = self.wrong_at(world, node)?;
            Some(format!("n{} {wrong}", node + 1))
        })
    }

    /// Returns whether a primary serves and can commit, and every other server is a fully caught-up
    /// replica.
    fn is_good(&mut self, world: &World<N>) -> bool {
        let all = self.log.get(world.committed).accepted;
        let serving = world.nodes.iter().enumerate().any(|(node, own)| {
            let capture = own.capture.alive();
            self.serves(world, node)
                && own.server.writable
                && capture.is_some()
                && capture == own.gate
        });
        serving
            && world.nodes.iter().all(|own| {
                let primary = own.gate.is_some() && own.leading == world.term;
                let replica = *self.roles.phase(own.machine) == Phase::Replica
                    && own.server.follows
                    && !own.server.waits;
                own.runs && own.server.runs && own.server.engine == all && (primary || replica)
            })
    }

    fn describe(&mut self, from: &World<N>, step: &Step<World<N>>) -> String {
        let what = match step.action {
            Action::Commit { place } => {
                format!("Raft commits {}", log::show(self.log.get(place)))
            }
            Action::Elect { node, place } => format!(
                "n{} is elected in term {}, with the log up to {}",
                node + 1,
                step.state.term,
                log::show(self.log.get(place)),
            ),
            action => action.to_string(),
        };
        let mut more = String::new();
        for (node, (before, after)) in from.nodes.iter().zip(&step.state.nodes).enumerate() {
            if before.gate != after.gate {
                let word = if after.gate.is_some() {
                    "opens"
                } else {
                    "closes"
                };
                more += &format!("; the gate of n{} {word}", node + 1);
            }
            if after.set_primary != before.set_primary
                && ![NOWHERE, REFUSED].contains(&after.set_primary)
            {
                let entry = log::show(self.log.get(after.set_primary));
                more += &format!("; n{} appends {entry}", node + 1);
            }
            if before.machine != after.machine {
                more += &format!("; n{}: {:?}", node + 1, self.roles.phase(after.machine));
            }
            if before.server != after.server {
                more += &format!("; n{}: {}", node + 1, after.server);
            }
        }
        what + &more
    }
}
