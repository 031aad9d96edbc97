//! Errors from loading a config file, and their positions in the file.

use std::fmt;
use std::io::Error as IoError;
use std::path::PathBuf;

/// A single problem in a config file, such as an invalid value or a missing key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigProblem {
    /// The 1-based line and column of the problem, or `None` if it has no position, as with a
    /// missing section.
    pub position: Option<(usize, usize)>,
    /// The affected config key, such as `listen.grpc`. Empty for errors from the TOML parser.
    pub key: String,
    /// A description of the problem, worded to follow the key: "is missing".
    pub message: String,
}

impl fmt::Display for ConfigProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((line, column)) = self.position {
            write!(f, "line {line}, column {column}: ")?;
        }
        if !self.key.is_empty() {
            write!(f, "`{}` ", self.key)?;
        }
        f.write_str(&self.message)
    }
}

/// An error from reading or validating a config file.
#[derive(Debug, thiserror::Error)]
pub enum ConfigLoadError {
    #[error("failed to read config file {}", file.display())]
    Read { file: PathBuf, source: IoError },
    #[error("{}", list(file, findings))]
    Invalid {
        file: PathBuf,
        findings: Vec<ConfigProblem>,
    },
}

fn list(file: &std::path::Path, findings: &[ConfigProblem]) -> String {
    let mut text = format!("invalid config file {}:", file.display());
    for problem in findings {
        text.push_str("\n  ");
        // Indent the continuation lines of a multi-line message.
        text.push_str(&problem.to_string().replace('\n', "\n    "));
    }
    text
}

/// Returns the 1-based line and column of a byte offset. The column counts characters, not bytes.
pub(crate) fn line_column(text: &str, offset: usize) -> (usize, usize) {
    let before = text.get(..offset).unwrap_or(text);
    let line = before.matches('\n').count() + 1;
    let start = before.rfind('\n').map_or(0, |newline| newline + 1);
    (line, before[start..].chars().count() + 1)
}
