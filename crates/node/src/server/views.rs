//! Keeps the cache of this server's SQL views and stored routines up to date.
//!
//! Split ports use the cache when they route reads from a primary session to this replica. Every
//! transaction passes through this node before mysqld executes it, so those sessions are closed
//! before a name changes its meaning.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_proxy::{Programs, View};
use quorate_types::chain;

use crate::context::Context;
use crate::findings::set_if_changed;
use crate::leadership::catch_up;
use crate::log::first_events;
use crate::server::logins::ServerError;
use crate::server::state::is_same_process;
use crate::server::{ANSWER_MAX, Server};

const LOOK: Duration = Duration::from_millis(100);

/// Lists the views after mysqld has started, and whenever it has created new ones. Runs for the
/// lifetime of the node.
pub(crate) async fn watch<N: Net, H: Host>(context: Arc<Context>, server: Arc<Server<N, H>>) {
    let views = &context.roles.views;
    let mut running = server.running.subscribe();
    let mut random = context.random;
    let first_version = random.next_u64() >> 1;
    let mut listed = None;
    loop {
        let process = server.ready_process();
        let is_new = !is_same_process(listed.as_ref(), process.as_ref());
        if is_new {
            views.forget(first_version);
        }
        let is_due = is_new || views.are_old(&context.latest.health.borrow().executed);
        if process.is_some() && is_due {
            match list(&context, &server, is_new).await {
                Ok(()) => listed = process,
                Err(error) => tracing::debug!(error, "failed to list the server's views"),
            }
        }
        tokio::select! {
            _ = running.changed() => {}
            () = tokio::time::sleep(LOOK) => {}
        }
    }
}

async fn list<N: Net, H: Host>(
    context: &Context,
    server: &Server<N, H>,
    is_new: bool,
) -> Result<(), String> {
    let views = &context.roles.views;
    if is_new {
        // An earlier run of this node may have sent mysqld transactions that this run has not
        // applied yet.
        let reached = catch_up(&context.consensus, ANSWER_MAX).await;
        reached.map_err(|error| chain(&error))?;
    }
    let list = async {
        let mut session = server.session().await?;
        let executed = session.gtid_executed().await?;
        let listed = session.views().await?;
        let silent = session.silent_programs().await?;
        let procedures = session.procedures().await?;
        let programs = Programs::new(silent, procedures, session.run_by_statements().await?);
        set_if_changed(&views.programs, programs.into());
        Ok::<_, ServerError>((executed, listed))
    };
    let listed = tokio::time::timeout(ANSWER_MAX, list).await;
    let listed = listed.map_err(|_| "mysqld is not responding")?;
    let (executed, listed) = listed.map_err(|error| chain(&error))?;
    if is_new {
        let log = context.consensus.accepted_log();
        let last = *context.consensus.applied().borrow();
        let next = log.seek(&executed).await.map_err(|error| chain(&error))?;
        let noted = first_events(&context.consensus, next, last, |gtid, events| {
            views.note(gtid, events)
        });
        noted.await.map_err(|error| chain(&error))?;
    }
    let listed = listed.into_iter();
    let listed = listed.map(|(name, definition)| View { name, definition });
    views.on_listed(executed, listed.collect());
    Ok(())
}
