//! The dependencies that a caller passes to a node, which differ between production and the
//! simulation.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_consensus::LogWriterExecutionMode;
use quorate_mysqld::{Host, MysqldSettings};
use quorate_net::Net;
use quorate_replication::CaptureOptions;
use quorate_storage::LogDisk;

use crate::core::runtimes::NodeRuntimes;

/// Callback that opens the storage of the Raft log.
pub type LogOpener<D> = Box<dyn FnOnce() -> Result<D, quorate_storage::Error> + Send>;

/// The dependencies of a node that differ between production and the simulation. All other code is
/// the same in both.
pub struct NodeDependencies<N: Net, H: Host, D: LogDisk> {
    pub net: N,
    pub host: H,
    pub open_log: LogOpener<D>,
    /// Whether the Raft log is written by a dedicated thread or inline.
    pub exec: LogWriterExecutionMode,
    pub runtimes: NodeRuntimes,
    /// The seed for this node's random values, such as ids and login scrambles. It comes from the
    /// operating system or from the simulation's seed.
    pub seed: u64,
    /// The settings with which mysqld is started.
    pub settings: MysqldSettings,
    /// The MySQL version that the feed reports to its clients, which is the version of the
    /// cluster's servers.
    pub server_version: String,
    /// Returns the wall-clock time in milliseconds since the Unix epoch, for timestamps and
    /// housekeeping. Leases and elections do not depend on it.
    pub wall_clock: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// A file on mysqld's disk that the node writes periodically to detect a hung disk.
    pub disk_probe: Option<PathBuf>,
    /// The directory of the MySQL installation, if Quorate downloaded it. New nodes copy it.
    pub downloaded_mysql: Option<PathBuf>,
    /// The file that stores the last day of history for the dashboard. Without it, the history is
    /// lost when the process exits.
    pub history: Option<PathBuf>,
    /// The machine's host name, for display. May be empty.
    pub host_name: String,
    /// Maximum number of client connections on the application ports and the gate. Each needs two
    /// file descriptors, and the process also needs some for the Raft log and for its peers.
    pub sessions_max: usize,
    /// Size limits for the Raft proposals that carry captured transactions. Production uses the
    /// defaults.
    pub capture: CaptureOptions,
}
