//! The server side of the Raft transport. It verifies the sender of each request and then passes
//! the request to openraft.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;

use bytes::BytesMut;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, TransferLeaderError,
    TransferLeaderRequest, VoteRequest,
};
use openraft::{RaftLogReader, alias};
use parking_lot::Mutex;
use prost::Message;
use quorate_net::CallerIdentity;
use quorate_types::{NodeId, Rule};
use quorate_wire::v1;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use crate::candidacy::CandidateIdentity;
use crate::codec::{self, RaftCodecError};
use crate::election_backoff::ElectionBackoff;
use crate::fatal::FatalRaftError;
use crate::lease::LeaderLease;
use crate::log::{LogReader, LogWriter};
use crate::peer::client::BootClock;
use crate::peer::identity::{PeerVerifier, RegisteredIncarnation};
use crate::peer::is_consistent_append;
use crate::raft_dir_state::RaftDirIntegrity;
use crate::shutdown::ShutdownFlag;
use crate::snapshot::{self, SnapshotData};
use crate::state_machine::Raft;
use crate::types::{OpenraftTypeConfig, RaftLogId, RaftVote, leader_id};

/// Maximum bytes of entries per append stream that are received but not synced yet. At the limit
/// the leader has to wait, so that a slow disk cannot exhaust memory.
const UNSYNCED_BYTES_MAX: usize = 8 << 20;

/// Maximum size of a snapshot from a peer. The declared length is not preallocated, but the
/// received data needs a limit too.
const SNAPSHOT_BYTES_MAX: u64 = 1 << 30;

/// The gRPC handler for Raft requests from this node's peers.
pub struct RaftPeerService {
    pub(crate) raft: Raft,
    pub(crate) peers: Arc<PeerVerifier>,
    pub(crate) log: LogReader,
    pub(crate) writer: LogWriter,
    /// End of the startup vote delay. Until then, a leader may still rely on a promise not to vote
    /// that this node made before its restart and has forgotten.
    pub(crate) vote_delay_until: Option<Instant>,
    pub(crate) candidacy: CandidateIdentity,
    pub(crate) lease: Arc<LeaderLease>,
    pub(crate) backoff: Arc<ElectionBackoff>,
    pub(crate) boot_time: BootClock,
    pub(crate) raft_dir_state: watch::Receiver<RaftDirIntegrity>,
    pub(crate) fatal_tx: watch::Sender<Option<FatalRaftError>>,
    pub(crate) stopping: ShutdownFlag,
}

type AppendResponseStream = Pin<Box<dyn Stream<Item = Result<v1::AppendResponse, Status>> + Send>>;

pub(super) fn invalid_argument(error: RaftCodecError) -> Status {
    let cause = std::error::Error::source(&error).map(ToString::to_string);
    Status::invalid_argument(format!("{error}: {}", cause.unwrap_or_default()))
}

pub(super) fn raft_stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("Raft has stopped: {error}"))
}

impl RaftPeerService {
    /// Verifies the sender of a request that relies on this node's Raft state, and returns its node
    /// id.
    ///
    /// The caller's certificate must match the node that it claims to be, its identity must be
    /// valid, and this node's own Raft directory must be intact.
    async fn check_sender(
        &self,
        caller: &CallerIdentity,
        peer: Option<v1::Peer>,
        registered: RegisteredIncarnation,
    ) -> Result<NodeId, Status> {
        if let Some(peer) = &peer
            && !caller.may_act_as(NodeId(peer.from))
        {
            let reason = format!(
                "the client certificate does not belong to node {}",
                peer.from
            );
            return Err(Status::failed_precondition(reason));
        }
        let from = self.peers.check(peer, registered).await?;
        match self.raft_dir_state.borrow().exclusion_reason() {
            Some(reason) => Err(Status::failed_precondition(reason)),
            None => Ok(from),
        }
    }

    /// Returns whether the calling member's Raft directory is a stale copy, or `None` if this node
    /// cannot determine that.
    async fn is_peer_stale(
        &self,
        caller: &CallerIdentity,
        peer: Option<v1::Peer>,
    ) -> Result<Option<bool>, Status> {
        let metrics = self.raft.metrics();
        let is_member = |peer: &v1::Peer| {
            let metrics = metrics.borrow_watched();
            let member = metrics.membership_config.get_node(&peer.from);
            member.is_some_and(|member| member.incarnation.0 == peer.incarnation)
        };
        let Some(peer) =
            peer.filter(|peer| caller.may_act_as(NodeId(peer.from)) && is_member(peer))
        else {
            return Ok(None);
        };
        if !self.peers.is_addressed_to_us(&peer) {
            return Ok(None);
        }
        let result = self.peers.record_peer_start(&peer).await;
        let result = result.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Some(result.is_err()))
    }

    /// Returns whether this node follows `vote` and its log already contains the snapshot's `last`
    /// entry, and therefore all earlier entries.
    ///
    /// A leader sends such a snapshot when the responses that reported the follower's progress were
    /// lost. It must not be installed: openraft (0.10.0-alpha.37) would treat the log as ending at
    /// the snapshot although it continues, and reports an invalid state in debug builds.
    async fn log_covers_snapshot(&self, vote: RaftVote, last: Option<RaftLogId>) -> bool {
        let Some(last) = last else { return false };
        let is_following = self
            .raft
            .with_raft_state(move |state| *state.vote_ref() == vote);
        if !matches!(is_following.await, Ok(true)) {
            return false;
        }
        let mut log = self.log.clone();
        let found = log.try_get_log_entries(last.index..=last.index).await;
        let has_entry =
            found.is_ok_and(|found| found.first().is_some_and(|entry| entry.log_id == last));
        // The empty synced write makes all earlier writes durable. The entry is committed, so no
        // leader will truncate it.
        has_entry && self.writer.write_synced(Vec::new()).await.is_ok()
    }

    /// Rejects votes and leadership transfers for one lease duration after startup. openraft does
    /// not persist leases, so the previous leader may still rely on this node's promise not to
    /// vote.
    fn check_vote_delay(&self) -> Result<(), Status> {
        match self.vote_delay_until {
            Some(until) if Instant::now() < until => Err(Status::unavailable(
                "this node has just started and does not vote yet",
            )),
            _ => Ok(()),
        }
    }

    /// Handles a heartbeat, and responds without waiting for pending log syncs.
    ///
    /// The response only promises not to elect another leader for a while, and says nothing about
    /// the log. So it only requires that this node's vote for the leader is on disk. openraft
    /// itself responds only after all earlier entries are synced, which under load can take longer
    /// than the lease.
    async fn handle_heartbeat(
        &self,
        heartbeat: AppendEntriesRequest<OpenraftTypeConfig>,
    ) -> Result<AppendEntriesResponse<OpenraftTypeConfig>, Status> {
        let vote = heartbeat.vote;
        let mut response = std::pin::pin!(self.raft.append_entries(heartbeat));
        // This query is queued after the heartbeat, so by the time it runs, openraft has either
        // accepted or rejected the heartbeat.
        let (query_tx, query_rx) = oneshot::channel();
        let vote_check = async {
            let query = self.raft.external_request(move |state| {
                // The receiver is gone if openraft's own response arrived first.
                let _ = query_tx.send(*state.vote_ref() == vote);
            });
            query.await.map_err(raft_stopped)?;
            query_rx.await.map_err(raft_stopped)
        };
        let is_following = tokio::select! {
            biased;
            response = &mut response => return response.map_err(raft_stopped),
            is_following = vote_check => is_following?,
        };
        if let Some(response) = response.as_mut().now_or_never() {
            return response.map_err(raft_stopped);
        }
        if is_following && self.raft.watch_vote_progress().get() == Some(vote) {
            return Ok(AppendEntriesResponse::Success);
        }
        response.await.map_err(raft_stopped)
    }

    /// Verifies the sender of a vote request, whose incarnation must be the one in the Raft
    /// membership.
    ///
    /// The incarnation is not checked if the candidate's log is longer than this node's: it may be
    /// a member according to entries that this node has not received yet. In that case the
    /// candidate's own log decides whether it can be elected.
    async fn check_candidate(
        &self,
        request: Request<v1::VoteRequest>,
    ) -> Result<(NodeId, VoteRequest<OpenraftTypeConfig>), Status> {
        let caller = CallerIdentity::from_request(&request);
        let request = request.into_inner();
        let metrics = self.raft.metrics();
        let (registered, own_last, excluded_by) = {
            let metrics = metrics.borrow_watched();
            let from = request.peer.as_ref().map(|peer| peer.from);
            let membership = &metrics.membership_config;
            let node = from.and_then(|from| membership.get_node(&from).cloned());
            let is_voter =
                from.is_some_and(|from| membership.voter_ids().any(|voter| voter == from));
            // Only a committed membership can exclude a candidate, because an uncommitted entry may
            // still be truncated.
            let excluded_by =
                (*membership.log_id()).filter(|at| !is_voter && Some(*at) <= metrics.last_applied);
            (
                node.map(|node| node.incarnation),
                metrics.last_log_index,
                excluded_by,
            )
        };
        // A node without a log is not a member yet, or has lost its Raft directory.
        if own_last.is_none() {
            return Err(Status::unavailable(
                "this node has an empty Raft log and does not vote",
            ));
        }
        // The candidate was removed or never was a voter, and its log does not even contain that
        // membership, so it cannot know of a later change. Its election attempt could only disrupt
        // the cluster.
        let last = request.last.map(codec::log_id_from_wire);
        if let Some(at) = excluded_by
            && last < Some(at)
        {
            let from = self.check_sender(&caller, request.peer, None).await?;
            return Err(Status::failed_precondition(format!(
                "node {from} is not a voter in this cluster"
            )));
        }
        let candidate_last = request.last.as_ref().map(|last| last.index);
        let registered: RegisteredIncarnation = registered
            .filter(|incarnation| incarnation.0 != 0)
            .filter(|_| candidate_last <= own_last);
        let from = self.check_sender(&caller, request.peer, registered).await?;
        self.check_vote_delay()?;
        let vote = VoteRequest {
            vote: codec::vote_from_wire(request.vote).map_err(invalid_argument)?,
            last_log_id: request.last.map(codec::log_id_from_wire),
            leadership_transfer: request.leadership_transfer,
        };
        Ok((from, vote))
    }
}

fn append_from_wire(
    request: v1::AppendRequest,
) -> Result<AppendEntriesRequest<OpenraftTypeConfig>, RaftCodecError> {
    let request = AppendEntriesRequest {
        vote: codec::vote_from_wire(request.vote)?,
        prev_log_id: request.previous.map(codec::log_id_from_wire),
        leader_commit: request.committed.map(codec::log_id_from_wire),
        entries: request
            .entries
            .into_iter()
            .map(codec::entry_from_wire)
            .collect::<Result<_, _>>()?,
    };
    match is_consistent_append(&request) {
        true => Ok(request),
        false => Err(RaftCodecError::InconsistentEntries),
    }
}

/// Limits the bytes of one append stream that are received but not synced yet.
#[derive(Clone)]
struct UnsyncedBytesLimiter {
    capacity: Arc<Semaphore>,
    permits: Arc<Mutex<VecDeque<OwnedSemaphorePermit>>>,
}

impl UnsyncedBytesLimiter {
    fn new() -> Self {
        Self {
            capacity: Arc::new(Semaphore::new(UNSYNCED_BYTES_MAX)),
            permits: Arc::default(),
        }
    }

    async fn acquire(&self, bytes: usize) {
        let bytes = u32::try_from(bytes.min(UNSYNCED_BYTES_MAX)).unwrap_or(u32::MAX);
        let capacity = self.capacity.clone();
        let permit = capacity
            .acquire_many_owned(bytes)
            .await
            .expect("the semaphore is never closed");
        let mut permits = self.permits.lock();
        permits.push_back(permit);
    }

    fn release(&self) {
        let mut permits = self.permits.lock();
        permits.pop_front();
    }
}

/// Decodes the requests of an append stream. The stream ends at the first invalid request, after
/// which the leader opens a new one.
fn append_requests(
    first: v1::AppendRequest,
    rest: Streaming<v1::AppendRequest>,
    unsynced: UnsyncedBytesLimiter,
    from: NodeId,
) -> impl Stream<Item = AppendEntriesRequest<OpenraftTypeConfig>> + Send {
    let requests = stream::iter([Ok(first)]).chain(rest);
    stream::unfold(Some((requests, unsynced)), move |state| async move {
        let (mut requests, unsynced) = state?;
        let request: v1::AppendRequest = requests.next().await?.ok()?;
        let bytes = request.encoded_len();
        match append_from_wire(request) {
            Ok(mut request) => {
                if !Rule::ApplyWhatIsCommitted.holds() {
                    let last = request.entries.last().map(|entry| entry.log_id);
                    request.leader_commit = last.max(request.leader_commit);
                }
                unsynced.acquire(bytes).await;
                Some((request, Some((requests, unsynced))))
            }
            Err(error) => {
                tracing::error!(
                    peer = %from,
                    %error,
                    cause = ?error,
                    "failed to decode an append request from the Raft leader"
                );
                None
            }
        }
    })
}

fn append_response(
    result: Result<
        Option<alias::LogIdOf<OpenraftTypeConfig>>,
        StreamAppendError<OpenraftTypeConfig>,
    >,
) -> v1::AppendResponse {
    use v1::append_response::Result as Answer;
    let result = match result {
        Ok(last) => Answer::Appended(v1::Appended {
            last: last.map(codec::log_id_to_wire),
        }),
        Err(StreamAppendError::Conflict(at)) => Answer::Conflict(codec::log_id_to_wire(at)),
        Err(StreamAppendError::HigherVote(vote)) => Answer::HigherVote(codec::vote_to_wire(&vote)),
    };
    v1::AppendResponse {
        result: Some(result),
    }
}

fn heartbeat_response(result: AppendEntriesResponse<OpenraftTypeConfig>) -> v1::HeartbeatResponse {
    use v1::heartbeat_response::Result as Answer;
    let result = match result {
        AppendEntriesResponse::Success => Answer::Complete(v1::Complete {}),
        AppendEntriesResponse::PartialSuccess(last) => Answer::Appended(v1::Appended {
            last: last.map(codec::log_id_to_wire),
        }),
        AppendEntriesResponse::Conflict => Answer::Conflict(v1::Conflict {}),
        AppendEntriesResponse::HigherVote(vote) => Answer::HigherVote(codec::vote_to_wire(&vote)),
    };
    v1::HeartbeatResponse {
        result: Some(result),
    }
}

fn vote_response(response: openraft::raft::VoteResponse<OpenraftTypeConfig>) -> v1::VoteResponse {
    v1::VoteResponse {
        vote: Some(codec::vote_to_wire(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.map(codec::log_id_to_wire),
    }
}

async fn receive_snapshot(
    mut chunks: Streaming<v1::SnapshotChunk>,
    length: u64,
) -> Result<BytesMut, Status> {
    let mut bytes = BytesMut::new();
    while let Some(chunk) = chunks.message().await? {
        let Some(v1::snapshot_chunk::Part::Data(data)) = chunk.part else {
            return Err(Status::invalid_argument(
                "expected a data chunk after the snapshot header",
            ));
        };
        bytes.extend_from_slice(&data);
        if bytes.len() as u64 > length.min(SNAPSHOT_BYTES_MAX) {
            return Err(Status::invalid_argument(
                "the snapshot exceeds its declared length or the size limit",
            ));
        }
    }
    match bytes.len() as u64 == length {
        true => Ok(bytes),
        false => Err(Status::invalid_argument(
            "the snapshot is shorter than its declared length",
        )),
    }
}

#[tonic::async_trait]
impl v1::raft_server::Raft for RaftPeerService {
    type AppendStream = AppendResponseStream;

    async fn append(
        &self,
        request: Request<Streaming<v1::AppendRequest>>,
    ) -> Result<Response<AppendResponseStream>, Status> {
        let caller = CallerIdentity::from_request(&request);
        let mut requests = request.into_inner();
        let mut first = requests
            .message()
            .await?
            .ok_or_else(|| Status::invalid_argument("the append stream is empty"))?;
        // Do not check the leader's incarnation against this node's membership, which may be
        // outdated. The nodes that elected it have already checked it.
        let from = self.check_sender(&caller, first.peer.take(), None).await?;
        self.check_not_stale(first.vote.as_ref()).await?;
        let unsynced = UnsyncedBytesLimiter::new();
        let requests = append_requests(first, requests, unsynced.clone(), from);
        // openraft reads the requests in a separate task. Responses release the unsynced-bytes
        // permits, so that task would wait forever once the response stream is dropped. End the
        // request stream at that point.
        let (drop_guard, responses_dropped) = oneshot::channel::<()>();
        let requests = requests.take_until(responses_dropped);
        // An open stream outlives the graceful shutdown of the gRPC server.
        let requests = self.stopping.clone().guard(requests, None);
        let responses = self.raft.stream_append(requests).map(move |response| {
            let _until_dropped = &drop_guard;
            unsynced.release();
            response.map(append_response).map_err(raft_stopped)
        });
        let stopped = Err(raft_stopped("the node is shutting down"));
        let responses = self.stopping.clone().guard(responses, Some(stopped));
        Ok(self
            .peers
            .respond(from, Box::pin(responses) as AppendResponseStream))
    }

    async fn heartbeat(
        &self,
        request: Request<v1::HeartbeatRequest>,
    ) -> Result<Response<v1::HeartbeatResponse>, Status> {
        let caller = CallerIdentity::from_request(&request);
        let request = request.into_inner();
        let from = self.check_sender(&caller, request.peer, None).await?;
        self.check_not_stale(request.vote.as_ref()).await?;
        let append = AppendEntriesRequest::<OpenraftTypeConfig> {
            vote: codec::vote_from_wire(request.vote).map_err(invalid_argument)?,
            prev_log_id: request.previous.map(codec::log_id_from_wire),
            leader_commit: request.committed.map(codec::log_id_from_wire),
            entries: Vec::new(),
        };
        if request.has_recent_lease {
            let leader = leader_id(append.vote.leader_id);
            self.backoff.on_heartbeat(leader, Instant::now());
        }
        let response = self.handle_heartbeat(append).await?;
        Ok(self.peers.respond(from, heartbeat_response(response)))
    }

    async fn vote(
        &self,
        request: Request<v1::VoteRequest>,
    ) -> Result<Response<v1::VoteResponse>, Status> {
        let (from, vote) = self.check_candidate(request).await?;
        let response = self.raft.vote(vote).await.map_err(raft_stopped)?;
        Ok(self.peers.respond(from, vote_response(response)))
    }

    async fn pre_vote(
        &self,
        request: Request<v1::VoteRequest>,
    ) -> Result<Response<v1::VoteResponse>, Status> {
        let (from, vote) = self.check_candidate(request).await?;
        let response = self.raft.pre_vote(vote).await.map_err(raft_stopped)?;
        Ok(self.peers.respond(from, vote_response(response)))
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::TransferLeaderResponse>, Status> {
        use v1::transfer_leader_response::Result as Answer;
        let caller = CallerIdentity::from_request(&request);
        let request = request.into_inner();
        let from = self.check_sender(&caller, request.peer, None).await?;
        self.check_vote_delay()?;
        if request.to == self.candidacy.node.0 {
            self.check_may_campaign().await?;
        }
        let leader: RaftVote = codec::vote_from_wire(request.from).map_err(invalid_argument)?;
        let last = request.last.map(codec::log_id_from_wire);
        let transfer = TransferLeaderRequest::new(leader, request.to, last);
        let response = self.raft.handle_transfer_leader(transfer).await;
        let result = match response.map_err(raft_stopped)? {
            Ok(()) => Answer::Accepted(v1::TransferAccepted {}),
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                Answer::VoteChanged(v1::VoteChanged {
                    expected: Some(codec::vote_to_wire(&expected)),
                    actual: Some(codec::vote_to_wire(&actual)),
                })
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                Answer::LogNotSynced(v1::LogNotSynced {
                    expected: expected.map(codec::log_id_to_wire),
                    actual: actual.map(codec::log_id_to_wire),
                })
            }
        };
        let response = v1::TransferLeaderResponse {
            result: Some(result),
        };
        Ok(self.peers.respond(from, response))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<v1::SnapshotChunk>>,
    ) -> Result<Response<v1::SnapshotResponse>, Status> {
        let caller = CallerIdentity::from_request(&request);
        let mut chunks = request.into_inner();
        let first = chunks.message().await?.and_then(|chunk| chunk.part);
        let Some(v1::snapshot_chunk::Part::Head(mut head)) = first else {
            return Err(Status::invalid_argument(
                "the snapshot stream does not start with a header",
            ));
        };
        let from = self.check_sender(&caller, head.peer.take(), None).await?;
        self.check_not_stale(head.vote.as_ref()).await?;
        let vote = codec::vote_from_wire(head.vote.take()).map_err(invalid_argument)?;
        let length = head.length;
        let meta = snapshot::meta_from_header(head).map_err(invalid_argument)?;
        let bytes = receive_snapshot(chunks, length).await?.freeze();
        if self.log_covers_snapshot(vote, meta.last_log_id).await {
            tracing::info!(peer = %from, "not installing a Raft snapshot, because the log already \
                 contains all its entries");
            let vote = Some(codec::vote_to_wire(&vote));
            return Ok(self.peers.respond(from, v1::SnapshotResponse { vote }));
        }
        let snapshot = alias::SnapshotOf::<OpenraftTypeConfig, SnapshotData> {
            meta,
            snapshot: SnapshotData::Received(bytes),
        };
        let response = self.raft.install_full_snapshot(vote, snapshot).await;
        let response = v1::SnapshotResponse {
            vote: Some(codec::vote_to_wire(&response.map_err(raft_stopped)?.vote)),
        };
        Ok(self.peers.respond(from, response))
    }

    async fn read_index(
        &self,
        request: Request<v1::ReadIndexRequest>,
    ) -> Result<Response<v1::ReadIndexResponse>, Status> {
        use v1::read_index_response::Result as Answer;
        let caller = CallerIdentity::from_request(&request);
        let from = self
            .check_sender(&caller, request.into_inner().peer, None)
            .await?;
        let read = self
            .raft
            .get_read_linearizer(openraft::ReadPolicy::ReadIndex)
            .await;
        let result = match read {
            Ok(read) => Answer::Read(codec::log_id_to_wire(*read.read_log_id().log_id())),
            Err(error) => {
                tracing::debug!(peer = %from, %error, "failed to get a read index for a peer");
                Answer::NotLeader(v1::NotLeader::default())
            }
        };
        let response = v1::ReadIndexResponse {
            result: Some(result),
        };
        Ok(self.peers.respond(from, response))
    }

    /// Responds to any caller, even one that is not a member. A new node uses this request to find
    /// out whether a cluster already exists.
    async fn hello(
        &self,
        request: Request<v1::HelloRequest>,
    ) -> Result<Response<v1::HelloResponse>, Status> {
        let caller = CallerIdentity::from_request(&request);
        let peer = request.into_inner().peer;
        let from = peer.as_ref().map_or(0, |peer| peer.from);
        let is_stale = self.is_peer_stale(&caller, peer).await?;
        let applied = self.raft.metrics().borrow_watched().last_applied;
        let response = v1::HelloResponse {
            peer: Some(self.peers.identity_for(NodeId(from))),
            applied: applied.map(codec::log_id_to_wire),
            vouches: is_stale == Some(false),
            forgotten: is_stale == Some(true),
            leads: self.lease.is_held((self.boot_time)()),
        };
        Ok(self.peers.respond(NodeId(from), response))
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId;

    use super::*;
    use crate::single_node::start_single_node;
    use crate::types::RaftLeaderId as LeaderId;

    #[tokio::test]
    async fn log_covers_snapshot_only_if_entry_and_vote_match() {
        let consensus = start_single_node().await;
        let service = consensus.service();

        let (vote, last) = service
            .raft
            .with_raft_state(|state| (*state.vote_ref(), state.local_committed().copied()))
            .await
            .unwrap();
        let last = last.expect("a new leader commits an initial entry");
        assert!(service.log_covers_snapshot(vote, Some(last)).await);
        let first = RaftLogId { index: 0, ..last };
        assert!(
            !service.log_covers_snapshot(vote, Some(first)).await,
            "the entry at this index has another term"
        );
        let next = RaftLogId {
            index: last.index + 1,
            ..last
        };
        assert!(!service.log_covers_snapshot(vote, Some(next)).await);
        let other_leader = LeaderId::new(last.leader_id.term, 2);
        let other = RaftLogId::new(other_leader, last.index);
        assert!(!service.log_covers_snapshot(vote, Some(other)).await);
        let other_vote = RaftVote::new_committed(last.leader_id.term, 2);
        assert!(!service.log_covers_snapshot(other_vote, Some(last)).await);
        assert!(!service.log_covers_snapshot(vote, None).await);
        consensus.shutdown().await;
    }
}
