//! The gRPC service through which other nodes request online schema changes.

use std::sync::Arc;

use quorate_schema_change::AlterRequestHandler;
use quorate_wire::v1::statements_server::Statements;
use quorate_wire::v1::{AlterReply, AlterRequest, ExecuteWithReply, ExecuteWithRequest};
use tonic::{Request, Response};

use crate::core::context::NodeContext;
use crate::feature_state::reported_state::history_of;
use crate::rpc::{RpcResult, require_node_caller};
use crate::settings::settings_history;

#[derive(Clone)]
pub(crate) struct StatementsService {
    context: Arc<NodeContext>,
    alter_handler: AlterRequestHandler,
}

impl StatementsService {
    pub(crate) fn new(context: &Arc<NodeContext>, alter_handler: AlterRequestHandler) -> Self {
        let context = context.clone();
        Self {
            context,
            alter_handler,
        }
    }
}

#[tonic::async_trait]
impl Statements for StatementsService {
    /// A primary of release 0.5.0 logs no settings. It sends its history before the statement, and the feed finds them there.
    async fn execute_with(
        &self,
        request: Request<ExecuteWithRequest>,
    ) -> RpcResult<ExecuteWithReply> {
        if let Some(history) = history_of(require_node_caller(request)?) {
            settings_history::store(&self.context, history);
        }
        Ok(Response::new(ExecuteWithReply {}))
    }

    async fn alter(&self, request: Request<AlterRequest>) -> RpcResult<AlterReply> {
        let reply = (self.alter_handler)(require_node_caller(request)?).await?;
        Ok(Response::new(reply))
    }
}
