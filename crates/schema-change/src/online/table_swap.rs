//! The last part of the cutover, which replaces the original table with the shadow table.
//!
//! With foreign keys or triggers this takes several statements. Clients could bypass those if the table lock were released in
//! between, so the swap is never cancelled, and ends the epoch if it cannot finish (decision 12).

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{FusedFuture, FutureExt};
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
const QUEUE_TIMEOUT: Duration = Duration::from_millis(500);
const QUEUE_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The end of the epoch kills mysqld long before this statement returns.
const STANDBY_WAIT: &str = "DO SLEEP(60)";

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

    /// Swaps the tables, which the session of `copier` must have locked. `standby` cannot be used afterwards.
    pub(super) async fn swap(
        &self,
        copier: &mut RowCopier,
        standby: &mut AdminSession,
    ) -> Result<(), SchemaChangeError> {
        let epoch = self.epoch.lock().await;
        if !copier.copy.has_triggers() {
            return self.swap_and_settle(copier, *epoch).await;
        }
        // If someone kills the worker's session, this request gets the lock before the waiting writes do.
        let (id, lock) = (standby.id(), copier.copy.standby_lock_statement());
        let mut holding = pin!(
            async {
                standby
                    .execute("keep writes from missing a trigger", &lock)
                    .await?;
                standby
                    .execute("wait for the end of the epoch", STANDBY_WAIT)
                    .await
            }
            .fuse()
        );
        let mut is_queued = false;
        let mut swapping = Box::pin(async {
            wait_until_queued(&mut copier.session, id).await?;
            is_queued = true;
            self.swap_and_settle(copier, *epoch).await
        });
        let swapped = loop {
            tokio::select! {
                biased;
                _ = &mut holding => {}
                swapped = &mut swapping => break swapped,
            }
        };
        drop(swapping);
        let is_settled = !is_queued || !matches!(swapped, Err(SchemaChangeError::Interrupted(_)));
        let is_released = copier.session.kill_node_session(id).await.is_ok();
        if !is_settled && !is_released && !holding.is_terminated() {
            let _ = holding.await;
        }
        swapped
    }

    async fn swap_and_settle(
        &self,
        copier: &mut RowCopier,
        epoch: Option<Epoch>,
    ) -> Result<(), SchemaChangeError> {
        let swapped = copier.copy.cut_over(&mut copier.session).await;
        if copier.copy.needs_settling() {
            // After the swap, an error must not be taken for a failed change.
            let settled = self.settle(&mut copier.session, epoch).await;
            settled.map_err(SchemaChangeError::interrupted)?;
        }
        Ok(swapped?)
    }

    /// Retries until the foreign keys and triggers are right or the session is lost. The end of the epoch kills mysqld, and the next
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
                    "failed to finish the cutover of a table with foreign keys or triggers; ending the epoch"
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

/// Waits until the session `id` has requested its table lock.
async fn wait_until_queued(session: &mut AdminSession, id: u64) -> Result<(), SchemaChangeError> {
    let sql = format!(
        "SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = {id} AND STATE LIKE 'Waiting for table%'"
    );
    let deadline = Instant::now() + QUEUE_TIMEOUT;
    while session
        .run("find the standby lock request", &sql)
        .await?
        .rows
        .is_empty()
    {
        if Instant::now() >= deadline {
            return Err(SchemaChangeError::Interrupted(
                "the standby lock was not requested in time".to_owned(),
            ));
        }
        sleep(QUEUE_POLL_INTERVAL).await;
    }
    Ok(())
}
