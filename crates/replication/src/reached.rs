//! Sleeping until an optional deadline.

use tokio::time::{Instant, sleep_until};

/// Sleeps until the deadline, or forever if there is none.
pub(crate) async fn reached(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}
