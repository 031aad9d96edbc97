//! What operators order: any node passes it on to the primary, whose worker obeys.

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

/// A small table is changed before the answer.
const ANSWER_MAX: Duration = Duration::from_secs(120);

pub(super) type ChangeTable = Handler<AlterTableRequest, AlterTableReply>;

/// A ticket is empty if the order is an operator's.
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

/// What came of an order. Texts are for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Done(String),
    Runs {
        id: u64,
        ticket: String,
    },
    Ended(Ending),
    /// The order cannot be obeyed while another change is under way, or none is.
    NotNow(String),
    /// Only a plain `ALTER TABLE` can do it.
    Unsuitable(String),
    /// It may have begun.
    Unclear(String),
}

#[derive(Debug)]
pub(super) struct Asked {
    pub(super) order: Order,
    pub(super) answer: oneshot::Sender<Answer>,
}

impl Asked {
    pub(super) fn answer(self, answer: Answer) {
        // Whoever asked may be gone.
        let _ = self.answer.send(answer);
    }
}

/// Gives the worker an order, and waits for its answer.
pub(super) async fn give(to_worker: &mpsc::Sender<Asked>, order: Order) -> Answer {
    let (answer, answered) = oneshot::channel();
    let ask = async {
        to_worker.send(Asked { order, answer }).await.ok()?;
        answered.await.ok()
    };
    let answer = timeout(ANSWER_MAX, ask).await.ok().flatten();
    answer.unwrap_or_else(|| Answer::Unclear("the primary changed".to_owned()))
}

/// Carries an order out, or has the primary do it.
pub(super) fn service(context: &Arc<Context>, to_worker: mpsc::Sender<Asked>) -> ChangeTable {
    let context = context.clone();
    Arc::new(move |request: AlterTableRequest| {
        let (context, to_worker) = (context.clone(), to_worker.clone());
        async move {
            let primary = context.cluster_view().primary;
            let primary = primary.ok_or_else(|| Status::unavailable("there is no primary now"))?;
            if primary != context.node() {
                let client = context.clients.of(primary);
                let unknown = || Status::unavailable("the primary is not known here");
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
        Ok(WireOrder::Unspecified) | Err(_) => return Err(invalid("the order is not known here")),
    })
}

fn reply(answer: Answer, table: &str) -> AlterTableReply {
    let (accepted, text, id) = match answer {
        Answer::Done(text) => (true, text, None),
        Answer::Runs { id, .. } => (
            true,
            format!("{table} is changed while it is in use"),
            Some(id),
        ),
        Answer::Ended(Ending::Changed) => (true, format!("{table} was changed at once"), None),
        Answer::Ended(Ending::Failed(.., why)) | Answer::NotNow(why) | Answer::Unsuitable(why) => {
            (false, why, None)
        }
        Answer::Unclear(why) => (
            false,
            format!("{why}: `quorate status` says what became of it"),
            None,
        ),
    };
    AlterTableReply { accepted, text, id }
}
