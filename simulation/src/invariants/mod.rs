//! The safety invariants that the simulation checks, one per file, and the [`Oracle`] that runs the
//! checks.
//!
//! Visible transactions, applied states, gates, purges and commit histories are checked after every
//! simulated millisecond. Rows and registers are checked against the client history at the end of a
//! run, after all faults are healed.

mod acknowledged_rows_stay;
mod equal_logs_equal_states;
mod histories_are_prefixes;
mod one_gate_serves;
mod only_accepted_is_visible;
mod purged_is_executed;
mod refused_rows_never_come;
mod registers_are_linearizable;
mod what_was_missing_stays_away;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_types::{LogIndex, NodeId};

use crate::mysqld::{Machine, Visible};
use crate::world::{State, World};

/// A failed check of the simulation: a violated invariant, a timeout, or an unmet expectation of a
/// scenario.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Violation(pub String);

/// Checks the invariants of a simulated cluster, and collects statistics while doing so.
#[derive(Default)]
pub struct Oracle {
    visible: only_accepted_is_visible::Watch,
    states: equal_logs_equal_states::Watch,
    gates: one_gate_serves::Watch,
    prefixes: histories_are_prefixes::Watch,
    purged: purged_is_executed::Watch,
    /// Log index of the first fragment of each transaction that was observed partially applied.
    in_parts: BTreeSet<LogIndex>,
}

impl Oracle {
    /// Checks the invariants that must hold at every instant.
    pub(crate) fn look(&mut self, world: &World, now: Duration) -> Result<(), Violation> {
        let changed = world.with(|state| self.look_at(state, now))?;
        if let Some(line) = changed {
            world.trace_at(now, &line);
        }
        Ok(())
    }

    /// Runs the per-step checks. Returns a trace line if the serving gate changed.
    fn look_at(&mut self, world: &State, now: Duration) -> Result<Option<String>, Violation> {
        let states: Vec<_> = world
            .probes
            .iter()
            .map(|(node, probe)| (*node, probe.applied_state()))
            .collect();
        self.states.look(&states)?;
        self.in_parts
            .extend(states.iter().filter_map(|(_, state)| state.open_since));
        let visible: Vec<Visible> = world
            .machines
            .values()
            .flat_map(Machine::take_visible)
            .collect();
        self.visible.look(&states, &visible)?;
        self.purged.look(world, &states)?;
        if !visible.is_empty() {
            self.prefixes.look(&world.machines)?;
        }
        let serving: Vec<_> = world
            .probes
            .iter()
            .filter_map(|(node, probe)| {
                let net = &world.nets[node];
                // A frozen machine cannot serve any request.
                let now = net.is_running().then(|| net.time(now))?;
                let epoch = probe.serves(now)?;
                Some((*node, epoch))
            })
            .collect();
        self.gates.look(&serving, now)
    }

    /// Checks the client history against the servers' data, after the cluster has converged. Also
    /// fails if a client wrote a `VIOLATION` line to the trace.
    pub(crate) fn judge(&self, world: &World) -> Result<(), Violation> {
        world.with(|state| {
            let seen = state.trace.iter().find(|line| line.contains("VIOLATION"));
            if let Some(line) = seen {
                return Err(Violation(line.clone()));
            }
            acknowledged_rows_stay::judge(&state.history, &state.machines)?;
            refused_rows_never_come::judge(&state.history, &state.machines)?;
            what_was_missing_stays_away::judge(&state.history, &state.machines)?;
            registers_are_linearizable::judge(&state.history)
        })
    }

    /// Returns the node whose gate currently lets writes through.
    pub(crate) fn serving(&self) -> Option<NodeId> {
        self.gates.serving()
    }

    /// Returns the number of fragmented transactions that were observed partially applied.
    pub(crate) fn in_parts(&self) -> u64 {
        self.in_parts.len() as u64
    }

    /// Returns the number of purges of the Raft log.
    pub(crate) fn purges(&self) -> u64 {
        self.purged.purges()
    }

    /// Returns the duration of each completed write outage: the time from one gate closing until
    /// the next one opened.
    #[must_use]
    pub fn pauses(&self) -> &[Duration] {
        self.gates.pauses()
    }
}
