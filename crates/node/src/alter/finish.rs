//! What needs the table for itself: the end of a change, and the question whether two rows really have the same values.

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

/// What is done while nobody else uses the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Puts the new table in the old one's place.
    Rename,
    /// Copies so many rows: if two have the same values now, it is no mistake.
    Copy { rows: u64 },
}

/// "Query execution was interrupted", and a lock that took too long.
const NOT_LOCKED: [u16; 2] = [1317, 1205];

/// Does it, unless others hold the table: then false, and newcomers were held up for `wait`. What changed before `place`
/// was copied. `other` is a session that ends what takes too long.
///
/// # Errors
/// After [`Failure::Interrupted`] it is not known whether it was done.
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
        let why = "the last step takes too long now, and is tried again";
        return Err(Failure::Interrupted(why.to_owned()));
    };
    steps.is_locked = false;
    if !matches!(done, Err(Failure::Interrupted(_))) {
        let unlocked = steps.copy.unlock(&mut steps.session).await;
        unlocked.map_err(Failure::unclear)?;
    }
    done?;
    if purpose == Purpose::Rename {
        // Whoever does not find this finds the old table where it is now.
        let ended = Change {
            ended: Some(Ending::Changed),
            ..steps.change.clone()
        };
        steps.commit(ended).await.map_err(Failure::unclear)?;
    }
    Ok(true)
}

/// The result of a statement of the session `id`, which `other` stops if it takes longer than `wait`.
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

async fn hold<L: CommittedLog>(
    steps: &mut Steps,
    log: &L,
    purpose: Purpose,
    place: &Place,
) -> Result<(), Failure> {
    // Whoever wrote to the table got an answer, so it is committed in the log. Behind this it is applied here.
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
