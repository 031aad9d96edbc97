//! Distinguishes an overloaded server from one that is unavailable.

use std::time::Duration;

use quorate_mysqld::{ControlError, Session};
use quorate_role::Phase;
use tokio::time::{Instant, timeout};

use super::Unseen;
use super::blocked::blocked_logins;
use crate::context::Context;
use crate::server::ANSWER_MAX;
use crate::server::pulse::UNRESPONSIVE;

/// A server that responds to pings is unhealthy if it neither finishes the status queries nor commits for this long.
const SLOW_MAX: Duration = Duration::from_secs(30);

/// Waits for the status queries for as long as the server shows other signs of life.
pub(super) async fn await_status<T>(
    context: &Context,
    spare: &mut Option<Session>,
    queries: impl Future<Output = Result<T, ControlError>>,
) -> Result<T, Unseen> {
    let mut queries = std::pin::pin!(queries);
    let mut accepted = context.accepted();
    let mut deadline = Instant::now() + SLOW_MAX;
    let why = loop {
        if let Ok(result) = timeout(ANSWER_MAX, &mut queries).await {
            return Ok(result?);
        }
        let before = std::mem::replace(&mut accepted, context.accepted());
        if matches!(context.phase(), Phase::Primary { .. }) && before != accepted {
            deadline = Instant::now() + SLOW_MAX;
            continue;
        }
        if let Some(why) = blocked_logins(spare).await {
            break why;
        }
        if *context.latest.unresponsive.borrow() {
            break UNRESPONSIVE.to_owned();
        }
        if Instant::now() >= deadline {
            break format!(
                "mysqld responds to pings, but not to status queries within {SLOW_MAX:?}"
            );
        }
    };
    Err(Unseen {
        why,
        session_ended: false,
    })
}
