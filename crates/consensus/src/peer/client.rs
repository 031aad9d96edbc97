//! The client side of the Raft transport. It implements openraft's network traits with one [`Link`]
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
use quorate_wire::v1::{self, raft_client::RaftClient};
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::codec::{self, CodecError};
use crate::lease::Lease;
use crate::peer::dialer::{Dialer, LOG_WAIT, Line};
use crate::peer::identity::Peers;
use crate::peer::is_of_one_log;
use crate::peer::patience::Patience;
use crate::peer::piggyback::Piggyback;
use crate::snapshot::{self, SnapshotData};
use crate::types::{NodeAddress, RaftLogId, RaftVote, TypeConfig, leader_id};

type Client = RaftClient<Channel>;
type AppendResult = Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Delay between attempts to replicate to an unreachable node. A returning node waits at most this
/// long for replication to resume; heartbeats reach it sooner.
const BACKOFF: Duration = Duration::from_millis(100);

/// Size of the chunks in which a snapshot is sent.
const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;

/// Time allowed for the receiver to make a snapshot durable, in addition to the transfer time.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);
/// The lowest supported bandwidth, used to compute the transfer timeout of a snapshot.
const SNAPSHOT_BYTES_PER_SECOND: u64 = 50_000;

/// Function that returns the time since boot, from the node's `Net` implementation.
pub(crate) type BootTime = Arc<dyn Fn() -> Duration + Send + Sync>;

/// Factory for Raft peer clients, which holds the state that they share.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) lease: Arc<Lease>,
    pub(crate) boot_time: BootTime,
    pub(crate) patience: Arc<Patience>,
}

impl Network {
    pub(crate) fn link(&self, target: NodeId, node: &NodeAddress, line: Line) -> Link {
        Link {
            network: self.clone(),
            target,
            node: node.clone(),
            line,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: u64, node: &NodeAddress) -> Link {
        self.link(NodeId(target), node, Line::Log)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &NodeAddress) -> Link {
        self.link(NodeId(target), node, Line::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &NodeAddress) -> Link {
        self.link(NodeId(target), node, Line::Snapshot)
    }
}

/// Client for sending Raft requests to one peer over one kind of connection.
pub(crate) struct Link {
    network: Network,
    target: NodeId,
    node: NodeAddress,
    line: Line,
}

fn unreachable(error: impl Display) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(error))
}

fn broken(error: CodecError) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::new(&error))
}

impl Link {
    /// Sends a request and verifies the identity of the responder. For heartbeats and control
    /// requests, `timeout` is extended according to the peer's round-trip time.
    async fn call<T, F>(
        &self,
        line: Line,
        timeout: Duration,
        call: impl FnOnce(Client) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let patience = line.is_for_small().then_some(&self.network.patience);
        let longest = patience.map_or(timeout, |patience| patience.with(self.target, timeout));
        let client = self
            .network
            .dialer
            .client(self.target, &self.node.address, line)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let asked = Instant::now();
        let answer = tokio::time::timeout(longest, call(client))
            .await
            .unwrap_or_else(|_| Err(Status::deadline_exceeded("the Raft request to the peer timed out")));
        let answer = self.check(line, answer).await;
        match (patience, &answer) {
            (Some(patience), Ok(_)) => patience.on_answer(self.target, asked.elapsed()),
            (Some(patience), Err(status)) if status.code() == Code::DeadlineExceeded => {
                patience.on_silence(self.target);
            }
            _ => {}
        }
        if answer.is_err() {
            self.network.dialer.forget(self.target, line);
        }
        answer
    }

    /// Verifies that the response comes from the expected node and Raft directory, and records
    /// whether the two nodes reject each other.
    async fn check<T>(
        &self,
        line: Line,
        answer: Result<tonic::Response<T>, Status>,
    ) -> Result<T, Status> {
        let peers = &self.network.peers;
        let checked = match answer {
            Ok(response) => {
                let registered = (self.node.incarnation != Incarnation::default())
                    .then_some(self.node.incarnation);
                peers
                    .check_answer(response.metadata(), self.target, registered)
                    .await
                    .map(|()| response.into_inner())
            }
            Err(status) => Err(status),
        };
        match &checked {
            // A successful control request does not clear a rejection, because `Hello` is served to
            // any node.
            Ok(_) if line != Line::Control => peers.on_agreed(self.target),
            Ok(_) => {}
            // One of the two nodes rejected the other's identity.
            Err(status) if status.code() == Code::FailedPrecondition => {
                peers.on_refused(self.target, status.message());
            }
            Err(_) => {}
        }
        checked
    }

    pub(crate) fn introduce(&self) -> Option<v1::Peer> {
        Some(self.network.peers.introduce(self.target))
    }

    async fn heartbeat(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
        timeout: Duration,
    ) -> AppendResult {
        let leader = leader_id(request.vote.leader_id);
        let message = v1::HeartbeatRequest {
            peer: self.introduce(),
            vote: Some(codec::vote_to_wire(&request.vote)),
            previous: request.prev_log_id.map(codec::log_id_to_wire),
            committed: request.leader_commit.map(codec::log_id_to_wire),
        };
        // Take the time before sending. The follower's promise not to vote starts when the
        // heartbeat arrives, which is later, so the lease ends first.
        let stamp = (self.network.boot_time)();
        let call = |mut client: Client| async move { client.heartbeat(message).await };
        let answer = self.call(Line::Heartbeat, timeout, call).await;
        let answer = answer.map_err(unreachable)?;
        let result = heartbeat_result(answer, request.prev_log_id).map_err(broken)?;
        if !matches!(result, Err(HigherVote(_))) {
            self.network.lease.record(leader, self.target, stamp);
        }
        Ok(result)
    }

    async fn append(
        &self,
        input: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
        timeout: Duration,
    ) -> Result<BoxStream<'static, AppendResult>, RPCError<TypeConfig>> {
        let mut peer = self.introduce();
        let requests = input.map(move |request| append_to_wire(&request, peer.take()));
        let call = |mut client: Client| async move { client.append(requests).await };
        let answers = self.call(Line::Log, timeout, call).await;
        let answers = answers.map_err(unreachable)?;
        let (dialer, target) = (self.network.dialer.clone(), self.target);
        Ok(Box::pin(answers.map(move |answer| match answer {
            Ok(answer) => append_result(answer).map_err(broken),
            Err(status) => {
                dialer.forget(target, Line::Log);
                Err(unreachable(status))
            }
        })))
    }
}

fn append_to_wire(
    request: &AppendEntriesRequest<TypeConfig>,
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

fn append_result(answer: v1::AppendResponse) -> Result<StreamAppendResult<TypeConfig>, CodecError> {
    use v1::append_response::Result as Answer;
    Ok(match answer.result.ok_or(CodecError::Missing("result"))? {
        Answer::Appended(appended) => Ok(appended.last.map(codec::log_id_from_wire)),
        Answer::Conflict(at) => Err(Conflict(codec::log_id_from_wire(at))),
        Answer::HigherVote(vote) => Err(HigherVote(codec::vote_from_wire(Some(vote))?)),
    })
}

fn heartbeat_result(
    answer: v1::HeartbeatResponse,
    previous: Option<RaftLogId>,
) -> Result<StreamAppendResult<TypeConfig>, CodecError> {
    use v1::heartbeat_response::Result as Answer;
    Ok(match answer.result.ok_or(CodecError::Missing("result"))? {
        Answer::Complete(_) => Ok(previous),
        Answer::Appended(appended) => Ok(appended.last.map(codec::log_id_from_wire)),
        Answer::Conflict(_) => Err(Conflict(
            previous.ok_or(CodecError::Missing("previous log id"))?,
        )),
        Answer::HigherVote(vote) => Err(HigherVote(codec::vote_from_wire(Some(vote))?)),
    })
}

impl NetStreamAppend<TypeConfig> for Link {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendResult>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let mut input = input.take_while(|request| {
            let sent = is_of_one_log(request);
            if !sent {
                tracing::info!(%request, "no longer the Raft leader; not replicating entries from \
                     the new leader's log");
            }
            ready(sent)
        });
        Box::pin(async move {
            // openraft's backoff sleeps inside this stream. Poll it before connecting, or a dead
            // node would be dialed in a tight loop.
            let Some(first) = input.next().await else {
                return Ok(stream::empty().boxed());
            };
            if self.line == Line::Heartbeat {
                let result = self.heartbeat(first, option.hard_ttl()).await?;
                return Ok(stream::iter([Ok(result)]).boxed());
            }
            let input = stream::iter([first]).chain(input);
            // The response stream starts only after the peer has received the first request, which
            // can be a full batch of entries.
            let timeout = option.hard_ttl().max(LOG_WAIT);
            self.append(Piggyback::new(input), timeout).await
        })
    }
}

impl NetVote<TypeConfig> for Link {
    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let message = vote_to_wire(&request, self.introduce());
        let call = |mut client: Client| async move { client.vote(message).await };
        let answer = self.call(Line::Control, option.hard_ttl(), call).await;
        vote_result(answer.map_err(unreachable)?).map_err(broken)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let message = vote_to_wire(&request, self.introduce());
        let call = |mut client: Client| async move { client.pre_vote(message).await };
        let answer = self.call(Line::Control, option.hard_ttl(), call).await;
        vote_result(answer.map_err(unreachable)?).map_err(broken)
    }
}

fn vote_to_wire(request: &VoteRequest<TypeConfig>, peer: Option<v1::Peer>) -> v1::VoteRequest {
    v1::VoteRequest {
        peer,
        vote: Some(codec::vote_to_wire(&request.vote)),
        last: request.last_log_id.map(codec::log_id_to_wire),
        leadership_transfer: request.leadership_transfer,
    }
}

fn vote_result(answer: v1::VoteResponse) -> Result<VoteResponse<TypeConfig>, CodecError> {
    Ok(VoteResponse::new(
        codec::vote_from_wire(answer.vote)?,
        answer.last.map(codec::log_id_from_wire),
        answer.granted,
    ))
}

impl NetTransferLeader<TypeConfig> for Link {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let message = v1::TransferLeaderRequest {
            peer: self.introduce(),
            from: Some(codec::vote_to_wire(request.from_leader())),
            to: *request.to_node_id(),
            last: request.last_log_id().copied().map(codec::log_id_to_wire),
        };
        let call = |mut client: Client| async move { client.transfer_leader(message).await };
        let answer = self.call(Line::Control, option.hard_ttl(), call).await;
        transfer_result(answer.map_err(unreachable)?).map_err(broken)
    }
}

fn transfer_result(
    answer: v1::TransferLeaderResponse,
) -> Result<TransferLeaderResponse<TypeConfig>, CodecError> {
    use v1::transfer_leader_response::Result as Answer;
    Ok(match answer.result.ok_or(CodecError::Missing("result"))? {
        Answer::Accepted(_) => Ok(()),
        Answer::VoteChanged(changed) => Err(TransferLeaderError::VoteChanged {
            expected: codec::vote_from_wire(changed.expected)?,
            actual: codec::vote_from_wire(changed.actual)?,
        }),
        Answer::LogNotSynced(behind) => Err(TransferLeaderError::LogNotFlushed {
            expected: behind.expected.map(codec::log_id_from_wire),
            actual: behind.actual.map(codec::log_id_from_wire),
        }),
    })
}

impl Link {
    async fn send_snapshot(
        &self,
        vote: RaftVote,
        snapshot: alias::SnapshotOf<TypeConfig, SnapshotData>,
    ) -> Result<RaftVote, StreamingError<TypeConfig>> {
        let bytes = snapshot.snapshot.encode().await.map_err(|error| {
            tracing::warn!(%error, "failed to read the Raft snapshot to send to a peer");
            StreamingError::Unreachable(Unreachable::new(&error))
        })?;
        let head = v1::SnapshotHead {
            peer: self.introduce(),
            vote: Some(codec::vote_to_wire(&vote)),
            ..snapshot::head(&snapshot.meta, bytes.len())
        };
        let on_its_way = Duration::from_secs(bytes.len() as u64 / SNAPSHOT_BYTES_PER_SECOND);
        let head = stream::iter([v1::snapshot_chunk::Part::Head(head)]);
        let data = stream::iter((0..bytes.len()).step_by(SNAPSHOT_CHUNK_BYTES)).map(move |at| {
            let end = bytes.len().min(at + SNAPSHOT_CHUNK_BYTES);
            v1::snapshot_chunk::Part::Data(bytes.slice(at..end))
        });
        let chunks = head
            .chain(data)
            .map(|part| v1::SnapshotChunk { part: Some(part) });
        let timeout = SNAPSHOT_TIMEOUT + on_its_way;
        let call = |mut client: Client| async move { client.snapshot(chunks).await };
        let answer = self
            .call(Line::Snapshot, timeout, call)
            .await
            .map_err(|status| StreamingError::Unreachable(Unreachable::from_string(status)))?;
        codec::vote_from_wire(answer.vote)
            .map_err(|error| StreamingError::Network(NetworkError::new(&error)))
    }
}

impl NetSnapshot<TypeConfig> for Link {
    type SnapshotData = SnapshotData;

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: alias::SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            vote = self.send_snapshot(vote, snapshot) => Ok(SnapshotResponse::new(vote?)),
        }
    }
}

impl NetBackoff<TypeConfig> for Link {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(BACKOFF)))
    }
}

/// A peer's response to a read index request.
pub(crate) enum ReadIndexAnswer {
    At(LogIndex),
    NotLeader,
}

impl Network {
    /// Queries `peers`, and returns the highest applied log id among those that respond within
    /// `timeout`.
    pub(crate) async fn applied_by(
        &self,
        peers: &BTreeSet<NodeId>,
        timeout: Duration,
    ) -> Option<RaftLogId> {
        let nowhere = NodeAddress::default();
        let asked = peers.iter().map(|peer| {
            let link = self.link(*peer, &nowhere, Line::Control);
            async move { link.hello(timeout).await.ok()?.applied }
        });
        let answers = futures_util::future::join_all(asked).await;
        let last = answers.into_iter().flatten().max_by_key(|id| id.index);
        last.map(codec::log_id_from_wire)
    }
}

impl Link {
    /// Sends this node's identity and start history to the peer. The response indicates whether the
    /// peer considers this node's Raft directory stale.
    pub(crate) async fn hello(&self, timeout: Duration) -> Result<v1::HelloResponse, Status> {
        let request = v1::HelloRequest {
            peer: self.introduce(),
        };
        let call = |mut client: Client| async move { client.hello(request).await };
        self.call(Line::Control, timeout, call).await
    }

    pub(crate) async fn read_index(&self, timeout: Duration) -> Result<ReadIndexAnswer, Status> {
        use v1::read_index_response::Result as Answer;
        let request = v1::ReadIndexRequest {
            peer: self.introduce(),
        };
        let call = |mut client: Client| async move { client.read_index(request).await };
        let answer = self.call(Line::Control, timeout, call).await?;
        Ok(match answer.result {
            Some(Answer::Read(id)) => ReadIndexAnswer::At(LogIndex(id.index)),
            Some(Answer::NotLeader(_)) | None => ReadIndexAnswer::NotLeader,
        })
    }
}
