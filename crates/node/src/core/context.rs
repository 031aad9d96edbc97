//! The configuration, handles and state that all components of a node share.

use std::any::Any;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_config::{Config, Secrets};
use quorate_consensus::{AppliedState, Consensus, RaftNodeStatus};
use quorate_mysqld::{DatadirMarker, replace_file};
use quorate_net::ClusterTls;
use quorate_proxy::{ClusterWatch, FrontendConfig};
use quorate_replication::{CaptureOptions, SemiSyncAckDelay};
use quorate_role::{MysqldLifecycleState, RoleInput};
use quorate_types::{
    ClusterId, ClusterView, Epoch, GtidSet, Members, NodeId, Placement, SplitMix64,
};
use serde::Serialize;
use tokio::sync::mpsc;

use crate::clock::Clock;
use crate::connection_counter::ConnectionUsage;
use crate::core::handles::{RaftReader, RoleRequests, SealedHandles};
use crate::core::identity::RaftDirIdentity;
use crate::core::peers::addresses::AddressBook;
use crate::core::peers::clients::PeerClients;
use crate::core::peers::participation::LocalMembershipFlags;
use crate::core::runtimes::NodeRuntimes;
use crate::core::serving_state::ClientAdmissionState;
use crate::core::shared_state::NodeStatusChannels;
use crate::core::shared_state::warnings::WarningKind;
use crate::history::facts::BackupTimeAndVersionStore;
use crate::history::recent::EventRecorder;
use crate::metrics::NodeMetrics;

/// The configuration, handles and state of a running node. Every component holds an `Arc` of it.
pub(crate) struct NodeContext {
    pub(crate) config: Arc<Config>,
    pub(crate) secrets: Secrets,
    pub(crate) tls: Option<ClusterTls>,
    pub(crate) frontend: FrontendConfig,
    pub(crate) identity: RaftDirIdentity,
    pub(crate) cluster: ClusterId,
    /// The MySQL version of this node's mysqld.
    pub(crate) server_version: String,
    pub(crate) clock: Clock,
    pub(crate) random: SplitMix64,
    pub(crate) runtimes: NodeRuntimes,
    pub(crate) capture: CaptureOptions,
    /// The file on mysqld's disk that the disk probe rewrites periodically. `None` disables the
    /// probe.
    pub(crate) disk_probe: Option<PathBuf>,
    /// The client connections on the application ports and the gate.
    pub(crate) port_sessions: ConnectionUsage,
    pub(crate) downloaded_mysql: Option<PathBuf>,
    /// The machine's host name, for display only.
    pub(crate) host_name: String,

    pub(crate) handles: SealedHandles,
    pub(crate) raft: RaftReader,
    pub(crate) role_requests: RoleRequests,
    pub(crate) address_book: Arc<AddressBook>,
    pub(crate) clients: PeerClients,
    pub(crate) participation: LocalMembershipFlags,
    pub(crate) serving: ClientAdmissionState,

    pub(crate) shared: NodeStatusChannels,
    /// The features' state, whose type the core may not name.
    pub(crate) features: Box<dyn Any + Send + Sync>,
    pub(crate) recent: Arc<EventRecorder>,
    pub(crate) facts: Arc<BackupTimeAndVersionStore>,
    pub(crate) metrics: NodeMetrics,
}

impl NodeContext {
    pub(crate) fn node(&self) -> NodeId {
        self.config.node
    }

    /// Returns whether this node applies the host part of accounts to the addresses of clients.
    pub(crate) fn enforces_hosts(&self) -> bool {
        self.config.applications.enforces_hosts()
    }

    pub(crate) fn applied_state(&self) -> Arc<AppliedState> {
        self.raft.applied_state().borrow().clone()
    }

    pub(crate) fn accepted(&self) -> Arc<GtidSet> {
        self.raft.applied_state().borrow().accepted.clone()
    }

    pub(crate) fn members(&self) -> Arc<Members> {
        self.raft.applied_state().borrow().members.clone()
    }

    /// Returns this node's placement according to the Raft log.
    pub(crate) fn placement(&self) -> Placement {
        let own = self.members().get(&self.node()).map(|own| own.placement);
        own.unwrap_or_default()
    }

    pub(crate) fn raft_view(&self) -> Arc<RaftNodeStatus> {
        self.raft.view().borrow().clone()
    }

    /// Returns the current epoch, if this node is still the Raft leader that began it.
    pub(crate) fn led_epoch(&self) -> Option<Epoch> {
        let (view, epoch) = (self.raft_view(), self.applied_state().epoch);
        epoch.filter(|epoch| view.is_leader && view.leader == Some(epoch.0.leader))
    }

    pub(crate) fn phase(&self) -> MysqldLifecycleState {
        self.shared.control.borrow().phase.clone()
    }

    pub(crate) fn cluster_view(&self) -> Arc<ClusterView> {
        self.serving.view().borrow().clone()
    }

    /// Returns the marker for a new data directory that this process takes ownership of.
    pub(crate) fn new_marker(&self) -> DatadirMarker {
        DatadirMarker {
            cluster: self.cluster,
            node: self.node(),
            incarnation: self.identity.incarnation,
            start_counter: self.identity.start_counter,
            last_epoch: None,
            executed: None,
            missing_own_gtids: GtidSet::new(),
        }
    }

    /// Writes a value of the shared state as JSON to `file` in the node's directory. The value is
    /// read under a lock, so the last writer always stores the newest value.
    pub(crate) fn persist_state<T: Serialize>(
        &self,
        file: &'static str,
        description: &str,
        read_latest: impl FnOnce(&NodeStatusChannels) -> T,
    ) {
        let _write_guard = quorate_mysqld::wait_for_disk(|| self.shared.state_file_lock.lock());
        // The status reports a failure, and the next change writes the file again.
        let _ = self.write_state_file(file, description, &read_latest(&self.shared));
    }

    /// Replaces `file` in the node's directory with `value` as JSON, and reports a failure in the status.
    pub(super) fn write_state_file<T: Serialize>(
        &self,
        file: &'static str,
        description: &str,
        value: &T,
    ) -> std::io::Result<()> {
        let json = serde_json::to_vec_pretty(value).expect("the state is serializable as JSON");
        let written = replace_file(&self.config.dir, file, &format!("{file}.new"), &json);
        let text = written
            .as_ref()
            .err()
            .map(|error| format!("failed to write {file}: {error}"));
        self.shared
            .warnings
            .set_about(WarningKind::StateNotSaved, file, text);
        written.inspect_err(|error| {
            tracing::warn!(%error, file, content = description, "failed to write state file");
        })
    }

    /// Returns the marks of this node's server as the other nodes see them.
    pub(crate) fn reported_marks(&self) -> quorate_wire::v1::DataMarks {
        let epoch = self.applied_state().epoch;
        self.shared.data_marks.get().report(epoch)
    }

    /// Publishes that this primary has taken over the scheduled events, or else the `error`.
    pub(super) fn report_events_enabled(&self, epoch: Epoch, error: Option<String>) {
        match &error {
            None => drop(self.shared.events_epoch.send_replace(Some(epoch))),
            Some(error) => tracing::warn!(error, "failed to enable scheduled events"),
        }
        let text = error.map(|error| format!("failed to enable scheduled events: {error}"));
        self.shared
            .warnings
            .set_about(WarningKind::TakeoverIncomplete, "events", text);
    }

    pub(super) fn consensus(&self) -> &Consensus {
        &self.handles.0.consensus
    }

    pub(super) fn control_inputs(&self) -> &mpsc::Sender<RoleInput> {
        &self.handles.0.control_inputs
    }

    pub(super) fn ack_delay(&self) -> &SemiSyncAckDelay {
        &self.handles.0.ack_delay
    }

    /// Sends an input to role control. The input is dropped only if the node has stopped.
    pub(super) async fn notify_control(&self, input: RoleInput) {
        let _ = self.control_inputs().send(input).await;
    }
}
