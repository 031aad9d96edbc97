//! The simulated cluster, whose methods are the API for writing scenarios.
//!
//! This file creates the cluster and advances simulated time. The submodules add methods that
//! inject each kind of fault, send admin requests and writes, inspect the cluster, and check that
//! it converges.

mod admin;
mod converge;
mod hosts;
mod inspect;
mod links;
mod machines;
mod processes;
mod proxy;
pub mod replacement;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_config::TimingConfig;
use quorate_consensus::seed_thread;
use quorate_node::Probe;
use quorate_types::{DisabledSafetyRuleGuard, NodeId, Rule};

use crate::invariants::ClusterInvariantChecker;
use crate::mysqld::ServerLatency;
use crate::random::Random;
use crate::world::SharedSimulationState;

use machines::PowerLossState;
use writes::RowKeyAllocator;

pub use crate::invariants::Violation;
pub use crate::world::Setup;
pub use inspect::RareEventCounts;

/// Timeout for a new cluster to start serving when there are no faults.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// A simulated cluster under test. Only methods that wait advance simulated time; all others take
/// effect immediately.
pub struct Cluster {
    sim: turmoil::Sim<'static>,
    world: SharedSimulationState,
    oracle: ClusterInvariantChecker,
    power_losses: PowerLossState,
    keys: RowKeyAllocator,
    /// When `restore_members` last sent a membership change for each node.
    last_member_change: BTreeMap<NodeId, Duration>,
    /// Nodes whose disks were rolled back to an older copy.
    rolled_back_nodes: BTreeSet<NodeId>,
    _temp_dir: tempfile::TempDir,
    _disabled_rule: Option<DisabledSafetyRuleGuard>,
}

impl Cluster {
    pub(crate) const TICK: Duration = Duration::from_millis(1);

    /// Creates the cluster and starts all nodes. Node 1 bootstraps the cluster.
    ///
    /// # Panics
    /// Panics if the crate was built without `--cfg tokio_unstable`, which determinism requires.
    #[must_use]
    pub fn new(setup: &Setup) -> Self {
        Self::with_tick(setup, Self::TICK)
    }

    /// Like [`Self::new`], but time advances in steps of `tick`, which is also the least latency of a message.
    pub(crate) fn with_tick(setup: &Setup, tick: Duration) -> Self {
        if cfg!(not(tokio_unstable)) {
            panic!(
                "the simulation is deterministic only with `--cfg tokio_unstable`: run Cargo \
                 inside the Quorate repository, with RUSTFLAGS unset"
            );
        }
        seed_thread(setup.seed);
        let mut random = Random::new(setup.seed);
        let temp_dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let world = SharedSimulationState::new(setup, temp_dir.path());
        Self {
            sim: hosts::start(setup, tick, &world, &mut random),
            world,
            oracle: ClusterInvariantChecker::default(),
            power_losses: PowerLossState::new(random.fork()),
            keys: RowKeyAllocator::new(),
            last_member_change: BTreeMap::new(),
            rolled_back_nodes: BTreeSet::new(),
            _temp_dir: temp_dir,
            _disabled_rule: setup.left_out.map(Rule::leave_out),
        }
    }

    /// Makes all sidecars use `auto_bootstrap` from their next start.
    pub(crate) fn enable_auto_bootstrap(&mut self) {
        self.world.with(|state| state.auto_bootstrap = true);
    }

    /// Configures the sidecars. Call this before time advances.
    pub(crate) fn configure(&mut self, witnesses: BTreeSet<NodeId>, timing: TimingConfig) {
        self.world
            .with(|state| (state.witnesses, state.timing) = (witnesses, Some(timing)));
    }

    /// Advances simulated time by `time`, and checks the invariants after every millisecond.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn run_for(&mut self, time: Duration) -> Result<(), Violation> {
        self.step_until(time, |_| false).map(drop)
    }

    /// Advances simulated time until `condition` is true. `description` names the condition in the
    /// timeout error.
    ///
    /// # Errors
    /// Fails if the condition is not met within `timeout`, or if an invariant is violated.
    pub fn run_until(
        &mut self,
        description: &str,
        timeout: Duration,
        condition: impl FnMut(&Self) -> bool,
    ) -> Result<(), Violation> {
        match self.step_until(timeout, condition)? {
            true => Ok(()),
            false => Err(Violation(format!(
                "timed out after {timeout:?} waiting until {description}"
            ))),
        }
    }

    /// Steps the simulation until `condition` is true or `timeout` expires, and returns whether the
    /// condition was met.
    pub(crate) fn step_until(
        &mut self,
        timeout: Duration,
        mut condition: impl FnMut(&Self) -> bool,
    ) -> Result<bool, Violation> {
        let deadline = self.elapsed() + timeout;
        while !condition(self) {
            if self.elapsed() >= deadline {
                return Ok(false);
            }
            let stepped = self.sim.step();
            stepped.map_err(|error| Violation(format!("a simulated host failed: {error}")))?;
            self.restart_stale_nodes();
            self.oracle.check_step(&self.world, self.sim.elapsed())?;
        }
        Ok(true)
    }

    /// Advances simulated time until there is a primary and every node is a voter.
    ///
    /// # Errors
    /// Fails after 30 simulated seconds, or if an invariant is violated.
    pub fn start(&mut self) -> Result<(), Violation> {
        let nodes = self.nodes();
        self.run_until(
            "the new cluster has all voters and a primary",
            STARTUP_TIMEOUT,
            |cluster| {
                let voters = |probe: &Probe| probe.raft().voters.len() == nodes.len();
                let all = cluster.world.with(|state| {
                    state.probes.len() == nodes.len() && state.probes.values().all(voters)
                });
                all && cluster.primary().is_some()
            },
        )
    }

    /// Starts or stops the workload of the clients of the read-write ports.
    pub fn set_load(&mut self, load: bool) {
        self.world.with(|state| state.workload_enabled = load);
    }

    /// Heals all faults: restores the links, resumes paused machines and servers, resets slow or
    /// failing disks, replaces rolled-back disks with empty ones, and restarts exited sidecars.
    pub fn heal(&mut self) {
        self.join_all();
        for node in std::mem::take(&mut self.rolled_back_nodes) {
            self.lose_disks(node);
        }
        for node in self.nodes() {
            self.machine(node).set_pace(ServerLatency::default());
            self.heal_log_disk(node);
            self.freeze(node, false);
            self.pause_server(node, false);
            self.start_sidecar(node);
        }
    }

    /// Returns a random generator for a scenario's choices, derived from the seed of the run.
    pub(crate) fn scenario_random(&self) -> Random {
        Random::new(self.world.with(|state| state.setup.seed) ^ 0x5ce7_a410)
    }

    /// Appends a line to the trace, with the current simulated time.
    fn record(&self, line: &str) {
        self.world.trace_at(self.sim.elapsed(), line);
    }
}
