//! Runs the steps of a standalone proxy's online schema change, for the holder of its signed ticket.

use std::sync::Arc;

use quorate_proxy::{
    AlterTicketIssuer, OnlineAlterStep, OnlineAlterStepResult, OnlineSchemaChanges,
};
use quorate_types::SchemaChangeSpec;
use quorate_wire::v1::alter_request::Step;
use quorate_wire::v1::{AlterReply, AlterRequest};
use tokio::sync::Semaphore;
use tonic::Status;

use super::tickets::TicketKey;
use crate::core::context::NodeContext;
use crate::rpc::invalid;

/// How long after the check of its privileges a change may start. It can queue behind that of a very large table.
const START_WINDOW_MS: u64 = 24 * 3600 * 1000;
/// The number of steps at a time, for all proxies. A proxy repeats a step that is refused.
const STEPS_MAX: usize = 128;

pub(super) struct ProxySchemaChanges {
    context: Arc<NodeContext>,
    key: Arc<TicketKey>,
    changes: Option<Arc<dyn OnlineSchemaChanges>>,
    steps: Semaphore,
}

impl ProxySchemaChanges {
    pub(super) fn new(
        context: Arc<NodeContext>,
        key: Arc<TicketKey>,
        changes: Option<Arc<dyn OnlineSchemaChanges>>,
    ) -> Self {
        Self {
            context,
            key,
            changes,
            steps: Semaphore::new(STEPS_MAX),
        }
    }

    pub(super) async fn run_step(&self, request: AlterRequest) -> Result<AlterReply, Status> {
        let changes = self.changes.as_ref();
        let changes =
            changes.ok_or_else(|| Status::unimplemented("online schema changes are turned off"))?;
        let (step, is_start) = match request.step() {
            Step::Try => (OnlineAlterStep::DryRun, true),
            Step::Start => (OnlineAlterStep::Start, true),
            Step::Wait => (OnlineAlterStep::Wait, false),
            Step::Stop => (OnlineAlterStep::Stop, false),
            Step::Unspecified | Step::Look | Step::FindReader => {
                return Err(invalid("a proxy cannot request this step"));
            }
        };
        let alteration = SchemaChangeSpec {
            schema: request.schema,
            table: request.table,
            change: request.change,
            settings: request.settings.into_iter().collect(),
        };
        let (ticket, _) = self
            .key
            .verify_alter(&request.ticket, &alteration)
            .filter(|(_, start_by_ms)| !is_start || self.context.clock.wall_ms() < *start_by_ms)
            .ok_or_else(|| {
                Status::permission_denied("the ticket is not for this step of this change")
            })?;
        let _permit = self
            .steps
            .try_acquire()
            .map_err(|_| Status::resource_exhausted("too many schema changes are waiting"))?;
        let result = changes.run_step(step, ticket, &alteration).await;
        let mut result =
            result.ok_or_else(|| Status::unavailable("the primary does not respond"))?;
        if let OnlineAlterStepResult::Running(ticket) = &mut result {
            // The ticket of a running change cannot start it again.
            *ticket = self.key.sign_alter(ticket, 0, &alteration);
        }
        Ok(result.into_proxy_reply())
    }
}

impl AlterTicketIssuer for ProxySchemaChanges {
    fn authorize(&self, ticket: &str, alteration: &SchemaChangeSpec) -> String {
        let start_by_ms = self.context.clock.wall_ms() + START_WINDOW_MS;
        self.key.sign_alter(ticket, start_by_ms, alteration)
    }
}
