//! The properties that the model checker verifies: safety invariants for every state, and a healthy
//! state that must be reachable from every state.

use quorate_role::MysqldLifecycleState;

use super::DisabledRule;
use super::cluster::{ClusterModel, Steps};
use super::log::PackedEpoch;
use super::search::{Model, StateTransition};
use super::world::{ModelState, NO_ENTRY, REFUSED};
use super::{Action, log};

impl<const N: usize> ClusterModel<N> {
    /// Returns whether the node's gate lets requests through to a running server. The leader of the
    /// newest term has a valid lease unless it has started a leadership transfer, because Raft
    /// elects no other node before the lease expires.
    fn serves(&self, world: &ModelState<N>, node: usize) -> bool {
        let node_state = &world.nodes[node];
        let lease = node_state.leader_term == world.term && !node_state.transferring;
        let lease = lease || self.omits(DisabledRule::GateNeedsLease);
        node_state.running && node_state.server.running && node_state.gate.is_some() && lease
    }

    /// Returns the safety invariant that a node violates, as a phrase to follow the node's name.
    fn node_violation(&self, world: &ModelState<N>, node: usize) -> Option<&'static str> {
        let server = &world.nodes[node].server;
        let committed = self.log.get(world.committed);
        let serves = self.serves(world, node);
        // Errant transactions are exempt from the prefix check, and have separate checks.
        let engine = server.engine.filter(|txn| world.errant >> txn & 1 == 0);
        if !committed.accepted.starts_with(engine) {
            return Some("has a commit history that is not a prefix of the accepted transactions");
        }
        if serves && engine != server.engine {
            return Some("serves as primary with an errant transaction");
        }
        if serves && world.acknowledged & !engine.to_bit_set() != 0 {
            return Some("serves as primary without an acknowledged transaction");
        }
        let epoch = committed
            .applied()
            .epoch
            .map(|(epoch, _)| PackedEpoch::new(epoch));
        if serves && world.nodes[node].gate != epoch && !self.omits(DisabledRule::GateNeedsLease) {
            return Some("serves as primary in an epoch that has ended");
        }
        None
    }
}

impl<const N: usize> Model for ClusterModel<N> {
    type State = ModelState<N>;

    fn initial(&mut self) -> ModelState<N> {
        self.initial_state()
    }

    fn steps(&mut self, world: &ModelState<N>, steps: &mut Steps<N>) {
        self.all_steps(world, steps);
    }

    fn violation(&mut self, world: &ModelState<N>) -> Option<String> {
        let committed = self.log.get(world.committed);
        if let Some(violation) = committed.violation {
            return Some(format!("entry {}: {violation}", log::describe(committed)));
        }
        let accepted = committed.accepted.to_bit_set();
        if world.acknowledged & !accepted != 0 {
            return Some("a commit was acknowledged to a client, but is not accepted".to_owned());
        }
        if world.discarded & accepted != 0 {
            return Some("a repair discarded an accepted transaction".to_owned());
        }
        if world.errant & accepted != 0 {
            return Some("an errant transaction became accepted".to_owned());
        }
        if world.needless_clone {
            return Some("a healthy server was marked for cloning".to_owned());
        }
        if (0..N).filter(|node| self.serves(world, *node)).count() > 1 {
            return Some("two gates serve at the same time".to_owned());
        }
        (0..N).find_map(|node| {
            let violation = self.node_violation(world, node)?;
            Some(format!("n{} {violation}", node + 1))
        })
    }

    /// Returns whether a primary serves and can commit, and every other server is a fully caught-up
    /// replica.
    fn is_healthy(&mut self, world: &ModelState<N>) -> bool {
        let accepted = self.log.get(world.committed).accepted;
        let serving = world.nodes.iter().enumerate().any(|(node, node_state)| {
            let capture = node_state.capture.active_epoch();
            self.serves(world, node)
                && node_state.server.writable
                && capture.is_some()
                && capture == node_state.gate
        });
        serving
            && world.nodes.iter().all(|node_state| {
                let primary = node_state.gate.is_some() && node_state.leader_term == world.term;
                let replica = *self.roles.phase(node_state.role_state)
                    == MysqldLifecycleState::Replica
                    && node_state.server.replicating
                    && !node_state.server.semi_sync;
                node_state.running
                    && node_state.server.running
                    && node_state.server.engine == accepted
                    && (primary || replica)
            })
    }

    fn describe(&mut self, from: &ModelState<N>, step: &StateTransition<ModelState<N>>) -> String {
        let description = match step.action {
            Action::Commit { entry } => {
                format!("Raft commits {}", log::describe(self.log.get(entry)))
            }
            Action::Elect { node, entry } => format!(
                "n{} is elected in term {}, with the log up to {}",
                node + 1,
                step.state.term,
                log::describe(self.log.get(entry)),
            ),
            action => action.to_string(),
        };
        let mut details = String::new();
        for (node, (before, after)) in from.nodes.iter().zip(&step.state.nodes).enumerate() {
            if before.gate != after.gate {
                let change = if after.gate.is_some() {
                    "opens"
                } else {
                    "closes"
                };
                details += &format!("; the gate of n{} {change}", node + 1);
            }
            if after.set_primary != before.set_primary
                && ![NO_ENTRY, REFUSED].contains(&after.set_primary)
            {
                let entry = log::describe(self.log.get(after.set_primary));
                details += &format!("; n{} appends {entry}", node + 1);
            }
            if before.role_state != after.role_state {
                details += &format!("; n{}: {:?}", node + 1, self.roles.phase(after.role_state));
            }
            if before.server != after.server {
                details += &format!("; n{}: {}", node + 1, after.server);
            }
        }
        description + &details
    }
}
