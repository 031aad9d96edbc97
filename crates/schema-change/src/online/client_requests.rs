//! Online schema changes that clients request with `ALTER TABLE` through the proxy: the requests
//! that the proxy sends, and the primary's handler for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_config::{AlterTablePolicy, ApplicationPortsConfig};
use quorate_mysql_wire::ServerError;
use quorate_mysqld::{AdminSession, TableName};
use quorate_proxy::{OnlineAlterStep, OnlineAlterStepResult, OnlineSchemaChanges};
use quorate_types::SchemaChangeSpec;
use quorate_wire::v1::alter_reply::Answer as WireAnswer;
use quorate_wire::v1::alter_request::Step;
use quorate_wire::v1::statements_client::StatementsClient;
use quorate_wire::v1::{AlterReply, AlterRequest};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Status;

use super::replica_readers::find_local_reader;
use super::requests::{AlterCommand, AlterResponse, AlterWorkerRequest, send_command};
use super::state::{
    ALTER_NOT_SUPPORTED, SchemaChangeError, SchemaChangeOutcome, SchemaChangeState,
};
use super::worker::{LatestSchemaChangeStatus, SchemaChangeWorker};
use crate::host::SchemaChangeHost;
use crate::sql::{
    AlterDryRun, AlterError, AlterTempSchemaSql, CLIENT_SETTINGS, ForeignKeyCutover,
    ShadowTableCopy, TableSizeEstimate,
};

/// How long a request waits for a state change before it is answered. The proxy repeats the request
/// immediately, and checks between requests whether its client has cancelled.
const LONG_POLL_TIMEOUT: Duration = Duration::from_millis(500);

/// Handles a proxy's request about an `ALTER TABLE` statement of one of its clients.
pub type AlterRequestHandler =
    Arc<dyn Fn(AlterRequest) -> BoxFuture<'static, Result<AlterReply, Status>> + Send + Sync>;

/// Returns the primary's handler for schema change requests from the proxies of all nodes.
pub(super) fn service(
    worker: Arc<SchemaChangeWorker>,
    to_worker: mpsc::Sender<AlterWorkerRequest>,
) -> AlterRequestHandler {
    // Requests from other nodes arrive on the Raft runtime, which must not talk to mysqld, so such
    // work is spawned on this one.
    let runtime = Handle::current();
    let host = worker.host.clone();
    let handle = move |request: AlterRequest| {
        let (worker, to_worker, runtime) = (worker.clone(), to_worker.clone(), runtime.clone());
        async move {
            let (step, ticket) = (request.step(), request.ticket);
            let alteration = SchemaChangeSpec {
                schema: request.schema,
                table: request.table,
                change: request.change,
                settings: request.settings.into_iter().collect(),
            };
            let command = match step {
                Step::FindReader => {
                    let find = async move { worker.find_reader(&request.locked_tables).await };
                    let result = runtime.spawn(find).await.map_err(unavailable)?;
                    return result.map_err(unavailable);
                }
                _ if ticket.is_empty() => {
                    return Err(Status::invalid_argument(
                        "the schema change request has no ticket",
                    ));
                }
                Step::Unspecified => {
                    return Err(Status::invalid_argument(
                        "the schema change request has a step that this node does not support",
                    ));
                }
                Step::Look | Step::Try => {
                    let classify = async move { worker.classify(step, &alteration).await };
                    let result = runtime.spawn(classify).await.map_err(unavailable)?;
                    return result.map_err(unavailable);
                }
                Step::Wait => return worker.wait_for_ticket(&ticket).await.map_err(unavailable),
                Step::Start => AlterCommand::Start { alteration, ticket },
                Step::Stop => AlterCommand::Stop { ticket },
            };
            let answer = send_command(&to_worker, command).await;
            if step == Step::Start && matches!(answer, AlterResponse::Rejected(_)) {
                let _ = worker.wait_for_latest(|last| last.ended.is_some()).await;
            }
            to_reply(answer)
        }
    };
    Arc::new(move |request: AlterRequest| {
        let is_change = matches!(request.step(), Step::Look | Step::Try | Step::Start);
        let table = format!("{}.{}", request.schema, request.table);
        let (host, reply) = (host.clone(), handle(request));
        async move {
            let reply: AlterReply = reply.await?;
            if is_change && reply.answer() == WireAnswer::Later {
                host.on_queued(table);
            }
            Ok(reply)
        }
        .boxed()
    })
}

fn unavailable(reason: impl ToString) -> Status {
    Status::unavailable(reason.to_string())
}

fn simple_reply(answer: WireAnswer) -> AlterReply {
    AlterReply {
        answer: answer.into(),
        ..AlterReply::default()
    }
}

fn to_reply(answer: AlterResponse) -> Result<AlterReply, Status> {
    Ok(match answer {
        AlterResponse::Done(_) => simple_reply(WireAnswer::NextStep),
        AlterResponse::Rejected(_) => simple_reply(WireAnswer::Later),
        AlterResponse::Running { ticket, .. } => AlterReply {
            ticket,
            ..simple_reply(WireAnswer::Runs)
        },
        AlterResponse::Ended(SchemaChangeOutcome::Changed) => simple_reply(WireAnswer::Changed),
        AlterResponse::Ended(SchemaChangeOutcome::Failed(code, state, message)) => AlterReply {
            code: code.into(),
            state,
            message,
            ..simple_reply(WireAnswer::Failed)
        },
        AlterResponse::Unsupported(message) => AlterReply {
            message,
            ..simple_reply(WireAnswer::Unsuitable)
        },
        AlterResponse::Unknown(reason) => return Err(unavailable(reason)),
    })
}

impl SchemaChangeWorker {
    /// Returns the latest schema change as soon as `is_awaited` is true for it, or after [`LONG_POLL_TIMEOUT`]
    /// in any case.
    async fn wait_for_latest(
        &self,
        is_awaited: impl Fn(&SchemaChangeState) -> bool,
    ) -> Result<Option<Box<SchemaChangeState>>, SchemaChangeError> {
        let mut latest = self.latest.subscribe();
        let awaited = latest.wait_for(
            |latest| matches!(latest, LatestSchemaChangeStatus::Loaded(last) if last.as_deref().is_none_or(&is_awaited)),
        );
        drop(timeout(LONG_POLL_TIMEOUT, awaited).await);
        match &*self.latest.borrow() {
            LatestSchemaChangeStatus::Loaded(last) => Ok(last.clone()),
            LatestSchemaChangeStatus::Unavailable => Err(SchemaChangeError::Interrupted(
                "this node is not ready to run online schema changes".to_owned(),
            )),
        }
    }

    /// Waits briefly for the change with this ticket to end, and replies with its current state.
    async fn wait_for_ticket(&self, ticket: &str) -> Result<AlterReply, SchemaChangeError> {
        let last = self
            .wait_for_latest(|last| last.ticket != ticket || last.ended.is_some())
            .await?;
        let answer = last.and_then(|last| match last.outcome_of(ticket) {
            Some(outcome) => Some(AlterResponse::Ended(outcome)),
            None => (last.ticket == ticket).then_some(AlterResponse::Running {
                id: last.id,
                ticket: last.ticket,
            }),
        });
        let result = answer.and_then(|answer| to_reply(answer).ok());
        Ok(result.unwrap_or_else(|| simple_reply(WireAnswer::Unknown)))
    }

    async fn find_reader(&self, tables: &[String]) -> Result<AlterReply, SchemaChangeError> {
        let reader = find_local_reader(&mut self.session().await?, tables).await?;
        Ok(match reader {
            Some(message) => AlterReply {
                message,
                ..simple_reply(WireAnswer::Later)
            },
            None => simple_reply(WireAnswer::NextStep),
        })
    }

    /// Decides whether a client's `ALTER TABLE` goes to mysqld unchanged, proceeds as an online
    /// schema change, or must wait for a running one.
    async fn classify(
        &self,
        step: Step,
        alteration: &SchemaChangeSpec,
    ) -> Result<AlterReply, SchemaChangeError> {
        let plain = |reason: &str| AlterReply {
            message: reason.to_owned(),
            ..simple_reply(WireAnswer::Plain)
        };
        let mut session = self.session().await?;
        let existing =
            match TableSizeEstimate::find(&mut session, &TableName::from_alteration(alteration))
                .await
            {
                Ok(existing) => existing,
                Err(error) => {
                    return match SchemaChangeError::from(error) {
                        // Pass the statement on, so that mysqld reports the error to the client.
                        SchemaChangeError::Fatal(_) => {
                            Ok(plain("the table is temporary or does not exist"))
                        }
                        failure => Err(failure),
                    };
                }
            };
        // Any other DDL on this table would abort the running change, so it must wait.
        let must_wait_for = |last: &SchemaChangeState| {
            last.ended.is_none()
                && last.table_name() == existing.name
                && !last.is_running_for(alteration)
        };
        let last = self.wait_for_latest(|last| !must_wait_for(last)).await?;
        let is_idle = last.as_ref().is_none_or(|last| last.ended.is_some());
        let numbers_rows = ShadowTableCopy::is_needed_for_numbers(&mut session, alteration).await?;
        Ok(match &last {
            Some(last) if must_wait_for(last) => simple_reply(WireAnswer::Later),
            Some(last) if last.is_running_for(alteration) => simple_reply(WireAnswer::NextStep),
            _ if existing.is_small() && !numbers_rows => plain("the table is small"),
            _ if AlterDryRun::has_algorithm_clause(alteration) => {
                plain("the statement specifies ALGORITHM or LOCK")
            }
            _ if !AlterDryRun::is_supported(alteration) => {
                plain("the statement has a clause that requires a plain ALTER TABLE")
            }
            _ if step == Step::Try && !numbers_rows => {
                self.hide_from_feed(&mut session).await?;
                match AlterDryRun::in_place_work(&mut session, alteration).await? {
                    Some(work) if work.is_metadata_only() => plain("only metadata changes"),
                    // A plain change of a related table would abort a running copy.
                    Some(work) if is_idle => {
                        let estimate = existing.duration_of(&mut session, work).await?;
                        AlterReply {
                            plain_estimate_ms: estimate.as_millis().try_into().ok(),
                            ..simple_reply(WireAnswer::NextStep)
                        }
                    }
                    _ => match last.as_deref().filter(|_| !is_idle) {
                        Some(running) => {
                            reply_while_busy(&mut session, &existing, alteration, running).await?
                        }
                        None => simple_reply(WireAnswer::NextStep),
                    },
                }
            }
            _ => simple_reply(WireAnswer::NextStep),
        })
    }
}

/// Keeps a change out of the queue if its table can never be copied, unless a plain change of it would abort the running one.
async fn reply_while_busy(
    session: &mut AdminSession,
    existing: &TableSizeEstimate,
    alteration: &SchemaChangeSpec,
    running: &SchemaChangeState,
) -> Result<AlterReply, SchemaChangeError> {
    let running_table = running.table_name();
    let changes = [
        (&existing.name, &*alteration.change),
        (&running_table, &*running.change),
    ];
    match ShadowTableCopy::check_table(session, &existing.name).await {
        Err(AlterError::Server(error)) => Err(error.into()),
        Err(_) if AlterTempSchemaSql::is_reserved(&existing.name) => {
            Ok(simple_reply(WireAnswer::NextStep))
        }
        Err(reason) if !ForeignKeyCutover::may_connect(session, changes).await? => Ok(AlterReply {
            message: existing.describe_refusal(&reason),
            ..simple_reply(WireAnswer::Unsuitable)
        }),
        _ => Ok(simple_reply(WireAnswer::NextStep)),
    }
}

/// The proxy's client for online schema changes. It sends each request to the current primary,
/// which may be this node.
pub struct SchemaChangeClient {
    host: Arc<dyn SchemaChangeHost>,
    config: ApplicationPortsConfig,
    local_handler: AlterRequestHandler,
    ticket_counter: AtomicU64,
}

impl SchemaChangeClient {
    /// Returns `None` if the proxy is configured to pass every `ALTER TABLE` to mysqld unchanged.
    pub fn if_enabled(
        host: &Arc<dyn SchemaChangeHost>,
        config: &ApplicationPortsConfig,
        local_handler: &AlterRequestHandler,
    ) -> Option<Arc<dyn OnlineSchemaChanges>> {
        let changes = Self {
            host: host.clone(),
            config: config.clone(),
            local_handler: local_handler.clone(),
            ticket_counter: AtomicU64::new(0),
        };
        let is_enabled = config.alter_table != AlterTablePolicy::Plain;
        is_enabled.then(|| Arc::new(changes) as _)
    }

    async fn send_to_primary(&self, request: AlterRequest) -> Result<AlterReply, Status> {
        let primary = self.host.cluster_view().primary;
        if primary == Some(self.host.node()) {
            return (self.local_handler)(request).await;
        }
        let channel = primary.and_then(|primary| self.host.channel_to(primary));
        let channel = channel.ok_or_else(|| unavailable("the cluster currently has no primary"))?;
        let reply = StatementsClient::new(channel).alter(request).await;
        reply.map(tonic::Response::into_inner)
    }

    fn to_proxy_answer(&self, reply: AlterReply) -> Option<OnlineAlterStepResult> {
        let message = &reply.message;
        Some(match reply.answer() {
            WireAnswer::Unspecified => return None,
            WireAnswer::Plain => OnlineAlterStepResult::PassThrough(message.clone()),
            WireAnswer::NextStep => {
                let limit_ms = self.config.plain_alter_max_ms;
                match reply.plain_estimate_ms {
                    Some(estimate_ms) if estimate_ms < limit_ms && self.allows_plain_alter() => {
                        OnlineAlterStepResult::Quick(Duration::from_millis(estimate_ms))
                    }
                    _ => OnlineAlterStepResult::NextStep,
                }
            }
            WireAnswer::Later => OnlineAlterStepResult::RetryLater,
            WireAnswer::Runs => OnlineAlterStepResult::Running(reply.ticket),
            WireAnswer::Changed => OnlineAlterStepResult::Completed,
            WireAnswer::Unknown => OnlineAlterStepResult::UnknownTicket,
            WireAnswer::Failed if reply.code != u32::from(ALTER_NOT_SUPPORTED) => {
                OnlineAlterStepResult::Failed(match u16::try_from(reply.code).ok()? {
                    code @ (ServerError::UNKNOWN_ERROR | ServerError::INTERRUPTED) => {
                        let text = format!("Quorate: the table was not changed: {message}");
                        ServerError::new(code, &reply.state, text)
                    }
                    code => ServerError::new(code, &reply.state, message),
                })
            }
            // The change was refused at its start, or during the copy.
            WireAnswer::Unsuitable | WireAnswer::Failed if self.allows_plain_alter() => {
                tracing::warn!(
                    reason = %message,
                    "online schema change is not possible; running the client's statement as a \
                     plain ALTER TABLE"
                );
                OnlineAlterStepResult::PassThrough(message.clone())
            }
            WireAnswer::Unsuitable | WireAnswer::Failed => {
                let text = format!(
                    "Quorate: {message}. To run it anyway, add ALGORITHM=DEFAULT, or set \
                     applications.alter_table to online_or_plain"
                );
                OnlineAlterStepResult::Failed(ServerError::new(ALTER_NOT_SUPPORTED, "0A000", text))
            }
        })
    }
}

impl OnlineSchemaChanges for SchemaChangeClient {
    fn relevant_settings(&self) -> &'static [&'static str] {
        &CLIENT_SETTINGS
    }

    fn allows_plain_alter(&self) -> bool {
        self.config.alter_table == AlterTablePolicy::OnlineOrPlain
    }

    fn new_ticket(&self) -> String {
        let (node, now_ms) = (self.host.node(), self.host.wall_ms());
        format!(
            "{node}-{now_ms}-{}",
            self.ticket_counter.fetch_add(1, Ordering::Relaxed)
        )
    }

    fn run_step<'a>(
        &'a self,
        step: OnlineAlterStep,
        ticket: &'a str,
        alteration: &'a SchemaChangeSpec,
    ) -> BoxFuture<'a, Option<OnlineAlterStepResult>> {
        let request = step.to_request(ticket, alteration);
        async move {
            match self.send_to_primary(request).await {
                Ok(reply) => self.to_proxy_answer(reply),
                Err(status) => {
                    tracing::debug!(
                        why = status.message(),
                        "online schema change request to the primary failed"
                    );
                    None
                }
            }
        }
        .boxed()
    }
}
