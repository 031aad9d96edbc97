//! Identity checks for Raft messages (protocol 3.7).
//!
//! Each request and response states its sender's cluster, node id, Raft directory incarnation and
//! start history. A node whose Raft directory was wiped or restored must not take part in Raft,
//! because it has forgotten its votes and the entries that it acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use prost::Message;
use quorate_types::{ClusterId, Incarnation, NodeId};
use quorate_wire::v1;
use tonic::Status;
use tonic::metadata::{BinaryMetadataValue, MetadataMap};

use crate::fatal::WriteError;
use crate::folder_state::FolderState;
use crate::log::Writer;
use crate::peer::starts::{Memory, Start, StartIds};

/// gRPC metadata key under which every response carries the responder's `Peer` message. Requests
/// carry the sender's in their body.
const PEER_METADATA: &str = "quorate-peer-bin";

/// Maximum number of distinct rejection reasons that are logged per peer, in case the reason keeps
/// changing.
const REASONS_MAX: usize = 8;

/// The identity that this process presents to its Raft peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// The random id of the node's Raft directory.
    pub incarnation: Incarnation,
    /// Number of process starts so far, persisted in the Raft directory.
    pub start_counter: u64,
}

/// Verifies the identities of peers, and tracks the start counts and uptimes of this node and its
/// peers to detect stale Raft directories.
pub(crate) struct Peers {
    own: Identity,
    start_ids: StartIds,
    writer: Writer,
    memory: Mutex<Memory>,
    /// Uptime ticks of the current start that are synced to disk. A higher number is never reported
    /// to peers.
    durable_ticks: AtomicU64,
    /// Held from encoding the start history until the writer has queued it, so that an older
    /// version cannot overwrite a newer one.
    saving: tokio::sync::Mutex<()>,
    /// The rejection reasons that were already logged, per peer, so that each is logged once. There
    /// can be several, because two nodes may reject each other for different reasons.
    told: Mutex<BTreeMap<NodeId, BTreeSet<String>>>,
}

/// The incarnation that the Raft membership lists for a node, or `None` if there is none to check
/// against.
pub(crate) type Registered = Option<Incarnation>;

impl Peers {
    pub(crate) fn new(own: Identity, start_ids: StartIds, writer: Writer, memory: Memory) -> Self {
        Self {
            own,
            start_ids,
            writer,
            durable_ticks: AtomicU64::new(memory.ticks[0]),
            memory: Mutex::new(memory),
            saving: tokio::sync::Mutex::default(),
            told: Mutex::default(),
        }
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds one tick to the uptime of the current start and syncs it to disk. Peers see the new
    /// value only afterwards.
    pub(crate) async fn tick(&self) -> Result<(), WriteError> {
        let ticks = {
            let mut memory = self.memory();
            memory.ticks[0] += 1;
            memory.ticks[0]
        };
        self.save().await?;
        self.durable_ticks.store(ticks, Ordering::Release);
        Ok(())
    }

    pub(crate) fn node(&self) -> NodeId {
        self.own.node
    }

    /// Persists the state of this node's Raft directory, and returns once it is durable.
    pub(crate) async fn keep(&self, state: FolderState) -> Result<(), WriteError> {
        self.memory().state = state;
        self.save().await
    }

    /// Persists that the node has shut down cleanly and will write nothing more. Returns once that
    /// is durable.
    pub(crate) async fn close(&self) -> Result<(), WriteError> {
        self.memory().is_closed = true;
        self.save().await
    }

    async fn save(&self) -> Result<(), WriteError> {
        let synced = {
            let _until_sent = self.saving.lock().await;
            let write = self.memory().to_write(&self.own);
            self.writer.begin_synced(vec![write]).await?
        };
        synced.await
    }

    /// Returns whether this node rejects the Raft messages of `peer`, or vice versa.
    pub(crate) fn is_refused(&self, peer: NodeId) -> bool {
        let told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        told.contains_key(&peer)
    }

    /// Records that this node and `peer` reject each other's identity, and logs each reason once.
    /// Without this warning, nothing would explain why the two nodes do not communicate.
    pub(crate) fn on_refused(&self, peer: NodeId, why: &str) {
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        let reasons = told.entry(peer).or_default();
        if reasons.len() < REASONS_MAX && reasons.insert(why.to_owned()) {
            tracing::warn!(%peer, reason = %why, "Raft messages between this node and a peer are being rejected");
        }
    }

    /// Clears the recorded rejections of `peer` after a successful exchange.
    pub(crate) fn on_agreed(&self, peer: NodeId) {
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        told.remove(&peer);
    }

    /// Returns this node's identity and start history, addressed to node `to`.
    pub(crate) fn introduce(&self, to: NodeId) -> v1::Peer {
        let start_ids = known_ids(&self.start_ids).to_vec();
        let mut start_ticks = self.memory().ticks[..start_ids.len()].to_vec();
        if let Some(ticks) = start_ticks.first_mut() {
            *ticks = self.durable_ticks.load(Ordering::Acquire);
        }
        v1::Peer {
            cluster_id: self.own.cluster.0,
            from: self.own.node.0,
            to: to.0,
            incarnation: self.own.incarnation.0,
            start_counter: self.own.start_counter,
            start_ids,
            start_ticks,
            doubt: 0,
            closed: false,
        }
    }

    /// Wraps `answer` in a gRPC response that carries this node's identity in its metadata.
    pub(crate) fn sign<T>(&self, to: NodeId, answer: T) -> tonic::Response<T> {
        let mut response = tonic::Response::new(answer);
        let peer = self.introduce(to).encode_to_vec();
        response
            .metadata_mut()
            .insert_bin(PEER_METADATA, BinaryMetadataValue::from_bytes(&peer));
        response
    }

    /// Verifies the identity in the metadata of a response to a request that was sent to node
    /// `expected`.
    pub(crate) async fn check_answer(
        &self,
        metadata: &MetadataMap,
        expected: NodeId,
        registered: Registered,
    ) -> Result<(), Status> {
        let bytes = metadata
            .get_bin(PEER_METADATA)
            .and_then(|value| value.to_bytes().ok())
            .ok_or_else(|| Status::failed_precondition("the response does not identify its sender"))?;
        let peer = v1::Peer::decode(bytes)
            .map_err(|_| Status::invalid_argument("failed to decode the sender identity in the response"))?;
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
        registered: Registered,
    ) -> Result<NodeId, Status> {
        let peer = peer.ok_or_else(|| Status::invalid_argument("the request does not identify its sender"))?;
        let own = &self.own;
        if peer.cluster_id != own.cluster.0 {
            return Err(Status::failed_precondition(format!(
                "cluster id mismatch: the receiver is in cluster {}, but the sender is in cluster {}",
                own.cluster,
                ClusterId(peer.cluster_id)
            )));
        }
        if peer.to != own.node.0 {
            return Err(Status::failed_precondition(format!(
                "node id mismatch: the message reached node {}, but was addressed to node {}",
                own.node, peer.to
            )));
        }
        let from = NodeId(peer.from);
        let incarnation = Incarnation(peer.incarnation);
        if let Some(registered) = registered
            && registered != incarnation
        {
            return Err(Status::failed_precondition(format!(
                "the Raft directory of node {from} has incarnation {incarnation}, but the member \
                 is registered with incarnation {registered}"
            )));
        }
        self.on_start(&peer)
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?
            .map_err(|why| {
                Status::failed_precondition(format!(
                    "{why}: its Raft directory was restored from a stale copy"
                ))
            })?;
        Ok(from)
    }

    /// Returns whether a message comes from this cluster and is addressed to this node.
    pub(super) fn is_meant(&self, peer: &v1::Peer) -> bool {
        (peer.cluster_id, peer.to) == (self.own.cluster.0, self.own.node.0)
    }

    /// Records the latest start and uptime that a peer reports. The inner result is an error with
    /// the reason if the report shows that the peer's Raft directory is a stale copy.
    ///
    /// A new start is queued for writing before any vote that the same request asks for, so it is
    /// synced with that vote. The peer's uptime is persisted with this node's next own tick.
    pub(super) async fn on_start(&self, peer: &v1::Peer) -> Result<Result<(), String>, WriteError> {
        let (from, start) = (NodeId(peer.from), Start::of(peer));
        {
            let mut memory = self.memory();
            let known = memory.peers.get_mut(&from);
            if let Some(known) = known.filter(|known| known.incarnation == start.incarnation) {
                if let Some(why) = known.forgotten_by(peer) {
                    return Ok(Err(why));
                }
                if known.counter == start.counter && [known.id, 0].contains(&start.id) {
                    known.ticks = known.ticks.max(start.ticks);
                    return Ok(Ok(()));
                }
            }
            memory.peers.insert(from, start);
        }
        let _until_sent = self.saving.lock().await;
        let write = self.memory().to_write(&self.own);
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
