//! Decisions about a replica that cannot apply an accepted transaction.
//!
//! Such a replica holds a valid prefix of the log. It is replaced by a clone only while another server can be the
//! donor. Repeated clones are rate-limited, unless the cluster has no other replica to fail over to.

use std::time::Duration;

use quorate_mysqld::{AdminSession, AdminSessionError, Version};
use quorate_types::{ClusterView, NodeId, NodeView, Role};
use tokio::time::Instant;

use crate::core::shared_state::data_marks::{DataMarks, MarkKind};

/// MySQL's errors for a row event that meets other rows than on the primary: a missing row, a duplicate key, and
/// a violated foreign key.
const KEY_ERRORS: [&str; 4] = [
    "Error_code: 1032",
    "Error_code: 1062",
    "Error_code: 1451",
    "Error_code: 1452",
];

/// The number of clones within [`RATE_LIMIT_WINDOW`] that start without delay. After that, clones are
/// [`CLONE_INTERVAL`] apart.
const IMMEDIATE_CLONES: usize = 3;
const RATE_LIMIT_WINDOW: Duration = Duration::from_secs(60 * 60);
const CLONE_INTERVAL: Duration = Duration::from_secs(20 * 60);

/// The recent times at which this server was cloned because its applier was blocked. Used for rate
/// limiting.
#[derive(Debug, Default)]
pub(crate) struct CloneRateLimiter(Vec<Instant>);

impl CloneRateLimiter {
    /// Returns how long the next clone must be delayed.
    pub(crate) fn next_delay(&mut self, now: Instant) -> Duration {
        self.0
            .retain(|at| now.duration_since(*at) < RATE_LIMIT_WINDOW);
        match self.0.last() {
            Some(last) if self.0.len() >= IMMEDIATE_CLONES => {
                (*last + CLONE_INTERVAL).duration_since(now)
            }
            _ => Duration::ZERO,
        }
    }

    pub(crate) fn record_clone(&mut self, now: Instant) {
        self.0.push(now);
    }
}

/// Returns the status message of a blocked replica whose clone is delayed by the rate limit.
pub(crate) fn clone_delayed_message(error: &str, delay: Duration) -> String {
    let minutes = delay.as_secs().div_ceil(60);
    format!(
        "the server was already cloned {IMMEDIATE_CLONES} times after applier errors; the next clone starts \
         in {minutes} min, or when this node is restarted: {error}"
    )
}

/// Returns whether the cluster has a serving primary, which can supply the shared settings and act
/// as a donor.
pub(crate) fn has_serving_primary(view: &ClusterView) -> bool {
    let primary = view.primary.and_then(|id| view.nodes.get(&id));
    primary.is_some_and(|primary| primary.role == Role::Primary)
}

/// Whether a node other than `own` has a healthy server to clone from. MySQL clones only within a release series.
pub(crate) fn has_donor(view: &ClusterView, own: NodeId) -> bool {
    let series = |node: &NodeView| {
        Version::parse(&node.server_version)
            .ok()
            .map(Version::series)
    };
    let own_series = view.nodes.get(&own).and_then(series);
    view.nodes.iter().any(|(id, node)| {
        *id != own
            && node.has_trusted_server()
            && (own_series.is_none() || series(node) == own_series)
    })
}

/// Returns whether writes will soon stop, because too few servers replicate for the log to be purged (protocol 3.9).
pub(crate) fn log_needs_another_server(view: &ClusterView) -> bool {
    let voters = || view.nodes.values().filter(|node| !node.learner);
    let copies = voters().filter(|node| node.has_fit_server()).count();
    let is_filling = |node: &NodeView| node.log.bytes > node.log.budget_bytes / 3 * 2;
    copies <= voters().count() / 2 && voters().any(is_filling)
}

/// Returns the table whose rows differ from the primary's, according to an applier's `error`.
pub(crate) fn table_with_other_rows(error: &str) -> Option<&str> {
    let (_, rest) = error.split_once(" event on table ")?;
    let (table, _) = rest.split_once("; ")?;
    KEY_ERRORS
        .iter()
        .any(|code| error.contains(code))
        .then_some(table)
}

/// Returns whether a server whose applier has failed with `error` may have rows that clients saw, and that no other
/// server has: it has been the primary, and differs in a table that has not been found equal since.
pub(crate) fn may_have_only_copy(marks: &DataMarks, error: &str) -> bool {
    let is_unconfirmed = |table| marks.is_unconfirmed(table, MarkKind::Rows);
    marks.has_contested_mark() || table_with_other_rows(error).is_some_and(is_unconfirmed)
}

/// The status message of a blocked replica that is not cloned because of [`may_have_only_copy`].
pub(crate) fn blocked_with_only_copy(error: &str, view: &ClusterView) -> String {
    let primary = view
        .primary
        .map_or("PRIMARY".to_owned(), |id| id.to_string());
    format!(
        "cannot apply an accepted transaction: {error}. This server has been the primary, and may have rows that no \
         other server has. Save them, and then have it cloned with `quorate recover --keep-data {primary}`"
    )
}

/// The status message of a blocked replica when no donor is left.
pub(crate) fn blocked_without_donor(error: &str, own: NodeId) -> String {
    format!(
        "cannot apply an accepted transaction, and no other server is left to clone from: {error}. Start the former \
         primary if you can. Otherwise run `quorate recover --force-server {own}`, which skips that transaction"
    )
}

/// Returns the reason for cloning a blocked replica.
pub(crate) fn clone_reason(error: &str) -> String {
    format!("the server cannot apply an accepted transaction: {error}")
}

/// Kills the sessions that may block a stalled applier.
pub(crate) async fn kill_blockers(session: &mut AdminSession) -> Result<(), AdminSessionError> {
    let sessions = session.kill_applier_blockers().await?;
    tracing::warn!(
        sessions,
        "the replication applier makes no progress; killed the sessions that may block it"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limits_clones_after_first_three() {
        let start = Instant::now();
        let at = |minutes: u64| start + Duration::from_secs(minutes * 60);
        let mut limiter = CloneRateLimiter::default();
        for minute in [0, 1, 2] {
            assert_eq!(limiter.next_delay(at(minute)), Duration::ZERO);
            limiter.record_clone(at(minute));
        }
        assert_eq!(limiter.next_delay(at(3)), Duration::from_secs(19 * 60));
        assert_eq!(limiter.next_delay(at(22)), Duration::ZERO);
        limiter.record_clone(at(22));
        assert_eq!(limiter.next_delay(at(23)), Duration::from_secs(19 * 60));
        assert_eq!(limiter.next_delay(at(90)), Duration::ZERO);
    }
}
