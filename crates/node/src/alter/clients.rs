//! The `ALTER TABLE` of a client: what its port asks, and what the primary's node answers.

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

/// So long an answer waits for news. A port asks again at once, and in between sees whether its client gave up.
const NEWS_MAX: Duration = Duration::from_millis(500);

/// The primary's side.
pub(super) fn service<N: Net>(
    worker: Arc<Worker<N>>,
    to_worker: mpsc::Sender<Asked>,
) -> AnswerPort {
    // Nodes are answered in Raft's runtime, which talks to no server.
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
                _ if ticket.is_empty() => return Err(invalid("a ticket is missing")),
                Step::Unspecified => return Err(invalid("the step is not known here")),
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
    /// The last change, as soon as it is as wanted, or after a moment.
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
                "this node changes no tables now".to_owned(),
            )),
        }
    }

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

    async fn judge(&self, step: Step, alteration: &Alteration) -> Result<Told, Failure> {
        let mut session = self.session().await?;
        let found = match FoundTable::find(&mut session, &TableName::of(alteration)).await {
            Ok(found) => found,
            Err(error) => {
                return match Failure::from(error) {
                    // The client's server says what is wrong.
                    Failure::Final(_) => Ok(Told::Plain),
                    failure => Err(failure),
                };
            }
        };
        // Any other statement about the table would end the change that is under way.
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

/// The ports' side.
pub(crate) struct PortChanges {
    context: Arc<Context>,
    own: AnswerPort,
    tickets: AtomicU64,
}

impl PortChanges {
    /// None if the ports leave every `ALTER TABLE` to the server.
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
        let channel = channel.ok_or_else(|| unclear("there is no primary now"))?;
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
                    let text = format!("Quorate: the table stays as it was: {message}");
                    ServerError::new(code, &reply.state, text)
                }
                code => ServerError::new(code, &reply.state, message),
            }),
            Told::Unsuitable
                if self.context.config.applications.alter_table == AlterTable::StepsOrPlain =>
            {
                tracing::warn!("a client's change goes to the server as it is: {message}");
                AlterAnswer::Plain
            }
            Told::Unsuitable => {
                /// "… is not supported. Reason: …"
                const NOT_SUPPORTED: u16 = 1846;
                let text = format!(
                    "Quorate: {message}. To have that, add ALGORITHM=DEFAULT, or set applications.alter_table to steps_or_plain"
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
                // The primary has an older program.
                Err(status) if status.code() == Code::Unimplemented && step == AlterStep::Look => {
                    Some(AlterAnswer::Plain)
                }
                Err(status) => {
                    tracing::debug!(
                        why = status.message(),
                        "the primary does not tell of a change"
                    );
                    None
                }
            }
        }
        .boxed()
    }
}
