//! Online schema changes that clients request with `ALTER TABLE` through the proxy: the requests
//! that the proxy sends, and the primary's handler for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_mysql_wire::ServerError;
use quorate_mysqld::{CLIENT_SETTINGS, FoundTable, TableName, Trial};
use quorate_net::Net;
use quorate_proxy::{AlterAnswer, AlterStep, TableChanges};
use quorate_types::Alteration;
use quorate_wire::v1::alter_reply::Answer as Told;
use quorate_wire::v1::alter_request::Step;
use quorate_wire::v1::statements_client::StatementsClient;
use quorate_wire::v1::{AlterReply, AlterRequest};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::change::{Change, Ending, Failure};
use super::orders::{Answer, Asked, Order, give};
use super::worker::{Known, Worker};
use crate::config::AlterTable;
use crate::context::Context;
use crate::rpc::invalid;
use crate::server::statement_settings::AnswerPort;

/// How long a request waits for a state change before it is answered. The proxy repeats the request
/// immediately, and checks between requests whether its client has cancelled.
const NEWS_MAX: Duration = Duration::from_millis(500);

/// Returns the primary's handler for schema change requests from the proxies of all nodes.
pub(super) fn service<N: Net>(
    worker: Arc<Worker<N>>,
    to_worker: mpsc::Sender<Asked>,
) -> AnswerPort {
    // Requests from other nodes arrive on the Raft runtime, which must not talk to mysqld, so such
    // work is spawned on this one.
    let runtime = Handle::current();
    Arc::new(move |request: AlterRequest| {
        let (worker, to_worker, runtime) = (worker.clone(), to_worker.clone(), runtime.clone());
        async move {
            let (step, ticket) = (request.step(), request.ticket);
            let alteration = Alteration {
                schema: request.schema,
                table: request.table,
                change: request.change,
                settings: request.settings.into_iter().collect(),
            };
            let order = match step {
                _ if ticket.is_empty() => return Err(invalid("the schema change request has no ticket")),
                Step::Unspecified => return Err(invalid("the schema change request has a step that this node does not support")),
                Step::Look | Step::Try => {
                    let judge = async move { worker.judge(step, &alteration).await };
                    let told = runtime.spawn(judge).await.map_err(unclear)?;
                    return told.map(plain_reply).map_err(unclear);
                }
                Step::Wait => return worker.wait_for(&ticket).await.map_err(unclear),
                Step::Start => Order::Start { alteration, ticket },
                Step::Stop => Order::Stop { ticket },
            };
            let answer = give(&to_worker, order).await;
            if step == Step::Start && matches!(answer, Answer::NotNow(_)) {
                let _ = worker.last_when(|last| last.ended.is_some()).await;
            }
            reply(answer)
        }
        .boxed()
    })
}

fn unclear(why: impl ToString) -> Status {
    Status::unavailable(why.to_string())
}

fn plain_reply(answer: Told) -> AlterReply {
    AlterReply {
        answer: answer.into(),
        ..AlterReply::default()
    }
}

fn reply(answer: Answer) -> Result<AlterReply, Status> {
    Ok(match answer {
        Answer::Done(_) => plain_reply(Told::NextStep),
        Answer::NotNow(_) => plain_reply(Told::Later),
        Answer::Runs { ticket, .. } => AlterReply {
            ticket,
            ..plain_reply(Told::Runs)
        },
        Answer::Ended(Ending::Changed) => plain_reply(Told::Changed),
        Answer::Ended(Ending::Failed(code, state, message)) => AlterReply {
            code: code.into(),
            state,
            message,
            ..plain_reply(Told::Failed)
        },
        Answer::Unsuitable(message) => AlterReply {
            message,
            ..plain_reply(Told::Unsuitable)
        },
        Answer::Unclear(why) => return Err(unclear(why)),
    })
}

impl<N: Net> Worker<N> {
    /// Returns the latest schema change as soon as `is_news` is true for it, or after [`NEWS_MAX`]
    /// in any case.
    async fn last_when(
        &self,
        is_news: impl Fn(&Change) -> bool,
    ) -> Result<Option<Box<Change>>, Failure> {
        let mut known = self.known.subscribe();
        let news = known.wait_for(
            |known| matches!(known, Known::Last(last) if last.as_deref().is_none_or(&is_news)),
        );
        drop(timeout(NEWS_MAX, news).await);
        match &*self.known.borrow() {
            Known::Last(last) => Ok(last.clone()),
            Known::NotYet => Err(Failure::Interrupted(
                "this node is not ready to run online schema changes".to_owned(),
            )),
        }
    }

    /// Waits briefly for the change with this ticket to end, and replies with its current state.
    async fn wait_for(&self, ticket: &str) -> Result<AlterReply, Failure> {
        let last = self
            .last_when(|last| last.ticket != ticket || last.ended.is_some())
            .await?;
        let answer = last.and_then(|last| match last.ending_of(ticket) {
            Some(ending) => Some(Answer::Ended(ending)),
            None => (last.ticket == ticket).then_some(Answer::Runs {
                id: last.id,
                ticket: last.ticket,
            }),
        });
        let told = answer.and_then(|answer| reply(answer).ok());
        Ok(told.unwrap_or_else(|| plain_reply(Told::Unknown)))
    }

    /// Decides whether a client's `ALTER TABLE` goes to mysqld unchanged, proceeds as an online
    /// schema change, or must wait for a running one.
    async fn judge(&self, step: Step, alteration: &Alteration) -> Result<Told, Failure> {
        let mut session = self.session().await?;
        let found = match FoundTable::find(&mut session, &TableName::of(alteration)).await {
            Ok(found) => found,
            Err(error) => {
                return match Failure::from(error) {
                    // Pass the statement on, so that mysqld reports the error to the client.
                    Failure::Final(_) => Ok(Told::Plain),
                    failure => Err(failure),
                };
            }
        };
        // Any other DDL on this table would abort the running change, so it must wait.
        let is_before = |last: &Change| {
            last.ended.is_none() && last.name() == found.name && !last.does(alteration)
        };
        let last = self.last_when(|last| !is_before(last)).await?;
        Ok(match last {
            Some(last) if is_before(&last) => Told::Later,
            Some(last) if last.does(alteration) => Told::NextStep,
            _ if found.is_small() || !Trial::understands(alteration) => Told::Plain,
            _ if step == Step::Try && Trial::touches_no_row(&mut session, alteration).await? => {
                Told::Plain
            }
            _ => Told::NextStep,
        })
    }
}

/// The proxy's client for online schema changes. It sends each request to the current primary,
/// which may be this node.
pub(crate) struct PortChanges {
    context: Arc<Context>,
    own: AnswerPort,
    tickets: AtomicU64,
}

impl PortChanges {
    /// Returns `None` if the proxy is configured to pass every `ALTER TABLE` to mysqld unchanged.
    pub(crate) fn of(context: &Arc<Context>, own: &AnswerPort) -> Option<Arc<dyn TableChanges>> {
        let changes = Self {
            context: context.clone(),
            own: own.clone(),
            tickets: AtomicU64::new(0),
        };
        let is_on = context.config.applications.alter_table != AlterTable::Plain;
        is_on.then(|| Arc::new(changes) as _)
    }

    async fn ask_primary(&self, request: AlterRequest) -> Result<AlterReply, Status> {
        let primary = self.context.cluster_view().primary;
        if primary == Some(self.context.node()) {
            return (self.own)(request).await;
        }
        let channel = primary.and_then(|primary| self.context.clients.channel(primary));
        let channel = channel.ok_or_else(|| unclear("the cluster currently has no primary"))?;
        let reply = StatementsClient::new(channel).alter(request).await;
        reply.map(tonic::Response::into_inner)
    }

    fn answer(&self, reply: AlterReply) -> Option<AlterAnswer> {
        let message = &reply.message;
        Some(match reply.answer() {
            Told::Unspecified => return None,
            Told::Plain => AlterAnswer::Plain,
            Told::NextStep => AlterAnswer::NextStep,
            Told::Later => AlterAnswer::Later,
            Told::Runs => AlterAnswer::Runs(reply.ticket),
            Told::Changed => AlterAnswer::Changed,
            Told::Unknown => AlterAnswer::Unknown,
            Told::Failed => AlterAnswer::Failed(match u16::try_from(reply.code).ok()? {
                code @ (ServerError::UNKNOWN_ERROR | ServerError::INTERRUPTED) => {
                    let text = format!("Quorate: the table was not changed: {message}");
                    ServerError::new(code, &reply.state, text)
                }
                code => ServerError::new(code, &reply.state, message),
            }),
            Told::Unsuitable
                if self.context.config.applications.alter_table == AlterTable::OnlineOrPlain =>
            {
                tracing::warn!(reason = %message, "online schema change is not possible; running the client's statement as a plain ALTER TABLE");
                AlterAnswer::Plain
            }
            Told::Unsuitable => {
                /// MySQL's `ER_ALTER_OPERATION_NOT_SUPPORTED_REASON`.
                const NOT_SUPPORTED: u16 = 1846;
                let text = format!(
                    "Quorate: {message}. To run it anyway, add ALGORITHM=DEFAULT, or set \
                     applications.alter_table to online_or_plain"
                );
                AlterAnswer::Failed(ServerError::new(NOT_SUPPORTED, "0A000", text))
            }
        })
    }
}

impl TableChanges for PortChanges {
    fn settings(&self) -> &'static [&'static str] {
        &CLIENT_SETTINGS
    }

    fn new_ticket(&self) -> String {
        let (node, now_ms) = (self.context.node(), self.context.clock.wall_ms());
        format!(
            "{node}-{now_ms}-{}",
            self.tickets.fetch_add(1, Ordering::Relaxed)
        )
    }

    fn ask<'a>(
        &'a self,
        step: AlterStep,
        ticket: &'a str,
        alteration: &'a Alteration,
    ) -> BoxFuture<'a, Option<AlterAnswer>> {
        let asked = match step {
            AlterStep::Look => Step::Look,
            AlterStep::Try => Step::Try,
            AlterStep::Start => Step::Start,
            AlterStep::Wait => Step::Wait,
            AlterStep::Stop => Step::Stop,
        };
        let request = AlterRequest {
            step: asked.into(),
            ticket: ticket.to_owned(),
            schema: alteration.schema.clone(),
            table: alteration.table.clone(),
            change: alteration.change.clone(),
            settings: alteration.settings.clone().into_iter().collect(),
        };
        async move {
            match self.ask_primary(request).await {
                Ok(reply) => self.answer(reply),
                // The primary runs an older version that does not support this request.
                Err(status) if status.code() == Code::Unimplemented && step == AlterStep::Look => {
                    Some(AlterAnswer::Plain)
                }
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
