//! Keeps the cache of this server's SQL views and stored routines up to date.
//!
//! Split ports use the cache when they route reads from a primary session to this replica. Every
//! transaction passes through this node before mysqld executes it, so those sessions are closed
//! before a name changes its meaning.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_proxy::{StoredPrograms, ViewDefinition};
use quorate_types::{LogReadError, error_chain};

use crate::context::NodeContext;
use crate::leadership::{LeadershipError, apply_committed};
use crate::log::scan_transactions;
use crate::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::server::connector::ServerAccessError;
use crate::server::state::is_same_process;
use crate::server::{ManagedServer, SERVER_RESPONSE_TIMEOUT};
use crate::shared_state::set_if_changed;

/// The reason why the cache of views and stored routines could not be refreshed.
#[derive(Debug, thiserror::Error)]
enum ViewRefreshError {
    #[error(transparent)]
    Barrier(#[from] LeadershipError),
    #[error("mysqld is not responding")]
    Timeout,
    #[error(transparent)]
    Server(#[from] ServerAccessError),
    #[error(transparent)]
    RaftLog(#[from] LogReadError),
}

/// Lists the views after mysqld has started, and whenever it has created new ones.
pub(super) struct ViewCacheRefresh<H: Host> {
    /// The mysqld process whose views are in the cache.
    pub(super) listed: Option<Arc<H::Process>>,
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for ViewCacheRefresh<H> {
    const NAME: &'static str = "views";
    const INTERVAL: Duration = Duration::from_millis(100);
    const RUNS_ON_PROCESS_CHANGE: bool = true;

    async fn run(&mut self, run: CheckRun<'_, N, H>) -> CheckResult {
        let (context, views) = (run.context, &run.context.serving.views);
        let process = run.server.ready_process();
        let is_new = !is_same_process(self.listed.as_ref(), process.as_ref());
        if is_new {
            // A copy of the generator, so the first version is the same in every run.
            let mut random = context.random;
            views.invalidate(random.next_u64() >> 1);
        }
        let is_due = is_new || views.is_stale(&context.shared.health.borrow().executed);
        if process.is_some() && is_due {
            match refresh_cache(context, run.server, is_new).await {
                Ok(()) => self.listed = process,
                Err(error) => {
                    let error = error_chain(&error);
                    tracing::debug!(error, "failed to list the server's views");
                }
            }
        }
        Ok(())
    }
}

async fn refresh_cache<N: Net, H: Host>(
    context: &NodeContext,
    server: &ManagedServer<N, H>,
    is_new: bool,
) -> Result<(), ViewRefreshError> {
    let views = &context.serving.views;
    if is_new {
        // An earlier run of this node may have sent mysqld transactions that this run has not
        // applied yet.
        apply_committed(&context.consensus, SERVER_RESPONSE_TIMEOUT).await?;
    }
    let list = async {
        let mut session = server.session().await?;
        let executed = session.gtid_executed().await?;
        let listed = session.views().await?;
        let silent = session.objects_with_untracked_effects().await?;
        let procedures = session.procedures().await?;
        let routines =
            StoredPrograms::new(silent, procedures, session.stored_object_names().await?);
        let routines = routines
            .with_insert_id_readers(session.objects_reading_insert_id().await?)
            .with_connection_id_readers(session.objects_reading_connection_id().await?);
        set_if_changed(&views.routines, routines.into());
        Ok::<_, ServerAccessError>((executed, listed))
    };
    let listed = tokio::time::timeout(SERVER_RESPONSE_TIMEOUT, list).await;
    let (executed, listed) = listed.map_err(|_| ViewRefreshError::Timeout)??;
    if is_new {
        let log = context.consensus.accepted_log();
        let last = *context.consensus.applied().borrow();
        let next = log.seek(&executed).await?;
        let scanned = scan_transactions(&context.consensus, next, last, |gtid, events| {
            views.record_transaction(gtid, events)
        });
        scanned.await?;
    }
    let listed = listed.into_iter();
    let listed = listed.map(|(name, definition)| ViewDefinition { name, definition });
    views.on_listed(executed, listed.collect());
    Ok(())
}
