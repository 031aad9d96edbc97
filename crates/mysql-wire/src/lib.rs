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
//! - A semi-sync ACK is sent in a single write ([`AckWriter::ack`]).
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
mod packet;
mod password_key;
mod replica;
mod resultset;
mod server;
mod tls;

pub use crate::tls::ClientTls;
pub use auth::verify;
pub use client::{
    ANSWER_BYTES_MAX, ConnectError, ConnectOptions, Connection, QueryError, log_in_again,
};
pub use command::{
    BinlogDump, BinlogDumpGtid, Command, CommandParseError, DUMP_HEARTBEAT_V2, DUMP_NON_BLOCK,
    RegisterReplica,
};
pub use cursor::ParseError;
pub use error::ServerError;
pub use handshake::{AuthSwitch, CACHING_SHA2, Greeting, HandshakeResponse, Scramble};
pub use packet::{CHUNK_BYTES_MAX, PacketError, PacketReader, PacketStream, PacketWriter};
pub use password_key::{PasswordKey, encrypt_password};
pub use replica::{
    AckWriter, ChecksumRequest, DumpError, DumpPacket, DumpReader, EventChunk, PrepareError,
    ReplicaConnection, ReplicaOptions, SourceIdentity,
};
pub use resultset::{ColumnKind, QueryResult, Row};
pub use server::{AcceptError, CommandError, ServerConnection, ServerOptions, clean_scramble};
