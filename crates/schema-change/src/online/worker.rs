//! The task that runs online schema changes. Every node has one, and it is active only while the
//! node serves as the primary.

mod begin;
mod job;

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::AdminSession;
use quorate_types::{SchemaChangeProgress, SchemaChangeSpec, error_chain};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use self::begin::SchemaChangeStartOutcome;
use self::job::{SchemaChangeJob, UnsavedProgress};
use super::requests::{AlterCommand, AlterResponse, AlterWorkerRequest};
use super::state::{SchemaChangeError, SchemaChangeOutcome, SchemaChangeState};
use super::table_swap::TableSwapper;
use crate::host::{SchemaChangeHost, SharedLog};
use crate::sql::{AlterDryRun, AlterError, AlterTempSchemaSql, ForeignKeyCutover, ShadowTableCopy};

/// The delay before the worker resumes after a transient failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long the outcome of a finished change is kept, so that the requester can still query it.
const OUTCOME_RETENTION: Duration = Duration::from_secs(60);

/// Runs online schema changes, one at a time, while this node is the primary.
pub(super) struct SchemaChangeWorker {
    pub(super) host: Arc<dyn SchemaChangeHost>,
    pub(super) log: SharedLog,
    pub(super) latest: watch::Sender<LatestSchemaChangeStatus>,
    swapper: TableSwapper,
}

/// The latest online schema change, as the worker publishes it to the requests that wait for its
/// outcome.
#[derive(Clone, Debug, Default)]
pub(super) enum LatestSchemaChangeStatus {
    /// This node is not serving as the primary, or has not read the progress row yet.
    #[default]
    Unavailable,
    /// The change that is running or ended recently, if any.
    Loaded(Option<Box<SchemaChangeState>>),
}

impl SchemaChangeWorker {
    pub(super) fn new(host: Arc<dyn SchemaChangeHost>, log: SharedLog) -> Self {
        Self {
            swapper: TableSwapper::new(host.clone()),
            host,
            log,
            latest: watch::Sender::default(),
        }
    }

    pub(super) async fn run(self: Arc<Self>, mut requests: mpsc::Receiver<AlterWorkerRequest>) {
        let mut serving = self.host.serving_epoch();
        let (mut unsaved, mut unsaved_epoch) = (UnsavedProgress::default(), None);
        loop {
            let epoch = *serving.borrow_and_update();
            let Some(epoch) = epoch else {
                // The loss of mysqld interrupts a change before its epoch ends.
                self.publish_status(None);
                tokio::select! {
                    changed = serving.changed() => if changed.is_err() { return },
                    Some(request) = requests.recv() => {
                        request.respond(AlterResponse::Unknown("this node is not currently serving as the primary".to_owned()));
                    }
                }
                continue;
            };
            if unsaved_epoch.replace(epoch) != Some(epoch) {
                unsaved = UnsavedProgress::default();
            }
            self.swapper.set_epoch(Some(epoch)).await;
            let ended = async {
                let _ = serving.wait_for(|serves| *serves != Some(epoch)).await;
                self.swapper.set_epoch(None).await;
            };
            // Cancelling is safe outside the swap: work in flight on mysqld either stops with its
            // session or is never accepted.
            let error = tokio::select! {
                biased;
                () = ended => None,
                error = self.serve(&mut requests, &mut unsaved) => Some(error),
            };
            self.latest
                .send_replace(LatestSchemaChangeStatus::Unavailable);
            match error {
                None => self.publish_status(None),
                Some(error) => {
                    tracing::info!(error = %error, "online schema change interrupted, will retry");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Resumes any unfinished change and handles requests until an error occurs. Returns that
    /// error.
    async fn serve(
        &self,
        requests: &mut mpsc::Receiver<AlterWorkerRequest>,
        unsaved: &mut UnsavedProgress,
    ) -> SchemaChangeError {
        self.wait_until_writable(requests).await;
        let mut change = match self.recover_state().await {
            Ok(recovered) => recovered,
            Err(failure) => return failure,
        };
        loop {
            self.publish_latest(change.as_ref());
            let next = match change {
                Some(running) if running.ended.is_none() => {
                    match SchemaChangeJob::resume(self, running.clone(), unsaved).await {
                        Ok(mut job) => {
                            let result = Box::pin(job.run(requests)).await;
                            *unsaved = job.into_unsaved_progress();
                            result.map(Some)
                        }
                        Err(SchemaChangeError::Fatal(error)) => {
                            self.abort_change(running, &error).await.map(Some)
                        }
                        Err(failure) => Err(failure),
                    }
                }
                ended => {
                    *unsaved = UnsavedProgress::default();
                    Box::pin(self.wait_for_request(ended, requests)).await
                }
            };
            change = match next {
                Ok(next) => next,
                Err(failure) => return failure,
            };
        }
    }

    /// Rejects requests for as long as the cluster follows an external source. A progress row on
    /// such a cluster was replicated from the source, and must not be touched.
    async fn wait_until_writable(&self, requests: &mut mpsc::Receiver<AlterWorkerRequest>) {
        while self.host.has_other_writer() {
            self.publish_latest(None);
            tokio::select! {
                biased;
                () = self.host.wait_for_client_writes() => {}
                Some(request) = requests.recv() => {
                    request.respond(AlterResponse::Unsupported("the cluster is following an external source \
                         and does not accept writes".to_owned()));
                }
            }
        }
    }

    /// Waits for the next request while no change is running, and starts the requested change. The
    /// outcome of the `ended` change remains available until no request has arrived for [`OUTCOME_RETENTION`].
    async fn wait_for_request(
        &self,
        ended: Option<SchemaChangeState>,
        requests: &mut mpsc::Receiver<AlterWorkerRequest>,
    ) -> Result<Option<SchemaChangeState>, SchemaChangeError> {
        self.publish_status(ended.as_ref().map(|ended| ended.to_status("")));
        let request = match timeout(OUTCOME_RETENTION, requests.recv()).await {
            Ok(Some(request)) => request,
            // The node is shutting down.
            Ok(None) => return std::future::pending().await,
            Err(_) if ended.is_some() => {
                let mut session = self.open_copy_session().await?;
                AlterTempSchemaSql::drop_all(&mut session).await?;
                return Ok(None);
            }
            Err(_) => return self.recover_state().await,
        };
        let AlterCommand::Start { alteration, ticket } = &request.command else {
            request.respond(AlterResponse::Rejected(
                "no online schema change is running".to_owned(),
            ));
            return Ok(ended);
        };
        // A proxy that has stopped waiting may have reported to its client that nothing was
        // started.
        if request.responder.is_closed() {
            return Ok(ended);
        }
        match self.start(alteration, ticket, ended).await {
            Ok((response, next)) => {
                // Publish before responding, because the requester will ask for the progress next.
                self.publish_latest(next.as_ref());
                request.respond(response);
                Ok(next)
            }
            // The change may be partly set up on mysqld. In that case the worker resumes it after
            // the retry delay.
            Err(interrupted) => {
                self.latest
                    .send_replace(LatestSchemaChangeStatus::Unavailable);
                request.respond(AlterResponse::Unknown(interrupted.to_string()));
                Err(interrupted)
            }
        }
    }

    /// Handles a start request. Returns the response, and the change that is the latest one
    /// afterwards.
    async fn start(
        &self,
        alteration: &SchemaChangeSpec,
        ticket: &str,
        last: Option<SchemaChangeState>,
    ) -> Result<(AlterResponse, Option<SchemaChangeState>), SchemaChangeError> {
        let previous_outcome = last.as_ref().and_then(|last| last.outcome_of(ticket));
        if let Some(outcome) = previous_outcome.filter(|_| !ticket.is_empty()) {
            return Ok((AlterResponse::Ended(outcome), last));
        }
        let earlier = last
            .as_ref()
            .map(SchemaChangeState::outcomes)
            .unwrap_or_default();
        let response = match self.begin(alteration, ticket, earlier).await {
            Ok(SchemaChangeStartOutcome::Running(next)) => {
                let (id, ticket) = (next.id, next.ticket.clone());
                return Ok((AlterResponse::Running { id, ticket }, Some(*next)));
            }
            Ok(SchemaChangeStartOutcome::AlteredDirectly) => {
                AlterResponse::Ended(SchemaChangeOutcome::Changed)
            }
            Ok(SchemaChangeStartOutcome::Unsupported(error)) => AlterResponse::Unsupported(error),
            Err(SchemaChangeError::Fatal(error) | SchemaChangeError::DuplicateKey(error)) => {
                AlterResponse::Ended(SchemaChangeOutcome::failed(&error, &alteration.schema))
            }
            Err(
                transient @ (SchemaChangeError::Interrupted(_) | SchemaChangeError::RestartCopy(_)),
            ) => return Err(transient),
        };
        Ok((response, last))
    }

    fn publish_latest(&self, last: Option<&SchemaChangeState>) {
        self.latest.send_replace(LatestSchemaChangeStatus::Loaded(
            last.cloned().map(Box::new),
        ));
    }

    /// Recovers the change that an earlier primary or session left on mysqld, if any. Drops
    /// leftovers that cannot be resumed.
    async fn recover_state(&self) -> Result<Option<SchemaChangeState>, SchemaChangeError> {
        let mut probe = self.session().await?;
        AlterDryRun::remove_leftovers(&mut probe).await?;
        if AlterTempSchemaSql::read_leftovers(&mut probe)
            .await?
            .is_none()
        {
            return Ok(None);
        }
        drop(probe);
        // An earlier session may still be executing the cutover. Take the copy lock, which waits
        // for that session to close, and read the state again.
        let mut session = self.open_copy_session().await?;
        ForeignKeyCutover::settle(&mut session).await?;
        let Some(leftovers) = AlterTempSchemaSql::read_leftovers(&mut session).await? else {
            return Ok(None);
        };
        let change = leftovers
            .progress
            .and_then(|note| SchemaChangeState::from_json(&note));
        let Some(mut change) = change.filter(|change| change.cluster == self.host.cluster().0)
        else {
            tracing::info!("dropping the leftovers of an unrecognized online schema change");
            AlterTempSchemaSql::drop_all(&mut session).await?;
            return Ok(None);
        };
        if leftovers.is_cut_over {
            change.ended.get_or_insert(SchemaChangeOutcome::Changed);
        }
        if change.ended.is_some() {
            self.clean_up(&mut session, &change).await?;
        }
        Ok(Some(change))
    }

    async fn abort_change(
        &self,
        mut change: SchemaChangeState,
        error: &AlterError,
    ) -> Result<SchemaChangeState, SchemaChangeError> {
        tracing::info!(
            table = %change.table_name(),
            error = %error_chain(error),
            "online schema change aborted; the table was not changed"
        );
        change.ended = Some(SchemaChangeOutcome::failed(error, &change.schema));
        let mut session = self.session().await?;
        AlterTempSchemaSql::join_change(&mut session).await?;
        self.clean_up(&mut session, &change).await?;
        Ok(change)
    }

    /// Records the outcome of a finished change, and drops the shadow table or the replaced
    /// original.
    pub(super) async fn clean_up(
        &self,
        session: &mut AdminSession,
        change: &SchemaChangeState,
    ) -> Result<(), SchemaChangeError> {
        // Commit the outcome first, because a missing table does not show whether the change
        // succeeded.
        AlterTempSchemaSql::write_progress(session, &change.to_json()).await?;
        session
            .run("commit the outcome of the online schema change", "COMMIT")
            .await?;
        AlterTempSchemaSql::drop_tables(session, &change.table_name()).await?;
        Ok(())
    }

    /// Hides the change or dry run that the session begins next from the feed's consumers.
    pub(super) async fn hide_from_feed(
        &self,
        session: &mut AdminSession,
    ) -> Result<(), SchemaChangeError> {
        Ok(AlterTempSchemaSql::set_hidden(session, true).await?)
    }

    pub(super) async fn session(&self) -> Result<AdminSession, SchemaChangeError> {
        let session = self.host.open_session().await;
        session.map_err(|error| SchemaChangeError::Interrupted(error_chain(&*error)))
    }

    /// Opens a session for copying rows. A user lock ensures that each mysqld has only one such
    /// session at a time.
    pub(super) async fn open_copy_session(&self) -> Result<AdminSession, SchemaChangeError> {
        let mut session = self.session().await?;
        let action = "acquire the online schema change lock";
        let locked = session
            .run(action, "SELECT GET_LOCK('quorate_alter', 10)")
            .await?;
        if locked.scalar().as_deref() != Some("1") {
            return Err(SchemaChangeError::Interrupted(format!(
                "failed to {action}: an earlier session still holds it"
            )));
        }
        AlterTempSchemaSql::join_change(&mut session).await?;
        ShadowTableCopy::prepare_session(&mut session).await?;
        Ok(session)
    }

    pub(super) fn publish_status(&self, change: Option<SchemaChangeProgress>) {
        self.host.publish_progress(change);
    }
}
