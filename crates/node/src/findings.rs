//! What the parts of a node found last, for the status and for each other.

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

/// Snapshot of role control, for the status and for the parts that watch the server.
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

/// What is known of the server's data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Health {
    pub(crate) executed: GtidSet,
    pub(crate) version: String,
    pub(crate) uuid: Option<Uuid>,
    /// It answers, and as a replica it replicates.
    pub(crate) fit: bool,
    /// The applier keeps failing on an accepted transaction.
    pub(crate) is_blocked: bool,
    pub(crate) message: String,
}

/// Latest findings of the parts, for the status and for each other. Each has one part that writes it.
pub(crate) struct Latest {
    pub(crate) control: watch::Sender<Control>,
    pub(crate) health: watch::Sender<Health>,
    /// Whether the watchdog has seen no sign of life from mysqld for a while.
    pub(crate) unresponsive: watch::Sender<bool>,
    /// The status message, if the secrets file does not match the cluster's passwords.
    pub(crate) outdated_secrets: watch::Sender<Option<String>>,
    pub(crate) status_refresh: StatusRefresh,
    /// What the server executed and its disk has.
    pub(crate) durable: watch::Sender<GtidSet>,
    /// Progress of the running job, shown in the status.
    pub(crate) doing: watch::Sender<String>,
    pub(crate) kept_cuts: watch::Sender<Vec<KeptCut>>,
    pub(crate) log: watch::Sender<LogState>,
    pub(crate) retention: watch::Sender<Retention>,
    /// Tables in which this node's server differs from the primary's.
    pub(crate) differs: watch::Sender<BTreeSet<String>>,
    /// The table that this node changes as the primary.
    pub(crate) table_change: watch::Sender<Option<TableChange>>,
    /// Only a primary whose clients do not write has one.
    pub(crate) following: watch::Sender<Option<FollowingView>>,
    pub(crate) backlog: watch::Sender<OwnBacklog>,
    /// What may differ between servers, and must be compared.
    pub(crate) due: watch::Sender<Due>,
    /// One writer at a time of the files that keep some of this.
    pub(crate) files: Mutex<()>,
    /// The settings that the applier needs before the feed goes on.
    pub(crate) turn: watch::Sender<Option<Turn>>,
    /// Settings of the cluster's servers, for the other nodes.
    pub(crate) settings: watch::Sender<Arc<SharedSettings>>,
    /// Those of the primary over time, for backups and archives.
    pub(crate) settings_history: watch::Sender<Arc<SettingsHistory>>,
}

/// Wakes nobody for a value that is there already.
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
