//! State shared between the simulated hosts and the `Cluster` that drives them.

mod setup;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_config::TimingConfig;
use quorate_node::Probe;
use quorate_types::NodeId;

use crate::disk::SimulatedDisk;
use crate::history::History;
use crate::mysqld::Machine;
use crate::network::MachineNet;

pub use setup::Setup;

/// The machines, disks, client history and trace of a simulation.
pub(crate) struct SimulationState {
    pub(crate) machines: BTreeMap<NodeId, Machine>,
    pub(crate) disks: BTreeMap<NodeId, SimulatedDisk>,
    /// The network and clock of each machine.
    pub(crate) nets: BTreeMap<NodeId, MachineNet>,
    /// Inspection handles of the running sidecars.
    pub(crate) probes: BTreeMap<NodeId, Probe>,
    /// Sidecars for which a graceful shutdown was requested.
    pub(crate) stopping: BTreeSet<NodeId>,
    /// Sidecars that have exited or were killed, with the reason.
    pub(crate) exited: BTreeMap<NodeId, String>,
    /// Sidecars that exited because their Raft directory is stale, and must restart with an empty
    /// one.
    pub(crate) stale_nodes: BTreeSet<NodeId>,
    /// Number of times each sidecar has started.
    pub(crate) starts: BTreeMap<NodeId, u64>,
    /// Whether the nodes start with `auto_bootstrap`, instead of node 1 once with `--bootstrap`.
    pub(crate) auto_bootstrap: bool,
    /// Whether the clients that rely on session migration use a standalone proxy.
    pub(crate) has_proxy: bool,
    /// The nodes that run no mysqld.
    pub(crate) witnesses: BTreeSet<NodeId>,
    /// Replaces the timing of the [`Setup`].
    pub(crate) timing: Option<TimingConfig>,
    /// The one-way latencies that replace the distance of the [`Setup`], with the lower node first.
    pub(crate) latencies: BTreeMap<(NodeId, NodeId), Duration>,
    /// Number of admin requests that are waiting for a response.
    pub(crate) pending_requests: u64,
    /// Number of successful membership changes.
    pub(crate) membership_changes: u64,
    /// Whether the clients of the read-write ports are sending requests.
    pub(crate) workload_enabled: bool,
    pub(crate) history: History,
    pub(crate) trace: Vec<String>,
    /// Temporary directory for the files that nodes write to the real file system.
    pub(crate) temp_dir: PathBuf,
    pub(crate) setup: Setup,
}

impl SimulationState {
    /// Returns the machines that run a mysqld.
    pub(crate) fn servers(&self) -> BTreeMap<NodeId, Machine> {
        let mut machines = self.machines.clone();
        machines.retain(|node, _| !self.witnesses.contains(node));
        machines
    }
}

/// A cloneable handle to the state that all simulated hosts share.
#[derive(Clone)]
pub(crate) struct SharedSimulationState(Arc<Mutex<SimulationState>>);

impl SharedSimulationState {
    /// Creates the shared state of a cluster that has no nodes yet.
    pub(crate) fn new(setup: &Setup, temp_dir: &Path) -> Self {
        Self(Arc::new(Mutex::new(SimulationState {
            machines: BTreeMap::new(),
            disks: BTreeMap::new(),
            nets: BTreeMap::new(),
            probes: BTreeMap::new(),
            stopping: BTreeSet::new(),
            exited: BTreeMap::new(),
            stale_nodes: BTreeSet::new(),
            starts: BTreeMap::new(),
            auto_bootstrap: false,
            has_proxy: false,
            witnesses: BTreeSet::new(),
            timing: None,
            latencies: BTreeMap::new(),
            pending_requests: 0,
            membership_changes: 0,
            workload_enabled: false,
            history: History::default(),
            trace: Vec::new(),
            temp_dir: temp_dir.to_owned(),
            setup: setup.clone(),
        })))
    }

    pub(crate) fn with<T>(&self, f: impl FnOnce(&mut SimulationState) -> T) -> T {
        f(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn trace(&self, line: &str) {
        self.trace_at(turmoil::sim_elapsed().unwrap_or_default(), line);
    }

    pub(crate) fn trace_at(&self, at: Duration, line: &str) {
        let line = format!("{:9.3} {line}", at.as_secs_f64());
        tracing::debug!(target: "quorate_simulation::trace", "{line}");
        self.with(|state| state.trace.push(line));
    }

    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.with(|state| state.machines.keys().copied().collect())
    }
}
