//! The requests that the online schema change worker accepts, and the handler for `quorate alter`,
//! which any node forwards to the primary.

use std::sync::Arc;
use std::time::Duration;

use quorate_types::SchemaChangeSpec;
use quorate_wire::v1::admin_client::AdminClient;
use quorate_wire::v1::alter_table_request::Order as WireOrder;
use quorate_wire::v1::{AlterTableReply, AlterTableRequest};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tonic::Status;

use super::state::SchemaChangeOutcome;
use crate::host::SchemaChangeHost;

/// How long to wait for the worker's response. It is long, because a small table is altered before
/// the worker responds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// A command for the online schema change worker. The ticket is empty if the command comes from an
/// admin request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AlterCommand {
    Start {
        alteration: SchemaChangeSpec,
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
pub(super) enum AlterResponse {
    Done(String),
    Running {
        id: u64,
        ticket: String,
    },
    Ended(SchemaChangeOutcome),
    /// The command does not apply, because another change is running, or because none is.
    Rejected(String),
    /// The change cannot run as an online schema change.
    Unsupported(String),
    /// The outcome is unknown: the change may have started.
    Unknown(String),
}

/// A command for the worker, with the channel for its response.
#[derive(Debug)]
pub(super) struct AlterWorkerRequest {
    pub(super) command: AlterCommand,
    pub(super) responder: oneshot::Sender<AlterResponse>,
}

impl AlterWorkerRequest {
    pub(super) fn respond(self, answer: AlterResponse) {
        // The requester may have stopped waiting.
        let _ = self.responder.send(answer);
    }
}

/// Sends a command to the worker and waits for its response.
pub(super) async fn send_command(
    to_worker: &mpsc::Sender<AlterWorkerRequest>,
    command: AlterCommand,
) -> AlterResponse {
    let (answer, receiver) = oneshot::channel();
    let exchange = async {
        to_worker
            .send(AlterWorkerRequest {
                command,
                responder: answer,
            })
            .await
            .ok()?;
        receiver.await.ok()
    };
    let answer = timeout(RESPONSE_TIMEOUT, exchange).await.ok().flatten();
    answer.unwrap_or_else(|| {
        AlterResponse::Unknown("the request timed out or the primary changed".to_owned())
    })
}

/// The handler for admin requests that start, pause, resume or stop an online schema change.
pub struct AlterTableHandler {
    pub(super) host: Arc<dyn SchemaChangeHost>,
    pub(super) to_worker: mpsc::Sender<AlterWorkerRequest>,
}

impl AlterTableHandler {
    /// Executes `request` on the primary, and forwards it from any other node.
    pub async fn handle(&self, request: AlterTableRequest) -> Result<AlterTableReply, Status> {
        let primary = self.host.cluster_view().primary;
        let primary =
            primary.ok_or_else(|| Status::unavailable("the cluster currently has no primary"))?;
        if primary != self.host.node() {
            let unknown = || Status::unavailable("this node does not know the primary's address");
            let mut client = AdminClient::new(self.host.channel_to(primary).ok_or_else(unknown)?);
            return Ok(client.alter_table(request).await?.into_inner());
        }
        let table = format!("{}.{}", request.schema, request.table);
        let response = send_command(&self.to_worker, parse_command(request)?).await;
        Ok(to_reply(response, &table))
    }
}

fn parse_command(request: AlterTableRequest) -> Result<AlterCommand, Status> {
    let ticket = String::new();
    Ok(match WireOrder::try_from(request.order) {
        Ok(WireOrder::Start) => {
            let alteration = SchemaChangeSpec {
                schema: request.schema,
                table: request.table,
                change: request.change,
                ..SchemaChangeSpec::default()
            };
            AlterCommand::Start { alteration, ticket }
        }
        Ok(WireOrder::Pause) => AlterCommand::Pause,
        Ok(WireOrder::Resume) => AlterCommand::Resume,
        Ok(WireOrder::Stop) => AlterCommand::Stop { ticket },
        Ok(WireOrder::Unspecified) | Err(_) => {
            return Err(Status::invalid_argument(
                "this node does not support the requested schema change command",
            ));
        }
    })
}

fn to_reply(answer: AlterResponse, table: &str) -> AlterTableReply {
    let (accepted, text, id) = match answer {
        AlterResponse::Done(text) => (true, text, None),
        AlterResponse::Running { id, .. } => (
            true,
            format!("Online schema change of {table} started"),
            Some(id),
        ),
        AlterResponse::Ended(SchemaChangeOutcome::Changed) => (
            true,
            format!("{table} was altered directly, without an online schema change"),
            None,
        ),
        AlterResponse::Ended(SchemaChangeOutcome::Failed(.., reason))
        | AlterResponse::Rejected(reason)
        | AlterResponse::Unsupported(reason) => (false, reason, None),
        AlterResponse::Unknown(reason) => (
            false,
            format!("{reason}; run `quorate status` to see whether the request took effect"),
            None,
        ),
    };
    AlterTableReply { accepted, text, id }
}
