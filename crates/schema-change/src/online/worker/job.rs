//! The main loop of one online schema change, from the first copied row to the cutover.

use quorate_binlog::HIDDEN_COPY_THREAD_ID;
use quorate_replication::CommittedLog;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::SchemaChangeWorker;
use crate::host::SharedLog;
use crate::online::POLL_INTERVAL;
use crate::online::changed_rows::{BATCH_KEYS, ChangedRowTracker, TrackedTables, UNLIMITED_KEYS};
use crate::online::lock_retry::{LockBackoff, UnfinishedLockedSteps};
use crate::online::replica_readers::{READER_WAIT_MAX, find_replica_reader};
use crate::online::requests::{AlterCommand, AlterResponse, AlterWorkerRequest};
use crate::online::row_check::{RowCheck, UncopiedChanges};
use crate::online::row_copier::RowCopier;
use crate::online::state::{
    SchemaChangeError, SchemaChangeOutcome, SchemaChangeState, ShadowTableCheckpoint,
    ShadowTableCopyProgress,
};
use crate::online::table_lock::{LockedStepOutcome, OperationUnderTableLock, run_under_lock};
use crate::online::throttle::{ChunkSizer, lagging_replica};
use crate::online::write_blocker::{BLOCKED_LOCK_WAIT, WriteBlocker};
use crate::sql::{AlterError, OnlineAlterRejectionReason, ShadowTableCopy, TableSizeEstimate};

/// How many times a step is retried after a duplicate key error before the table is locked to
/// confirm the error.
const DUPLICATE_RETRIES: u32 = 3;
/// While the copy is idle, the checkpoint is saved whenever it has advanced by more than this many
/// log entries.
const CHECKPOINT_INTERVAL_ENTRIES: u64 = 10_000;
/// The maximum number of unread log entries at the start of the cutover. They must be processed
/// while the table is locked.
const CUTOVER_BACKLOG_MAX: u64 = 100;
/// How many times the worker tries to get below [`CUTOVER_BACKLOG_MAX`]. With slow commits, it may never succeed.
const CUTOVER_CATCH_UP_ROUNDS: u32 = 10;

/// The progress of a change that is not in the progress row. It survives an interruption, but not the epoch.
#[derive(Default)]
pub(super) struct UnsavedProgress {
    check: RowCheck,
    unfinished: UnfinishedLockedSteps,
}

/// A running online schema change on the primary.
pub(super) struct SchemaChangeJob<'w> {
    worker: &'w SchemaChangeWorker,
    copier: RowCopier,
    tracker: ChangedRowTracker<SharedLog>,
    chunk_sizer: ChunkSizer,
    /// The number of consecutive steps that failed with a duplicate key error.
    duplicates: u32,
    /// The backoff for attempts to lock the table. `next_lock_attempt` is the earliest time of the next
    /// attempt.
    lock_backoff: LockBackoff,
    next_lock_attempt: Instant,
    unfinished: UnfinishedLockedSteps,
    /// The number of partitions of both tables together.
    partitions: u32,
    is_prepared_for_cutover: bool,
    /// When a reader on a replica first postponed the cutover.
    postponed_at: Option<Instant>,
    blocker: WriteBlocker,
}

impl<'w> SchemaChangeJob<'w> {
    /// Resumes a change from its saved state. Creates the shadow table first if that has not
    /// happened yet. Takes over `unsaved` if it succeeds.
    pub(super) async fn resume(
        worker: &'w SchemaChangeWorker,
        change: SchemaChangeState,
        unsaved: &mut UnsavedProgress,
    ) -> Result<Self, SchemaChangeError> {
        let mut session = worker.open_copy_session().await?;
        let alteration = change.alteration();
        let mut size = TableSizeEstimate::find(&mut session, &change.table_name()).await?;
        let resumed = match change.expected.clone() {
            Some(expected) => {
                let started_s = change.started_s;
                Some(ShadowTableCopy::resume(&mut session, &alteration, started_s, expected).await?)
            }
            None => None,
        };
        // Numbered rows are in a temporary table of the previous session.
        let resumed = resumed
            .filter(|copy| !copy.numbers_rows() || change.copied == ShadowTableCopyProgress::None);
        let (change, copy) = match resumed {
            Some(copy) if copy.has_extended_key() == change.made_with_extended_key => {
                (change, copy)
            }
            // The previous primary failed before it had created the shadow table, or ran an older release.
            _ => {
                unsaved.check.restart();
                worker.create_shadow_table(&mut session, change).await??
            }
        };
        if copy.numbers_rows() && size.is_small() {
            // Outdated statistics would keep the chunks tiny while writers wait.
            size = size.refresh(&mut session).await?;
        }
        let partitions = copy.count_partitions(&mut session).await?;
        let unfinished = unsaved.unfinished;
        if unfinished.must_give_up() {
            let reason = OnlineAlterRejectionReason::CutoverTooSlow {
                time_limit: unfinished.time_limit(partitions),
                attempts: unfinished.interruptions,
            };
            return Err(SchemaChangeError::fatal(reason));
        }
        let mut check = std::mem::take(&mut unsaved.check);
        check.add_copy_session(session.id());
        check.add_copy_session(HIDDEN_COPY_THREAD_ID.into());
        let tables = TrackedTables::of(&copy);
        let lock_backoff = LockBackoff::new(unfinished.interruptions);
        Ok(Self {
            worker,
            tracker: ChangedRowTracker::new(
                worker.log.clone(),
                tables,
                &change.followed,
                BATCH_KEYS,
            ),
            copier: RowCopier {
                session,
                copy,
                change,
                is_locked: false,
                chunk_follows: false,
                may_split: true,
                check,
            },
            chunk_sizer: ChunkSizer::new(size.rows, size.bytes),
            duplicates: 0,
            next_lock_attempt: Instant::now() + lock_backoff.retry_delay(),
            lock_backoff,
            unfinished,
            partitions,
            is_prepared_for_cutover: false,
            postponed_at: None,
            blocker: WriteBlocker::default(),
        })
    }

    /// Closes the job's session, and returns the progress that the next job for the same change can use.
    pub(super) fn into_unsaved_progress(self) -> UnsavedProgress {
        UnsavedProgress {
            check: self.copier.check,
            unfinished: self.unfinished,
        }
    }

    /// Runs the change until it has succeeded, failed or been stopped, and returns its final state.
    pub(super) async fn run(
        &mut self,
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
                let table = self.copier.change.table_name();
                let change = quorate_sql::without_literals(&self.copier.change.change);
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
                // Abandon any running count of the rows.
                self.copier.check.restart();
                self.blocker.release();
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
        let tables = TrackedTables::of(&self.copier.copy);
        let checkpoint = &self.copier.change.followed;
        self.tracker =
            ChangedRowTracker::new(self.worker.log.clone(), tables, checkpoint, keys_max);
    }

    async fn restart_copy(&mut self, reason: &str) -> Result<(), SchemaChangeError> {
        tracing::info!(reason = %reason, "restarting the row copy of the online schema change");
        if self.copier.copy.numbers_rows()
            && let Err(reason) = self.blocker.on_restart()
        {
            self.fail(&reason.into());
            return Ok(());
        }
        self.copier.check.restart();
        self.is_prepared_for_cutover = false;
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

    /// Blocks writes for a copy that numbers rows, unless it is paused. Returns whether the next step can run.
    async fn prepare_numbering(&mut self) -> Result<bool, SchemaChangeError> {
        self.copier.check.skip();
        let is_paused = self.copier.change.paused;
        if is_paused {
            self.blocker.release();
        } else if !self.blocker.is_blocking() {
            self.blocker
                .block(
                    self.worker.session().await?,
                    &self.copier.copy,
                    self.copier.session.id(),
                )
                .await?;
        }
        Ok(is_paused || self.blocker.is_blocking())
    }

    async fn step(&mut self) -> Result<(), SchemaChangeError> {
        if self.copier.copy.numbers_rows() && !self.prepare_numbering().await? {
            return self
                .idle("is waiting for a transaction that uses the table")
                .await;
        }
        if self.duplicates > DUPLICATE_RETRIES && Instant::now() >= self.next_lock_attempt {
            let rows = self.chunk_sizer.rows();
            let checkpoint = self.copier.change.followed.clone();
            return self
                .run_locked(OperationUnderTableLock::Copy { rows }, checkpoint)
                .await;
        }
        let is_paused = self.copier.change.paused;
        let is_copied = self.copier.change.copied == ShadowTableCopyProgress::All;
        // Blocked writers must not wait for a replica.
        let lagging = lagging_replica(&self.worker.host.cluster_view())
            .filter(|_| !self.blocker.is_blocking());
        self.copier.chunk_follows =
            !is_copied && !is_paused && lagging.is_none() && self.duplicates == 0;
        self.copier.may_split = self.duplicates == 0;
        let caught_up = self.catch_up().await;
        self.copier.chunk_follows = false;
        caught_up?;
        if is_copied && self.duplicates > 0 {
            self.reset_duplicates();
        } else if is_paused {
            self.idle("is paused").await?;
        } else if is_copied && !self.copier.check.is_ready_for_cutover() {
            // The check writes nothing, so replicas can catch up meanwhile.
            self.check_rows().await?;
        } else if let Some((node, lag)) = lagging {
            let lag = lag.as_secs_f64();
            self.idle(&format!(
                "is waiting for node {node}, which lags by {lag:.1} s"
            ))
            .await?;
        } else if !is_copied {
            self.copy_next_chunk().await?;
        } else if Instant::now() < self.next_lock_attempt {
            self.idle("is waiting for a transaction that uses the table")
                .await?;
        } else if let Some(reader) = self.postponing_reader().await? {
            self.idle(&format!("is waiting for {reader}")).await?;
        } else {
            self.cut_over().await?;
        }
        Ok(())
    }

    /// Describes a client of a replica for which the cutover should wait.
    async fn postponing_reader(&mut self) -> Result<Option<String>, SchemaChangeError> {
        let copier = &mut self.copier;
        let is_overdue = self
            .postponed_at
            .is_some_and(|at| at.elapsed() >= READER_WAIT_MAX);
        if is_overdue || self.blocker.is_blocking() {
            return Ok(None);
        }
        if self.postponed_at.is_none() {
            copier.copy.prepare_lock(&mut copier.session).await?;
        }
        let reader = find_replica_reader(&*self.worker.host, &copier.copy).await;
        if reader.is_some() {
            self.postponed_at.get_or_insert_with(Instant::now);
        }
        Ok(reader)
    }

    /// Copies the changed rows again. Once the row check has started, also compares them.
    async fn catch_up(&mut self) -> Result<(), SchemaChangeError> {
        self.tracker.catch_up(&mut self.copier).await?;
        let copier = &mut self.copier;
        let uncopied = UncopiedChanges {
            log: &self.worker.log,
            copy: &copier.copy,
            checkpoint: self.tracker.checkpoint(),
        };
        copier.check.recheck(&mut copier.session, uncopied).await
    }

    /// Performs the next step of the row check.
    async fn check_rows(&mut self) -> Result<(), SchemaChangeError> {
        let (worker, copier) = (self.worker, &mut self.copier);
        worker.publish_status(Some(copier.change.to_status("is checking the copied rows")));
        if !copier.check.has_started() {
            let index = *worker.log.applied().borrow();
            copier.wait_for_execution(&worker.log.accepted()).await?;
            copier.check.start(index);
        }
        if copier.check.must_start_count() {
            let session = worker.session().await?;
            let uncopied = UncopiedChanges {
                log: &worker.log,
                copy: &copier.copy,
                checkpoint: self.tracker.checkpoint(),
            };
            copier.check.start_count(session, uncopied).await?;
        }
        if copier.check.has_compared_all() {
            return copier.check.wait_for_count(POLL_INTERVAL).await;
        }
        let (rows, started) = (self.chunk_sizer.rows(), Instant::now());
        let (session, comparison) = (&mut copier.session, copier.copy.comparison());
        copier
            .check
            .compare_next_range(session, comparison, rows)
            .await?;
        self.chunk_sizer.record_duration(started.elapsed());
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
        let elapsed = self
            .copier
            .copy_rows(rows, self.tracker.checkpoint())
            .await?;
        self.chunk_sizer.record_duration(elapsed);
        if self.duplicates > 0 {
            self.reset_duplicates();
        }
        Ok(())
    }

    async fn cut_over(&mut self) -> Result<(), SchemaChangeError> {
        self.worker.publish_status(Some(
            self.copier.change.to_status("is performing the cutover"),
        ));
        if !self.is_prepared_for_cutover {
            let copier = &mut self.copier;
            copier.copy.prepare_cutover(&mut copier.session).await?;
            self.is_prepared_for_cutover = true;
        }
        for _ in 0..CUTOVER_CATCH_UP_ROUNDS {
            self.catch_up().await?;
            if self.tracker.unread_entries() <= CUTOVER_BACKLOG_MAX {
                break;
            }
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
        let copier = &mut self.copier;
        copier.copy.prepare_lock(&mut copier.session).await?;
        let mut killer = self.worker.session().await?;
        let lock_timeout = match self.blocker.is_blocking() {
            true => BLOCKED_LOCK_WAIT,
            false => self.lock_backoff.lock_timeout(),
        };
        let locked = run_under_lock(
            &mut self.copier,
            (&self.worker.log, &self.worker.swapper),
            &mut killer,
            operation,
            &checkpoint,
            lock_timeout,
            self.unfinished.time_limit(self.partitions),
        );
        let (result, ()) = tokio::join!(biased; locked, self.blocker.hand_over());
        self.unfinished.interruptions = match result {
            Ok(LockedStepOutcome::TimedOut) | Err(SchemaChangeError::Interrupted(_)) => {
                self.unfinished.interruptions + 1
            }
            _ => 0,
        };
        match result {
            Ok(LockedStepOutcome::TimedOut) => {
                self.unfinished.timeouts += 1;
                let reason = "the step that locks the table exceeded its time limit";
                Err(SchemaChangeError::Interrupted(reason.to_owned()))
            }
            Ok(LockedStepOutcome::Finished) => {
                self.lock_backoff = LockBackoff::new(0);
                self.reset_duplicates();
                Ok(())
            }
            Ok(LockedStepOutcome::NotGranted) => {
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
