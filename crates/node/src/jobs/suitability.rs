//! Runs the preflight checks of `quorate check` on mysqld before it starts to replicate.

use std::time::Duration;

use quorate_mysqld::{CheckFinding, Host, Session, Severity};
use quorate_net::Net;
use tokio::time::timeout;

use super::{JobError, Jobs};

use crate::lock::lock;

/// The checks are skipped after this time, so that a server with very many tables is not delayed.
/// `quorate check` runs them too.
const LOOK_MAX: Duration = Duration::from_secs(10);

impl<N: Net, H: Host> Jobs<N, H> {
    /// Runs the preflight checks. Fails on a finding that forbids using the server, and logs each
    /// other finding once. After a timeout the session may be unusable.
    pub(super) async fn preflight(&self, session: &mut Session) -> Result<(), JobError> {
        let Ok(findings) = timeout(LOOK_MAX, session.preflight()).await else {
            tracing::info!(bound = ?LOOK_MAX, "preflight checks timed out and were skipped; run \
                 `quorate check`, which allows more time");
            return Ok(());
        };
        let findings = findings?;
        let forbidding = findings
            .iter()
            .find(|finding| finding.severity == Severity::Forbids);
        if let Some(finding) = forbidding {
            return Err(JobError::Unsuitable(finding.to_string()));
        }
        self.tell(&findings);
        Ok(())
    }

    fn tell(&self, findings: &[CheckFinding]) {
        let mut told = lock(&self.told);
        for finding in findings.iter().filter(|finding| !told.contains(finding)) {
            match finding.severity {
                Severity::Notes => tracing::info!(%finding, "preflight check note"),
                Severity::Warns | Severity::Forbids => tracing::warn!(%finding, "preflight check warning"),
            }
        }
        *told = findings.to_vec();
    }
}
