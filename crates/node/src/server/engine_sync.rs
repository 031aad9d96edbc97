//! Periodically syncs mysqld's storage engine and publishes the GTID set that is durable.
//!
//! mysqld does not sync individual commits, because the Raft log makes them durable (protocol 3.6).

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{AdminSession, Host};
use quorate_net::Net;
use quorate_types::{GtidSet, Rule};

use crate::context::NodeContext;
use crate::server::ManagedServer;
use crate::server::state::is_same_process;

/// The interval between syncs. Only log purging depends on the result, so no client waits for it.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// Syncs the engine whenever mysqld has executed new transactions. Runs for the lifetime of the
/// node.
pub(crate) async fn sync_periodically<N: Net, H: Host>(
    context: Arc<NodeContext>,
    server: Arc<ManagedServer<N, H>>,
) {
    let mut session: Option<AdminSession> = None;
    loop {
        tokio::time::sleep(SYNC_INTERVAL).await;
        let process = server.ready_process();
        let executed = context.shared.health.borrow().executed.clone();
        if process.is_none() || executed == *context.shared.durable.borrow() {
            continue;
        }
        let Ok(mut conn) = server.reuse_or_connect(session.take()).await else {
            continue;
        };
        // No timeout: while the disk hangs, nothing becomes durable anyway.
        let Some(synced) = sync(&mut conn).await else {
            continue;
        };
        session = Some(conn);
        // Discard the result if mysqld has restarted, because the new process may have recovered
        // less.
        context.shared.durable.send_if_modified(|durable| {
            let is_same = is_same_process(process.as_ref(), server.ready_process().as_ref());
            if is_same {
                *durable = synced;
            }
            is_same
        });
    }
}

async fn sync(session: &mut AdminSession) -> Option<GtidSet> {
    match Rule::PurgeNeedsDurableCopies.holds() {
        true => session.sync_engine().await.ok(),
        false => session.gtid_executed().await.ok(),
    }
}
