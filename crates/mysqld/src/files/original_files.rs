//! Removes what a refused bootstrap has added to a user's data directory.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The logs that a node's mysqld starts, each with an index file and numbered files.
const LOG_NAMES: [&str; 2] = ["binlog", "relay"];
const OWN_PREFIX: &str = "quorate.";

/// The names in a data directory before the node has used it.
pub struct OriginalFiles {
    dir: PathBuf,
    /// `None` if they are unknown.
    names: Option<BTreeSet<String>>,
}

fn names_in(dir: &Path) -> Option<BTreeSet<String>> {
    let names = dir.read_dir().ok()?.map(|entry| {
        let name = entry.ok()?.file_name();
        Some(name.to_string_lossy().into_owned())
    });
    names.collect()
}

impl OriginalFiles {
    #[must_use]
    pub fn list(dir: &Path) -> Self {
        let (dir, names) = (dir.to_owned(), names_in(dir));
        Self { dir, names }
    }

    /// Deletes the node's new files. A new file in a log that the user's server has written too must stay, because the
    /// index lists it. No mysqld that the node has started may be running.
    pub fn remove_additions(self) {
        let Some((original, current)) = self.names.zip(names_in(&self.dir)) else {
            return;
        };
        for name in current.difference(&original) {
            let log = name.split_once('.').map(|(log, _)| log);
            let is_new_log = log.is_some_and(|log| {
                LOG_NAMES.contains(&log) && !original.contains(&format!("{log}.index"))
            });
            if (is_new_log || name.starts_with(OWN_PREFIX))
                && let Err(error) = std::fs::remove_file(self.dir.join(name))
            {
                tracing::warn!(name, %error, "failed to remove a file from the refused data directory");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_the_nodes_own_new_files() {
        let dir = tempfile::tempdir().unwrap();
        let create = |names: &[&str]| {
            for name in names {
                std::fs::write(dir.path().join(name), "").unwrap();
            }
        };
        create(&["binlog.index", "quorate.notes"]);
        let original = OriginalFiles::list(dir.path());
        create(&["binlog.000002", "relay.index", "quorate.lock", "undo_003"]);
        original.remove_additions();
        let kept = ["binlog.000002", "binlog.index", "quorate.notes", "undo_003"];
        assert!(names_in(dir.path()).unwrap().iter().eq(kept));
    }
}
