//! A log of the random statements, with their times and outcomes, for diagnosing a violation.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use tokio::time::Instant;

use crate::expected_schema::SentStatement;
use crate::load::StatementOutcome;

/// Maximum number of statements per object that a violation report lists.
const MAX_REPORTED_STATEMENTS: usize = 12;

pub(crate) const FILE_NAME: &str = "statements.log";

/// Writes every statement to `statements.log`, next to the nodes' directories. Statements that may
/// change object definitions are also kept in memory.
pub(crate) struct StatementLog {
    pub(crate) started_at: Instant,
    file: File,
    ddl_statements: Vec<SentStatement>,
    pub(crate) acknowledged: u64,
    pub(crate) refused: u64,
    pub(crate) unknown: u64,
}

impl StatementLog {
    /// Creates `statements.log` in `dir`.
    ///
    /// # Panics
    /// Panics if the file cannot be created.
    pub(crate) fn new(dir: &Path) -> Self {
        let file = File::create(dir.join(FILE_NAME));
        Self {
            started_at: Instant::now(),
            file: file.expect("failed to create statements.log"),
            ddl_statements: Vec::new(),
            acknowledged: 0,
            refused: 0,
            unknown: 0,
        }
    }

    pub(crate) fn record(&mut self, sent: SentStatement) {
        let count = match sent.outcome {
            StatementOutcome::Acknowledged => &mut self.acknowledged,
            StatementOutcome::Refused => &mut self.refused,
            StatementOutcome::Unknown => &mut self.unknown,
        };
        *count += 1;
        writeln!(self.file, "{sent}").expect("failed to write to statements.log");
        if !sent.affected_keys.is_empty() {
            self.ddl_statements.push(sent);
        }
    }

    /// Formats the most recent statements that may have changed the object with this snapshot key.
    pub(crate) fn describe_history(&self, key: &str) -> String {
        let recent = self.ddl_statements.iter().rev();
        let recent = recent
            .filter(|sent| sent.may_have_changed(key))
            .take(MAX_REPORTED_STATEMENTS);
        let mut lines: Vec<String> = recent.map(|sent| format!("\n    {sent}")).collect();
        lines.reverse();
        match lines.is_empty() {
            true => "\n  no statement affected this object".to_owned(),
            false => format!("\n  recent statements on this object:{}", lines.concat()),
        }
    }
}
