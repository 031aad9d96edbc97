//! The last part of the cutover, which replaces the original table with the shadow table.
//!
//! With foreign keys this takes several statements. Clients could violate those keys if the table lock were released in
//! between, so the swap is never cancelled, and ends the epoch if it cannot finish (decision 12).

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{AdminSession, AdminSessionError};
use quorate_types::{Epoch, error_chain};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::POLL_INTERVAL;
use super::row_copier::RowCopier;
use super::state::SchemaChangeError;
use crate::host::SchemaChangeHost;
use crate::sql::ForeignKeyCutover;

/// How long the statements after the swap are retried before the epoch is ended. They can wait for a backup lock.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct TableSwapper {
    host: Arc<dyn SchemaChangeHost>,
    /// The epoch in which the worker runs. Locked during a swap.
    epoch: Mutex<Option<Epoch>>,
}

impl TableSwapper {
    pub(super) fn new(host: Arc<dyn SchemaChangeHost>) -> Self {
        let epoch = Mutex::new(None);
        Self { host, epoch }
    }

    /// Waits for a running swap to finish, and then sets the epoch of the later ones.
    pub(super) async fn set_epoch(&self, epoch: Option<Epoch>) {
        *self.epoch.lock().await = epoch;
    }

    /// Swaps the tables, which the session of `copier` must have locked.
    pub(super) async fn swap(&self, copier: &mut RowCopier) -> Result<(), SchemaChangeError> {
        let epoch = self.epoch.lock().await;
        let swapped = copier.copy.cut_over(&mut copier.session).await;
        if copier.copy.involves_foreign_keys() {
            // After the swap, an error must not be taken for a failed change.
            let settled = self.settle(&mut copier.session, *epoch).await;
            settled.map_err(SchemaChangeError::interrupted)?;
        }
        Ok(swapped?)
    }

    /// Retries until the foreign keys are right or the session is lost. The end of the epoch kills mysqld, and the next
    /// promotion finishes the work before it admits clients.
    async fn settle(
        &self,
        session: &mut AdminSession,
        mut epoch: Option<Epoch>,
    ) -> Result<(), AdminSessionError> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        while let Err(error) = ForeignKeyCutover::settle(session).await {
            let is_lost = !error.session_is_usable();
            if let Some(epoch) = epoch.take_if(|_| is_lost || Instant::now() >= deadline) {
                tracing::info!(
                    error = error_chain(&error),
                    "failed to finish the cutover of a table with foreign keys; ending the epoch"
                );
                self.host.on_cutover_interrupted(epoch).await;
            }
            if is_lost {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
