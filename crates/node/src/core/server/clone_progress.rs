//! Polls the progress of a `CLONE` statement, which may run for hours.

use std::time::Duration;

use quorate_mysqld::{AdminSession, CloneProgress};
use tokio::time::timeout;

use super::connector::ServerAccessError;

const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Keeps a session for the polls, and replaces it after a query has failed or timed out.
#[derive(Default)]
pub(crate) struct CloneProgressPoll {
    session: Option<AdminSession>,
}

impl CloneProgressPoll {
    /// Returns `None` if this poll failed. Awaits `connect` only if it has no session.
    pub(crate) async fn read(
        &mut self,
        connect: impl Future<Output = Result<AdminSession, ServerAccessError>>,
    ) -> Option<CloneProgress> {
        let query = async {
            let mut session = match self.session.take() {
                Some(session) => session,
                None => connect.await.ok()?,
            };
            let progress = session.clone_progress().await.ok()?;
            self.session = Some(session);
            Some(progress)
        };
        timeout(QUERY_TIMEOUT, query).await.ok()?
    }
}
