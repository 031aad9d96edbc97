//! Changes a large table in small steps beside it, on the primary, so that no replica is ever busy with one long
//! statement. Decision 9 has the steps, and why no row is lost.
//!
//! # Invariants
//! - What the next primary must know is written in the transaction of each step, and nowhere else.
//! - Nobody waits for a table for longer than [`LOCK_WAIT`] and [`HOLD_MAX`] together, unless it is never free (`tries.rs`).

mod begin;
mod change;
mod changed;
mod clients;
mod finish;
mod orders;
mod pace;
mod steps;
mod tries;
mod work;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use tokio::sync::mpsc;

pub(crate) use self::clients::PortChanges;
use self::orders::ChangeTable;
use self::worker::Worker;
use crate::context::Context;
use crate::server::Server;
use crate::server::statement_settings::AnswerPort;
use crate::tasks::Tasks;

/// Orders that wait. An operator gives one at a time, and so does each client that waits for its turn.
const ORDERS: usize = 8;
/// Between two looks while there is nothing to copy.
const LOOK: Duration = Duration::from_millis(100);
/// How long the lock of the table is waited for at first, with everybody who comes later behind it.
const LOCK_WAIT: Duration = Duration::from_millis(200);
/// How long it may be held.
const HOLD_MAX: Duration = Duration::from_millis(700);

/// Gives what answers operators, and what answers ports.
pub(crate) fn start<N: Net, H: Host>(
    context: &Arc<Context>,
    server: &Server<N, H>,
    tasks: &mut Tasks,
) -> (ChangeTable, AnswerPort) {
    let (to_worker, orders) = mpsc::channel(ORDERS);
    let worker = Arc::new(Worker::new(context, server));
    tasks.spawn(worker.clone().run(orders));
    let operators = orders::service(context, to_worker.clone());
    (operators, clients::service(worker, to_worker))
}
