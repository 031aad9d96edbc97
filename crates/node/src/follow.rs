//! A cluster that follows a source (protocol 4.13). The log says who writes, and the primary sets its server by that.
//!
//! # Invariants
//! - Clients and the source never write at the same time: the server is read-only before its channel starts, and the
//!   channel is gone before it takes writes.
//! - The channel runs only while commits wait for the log. It is started between two jobs, in a current epoch.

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

/// Orders that wait. A command gives one at a time, and again if it got no answer.
const ORDERS: usize = 4;

/// Gives what answers operators.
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
