//! The node's findings about writes that bypass its server's binlog, for the status.

use std::time::Duration;

use tokio::time::Instant;

/// How long the status shows a finding. The rows stay different, so an operator must get to see it
/// after a night or a weekend.
const REPORT_PERIOD: Duration = Duration::from_secs(3 * 24 * 3600);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UnloggedWriteReport {
    /// The last finding, and its time.
    pub(crate) found: Option<(String, Instant)>,
    /// The reason why the primary cannot be checked for such writes.
    pub(crate) obstacle: Option<String>,
    /// The account that has last assigned `sql_log_bin` on this primary.
    pub(crate) assigned_by: Option<String>,
    /// When this server's last promotion began, in Unix milliseconds. The node itself assigns `sql_log_bin` only
    /// before that, at the start of mysqld.
    pub(crate) promoted_at_ms: u64,
    /// When the last complete check began.
    pub(crate) checked_at: Option<Instant>,
}

impl UnloggedWriteReport {
    pub(crate) fn recent_finding(&self) -> Option<String> {
        let (finding, at) = self.found.as_ref()?;
        (at.elapsed() < REPORT_PERIOD).then(|| finding.clone())
    }

    /// Returns the status message while the tables that may have been written are being compared.
    pub(crate) fn comparison_message(&self) -> String {
        let session = self.assigned_by.as_ref();
        let session = session.map_or("a session".to_owned(), |account| {
            format!("a session of {account}")
        });
        format!(
            "{session} has assigned sql_log_bin; comparing the tables that it may have written without the binlog"
        )
    }

    pub(crate) fn obstacle_message(&self) -> Option<String> {
        let cause = self.obstacle.as_ref()?;
        Some(format!(
            "cannot detect sessions with sql_log_bin=0: {cause}"
        ))
    }
}
