//! The latest state that each component of a node has published.
//!
//! Components do not call each other to learn, for example, the health of mysqld or the progress of
//! a job. The owner of a value publishes it on a watch channel here, and the status output and
//! other components read it.

pub(crate) mod backlog;
pub(crate) mod due;
pub(crate) mod status_refresh;
pub(crate) mod turns;
pub(crate) mod views;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use quorate_mysqld::{SettingsHistory, SharedSettings};
use quorate_role::{Machine, Phase};
use quorate_types::{
    FollowingView, GtidSet, KeptCut, LogState, Retention, Role, TableChange, Uuid,
};
use tokio::sync::watch;

use self::backlog::OwnBacklog;
use self::due::Due;
use self::status_refresh::StatusRefresh;
use self::turns::Turn;

/// A snapshot of the role state machine, for the status and for the tasks that monitor mysqld.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Control {
    pub(crate) phase: Phase,
    pub(crate) role_without_lease: Role,
    pub(crate) role_with_lease: Role,
    pub(crate) message: String,
    pub(crate) stopped: bool,
}

impl Control {
    pub(crate) fn of(machine: &Machine, stopped: bool) -> Self {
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
pub(crate) struct Health {
    pub(crate) executed: GtidSet,
    pub(crate) version: String,
    pub(crate) uuid: Option<Uuid>,
    /// Whether mysqld responds and, if it is a replica, is replicating.
    pub(crate) fit: bool,
    /// The applier keeps failing on an accepted transaction.
    pub(crate) is_blocked: bool,
    pub(crate) message: String,
}

/// The latest values that the node's components have published for the status and for each other.
/// Each value is written by one component.
pub(crate) struct Latest {
    pub(crate) control: watch::Sender<Control>,
    pub(crate) health: watch::Sender<Health>,
    /// Whether the watchdog has seen no sign of life from mysqld for a while.
    pub(crate) unresponsive: watch::Sender<bool>,
    /// The status message, if the secrets file does not match the cluster's passwords.
    pub(crate) outdated_secrets: watch::Sender<Option<String>>,
    pub(crate) status_refresh: StatusRefresh,
    /// The transactions that mysqld has executed and synced to disk.
    pub(crate) durable: watch::Sender<GtidSet>,
    /// Progress of the running job, shown in the status.
    pub(crate) doing: watch::Sender<String>,
    pub(crate) kept_cuts: watch::Sender<Vec<KeptCut>>,
    pub(crate) log: watch::Sender<LogState>,
    pub(crate) retention: watch::Sender<Retention>,
    /// The tables whose rows on this node's server differ from those on the primary.
    pub(crate) differs: watch::Sender<BTreeSet<String>>,
    /// The online schema change that this node runs as the primary.
    pub(crate) table_change: watch::Sender<Option<TableChange>>,
    /// The state of `quorate follow`. `Some` only on a primary that does not accept client writes.
    pub(crate) following: watch::Sender<Option<FollowingView>>,
    pub(crate) backlog: watch::Sender<OwnBacklog>,
    /// The tables that may differ between servers and still need a consistency check.
    pub(crate) due: watch::Sender<Due>,
    /// Serializes writes to the files that persist some of these values.
    pub(crate) files: Mutex<()>,
    /// The pending applier barrier: the settings that the applier needs before the feed continues.
    pub(crate) turn: watch::Sender<Option<Turn>>,
    /// The MySQL settings that all servers of the cluster share, as reported to other nodes.
    pub(crate) settings: watch::Sender<Arc<SharedSettings>>,
    /// The history of the primary's MySQL settings, for backups and archives.
    pub(crate) settings_history: watch::Sender<Arc<SettingsHistory>>,
}

/// Stores `value`, and notifies the receivers only if it differs from the current value.
pub(crate) fn set_if_changed<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|known| {
        let changed = *known != value;
        *known = value;
        changed
    });
}

impl Latest {
    pub(crate) fn new(control: Control) -> Self {
        Self {
            control: watch::Sender::new(control),
            health: watch::Sender::default(),
            unresponsive: watch::Sender::default(),
            outdated_secrets: watch::Sender::default(),
            status_refresh: StatusRefresh::default(),
            durable: watch::Sender::default(),
            doing: watch::Sender::default(),
            kept_cuts: watch::Sender::default(),
            log: watch::Sender::default(),
            retention: watch::Sender::default(),
            differs: watch::Sender::default(),
            table_change: watch::Sender::default(),
            following: watch::Sender::default(),
            backlog: watch::Sender::default(),
            due: watch::Sender::default(),
            files: Mutex::default(),
            turn: watch::Sender::default(),
            settings: watch::Sender::default(),
            settings_history: watch::Sender::default(),
        }
    }
}
