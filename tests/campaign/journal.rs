//! A log of the random statements, with their times and outcomes, for diagnosing a violation.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use tokio::time::Instant;

use crate::load::Fate;
use crate::memory::Sent;

/// Maximum number of statements per object that a violation report lists.
const LAST: usize = 12;

/// Writes every statement to `statements.log`, next to the nodes' directories. Statements that may
/// change object definitions are also kept in memory.
pub(crate) struct Journal {
    pub(crate) began: Instant,
    file: File,
    defining: Vec<Sent>,
    pub(crate) acknowledged: u64,
    pub(crate) refused: u64,
    pub(crate) unknown: u64,
}

impl Journal {
    /// Creates `statements.log` in `dir`.
    ///
    /// # Panics
    /// Panics if the file cannot be created.
    pub(crate) fn new(folder: &Path) -> Self {
        let file = File::create(folder.join("statements.log"));
        Self {
            began: Instant::now(),
            file: file.expect("failed to create statements.log"),
            defining: Vec::new(),
            acknowledged: 0,
            refused: 0,
            unknown: 0,
        }
    }

    pub(crate) fn note(&mut self, sent: Sent) {
        let count = match sent.fate {
            Fate::Acknowledged => &mut self.acknowledged,
            Fate::Refused => &mut self.refused,
            Fate::Unknown => &mut self.unknown,
        };
        *count += 1;
        writeln!(self.file, "{sent}").expect("failed to write to statements.log");
        if !sent.touches.is_empty() {
            self.defining.push(sent);
        }
    }

    /// Formats the most recent statements that may have changed the object with this snapshot key.
    pub(crate) fn about(&self, key: &str) -> String {
        let last = self.defining.iter().rev();
        let last = last.filter(|sent| sent.may_have_changed(key)).take(LAST);
        let mut lines: Vec<String> = last.map(|sent| format!("\n    {sent}")).collect();
        lines.reverse();
        match lines.is_empty() {
            true => "\n  no statement affected this object".to_owned(),
            false => format!("\n  recent statements on this object:{}", lines.concat()),
        }
    }
}
