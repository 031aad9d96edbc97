//! [`Consensus`], the handle through which the rest of a node uses Raft.
//!
//! This module starts openraft with its log store, state machine and network, and offers proposals,
//! read barriers and leadership transfer. Its submodules add membership changes and log retention.

mod members;
mod retention;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::BoxFuture;
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::RaftError;
use quorate_net::Net;
use quorate_storage::LogDisk;
use quorate_types::{BarrierError, Command, LeaderId, LogId, LogIndex, NodeId, ProposalFate, Rule};
use quorate_wire::v1::raft_server::RaftServer;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use crate::accepted::AcceptedIndex;
use crate::accepted_log::AcceptedLog;
use crate::candidacy::Candidacy;
use crate::config::{ConsensusConfig, Timings};
use crate::elections::Elections;
use crate::error::{ChangeError, StartError};
use crate::fatal::FatalError;
use crate::folder::Folder;
use crate::folder_state::FolderState;
use crate::lease::Lease;
use crate::log::{LogReader, LogStore, Writer};
use crate::machine::{AppliedState, Machine, Published, Raft};
use crate::metrics::Metrics;
use crate::observer;
use crate::panics::fatal_in_tasks;
use crate::peer::{
    Dialer, Line, MESSAGE_BYTES_MAX, Memory, Network, Patience, Peers, ReadIndexAnswer, Service,
};
use crate::propose::answer;
use crate::runtime::CALL_MAX;
use crate::types::{EncodedCommand, raft_leader_id};
use crate::view::RaftView;

pub use retention::DiskUse;

type FolderWatch = Arc<watch::Sender<FolderState>>;

/// The gRPC service for Raft messages from peers. The node serves it on the same listener as its
/// other gRPC services.
pub type RaftService = RaftServer<Service>;

/// Handle to one node's Raft instance. Clones share the same instance.
#[derive(Clone)]
pub struct Consensus {
    inner: Arc<Inner>,
}

struct Inner {
    raft: Raft,
    candidacy: Candidacy,
    timings: Timings,
    lease: Arc<Lease>,
    network: Network,
    log: LogReader,
    writer: Writer,
    published: Published,
    accepted: AcceptedLog,
    view: watch::Receiver<Arc<RaftView>>,
    folder: FolderWatch,
    fatal: watch::Receiver<Option<FatalError>>,
    to_fatal: watch::Sender<Option<FatalError>>,
    metrics: Metrics,
    /// Whether the node is allowed to campaign once its startup vote delay has passed.
    elect: Arc<watch::Sender<bool>>,
    sits_out_until: Option<Instant>,
    /// Set once a shutdown was requested, so that openraft's exit is not reported as fatal.
    stopping: Arc<AtomicBool>,
}

impl Consensus {
    /// Starts a node's Raft instance with its log on `disk`. The caller must serve the returned
    /// gRPC service, or peers cannot reach the node.
    ///
    /// # Errors
    /// Fails if the disk cannot be read or the configuration is invalid.
    pub async fn start<D: LogDisk, N: Net>(
        config: ConsensusConfig,
        net: N,
        mut disk: D,
    ) -> Result<(Self, RaftService), StartError> {
        let raft_config = config
            .raft()
            .map_err(|error| StartError::Config(Box::new(error)))?;
        let memory = Memory::open(&mut disk, &config.identity);
        let memory = memory.map_err(|error| StartError::Log(std::io::Error::other(error)))?;
        let folder = memory.state();
        let index = AcceptedIndex::default();
        let indexed = index.clone();
        let on_indexed = Box::new(move |last| indexed.on_indexed(last));
        let store = LogStore::open(disk, config.exec, on_indexed, config.metrics.clone())
            .map_err(StartError::Log)?;
        let machine = Machine::open(store.reader(), store.writer(), index.clone())
            .map_err(StartError::Log)?;
        let network = network(&config, net, &store, memory);
        let folder = Arc::new(watch::Sender::new(folder));
        Self::boxed_start(
            (config, raft_config),
            (network, folder),
            store,
            (machine, index),
        )
        .await
    }

    /// Boxes the startup future in a non-generic function. This compiles openraft once, in this
    /// crate, instead of in every crate that supplies a disk and a network type.
    fn boxed_start(
        config: (ConsensusConfig, openraft::Config),
        network: (Network, FolderWatch),
        store: LogStore,
        machine: ((Machine, Published), AcceptedIndex),
    ) -> BoxFuture<'static, Result<(Self, RaftService), StartError>> {
        Box::pin(Self::start_raft(config, network, store, machine))
    }

    async fn start_raft(
        (config, raft_config): (ConsensusConfig, openraft::Config),
        (network, folder): (Network, FolderWatch),
        store: LogStore,
        ((machine, published), index): ((Machine, Published), AcceptedIndex),
    ) -> Result<(Self, RaftService), StartError> {
        let (reader, writer) = (store.reader(), store.writer());
        let timings = config.timings;
        let lease = network.lease.clone();
        let sits_out_until = config.sit_out.map(|sit_out| Instant::now() + sit_out);
        let (to_fatal, fatal) = watch::channel(None);
        let raft = Raft::new(
            config.identity.node.0,
            Arc::new(raft_config),
            network.clone(),
            store,
            machine,
        );
        let raft = fatal_in_tasks(raft, to_fatal.clone())
            .await
            .map_err(|error| StartError::Raft(Box::new(error)))?;
        let candidacy = Candidacy {
            node: config.identity.node,
            incarnation: config.identity.incarnation,
        };
        let of_folder = Folder {
            raft: raft.clone(),
            network: network.clone(),
            peers: config.peers,
            state: folder.clone(),
            to_fatal: to_fatal.clone(),
        };
        let elect = start_elections(candidacy, sits_out_until, of_folder);
        let stopping = Arc::new(AtomicBool::new(false));
        let failed = writer.failed();
        let view = observer::spawn(
            &raft,
            lease.clone(),
            failed,
            to_fatal.clone(),
            stopping.clone(),
        );
        let inner = Inner {
            raft,
            candidacy,
            timings,
            lease,
            network,
            writer,
            accepted: AcceptedLog::new(reader.clone(), index, published.clone()),
            log: reader,
            published,
            view,
            folder,
            fatal,
            to_fatal,
            metrics: config.metrics,
            elect,
            sits_out_until,
            stopping,
        };
        let inner = Arc::new(inner);
        let consensus = Self { inner };
        let service = RaftServer::new(consensus.service())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        Ok((consensus, service))
    }

    pub(crate) fn service(&self) -> Service {
        Service {
            raft: self.inner.raft.clone(),
            peers: self.inner.network.peers.clone(),
            log: self.inner.log.clone(),
            writer: self.inner.writer.clone(),
            sits_out_until: self.inner.sits_out_until,
            candidacy: self.inner.candidacy,
            lease: self.inner.lease.clone(),
            boot_time: self.inner.network.boot_time.clone(),
            folder: self.inner.folder.subscribe(),
            to_fatal: self.inner.to_fatal.clone(),
        }
    }

    /// Subscribes to this node's Raft status: role, leader, members and log progress.
    #[must_use]
    pub fn view(&self) -> watch::Receiver<Arc<RaftView>> {
        self.inner.view.clone()
    }

    /// Subscribes to the last applied log index, which changes whenever there may be more
    /// transactions to read.
    #[must_use]
    pub fn applied(&self) -> watch::Receiver<LogIndex> {
        self.inner.published.index.clone()
    }

    /// Subscribes to the log id of the last `SetPrimary` that took effect. The channel changes only
    /// when that id changes, and only after [`Self::applied_state`] reflects it.
    #[must_use]
    pub fn set_primary(&self) -> watch::Receiver<Option<LogId>> {
        self.inner.published.set_primary.clone()
    }

    #[must_use]
    pub fn applied_state(&self) -> watch::Receiver<Arc<AppliedState>> {
        self.inner.published.state.clone()
    }

    #[must_use]
    pub fn accepted_log(&self) -> AcceptedLog {
        self.inner.accepted.clone()
    }

    #[must_use]
    pub fn lease(&self) -> Arc<Lease> {
        self.inner.lease.clone()
    }

    /// Returns whether this node's Raft directory is intact or may be a stale copy. The node takes
    /// part in Raft only while it is intact.
    #[must_use]
    pub fn folder(&self) -> FolderState {
        *self.inner.folder.borrow()
    }

    /// Returns whether this node rejects the Raft messages of `node`, or vice versa, because of a
    /// failed identity check such as a stale Raft directory.
    #[must_use]
    pub fn is_refused(&self, node: NodeId) -> bool {
        self.inner.network.peers.is_refused(node)
    }

    /// Subscribes to fatal errors. Once the channel holds an error, the process must stop.
    #[must_use]
    pub fn fatal(&self) -> watch::Receiver<Option<FatalError>> {
        self.inner.fatal.clone()
    }

    /// Proposes a command, which is appended by `leader` or not at all, and returns a receiver for
    /// its outcome.
    ///
    /// Proposals are appended in the order in which these futures complete. If the sender of the
    /// outcome is dropped, the caller must treat that as [`ProposalFate::Unknown`].
    pub async fn propose(
        &self,
        leader: LeaderId,
        command: Command,
    ) -> oneshot::Receiver<ProposalFate> {
        let (answer, fate) = answer(&self.inner.metrics);
        let write = self
            .inner
            .raft
            .write(EncodedCommand::new(command))
            .responder(answer)
            .with_leader(raft_leader_id(leader));
        if let Err(error) = write.await {
            tracing::debug!(%error, "Raft has stopped; the outcome of the proposal is unknown");
        }
        fate
    }

    /// Obtains a read index from the Raft leader: a log index that covers every entry committed
    /// anywhere in the cluster before this call.
    async fn read_index(&self) -> Result<LogIndex, BarrierError> {
        let view = self.inner.view.borrow().clone();
        if view.is_leader {
            let read = self.inner.raft.get_read_linearizer(ReadPolicy::ReadIndex);
            return match read.await {
                Ok(read) => Ok(LogIndex(read.read_log_id().log_id().index)),
                Err(RaftError::Fatal(_)) => Err(BarrierError::Stopped),
                Err(RaftError::APIError(_)) => Err(BarrierError::NoLeader),
            };
        }
        let leader = view.leader.ok_or(BarrierError::NoLeader)?.node;
        let address = {
            let metrics = self.inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.get_node(&leader.0).cloned()
        };
        let address = address.ok_or(BarrierError::NoLeader)?;
        let link = self.inner.network.link(leader, &address, Line::Control);
        match link.read_index(self.inner.timings.election_max * 2).await {
            Ok(ReadIndexAnswer::At(index)) => Ok(index),
            Ok(ReadIndexAnswer::NotLeader) => Err(BarrierError::NoLeader),
            Err(status) => {
                tracing::debug!(peer = %leader, %status, "failed to get a read index from the Raft leader");
                Err(BarrierError::NoLeader)
            }
        }
    }

    /// Waits until this node has applied every entry that was committed anywhere in the cluster
    /// before this call, and returns the read index.
    ///
    /// # Errors
    /// [`BarrierError::NoLeader`] if no leader can confirm its leadership with a quorum.
    pub async fn barrier(&self) -> Result<LogIndex, BarrierError> {
        let index = self.read_index().await?;
        let mut applied = self.applied();
        let reached = applied.wait_for(|applied| *applied >= index).await;
        reached.map_err(|_| BarrierError::Stopped)?;
        Ok(index)
    }

    /// Transfers Raft leadership by asking node `to` to campaign immediately. This leader's lease
    /// is revoked first.
    ///
    /// # Errors
    /// Fails if Raft has stopped, or if this node is not the leader.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), ChangeError> {
        let view = self.inner.view.borrow().clone();
        let Some(leader) = view.leader.filter(|_| view.is_leader) else {
            let leader = view.leader.map(|leader| leader.node);
            return Err(ChangeError::NotLeader { leader });
        };
        if Rule::GateClosesBeforeTransfer.holds() {
            self.inner.lease.close(leader);
        }
        let asked = self.inner.raft.trigger().transfer_leader(to.0).await;
        asked.map_err(|_| ChangeError::Stopped)
    }

    /// Returns whether this node is still in its startup vote delay, during which it neither votes
    /// nor accepts a leadership transfer.
    #[must_use]
    pub fn sits_out(&self) -> bool {
        let until = self.inner.sits_out_until;
        until.is_some_and(|until| Instant::now() < until)
    }

    /// Enables or disables the heartbeats that this node sends as leader. Without heartbeats, the
    /// followers elect another leader.
    pub fn set_heartbeat(&self, enabled: bool) {
        self.inner.raft.runtime_config().heartbeat(enabled);
    }

    /// Sets whether the node may campaign for leadership. The startup vote delay applies
    /// regardless.
    pub fn set_elect(&self, enabled: bool) {
        self.inner.elect.send_replace(enabled);
    }

    /// Stops Raft, syncs the writes that were already requested, and releases the disk.
    pub async fn shutdown(&self) {
        self.inner.stopping.store(true, Ordering::Release);
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "failed to shut down Raft cleanly");
        } else if let Err(error) = self.inner.network.peers.close().await {
            tracing::debug!(%error, "failed to record a clean shutdown in the Raft log");
        }
        self.inner.writer.close().await;
    }
}

/// Spawns the Raft directory monitor and the task that enables elections. Returns the switch that
/// allows or forbids campaigning.
fn start_elections(
    candidacy: Candidacy,
    sits_out_until: Option<Instant>,
    folder: Folder,
) -> Arc<watch::Sender<bool>> {
    let elections = Elections {
        candidacy,
        raft: folder.raft.clone(),
        network: folder.network.clone(),
        peers: folder.peers.clone(),
        sits_out_until,
        folder: folder.state.subscribe(),
    };
    folder.spawn();
    elections.spawn()
}

fn network<N: Net>(config: &ConsensusConfig, net: N, store: &LogStore, memory: Memory) -> Network {
    let peers = Peers::new(config.identity, config.start_ids, store.writer(), memory);
    let lease_length = config.timings.election_max;
    Network {
        dialer: Arc::new(Dialer::new(
            net.clone(),
            config.dial.clone(),
            config.secure.clone(),
            lease_length,
        )),
        peers: Arc::new(peers),
        lease: Arc::new(Lease::new(config.identity.node, lease_length)),
        boot_time: Arc::new(move || net.boot_time()),
        patience: Arc::new(Patience::new(lease_length, CALL_MAX)),
    }
}
