//! The persisted start history, which is used to detect stale Raft directories (protocol 3.7).
//!
//! For each peer, a node stores the latest process start that it has observed. For itself, it
//! stores how long each of its recent starts ran, in ticks of half a second.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use quorate_storage::{Error, LogDisk, LogRead, RaftMetadataKey, Write};
use quorate_types::{Incarnation, NodeId, Rule};
use quorate_wire::v1;

use crate::peer::RaftIdentity;
use crate::raft_dir_state::RaftDirIntegrity;

/// Number of recent process starts whose ids a node reports to its peers.
pub const START_HISTORY_LEN: usize = 16;

/// Random ids of the most recent process starts with a Raft directory, newest first. 0 means
/// unknown.
pub type StartIds = [u64; START_HISTORY_LEN];

/// Uptime in ticks of each start in [`StartIds`]. 0 means unknown, as for starts of older versions.
pub(crate) type StartTicks = [u64; START_HISTORY_LEN];

/// Number of ticks by which a running peer's reported uptime may go backwards, to tolerate delayed
/// messages.
///
/// A larger regression means that the whole machine was resumed from an earlier snapshot. A message
/// that is merely delayed is never that late, and its sender would no longer wait for the response.
const TICK_TOLERANCE: u64 = 20;

/// The evidence that a peer runs on a stale copy of its Raft directory.
#[derive(Debug, thiserror::Error)]
pub(super) enum StaleRaftDirError {
    #[error("node {node} reports {reported} starts, but it has already started {known} times")]
    FewerStarts {
        node: NodeId,
        reported: u64,
        known: u64,
    },
    #[error(
        "node {node} reports {reported} starts, but its start number {start} has a different id \
         than before"
    )]
    DifferentStartId {
        node: NodeId,
        reported: u64,
        start: u64,
    },
    #[error(
        "node {node} reports an uptime of {reported_secs} s for its start number {start}, which \
         is known to have run for at least {known_secs} s"
    )]
    ShorterUptime {
        node: NodeId,
        start: u64,
        reported_secs: u64,
        known_secs: u64,
    },
}

/// The latest process start of a peer that this node has observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PeerStartupRecord {
    pub(super) incarnation: Incarnation,
    pub(super) counter: u64,
    /// The random id of the start, or 0 if the peer did not report one.
    pub(super) id: u64,
    pub(super) ticks: u64,
}

impl PeerStartupRecord {
    pub(super) fn from_peer(peer: &v1::Peer) -> Self {
        let first = |values: &[u64]| values.first().copied().unwrap_or_default();
        Self {
            incarnation: Incarnation(peer.incarnation),
            counter: peer.start_counter,
            id: first(&peer.start_ids),
            ticks: first(&peer.start_ticks),
        }
    }

    /// Returns the reason why the history in `peer` comes from a stale copy of the Raft directory
    /// that reported this start, or `None` if it is consistent.
    ///
    /// A directory is stale if it reports fewer starts. With as many starts or more, it is stale if
    /// its history has a different id or a shorter uptime for this start. A history that does not
    /// reach back to this start proves nothing.
    pub(super) fn stale_reason(&self, peer: &v1::Peer) -> Option<StaleRaftDirError> {
        let (node, counter) = (NodeId(peer.from), peer.start_counter);
        let Some(starts_since) = counter.checked_sub(self.counter) else {
            return Some(StaleRaftDirError::FewerStarts {
                node,
                reported: counter,
                known: self.counter,
            });
        };
        let starts_since = usize::try_from(starts_since).unwrap_or(usize::MAX);
        let reported = |values: &[u64]| {
            values
                .iter()
                .take(START_HISTORY_LEN)
                .nth(starts_since)
                .copied()
                .unwrap_or(0)
        };
        let (id, ticks) = (reported(&peer.start_ids), reported(&peer.start_ticks));
        if self.id != 0 && id != 0 && id != self.id {
            return Some(StaleRaftDirError::DifferentStartId {
                node,
                reported: counter,
                start: self.counter,
            });
        }
        let tolerance = if starts_since == 0 { TICK_TOLERANCE } else { 0 };
        let lost_uptime =
            ticks != 0 && ticks + tolerance < self.ticks && Rule::OldFoldersCountForNothing.holds();
        lost_uptime.then_some(StaleRaftDirError::ShorterUptime {
            node,
            start: self.counter,
            reported_secs: ticks / 2,
            known_secs: self.ticks / 2,
        })
    }
}

/// The start history of this node and its peers, stored under [`RaftMetadataKey::PeerStarts`].
#[derive(Debug, Default)]
pub(crate) struct ProcessStartHistory {
    pub(super) peers: BTreeMap<NodeId, PeerStartupRecord>,
    /// Uptime ticks of this node's own recent starts, newest first.
    pub(super) ticks: StartTicks,
    /// The state of this node's own Raft directory.
    pub(super) state: RaftDirIntegrity,
    /// Whether the node shut down cleanly, and nothing was written to the directory afterwards.
    pub(super) is_closed: bool,
}

impl ProcessStartHistory {
    /// Loads the history and counts the first tick of this start, before any peer can learn of the
    /// start. The update is durable when this returns.
    ///
    /// If the directory is a copy, that is recorded too, so that restarting the node does not clear
    /// the suspicion.
    pub(crate) fn open(
        disk: &mut impl LogDisk,
        identity: &RaftIdentity,
    ) -> Result<Self, StartHistoryError> {
        let bytes = disk.reader().meta(RaftMetadataKey::PeerStarts)?;
        let mut history = Self::decode(bytes.unwrap_or_default(), identity)?;
        let is_copy = disk.is_copy();
        history.ticks[0] += 1;
        let was_closed = std::mem::take(&mut history.is_closed);
        if is_copy && Rule::OldFoldersCountForNothing.holds() {
            let copied = match was_closed {
                true => RaftDirIntegrity::CopiedAfterShutdown,
                false => RaftDirIntegrity::CopiedWhileInUse,
            };
            history.state = history.state.max(copied);
        }
        disk.write(vec![history.to_write(identity)])?;
        disk.sync()?;
        if is_copy {
            disk.make_original()?;
        }
        Ok(history)
    }

    pub(crate) fn state(&self) -> RaftDirIntegrity {
        self.state
    }

    pub(super) fn to_write(&self, identity: &RaftIdentity) -> Write {
        Write::SetMeta(RaftMetadataKey::PeerStarts, self.encode(identity))
    }

    /// Encodes the history as a sequence of `Peer` messages. Older versions read this node's own
    /// record as that of one more peer, and do not preserve its ticks.
    fn encode(&self, own: &RaftIdentity) -> Bytes {
        let peer_record = |(node, start): (&NodeId, &PeerStartupRecord)| v1::Peer {
            from: node.0,
            incarnation: start.incarnation.0,
            start_counter: start.counter,
            start_ids: Some(start.id).filter(|id| *id != 0).into_iter().collect(),
            start_ticks: vec![start.ticks],
            ..v1::Peer::default()
        };
        let own = v1::Peer {
            from: own.node.0,
            incarnation: own.incarnation.0,
            start_counter: own.start_counter,
            start_ticks: self.ticks.to_vec(),
            doubt: self.state as u32,
            closed: self.is_closed,
            ..v1::Peer::default()
        };
        let mut out = Vec::new();
        for peer in self.peers.iter().map(peer_record).chain([own]) {
            peer.encode_length_delimited(&mut out)
                .expect("encoding into a Vec cannot fail");
        }
        out.into()
    }

    fn decode(mut bytes: Bytes, identity: &RaftIdentity) -> Result<Self, prost::DecodeError> {
        let mut history = Self::default();
        while !bytes.is_empty() {
            let peer = v1::Peer::decode_length_delimited(&mut bytes)?;
            if peer.from != identity.node.0 {
                history
                    .peers
                    .insert(NodeId(peer.from), PeerStartupRecord::from_peer(&peer));
            } else if peer.incarnation == identity.incarnation.0 {
                history.is_closed = peer.closed;
                history.state = match peer.doubt {
                    0 => RaftDirIntegrity::Intact,
                    1 => RaftDirIntegrity::CopiedAfterShutdown,
                    2 => RaftDirIntegrity::CopiedWhileInUse,
                    _ => RaftDirIntegrity::Stale,
                };
                // An older version may have run since this record was written. Its starts have no
                // ticks, so shift the history past them.
                let since = identity.start_counter.saturating_sub(peer.start_counter);
                let since = usize::try_from(since).unwrap_or(usize::MAX);
                let slots = history.ticks.iter_mut().skip(since);
                slots
                    .zip(peer.start_ticks)
                    .for_each(|(slot, ticks)| *slot = ticks);
            }
        }
        Ok(history)
    }
}

/// Error from loading or updating the start history at startup.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartHistoryError {
    #[error(transparent)]
    Disk(#[from] Error),
    #[error("the node start history in the Raft directory is corrupt")]
    Corrupt(#[from] prost::DecodeError),
}
