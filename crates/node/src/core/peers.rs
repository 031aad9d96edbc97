//! Communication with the other nodes of the cluster.
//!
//! `addresses` resolves node ids to endpoints, `clients` holds the gRPC connections to them, and
//! `handshakes` accepts incoming TLS connections. `participation` tracks whether the Raft leader
//! counts this node as a member.

pub(crate) mod addresses;
pub(crate) mod clients;
pub(crate) mod handshakes;
pub(crate) mod participation;
