//! The client side of the Raft transport. It implements openraft's network traits with one [`PeerClient`]
//! per peer and kind of connection.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::future::{Future, ready};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use openraft::OptionalSend;
use openraft::alias;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
    RaftNetworkFactory,
};
use openraft::raft::StreamAppendError::{Conflict, HigherVote};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, StreamAppendResult, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use quorate_types::{Incarnation, LogIndex, NodeId};
use quorate_wire::v1;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::codec::{self, RaftCodecError};
use crate::election_backoff::ElectionBackoff;
use crate::lease::LeaderLease;
use crate::peer::adaptive_timeout::AdaptiveTimeouts;
use crate::peer::dialer::{
    GrpcClient, PeerConnection, PeerConnectionPurpose, PeerDialer, REPLICATION_TIMEOUT,
};
use crate::peer::heartbeat_fallback::HeartbeatFallback;
use crate::peer::identity::PeerVerifier;
use crate::peer::is_consistent_append;
use crate::peer::piggyback::AppendCoalescingStream;
use crate::snapshot::{self, SnapshotData};
use crate::types::{NodeAddress, OpenraftTypeConfig, RaftLogId, RaftVote, leader_id};

type AppendResult = Result<StreamAppendResult<OpenraftTypeConfig>, RPCError<OpenraftTypeConfig>>;

/// Delay between attempts to replicate to an unreachable node. A returning node waits at most this
/// long for replication to resume; heartbeats reach it sooner.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Size of the chunks in which a snapshot is sent.
const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;

/// Time allowed for the receiver to make a snapshot durable, in addition to the transfer time.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);
/// The lowest supported bandwidth, used to compute the transfer timeout of a snapshot.
const MIN_SNAPSHOT_BYTES_PER_SEC: u64 = 50_000;

/// Function that returns the time since boot, from the node's `Net` implementation.
pub(crate) type BootClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// Factory for Raft peer clients, which holds the state that they share.
#[derive(Clone)]
pub(crate) struct RaftNetwork {
    pub(crate) dialer: Arc<PeerDialer>,
    pub(crate) peers: Arc<PeerVerifier>,
    pub(crate) lease: Arc<LeaderLease>,
    pub(crate) backoff: Arc<ElectionBackoff>,
    pub(crate) boot_time: BootClock,
    pub(crate) timeouts: Arc<AdaptiveTimeouts>,
}

impl RaftNetwork {
    pub(crate) fn client_for(
        &self,
        target: NodeId,
        node: &NodeAddress,
        kind: PeerConnectionPurpose,
    ) -> PeerClient {
        PeerClient {
            network: self.clone(),
            target,
            node: node.clone(),
            kind,
            fallback: HeartbeatFallback::new(),
        }
    }
}

impl RaftNetworkFactory<OpenraftTypeConfig> for RaftNetwork {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &NodeAddress) -> PeerClient {
        self.client_for(NodeId(target), node, PeerConnectionPurpose::Replication)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &NodeAddress) -> PeerClient {
        self.client_for(NodeId(target), node, PeerConnectionPurpose::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &NodeAddress) -> PeerClient {
        self.client_for(NodeId(target), node, PeerConnectionPurpose::Snapshot)
    }
}

/// Client for sending Raft requests to one peer over one kind of connection.
pub(crate) struct PeerClient {
    network: RaftNetwork,
    target: NodeId,
    node: NodeAddress,
    kind: PeerConnectionPurpose,
    fallback: HeartbeatFallback<PeerConnection>,
}

fn unreachable_error(error: impl Display) -> RPCError<OpenraftTypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(error))
}

fn protocol_error(error: RaftCodecError) -> RPCError<OpenraftTypeConfig> {
    RPCError::Network(NetworkError::new(&error))
}

impl PeerClient {
    /// Sends a request and verifies the identity of the responder. For heartbeats and control
    /// requests, `timeout` is extended according to the peer's round-trip time.
    async fn call<T, F>(
        &self,
        kind: PeerConnectionPurpose,
        timeout: Duration,
        call: impl FnOnce(GrpcClient) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        self.call_on_connection(kind, timeout, |connection| call(connection.client))
            .await
    }

    async fn call_on_connection<T, F>(
        &self,
        kind: PeerConnectionPurpose,
        timeout: Duration,
        call: impl FnOnce(PeerConnection) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let timeouts = kind.is_low_latency().then_some(&self.network.timeouts);
        let effective_timeout = timeouts.map_or(timeout, |timeouts| {
            timeouts.timeout_for(self.target, timeout)
        });
        let connection = self
            .network
            .dialer
            .connection(self.target, &self.node.address, kind)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let started = Instant::now();
        let response = tokio::time::timeout(effective_timeout, call(connection))
            .await
            .unwrap_or_else(|_| {
                Err(Status::deadline_exceeded(
                    "the Raft request to the peer timed out",
                ))
            });
        let response = self.check_response(kind, response).await;
        match (timeouts, &response) {
            (Some(timeouts), Ok(_)) => timeouts.on_response(self.target, started.elapsed()),
            (Some(timeouts), Err(status)) if status.code() == Code::DeadlineExceeded => {
                timeouts.on_timeout(self.target);
            }
            _ => {}
        }
        if response.is_err() {
            self.network.dialer.disconnect(self.target, kind);
        }
        response
    }

    /// Verifies that the response comes from the expected node and Raft directory, and records
    /// whether the two nodes reject each other.
    async fn check_response<T>(
        &self,
        kind: PeerConnectionPurpose,
        response: Result<tonic::Response<T>, Status>,
    ) -> Result<T, Status> {
        let peers = &self.network.peers;
        let checked = match response {
            Ok(response) => {
                let registered = (self.node.incarnation != Incarnation::default())
                    .then_some(self.node.incarnation);
                peers
                    .check_response(response.metadata(), self.target, registered)
                    .await
                    .map(|()| response.into_inner())
            }
            Err(status) => Err(status),
        };
        match &checked {
            // A successful control request does not clear a rejection, because `GateRequest` is served to
            // any node.
            Ok(_) if kind != PeerConnectionPurpose::Control => peers.clear_rejections(self.target),
            Ok(_) => {}
            // One of the two nodes rejected the other's identity.
            Err(status) if status.code() == Code::FailedPrecondition => {
                peers.record_rejection(self.target, status.message());
            }
            Err(_) => {}
        }
        checked
    }

    pub(crate) fn own_identity(&self) -> Option<v1::Peer> {
        Some(self.network.peers.identity_for(self.target))
    }

    async fn heartbeat(
        &mut self,
        request: AppendEntriesRequest<OpenraftTypeConfig>,
        timeout: Duration,
    ) -> AppendResult {
        let leader = leader_id(request.vote.leader_id);
        let now = (self.network.boot_time)();
        let lease_end = self.network.lease.valid_until(leader, now);
        let backoff = &self.network.backoff;
        if lease_end > Some(now) {
            // The leader's own pauses extend its other timeouts.
            backoff.on_heartbeat(leader, Instant::now());
        }
        let message = v1::HeartbeatRequest {
            has_recent_lease: lease_end.is_some_and(|end| now <= end + backoff.delay_max()),
            peer: self.own_identity(),
            vote: Some(codec::vote_to_wire(&request.vote)),
            previous: request.prev_log_id.map(codec::log_id_to_wire),
            committed: request.leader_commit.map(codec::log_id_to_wire),
        };
        // Take the time before sending. The follower's promise not to vote starts when the
        // heartbeat arrives, which is later, so the lease ends first.
        let sent_at = (self.network.boot_time)();
        let response = self.send_heartbeat(message, timeout).await;
        let response = response.map_err(unreachable_error)?;
        let result = heartbeat_result(response, request.prev_log_id).map_err(protocol_error)?;
        if !matches!(result, Err(HigherVote(_))) {
            self.network.lease.record_ack(leader, self.target, sent_at);
        }
        Ok(result)
    }

    async fn send_heartbeat(
        &mut self,
        message: v1::HeartbeatRequest,
        timeout: Duration,
    ) -> Result<v1::HeartbeatResponse, Status> {
        let kind = PeerConnectionPurpose::Heartbeat;
        let send = move |mut connection: PeerConnection| {
            let message = message.clone();
            async move { connection.client.heartbeat(message).await }
        };
        let call = |connection| self.fallback.send(connection, send);
        let result = self.call_on_connection(kind, timeout, call).await;
        let (response, connection) = result.inspect_err(|error| self.fallback.on_error(error))?;
        self.network
            .dialer
            .replace(self.target, kind, connection.clone());
        self.fallback.on_response(connection);
        Ok(response)
    }

    pub(super) async fn append(
        &self,
        input: impl Stream<Item = AppendEntriesRequest<OpenraftTypeConfig>> + Send + Unpin + 'static,
        timeout: Duration,
    ) -> Result<BoxStream<'static, AppendResult>, RPCError<OpenraftTypeConfig>> {
        let mut peer = self.own_identity();
        let requests = input.map(move |request| append_to_wire(&request, peer.take()));
        let call = |mut client: GrpcClient| async move { client.append(requests).await };
        let responses = self
            .call(PeerConnectionPurpose::Replication, timeout, call)
            .await;
        let responses = responses.map_err(unreachable_error)?;
        let (dialer, target) = (self.network.dialer.clone(), self.target);
        Ok(Box::pin(responses.map(move |response| match response {
            Ok(response) => append_result(response).map_err(protocol_error),
            Err(status) => {
                dialer.disconnect(target, PeerConnectionPurpose::Replication);
                Err(unreachable_error(status))
            }
        })))
    }
}

fn append_to_wire(
    request: &AppendEntriesRequest<OpenraftTypeConfig>,
    peer: Option<v1::Peer>,
) -> v1::AppendRequest {
    v1::AppendRequest {
        peer,
        vote: Some(codec::vote_to_wire(&request.vote)),
        previous: request.prev_log_id.map(codec::log_id_to_wire),
        committed: request.leader_commit.map(codec::log_id_to_wire),
        entries: request.entries.iter().map(codec::entry_to_wire).collect(),
    }
}

fn append_result(
    response: v1::AppendResponse,
) -> Result<StreamAppendResult<OpenraftTypeConfig>, RaftCodecError> {
    use v1::append_response::Result as Answer;
    Ok(
        match response.result.ok_or(RaftCodecError::Missing("result"))? {
            Answer::Appended(appended) => Ok(appended.last.map(codec::log_id_from_wire)),
            Answer::Conflict(at) => Err(Conflict(codec::log_id_from_wire(at))),
            Answer::HigherVote(vote) => Err(HigherVote(codec::vote_from_wire(Some(vote))?)),
        },
    )
}

fn heartbeat_result(
    response: v1::HeartbeatResponse,
    previous: Option<RaftLogId>,
) -> Result<StreamAppendResult<OpenraftTypeConfig>, RaftCodecError> {
    use v1::heartbeat_response::Result as Answer;
    Ok(
        match response.result.ok_or(RaftCodecError::Missing("result"))? {
            Answer::Complete(_) => Ok(previous),
            Answer::Appended(appended) => Ok(appended.last.map(codec::log_id_from_wire)),
            Answer::Conflict(_) => Err(Conflict(
                previous.ok_or(RaftCodecError::Missing("previous log id"))?,
            )),
            Answer::HigherVote(vote) => Err(HigherVote(codec::vote_from_wire(Some(vote))?)),
        },
    )
}

impl NetStreamAppend<OpenraftTypeConfig> for PeerClient {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendResult>, RPCError<OpenraftTypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<OpenraftTypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let mut input = input.take_while(|request| {
            let is_consistent = is_consistent_append(request);
            if !is_consistent {
                tracing::info!(%request, "no longer the Raft leader; not replicating entries from \
                     the new leader's log");
            }
            ready(is_consistent)
        });
        Box::pin(async move {
            // openraft's backoff sleeps inside this stream. Poll it before connecting, or a dead
            // node would be dialed in a tight loop.
            let Some(first) = input.next().await else {
                return Ok(stream::empty().boxed());
            };
            if self.kind == PeerConnectionPurpose::Heartbeat {
                let result = self.heartbeat(first, option.hard_ttl()).await?;
                return Ok(stream::iter([Ok(result)]).boxed());
            }
            // The response stream starts only after the peer has received the first request, which
            // can be a full batch of entries.
            let timeout = option.hard_ttl().max(REPLICATION_TIMEOUT);
            if let Some(result) = Box::pin(self.probe(&first, timeout)).await? {
                // openraft continues with a new stream.
                return Ok(stream::iter([Ok(result)]).boxed());
            }
            let input = stream::iter([first]).chain(input);
            self.append(AppendCoalescingStream::new(input), timeout)
                .await
        })
    }
}

impl NetVote<OpenraftTypeConfig> for PeerClient {
    async fn vote(
        &mut self,
        request: VoteRequest<OpenraftTypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<OpenraftTypeConfig>, RPCError<OpenraftTypeConfig>> {
        let message = vote_to_wire(&request, self.own_identity());
        let call = |mut client: GrpcClient| async move { client.vote(message).await };
        let response = self
            .call(PeerConnectionPurpose::Control, option.hard_ttl(), call)
            .await;
        vote_result(response.map_err(unreachable_error)?).map_err(protocol_error)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<OpenraftTypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<OpenraftTypeConfig>, RPCError<OpenraftTypeConfig>> {
        let message = vote_to_wire(&request, self.own_identity());
        let call = |mut client: GrpcClient| async move { client.pre_vote(message).await };
        let response = self
            .call(PeerConnectionPurpose::Control, option.hard_ttl(), call)
            .await;
        vote_result(response.map_err(unreachable_error)?).map_err(protocol_error)
    }
}

fn vote_to_wire(
    request: &VoteRequest<OpenraftTypeConfig>,
    peer: Option<v1::Peer>,
) -> v1::VoteRequest {
    v1::VoteRequest {
        peer,
        vote: Some(codec::vote_to_wire(&request.vote)),
        last: request.last_log_id.map(codec::log_id_to_wire),
        leadership_transfer: request.leadership_transfer,
    }
}

fn vote_result(
    response: v1::VoteResponse,
) -> Result<VoteResponse<OpenraftTypeConfig>, RaftCodecError> {
    Ok(VoteResponse::new(
        codec::vote_from_wire(response.vote)?,
        response.last.map(codec::log_id_from_wire),
        response.granted,
    ))
}

impl NetTransferLeader<OpenraftTypeConfig> for PeerClient {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<OpenraftTypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<OpenraftTypeConfig>, RPCError<OpenraftTypeConfig>> {
        let message = v1::TransferLeaderRequest {
            peer: self.own_identity(),
            from: Some(codec::vote_to_wire(request.from_leader())),
            to: *request.to_node_id(),
            last: request.last_log_id().copied().map(codec::log_id_to_wire),
        };
        let call = |mut client: GrpcClient| async move { client.transfer_leader(message).await };
        let response = self
            .call(PeerConnectionPurpose::Control, option.hard_ttl(), call)
            .await;
        transfer_result(response.map_err(unreachable_error)?).map_err(protocol_error)
    }
}

fn transfer_result(
    response: v1::TransferLeaderResponse,
) -> Result<TransferLeaderResponse<OpenraftTypeConfig>, RaftCodecError> {
    use v1::transfer_leader_response::Result as Answer;
    Ok(
        match response.result.ok_or(RaftCodecError::Missing("result"))? {
            Answer::Accepted(_) => Ok(()),
            Answer::VoteChanged(changed) => Err(TransferLeaderError::VoteChanged {
                expected: codec::vote_from_wire(changed.expected)?,
                actual: codec::vote_from_wire(changed.actual)?,
            }),
            Answer::LogNotSynced(behind) => Err(TransferLeaderError::LogNotFlushed {
                expected: behind.expected.map(codec::log_id_from_wire),
                actual: behind.actual.map(codec::log_id_from_wire),
            }),
        },
    )
}

impl PeerClient {
    async fn send_snapshot(
        &self,
        vote: RaftVote,
        snapshot: alias::SnapshotOf<OpenraftTypeConfig, SnapshotData>,
    ) -> Result<RaftVote, StreamingError<OpenraftTypeConfig>> {
        let bytes = snapshot.snapshot.encode().await.map_err(|error| {
            tracing::warn!(%error, "failed to read the Raft snapshot to send to a peer");
            StreamingError::Unreachable(Unreachable::new(&error))
        })?;
        let head = v1::SnapshotHead {
            peer: self.own_identity(),
            vote: Some(codec::vote_to_wire(&vote)),
            ..snapshot::to_header(&snapshot.meta, bytes.len())
        };
        let transfer_time = Duration::from_secs(bytes.len() as u64 / MIN_SNAPSHOT_BYTES_PER_SEC);
        let head = stream::iter([v1::snapshot_chunk::Part::Head(head)]);
        let data = stream::iter((0..bytes.len()).step_by(SNAPSHOT_CHUNK_BYTES)).map(move |at| {
            let end = bytes.len().min(at + SNAPSHOT_CHUNK_BYTES);
            v1::snapshot_chunk::Part::Data(bytes.slice(at..end))
        });
        let chunks = head
            .chain(data)
            .map(|part| v1::SnapshotChunk { part: Some(part) });
        let timeout = SNAPSHOT_TIMEOUT + transfer_time;
        let call = |mut client: GrpcClient| async move { client.snapshot(chunks).await };
        let response = self
            .call(PeerConnectionPurpose::Snapshot, timeout, call)
            .await
            .map_err(|status| StreamingError::Unreachable(Unreachable::from_string(status)))?;
        codec::vote_from_wire(response.vote)
            .map_err(|error| StreamingError::Network(NetworkError::new(&error)))
    }
}

impl NetSnapshot<OpenraftTypeConfig> for PeerClient {
    type SnapshotData = SnapshotData;

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: alias::SnapshotOf<OpenraftTypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<OpenraftTypeConfig>, StreamingError<OpenraftTypeConfig>> {
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            vote = self.send_snapshot(vote, snapshot) => Ok(SnapshotResponse::new(vote?)),
        }
    }
}

impl NetBackoff<OpenraftTypeConfig> for PeerClient {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_BACKOFF)))
    }
}

/// A peer's response to a read index request.
pub(crate) enum ReadIndexResult {
    Index(LogIndex),
    NotLeader,
}

impl RaftNetwork {
    /// Queries `peers`, and returns the highest applied log id among those that respond within
    /// `timeout`.
    pub(crate) async fn max_applied(
        &self,
        peers: &BTreeSet<NodeId>,
        timeout: Duration,
    ) -> Option<RaftLogId> {
        let no_address = NodeAddress::default();
        let requests = peers.iter().map(|peer| {
            let client = self.client_for(*peer, &no_address, PeerConnectionPurpose::Control);
            async move { client.hello(timeout).await.ok()?.applied }
        });
        let responses = futures_util::future::join_all(requests).await;
        let last = responses.into_iter().flatten().max_by_key(|id| id.index);
        last.map(codec::log_id_from_wire)
    }
}

impl PeerClient {
    /// Sends this node's identity and start history to the peer. The response indicates whether the
    /// peer considers this node's Raft directory stale.
    pub(crate) async fn hello(&self, timeout: Duration) -> Result<v1::HelloResponse, Status> {
        let request = v1::HelloRequest {
            peer: self.own_identity(),
        };
        let call = |mut client: GrpcClient| async move { client.hello(request).await };
        self.call(PeerConnectionPurpose::Control, timeout, call)
            .await
    }

    pub(crate) async fn read_index(&self, timeout: Duration) -> Result<ReadIndexResult, Status> {
        use v1::read_index_response::Result as Answer;
        let request = v1::ReadIndexRequest {
            peer: self.own_identity(),
        };
        let call = |mut client: GrpcClient| async move { client.read_index(request).await };
        let response = self
            .call(PeerConnectionPurpose::Control, timeout, call)
            .await?;
        Ok(match response.result {
            Some(Answer::Read(id)) => ReadIndexResult::Index(LogIndex(id.index)),
            Some(Answer::NotLeader(_)) | None => ReadIndexResult::NotLeader,
        })
    }
}
