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
}

impl UnloggedWriteReport {
    /// Returns the parts of the node's status message.
    pub(crate) fn messages(&self, is_primary: bool) -> impl Iterator<Item = String> {
        let recent = self
            .found
            .iter()
            .filter(|(_, at)| at.elapsed() < REPORT_PERIOD);
        let recent = recent.map(|(finding, _)| finding.clone());
        let obstacle = self.obstacle.iter().filter(move |_| is_primary);
        recent.chain(
            obstacle.map(|cause| format!("cannot detect sessions with sql_log_bin=0: {cause}")),
        )
    }
}
