//! The error type for decoding protobuf data.

use quorate_types::{GtidParseError, GtidWireError, NodeId};

/// An error in decoding bytes or a protobuf message into a domain type.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("failed to decode protobuf message")]
    Protobuf(#[from] prost::DecodeError),
    /// A newer version wrote the log entry. The node must stop before applying it.
    #[error("unknown kind of Raft log payload, probably written by a newer version")]
    UnknownPayload,
    #[error("required field `{0}` is missing")]
    MissingField(&'static str),
    #[error("field `{field}` has invalid value {value}")]
    InvalidValue { field: &'static str, value: u64 },
    #[error("node {0} is listed twice")]
    DuplicateNode(NodeId),
    #[error("failed to decode GTID")]
    Gtid(#[from] GtidParseError),
    #[error("failed to decode GTID set")]
    GtidSet(#[from] GtidWireError),
}
