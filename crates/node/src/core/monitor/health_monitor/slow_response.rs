//! Distinguishes an overloaded server from one that is unavailable.

use std::time::Duration;

use quorate_mysqld::{AdminSession, AdminSessionError};
use quorate_role::MysqldLifecycleState;
use tokio::time::{Instant, timeout};

use super::HealthCheckFailure;
use super::blocked_logins::blocked_logins;
use crate::core::context::NodeContext;
use crate::core::server::SERVER_RESPONSE_TIMEOUT;
use crate::core::server::watchdog::UNRESPONSIVE;

/// A server that responds to pings is unhealthy if it neither finishes the status queries nor commits for this long.
const SLOW_RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits for the status queries for as long as the server shows other signs of life.
pub(super) async fn await_status<T>(
    context: &NodeContext,
    spare: &mut Option<AdminSession>,
    queries: impl Future<Output = Result<T, AdminSessionError>>,
) -> Result<T, HealthCheckFailure> {
    let mut queries = std::pin::pin!(queries);
    let mut accepted = context.accepted();
    let mut deadline = Instant::now() + SLOW_RESPONSE_TIMEOUT;
    let reason = loop {
        if let Ok(result) = timeout(SERVER_RESPONSE_TIMEOUT, &mut queries).await {
            return Ok(result?);
        }
        let before = std::mem::replace(&mut accepted, context.accepted());
        if matches!(context.phase(), MysqldLifecycleState::Primary { .. }) && before != accepted {
            deadline = Instant::now() + SLOW_RESPONSE_TIMEOUT;
            continue;
        }
        if let Some(reason) = blocked_logins(spare).await {
            break reason;
        }
        if *context.shared.unresponsive.borrow() {
            break UNRESPONSIVE.to_owned();
        }
        if Instant::now() >= deadline {
            break format!(
                "mysqld responds to pings, but not to status queries within {SLOW_RESPONSE_TIMEOUT:?}"
            );
        }
    };
    Err(HealthCheckFailure {
        reason,
        session_closed: false,
    })
}
