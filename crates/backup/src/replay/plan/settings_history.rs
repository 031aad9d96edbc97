//! Reads the history of the cluster's settings that a restore needs to replay the archive.

use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_binlog::read_annotations;
use quorate_mysqld::SettingsHistory;

use super::ArchiveFileRange;
use crate::store::archive::{OPEN_SUFFIX, current_path, parse_file_number};

/// Merges the settings history from the backup, from the archive files to apply, and from the file
/// after them, which may be the only record of a primary's last change.
pub(super) fn read_settings_history(
    backup: &SettingsHistory,
    archive: &Path,
    files: &[ArchiveFileRange],
) -> anyhow::Result<SettingsHistory> {
    let mut history = backup.clone();
    let mut merge_from = |path: &Path| {
        let file_notes = std::fs::File::open(path).and_then(read_annotations);
        for text in file_notes.with_context(|| {
            format!(
                "failed to read the settings history from {}",
                path.display()
            )
        })? {
            // Ignore notes of another kind or from a newer version.
            if let Ok(recorded) = serde_json::from_slice(&text) {
                history = SettingsHistory::merge([std::mem::take(&mut history), recorded]);
            }
        }
        anyhow::Ok(())
    };
    for file in files {
        merge_from(&current_path(&file.path))?;
    }
    let last = files.last().map(|file| current_path(&file.path));
    if let Some(next) = last.and_then(|last| file_after(archive, &last)) {
        // Ignore errors, because the archiver may be renaming this file right now.
        let _ = merge_from(&next);
    }
    Ok(history)
}

/// Returns the closed or open archive file that follows `last`.
fn file_after(archive: &Path, last: &Path) -> Option<PathBuf> {
    let number = |path: &Path| {
        let name = path.file_name()?.to_str()?;
        parse_file_number(name.strip_suffix(OPEN_SUFFIX).unwrap_or(name))
    };
    let last = number(last)?;
    let files = archive.read_dir().ok()?.flatten().map(|entry| entry.path());
    files
        .filter_map(|path| Some((number(&path).filter(|number| *number > last)?, path)))
        .min()
        .map(|(_, path)| path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_next_file_beyond_number_99999() {
        let dir = tempfile::tempdir().unwrap();
        let names = ["binlog.099999", "binlog.100000", "binlog.100001.open"];
        for name in names.iter().chain(&["binlog.index"]) {
            std::fs::write(dir.path().join(name), "").unwrap();
        }
        let next = names.map(|name| file_after(dir.path(), &dir.path().join(name)));
        let expected = [Some(names[1]), Some(names[2]), None];
        assert_eq!(next, expected.map(|name| Some(dir.path().join(name?))));
    }
}
