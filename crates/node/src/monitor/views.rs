//! Keeps the cache of this server's SQL views and stored routines up to date.
//!
//! Split ports use the cache when they route reads from a primary session to this replica. Every
//! transaction passes through this node before mysqld executes it, so those sessions are closed
//! before a name changes its meaning.
//!
//! A node without a running server, such as a witness, gets the stored programs from the primary's
//! node, because its ports serve clients too.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_proxy::ViewDefinition;
use quorate_types::{Epoch, GtidSet, LogReadError, error_chain};
use tokio::time::Instant;

use crate::api::catalog;
use crate::core::context::NodeContext;
use crate::core::leadership::{LeadershipError, apply_committed};
use crate::core::log::scan_transactions;
use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::core::server::connector::ServerAccessError;
use crate::core::server::state::is_same_process;
use crate::core::server::{ManagedServer, SERVER_RESPONSE_TIMEOUT};
use crate::core::shared_state::stored_programs::ProgramListing;
use crate::core::shared_state::warnings::WarningKind;

/// Listing takes seconds on a server with tens of thousands of routines and views.
const LISTING_TIMEOUT: Duration = Duration::from_secs(60);
/// Shorter failures are normal while servers start and stop. After this time they are reported, and
/// the attempts are this far apart.
const FAILURE_GRACE_PERIOD: Duration = Duration::from_secs(5);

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
    #[error("failed to ask the primary's node: {}", .0.message())]
    Primary(tonic::Status),
}

/// Lists the views after mysqld has started, and whenever it has created new ones.
pub(super) struct ViewCacheRefresh<H: Host> {
    /// The mysqld process whose views are in the cache.
    listed: Option<Arc<H::Process>>,
    has_server: bool,
    /// Until then, table DDL causes no new list, so that a series of migrations does not keep the server listing.
    next_for_tables: Instant,
    /// The list that came from the primary's node, while there is no local server.
    borrowed: Option<BorrowedListing>,
    /// The times of the first and the last of the consecutive failures.
    failures: Option<(Instant, Instant)>,
}

struct BorrowedListing {
    epoch: Epoch,
    version: u64,
    /// The accepted set for which the list is final. `None` while it has pending definitions.
    final_for: Option<Arc<GtidSet>>,
}

impl<H: Host> ViewCacheRefresh<H> {
    pub(super) fn new() -> Self {
        Self {
            listed: None,
            has_server: false,
            next_for_tables: Instant::now(),
            borrowed: None,
            failures: None,
        }
    }

    /// Gets the stored programs from the primary's node, unless they cannot have changed.
    async fn borrow_programs(&mut self, context: &NodeContext) -> Result<(), ViewRefreshError> {
        let state = context.applied_state();
        let (Some(epoch), Some(primary)) = (
            state.epoch,
            state.primary.filter(|id| *id != context.node()),
        ) else {
            return Ok(());
        };
        let known = self.borrowed.as_ref().filter(|known| known.epoch == epoch);
        if known.is_some_and(|known| known.final_for.as_ref() == Some(&state.accepted)) {
            return Ok(());
        }
        let reply = catalog::stored_programs_of(context, primary, known.map(|known| known.version));
        let (version, listing) = reply.await.map_err(ViewRefreshError::Primary)?;
        let was_final = known.is_some_and(|known| known.final_for.is_some());
        let is_final = listing
            .as_ref()
            .map_or(was_final, |new| new.pending_ddl.is_empty());
        if let Some(listing) = listing {
            context
                .serving
                .views
                .programs
                .on_listed(&state.accepted, listing);
        }
        let final_for = is_final.then(|| state.accepted.clone());
        self.borrowed = Some(BorrowedListing {
            epoch,
            version,
            final_for,
        });
        Ok(())
    }

    /// Puts a lasting failure into the node's status message, or removes it.
    fn report(&mut self, context: &NodeContext, result: Result<(), ViewRefreshError>) {
        let warnings = &context.shared.warnings;
        let report = |text| warnings.set_about(WarningKind::CheckFailing, "stored programs", text);
        let error = match result {
            // The status already reports a missing majority.
            Ok(()) | Err(ViewRefreshError::Barrier(_)) => {
                self.failures = None;
                report(None);
                return;
            }
            Err(error) => error_chain(&error),
        };
        tracing::debug!(error, "failed to list the stored programs");
        let first = self.failures.map_or_else(Instant::now, |(first, _)| first);
        self.failures = Some((first, Instant::now()));
        if first.elapsed() >= FAILURE_GRACE_PERIOD {
            let message =
                format!("cannot list the stored programs, so sessions may not migrate: {error}");
            report(Some(message));
        }
    }

    fn is_backing_off(&self) -> bool {
        self.failures.is_some_and(|(first, last)| {
            last - first >= FAILURE_GRACE_PERIOD && last.elapsed() < FAILURE_GRACE_PERIOD
        })
    }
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
        } else if process.is_some() {
            views
                .accounts
                .on_executed(&context.shared.health().executed);
        }
        let started_at = Instant::now();
        let is_due = is_new
            || views.is_stale(
                &context.shared.health().executed,
                started_at >= self.next_for_tables,
            );
        if self.has_server != process.is_some() {
            (self.has_server, self.borrowed, self.failures) = (process.is_some(), None, None);
        }
        // Asking another node is cheap, and sessions are pinned until it has responded.
        if self.has_server && self.is_backing_off() {
            return Ok(());
        }
        let result = if process.is_none() {
            self.borrow_programs(context).await
        } else if is_due {
            let refreshed = refresh_cache(context, run.server, is_new).await;
            self.next_for_tables = started_at + started_at.elapsed() * 10;
            refreshed.map(|()| self.listed = process)
        } else {
            Ok(())
        };
        self.report(context, result);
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
        apply_committed(&context.raft, SERVER_RESPONSE_TIMEOUT).await?;
    }
    let list = async {
        let mut session = server.session().await?;
        let executed = session.gtid_executed().await?;
        let listed = session.views().await?;
        let names = session.stored_programs().await?;
        Ok::<_, ServerAccessError>((executed, listed, names))
    };
    let listed = tokio::time::timeout(LISTING_TIMEOUT, list).await;
    let (executed, listed, names) = listed.map_err(|_| ViewRefreshError::Timeout)??;
    if is_new {
        let log = context.raft.accepted_log();
        let last = *context.raft.applied().borrow();
        let next = log.seek(&executed).await?;
        let scanned = scan_transactions(&context.raft, next, last, |gtid, events| {
            views.record_transaction(gtid, events)
        });
        scanned.await?;
    }
    let pending_ddl = Vec::new();
    views
        .programs
        .on_listed(&executed, ProgramListing { names, pending_ddl });
    let listed = listed.into_iter();
    let listed = listed.map(|(name, definition)| ViewDefinition { name, definition });
    views.on_listed(executed, listed.collect());
    Ok(())
}
