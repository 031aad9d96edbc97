//! What the parts of a node share.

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

/// A node of a cluster. Each part keeps it, and starts itself with it.
pub(crate) struct Context {
    pub(crate) config: Arc<Config>,
    pub(crate) secrets: Secrets,
    pub(crate) tls: Option<Tls>,
    pub(crate) reception: Reception,
    pub(crate) identity: Identity,
    pub(crate) cluster: ClusterId,
    /// The node's mysqld has this version.
    pub(crate) server_version: String,
    pub(crate) clock: Clock,
    pub(crate) random: SplitMix64,
    /// Where Raft, its peers' requests and capture run: a commit then wakes no other thread on its way
    /// to Raft and back.
    pub(crate) raft_runtime: Handle,
    pub(crate) capture: CaptureOptions,
    /// A file on the server's disk that is written again and again, if the host has one.
    pub(crate) disk_probe: Option<PathBuf>,
    /// Name of the machine, for people.
    pub(crate) host_name: String,

    pub(crate) consensus: Consensus,
    pub(crate) book: Arc<AddressBook>,
    pub(crate) clients: PeerClients,
    pub(crate) participation: Participation,
    pub(crate) roles: Roles,
    /// They go to role control.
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

    /// The marker of a data folder that this node takes as its own in this start.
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

    /// Writes a finding to a file of this node's folder. Whoever comes last writes the newest one.
    pub(crate) fn keep<T: Serialize>(
        &self,
        file: &str,
        what: &str,
        newest: impl FnOnce(&Latest) -> T,
    ) {
        let _turn = lock(&self.latest.files);
        let text = serde_json::to_vec_pretty(&newest(&self.latest)).expect("text has no surprises");
        let written = replace_file(&self.config.dir, file, &format!("{file}.new"), &text);
        if let Err(error) = written {
            tracing::warn!(%error, "{what} cannot be kept in {file}");
        }
    }

    /// Tells role control, which listens until the node has stopped.
    pub(crate) async fn tell_control(&self, input: Input) {
        let _ = self.inputs.send(input).await;
    }
}
