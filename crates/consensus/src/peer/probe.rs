//! Keeps a leader from sending large entries only to find out where a follower's log ends
//! (protocol 3.1).
//!
//! A new leader searches its whole log for the last entry that each follower has, and commits
//! nothing until it has found it. For every step of that search, openraft opens an append stream
//! with a full request, which the follower already has or cannot append. On a slow link, these
//! requests would delay a failover by seconds, or exceed the replication timeout on every attempt.

use std::time::Duration;

use futures_util::future::try_join;
use futures_util::{StreamExt, stream};
use openraft::errors::RPCError;
use openraft::raft::StreamAppendError::HigherVote;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};

use crate::log::entry_bytes;
use crate::peer::client::PeerClient;
use crate::types::{OpenraftTypeConfig, RaftLeaderId, RaftLogId};

type AppendRequest = AppendEntriesRequest<OpenraftTypeConfig>;
type ProbeResult =
    Result<Option<StreamAppendResult<OpenraftTypeConfig>>, RPCError<OpenraftTypeConfig>>;

/// The size from which it is worth a round trip to ask whether a follower needs the entries.
const PROBED_BYTES_MIN: usize = 64 << 10;

impl PeerClient {
    /// Tries to get the follower's response to `request` without sending its entries. Returns
    /// `None` if they must be sent. The response may acknowledge only a prefix of the entries.
    ///
    /// The follower must be asked every time, even if its response is predictable, because openraft
    /// also counts the response as a confirmation of its leadership.
    pub(super) async fn probe(&self, request: &AppendRequest, timeout: Duration) -> ProbeResult {
        let Some(last) = last_probed_entry(request) else {
            return Ok(None);
        };
        let at_previous = self.append_nothing(request, request.prev_log_id, timeout);
        let at_last = self.append_nothing(request, Some(last), timeout);
        Ok(match try_join(at_previous, at_last).await? {
            // A log that has the last entry has all earlier ones too.
            (_, Some(response @ (Ok(_) | Err(HigherVote(_))))) => Some(response),
            // The request would be rejected in the same way.
            (Some(Err(rejection)), _) => Some(Err(rejection)),
            // Neither a success at the previous entry nor a conflict at the last one may be
            // returned: openraft could then repeat the same request forever.
            _ => None,
        })
    }

    /// Sends `request` without its entries and with another previous entry. Returns `None` if the
    /// follower accepts the stream, but does not respond in time.
    ///
    /// A heartbeat cannot be used for this: its response does not mean that the log is synced.
    async fn append_nothing(
        &self,
        request: &AppendRequest,
        previous: Option<RaftLogId>,
        timeout: Duration,
    ) -> ProbeResult {
        let empty = AppendRequest {
            vote: request.vote,
            prev_log_id: previous,
            leader_commit: request.leader_commit,
            entries: Vec::new(),
        };
        let responses = self.append(stream::iter([empty]), timeout).await?;
        // Read to the end of the stream, because dropping it earlier would reset it.
        let responses = tokio::time::timeout(timeout, responses.collect::<Vec<_>>()).await;
        responses.unwrap_or_default().into_iter().next().transpose()
    }
}

/// Returns the entry of `request` to ask the follower about, or `None` if the entries up to it are
/// small enough to send without asking.
///
/// That is the last entry of an earlier leader, if there is one. Even a follower that is up to date
/// lacks the entries that a new leader has appended itself.
fn last_probed_entry(request: &AppendRequest) -> Option<RaftLogId> {
    let leader: RaftLeaderId = *request.vote.leader_id();
    let entries = request.entries.as_slice();
    let probed = match entries.partition_point(|entry| entry.log_id.leader_id < leader) {
        0 => entries,
        inherited => &entries[..inherited],
    };
    let bytes: usize = probed.iter().map(entry_bytes).sum();
    let last = probed.last()?;
    (bytes >= PROBED_BYTES_MIN).then_some(last.log_id)
}
