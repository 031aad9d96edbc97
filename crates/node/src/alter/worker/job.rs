//! The main loop of one online schema change, from the first copied row to the cutover.

use std::sync::atomic::Ordering;

use quorate_mysqld::{AlterError, OnlineAlterRejectionReason, ShadowTableCopy, TableSizeEstimate};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::SchemaChangeWorker;
use crate::alter::changed_rows::{BATCH_KEYS, ChangedRowTracker, UNLIMITED_KEYS};
use crate::alter::lock_retry::LockBackoff;
use crate::alter::requests::{AlterCommand, AlterResponse, AlterWorkerRequest};
use crate::alter::row_copier::RowCopier;
use crate::alter::state::{
    SchemaChangeError, SchemaChangeOutcome, SchemaChangeState, ShadowTableCheckpoint,
    ShadowTableCopyProgress,
};
use crate::alter::table_lock::{OperationUnderTableLock, run_under_lock};
use crate::alter::throttle::{ChunkSizer, lagging_replica};
use crate::alter::{LOCK_HOLD_MAX, POLL_INTERVAL};
use crate::log::RaftLogTransactionReader;

/// How many times a step is retried after a duplicate key error before the table is locked to
/// confirm the error.
const DUPLICATE_RETRIES: u32 = 3;
/// While the copy is idle, the checkpoint is saved whenever it has advanced by more than this many
/// log entries.
const CHECKPOINT_INTERVAL_ENTRIES: u64 = 10_000;
/// The maximum number of unread log entries at the start of the cutover. They must be processed
/// while the table is locked.
const CUTOVER_BACKLOG_MAX: u64 = 100;
/// How many consecutive steps under the table lock may be interrupted, usually by the time limit,
/// before the change is abandoned.
const INTERRUPTED_LOCKS_MAX: u32 = 20;

/// A running online schema change on the primary.
pub(super) struct SchemaChangeJob<'w> {
    worker: &'w SchemaChangeWorker,
    copier: RowCopier,
    tracker: ChangedRowTracker<RaftLogTransactionReader>,
    chunk_sizer: ChunkSizer,
    /// The number of consecutive steps that failed with a duplicate key error.
    duplicates: u32,
    /// The backoff for attempts to lock the table. `next_lock_attempt` is the earliest time of the next
    /// attempt.
    lock_backoff: LockBackoff,
    next_lock_attempt: Instant,
}

impl<'w> SchemaChangeJob<'w> {
    /// Resumes a change from its saved state. Creates the shadow table first if that has not
    /// happened yet.
    pub(super) async fn resume(
        worker: &'w SchemaChangeWorker,
        change: SchemaChangeState,
    ) -> Result<Self, SchemaChangeError> {
        let mut session = worker.open_copy_session().await?;
        let alteration = change.alteration();
        let size = TableSizeEstimate::find(&mut session, &change.table_name()).await?;
        let (change, copy) = match change.made {
            true => {
                let resumed = ShadowTableCopy::resume(&mut session, &alteration, change.started_s);
                (change, resumed.await?)
            }
            // The previous primary failed before it had created the shadow table.
            false => worker.create_shadow_table(&mut session, change).await??,
        };
        let interrupted_locks = worker.interrupted_locks.load(Ordering::Relaxed);
        if interrupted_locks >= INTERRUPTED_LOCKS_MAX {
            let reason = OnlineAlterRejectionReason::CutoverTooSlow {
                time_limit: LOCK_HOLD_MAX,
                attempts: interrupted_locks,
            };
            return Err(SchemaChangeError::fatal(reason));
        }
        let (table, lock_backoff) = (
            copy.followed_table().clone(),
            LockBackoff::new(interrupted_locks),
        );
        Ok(Self {
            worker,
            tracker: ChangedRowTracker::new(
                worker.log.clone(),
                table,
                &change.followed,
                BATCH_KEYS,
            ),
            copier: RowCopier {
                session,
                copy,
                change,
                is_locked: false,
            },
            chunk_sizer: ChunkSizer::new(size.rows, size.bytes),
            duplicates: 0,
            next_lock_attempt: Instant::now() + lock_backoff.retry_delay(),
            lock_backoff,
        })
    }

    /// Runs the change until it has succeeded, failed or been stopped, and returns its final state.
    pub(super) async fn run(
        mut self,
        requests: &mut mpsc::Receiver<AlterWorkerRequest>,
    ) -> Result<SchemaChangeState, SchemaChangeError> {
        loop {
            if let Ok(request) = requests.try_recv() {
                self.handle_request(request).await?;
            }
            if self.copier.change.ended.is_none() {
                match self.step().await {
                    Ok(()) => {}
                    Err(SchemaChangeError::DuplicateKey(reason)) => {
                        self.duplicates += 1;
                        tracing::debug!(
                            error = %reason,
                            "duplicate key in the shadow table; retrying the step"
                        );
                        // The changed rows since the last saved checkpoint were rolled back, so
                        // read them again, in a single batch.
                        self.reset_tracker(UNLIMITED_KEYS);
                        sleep(POLL_INTERVAL).await;
                    }
                    Err(SchemaChangeError::RestartCopy(reason)) => {
                        self.restart_copy(&reason).await?
                    }
                    Err(SchemaChangeError::Fatal(reason)) => self.fail(&reason),
                    Err(interrupted @ SchemaChangeError::Interrupted(_)) => {
                        return Err(interrupted);
                    }
                }
            }
            if let Some(ended) = &self.copier.change.ended {
                let (table, change) = (self.copier.change.table_name(), &self.copier.change.change);
                match ended.failure_message().as_str() {
                    "" => tracing::info!(%table, change, "online schema change completed"),
                    reason => {
                        tracing::info!(
                            %table,
                            change,
                            error = %reason,
                            "online schema change aborted; the table was not changed"
                        )
                    }
                }
                let change = self.copier.change.clone();
                self.worker
                    .clean_up(&mut self.copier.session, &change)
                    .await?;
                return Ok(change);
            }
        }
    }

    fn fail(&mut self, reason: &AlterError) {
        let change = &mut self.copier.change;
        change.ended = Some(SchemaChangeOutcome::failed(reason, &change.schema));
    }

    /// Restarts the tracking of changed rows at the last saved checkpoint, with batches of
    /// `keys_max` keys.
    fn reset_tracker(&mut self, keys_max: usize) {
        let table = self.copier.copy.followed_table().clone();
        let checkpoint = &self.copier.change.followed;
        self.tracker = ChangedRowTracker::new(self.worker.log.clone(), table, checkpoint, keys_max);
    }

    async fn restart_copy(&mut self, reason: &str) -> Result<(), SchemaChangeError> {
        tracing::info!(reason = %reason, "restarting the row copy of the online schema change");
        let change = self.copier.change.clone();
        let result = self
            .worker
            .create_shadow_table(&mut self.copier.session, change)
            .await?;
        match result {
            Ok((change, copy)) => {
                (self.copier.change, self.copier.copy) = (change, copy);
                self.reset_tracker(BATCH_KEYS);
            }
            Err(reason) => self.fail(&reason),
        }
        Ok(())
    }

    async fn step(&mut self) -> Result<(), SchemaChangeError> {
        if self.duplicates > DUPLICATE_RETRIES && Instant::now() >= self.next_lock_attempt {
            let rows = self.chunk_sizer.rows();
            let checkpoint = self.copier.change.followed.clone();
            return self
                .run_locked(OperationUnderTableLock::Copy { rows }, checkpoint)
                .await;
        }
        self.tracker.catch_up(&mut self.copier).await?;
        let change = &self.copier.change;
        if change.copied == ShadowTableCopyProgress::All && self.duplicates > 0 {
            self.reset_duplicates();
        } else if change.paused {
            self.idle("is paused").await?;
        } else if let Some((node, lag)) = lagging_replica(&self.worker.context.cluster_view()) {
            let lag = lag.as_secs_f64();
            self.idle(&format!(
                "is waiting for node {node}, which lags by {lag:.1} s"
            ))
            .await?;
        } else if change.copied != ShadowTableCopyProgress::All {
            self.copy_next_chunk().await?;
        } else if Instant::now() < self.next_lock_attempt {
            self.idle("is waiting for a transaction that uses the table")
                .await?;
        } else {
            self.cut_over().await?;
        }
        Ok(())
    }

    /// Reports `activity` in the status, and sleeps for one poll interval.
    async fn idle(&mut self, activity: &str) -> Result<(), SchemaChangeError> {
        self.worker
            .publish_status(Some(self.copier.change.to_status(activity)));
        let (checkpoint, saved) = (self.tracker.checkpoint(), &self.copier.change.followed);
        // Save the checkpoint now and then, because old log entries are purged.
        if checkpoint.next > saved.next + CHECKPOINT_INTERVAL_ENTRIES {
            let next = SchemaChangeState {
                followed: checkpoint,
                ..self.copier.change.clone()
            };
            self.copier.commit(next).await?;
        }
        sleep(POLL_INTERVAL).await;
        Ok(())
    }

    fn reset_duplicates(&mut self) {
        self.duplicates = 0;
        self.reset_tracker(BATCH_KEYS);
    }

    async fn copy_next_chunk(&mut self) -> Result<(), SchemaChangeError> {
        self.worker
            .publish_status(Some(self.copier.change.to_status("is copying rows")));
        let rows = self.chunk_sizer.rows();
        let started = Instant::now();
        self.copier
            .copy_rows(rows, self.tracker.checkpoint())
            .await?;
        self.chunk_sizer.record_duration(started.elapsed());
        if self.duplicates > 0 {
            self.reset_duplicates();
        }
        Ok(())
    }

    async fn cut_over(&mut self) -> Result<(), SchemaChangeError> {
        self.worker.publish_status(Some(
            self.copier.change.to_status("is performing the cutover"),
        ));
        self.copier
            .copy
            .prepare_cutover(&mut self.copier.session)
            .await?;
        while self.tracker.unread_entries() > CUTOVER_BACKLOG_MAX {
            self.tracker.catch_up(&mut self.copier).await?;
        }
        self.run_locked(OperationUnderTableLock::Cutover, self.tracker.checkpoint())
            .await
    }

    /// Performs `operation` under the exclusive table lock, or schedules a retry if the lock is not
    /// granted.
    async fn run_locked(
        &mut self,
        operation: OperationUnderTableLock,
        checkpoint: ShadowTableCheckpoint,
    ) -> Result<(), SchemaChangeError> {
        let mut killer = self.worker.session().await?;
        let (log, interrupted_locks) = (&self.worker.log, &self.worker.interrupted_locks);
        // Count the attempt as interrupted until it is known to have finished.
        interrupted_locks.fetch_add(1, Ordering::Relaxed);
        let lock_timeout = self.lock_backoff.lock_timeout();
        let result = run_under_lock(
            &mut self.copier,
            log,
            &mut killer,
            operation,
            &checkpoint,
            lock_timeout,
        )
        .await;
        if !matches!(result, Err(SchemaChangeError::Interrupted(_))) {
            interrupted_locks.store(0, Ordering::Relaxed);
        }
        match result {
            Ok(true) => {
                self.lock_backoff = LockBackoff::new(0);
                self.reset_duplicates();
                Ok(())
            }
            Ok(false) => {
                let holders = self.copier.copy.lock_holders(&mut killer).await?;
                self.lock_backoff.record_failure(holders);
                self.next_lock_attempt = Instant::now() + self.lock_backoff.retry_delay();
                Ok(())
            }
            // No other session could write under the lock, so the duplicate is genuine.
            Err(SchemaChangeError::DuplicateKey(reason)) => Err(SchemaChangeError::Fatal(reason)),
            Err(failure) => Err(failure),
        }
    }

    async fn handle_request(
        &mut self,
        request: AlterWorkerRequest,
    ) -> Result<(), SchemaChangeError> {
        let mut next = self.copier.change.clone();
        let table = next.table_name();
        let text = match &request.command {
            AlterCommand::Start { alteration, ticket } => {
                let is_same = !ticket.is_empty()
                    && (*ticket == next.ticket || next.is_running_for(alteration));
                let response = match next.outcome_of(ticket) {
                    Some(outcome) if !ticket.is_empty() => AlterResponse::Ended(outcome),
                    _ if is_same => AlterResponse::Running {
                        id: next.id,
                        ticket: next.ticket,
                    },
                    _ => AlterResponse::Rejected(format!(
                        "an online schema change of {table} is already \
                         running, and only one can run at a time"
                    )),
                };
                request.respond(response);
                return Ok(());
            }
            AlterCommand::Stop { ticket } if !ticket.is_empty() && *ticket != next.ticket => {
                request.respond(AlterResponse::Rejected(
                    "the requested online schema change is not running".to_owned(),
                ));
                return Ok(());
            }
            AlterCommand::Pause => {
                next.paused = true;
                format!(
                    "Online schema change of {table} paused; it stays paused after a failover \
                     or switchover"
                )
            }
            AlterCommand::Resume => {
                next.paused = false;
                format!("Online schema change of {table} resumed")
            }
            AlterCommand::Stop { .. } => {
                next.ended = Some(SchemaChangeOutcome::stopped());
                format!("Online schema change of {table} stopped; the table was not changed")
            }
        };
        self.copier.commit(next).await?;
        request.respond(AlterResponse::Done(text));
        Ok(())
    }
}
