//! The latest state that features have published for the status and for each other. The core cannot see it.

pub(crate) mod backlog;
pub(crate) mod connected_proxies;
mod queued_changes;
pub(crate) mod reported_state;
pub(crate) mod unchecked_tables;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_types::{DiscardedTransactions, Epoch, FollowStatus, NodeId, SchemaChangeProgress};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use self::backlog::LocalApplyBacklog;
use self::connected_proxies::ConnectedProxies;
use self::queued_changes::QueuedSchemaChanges;
use self::reported_state::{PeerStates, ReportedState};
use self::unchecked_tables::UncheckedTables;
use crate::core::context::NodeContext;

pub(crate) enum SharingRequest {
    Share,
    /// Stop sharing, unless the setting no longer has this value. A newer value must still reach the replicas.
    UnshareIf(String),
}

#[derive(Default)]
pub(crate) struct FeatureState {
    /// The settings that the primary is to share, or to stop sharing, at its next check.
    pub(crate) sharing_requests: watch::Sender<BTreeMap<String, SharingRequest>>,
    /// Signals that an administrator wants the process to restart.
    pub(crate) restart_requested: Arc<Notify>,
    /// Has a receiver for each restart of this node that is being decided or carried out.
    pub(crate) restart_claims: watch::Sender<()>,
    /// Signals that the timeline has a new event.
    pub(crate) history_changed: Notify,
    /// The status message, if this node's ports cannot reach the primary.
    pub(crate) unreachable_gate: watch::Sender<Option<String>>,
    /// The configuration of the running server, for the other nodes to compare theirs with.
    pub(crate) configuration: watch::Sender<Option<quorate_mysqld::ServerConfiguration>>,
    /// How this node's configuration differs from the primary's, or from that after a restart.
    pub(crate) configuration_differences: watch::Sender<Vec<String>>,
    pub(crate) discarded_transactions: watch::Sender<Vec<DiscardedTransactions>>,
    /// The online schema change that this node runs as the primary.
    pub(crate) schema_change: watch::Sender<Option<SchemaChangeProgress>>,
    pub(crate) queued_changes: QueuedSchemaChanges,
    /// The state of `quorate follow`. `Some` only on a primary that does not accept client writes.
    pub(crate) following: watch::Sender<Option<FollowStatus>>,
    pub(crate) backlog: watch::Sender<LocalApplyBacklog>,
    /// When the check of suspect tables began, and the table that it has reached. It is dropped with the check.
    pub(crate) suspect_check: watch::Sender<Weak<(Instant, String)>>,
    /// The tables that the background check could not compare completely.
    pub(crate) unchecked_tables: watch::Sender<UncheckedTables>,
    /// The state in the peers' current status reports. It is never older than the cluster view.
    pub(crate) peer_states: watch::Sender<PeerStates>,
    pub(crate) proxies: ConnectedProxies,
    /// The epoch in which an operator wants this node to remain the primary, whatever the priorities.
    pub(crate) held_epoch: watch::Sender<Option<Epoch>>,
}

impl FeatureState {
    pub(crate) fn of(context: &NodeContext) -> &Self {
        let state = context.features.downcast_ref();
        state.expect("a node's context is created with its feature state")
    }

    /// Returns the progress of a check of suspect tables, if that has lasted long enough for an operator to wonder.
    pub(crate) fn suspect_check_message(&self) -> Option<String> {
        const DELAY: Duration = Duration::from_secs(5);
        let (started, progress) = &*self.suspect_check.borrow().upgrade()?;
        (started.elapsed() >= DELAY).then(|| progress.clone())
    }

    pub(crate) fn peer_state(&self, node: NodeId) -> Option<Arc<ReportedState>> {
        self.peer_states.borrow().get(&node).cloned()
    }
}
