//! The steps of an online schema change that run under an exclusive table lock: the cutover, and
//! confirming a duplicate key error.

use std::pin::pin;
use std::time::Duration;

use quorate_mysqld::{AdminSession, AdminSessionError};
use quorate_replication::CommittedLog;
use quorate_types::error_chain;
use tokio::time::timeout;

use super::changed_rows::{ChangedRowTracker, TrackedTables, UNLIMITED_KEYS};
use super::row_copier::RowCopier;
use super::state::{
    SchemaChangeError, SchemaChangeOutcome, SchemaChangeState, ShadowTableCheckpoint,
};
use super::table_swap::TableSwapper;

/// An operation to perform while the tables are locked against all other sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OperationUnderTableLock {
    /// Finishes the row check, and renames the shadow table into the original's place.
    Cutover,
    /// Copies this many rows. No row can be outdated under the lock, so a duplicate key error is
    /// genuine.
    Copy { rows: u64 },
}

/// MySQL errors for a killed query, a lock wait timeout, a deadlock, and a child table that has just been dropped.
const LOCK_NOT_GRANTED_CODES: [u16; 4] = [1317, 1205, 1213, 1146];
/// The largest `lock_wait_timeout`, with which an admin session starts.
const UNLIMITED_LOCK_WAIT_S: u32 = 31_536_000;

/// The result of [`run_under_lock`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockedStepOutcome {
    /// The lock was not granted in time. New statements on the table were blocked while it was awaited.
    NotGranted,
    /// The step held the lock for too long, and its session was killed. It may have taken effect.
    TimedOut,
    /// The lock was granted and released again.
    Finished,
}

/// Waits up to `lock_timeout` for the lock on the tables, and performs `operation` within `time_limit`.
///
/// All changes before `checkpoint` must have been copied already. `killer` is a second session, used to
/// kill work that takes too long. The time limit does not apply to the swap itself.
///
/// # Errors
/// After [`SchemaChangeError::Interrupted`] it is unknown whether the operation took effect.
pub(super) async fn run_under_lock<L: CommittedLog>(
    copier: &mut RowCopier,
    (log, swapper): (&L, &TableSwapper),
    killer: &mut AdminSession,
    operation: OperationUnderTableLock,
    checkpoint: &ShadowTableCheckpoint,
    lock_timeout: Duration,
    time_limit: Duration,
) -> Result<LockedStepOutcome, SchemaChangeError> {
    if !try_lock(copier, killer, lock_timeout).await? {
        return Ok(LockedStepOutcome::NotGranted);
    }
    copier.is_locked = true;
    let Ok(result) = timeout(time_limit, run_locked(copier, log, operation, checkpoint)).await
    else {
        killer.kill_node_session(copier.session.id()).await?;
        return Ok(LockedStepOutcome::TimedOut);
    };
    let result = match result {
        Ok(true) => swapper.swap(copier, killer).await.map(|()| true),
        not_ready => not_ready,
    };
    copier.is_locked = false;
    if !matches!(result, Err(SchemaChangeError::Interrupted(_))) {
        let unlocked = copier.copy.unlock(&mut copier.session).await;
        unlocked.map_err(SchemaChangeError::interrupted)?;
        let restored = set_lock_wait_timeout(&mut copier.session, UNLIMITED_LOCK_WAIT_S).await;
        restored.map_err(SchemaChangeError::interrupted)?;
    }
    let is_cut_over = result?;
    if is_cut_over {
        // If this commit is lost, the next worker still detects the cutover from the location of
        // the original table.
        let ended = SchemaChangeState {
            ended: Some(SchemaChangeOutcome::Changed),
            ..copier.change.clone()
        };
        copier
            .commit(ended)
            .await
            .map_err(SchemaChangeError::interrupted)?;
    }
    Ok(LockedStepOutcome::Finished)
}

async fn set_lock_wait_timeout(
    session: &mut AdminSession,
    seconds: u32,
) -> Result<(), AdminSessionError> {
    let sql = format!("SET SESSION lock_wait_timeout={seconds}");
    session.run("set lock_wait_timeout", &sql).await?;
    Ok(())
}

/// Awaits `statement`, which runs in the session `id`. If it takes longer than `limit`, kills it
/// through `killer` and returns its result.
pub(super) async fn kill_after<F: Future + Unpin>(
    limit: Duration,
    killer: &mut AdminSession,
    id: u64,
    mut statement: F,
) -> Result<F::Output, AdminSessionError> {
    if let Ok(result) = timeout(limit, &mut statement).await {
        return Ok(result);
    }
    killer.kill_query(id).await?;
    Ok(statement.await)
}

async fn try_lock(
    copier: &mut RowCopier,
    killer: &mut AdminSession,
    lock_timeout: Duration,
) -> Result<bool, SchemaChangeError> {
    let id = copier.session.id();
    let lock_request = pin!(copier.copy.lock(&mut copier.session));
    let locked = kill_after(lock_timeout, killer, id, lock_request).await?;
    let is_not_granted = |error: &AdminSessionError| {
        let code = error.server_code();
        code.is_some_and(|code| LOCK_NOT_GRANTED_CODES.contains(&code))
    };
    match locked {
        Ok(()) => Ok(true),
        Err(error) if is_not_granted(&error) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Copies the remaining changed rows and performs `operation`, except for the swap itself. The tables must be
/// locked. Returns whether they are ready to be swapped.
async fn run_locked<L: CommittedLog>(
    copier: &mut RowCopier,
    log: &L,
    operation: OperationUnderTableLock,
    checkpoint: &ShadowTableCheckpoint,
) -> Result<bool, SchemaChangeError> {
    // The time limit is for work. A wait for any further lock interrupts the step without raising that limit.
    set_lock_wait_timeout(&mut copier.session, 1).await?;
    // Every writer of the table has finished its commit, so its transaction is committed in the
    // Raft log. After the barrier it is also applied on this node.
    let barrier = log.barrier().await;
    barrier.map_err(|error| SchemaChangeError::Interrupted(error_chain(&error)))?;
    let tables = TrackedTables::of(&copier.copy);
    let mut tracker = ChangedRowTracker::new(log.clone(), tables, checkpoint, UNLIMITED_KEYS);
    tracker.catch_up(copier).await?;
    match operation {
        OperationUnderTableLock::Copy { rows } => {
            copier.copy_rows(rows, tracker.checkpoint()).await?;
            Ok(false)
        }
        // The changes that were just read have restarted the row check.
        OperationUnderTableLock::Cutover if !copier.check.is_ready_for_cutover() => Ok(false),
        OperationUnderTableLock::Cutover => {
            let comparison = copier.copy.comparison();
            copier.check.finish(&mut copier.session, comparison).await?;
            Ok(copier
                .copy
                .check_before_cutover(&mut copier.session)
                .await?)
        }
    }
}
