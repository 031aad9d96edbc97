//! The simulated cluster, whose methods are the API for writing scenarios.
//!
//! This file creates the cluster and advances simulated time. The submodules add methods that
//! inject each kind of fault, send admin requests and writes, inspect the cluster, and check that
//! it converges.

mod converge;
mod hosts;
mod links;
mod machines;
mod operator;
mod processes;
pub mod replacement;
mod view;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_consensus::seed_thread;
use quorate_node::Probe;
use quorate_types::{LeftOut, NodeId, Rule};

use crate::invariants::Oracle;
use crate::mysqld::Pace;
use crate::random::Random;
use crate::world::World;

use machines::PowerLosses;
use writes::Keys;

pub use crate::invariants::Violation;
pub use crate::world::Setup;
pub use view::Rare;

/// Timeout for a new cluster to start serving when there are no faults.
const START_MAX: Duration = Duration::from_secs(30);

/// A simulated cluster under test. Only methods that wait advance simulated time; all others take
/// effect immediately.
pub struct Cluster {
    sim: turmoil::Sim<'static>,
    world: World,
    oracle: Oracle,
    power_losses: PowerLosses,
    keys: Keys,
    /// When `put_members_back` last sent a membership change for each node.
    asked: BTreeMap<NodeId, Duration>,
    /// Nodes whose disks were rolled back to an older copy.
    old_copies: BTreeSet<NodeId>,
    _folder: tempfile::TempDir,
    _left_out: Option<LeftOut>,
}

impl Cluster {
    /// Creates the cluster and starts all nodes. Node 1 bootstraps the cluster.
    ///
    /// # Panics
    /// Panics if the crate was built without `--cfg tokio_unstable`, which determinism requires.
    #[must_use]
    pub fn new(setup: &Setup) -> Self {
        if cfg!(not(tokio_unstable)) {
            panic!(
                "the simulation is deterministic only with `--cfg tokio_unstable`: run Cargo \
                 inside the Quorate repository, with RUSTFLAGS unset"
            );
        }
        seed_thread(setup.seed);
        let mut random = Random::new(setup.seed);
        let folder = tempfile::tempdir().expect("failed to create a temporary directory");
        let world = World::new(setup, folder.path());
        Self {
            sim: hosts::start(setup, &world, &mut random),
            world,
            oracle: Oracle::default(),
            power_losses: PowerLosses::new(random.fork()),
            keys: Keys::new(),
            asked: BTreeMap::new(),
            old_copies: BTreeSet::new(),
            _folder: folder,
            _left_out: setup.left_out.map(Rule::leave_out),
        }
    }

    /// Advances simulated time by `time`, and checks the invariants after every millisecond.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn run_for(&mut self, time: Duration) -> Result<(), Violation> {
        self.comes_to_be(time, |_| false).map(drop)
    }

    /// Advances simulated time until `condition` is true. `description` names the condition in the
    /// timeout error.
    ///
    /// # Errors
    /// Fails if the condition is not met within `timeout`, or if an invariant is violated.
    pub fn run_until(
        &mut self,
        what: &str,
        longest: Duration,
        is_so: impl FnMut(&Self) -> bool,
    ) -> Result<(), Violation> {
        match self.comes_to_be(longest, is_so)? {
            true => Ok(()),
            false => Err(Violation(format!("timed out after {longest:?} waiting until {what}"))),
        }
    }

    /// Steps the simulation until `condition` is true or `timeout` expires, and returns whether the
    /// condition was met.
    fn comes_to_be(
        &mut self,
        longest: Duration,
        mut is_so: impl FnMut(&Self) -> bool,
    ) -> Result<bool, Violation> {
        let until = self.elapsed() + longest;
        while !is_so(self) {
            if self.elapsed() >= until {
                return Ok(false);
            }
            let stepped = self.sim.step();
            stepped.map_err(|error| Violation(format!("a simulated host failed: {error}")))?;
            self.begin_anew();
            self.oracle.look(&self.world, self.sim.elapsed())?;
        }
        Ok(true)
    }

    /// Advances simulated time until there is a primary and every node is a voter.
    ///
    /// # Errors
    /// Fails after 30 simulated seconds, or if an invariant is violated.
    pub fn start(&mut self) -> Result<(), Violation> {
        let nodes = self.nodes();
        self.run_until("the new cluster has all voters and a primary", START_MAX, |cluster| {
            let voters = |probe: &Probe| probe.raft().voters.len() == nodes.len();
            let all = cluster.world.with(|state| {
                state.probes.len() == nodes.len() && state.probes.values().all(voters)
            });
            all && cluster.primary().is_some()
        })
    }

    /// Starts or stops the workload of the clients of the read-write ports.
    pub fn set_load(&mut self, load: bool) {
        self.world.with(|state| state.load = load);
    }

    /// Heals all faults: restores the links, resumes paused machines and servers, resets slow or
    /// failing disks, replaces rolled-back disks with empty ones, and restarts exited sidecars.
    pub fn heal(&mut self) {
        self.join_all();
        for node in std::mem::take(&mut self.old_copies) {
            self.lose_disks(node);
        }
        for node in self.nodes() {
            self.machine(node).set_pace(Pace::default());
            self.mend_log_disk(node);
            self.stand_still(node, false);
            self.pause_server(node, false);
            self.start_sidecar(node);
        }
    }

    /// Returns a random generator for a scenario's choices, derived from the seed of the run.
    pub(crate) fn scenario_random(&self) -> Random {
        Random::new(self.world.with(|state| state.setup.seed) ^ 0x5ce7_a410)
    }

    /// Appends a line to the trace, with the current simulated time.
    fn note(&self, line: &str) {
        self.world.trace_at(self.sim.elapsed(), line);
    }
}
