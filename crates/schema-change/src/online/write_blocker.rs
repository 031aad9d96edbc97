//! Keeps clients from writing to a table while its rows are numbered and copied.
//!
//! The copy does not rely on this: a write that reaches the log restarts it.

use std::time::Duration;

use quorate_mysql_wire::ServerError;
use quorate_mysqld::AdminSession;

use super::state::SchemaChangeError;
use crate::sql::{OnlineAlterRejectionReason, ShadowTableCopy};

/// How long one attempt waits for the transactions that use the table, to block writes or to cut over.
pub(super) const BLOCKED_LOCK_WAIT: Duration = Duration::from_secs(10);
/// The time for the cutover's lock request to reach the server, where it has priority over the waiting writes.
const HANDOVER_DELAY: Duration = Duration::from_millis(100);
const RESTARTS_MAX: u32 = 3;

#[derive(Default)]
pub(super) struct WriteBlocker {
    /// The session that holds the lock.
    session: Option<AdminSession>,
    restarts: u32,
}

impl WriteBlocker {
    pub(super) fn is_blocking(&self) -> bool {
        self.session.is_some()
    }

    /// Tries to lock the table with `session`. The cutover locks a parent first, and a cascade can get through meanwhile,
    /// so the parents are locked too after a restart.
    pub(super) async fn block(
        &mut self,
        mut session: AdminSession,
        copy: &ShadowTableCopy,
    ) -> Result<(), SchemaChangeError> {
        match copy
            .block_writes(&mut session, BLOCKED_LOCK_WAIT.as_secs(), self.restarts > 0)
            .await
        {
            Err(error) if error.has_code(&[ServerError::LOCK_WAIT_TIMEOUT]) => {}
            result => self.session = result.map(|()| Some(session))?,
        }
        Ok(())
    }

    pub(super) fn release(&mut self) {
        self.session = None;
    }

    /// Releases the lock once the request for the exclusive one, which the caller sends meanwhile, is waiting.
    pub(super) async fn hand_over(&mut self) {
        if self.is_blocking() {
            tokio::time::sleep(HANDOVER_DELAY).await;
            self.release();
        }
    }

    /// Counts a restart of the copy, and fails if writes keep getting through.
    pub(super) fn on_restart(&mut self) -> Result<(), OnlineAlterRejectionReason> {
        self.restarts += 1;
        (self.restarts <= RESTARTS_MAX)
            .then_some(())
            .ok_or(OnlineAlterRejectionReason::NumberedRowsChanged)
    }
}
