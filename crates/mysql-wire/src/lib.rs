//! Client and server implementations of the MySQL wire protocol.
//!
//! A node uses the client to administer its mysqld and, as a semi-sync replica, to capture the
//! primary's binlog. The feed uses the server to send the binlog to replicas and other consumers.
//! The proxy uses the handshake and packet types to log migrated sessions in again.
//!
//! # Invariants
//! - Bytes from the peer never cause a panic, and no allocation is sized by a count that they
//!   contain.
//! - A large packet of a binlog dump is never buffered in full: it is delivered in chunks of at
//!   most [`CHUNK_BYTES_MAX`].
//! - A semi-sync ACK is sent in a single write ([`SemiSyncAckWriter::ack`]).
//! - A statement never receives the response to another statement: a connection whose last response
//!   was not read completely rejects all further statements ([`QueryError::Interrupted`]).
//! - Passwords are sent hashed. The password itself is sent only over TLS, over a Unix socket, or
//!   encrypted with the server's RSA key.
//! - Binlog events are opaque bytes here. The `quorate-binlog` crate parses them.

mod auth;
mod client;
mod command;
mod cursor;
mod error;
mod handshake;
mod host_pattern;
mod packet;
mod password_key;
mod replica;
mod resultset;
mod server;
mod tls;

pub use crate::tls::ClientTls;
pub use auth::{Credential, verify_auth_response};
pub use client::{
    ConnectError, ConnectOptions, Connection, QueryError, RESPONSE_BYTES_MAX, log_in_as_client,
};
pub use command::{
    BinlogDump, BinlogDumpGtid, ClientCommand, CommandParseError, DUMP_HEARTBEAT_V2,
    DUMP_NON_BLOCK, RegisterReplica,
};
pub use cursor::{ParseError, put_lenenc};
pub use error::ServerError;
pub use handshake::{AuthSwitchRequest, CACHING_SHA2, HandshakeResponse, Scramble, ServerGreeting};
pub use host_pattern::HostPattern;
pub use packet::{CHUNK_BYTES_MAX, PacketError, PacketReader, PacketStream, PacketWriter};
pub use password_key::{RsaPasswordKey, encrypt_password};
pub use replica::{
    BinlogDumpPacket, BinlogDumpReader, BinlogEventChunk, DumpError, ReplicaConnection,
    ReplicaOptions, ReplicaSetupError, ReplicationSourceSettings, RequestedBinlogChecksum,
    SemiSyncAckWriter,
};
pub use resultset::{ColumnKind, QueryResult, Row};
pub use server::{
    AcceptError, ReadCommandError, ServerConnection, ServerOptions, sanitize_scramble,
};
