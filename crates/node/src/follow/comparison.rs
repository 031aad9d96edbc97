//! Runs the primary's part of the data comparison before a switch (protocol 4.13).

use std::time::Duration;

use quorate_mysqld::{AdminSession, ComparisonSessions, ComparisonStep};
use quorate_types::error_chain;
use tokio::sync::Mutex;
use tonic::Status;

use crate::core::context::NodeContext;
use crate::core::server::ServerHandle;
use crate::core::server::connector::{ServerAccessError, with_timeout};

/// How long mysqld may take to execute the transactions that are already accepted.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(5);

/// The sessions of the most recent comparison, with its id. If the command is lost, mysqld closes
/// them after their idle timeouts.
#[derive(Default)]
pub(super) struct ComparisonRunner(Mutex<Option<(u64, ComparisonSessions)>>);

impl ComparisonRunner {
    /// Runs a step of the comparison `id`. The step and its result are JSON.
    pub(super) async fn run(
        &self,
        context: &NodeContext,
        server: &dyn ServerHandle,
        id: u64,
        step: &str,
    ) -> Result<String, Status> {
        let step: ComparisonStep = serde_json::from_str(step)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let previous = self.0.lock().await.take();
        let previous = previous.filter(|(previous_id, _)| *previous_id == id);
        let mut sessions = previous.map(|(_, sessions)| sessions).unwrap_or_default();
        let open = Box::pin(open_current_session(context, server));
        let open = with_timeout("opening a session", VISIBILITY_TIMEOUT, open);
        let result = Box::pin(sessions.run(step, open)).await;
        let result = result.map_err(|error| Status::aborted(error_chain(&error)))?;
        *self.0.lock().await = Some((id, sessions));
        serde_json::to_string(&result).map_err(|error| Status::internal(error.to_string()))
    }
}

/// Opens a session that sees every transaction that is accepted now. A transaction is accepted
/// shortly before it becomes visible on the server.
pub(super) async fn open_current_session(
    context: &NodeContext,
    server: &dyn ServerHandle,
) -> Result<AdminSession, ServerAccessError> {
    let (accepted, mut session) = (context.accepted(), server.open_session().await?);
    while !session.wait_for_gtids(&accepted, 1.0).await? {}
    Ok(session)
}
