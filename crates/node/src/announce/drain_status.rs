//! The status codes of health checks with `?drain`, which separate a dead node from one that only
//! takes no new clients.
//!
//! A load balancer must close the sessions of the first, and keep those of the second. HAProxy can
//! do both with one check: no response marks a server as down, and 404 drains it. A single 404 has
//! that effect, so the node itself waits out a failover before it sends one.

use std::collections::BTreeMap;
use std::time::Duration;

use http::StatusCode;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::probe::HealthProbe;

/// How long a probe may fail before the node asks to be drained.
const FAILURE_GRACE: Duration = Duration::from_secs(3);

/// The last time at which each probe passed.
#[derive(Default)]
pub(super) struct RecentPasses(Mutex<BTreeMap<HealthProbe, Instant>>);

impl RecentPasses {
    /// Records the current result of a probe, and returns the status code for it.
    pub(super) fn drain_status(
        &self,
        probe: HealthProbe,
        passes: bool,
        is_stopping: bool,
    ) -> StatusCode {
        let mut passed_at = self.0.lock();
        if passes {
            passed_at.insert(probe, Instant::now());
        }
        let last_pass = passed_at.get(&probe).filter(|_| !is_stopping);
        match last_pass.is_some_and(|at| at.elapsed() < FAILURE_GRACE) {
            true => StatusCode::OK,
            false => StatusCode::NOT_FOUND,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn drains_after_a_long_failure_and_at_once_when_stopping() {
        let recent = RecentPasses::default();
        let code =
            |probe, passes, is_stopping| recent.drain_status(probe, passes, is_stopping).as_u16();
        assert_eq!(code(HealthProbe::ReadWrite, true, false), 200);
        assert_eq!(code(HealthProbe::ReadOnly, false, false), 404);
        tokio::time::advance(FAILURE_GRACE / 2).await;
        assert_eq!(code(HealthProbe::ReadWrite, false, false), 200);
        assert_eq!(code(HealthProbe::ReadWrite, false, true), 404);
        tokio::time::advance(FAILURE_GRACE / 2).await;
        assert_eq!(code(HealthProbe::ReadWrite, false, false), 404);
        assert_eq!(code(HealthProbe::ReadWrite, true, false), 200);
    }
}
