//! The result of `quorate init`, as text and as JSON.

use std::path::{Path, PathBuf};

use quorate_client::files::hosts::NodeIdHostAndRole;
use quorate_mysqld::{ChangedOption, Severity};
use serde::Serialize;

use super::source::SourceServer;

/// The nodes and files that were generated, and the remaining manual steps.
#[derive(Serialize)]
pub(super) struct GeneratedClusterFilesReport {
    dir: PathBuf,
    nodes: Vec<NodeConfigSummary>,
    /// Sorted paths, relative to `dir`.
    files: Vec<PathBuf>,
    instructions: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<SourceSummary>,
}

/// The findings of `--from`.
#[derive(Serialize)]
struct SourceSummary {
    changed_options: Vec<ChangedOption>,
    problems: Vec<SourceProblem>,
}

#[derive(Serialize)]
struct SourceProblem {
    problem: String,
    remedy: String,
    is_blocking: bool,
}

#[derive(Serialize)]
struct NodeConfigSummary {
    id: u64,
    host: String,
    witness: bool,
    /// The directory with the node's files, relative to the cluster directory.
    dir: String,
}

impl GeneratedClusterFilesReport {
    pub(super) fn new(
        dir: &Path,
        machines: &[NodeIdHostAndRole],
        mut files: Vec<PathBuf>,
        instructions: String,
    ) -> Self {
        files.sort();
        let nodes = machines.iter().map(|machine| NodeConfigSummary {
            id: machine.id,
            host: machine.host.to_string(),
            witness: machine.witness,
            dir: machine.dir_name(),
        });
        Self {
            dir: dir.to_owned(),
            nodes: nodes.collect(),
            files,
            instructions,
            source: None,
        }
    }

    pub(super) fn with_source(self, source: Option<&SourceServer>) -> Self {
        let source = source.map(|source| {
            let problems = source.problems.iter().map(|finding| SourceProblem {
                problem: finding.problem.clone(),
                remedy: finding.advice.clone(),
                is_blocking: finding.severity == Severity::Blocking,
            });
            SourceSummary {
                changed_options: source.options.changed.clone(),
                problems: problems.collect(),
            }
        });
        Self { source, ..self }
    }

    pub(super) fn format(&self) -> String {
        self.instructions.clone()
    }
}

#[cfg(test)]
mod tests {
    use quorate_client::files::hosts::NodeHost;
    use serde_json::json;

    use super::*;

    #[test]
    fn report_as_json() {
        let machine = NodeIdHostAndRole {
            id: 4,
            host: NodeHost::Name("db4".to_owned()),
            witness: true,
        };
        let files = vec!["node-4/node.toml".into(), "ca.pem".into()];
        let report = GeneratedClusterFilesReport::new(
            "cluster".as_ref(),
            &[machine],
            files,
            "steps".to_owned(),
        );
        let expected = json!({
            "dir": "cluster",
            "nodes": [{"id": 4, "host": "db4", "witness": true, "dir": "node-4"}],
            "files": ["ca.pem", "node-4/node.toml"],
            "instructions": "steps",
        });
        assert_eq!(json!(report), expected);
    }
}
