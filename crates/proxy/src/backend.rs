//! Backend connections: choosing a server for a client session and connecting to its node's gate.
//!
//! The submodules find the primary or a replica from the cluster view, perform the gate handshake,
//! and pause writes during a switchover. They also hold the state that all sessions of a proxy
//! share.

pub(crate) mod clone_tunnel;
pub(crate) mod dial;
pub(crate) mod drain;
pub(crate) mod error;
pub(crate) mod find_primary;
pub(crate) mod find_read_backend;
mod gate_probe;
pub(crate) mod lock_holders;
pub(crate) mod migration_state;
pub(crate) mod pinned;
pub(crate) mod port_kind;
pub(crate) mod proxy;
pub(crate) mod read_balancer;
pub(crate) mod route;
pub(crate) mod server_losses;
pub(crate) mod switchover_pause;

use quorate_net::BoxIo;
use quorate_types::{Epoch, NodeId};

use crate::CommitTicket;
use crate::backend::read_balancer::ReadSessionCountGuard;

/// Identifies the server behind a backend connection: the primary of a given epoch, or a replica.
/// The connection is valid only while the server keeps that role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BackendPrimaryOrReplica {
    Primary(Epoch),
    Replica(NodeId),
}

impl BackendPrimaryOrReplica {
    pub(crate) fn node(self) -> NodeId {
        match self {
            // The primary is always the Raft leader that started the epoch.
            Self::Primary(epoch) => epoch.0.leader.node,
            Self::Replica(node) => node,
        }
    }
}

/// A connection through a node's gate to the mysqld that serves a session.
pub(crate) struct BackendConnection {
    pub(crate) gate: BoxIo,
    pub(crate) served_by: BackendPrimaryOrReplica,
    /// Counts this connection towards the server's read load, if it was chosen for reads.
    pub(crate) slot: Option<ReadSessionCountGuard>,
    pub(crate) ticket: Option<CommitTicket>,
}

impl BackendConnection {
    pub(crate) fn primary(gate: BoxIo, epoch: Epoch) -> Self {
        Self {
            gate,
            served_by: BackendPrimaryOrReplica::Primary(epoch),
            slot: None,
            ticket: None,
        }
    }

    pub(crate) fn replica(gate: BoxIo, node: NodeId, slot: Option<ReadSessionCountGuard>) -> Self {
        Self {
            gate,
            served_by: BackendPrimaryOrReplica::Replica(node),
            slot,
            ticket: None,
        }
    }
}
