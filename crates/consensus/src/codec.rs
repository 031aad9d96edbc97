//! Conversions between openraft's types and the protobuf messages. A log entry has the same
//! encoding on disk and on the network.

use bytes::Bytes;
use openraft::EntryPayload;
use prost::Message;
use quorate_types::Command;
use quorate_wire::v1::{self as pb, entry::Body};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use crate::types::{
    EncodedCommand, NodeAddress, RaftEntry, RaftLeaderId, RaftLogId, RaftMembership, RaftVote,
};

/// Error from decoding Raft data that came from a peer or from disk.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RaftCodecError {
    #[error("invalid protobuf message")]
    Message(#[from] prost::DecodeError),
    #[error("required field is missing: {0}")]
    Missing(&'static str),
    #[error("invalid Raft membership: {0}")]
    Membership(String),
    #[error(
        "append request mixes entries from different logs, or has entries of a later leader \
         than its sender"
    )]
    InconsistentEntries,
    #[error("invalid log entry payload")]
    Payload(#[source] Box<dyn std::error::Error + Send + Sync>),
}

/// Wraps `error` in an I/O error of kind `InvalidData`.
pub(crate) fn invalid_data(
    error: impl Into<Box<dyn std::error::Error + Send + Sync>>,
) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl EncodedCommand {
    /// Encodes the command once, for all disks and followers.
    ///
    /// The stored command is decoded again from the encoding, so that its binlog events are slices
    /// of the same buffer. Keeping the original events would hold a second copy in memory for as
    /// long as the entry is cached.
    #[must_use]
    pub fn new(command: Command) -> Self {
        let encoded = quorate_wire::encode_command(&command);
        let sliced = quorate_wire::decode_command(encoded.clone());
        debug_assert_eq!(sliced.as_ref().ok(), Some(&command));
        Self {
            command: Arc::new(sliced.unwrap_or(command)),
            encoded,
        }
    }

    pub(crate) fn encoded_len(&self) -> usize {
        self.encoded.len()
    }

    pub(crate) fn decode(encoded: Bytes) -> Result<Self, RaftCodecError> {
        let command = quorate_wire::decode_command(encoded.clone())
            .map_err(|error| RaftCodecError::Payload(Box::new(error)))?;
        Ok(Self {
            command: Arc::new(command),
            encoded,
        })
    }
}

pub(crate) fn vote_to_wire(vote: &RaftVote) -> pb::Vote {
    pb::Vote {
        term: vote.leader_id.term,
        node: vote.leader_id.node_id,
        committed: vote.committed,
    }
}

pub(crate) fn vote_from_wire(vote: Option<pb::Vote>) -> Result<RaftVote, RaftCodecError> {
    let vote = vote.ok_or(RaftCodecError::Missing("vote"))?;
    Ok(RaftVote {
        leader_id: RaftLeaderId {
            term: vote.term,
            node_id: vote.node,
        },
        committed: vote.committed,
    })
}

pub(crate) fn log_id_to_wire(id: RaftLogId) -> pb::LogId {
    pb::LogId {
        term: id.leader_id.term,
        node: id.leader_id.node_id,
        index: id.index,
    }
}

pub(crate) fn log_id_from_wire(id: pb::LogId) -> RaftLogId {
    RaftLogId {
        leader_id: RaftLeaderId {
            term: id.term,
            node_id: id.node,
        },
        index: id.index,
    }
}

pub(crate) fn membership_to_wire(membership: &RaftMembership) -> pb::Membership {
    pb::Membership {
        configs: membership
            .get_joint_config()
            .iter()
            .map(|ids| pb::NodeSet {
                ids: ids.iter().copied().collect(),
            })
            .collect(),
        nodes: membership
            .nodes()
            .map(|(id, node)| pb::RaftNode {
                id: *id,
                address: node.address.clone(),
                incarnation: node.incarnation.0,
            })
            .collect(),
    }
}

pub(crate) fn membership_from_wire(
    membership: pb::Membership,
) -> Result<RaftMembership, RaftCodecError> {
    let configs: Vec<BTreeSet<u64>> = membership
        .configs
        .into_iter()
        .map(|set| set.ids.into_iter().collect())
        .collect();
    let nodes: BTreeMap<u64, NodeAddress> = membership
        .nodes
        .into_iter()
        .map(|node| {
            let address = NodeAddress {
                address: node.address,
                incarnation: quorate_types::Incarnation(node.incarnation),
            };
            (node.id, address)
        })
        .collect();
    if configs.is_empty() && nodes.is_empty() {
        return Ok(RaftMembership::default());
    }
    RaftMembership::new(configs, nodes)
        .map_err(|error| RaftCodecError::Membership(error.to_string()))
}

pub(crate) fn entry_to_wire(entry: &RaftEntry) -> pb::Entry {
    let body = match &entry.payload {
        EntryPayload::Blank => Body::Blank(pb::Blank {}),
        EntryPayload::Normal(command) => Body::Payload(command.encoded.clone()),
        EntryPayload::Membership(membership) => Body::Membership(membership_to_wire(membership)),
    };
    pb::Entry {
        log_id: Some(log_id_to_wire(entry.log_id)),
        body: Some(body),
    }
}

pub(crate) fn entry_from_wire(entry: pb::Entry) -> Result<RaftEntry, RaftCodecError> {
    let log_id = entry.log_id.ok_or(RaftCodecError::Missing("log id"))?;
    let payload = match entry.body.ok_or(RaftCodecError::Missing("entry body"))? {
        Body::Blank(_) => EntryPayload::Blank,
        Body::Payload(encoded) => EntryPayload::Normal(EncodedCommand::decode(encoded)?),
        Body::Membership(membership) => EntryPayload::Membership(membership_from_wire(membership)?),
    };
    Ok(RaftEntry {
        log_id: log_id_from_wire(log_id),
        payload,
    })
}

pub(crate) fn entry_to_bytes(entry: &RaftEntry) -> Bytes {
    entry_to_wire(entry).encode_to_vec().into()
}

pub(crate) fn entry_from_bytes(bytes: Bytes) -> Result<RaftEntry, RaftCodecError> {
    entry_from_wire(pb::Entry::decode(bytes)?)
}

pub(crate) fn vote_to_bytes(vote: &RaftVote) -> Bytes {
    vote_to_wire(vote).encode_to_vec().into()
}

pub(crate) fn vote_from_bytes(bytes: Bytes) -> Result<RaftVote, RaftCodecError> {
    vote_from_wire(Some(pb::Vote::decode(bytes)?))
}

pub(crate) fn log_id_to_bytes(id: RaftLogId) -> Bytes {
    log_id_to_wire(id).encode_to_vec().into()
}

pub(crate) fn log_id_from_bytes(bytes: Bytes) -> Result<RaftLogId, RaftCodecError> {
    Ok(log_id_from_wire(pb::LogId::decode(bytes)?))
}
