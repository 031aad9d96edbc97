//! The configuration, handles and state that all components of a node share.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_consensus::{AppliedState, Consensus, RaftView};
use quorate_mysqld::{Marker, replace_file};
use quorate_net::Tls;
use quorate_proxy::{Reception, RoleWatch, Throttle};
use quorate_replication::{AckDelay, CaptureOptions};
use quorate_role::{Input, Phase};
use quorate_types::{ClusterId, ClusterView, GtidSet, Members, NodeId, SplitMix64};
use serde::Serialize;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::clock::Clock;
use crate::config::{Config, Secrets};
use crate::findings::Latest;
use crate::history::memory::Memory;
use crate::history::recent::Recent;
use crate::identity::Identity;
use crate::lock::lock;
use crate::metrics::Metrics;
use crate::peers::addresses::AddressBook;
use crate::peers::clients::PeerClients;
use crate::peers::participation::Participation;
use crate::roles::Roles;

/// The configuration, handles and state of a running node. Every component holds an `Arc` of it.
pub(crate) struct Context {
    pub(crate) config: Arc<Config>,
    pub(crate) secrets: Secrets,
    pub(crate) tls: Option<Tls>,
    pub(crate) reception: Reception,
    pub(crate) identity: Identity,
    pub(crate) cluster: ClusterId,
    /// The MySQL version of this node's mysqld.
    pub(crate) server_version: String,
    pub(crate) clock: Clock,
    pub(crate) random: SplitMix64,
    /// The runtime for Raft, requests from Raft peers, and capture. Sharing one runtime means that
    /// a commit wakes no other thread between capture and Raft.
    pub(crate) raft_runtime: Handle,
    pub(crate) capture: CaptureOptions,
    /// The file on mysqld's disk that the disk probe rewrites periodically. `None` disables the
    /// probe.
    pub(crate) disk_probe: Option<PathBuf>,
    /// The machine's host name, for display only.
    pub(crate) host_name: String,

    pub(crate) consensus: Consensus,
    pub(crate) book: Arc<AddressBook>,
    pub(crate) clients: PeerClients,
    pub(crate) participation: Participation,
    pub(crate) roles: Roles,
    /// The input channel of role control, the state machine that decides the role of mysqld.
    pub(crate) inputs: mpsc::Sender<Input>,
    pub(crate) ack_delay: AckDelay,
    pub(crate) throttle: Throttle,

    pub(crate) latest: Latest,
    pub(crate) recent: Arc<Recent>,
    pub(crate) memory: Arc<Memory>,
    pub(crate) metrics: Metrics,
}

impl Context {
    pub(crate) fn node(&self) -> NodeId {
        self.config.node
    }

    pub(crate) fn applied_state(&self) -> Arc<AppliedState> {
        self.consensus.applied_state().borrow().clone()
    }

    pub(crate) fn accepted(&self) -> Arc<GtidSet> {
        self.consensus.applied_state().borrow().accepted.clone()
    }

    pub(crate) fn members(&self) -> Arc<Members> {
        self.consensus.applied_state().borrow().members.clone()
    }

    pub(crate) fn raft_view(&self) -> Arc<RaftView> {
        self.consensus.view().borrow().clone()
    }

    pub(crate) fn phase(&self) -> Phase {
        self.latest.control.borrow().phase.clone()
    }

    pub(crate) fn cluster_view(&self) -> Arc<ClusterView> {
        self.roles.view().borrow().clone()
    }

    /// Returns the marker for a new data directory that this process takes ownership of.
    pub(crate) fn new_marker(&self) -> Marker {
        Marker {
            cluster: self.cluster,
            node: self.node(),
            incarnation: self.identity.incarnation,
            start_counter: self.identity.start_counter,
            last_epoch: None,
            executed: None,
            owed: GtidSet::new(),
        }
    }

    /// Writes a value of the shared state as JSON to `file` in the node's directory. The value is
    /// read under a lock, so the last writer always stores the newest value.
    pub(crate) fn keep<T: Serialize>(
        &self,
        file: &str,
        what: &str,
        newest: impl FnOnce(&Latest) -> T,
    ) {
        let _turn = lock(&self.latest.files);
        let text = serde_json::to_vec_pretty(&newest(&self.latest)).expect("the state is serializable as JSON");
        let written = replace_file(&self.config.dir, file, &format!("{file}.new"), &text);
        if let Err(error) = written {
            tracing::warn!(%error, file, content = what, "failed to write state file");
        }
    }

    /// Sends an input to role control. The input is dropped only if the node has stopped.
    pub(crate) async fn tell_control(&self, input: Input) {
        let _ = self.inputs.send(input).await;
    }
}
