//! Makes what the server executed durable now and then: it syncs no commit by itself.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{Host, Session};
use quorate_net::Net;
use quorate_types::{GtidSet, Rule};

use crate::context::Context;
use crate::server::Server;
use crate::server::state::is_same_process;

/// The log is purged up to there, which nobody waits for.
const LOOK: Duration = Duration::from_secs(1);

/// Runs for as long as the node does.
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
        // Without a bound: a disk that hangs makes nothing durable.
        let Some(synced) = sync(&mut open).await else {
            continue;
        };
        session = Some(open);
        // Another process may have recovered less.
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
