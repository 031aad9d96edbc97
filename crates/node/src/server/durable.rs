//! Periodically syncs mysqld's storage engine and publishes the GTID set that is durable.
//!
//! mysqld does not sync individual commits, because the Raft log makes them durable (protocol 3.6).

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{Host, Session};
use quorate_net::Net;
use quorate_types::{GtidSet, Rule};

use crate::context::Context;
use crate::server::Server;
use crate::server::state::is_same_process;

/// The interval between syncs. Only log purging depends on the result, so no client waits for it.
const LOOK: Duration = Duration::from_secs(1);

/// Syncs the engine whenever mysqld has executed new transactions. Runs for the lifetime of the
/// node.
pub(crate) async fn keep<N: Net, H: Host>(context: Arc<Context>, server: Arc<Server<N, H>>) {
    let mut session: Option<Session> = None;
    loop {
        tokio::time::sleep(LOOK).await;
        let process = server.ready_process();
        let executed = context.latest.health.borrow().executed.clone();
        if process.is_none() || executed == *context.latest.durable.borrow() {
            continue;
        }
        let Ok(mut open) = server.session_or(session.take()).await else {
            continue;
        };
        // No timeout: while the disk hangs, nothing becomes durable anyway.
        let Some(synced) = sync(&mut open).await else {
            continue;
        };
        session = Some(open);
        // Discard the result if mysqld has restarted, because the new process may have recovered
        // less.
        context.latest.durable.send_if_modified(|durable| {
            let is_its = is_same_process(process.as_ref(), server.ready_process().as_ref());
            if is_its {
                *durable = synced;
            }
            is_its
        });
    }
}

async fn sync(session: &mut Session) -> Option<GtidSet> {
    match Rule::PurgeNeedsDurableCopies.holds() {
        true => session.sync_engine().await.ok(),
        false => session.gtid_executed().await.ok(),
    }
}
