//! The checks of a standalone server whose data is to become a cluster's.

use super::{PreflightFinding, Severity, conflicting_plugins};
use crate::session::admin::{AdminSession, AdminSessionError};

impl AdminSession {
    /// Runs the checks that would fail or warn once a standalone server's data belongs to a node. Its accounts' hosts need
    /// the nodes' addresses, and are left to the caller.
    pub async fn adoption_findings(&mut self) -> Result<Vec<PreflightFinding>, AdminSessionError> {
        let mut findings = conflicting_plugins(&self.active_plugins().await?);
        findings.extend(self.check_engines().await?);
        findings.extend(self.check_primary_keys().await?);
        findings.extend(self.check_inexact_tables().await?);
        findings.extend(self.check_unlogged_programs().await?);
        let external = self.check_external_tablespaces().await?;
        findings.extend(external.map(|finding| PreflightFinding {
            severity: Severity::Blocking,
            ..finding
        }));
        findings.extend(self.check_accounts().await?);
        findings.extend(self.check_native_passwords().await?);
        let sql = "SELECT HOST FROM performance_schema.replication_connection_configuration";
        let sources = self.query_name_list("list the channels", sql).await?;
        findings.extend(sources.map(|sources| {
            let advice = "before you move its data directory, run STOP REPLICA; RESET REPLICA ALL";
            PreflightFinding::new(
                Severity::Warning,
                format!("the server replicates from {sources}"),
                advice,
            )
        }));
        let sql = "SELECT DISTINCT CONCAT(USER, ' at ', SUBSTRING_INDEX(HOST, ':', 1)) FROM information_schema.PROCESSLIST \
                   WHERE COMMAND LIKE 'Binlog Dump%' ORDER BY 1";
        let readers = self.query_name_list("list the binlog readers", sql).await?;
        findings.extend(readers.map(|readers| {
            PreflightFinding::new(
                Severity::Warning,
                format!("replicas or CDC consumers read the server's binlog: {readers}"),
                "after the move, connect them to a node's feed. They need GTIDs, and must have read everything before the server stops",
            )
        }));
        findings.extend(self.check_programs_for_adoption().await?);
        if self.global_variable("binlog_encryption").await?.as_deref() == Some("1") {
            let advice = "run SET GLOBAL binlog_encryption=OFF, rotate the binlog, and purge its older files";
            findings.push(PreflightFinding::new(
                Severity::Blocking,
                "the binlog is encrypted",
                advice,
            ));
        }
        Ok(findings)
    }

    async fn check_programs_for_adoption(
        &mut self,
    ) -> Result<Vec<PreflightFinding>, AdminSessionError> {
        let mut findings = Vec::new();
        for (pattern, problem, advice) in [
            (
                "engine[[:space:]=]+(memory|heap|myisam|csv|archive)",
                "create tables in an engine that a cluster disables",
                "use ENGINE=InnoDB, also for temporary tables",
            ),
            (
                "into[[:space:]]+(outfile|dumpfile)|load_file[[:space:]]*[(]",
                "use the server's files",
                "set secure-file-priv in mysqld.extra of each node. Only the current primary's machine gets a written file",
            ),
        ] {
            findings.extend(self.find_programs(pattern).await?.map(|programs| {
                let problem = format!("these stored programs may {problem}: {programs}");
                PreflightFinding::new(Severity::Warning, problem, advice)
            }));
        }
        Ok(findings)
    }
}
