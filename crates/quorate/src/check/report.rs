//! The result of `quorate check`, as text and as JSON.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;

use anyhow::ensure;
use quorate_config::ConfigLoadError;
use quorate_mysqld::{MysqlInstallation, PreflightFinding, Severity};
use quorate_net::Endpoint;
use quorate_types::{NodeId, error_chain};
use serde::Serialize;

/// The findings of all checks, most severe first.
#[derive(Serialize)]
pub(super) struct PreflightCheckReport {
    can_start: bool,
    /// `None` on a witness, and if no usable mysqld was found.
    mysqld: Option<MysqldBinary>,
    /// Only for a standalone proxy: the address of each node that has responded, by its ID.
    #[serde(skip_serializing_if = "Option::is_none")]
    reached_nodes: Option<BTreeMap<u64, String>>,
    findings: Vec<PreflightCheckFinding>,
}

/// The mysqld binary that the node would run.
#[derive(Serialize)]
pub(super) struct MysqldBinary {
    version: String,
    path: PathBuf,
}

#[derive(Serialize)]
struct PreflightCheckFinding {
    severity: FindingSeverity,
    problem: String,
    advice: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum FindingSeverity {
    Error,
    Warning,
    Note,
}

impl MysqldBinary {
    pub(super) fn new(installation: &MysqlInstallation) -> Self {
        Self {
            version: installation.version.to_string(),
            path: installation.mysqld_path(),
        }
    }
}

impl From<PreflightFinding> for PreflightCheckFinding {
    fn from(finding: PreflightFinding) -> Self {
        Self {
            severity: match finding.severity {
                Severity::Blocking => FindingSeverity::Error,
                Severity::Warning => FindingSeverity::Warning,
                Severity::Info => FindingSeverity::Note,
            },
            problem: finding.problem,
            advice: finding.advice,
        }
    }
}

impl PreflightCheckReport {
    pub(super) fn new(mysqld: Option<MysqldBinary>, findings: Vec<PreflightFinding>) -> Self {
        let is_blocking = |finding: &PreflightFinding| finding.severity == Severity::Blocking;
        Self {
            can_start: !findings.iter().any(is_blocking),
            mysqld,
            reached_nodes: None,
            findings: findings
                .into_iter()
                .map(PreflightCheckFinding::from)
                .collect(),
        }
    }

    pub(super) fn of_proxy(
        reached: &BTreeMap<NodeId, Endpoint>,
        findings: Vec<PreflightFinding>,
    ) -> Self {
        let reached = reached
            .iter()
            .map(|(id, address)| (id.0, address.to_string()));
        Self {
            reached_nodes: Some(reached.collect()),
            ..Self::new(None, findings)
        }
    }

    /// Builds the report for a config file that cannot be loaded, with an error for each problem.
    pub(super) fn from_config_error(error: &ConfigLoadError) -> Self {
        let (problems, advice) = match error {
            ConfigLoadError::Read { .. } => (
                vec![error_chain(error)],
                "check the path given as --config, and the file's permissions".to_owned(),
            ),
            ConfigLoadError::Invalid { file, findings } => (
                findings.iter().map(ToString::to_string).collect(),
                format!("fix the config file {}", file.display()),
            ),
        };
        let to_finding = |problem| PreflightFinding::new(Severity::Blocking, problem, &advice);
        Self::new(None, problems.into_iter().map(to_finding).collect())
    }

    pub(super) fn format(&self) -> String {
        let mut text = String::new();
        if let Some(MysqldBinary { version, path }) = &self.mysqld {
            let _ = writeln!(text, "mysqld {version}: {}", path.display());
        }
        for (id, address) in self.reached_nodes.iter().flatten() {
            let _ = writeln!(text, "reached node {id} at {address}");
        }
        for finding in &self.findings {
            let label = match finding.severity {
                FindingSeverity::Error => "ERROR",
                FindingSeverity::Warning => "WARNING",
                FindingSeverity::Note => "NOTE",
            };
            let _ = writeln!(text, "{label}: {}\n    {}", finding.problem, finding.advice);
        }
        if self.can_start {
            text.push_str(match self.reached_nodes {
                Some(_) => {
                    "no errors found in the proxy's files and its connections to the nodes\n"
                }
                None => "no errors found; the node can start\n",
            });
        }
        text
    }

    pub(super) fn ensure_can_start(&self) -> anyhow::Result<()> {
        let is_error =
            |finding: &&PreflightCheckFinding| finding.severity == FindingSeverity::Error;
        ensure!(
            self.can_start,
            "{} of {} findings are errors, which must be fixed",
            self.findings.iter().filter(is_error).count(),
            self.findings.len()
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_config::ConfigProblem;
    use serde_json::json;

    use super::*;

    #[test]
    fn warnings_and_notes_allow_start() {
        let mysqld = MysqldBinary {
            version: "8.4.6".to_owned(),
            path: "/usr/sbin/mysqld".into(),
        };
        let findings = [Severity::Warning, Severity::Info];
        let findings = findings.map(|severity| PreflightFinding::new(severity, "what", "how"));
        let report = PreflightCheckReport::new(Some(mysqld), findings.into());
        assert!(report.ensure_can_start().is_ok());
        assert_eq!(
            report.format(),
            "mysqld 8.4.6: /usr/sbin/mysqld\nWARNING: what\n    how\nNOTE: what\n    how\n\
             no errors found; the node can start\n"
        );
        let expected = json!({
            "can_start": true,
            "mysqld": {"version": "8.4.6", "path": "/usr/sbin/mysqld"},
            "findings": [
                {"severity": "warning", "problem": "what", "advice": "how"},
                {"severity": "note", "problem": "what", "advice": "how"},
            ],
        });
        assert_eq!(json!(report), expected);
    }

    #[test]
    fn invalid_config_becomes_errors() {
        let report = PreflightCheckReport::from_config_error(&ConfigLoadError::Invalid {
            file: "node.toml".into(),
            findings: vec![ConfigProblem {
                position: Some((1, 1)),
                key: "node".to_owned(),
                message: "is 0".to_owned(),
            }],
        });
        assert!(report.ensure_can_start().is_err());
        let expected = json!({
            "can_start": false,
            "mysqld": null,
            "findings": [{
                "severity": "error",
                "problem": "line 1, column 1: `node` is 0",
                "advice": "fix the config file node.toml",
            }],
        });
        assert_eq!(json!(report), expected);
    }
}
