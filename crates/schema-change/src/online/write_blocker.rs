//! Keeps clients from writing to a table while its rows are numbered and copied.
//!
//! The copy does not rely on this: a write that reaches the log restarts it.

use std::time::Duration;

use quorate_mysql_wire::ServerError;
use quorate_mysqld::AdminSession;
use tokio::sync::watch;

use super::POLL_INTERVAL;
use super::state::SchemaChangeError;
use crate::sql::{OnlineAlterRejectionReason, ShadowTableCopy};

/// How long one attempt waits for the transactions that use the table, to block writes or to cut over.
pub(super) const BLOCKED_LOCK_WAIT: Duration = Duration::from_secs(10);
/// The time for the cutover's lock request to reach the server, where it has priority over the waiting writes.
const HANDOVER_DELAY: Duration = Duration::from_millis(100);
const RESTARTS_MAX: u32 = 3;

/// Waits until the copy is waiting for the `session` that holds the lock, or that session has failed.
///
/// The lock keeps the table open. After a `FLUSH TABLES` by anyone, no session can open the table again until it is closed,
/// and MySQL sees no deadlock in that. `FLUSH TABLES WITH READ LOCK` also blocks all writes while it waits.
async fn wait_for_flush(session: &mut AdminSession, copy_session_id: u64) {
    let sql = format!(
        "SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = {copy_session_id} \
         AND STATE IN ('Waiting for table flush', 'Waiting for global read lock')"
    );
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let waiting = session.run("check whether the copy waits", &sql).await;
        if !waiting.is_ok_and(|result| result.rows.is_empty()) {
            return;
        }
    }
}

#[derive(Default)]
pub(super) struct WriteBlocker {
    /// The task that holds the lock has the sender, and ends when this is dropped.
    holder: Option<watch::Receiver<()>>,
    restarts: u32,
}

impl WriteBlocker {
    pub(super) fn is_blocking(&self) -> bool {
        let holder = self.holder.as_ref();
        holder.is_some_and(|holder| holder.has_changed().is_ok())
    }

    /// Tries to lock the table with `session`. The cutover locks a parent first, and a cascade can get through meanwhile,
    /// so the parents are locked too after a restart.
    pub(super) async fn block(
        &mut self,
        mut session: AdminSession,
        copy: &ShadowTableCopy,
        copy_session_id: u64,
    ) -> Result<(), SchemaChangeError> {
        match copy
            .block_writes(&mut session, BLOCKED_LOCK_WAIT.as_secs(), self.restarts > 0)
            .await
        {
            Err(error) if error.has_code(&[ServerError::LOCK_WAIT_TIMEOUT]) => {}
            result => {
                result?;
                let (sender, holder) = watch::channel(());
                self.holder = Some(holder);
                tokio::spawn(async move {
                    tokio::select! {
                        () = sender.closed() => {}
                        () = wait_for_flush(&mut session, copy_session_id) => {}
                    }
                });
            }
        }
        Ok(())
    }

    pub(super) fn release(&mut self) {
        self.holder = None;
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
