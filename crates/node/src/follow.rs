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

mod keeper;
mod orders;
mod setter;
mod source;

use std::sync::Arc;

use quorate_mysqld::Host;
use quorate_net::Net;
use tokio::sync::{Mutex, mpsc, watch};

use self::keeper::Keeper;
use self::orders::Follow;
use crate::context::Context;
use crate::server::Server;
use crate::server::state::ServerState;
use crate::tasks::Tasks;

/// Capacity of the queue of writer change requests. A command sends one request at a time, and
/// retries if it gets no response.
const ORDERS: usize = 4;

/// Spawns the task that controls replication from an external source, and returns the handler for
/// `quorate follow` requests.
pub(crate) fn start<N: Net, H: Host>(
    context: &Arc<Context>,
    server: &Arc<Server<N, H>>,
    state: Arc<Mutex<ServerState<N, H>>>,
    tasks: &mut Tasks,
) -> Follow {
    let (to_keeper, orders) = mpsc::channel(ORDERS);
    let (to_service, seen) = watch::channel(None);
    tasks.spawn(Keeper::run(
        context.clone(),
        server.clone(),
        state,
        (orders, to_service),
    ));
    orders::service(context, server, to_keeper, seen)
}
