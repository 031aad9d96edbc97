//! Generic state space search: a breadth-first pass that checks safety, then a backward pass from
//! the healthy states that checks liveness.
//!
//! The `stateright` crate could do only the first pass. It stores no edges, and its `eventually`
//! applies to the end of a path. Checking that a healthy state is *reachable* from every state
//! needs all edges at once.

use std::hash::{DefaultHasher, Hash, Hasher};

/// A transition system that [`search`] can explore.
pub(super) trait Model {
    type State: Clone + Eq + Hash;

    fn initial(&mut self) -> Self::State;
    /// Appends all transitions out of `state` to `steps`.
    fn steps(&mut self, state: &Self::State, steps: &mut Vec<StateTransition<Self::State>>);
    /// Returns a description of the safety invariant that `state` violates, if any.
    fn violation(&mut self, state: &Self::State) -> Option<String>;
    /// Returns whether `state` is healthy. A healthy state must be reachable from every state
    /// without further faults.
    fn is_healthy(&mut self, state: &Self::State) -> bool;
    /// Formats a transition for a counterexample.
    fn describe(&mut self, from: &Self::State, step: &StateTransition<Self::State>) -> String;
}

/// A state transition: the action, and the state that it leads to.
#[derive(Clone, Debug)]
pub(super) struct StateTransition<S> {
    pub(super) action: super::Action,
    /// Whether this step is a fault, which the liveness check must not rely on.
    pub(super) fault: bool,
    pub(super) state: S,
}

/// The conclusion of a model checker run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ModelCheckerVerdict {
    /// The search was exhaustive: every state is safe, and can reach a healthy state.
    Holds,
    /// The search exceeded its state limit. The states checked until then are safe.
    TooMany,
    /// A state violates the safety invariant `what`. `schedule` is the shortest sequence of steps
    /// to that state.
    Unsafe { what: String, schedule: Vec<String> },
    /// Some states cannot reach a healthy state. `states` is their number, and `schedule` the
    /// shortest sequence of steps to one of them.
    Stuck {
        states: usize,
        schedule: Vec<String>,
    },
}

/// A hash set of the visited states, which numbers them in order of discovery.
struct VisitedStates<S> {
    states: Vec<S>,
    /// For each state, the index of the state from which it was first reached.
    parents: Vec<u32>,
    /// Open-addressing hash table of state indexes plus one, where 0 is an empty slot. Its size is
    /// a power of two.
    slots: Vec<u32>,
}

impl<S: Clone + Eq + Hash> VisitedStates<S> {
    fn new(initial: S) -> Self {
        let mut visited = Self {
            states: Vec::new(),
            parents: Vec::new(),
            slots: vec![0; 1 << 16],
        };
        visited.insert(initial, 0);
        visited
    }

    /// Inserts a state, and returns its index and whether it is new.
    fn insert(&mut self, state: S, parent: u32) -> (u32, bool) {
        if self.states.len() * 2 >= self.slots.len() {
            self.grow();
        }
        let slot = self.slot(&state);
        if self.slots[slot] != 0 {
            return (self.slots[slot] - 1, false);
        }
        let index = u32::try_from(self.states.len()).expect("state indexes fit in u32");
        self.slots[slot] = index + 1;
        self.states.push(state);
        self.parents.push(parent);
        (index, true)
    }

    /// Returns the slot that holds `state`, or the empty slot in which to insert it.
    fn slot(&self, state: &S) -> usize {
        let mut hasher = DefaultHasher::new();
        state.hash(&mut hasher);
        let mask = self.slots.len() - 1;
        let mut slot = hasher.finish() as usize & mask;
        while self.slots[slot] != 0 && self.states[self.slots[slot] as usize - 1] != *state {
            slot = (slot + 1) & mask;
        }
        slot
    }

    fn grow(&mut self) {
        self.slots = vec![0; self.slots.len() * 4];
        for index in 0..self.states.len() {
            let slot = self.slot(&self.states[index]);
            self.slots[slot] = u32::try_from(index).expect("state indexes fit in u32") + 1;
        }
    }

    /// Describes the steps on the shortest path from the initial state to state `to`.
    fn schedule<M: Model<State = S>>(&self, model: &mut M, to: u32) -> Vec<String> {
        let mut path = vec![to];
        while let Some(&first) = path.last()
            && first != 0
        {
            path.push(self.parents[first as usize]);
        }
        path.reverse();
        let mut steps = Vec::new();
        path.windows(2)
            .map(|pair| {
                let (from, to) = (
                    &self.states[pair[0] as usize],
                    &self.states[pair[1] as usize],
                );
                steps.clear();
                model.steps(from, &mut steps);
                let step = steps.iter().find(|step| step.state == *to);
                let step = step.expect("a state is a successor of its parent");
                model.describe(from, step)
            })
            .collect()
    }
}

/// Explores `model` until it finds a violation, has visited all states, or exceeds `limit` states.
/// Returns the number of states and the result.
pub(super) fn search<M: Model>(model: &mut M, limit: usize) -> (usize, ModelCheckerVerdict) {
    let mut visited = VisitedStates::new(model.initial());
    // Adjacency lists: the successors of state `i` start at `edges[edge_offsets[i]]`. Faults are
    // left out.
    let mut edges: Vec<u32> = Vec::new();
    let mut edge_offsets = Vec::new();
    let mut steps = Vec::new();
    let mut next = 0;
    while next < visited.states.len() {
        if visited.states.len() > limit {
            return (visited.states.len(), ModelCheckerVerdict::TooMany);
        }
        let from = visited.states[next].clone();
        let index = u32::try_from(next).expect("state indexes fit in u32");
        if let Some(what) = model.violation(&from) {
            let schedule = visited.schedule(model, index);
            return (
                visited.states.len(),
                ModelCheckerVerdict::Unsafe { what, schedule },
            );
        }
        edge_offsets.push(edges.len());
        steps.clear();
        model.steps(&from, &mut steps);
        for step in steps.drain(..) {
            let (to, _) = visited.insert(step.state, index);
            if !step.fault && to != index {
                edges.push(to);
            }
        }
        next += 1;
    }
    edge_offsets.push(edges.len());
    let mut healthy: Vec<bool> = Vec::with_capacity(visited.states.len());
    for state in &visited.states {
        healthy.push(model.is_healthy(state));
    }
    mark_predecessors(&mut healthy, &edges, &edge_offsets);
    let verdict = match healthy.iter().position(|healthy| !healthy) {
        None => ModelCheckerVerdict::Holds,
        Some(first) => ModelCheckerVerdict::Stuck {
            states: healthy.iter().filter(|healthy| !**healthy).count(),
            schedule: visited.schedule(
                model,
                u32::try_from(first).expect("state indexes fit in u32"),
            ),
        },
    };
    (visited.states.len(), verdict)
}

/// Marks every state that can reach a marked state. Most edges lead to later states, so a few
/// backward passes reach the fixed point.
fn mark_predecessors(healthy: &mut [bool], edges: &[u32], edge_offsets: &[usize]) {
    loop {
        let mut changed = false;
        for state in (0..healthy.len()).rev() {
            let mut successors = edges[edge_offsets[state]..edge_offsets[state + 1]].iter();
            if !healthy[state] && successors.any(|to| healthy[*to as usize]) {
                healthy[state] = true;
                changed = true;
            }
        }
        if !changed {
            return;
        }
    }
}
