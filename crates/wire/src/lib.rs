//! The protobuf encoding of the gRPC API and of Raft log entries.
//!
//! This crate contains the code generated from `proto/quorate/v1`, whose comments are the API
//! reference, and the conversions between the generated types in [`v1`] and the domain types of
//! `quorate_types`. Raft's own types, such as votes and memberships, are converted in `consensus`,
//! the only crate that depends on openraft. [`status_json`] has the JSON form of the status.
//!
//! # Invariants
//! - Decoding bytes from a peer or from disk yields a value or a [`DecodeError`]. It never panics,
//!   and never allocates memory based on a count in the input.
//! - Decoding does not copy binlog events: a transaction's bytes are a slice of the received
//!   buffer.
//! - Equal commands have equal encodings, and golden files in `testdata/` pin the encoding of each
//!   kind, because every node must interpret logs written by older versions identically.
//! - A payload of an unknown kind is a distinct error and is never skipped: the node must stop at
//!   that entry.

mod admin;
mod command;
mod error;
mod following;
mod ids;
mod member;
mod no_binlog;
pub mod status_json;

/// The protobuf messages and gRPC services generated from `proto/quorate/v1`.
pub mod v1 {
    #![allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]
    include!("generated/quorate.v1.rs");
}

pub use admin::{NodeStatusReport, RaftRole, cluster_view, role_from_wire, status_reply};
pub use command::{decode_command, encode_command, encoded_len};
pub use error::DecodeError;
pub use following::{writer_from_wire, writer_to_wire};
pub use member::{placement_from_wire, placement_to_wire};
pub use no_binlog::BinlogUnavailableReason;

use bytes::Bytes;

/// Encodes a protobuf message into a single allocation of the exact size.
pub fn encode_message<M: prost::Message>(message: &M) -> Bytes {
    Bytes::from(message.encode_to_vec())
}

/// Decodes a protobuf message.
///
/// # Errors
/// Fails if the bytes are not a valid encoding of the message type.
pub fn decode_message<M: prost::Message + Default>(bytes: Bytes) -> Result<M, DecodeError> {
    Ok(M::decode(bytes)?)
}

/// Unwraps a field that is optional in protobuf but required by the protocol.
fn required<T>(field: Option<T>, name: &'static str) -> Result<T, DecodeError> {
    field.ok_or(DecodeError::MissingField(name))
}
