//! Configuration of a node's Raft instance, and its translation to openraft's settings.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};
use quorate_types::NodeId;

use crate::log::LogWriterExecutionMode;
use crate::metrics::ConsensusMetrics;
use crate::peer::{EndpointOverride, RaftIdentity, SecureConnector, StartIds};
use crate::timer_grid::TimerGrid;

/// Number of applied entries between two snapshots. Snapshots are small, and limit how many entries
/// must be applied again after a restart.
const SNAPSHOT_INTERVAL_ENTRIES: u64 = 20_000;

/// Maximum number of entries in one append request. The log reader limits their size in bytes.
const MESSAGE_ENTRIES_MAX: u64 = 300;

/// Raft heartbeat and election timing. The leader lease is derived from the maximum election
/// timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftTimings {
    pub heartbeat: Duration,
    pub election_min: Duration,
    pub election_max: Duration,
    /// How long a leader that hears from no quorum alternately pauses and resumes its heartbeats.
    /// Without the pauses, a leader that can send but not receive would block every election.
    pub quorum_loss_probe: Duration,
}

impl Default for RaftTimings {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(50),
            election_min: Duration::from_millis(150),
            election_max: Duration::from_millis(300),
            quorum_loss_probe: Duration::from_millis(600),
        }
    }
}

/// Configuration of one node's Raft instance.
#[derive(Clone)]
pub struct ConsensusConfig {
    pub identity: RaftIdentity,
    /// Random ids of the most recent process starts with this Raft directory.
    pub start_ids: StartIds,
    pub timings: RaftTimings,
    pub timers: TimerGrid,
    /// The other configured nodes. If the log lists this node as the only voter, it checks with
    /// these nodes that its log is not stale before it leads again.
    pub peers: BTreeSet<NodeId>,
    /// Overrides the address from the Raft membership when connecting to a peer.
    pub endpoint_override: EndpointOverride,
    pub secure_connector: Option<SecureConnector>,
    pub writer_mode: LogWriterExecutionMode,
    /// How long after startup the node neither votes nor campaigns. Must be one lease duration if
    /// the Raft directory was used before, and `None` on the directory's first start.
    pub startup_vote_delay: Option<Duration>,
    pub metrics: ConsensusMetrics,
}

impl ConsensusConfig {
    /// Creates a configuration with production defaults: addresses from the membership, no TLS, and
    /// a dedicated log writer thread.
    #[must_use]
    pub fn new(identity: RaftIdentity) -> Self {
        Self {
            identity,
            start_ids: StartIds::default(),
            timings: RaftTimings::default(),
            timers: TimerGrid::starting_now(),
            peers: BTreeSet::new(),
            endpoint_override: Arc::new(|_| None),
            secure_connector: None,
            writer_mode: LogWriterExecutionMode::WriterThread,
            startup_vote_delay: Some(RaftTimings::default().election_max),
            metrics: ConsensusMetrics::default(),
        }
    }

    pub(crate) fn to_openraft_config(&self) -> Result<Config, openraft::ConfigError> {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let timings = &self.timings;
        Config {
            cluster_name: self.identity.cluster.to_string(),
            heartbeat_interval: millis(timings.heartbeat),
            election_timeout_min: millis(timings.election_min),
            election_timeout_max: millis(timings.election_max),
            quorum_loss_probe_interval: Some(millis(timings.quorum_loss_probe)),
            enable_pre_vote: Some(true),
            // Enabled later, once the startup vote delay has passed and the log lists this node as
            // a member.
            enable_elect: false,
            // `RaftTicker` sends them.
            enable_heartbeat: false,
            // By default, a restarted leader resumes leading in its old term. But it has forgotten
            // what was committed, and may have lost entries that it replicated before syncing them
            // locally. It would return stale read indexes, and reuse the same log ids for different
            // entries.
            enable_leader_restore: Some(false),
            max_payload_entries: MESSAGE_ENTRIES_MAX,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_INTERVAL_ENTRIES),
            // The log is the only store of transactions. Only log retention decides what is purged,
            // never a snapshot.
            max_in_snapshot_log_to_keep: u64::MAX,
            ..Config::default()
        }
        .validate()
    }
}
