//! The latest state that each component of a node has published.
//!
//! Components do not call each other to learn, for example, the health of mysqld or the progress of
//! a job. The owner of a value publishes it on a watch channel here, and the status output and
//! other components read it.

pub(crate) mod account_changes;
pub(crate) mod applier_barrier;
pub(crate) mod data_disk;
pub(crate) mod data_marks;
pub(crate) mod feed_pause;
pub(crate) mod pending_checks;
pub(crate) mod proxy_holds;
pub(crate) mod status_refresh;
pub(crate) mod stored_programs;
pub(crate) mod unlogged_writes;
pub(crate) mod views;
pub(crate) mod warnings;

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_mysqld::{EventRecord, ExitCause, ServerStalledError, SettingsHistory, SharedSettings};
use quorate_role::{MysqldLifecycleState, ReplicationRoleStateMachine};
use quorate_types::{GtidSet, LogRetention, RaftLogStats, Role, ServiceHealth, Uuid};
use tokio::sync::{Notify, watch};

use self::applier_barrier::ApplierSettings;
use self::data_disk::DataDiskState;
use self::data_marks::DataMarkStore;
use self::feed_pause::FeedPauses;
use self::pending_checks::PendingConsistencyChecks;
use self::proxy_holds::ProxyHolds;
use self::status_refresh::StatusRefreshSignal;
use self::unlogged_writes::UnloggedWriteReport;
use self::warnings::RaisedWarnings;

/// A snapshot of the role state machine, for the status and for the tasks that monitor mysqld.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeRoleStatus {
    pub(crate) phase: MysqldLifecycleState,
    pub(crate) role_without_lease: Role,
    pub(crate) role_with_lease: Role,
    pub(crate) message: String,
    pub(crate) stopped: bool,
}

impl NodeRoleStatus {
    pub(crate) fn from_machine(machine: &ReplicationRoleStateMachine, stopped: bool) -> Self {
        Self {
            phase: machine.phase().clone(),
            role_without_lease: machine.role(false),
            role_with_lease: machine.role(true),
            message: machine.message().to_owned(),
            stopped,
        }
    }
}

/// The result of the latest health check of this node's mysqld.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServerHealth {
    pub(crate) executed: GtidSet,
    pub(crate) version: String,
    pub(crate) uuid: Option<Uuid>,
    /// Whether mysqld responds and, if it is a replica, is replicating.
    pub(crate) is_healthy: bool,
    /// The applier keeps failing on an accepted transaction.
    pub(crate) is_blocked: bool,
    /// The applier has failed on a transaction that the server has not executed since.
    pub(crate) has_failed_transaction: bool,
    pub(crate) message: String,
}

/// The latest values that the node's components have published for the status and for each other.
///
/// Features can only read `control`, `health` and `durable`, on which promotions and purges rely. Values that the core
/// does not use belong in `feature_state.rs`.
pub(crate) struct NodeStatusChannels {
    pub(super) control: watch::Sender<NodeRoleStatus>,
    pub(super) health: watch::Sender<ServerHealth>,
    /// Whether the watchdog has seen no sign of life from mysqld for a while.
    pub(crate) unresponsive: watch::Sender<bool>,
    /// When and why mysqld has last exited.
    pub(crate) last_exit: watch::Sender<Option<(tokio::time::Instant, ExitCause)>>,
    /// The reason why mysqld refuses or blocks the logins of all clients.
    pub(crate) refused_logins: watch::Sender<Option<String>>,
    /// The status message, if a lock has blocked the primary's commits for a long time.
    pub(crate) commit_lock: watch::Sender<Option<String>>,
    pub(crate) warnings: RaisedWarnings,
    pub(crate) data_disk: DataDiskState,
    pub(crate) proxy_holds: ProxyHolds,
    pub(crate) service: watch::Sender<ServiceHealth>,
    /// The status message, if the secrets file does not match the cluster's passwords.
    pub(crate) outdated_secrets: watch::Sender<Option<String>>,
    /// When the node's last restart of the applier for new settings ended, or will have ended.
    pub(crate) applier_restarted_at: watch::Sender<Option<tokio::time::Instant>>,
    pub(crate) event_record: watch::Sender<Option<EventRecord>>,
    /// The record that a restore or an initial copy has left in the data directory.
    pub(super) initial_event_record: watch::Sender<Option<EventRecord>>,
    /// The last epoch in which this node's server has taken over the scheduled events.
    pub(crate) events_epoch: watch::Sender<Option<quorate_types::Epoch>>,
    pub(crate) unlogged_writes: watch::Sender<UnloggedWriteReport>,
    /// Makes the check for such writes run now.
    pub(crate) unlogged_check_requested: Notify,
    pub(crate) status_refresh: StatusRefreshSignal,
    /// The transactions that mysqld has executed and synced to disk.
    pub(super) durable: watch::Sender<GtidSet>,
    /// Progress of the running job, shown in the status.
    pub(crate) job_progress: watch::Sender<String>,
    pub(crate) log: watch::Sender<RaftLogStats>,
    pub(crate) retention: watch::Sender<LogRetention>,
    /// The status message, if this node's last clone has failed.
    pub(crate) clone_warning: watch::Sender<Option<String>>,
    /// Set if mysqld was killed during its shutdown.
    pub(crate) stalled_shutdown: watch::Sender<Option<ServerStalledError>>,
    /// The pauses of the feed for this node's server, which consistency checks request.
    pub(crate) feed_pauses: FeedPauses,
    /// The tables that may differ between servers and still need a consistency check. Several components write this.
    pub(crate) pending_checks: watch::Sender<PendingConsistencyChecks>,
    /// The known differences between this node's server and the primary.
    pub(crate) data_marks: DataMarkStore,
    /// Serializes writes to the files that persist some of these values.
    pub(crate) state_file_lock: Mutex<()>,
    pub(crate) applier_settings: watch::Sender<ApplierSettings>,
    /// The MySQL settings that all servers of the cluster share, as reported to other nodes.
    pub(crate) settings: watch::Sender<Arc<SharedSettings>>,
    /// The history of the primary's MySQL settings, for backups and archives.
    pub(crate) settings_history: watch::Sender<Arc<SettingsHistory>>,
}

/// Stores `value`, and notifies the receivers only if it differs from the current value.
pub(crate) fn set_if_changed<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|current| {
        let changed = *current != value;
        *current = value;
        changed
    });
}

impl NodeStatusChannels {
    pub(crate) fn new(control: NodeRoleStatus) -> Self {
        Self {
            control: watch::Sender::new(control),
            health: watch::Sender::default(),
            unresponsive: watch::Sender::default(),
            last_exit: watch::Sender::default(),
            refused_logins: watch::Sender::default(),
            commit_lock: watch::Sender::default(),
            warnings: RaisedWarnings::default(),
            data_disk: DataDiskState::default(),
            proxy_holds: ProxyHolds::default(),
            service: watch::Sender::default(),
            outdated_secrets: watch::Sender::default(),
            applier_restarted_at: watch::Sender::default(),
            event_record: watch::Sender::default(),
            initial_event_record: watch::Sender::default(),
            events_epoch: watch::Sender::default(),
            unlogged_writes: watch::Sender::default(),
            unlogged_check_requested: Notify::new(),
            status_refresh: StatusRefreshSignal::default(),
            durable: watch::Sender::default(),
            job_progress: watch::Sender::default(),
            log: watch::Sender::default(),
            retention: watch::Sender::default(),
            clone_warning: watch::Sender::default(),
            stalled_shutdown: watch::Sender::default(),
            feed_pauses: FeedPauses::default(),
            pending_checks: watch::Sender::default(),
            data_marks: DataMarkStore::default(),
            state_file_lock: Mutex::default(),
            applier_settings: watch::Sender::default(),
            settings: watch::Sender::default(),
            settings_history: watch::Sender::default(),
        }
    }

    pub(crate) fn control(&self) -> watch::Receiver<NodeRoleStatus> {
        self.control.subscribe()
    }

    pub(crate) fn health(&self) -> watch::Ref<'_, ServerHealth> {
        self.health.borrow()
    }

    pub(crate) fn durable(&self) -> watch::Ref<'_, GtidSet> {
        self.durable.borrow()
    }
}
