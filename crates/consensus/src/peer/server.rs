//! The server side of the Raft transport. It verifies the sender of each request and then passes
//! the request to openraft.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::BytesMut;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, TransferLeaderError,
    TransferLeaderRequest, VoteRequest,
};
use openraft::{RaftLogReader, alias};
use prost::Message;
use quorate_net::Caller;
use quorate_types::{NodeId, Rule};
use quorate_wire::v1;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use crate::candidacy::Candidacy;
use crate::codec::{self, CodecError};
use crate::fatal::FatalError;
use crate::folder_state::FolderState;
use crate::lease::Lease;
use crate::log::{LogReader, Writer};
use crate::machine::Raft;
use crate::peer::client::BootTime;
use crate::peer::identity::{Peers, Registered};
use crate::peer::is_of_one_log;
use crate::snapshot::{self, SnapshotData};
use crate::types::{RaftLogId, RaftVote, TypeConfig};

/// Maximum bytes of entries per append stream that are received but not synced yet. At the limit
/// the leader has to wait, so that a slow disk cannot exhaust memory.
const UNSYNCED_BYTES_MAX: usize = 8 << 20;

/// Maximum size of a snapshot from a peer. The declared length is not preallocated, but the
/// received data needs a limit too.
const SNAPSHOT_BYTES_MAX: u64 = 1 << 30;

/// The gRPC handler for Raft requests from this node's peers.
pub struct Service {
    pub(crate) raft: Raft,
    pub(crate) peers: Arc<Peers>,
    pub(crate) log: LogReader,
    pub(crate) writer: Writer,
    /// End of the startup vote delay. Until then, a leader may still rely on a promise not to vote
    /// that this node made before its restart and has forgotten.
    pub(crate) sits_out_until: Option<Instant>,
    pub(crate) candidacy: Candidacy,
    pub(crate) lease: Arc<Lease>,
    pub(crate) boot_time: BootTime,
    pub(crate) folder: watch::Receiver<FolderState>,
    pub(crate) to_fatal: watch::Sender<Option<FatalError>>,
}

type Appends = Pin<Box<dyn Stream<Item = Result<v1::AppendResponse, Status>> + Send>>;

pub(super) fn illegal(error: CodecError) -> Status {
    let cause = std::error::Error::source(&error).map(ToString::to_string);
    Status::invalid_argument(format!("{error}: {}", cause.unwrap_or_default()))
}

pub(super) fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("Raft has stopped: {error}"))
}

impl Service {
    /// Verifies the sender of a request that relies on this node's Raft state, and returns its node
    /// id.
    ///
    /// The caller's certificate must match the node that it claims to be, its identity must be
    /// valid, and this node's own Raft directory must be intact.
    async fn check(
        &self,
        caller: &Caller,
        peer: Option<v1::Peer>,
        registered: Registered,
    ) -> Result<NodeId, Status> {
        if let Some(peer) = &peer
            && !caller.speaks_for(NodeId(peer.from))
        {
            let why = format!("the client certificate does not belong to node {}", peer.from);
            return Err(Status::failed_precondition(why));
        }
        let from = self.peers.check(peer, registered).await?;
        match self.folder.borrow().why_out() {
            Some(why) => Err(Status::failed_precondition(why)),
            None => Ok(from),
        }
    }

    /// Returns whether the calling member's Raft directory is a stale copy, or `None` if this node
    /// cannot determine that.
    async fn is_old(
        &self,
        caller: &Caller,
        peer: Option<v1::Peer>,
    ) -> Result<Option<bool>, Status> {
        let metrics = self.raft.metrics();
        let is_member = |peer: &v1::Peer| {
            let metrics = metrics.borrow_watched();
            let member = metrics.membership_config.get_node(&peer.from);
            member.is_some_and(|member| member.incarnation.0 == peer.incarnation)
        };
        let Some(peer) =
            peer.filter(|peer| caller.speaks_for(NodeId(peer.from)) && is_member(peer))
        else {
            return Ok(None);
        };
        if !self.peers.is_meant(&peer) {
            return Ok(None);
        }
        let heard = self.peers.on_start(&peer).await;
        let heard = heard.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Some(heard.is_err()))
    }

    /// Returns whether this node follows `vote` and its log already contains the snapshot's `last`
    /// entry, and therefore all earlier entries.
    ///
    /// A leader sends such a snapshot when the responses that reported the follower's progress were
    /// lost. It must not be installed: openraft (0.10.0-alpha.37) would treat the log as ending at
    /// the snapshot although it continues, and reports an invalid state in debug builds.
    async fn has_all_of(&self, vote: RaftVote, last: Option<RaftLogId>) -> bool {
        let Some(last) = last else { return false };
        let obeys = self
            .raft
            .with_raft_state(move |state| *state.vote_ref() == vote);
        if !matches!(obeys.await, Ok(true)) {
            return false;
        }
        let mut log = self.log.clone();
        let found = log.try_get_log_entries(last.index..=last.index).await;
        let has = found.is_ok_and(|found| found.first().is_some_and(|entry| entry.log_id == last));
        // The empty synced write makes all earlier writes durable. The entry is committed, so no
        // leader will truncate it.
        has && self.writer.write_synced(Vec::new()).await.is_ok()
    }

    /// Rejects votes and leadership transfers for one lease duration after startup. openraft does
    /// not persist leases, so the previous leader may still rely on this node's promise not to
    /// vote.
    fn check_sat_out(&self) -> Result<(), Status> {
        match self.sits_out_until {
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
    async fn hear(
        &self,
        heartbeat: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendEntriesResponse<TypeConfig>, Status> {
        let vote = heartbeat.vote;
        let mut answer = std::pin::pin!(self.raft.append_entries(heartbeat));
        // This query is queued after the heartbeat, so by the time it runs, openraft has either
        // accepted or rejected the heartbeat.
        let (tell, told) = oneshot::channel();
        let taken_in = async {
            let look = self.raft.external_request(move |state| {
                // The receiver is gone if openraft's own response arrived first.
                let _ = tell.send(*state.vote_ref() == vote);
            });
            look.await.map_err(stopped)?;
            told.await.map_err(stopped)
        };
        let is_followed = tokio::select! {
            biased;
            answer = &mut answer => return answer.map_err(stopped),
            is_followed = taken_in => is_followed?,
        };
        if let Some(answer) = answer.as_mut().now_or_never() {
            return answer.map_err(stopped);
        }
        if is_followed && self.raft.watch_vote_progress().get() == Some(vote) {
            return Ok(AppendEntriesResponse::Success);
        }
        answer.await.map_err(stopped)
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
    ) -> Result<(NodeId, VoteRequest<TypeConfig>), Status> {
        let caller = Caller::of(&request);
        let request = request.into_inner();
        let metrics = self.raft.metrics();
        let (registered, own_last, excluded_by) = {
            let metrics = metrics.borrow_watched();
            let from = request.peer.as_ref().map(|peer| peer.from);
            let membership = &metrics.membership_config;
            let node = from.and_then(|from| membership.get_node(&from).cloned());
            let votes = from.is_some_and(|from| membership.voter_ids().any(|voter| voter == from));
            // Only a committed membership can exclude a candidate, because an uncommitted entry may
            // still be truncated.
            let excluded_by =
                (*membership.log_id()).filter(|at| !votes && Some(*at) <= metrics.last_applied);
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
            let from = self.check(&caller, request.peer, None).await?;
            return Err(Status::failed_precondition(format!(
                "node {from} is not a voter in this cluster"
            )));
        }
        let candidate_last = request.last.as_ref().map(|last| last.index);
        let registered: Registered = registered
            .filter(|incarnation| incarnation.0 != 0)
            .filter(|_| candidate_last <= own_last);
        let from = self.check(&caller, request.peer, registered).await?;
        self.check_sat_out()?;
        let vote = VoteRequest {
            vote: codec::vote_from_wire(request.vote).map_err(illegal)?,
            last_log_id: request.last.map(codec::log_id_from_wire),
            leadership_transfer: request.leadership_transfer,
        };
        Ok((from, vote))
    }
}

fn append_from_wire(
    request: v1::AppendRequest,
) -> Result<AppendEntriesRequest<TypeConfig>, CodecError> {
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
    match is_of_one_log(&request) {
        true => Ok(request),
        false => Err(CodecError::Entries),
    }
}

/// Limits the bytes of one append stream that are received but not synced yet.
#[derive(Clone)]
struct Unsynced {
    room: Arc<Semaphore>,
    taken: Arc<Mutex<VecDeque<OwnedSemaphorePermit>>>,
}

impl Unsynced {
    fn new() -> Self {
        Self {
            room: Arc::new(Semaphore::new(UNSYNCED_BYTES_MAX)),
            taken: Arc::default(),
        }
    }

    async fn enter(&self, bytes: usize) {
        let bytes = u32::try_from(bytes.min(UNSYNCED_BYTES_MAX)).unwrap_or(u32::MAX);
        let room = self.room.clone();
        let permit = room
            .acquire_many_owned(bytes)
            .await
            .expect("the semaphore is never closed");
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        taken.push_back(permit);
    }

    fn leave(&self) {
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        taken.pop_front();
    }
}

/// Decodes the requests of an append stream. The stream ends at the first invalid request, after
/// which the leader opens a new one.
fn append_requests(
    first: v1::AppendRequest,
    rest: Streaming<v1::AppendRequest>,
    unsynced: Unsynced,
    from: NodeId,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send {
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
                unsynced.enter(bytes).await;
                Some((request, Some((requests, unsynced))))
            }
            Err(error) => {
                tracing::error!(peer = %from, %error, cause = ?error, "failed to decode an append request from the Raft leader");
                None
            }
        }
    })
}

fn appended(
    result: Result<Option<alias::LogIdOf<TypeConfig>>, StreamAppendError<TypeConfig>>,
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

fn heartbeat_answer(result: AppendEntriesResponse<TypeConfig>) -> v1::HeartbeatResponse {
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

fn vote_answer(answer: openraft::raft::VoteResponse<TypeConfig>) -> v1::VoteResponse {
    v1::VoteResponse {
        vote: Some(codec::vote_to_wire(&answer.vote)),
        granted: answer.vote_granted,
        last: answer.last_log_id.map(codec::log_id_to_wire),
    }
}

async fn receive_snapshot(
    mut chunks: Streaming<v1::SnapshotChunk>,
    length: u64,
) -> Result<BytesMut, Status> {
    let mut bytes = BytesMut::new();
    while let Some(chunk) = chunks.message().await? {
        let Some(v1::snapshot_chunk::Part::Data(data)) = chunk.part else {
            return Err(Status::invalid_argument("expected a data chunk after the snapshot header"));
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
        false => Err(Status::invalid_argument("the snapshot is shorter than its declared length")),
    }
}

#[tonic::async_trait]
impl v1::raft_server::Raft for Service {
    type AppendStream = Appends;

    async fn append(
        &self,
        request: Request<Streaming<v1::AppendRequest>>,
    ) -> Result<Response<Appends>, Status> {
        let caller = Caller::of(&request);
        let mut requests = request.into_inner();
        let mut first = requests
            .message()
            .await?
            .ok_or_else(|| Status::invalid_argument("the append stream is empty"))?;
        // Do not check the leader's incarnation against this node's membership, which may be
        // outdated. The nodes that elected it have already checked it.
        let from = self.check(&caller, first.peer.take(), None).await?;
        self.check_copy(first.vote.as_ref()).await?;
        let unsynced = Unsynced::new();
        let requests = append_requests(first, requests, unsynced.clone(), from);
        // openraft reads the requests in a separate task. Responses release the unsynced-bytes
        // permits, so that task would wait forever once the response stream is dropped. End the
        // request stream at that point.
        let (answered, unread) = oneshot::channel::<()>();
        let requests = requests.take_until(unread);
        let answers = self.raft.stream_append(requests).map(move |answer| {
            let _until_dropped = &answered;
            unsynced.leave();
            answer.map(appended).map_err(stopped)
        });
        Ok(self.peers.sign(from, Box::pin(answers) as Appends))
    }

    async fn heartbeat(
        &self,
        request: Request<v1::HeartbeatRequest>,
    ) -> Result<Response<v1::HeartbeatResponse>, Status> {
        let caller = Caller::of(&request);
        let request = request.into_inner();
        let from = self.check(&caller, request.peer, None).await?;
        self.check_copy(request.vote.as_ref()).await?;
        let append = AppendEntriesRequest {
            vote: codec::vote_from_wire(request.vote).map_err(illegal)?,
            prev_log_id: request.previous.map(codec::log_id_from_wire),
            leader_commit: request.committed.map(codec::log_id_from_wire),
            entries: Vec::new(),
        };
        let answer = self.hear(append).await?;
        Ok(self.peers.sign(from, heartbeat_answer(answer)))
    }

    async fn vote(
        &self,
        request: Request<v1::VoteRequest>,
    ) -> Result<Response<v1::VoteResponse>, Status> {
        let (from, vote) = self.check_candidate(request).await?;
        let answer = self.raft.vote(vote).await.map_err(stopped)?;
        Ok(self.peers.sign(from, vote_answer(answer)))
    }

    async fn pre_vote(
        &self,
        request: Request<v1::VoteRequest>,
    ) -> Result<Response<v1::VoteResponse>, Status> {
        let (from, vote) = self.check_candidate(request).await?;
        let answer = self.raft.pre_vote(vote).await.map_err(stopped)?;
        Ok(self.peers.sign(from, vote_answer(answer)))
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::TransferLeaderResponse>, Status> {
        use v1::transfer_leader_response::Result as Answer;
        let caller = Caller::of(&request);
        let request = request.into_inner();
        let from = self.check(&caller, request.peer, None).await?;
        self.check_sat_out()?;
        if request.to == self.candidacy.node.0 {
            self.check_member().await?;
        }
        let leader: RaftVote = codec::vote_from_wire(request.from).map_err(illegal)?;
        let last = request.last.map(codec::log_id_from_wire);
        let transfer = TransferLeaderRequest::new(leader, request.to, last);
        let answer = self.raft.handle_transfer_leader(transfer).await;
        let result = match answer.map_err(stopped)? {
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
        let answer = v1::TransferLeaderResponse {
            result: Some(result),
        };
        Ok(self.peers.sign(from, answer))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<v1::SnapshotChunk>>,
    ) -> Result<Response<v1::SnapshotResponse>, Status> {
        let caller = Caller::of(&request);
        let mut chunks = request.into_inner();
        let first = chunks.message().await?.and_then(|chunk| chunk.part);
        let Some(v1::snapshot_chunk::Part::Head(mut head)) = first else {
            return Err(Status::invalid_argument("the snapshot stream does not start with a header"));
        };
        let from = self.check(&caller, head.peer.take(), None).await?;
        self.check_copy(head.vote.as_ref()).await?;
        let vote = codec::vote_from_wire(head.vote.take()).map_err(illegal)?;
        let length = head.length;
        let meta = snapshot::meta(head).map_err(illegal)?;
        let bytes = receive_snapshot(chunks, length).await?.freeze();
        if self.has_all_of(vote, meta.last_log_id).await {
            tracing::info!(peer = %from, "not installing a Raft snapshot, because the log already \
                 contains all its entries");
            let vote = Some(codec::vote_to_wire(&vote));
            return Ok(self.peers.sign(from, v1::SnapshotResponse { vote }));
        }
        let snapshot = alias::SnapshotOf::<TypeConfig, SnapshotData> {
            meta,
            snapshot: SnapshotData::Received(bytes),
        };
        let answer = self.raft.install_full_snapshot(vote, snapshot).await;
        let answer = v1::SnapshotResponse {
            vote: Some(codec::vote_to_wire(&answer.map_err(stopped)?.vote)),
        };
        Ok(self.peers.sign(from, answer))
    }

    async fn read_index(
        &self,
        request: Request<v1::ReadIndexRequest>,
    ) -> Result<Response<v1::ReadIndexResponse>, Status> {
        use v1::read_index_response::Result as Answer;
        let caller = Caller::of(&request);
        let from = self.check(&caller, request.into_inner().peer, None).await?;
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
        let answer = v1::ReadIndexResponse {
            result: Some(result),
        };
        Ok(self.peers.sign(from, answer))
    }

    /// Responds to any caller, even one that is not a member. A new node uses this request to find
    /// out whether a cluster already exists.
    async fn hello(
        &self,
        request: Request<v1::HelloRequest>,
    ) -> Result<Response<v1::HelloResponse>, Status> {
        let caller = Caller::of(&request);
        let peer = request.into_inner().peer;
        let from = peer.as_ref().map_or(0, |peer| peer.from);
        let is_old = self.is_old(&caller, peer).await?;
        let applied = self.raft.metrics().borrow_watched().last_applied;
        let answer = v1::HelloResponse {
            peer: Some(self.peers.introduce(NodeId(from))),
            applied: applied.map(codec::log_id_to_wire),
            vouches: is_old == Some(false),
            forgotten: is_old == Some(true),
            leads: self.lease.is_held((self.boot_time)()),
        };
        Ok(self.peers.sign(NodeId(from), answer))
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId;

    use super::*;
    use crate::lone::lone_leader;
    use crate::types::RaftLeaderId as LeaderId;

    #[tokio::test]
    async fn a_snapshot_is_needed_unless_its_last_entry_came_from_who_is_obeyed() {
        let consensus = lone_leader().await;
        let service = consensus.service();

        let (vote, last) = service
            .raft
            .with_raft_state(|state| (*state.vote_ref(), state.local_committed().copied()))
            .await
            .unwrap();
        let last = last.expect("a new leader commits an initial entry");
        assert!(service.has_all_of(vote, Some(last)).await);
        let first = RaftLogId { index: 0, ..last };
        assert!(
            !service.has_all_of(vote, Some(first)).await,
            "the entry at this index has another term"
        );
        let next = RaftLogId {
            index: last.index + 1,
            ..last
        };
        assert!(!service.has_all_of(vote, Some(next)).await);
        let stranger = LeaderId::new(last.leader_id.term, 2);
        let other = RaftLogId::new(stranger, last.index);
        assert!(!service.has_all_of(vote, Some(other)).await);
        let of_stranger = RaftVote::new_committed(last.leader_id.term, 2);
        assert!(!service.has_all_of(of_stranger, Some(last)).await);
        assert!(!service.has_all_of(vote, None).await);
        consensus.shutdown().await;
    }
}
