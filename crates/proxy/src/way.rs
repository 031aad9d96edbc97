//! Backend connections: choosing a server for a client session and connecting to its node's gate.
//!
//! The submodules find the primary or a replica from the cluster view, perform the gate handshake,
//! and pause writes during a switchover. They also hold the state that all sessions of a proxy
//! share.

pub(crate) mod bound;
pub(crate) mod carrier;
pub(crate) mod clone_way;
pub(crate) mod dial;
pub(crate) mod find_primary;
pub(crate) mod find_reader;
pub(crate) mod hold;
pub(crate) mod port;
pub(crate) mod proxy;
pub(crate) mod readers;
pub(crate) mod route;

use quorate_net::BoxIo;
use quorate_types::{Epoch, NodeId};

use crate::way::readers::Seat;

/// Identifies the server behind a backend connection: the primary of a given epoch, or a replica.
/// The connection is valid only while the server keeps that role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ServedBy {
    Epoch(Epoch),
    Replica(NodeId),
}

impl ServedBy {
    pub(crate) fn node(self) -> NodeId {
        match self {
            // The primary is always the Raft leader that started the epoch.
            Self::Epoch(epoch) => epoch.0.leader.node,
            Self::Replica(node) => node,
        }
    }
}

/// A connection through a node's gate to the mysqld that serves a session.
pub(crate) struct Way {
    pub(crate) gate: BoxIo,
    pub(crate) served_by: ServedBy,
    /// Counts this connection towards the server's read load, if it was chosen for reads.
    pub(crate) seat: Option<Seat>,
}

impl Way {
    pub(crate) fn primary(gate: BoxIo, epoch: Epoch) -> Self {
        Self {
            gate,
            served_by: ServedBy::Epoch(epoch),
            seat: None,
        }
    }

    pub(crate) fn replica(gate: BoxIo, node: NodeId, seat: Option<Seat>) -> Self {
        Self {
            gate,
            served_by: ServedBy::Replica(node),
            seat,
        }
    }
}
