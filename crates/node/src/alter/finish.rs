//! The steps of an online schema change that run under an exclusive table lock: the cutover, and
//! confirming a duplicate key error.

use std::pin::pin;
use std::time::Duration;

use quorate_mysqld::{ControlError, Session};
use quorate_replication::CommittedLog;
use quorate_types::chain;
use tokio::time::timeout;

use super::HOLD_MAX;
use super::change::{Change, Ending, Failure, Place};
use super::changed::{ALL, Follower};
use super::steps::Steps;

/// An operation to perform while the tables are locked against all other sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Renames the shadow table into the original's place.
    Rename,
    /// Copies this many rows. No row can be outdated under the lock, so a duplicate key error is
    /// genuine.
    Copy { rows: u64 },
}

/// MySQL errors for a killed query and for a lock wait timeout.
const NOT_LOCKED: [u16; 2] = [1317, 1205];

/// Locks the tables and performs `purpose`. Returns false if the lock was not granted within
/// `wait`; new statements on the table were blocked for that long.
///
/// All changes before `place` must have been copied already. `other` is a second session, used to
/// kill work that takes too long.
///
/// # Errors
/// After [`Failure::Interrupted`] it is unknown whether the operation took effect.
pub(super) async fn under_lock<L: CommittedLog>(
    steps: &mut Steps,
    log: &L,
    other: &mut Session,
    (purpose, place): (Purpose, &Place),
    wait: Duration,
) -> Result<bool, Failure> {
    if !lock(steps, other, wait).await? {
        return Ok(false);
    }
    steps.is_locked = true;
    let Ok(done) = timeout(HOLD_MAX, hold(steps, log, purpose, place)).await else {
        other.end_own(steps.session.id()).await?;
        let why = "the step that locks the table exceeded its time limit";
        return Err(Failure::Interrupted(why.to_owned()));
    };
    steps.is_locked = false;
    if !matches!(done, Err(Failure::Interrupted(_))) {
        let unlocked = steps.copy.unlock(&mut steps.session).await;
        unlocked.map_err(Failure::unclear)?;
    }
    done?;
    if purpose == Purpose::Rename {
        // If this commit is lost, the next worker still detects the cutover from the location of
        // the original table.
        let ended = Change {
            ended: Some(Ending::Changed),
            ..steps.change.clone()
        };
        steps.commit(ended).await.map_err(Failure::unclear)?;
    }
    Ok(true)
}

/// Awaits `statement`, which runs in the session `id`. If it takes longer than `wait`, kills it
/// through `other` and returns its result.
pub(super) async fn stopped_after<F: Future + Unpin>(
    wait: Duration,
    (other, id): (&mut Session, u64),
    mut statement: F,
) -> Result<F::Output, ControlError> {
    if let Ok(done) = timeout(wait, &mut statement).await {
        return Ok(done);
    }
    other.stop_statement(id).await?;
    Ok(statement.await)
}

async fn lock(steps: &mut Steps, other: &mut Session, wait: Duration) -> Result<bool, Failure> {
    let id = steps.session.id();
    let locks = pin!(steps.copy.lock(&mut steps.session));
    let locked = stopped_after(wait, (other, id), locks).await?;
    let is_held = |error: &ControlError| {
        let code = error.server_code();
        code.is_some_and(|code| NOT_LOCKED.contains(&code))
    };
    match locked {
        Ok(()) => Ok(true),
        Err(error) if is_held(&error) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Copies the remaining changed rows and performs `purpose`. The tables must be locked.
async fn hold<L: CommittedLog>(
    steps: &mut Steps,
    log: &L,
    purpose: Purpose,
    place: &Place,
) -> Result<(), Failure> {
    // Every writer of the table has finished its commit, so its transaction is committed in the
    // Raft log. After the barrier it is also applied on this node.
    let barrier = log.barrier().await;
    barrier.map_err(|error| Failure::Interrupted(chain(&error)))?;
    let table = steps.copy.followed().clone();
    let mut follower = Follower::new(log.clone(), table, place, ALL);
    follower.catch_up(steps).await?;
    match purpose {
        Purpose::Copy { rows } => steps.copy_rows(rows, follower.place()).await,
        Purpose::Rename => Ok(steps.copy.rename(&mut steps.session).await?),
    }
}
