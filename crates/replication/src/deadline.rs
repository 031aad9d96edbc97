//! Sleeping until an optional deadline.

use tokio::time::{Instant, sleep_until};

/// Sleeps until the deadline, or forever if there is none.
pub(crate) async fn sleep_until_deadline(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
