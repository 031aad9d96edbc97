//! Online schema change: alters a large table by copying it into a shadow table in small
//! transactions.
//!
//! A plain `ALTER TABLE` would keep every replica busy with one long statement, and none could take
//! over meanwhile. Instead, a worker on the primary copies the rows in chunks, reads the Raft log
//! to copy again the rows that changed, checks the result, and finally swaps the tables (the
//! cutover). Requests come from `quorate alter` and from the proxy, and the SQL is in the `sql`
//! module. Design decision 9 in `docs/decisions` lists the steps and explains why no row is lost.
//!
//! # Invariants
//! - Everything that the next primary needs in order to resume is written to the progress row in
//!   the transaction of each step, and nowhere else.
//! - No client is blocked on the table for longer than [`LOCK_TIMEOUT`] plus [`LOCK_HOLD_INITIAL`], unless
//!   overlapping transactions never leave the table free, or the cutover needs longer (see the
//!   `lock_retry` module).
//! - The tables are swapped only after the row check has passed on the same server.

mod changed_rows;
mod client_requests;
mod lock_retry;
mod replica_readers;
mod requests;
mod row_check;
mod row_copier;
mod state;
mod table_lock;
mod table_swap;
mod throttle;
mod worker;
mod write_blocker;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::mpsc;

pub use self::client_requests::{AlterRequestHandler, SchemaChangeClient};
pub use self::requests::AlterTableHandler;
use self::worker::SchemaChangeWorker;
use crate::host::{SchemaChangeHost, SharedLog};

/// The capacity of the worker's request queue. Each operator and each waiting client has at most
/// one request in flight.
const REQUEST_QUEUE_CAPACITY: usize = 8;
/// The interval between polls while there is nothing to copy.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The initial timeout for acquiring the table lock. Later statements on the table queue behind the
/// pending lock request.
const LOCK_TIMEOUT: Duration = Duration::from_millis(200);
/// The time for which the lock on a table without partitions may be held at the first attempt.
const LOCK_HOLD_INITIAL: Duration = Duration::from_millis(700);

/// Returns the task of the worker, which the caller must spawn, and the handlers for admin requests and for requests
/// from the proxy.
pub fn start(
    host: Arc<dyn SchemaChangeHost>,
    log: SharedLog,
) -> (
    BoxFuture<'static, ()>,
    AlterTableHandler,
    AlterRequestHandler,
) {
    let (to_worker, receiver) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
    let worker = Arc::new(SchemaChangeWorker::new(host.clone(), log));
    let admin_handler = AlterTableHandler {
        host,
        to_worker: to_worker.clone(),
    };
    let task = Box::pin(worker.clone().run(receiver));
    (
        task,
        admin_handler,
        client_requests::service(worker, to_worker),
    )
}
