//! Identity checks for Raft messages (protocol 3.7).
//!
//! Each request and response states its sender's cluster, node id, Raft directory incarnation and
//! start history. A node whose Raft directory was wiped or restored must not take part in Raft,
//! because it has forgotten its votes and the entries that it acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use prost::Message;
use quorate_types::{ClusterId, Incarnation, NodeId};
use quorate_wire::v1;
use tonic::Status;
use tonic::metadata::{BinaryMetadataValue, MetadataMap};

use crate::fatal::LogWriteError;
use crate::log::LogWriter;
use crate::peer::RaftIdentity;
use crate::peer::start_history::{
    PeerStartupRecord, ProcessStartHistory, StaleRaftDirError, StartIds,
};
use crate::raft_dir_state::RaftDirIntegrity;

/// gRPC metadata key under which every response carries the responder's `Peer` message. Requests
/// carry the sender's in their body.
const PEER_METADATA_KEY: &str = "quorate-peer-bin";

/// Maximum number of distinct rejection reasons that are logged per peer, in case the reason keeps
/// changing.
const LOGGED_REASONS_MAX: usize = 8;

/// Verifies the identities of peers, and tracks the start counts and uptimes of this node and its
/// peers to detect stale Raft directories.
pub(crate) struct PeerVerifier {
    identity: RaftIdentity,
    start_ids: StartIds,
    writer: LogWriter,
    history: Mutex<ProcessStartHistory>,
    /// Uptime ticks of the current start that are synced to disk. A higher number is never reported
    /// to peers.
    durable_ticks: AtomicU64,
    /// Held from encoding the start history until the writer has queued it, so that an older
    /// version cannot overwrite a newer one.
    save_lock: tokio::sync::Mutex<()>,
    /// The rejection reasons that were already logged, per peer, so that each is logged once. There
    /// can be several, because two nodes may reject each other for different reasons.
    rejections: Mutex<BTreeMap<NodeId, BTreeSet<String>>>,
    /// The peers that are rejected whatever their identity, each with the reason.
    refusals: Mutex<BTreeMap<NodeId, String>>,
}

/// The incarnation that the Raft membership lists for a node, or `None` if there is none to check
/// against.
pub(crate) type RegisteredIncarnation = Option<Incarnation>;

impl PeerVerifier {
    pub(crate) fn new(
        identity: RaftIdentity,
        start_ids: StartIds,
        writer: LogWriter,
        history: ProcessStartHistory,
    ) -> Self {
        Self {
            identity,
            start_ids,
            writer,
            durable_ticks: AtomicU64::new(history.ticks[0]),
            history: Mutex::new(history),
            save_lock: tokio::sync::Mutex::default(),
            rejections: Mutex::default(),
            refusals: Mutex::default(),
        }
    }

    /// Adds one tick to the uptime of the current start and syncs it to disk. Peers see the new
    /// value only afterwards.
    pub(crate) async fn tick(&self) -> Result<(), LogWriteError> {
        let ticks = {
            let mut history = self.history.lock();
            history.ticks[0] += 1;
            history.ticks[0]
        };
        self.save().await?;
        self.durable_ticks.store(ticks, Ordering::Release);
        Ok(())
    }

    pub(crate) fn node(&self) -> NodeId {
        self.identity.node
    }

    /// Persists the state of this node's Raft directory, and returns once it is durable.
    pub(crate) async fn persist_dir_state(
        &self,
        state: RaftDirIntegrity,
    ) -> Result<(), LogWriteError> {
        self.history.lock().state = state;
        self.save().await
    }

    /// Persists that the node has shut down cleanly and will write nothing more. Returns once that
    /// is durable.
    pub(crate) async fn persist_clean_shutdown(&self) -> Result<(), LogWriteError> {
        self.history.lock().is_closed = true;
        self.save().await
    }

    async fn save(&self) -> Result<(), LogWriteError> {
        let synced = {
            let _save_guard = self.save_lock.lock().await;
            let write = self.history.lock().to_write(&self.identity);
            self.writer.enqueue_synced(vec![write]).await?
        };
        synced.await
    }

    /// Returns whether this node rejects the Raft messages of `peer`, or vice versa.
    pub(crate) fn is_rejected(&self, peer: NodeId) -> bool {
        let rejections = self.rejections.lock();
        rejections.contains_key(&peer)
    }

    /// Records that this node and `peer` reject each other's identity, and logs each reason once.
    /// Without this warning, nothing would explain why the two nodes do not communicate.
    pub(crate) fn record_rejection(&self, peer: NodeId, reason: &str) {
        let mut rejections = self.rejections.lock();
        let reasons = rejections.entry(peer).or_default();
        if reasons.len() < LOGGED_REASONS_MAX && reasons.insert(reason.to_owned()) {
            tracing::warn!(
                %peer,
                reason = %reason,
                "Raft messages between this node and a peer are being rejected"
            );
        }
    }

    pub(crate) fn set_refusal(&self, peer: NodeId, reason: Option<String>) {
        let mut refusals = self.refusals.lock();
        match reason {
            Some(reason) => refusals.insert(peer, reason),
            None => refusals.remove(&peer),
        };
    }

    /// Clears the recorded rejections of `peer` after a successful exchange.
    pub(crate) fn clear_rejections(&self, peer: NodeId) {
        let mut rejections = self.rejections.lock();
        rejections.remove(&peer);
    }

    /// Returns this node's identity and start history, addressed to node `to`.
    pub(crate) fn identity_for(&self, to: NodeId) -> v1::Peer {
        let start_ids = known_ids(&self.start_ids).to_vec();
        let mut start_ticks = self.history.lock().ticks[..start_ids.len()].to_vec();
        if let Some(ticks) = start_ticks.first_mut() {
            *ticks = self.durable_ticks.load(Ordering::Acquire);
        }
        v1::Peer {
            cluster_id: self.identity.cluster.0,
            from: self.identity.node.0,
            to: to.0,
            incarnation: self.identity.incarnation.0,
            start_counter: self.identity.start_counter,
            start_ids,
            start_ticks,
            doubt: 0,
            closed: false,
        }
    }

    /// Wraps `body` in a gRPC response that carries this node's identity in its metadata.
    pub(crate) fn respond<T>(&self, to: NodeId, body: T) -> tonic::Response<T> {
        let mut response = tonic::Response::new(body);
        let peer = self.identity_for(to).encode_to_vec();
        response
            .metadata_mut()
            .insert_bin(PEER_METADATA_KEY, BinaryMetadataValue::from_bytes(&peer));
        response
    }

    /// Verifies the identity in the metadata of a response to a request that was sent to node
    /// `expected`.
    pub(crate) async fn check_response(
        &self,
        metadata: &MetadataMap,
        expected: NodeId,
        registered: RegisteredIncarnation,
    ) -> Result<(), Status> {
        let bytes = metadata
            .get_bin(PEER_METADATA_KEY)
            .and_then(|value| value.to_bytes().ok())
            .ok_or_else(|| {
                Status::failed_precondition("the response does not identify its sender")
            })?;
        let peer = v1::Peer::decode(bytes).map_err(|_| {
            Status::invalid_argument("failed to decode the sender identity in the response")
        })?;
        let from = self.check(Some(peer), registered).await?;
        if from != expected {
            return Err(Status::failed_precondition(format!(
                "the response came from node {from}, not from node {expected}"
            )));
        }
        Ok(())
    }

    /// Verifies a peer's identity and start history, and returns its node id. If `registered` is
    /// set, the peer's incarnation must match it.
    pub(crate) async fn check(
        &self,
        peer: Option<v1::Peer>,
        registered: RegisteredIncarnation,
    ) -> Result<NodeId, Status> {
        let peer = peer
            .ok_or_else(|| Status::invalid_argument("the request does not identify its sender"))?;
        let identity = &self.identity;
        if peer.cluster_id != identity.cluster.0 {
            return Err(Status::failed_precondition(format!(
                "cluster id mismatch: the receiver is in cluster {}, but the sender is in cluster {}",
                identity.cluster,
                ClusterId(peer.cluster_id)
            )));
        }
        if peer.to != identity.node.0 {
            return Err(Status::failed_precondition(format!(
                "node id mismatch: the message reached node {}, but was addressed to node {}",
                identity.node, peer.to
            )));
        }
        let from = NodeId(peer.from);
        if let Some(reason) = self.refusals.lock().get(&from) {
            return Err(Status::failed_precondition(reason));
        }
        let incarnation = Incarnation(peer.incarnation);
        if let Some(registered) = registered
            && registered != incarnation
        {
            return Err(Status::failed_precondition(format!(
                "the Raft directory of node {from} has incarnation {incarnation}, but the member \
                 is registered with incarnation {registered}"
            )));
        }
        self.record_peer_start(&peer)
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?
            .map_err(|reason| {
                Status::failed_precondition(format!(
                    "{reason}: its Raft directory was restored from a stale copy"
                ))
            })?;
        Ok(from)
    }

    /// Returns whether a message comes from this cluster and is addressed to this node.
    pub(super) fn is_addressed_to_us(&self, peer: &v1::Peer) -> bool {
        (peer.cluster_id, peer.to) == (self.identity.cluster.0, self.identity.node.0)
    }

    /// Records the latest start and uptime that a peer reports. The inner result is an error with
    /// the reason if the report shows that the peer's Raft directory is a stale copy.
    ///
    /// A new start is queued for writing before any vote that the same request asks for, so it is
    /// synced with that vote. The peer's uptime is persisted with this node's next own tick.
    pub(super) async fn record_peer_start(
        &self,
        peer: &v1::Peer,
    ) -> Result<Result<(), StaleRaftDirError>, LogWriteError> {
        let (from, start) = (NodeId(peer.from), PeerStartupRecord::from_peer(peer));
        {
            let mut history = self.history.lock();
            let known = history.peers.get_mut(&from);
            if let Some(known) = known.filter(|known| known.incarnation == start.incarnation) {
                if let Some(reason) = known.stale_reason(peer) {
                    return Ok(Err(reason));
                }
                if known.counter == start.counter && [known.id, 0].contains(&start.id) {
                    known.ticks = known.ticks.max(start.ticks);
                    return Ok(Ok(()));
                }
            }
            history.peers.insert(from, start);
        }
        let _save_guard = self.save_lock.lock().await;
        let write = self.history.lock().to_write(&self.identity);
        self.writer.write_lazily(vec![write]).await?;
        Ok(Ok(()))
    }
}

fn known_ids(ids: &[u64]) -> &[u64] {
    let known = ids.iter().take_while(|id| **id != 0).count();
    &ids[..known]
}

#[cfg(test)]
mod tests;
