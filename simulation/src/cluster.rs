//! A simulated cluster, and everything that can be done to it: what scenarios are written with. This file
//! lets its time pass; each file below is about one subject.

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

/// Nothing takes longer than this when nothing is wrong.
const START_MAX: Duration = Duration::from_secs(30);

/// The cluster under test. Every method that takes time lets simulated time pass; everything else
/// takes effect at once.
pub struct Cluster {
    sim: turmoil::Sim<'static>,
    world: World,
    oracle: Oracle,
    power_losses: PowerLosses,
    keys: Keys,
    /// When an operator who puts members back was last busy with each.
    asked: BTreeMap<NodeId, Duration>,
    /// Nodes whose disks were put back from an older copy.
    old_copies: BTreeSet<NodeId>,
    _folder: tempfile::TempDir,
    _left_out: Option<LeftOut>,
}

impl Cluster {
    /// Starts all nodes; node 1 makes a new cluster.
    ///
    /// # Panics
    /// If the build lacks what determinism needs.
    #[must_use]
    pub fn new(setup: &Setup) -> Self {
        if cfg!(not(tokio_unstable)) {
            panic!(
                "the simulation is deterministic only with `--cfg tokio_unstable`: build it in its own \
                 repository, and without a RUSTFLAGS variable"
            );
        }
        seed_thread(setup.seed);
        let mut random = Random::new(setup.seed);
        let folder = tempfile::tempdir().expect("a temporary folder");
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

    /// Lets time pass. Every promise is checked after every millisecond.
    ///
    /// # Errors
    /// The first promise that was broken.
    pub fn run_for(&mut self, time: Duration) -> Result<(), Violation> {
        self.comes_to_be(time, |_| false).map(drop)
    }

    /// Lets time pass until something is so.
    ///
    /// # Errors
    /// If it is not so within `longest`, or a promise was broken.
    pub fn run_until(
        &mut self,
        what: &str,
        longest: Duration,
        is_so: impl FnMut(&Self) -> bool,
    ) -> Result<(), Violation> {
        match self.comes_to_be(longest, is_so)? {
            true => Ok(()),
            false => Err(Violation(format!("not within {longest:?}: {what}"))),
        }
    }

    /// Lets time pass until something is so; whether it was within `longest`.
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

    /// Lets time pass until there is a primary and every node is a member.
    ///
    /// # Errors
    /// If that takes too long, or a promise was broken.
    pub fn start(&mut self) -> Result<(), Violation> {
        let nodes = self.nodes();
        self.run_until("a new cluster serves", START_MAX, |cluster| {
            let voters = |probe: &Probe| probe.raft().voters.len() == nodes.len();
            let all = cluster.world.with(|state| {
                state.probes.len() == nodes.len() && state.probes.values().all(voters)
            });
            all && cluster.primary().is_some()
        })
    }

    /// Whether clients write and read.
    pub fn set_load(&mut self, load: bool) {
        self.world.with(|state| state.load = load);
    }

    /// Ends every fault: links, pauses, slow disks, old copies of disks, dead sidecars.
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

    /// A generator for a scenario's own choices, derived from the seed of the run.
    pub(crate) fn scenario_random(&self) -> Random {
        Random::new(self.world.with(|state| state.setup.seed) ^ 0x5ce7_a410)
    }

    fn note(&self, line: &str) {
        self.world.trace_at(self.sim.elapsed(), line);
    }
}
