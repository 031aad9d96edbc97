//! [`Consensus`], the handle through which the rest of a node uses Raft.
//!
//! This module starts openraft with its log store, state machine and network, and offers proposals,
//! read barriers and leadership transfer. Its submodules add membership changes, log retention and the
//! monitoring of progress.

mod members;
mod progress;
mod retention;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use quorate_net::Net;
use quorate_storage::LogDisk;
use quorate_types::{
    Command, LeaderId, LogId, LogIndex, NodeId, ProposalOutcome, ReadIndexError, Rule,
};
use quorate_wire::v1::raft_server::RaftServer;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use crate::accepted::AcceptedTransactionIndex;
use crate::accepted_log::AcceptedTransactionReader;
use crate::activity::ProposedBytes;
use crate::candidacy::CandidateIdentity;
use crate::config::{ConsensusConfig, RaftTimings};
use crate::election_backoff::ElectionBackoff;
use crate::elections::{ElectionController, ElectionSwitches};
use crate::error::{RaftRequestError, RaftStartError};
use crate::fatal::FatalRaftError;
use crate::lease::LeaderLease;
use crate::log::{LogReader, LogStore, LogWriter};
use crate::metrics::ConsensusMetrics;
use crate::observer;
use crate::panics::{report_panics, with_fatal_panics};
use crate::peer::{
    AdaptiveTimeouts, MESSAGE_BYTES_MAX, PeerConnectionPurpose, PeerDialer, PeerVerifier,
    ProcessStartHistory, RaftNetwork, RaftPeerService, ReadIndexResult,
};
use crate::propose::new_responder;
use crate::raft_dir_monitor::RaftDirMonitor;
use crate::raft_dir_state::RaftDirIntegrity;
use crate::runtime::CONTROL_TIMEOUT_MAX;
use crate::shutdown::ShutdownFlag;
use crate::state_machine::{AppliedState, Raft, StateMachine, StateMachineWatchChannels};
use crate::ticker::RaftTicker;
use crate::types::{EncodedCommand, OpenraftTypeConfig, raft_leader_id};
use crate::view::RaftNodeStatus;

pub use retention::LogDiskUsage;

type RaftDirStateSender = Arc<watch::Sender<RaftDirIntegrity>>;

/// The gRPC service for Raft messages from peers. The node serves it on the same listener as its
/// other gRPC services.
pub type RaftService = RaftServer<RaftPeerService>;

/// Handle to one node's Raft instance. Clones share the same instance.
#[derive(Clone)]
pub struct Consensus {
    inner: Arc<ConsensusInner>,
}

struct ConsensusInner {
    raft: Raft,
    candidacy: CandidateIdentity,
    timings: RaftTimings,
    lease: Arc<LeaderLease>,
    network: RaftNetwork,
    log: LogReader,
    writer: LogWriter,
    published: StateMachineWatchChannels,
    accepted: AcceptedTransactionReader,
    view: watch::Receiver<Arc<RaftNodeStatus>>,
    raft_dir_state: RaftDirStateSender,
    fatal: watch::Receiver<Option<FatalRaftError>>,
    fatal_tx: watch::Sender<Option<FatalRaftError>>,
    metrics: ConsensusMetrics,
    proposed_bytes: ProposedBytes,
    /// Whether the node is allowed to campaign once its startup vote delay has passed.
    elections: ElectionSwitches,
    sends_heartbeats: Arc<AtomicBool>,
    vote_delay_until: Option<Instant>,
    /// Set once a shutdown was requested, so that openraft's exit is not reported as fatal.
    stopping: ShutdownFlag,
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
    ) -> Result<(Self, RaftService), RaftStartError> {
        let raft_config = config
            .to_openraft_config()
            .map_err(|error| RaftStartError::Config(Box::new(error)))?;
        let history = ProcessStartHistory::open(&mut disk, &config.identity);
        let history = history.map_err(|error| RaftStartError::Log(std::io::Error::other(error)))?;
        let raft_dir_state = history.state();
        let index = AcceptedTransactionIndex::default();
        let indexed = index.clone();
        let on_indexed = Box::new(move |last| indexed.on_records_written(last));
        let store = LogStore::open(disk, config.writer_mode, on_indexed, config.metrics.clone())
            .map_err(RaftStartError::Log)?;
        let machine = StateMachine::open(store.reader(), store.writer(), index.clone())
            .map_err(RaftStartError::Log)?;
        let network = build_network(&config, net, &store, history);
        let raft_dir_state = Arc::new(watch::Sender::new(raft_dir_state));
        Self::boxed_start(
            (config, raft_config),
            (network, raft_dir_state),
            store,
            (machine, index),
        )
        .await
    }

    /// Boxes the startup future in a non-generic function. This compiles openraft once, in this
    /// crate, instead of in every crate that supplies a disk and a network type.
    fn boxed_start(
        config: (ConsensusConfig, openraft::Config),
        network: (RaftNetwork, RaftDirStateSender),
        store: LogStore,
        machine: (
            (StateMachine, StateMachineWatchChannels),
            AcceptedTransactionIndex,
        ),
    ) -> BoxFuture<'static, Result<(Self, RaftService), RaftStartError>> {
        Box::pin(Self::start_raft(config, network, store, machine))
    }

    async fn start_raft(
        (config, raft_config): (ConsensusConfig, openraft::Config),
        (network, raft_dir_state): (RaftNetwork, RaftDirStateSender),
        store: LogStore,
        ((machine, published), index): (
            (StateMachine, StateMachineWatchChannels),
            AcceptedTransactionIndex,
        ),
    ) -> Result<(Self, RaftService), RaftStartError> {
        let (reader, writer) = (store.reader(), store.writer());
        let lease = network.lease.clone();
        let vote_delay_until = config
            .startup_vote_delay
            .map(|delay| Instant::now() + delay);
        let (fatal_tx, fatal) = watch::channel(None);
        let raft = Raft::new(
            config.identity.node.0,
            Arc::new(raft_config),
            network.clone(),
            store,
            machine,
        );
        let raft = match with_fatal_panics(raft, fatal_tx.clone()).await {
            Ok(raft) => raft,
            Err(error) => return Err(explain_start_failure(error, &reader).await),
        };
        let candidacy = CandidateIdentity {
            node: config.identity.node,
            incarnation: config.identity.incarnation,
        };
        let monitor = RaftDirMonitor {
            raft: raft.clone(),
            network: network.clone(),
            peers: config.peers,
            timers: config.timers,
            state: raft_dir_state.clone(),
            fatal_tx: fatal_tx.clone(),
        };
        let stopping = ShutdownFlag::default();
        let sends_heartbeats = start_ticker(candidacy, config.timings, &monitor, &stopping);
        let elections = start_elections(
            candidacy,
            config.timings,
            vote_delay_until,
            monitor,
            &stopping,
        );
        let failed = writer.failure();
        let view = observer::spawn(
            &raft,
            lease.clone(),
            failed,
            fatal_tx.clone(),
            stopping.clone(),
        );
        let inner = ConsensusInner {
            raft,
            candidacy,
            timings: config.timings,
            lease,
            network,
            writer,
            accepted: AcceptedTransactionReader::new(reader.clone(), index, published.clone()),
            log: reader,
            published,
            view,
            raft_dir_state,
            fatal,
            fatal_tx,
            metrics: config.metrics,
            proposed_bytes: ProposedBytes::default(),
            elections,
            sends_heartbeats,
            vote_delay_until,
            stopping,
        };
        Ok(Self::with_service(inner))
    }

    fn with_service(inner: ConsensusInner) -> (Self, RaftService) {
        let consensus = Self {
            inner: inner.into(),
        };
        let service = RaftServer::new(consensus.service())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        (consensus, service)
    }

    pub(crate) fn service(&self) -> RaftPeerService {
        RaftPeerService {
            raft: self.inner.raft.clone(),
            peers: self.inner.network.peers.clone(),
            log: self.inner.log.clone(),
            writer: self.inner.writer.clone(),
            vote_delay_until: self.inner.vote_delay_until,
            candidacy: self.inner.candidacy,
            lease: self.inner.lease.clone(),
            backoff: self.inner.network.backoff.clone(),
            boot_time: self.inner.network.boot_time.clone(),
            raft_dir_state: self.inner.raft_dir_state.subscribe(),
            fatal_tx: self.inner.fatal_tx.clone(),
            stopping: self.inner.stopping.clone(),
        }
    }

    /// Subscribes to this node's Raft status: role, leader, members and log progress.
    #[must_use]
    pub fn view(&self) -> watch::Receiver<Arc<RaftNodeStatus>> {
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
    pub fn last_set_primary(&self) -> watch::Receiver<Option<LogId>> {
        self.inner.published.last_set_primary.clone()
    }

    #[must_use]
    pub fn applied_state(&self) -> watch::Receiver<Arc<AppliedState>> {
        self.inner.published.state.clone()
    }

    #[must_use]
    pub fn accepted_log(&self) -> AcceptedTransactionReader {
        self.inner.accepted.clone()
    }

    #[must_use]
    pub fn lease(&self) -> Arc<LeaderLease> {
        self.inner.lease.clone()
    }

    /// Returns whether this node's Raft directory is intact or may be a stale copy. The node takes
    /// part in Raft only while it is intact.
    #[must_use]
    pub fn raft_dir_state(&self) -> RaftDirIntegrity {
        *self.inner.raft_dir_state.borrow()
    }

    /// Returns whether this node rejects the Raft messages of `node`, or vice versa, because of a
    /// failed identity check such as a stale Raft directory.
    #[must_use]
    pub fn is_peer_rejected(&self, node: NodeId) -> bool {
        self.inner.network.peers.is_rejected(node)
    }

    /// Rejects all Raft messages of `node` with this reason, or accepts them again if there is none.
    pub fn set_peer_refusal(&self, node: NodeId, reason: Option<String>) {
        self.inner.network.peers.set_refusal(node, reason);
    }

    /// Subscribes to fatal errors. Once the channel holds an error, the process must stop.
    #[must_use]
    pub fn fatal(&self) -> watch::Receiver<Option<FatalRaftError>> {
        self.inner.fatal.clone()
    }

    /// Proposes a command, which is appended by `leader` or not at all, and returns a receiver for
    /// its outcome.
    ///
    /// Proposals are appended in the order in which these futures complete. If the sender of the
    /// outcome is dropped, the caller must treat that as [`ProposalOutcome::Unknown`].
    pub async fn propose(
        &self,
        leader: LeaderId,
        command: Command,
    ) -> oneshot::Receiver<ProposalOutcome> {
        let command = EncodedCommand::new(command);
        let size = self.inner.proposed_bytes.add(command.encoded_len());
        let (responder, outcome) = new_responder(&self.inner.metrics, size);
        let write = self
            .inner
            .raft
            .write(command)
            .responder(responder)
            .with_leader(raft_leader_id(leader));
        if let Err(error) = write.await {
            tracing::debug!(%error, "Raft has stopped; the outcome of the proposal is unknown");
        }
        outcome
    }

    /// Obtains a read index from the Raft leader: a log index that covers every entry committed
    /// anywhere in the cluster before this call.
    async fn read_index(&self) -> Result<LogIndex, ReadIndexError> {
        let view = self.inner.view.borrow().clone();
        if view.is_leader {
            let read = self.inner.raft.get_read_linearizer(ReadPolicy::ReadIndex);
            return match read.await {
                Ok(read) => Ok(LogIndex(read.read_log_id().log_id().index)),
                Err(RaftError::Fatal(_)) => Err(ReadIndexError::Stopped),
                Err(RaftError::APIError(_)) => Err(ReadIndexError::NoLeader),
            };
        }
        let leader = view.leader.ok_or(ReadIndexError::NoLeader)?.node;
        let address = {
            let metrics = self.inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.get_node(&leader.0).cloned()
        };
        let address = address.ok_or(ReadIndexError::NoLeader)?;
        let link = self
            .inner
            .network
            .client_for(leader, &address, PeerConnectionPurpose::Control);
        match link.read_index(self.inner.timings.election_max * 2).await {
            Ok(ReadIndexResult::Index(index)) => Ok(index),
            Ok(ReadIndexResult::NotLeader) => Err(ReadIndexError::NoLeader),
            Err(status) => {
                tracing::debug!(
                    peer = %leader,
                    %status,
                    "failed to get a read index from the Raft leader"
                );
                Err(ReadIndexError::NoLeader)
            }
        }
    }

    /// Waits until this node has applied every entry that was committed anywhere in the cluster
    /// before this call, and returns the read index.
    ///
    /// # Errors
    /// [`ReadIndexError::NoLeader`] if no leader can confirm its leadership with a quorum.
    pub async fn barrier(&self) -> Result<LogIndex, ReadIndexError> {
        let index = self.read_index().await?;
        let mut applied = self.applied();
        let reached = applied.wait_for(|applied| *applied >= index).await;
        reached.map_err(|_| ReadIndexError::Stopped)?;
        Ok(index)
    }

    /// Transfers Raft leadership by asking node `to` to campaign immediately. This leader's lease
    /// is revoked first.
    ///
    /// # Errors
    /// Fails if Raft has stopped, or if this node is not the leader.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), RaftRequestError> {
        let view = self.inner.view.borrow().clone();
        let Some(leader) = view.leader.filter(|_| view.is_leader) else {
            let leader = view.leader.map(|leader| leader.node);
            return Err(RaftRequestError::NotLeader { leader });
        };
        if Rule::GateClosesBeforeTransfer.holds() {
            self.inner.lease.revoke(leader);
        }
        let result = self.inner.raft.trigger().transfer_leader(to.0).await;
        result.map_err(|_| RaftRequestError::Stopped)
    }

    /// Returns when the last heartbeat of `leader` arrived. [`Self::on_leader_exited`] resets that.
    #[must_use]
    pub fn last_heartbeat(&self, leader: NodeId) -> Option<Instant> {
        self.inner
            .network
            .backoff
            .last_heartbeat(leader, Instant::now())
    }

    /// Returns whether this node is still in its startup vote delay, during which it neither votes
    /// nor accepts a leadership transfer.
    #[must_use]
    pub fn is_in_vote_delay(&self) -> bool {
        let until = self.inner.vote_delay_until;
        until.is_some_and(|until| Instant::now() < until)
    }

    /// Enables or disables the heartbeats that this node sends as leader. Without heartbeats, the
    /// followers elect another leader.
    pub fn set_heartbeat(&self, enabled: bool) {
        self.inner
            .sends_heartbeats
            .store(enabled, Ordering::Relaxed);
    }

    /// Sets whether the node may campaign for leadership. The startup vote delay applies
    /// regardless.
    pub fn set_campaign_allowed(&self, enabled: bool) {
        self.inner.elections.is_allowed.send_replace(enabled);
    }

    /// Stops Raft, syncs the writes that were already requested, and releases the disk.
    pub async fn shutdown(&self) {
        self.inner.stopping.set();
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "failed to shut down Raft cleanly");
        } else if let Err(error) = self.inner.network.peers.persist_clean_shutdown().await {
            tracing::debug!(%error, "failed to record a clean shutdown in the Raft log");
        }
        self.inner.writer.close().await;
    }
}

/// Spawns the ticker, and returns the switch for its heartbeats.
fn start_ticker(
    candidacy: CandidateIdentity,
    timings: RaftTimings,
    monitor: &RaftDirMonitor,
    stopping: &ShutdownFlag,
) -> Arc<AtomicBool> {
    let sends_heartbeats = Arc::new(AtomicBool::new(true));
    let ticker = RaftTicker {
        raft: monitor.raft.clone(),
        candidacy,
        timings,
        timers: monitor.timers,
        sends_heartbeats: sends_heartbeats.clone(),
        raft_dir_state: monitor.state.subscribe(),
    };
    let task = async { report_panics(ticker.run().map(drop)).await };
    stopping.spawn(with_fatal_panics(task, monitor.fatal_tx.clone()));
    sends_heartbeats
}

/// Spawns the Raft directory monitor and the task that enables elections. Returns the switch that
/// allows or forbids campaigning.
fn start_elections(
    candidacy: CandidateIdentity,
    timings: RaftTimings,
    vote_delay_until: Option<Instant>,
    monitor: RaftDirMonitor,
    stopping: &ShutdownFlag,
) -> ElectionSwitches {
    let elections = ElectionController {
        timings,
        candidacy,
        raft: monitor.raft.clone(),
        network: monitor.network.clone(),
        peers: monitor.peers.clone(),
        vote_delay_until,
        raft_dir_state: monitor.state.subscribe(),
    };
    monitor.spawn(stopping);
    elections.spawn(stopping)
}

/// openraft keeps only the text of a storage error, so this looks for the original one, such as a corrupt entry.
async fn explain_start_failure(
    error: Fatal<OpenraftTypeConfig>,
    log: &LogReader,
) -> RaftStartError {
    match log.verify().await {
        Ok(()) => RaftStartError::Raft(Box::new(error)),
        Err(error) => RaftStartError::Log(error),
    }
}

fn build_network<N: Net>(
    config: &ConsensusConfig,
    net: N,
    store: &LogStore,
    history: ProcessStartHistory,
) -> RaftNetwork {
    let peers = PeerVerifier::new(config.identity, config.start_ids, store.writer(), history);
    let lease_length = config.timings.election_max;
    RaftNetwork {
        dialer: Arc::new(PeerDialer::new(
            net.clone(),
            config.endpoint_override.clone(),
            config.secure_connector.clone(),
            lease_length,
        )),
        peers: Arc::new(peers),
        lease: Arc::new(LeaderLease::new(config.identity.node, lease_length)),
        backoff: Arc::new(ElectionBackoff::new(lease_length)),
        boot_time: Arc::new(move || net.boot_time()),
        timeouts: Arc::new(AdaptiveTimeouts::new(lease_length, CONTROL_TIMEOUT_MAX)),
    }
}
