//! The report of what a prune deleted, or would delete.

use std::fmt;
use std::path::{Path, PathBuf};

use quorate_client::output::size::format_size;
use serde::Serialize;

use super::PrunePlan;
use crate::store::summary::BackupSummary;

/// The result of applying a retention policy to one cluster's backup directory.
#[derive(Debug, Serialize)]
pub(in crate::backup) struct PruneReport {
    path: PathBuf,
    dry_run: bool,
    expired_backups: Vec<BackupSummary>,
    /// Oldest first.
    expired_archive_files: Vec<ExpiredFile>,
    exempt_backups: Vec<RetentionExemptBackup>,
    /// The total size of the expired backups and archive files.
    size_bytes: u64,
}

#[derive(Debug, Serialize)]
struct ExpiredFile {
    path: PathBuf,
    size_bytes: u64,
}

/// A backup that is never deleted, whatever the retention policy.
#[derive(Debug, Serialize)]
pub(super) struct RetentionExemptBackup {
    pub(super) path: PathBuf,
    pub(super) reason: String,
}

impl PruneReport {
    pub(super) fn new(dir: &Path, plan: PrunePlan, dry_run: bool) -> Self {
        let backups: Vec<_> = plan.backups.iter().map(BackupSummary::from).collect();
        let size_bytes = plan.size_bytes();
        let files = plan.files.into_iter();
        Self {
            path: dir.to_owned(),
            dry_run,
            expired_backups: backups,
            expired_archive_files: files
                .map(|(path, size_bytes)| ExpiredFile { path, size_bytes })
                .collect(),
            exempt_backups: plan.exemptions,
            size_bytes,
        }
    }
}

/// Writes one line per backup and one for all archive files, or nothing if the report is empty.
impl fmt::Display for PruneReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = match self.dry_run {
            true => "would delete",
            false => "deleted",
        };
        for backup in &self.expired_backups {
            let size = format_size(backup.size_bytes);
            writeln!(f, "{verb} {} ({size})", backup.path.display())?;
        }
        let files = &self.expired_archive_files;
        if let Some(last) = files.last() {
            let size = format_size(files.iter().map(|file| file.size_bytes).sum());
            let (count, last) = (files.len(), last.path.display());
            let noun = if count == 1 { "file" } else { "files" };
            writeln!(f, "{verb} {count} archive {noun}, up to {last} ({size})")?;
        }
        for backup in &self.exempt_backups {
            writeln!(f, "keeping {}: {}", backup.path.display(), backup.reason)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::store::StoredBackup;
    use crate::store::manifest::tests::manifest;

    #[test]
    fn json_fields_and_text_are_stable() {
        let backup = StoredBackup {
            dir: "c/backup-1".into(),
            manifest: manifest(&[("ibdata1", &[0; 2048])]),
        };
        let mut plan = PrunePlan {
            backups: vec![backup.clone()],
            files: vec![("c/archive/binlog.000001".into(), 1024)],
            exemptions: Vec::new(),
        };
        plan.exempt(Path::new("c/backup-old"), "renamed");
        let report = PruneReport::new(Path::new("c"), plan, true);
        let expected = json!({
            "path": "c",
            "dry_run": true,
            "expired_backups": [BackupSummary::from(&backup)],
            "expired_archive_files": [{"path": "c/archive/binlog.000001", "size_bytes": 1024}],
            "exempt_backups": [{"path": "c/backup-old", "reason": "renamed"}],
            "size_bytes": 3072,
        });
        assert_eq!(json!(report), expected);
        let expected = "\
would delete c/backup-1 (2 KiB)
would delete 1 archive file, up to c/archive/binlog.000001 (1 KiB)
keeping c/backup-old: renamed
";
        assert_eq!(report.to_string(), expected);
    }
}
