//! The safety invariants that the simulation checks, one per file, and the [`ClusterInvariantChecker`] that runs the
//! checks.
//!
//! Visible transactions, applied states, gates, purges and commit histories are checked after every
//! simulated millisecond. Rows and registers are checked against the client history at the end of a
//! run, after all faults are healed.

mod acknowledged_writes;
mod applied_states;
mod atomicity;
mod history_prefixes;
mod linearizability;
mod missing_rows;
mod purge_safety;
mod refused_writes;
mod single_primary;
mod visibility;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_types::{LogIndex, NodeId};

use crate::mysqld::{Machine, TransactionVisibleEvent};
use crate::world::{SharedSimulationState, SimulationState};

/// A failed check of the simulation: a violated invariant, a timeout, or an unmet expectation of a
/// scenario.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Violation(pub String);

/// Checks the invariants of a simulated cluster, and collects statistics while doing so.
#[derive(Default)]
pub struct ClusterInvariantChecker {
    visible: visibility::VisibilityChecker,
    states: applied_states::AppliedStateChecker,
    gates: single_primary::SinglePrimaryChecker,
    prefixes: history_prefixes::HistoryPrefixChecker,
    purged: purge_safety::PurgeChecker,
    /// Log index of the first fragment of each transaction that was observed partially applied.
    fragmented: BTreeSet<LogIndex>,
}

impl ClusterInvariantChecker {
    /// Checks the invariants that must hold at every instant.
    pub(crate) fn check_step(
        &mut self,
        world: &SharedSimulationState,
        now: Duration,
    ) -> Result<(), Violation> {
        let changed = world.with(|state| self.check_state(state, now))?;
        if let Some(line) = changed {
            world.trace_at(now, &line);
        }
        Ok(())
    }

    /// Runs the per-step checks. Returns a trace line if the serving gate changed.
    fn check_state(
        &mut self,
        world: &SimulationState,
        now: Duration,
    ) -> Result<Option<String>, Violation> {
        let states: Vec<_> = world
            .probes
            .iter()
            .map(|(node, probe)| (*node, probe.applied_state()))
            .collect();
        self.states.check(&states)?;
        self.fragmented.extend(
            states
                .iter()
                .filter_map(|(_, state)| Some(state.open_transaction_start?.next)),
        );
        let visible: Vec<TransactionVisibleEvent> = world
            .machines
            .values()
            .flat_map(Machine::take_visible)
            .collect();
        self.visible.check(&states, &visible)?;
        self.purged.check(world, &states)?;
        if !visible.is_empty() {
            self.prefixes.check(&world.machines)?;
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
        self.gates.check(&serving, now)
    }

    /// Checks the client history against the servers' data, after the cluster has converged. Also
    /// fails if a client wrote a `VIOLATION` line to the trace.
    pub(crate) fn check_final(&self, world: &SharedSimulationState) -> Result<(), Violation> {
        world.with(|state| {
            let violation = state.trace.iter().find(|line| line.contains("VIOLATION"));
            if let Some(line) = violation {
                return Err(Violation(line.clone()));
            }
            atomicity::check(&state.history, &state.machines)?;
            acknowledged_writes::check(&state.history, &state.servers())?;
            refused_writes::check(&state.history, &state.machines)?;
            missing_rows::check(&state.history, &state.machines)?;
            linearizability::check(&state.history)
        })
    }

    /// Returns the node whose gate currently lets writes through.
    pub(crate) fn serving(&self) -> Option<NodeId> {
        self.gates.serving()
    }

    /// Returns the number of fragmented transactions that were observed partially applied.
    pub(crate) fn fragmented_count(&self) -> u64 {
        self.fragmented.len() as u64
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
