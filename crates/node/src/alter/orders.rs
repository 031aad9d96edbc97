//! The requests that the online schema change worker accepts, and the handler for `quorate alter`,
//! which any node forwards to the primary.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use quorate_types::Alteration;
use quorate_wire::v1::alter_table_request::Order as WireOrder;
use quorate_wire::v1::{AlterTableReply, AlterTableRequest};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tonic::Status;

use super::change::Ending;
use crate::context::Context;
use crate::rpc::{Handler, invalid};

/// How long to wait for the worker's response. It is long, because a small table is altered before
/// the worker responds.
const ANSWER_MAX: Duration = Duration::from_secs(120);

/// The handler for admin requests that start, pause, resume or stop an online schema change.
pub(super) type ChangeTable = Handler<AlterTableRequest, AlterTableReply>;

/// A command for the online schema change worker. The ticket is empty if the command comes from an
/// admin request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Start {
        alteration: Alteration,
        ticket: String,
    },
    Pause,
    Resume,
    Stop {
        ticket: String,
    },
}

/// The worker's response to a command. The strings are messages for the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Done(String),
    Runs {
        id: u64,
        ticket: String,
    },
    Ended(Ending),
    /// The command does not apply, because another change is running, or because none is.
    NotNow(String),
    /// The change cannot run as an online schema change.
    Unsuitable(String),
    /// The outcome is unknown: the change may have started.
    Unclear(String),
}

/// A command for the worker, with the channel for its response.
#[derive(Debug)]
pub(super) struct Asked {
    pub(super) order: Order,
    pub(super) answer: oneshot::Sender<Answer>,
}

impl Asked {
    pub(super) fn answer(self, answer: Answer) {
        // The requester may have stopped waiting.
        let _ = self.answer.send(answer);
    }
}

/// Sends a command to the worker and waits for its response.
pub(super) async fn give(to_worker: &mpsc::Sender<Asked>, order: Order) -> Answer {
    let (answer, answered) = oneshot::channel();
    let ask = async {
        to_worker.send(Asked { order, answer }).await.ok()?;
        answered.await.ok()
    };
    let answer = timeout(ANSWER_MAX, ask).await.ok().flatten();
    answer.unwrap_or_else(|| Answer::Unclear("the request timed out or the primary changed".to_owned()))
}

/// Returns the handler for admin requests, which executes them on the primary and forwards them
/// from any other node.
pub(super) fn service(context: &Arc<Context>, to_worker: mpsc::Sender<Asked>) -> ChangeTable {
    let context = context.clone();
    Arc::new(move |request: AlterTableRequest| {
        let (context, to_worker) = (context.clone(), to_worker.clone());
        async move {
            let primary = context.cluster_view().primary;
            let primary = primary.ok_or_else(|| Status::unavailable("the cluster currently has no primary"))?;
            if primary != context.node() {
                let client = context.clients.of(primary);
                let unknown = || Status::unavailable("this node does not know the primary's address");
                let mut client = client.ok_or_else(unknown)?;
                return Ok(client.alter_table(request).await?.into_inner());
            }
            let table = format!("{}.{}", request.schema, request.table);
            Ok(reply(give(&to_worker, order(request)?).await, &table))
        }
        .boxed()
    })
}

fn order(request: AlterTableRequest) -> Result<Order, Status> {
    let ticket = String::new();
    Ok(match WireOrder::try_from(request.order) {
        Ok(WireOrder::Start) => {
            let alteration = Alteration {
                schema: request.schema,
                table: request.table,
                change: request.change,
                ..Alteration::default()
            };
            Order::Start { alteration, ticket }
        }
        Ok(WireOrder::Pause) => Order::Pause,
        Ok(WireOrder::Resume) => Order::Resume,
        Ok(WireOrder::Stop) => Order::Stop { ticket },
        Ok(WireOrder::Unspecified) | Err(_) => return Err(invalid("this node does not support the requested schema change command")),
    })
}

fn reply(answer: Answer, table: &str) -> AlterTableReply {
    let (accepted, text, id) = match answer {
        Answer::Done(text) => (true, text, None),
        Answer::Runs { id, .. } => (
            true,
            format!("Online schema change of {table} started"),
            Some(id),
        ),
        Answer::Ended(Ending::Changed) => (true, format!("{table} was altered directly, without an online schema change"), None),
        Answer::Ended(Ending::Failed(.., why)) | Answer::NotNow(why) | Answer::Unsuitable(why) => {
            (false, why, None)
        }
        Answer::Unclear(why) => (
            false,
            format!("{why}; run `quorate status` to see whether the request took effect"),
            None,
        ),
    };
    AlterTableReply { accepted, text, id }
}
