//! Runs the quick preflight checks of `quorate check` on mysqld before it starts to replicate.

use std::time::Duration;

use quorate_mysqld::{AdminSession, Host, PreflightFinding, Severity};
use quorate_net::Net;
use tokio::time::timeout;

use super::{JobError, JobRunner};

/// The checks are skipped after this time, so that a server with very many tables is not delayed.
/// `quorate check` runs them too.
const PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(10);

impl<N: Net, H: Host> JobRunner<N, H> {
    /// Runs the preflight checks. Fails on a finding that forbids using the server, and logs each
    /// other finding once. After a timeout the session may be unusable.
    pub(super) async fn preflight(&self, session: &mut AdminSession) -> Result<(), JobError> {
        let checks = session.startup_preflight(self.context.enforces_hosts());
        let Ok(findings) = timeout(PREFLIGHT_TIMEOUT, checks).await else {
            tracing::warn!(
                bound = ?PREFLIGHT_TIMEOUT,
                "preflight checks timed out and were skipped; run `quorate check`, which \
                 allows more time"
            );
            let event = "skipped the preflight checks, which timed out: run `quorate check`";
            self.context.recent.record(event.to_owned());
            return Ok(());
        };
        let findings = findings?;
        let forbidding = findings
            .iter()
            .find(|finding| finding.severity == Severity::Blocking);
        if let Some(finding) = forbidding {
            return Err(JobError::Unsuitable(finding.clone()));
        }
        self.log_new_findings(&findings);
        Ok(())
    }

    fn log_new_findings(&self, findings: &[PreflightFinding]) {
        let mut logged = self.logged_findings.lock();
        for finding in findings.iter().filter(|finding| !logged.contains(finding)) {
            match finding.severity {
                Severity::Info => tracing::info!(%finding, "preflight check note"),
                Severity::Warning | Severity::Blocking => {
                    tracing::warn!(%finding, "preflight check warning")
                }
            }
        }
        *logged = findings.to_vec();
    }
}
