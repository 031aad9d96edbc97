//! A simulated machine: the MySQL data directories on its disk, and the mysqld processes that run
//! on them.

pub(crate) mod process;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_mysqld::{DatadirMarker, DatadirStateFile};
use quorate_types::{Gtid, GtidSet, NodeId, Uuid};
use tokio::sync::mpsc;

use self::process::Process;
use super::binlog::{BinlogStore, VERSION};
use super::engine::Engine;
use crate::network::MachineNet;
use crate::random::Random;

/// A simulated MySQL data directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct SimulatedDatadir {
    pub(crate) uuid: Uuid,
    pub(crate) binlogs: BinlogStore,
    pub(crate) engine: Engine,
    pub(crate) marker: Option<DatadirMarker>,
    pub(crate) state_files: BTreeMap<DatadirStateFile, String>,
    /// Contents of the init file, which mysqld executes at startup before it accepts connections.
    pub(crate) init_file: Option<String>,
    /// Whether the data is a fresh clone, or its last mysqld did not shut down cleanly.
    pub(crate) needs_recovery: bool,
    /// The sidecar run that holds the lock on this directory.
    pub(crate) claimed_by: Option<u64>,
    /// The mysqld that is running on this directory.
    pub(crate) process: Option<Arc<Process>>,
}

/// Safety rules that a simulated machine breaks on purpose, to test that the invariant checks
/// detect it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BrokenRules {
    /// Makes repair leave unaccepted transactions in the binlog.
    pub skip_cut: bool,
    /// Sends mysqld SIGTERM when the sidecar requests SIGKILL.
    pub terminate_instead_of_kill: bool,
}

/// Latency limits of a simulated mysqld. Each operation takes a random time up to its limit.
#[derive(Clone, Copy, Debug)]
pub struct ServerLatency {
    /// Maximum duration of a disk sync.
    pub sync_max: Duration,
    /// Maximum time that the applier needs for one transaction.
    pub apply_max: Duration,
}

impl Default for ServerLatency {
    fn default() -> Self {
        Self {
            sync_max: Duration::from_millis(3),
            apply_max: Duration::from_millis(4),
        }
    }
}

/// The durations of the operations that grow with a server's data. They are zero by default.
#[derive(Clone, Copy, Debug, Default)]
pub struct LargeServerTimes {
    /// The time to copy the data when this server is cloned from a donor.
    pub clone: Duration,
    /// The time for a crash recovery, which a cloned copy needs too.
    pub recovery: Duration,
    pub shutdown: Duration,
}

/// Record of when a transaction became visible to readers on a node's server.
#[derive(Clone, Copy, Debug)]
pub struct TransactionVisibleEvent {
    pub at: Duration,
    pub node: NodeId,
    pub gtid: Gtid,
}

/// The mutable state behind a [`Machine`] handle.
#[derive(Debug)]
pub(crate) struct SimulatedMachineState {
    pub(crate) datadirs: BTreeMap<PathBuf, SimulatedDatadir>,
    pub(crate) rules: BrokenRules,
    pub(crate) pace: ServerLatency,
    pub(crate) large: LargeServerTimes,
    pub(crate) random: Random,
    /// Transactions that became visible since the last call of `take_visible`.
    pub(crate) visible: Vec<TransactionVisibleEvent>,
    /// Number of times the sidecar has started, which identifies its current run.
    pub(crate) sidecar_runs: u64,
    /// Number of times a clone has replaced this machine's data directory.
    pub(crate) clones: u64,
    /// The MySQL version that this machine's mysqld reports.
    pub(crate) version: &'static str,
    /// Whether the applier is blocked, as if a reader held a lock that the next data-changing
    /// transaction needs.
    pub(crate) applier_blocked: bool,
    /// GTIDs that were durable in data directories that a fault has since destroyed. They still
    /// count as copies in the purge check.
    pub(crate) destroyed_gtids: GtidSet,
    /// Counts the power losses.
    pub(crate) boots: u64,
    next_process: u64,
}

/// A handle to a simulated machine, which outlives all processes that run on it.
#[derive(Clone, Debug)]
pub struct Machine {
    pub node: NodeId,
    state: Arc<Mutex<SimulatedMachineState>>,
    starts: mpsc::UnboundedSender<Arc<Process>>,
}

/// Queue of mysqld processes for the machine's turmoil host to start.
pub(crate) struct MysqldStartQueue(pub(super) mpsc::UnboundedReceiver<Arc<Process>>);

impl Machine {
    pub(crate) fn new(node: NodeId, seed: u64) -> (Self, MysqldStartQueue) {
        let (starts, queue) = mpsc::unbounded_channel();
        let state = SimulatedMachineState {
            datadirs: BTreeMap::new(),
            rules: BrokenRules::default(),
            pace: ServerLatency::default(),
            large: LargeServerTimes::default(),
            random: Random::new(seed),
            visible: Vec::new(),
            sidecar_runs: 0,
            clones: 0,
            version: VERSION,
            applier_blocked: false,
            destroyed_gtids: GtidSet::new(),
            boots: 0,
            next_process: 0,
        };
        let machine = Self {
            node,
            state: Arc::new(Mutex::new(state)),
            starts,
        };
        (machine, MysqldStartQueue(queue))
    }

    pub(crate) fn with<T>(&self, f: impl FnOnce(&mut SimulatedMachineState) -> T) -> T {
        f(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn net(&self) -> MachineNet {
        MachineNet::new(self.node)
    }

    pub(crate) fn rules(&self) -> BrokenRules {
        self.with(|state| state.rules)
    }

    pub(crate) fn break_rules(&self, rules: BrokenRules) {
        self.with(|state| state.rules = rules);
    }

    pub(crate) fn set_pace(&self, pace: ServerLatency) {
        self.with(|state| state.pace = pace);
    }

    /// Returns a copy of the data of the machine's mysqld, or `None` if it has no data directory.
    #[must_use]
    pub fn engine(&self) -> Option<Engine> {
        self.with(|state| Some(state.datadirs.get(&self.datadir())?.engine.clone()))
    }

    /// Returns the GTIDs in the binlog of the machine's mysqld, whether or not they are synced.
    pub(crate) fn binlog_gtids(&self) -> GtidSet {
        self.with(|state| {
            let dir = state.datadirs.get(&self.datadir());
            dir.map_or_else(GtidSet::new, |dir| dir.binlogs.gtids())
        })
    }

    /// Returns whether the machine's mysqld has executed exactly the transactions in `set`.
    pub(crate) fn has_executed(&self, set: &GtidSet) -> bool {
        self.with(|state| {
            let dir = state.datadirs.get(&self.datadir());
            dir.is_some_and(|dir| dir.engine.all_executed() == *set)
        })
    }

    /// Returns whether a data directory of this machine contains `needed` durably, or did so before
    /// a fault destroyed it.
    pub(crate) fn had_durably(&self, needed: &GtidSet) -> bool {
        self.with(|state| {
            let mut sets = state
                .datadirs
                .values()
                .map(|dir| dir.engine.durable_with_no_ops());
            sets.any(|executed| executed.contains_set(needed))
                || state.destroyed_gtids.contains_set(needed)
        })
    }

    /// Returns how often a clone has replaced this machine's data directory.
    #[must_use]
    pub fn clones(&self) -> u64 {
        self.with(|state| state.clones)
    }

    pub(crate) fn datadir(&self) -> PathBuf {
        PathBuf::from(format!("/n{}/mysql", self.node))
    }

    pub(crate) fn next_process(&self) -> u64 {
        self.with(|state| {
            state.next_process += 1;
            state.next_process
        })
    }

    pub(crate) fn run(&self, process: Arc<Process>) {
        // The receiver lives as long as the simulation, so the send cannot fail.
        let _ = self.starts.send(process);
    }

    /// Returns the mysqld that is running on the main data directory, if any.
    pub(crate) fn server(&self) -> Option<Arc<Process>> {
        self.process_of(&self.datadir())
    }

    pub(crate) fn process_of(&self, dir: &Path) -> Option<Arc<Process>> {
        self.with(|state| state.datadirs.get(dir)?.process.clone())
    }

    /// Kills every mysqld on the machine.
    pub(crate) fn kill_servers(&self) {
        let running: Vec<_> = self.with(|state| {
            let datadirs = state.datadirs.values();
            datadirs.filter_map(|dir| dir.process.clone()).collect()
        });
        for process in running {
            process.kill();
        }
    }

    /// Discards a random part of the unsynced data, as a power loss does. Kill the servers first.
    pub(crate) fn lose_unsynced(&self) {
        self.with(|state| {
            state.boots += 1;
            for dir in state.datadirs.values_mut() {
                let keep = state.random.below(200);
                dir.binlogs.lose_unsynced(keep as usize);
                let keep = state.random.below(4);
                dir.engine.lose_unsynced(keep as usize);
                if keep % 2 == 0 {
                    dir.engine.lose_prepared();
                }
            }
        });
    }

    /// Simulates the operating system flushing the binlog to disk, which can happen at any time.
    pub(crate) fn write_back_binlog(&self) {
        self.with(|state| {
            state
                .datadirs
                .values_mut()
                .for_each(|dir| dir.binlogs.sync())
        });
    }

    /// Returns the transactions that became visible since the last call.
    pub(crate) fn take_visible(&self) -> Vec<TransactionVisibleEvent> {
        self.with(|state| std::mem::take(&mut state.visible))
    }

    pub(crate) async fn sync_disk(&self) {
        let wait = self.with(|state| {
            let max = state.pace.sync_max;
            state.random.duration(max)
        });
        tokio::time::sleep(wait).await;
    }

    pub(crate) async fn apply_delay(&self) {
        let wait = self.with(|state| {
            let max = state.pace.apply_max;
            state.random.duration(max)
        });
        tokio::time::sleep(wait).await;
    }
}
