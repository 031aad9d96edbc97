//! The gRPC transport for Raft messages between nodes.
//!
//! `client` implements openraft's network traits, and `server` passes incoming requests to
//! openraft. Both sides first verify the peer's identity, so that a node of another cluster, or one
//! with a wiped or restored Raft directory, never counts toward a quorum (protocol 3.7).

mod adaptive_timeout;
mod client;
mod dialer;
mod heartbeat_fallback;
mod identity;
mod piggyback;
mod probe;
mod raft_dir_checks;
mod server;
mod start_history;

pub(crate) use adaptive_timeout::AdaptiveTimeouts;
pub(crate) use client::{RaftNetwork, ReadIndexResult};
pub use dialer::{EndpointOverride, SecureConnector, grpc_server};
pub(crate) use dialer::{MESSAGE_BYTES_MAX, PeerConnectionPurpose, PeerDialer};
pub(crate) use identity::PeerVerifier;
pub use server::RaftPeerService;
pub(crate) use start_history::ProcessStartHistory;
pub use start_history::{START_HISTORY_LEN, StartIds};

use openraft::raft::AppendEntriesRequest;
use quorate_types::{ClusterId, Incarnation, NodeId};

use crate::types::{OpenraftTypeConfig, RaftLeaderId, RaftLogId};

/// The identity that this process presents to its Raft peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftIdentity {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// The random id of the node's Raft directory.
    pub incarnation: Incarnation,
    /// Number of process starts so far, persisted in the Raft directory.
    pub start_counter: u64,
}

/// Returns whether the request's entries are consecutive entries of one log, and none is from a
/// later leader than the sender (protocol 3.1).
///
/// In openraft 0.10.0-alpha.37, the replication stream of a deposed leader may read the log once
/// more if its backoff after an error is interrupted. If a new leader has replaced the end of the
/// log by then, the new leader's entries would be sent under the old leader's vote, after an entry
/// that they do not follow. A follower that only knows the old leader would append them.
fn is_consistent_append(request: &AppendEntriesRequest<OpenraftTypeConfig>) -> bool {
    let leader: RaftLeaderId = *request.vote.leader_id();
    let ids = request.entries.iter().map(|entry| entry.log_id);
    let mut before: Option<RaftLogId> = request.prev_log_id;
    for id in ids {
        let follows = before
            .is_none_or(|before| before.leader_id <= id.leader_id && before.index + 1 == id.index);
        if !follows {
            return false;
        }
        before = Some(id);
    }
    before.is_none_or(|last| last.leader_id <= leader)
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use openraft::vote::RaftLeaderId as _;

    use super::*;
    use crate::types::{RaftEntry, RaftVote};

    fn id((term, index): (u64, u64)) -> RaftLogId {
        RaftLogId::new(RaftLeaderId::new(term, 1), index)
    }

    /// Builds an append request. Each entry is given as `(term, index)`.
    fn request(
        term: u64,
        previous: Option<(u64, u64)>,
        entries: &[(u64, u64)],
    ) -> AppendEntriesRequest<OpenraftTypeConfig> {
        let entry = |at: &(u64, u64)| RaftEntry {
            log_id: id(*at),
            payload: EntryPayload::Blank,
        };
        AppendEntriesRequest {
            vote: RaftVote::new_committed(term, 1),
            prev_log_id: previous.map(id),
            leader_commit: None,
            entries: entries.iter().map(entry).collect(),
        }
    }

    #[test]
    fn detects_entries_mixed_from_two_leaders() {
        let consistent = [
            request(3, None, &[]),
            request(3, None, &[(0, 0), (1, 1), (3, 2)]),
            request(3, Some((1, 171)), &[]),
            request(3, Some((1, 171)), &[(1, 172), (3, 173)]),
        ];
        assert!(consistent.iter().all(is_consistent_append));
        let mixed = [
            // Entries from a new leader's log, with a later term than the sender's.
            request(1, Some((1, 172)), &[(2, 173)]),
            request(1, Some((1, 172)), &[(1, 173), (2, 174)]),
            request(1, Some((2, 172)), &[]),
            // Entries from a new leader's log that date from an earlier term, and gaps in the
            // indexes.
            request(2, Some((2, 172)), &[(1, 173)]),
            request(2, Some((2, 172)), &[(2, 174)]),
            request(2, Some((2, 172)), &[(2, 172)]),
        ];
        for request in &mixed {
            assert!(!is_consistent_append(request), "{request}");
        }
    }
}
