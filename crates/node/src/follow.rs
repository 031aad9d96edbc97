//! Replication from an external source, the node's side of `quorate follow` (protocol 4.13).
//!
//! The Raft log records who may write to the cluster, the *writer*: its clients, an external source
//! (a MySQL server or another cluster), or nobody. The primary configures its mysqld to match.
//! While it follows a source, mysqld is read-only for clients and runs a replication channel from
//! that source.
//!
//! # Invariants
//! - Clients and the source never write at the same time: the server is read-only before its
//!   replication channel starts, and the channel is removed before the server accepts client
//!   writes.
//! - The channel runs only while commits wait for the Raft log. It is started only while no job is
//!   changing the server, and only in the current epoch.

mod comparison;
mod configurator;
mod controller;
mod requests;
mod source;

use std::sync::Arc;

use quorate_consensus::Consensus;
use quorate_mysqld::Host;
use quorate_net::Net;
use tokio::sync::{Mutex, mpsc, watch};

use self::comparison::ComparisonRunner;
use self::controller::ExternalReplicationController;
pub(crate) use self::requests::FollowHandler;
use crate::core::context::NodeContext;
use crate::core::server::ManagedServer;
use crate::core::server::state::MysqldProcessAndSessions;
use crate::tasks::BackgroundTasks;

/// Capacity of the queue of writer change requests. A command sends one request at a time, and
/// retries if it gets no response.
const REQUEST_QUEUE_CAPACITY: usize = 4;

/// Spawns the task that controls replication from an external source, and returns the handler for
/// `quorate follow` requests.
pub(crate) fn start<N: Net, H: Host>(
    context: &Arc<NodeContext>,
    consensus: &Consensus,
    server: &Arc<ManagedServer<N, H>>,
    state: Arc<Mutex<MysqldProcessAndSessions<N, H>>>,
    tasks: &mut BackgroundTasks,
) -> FollowHandler {
    let (request_tx, request_rx) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
    let (observation_tx, observation) = watch::channel(None);
    tasks.spawn(ExternalReplicationController::run(
        context.clone(),
        consensus.clone(),
        server.clone(),
        state,
        request_rx,
        observation_tx,
    ));
    FollowHandler {
        context: context.clone(),
        consensus: consensus.clone(),
        server: server.clone(),
        request_tx,
        observation,
        comparison: ComparisonRunner::default(),
    }
}
