//! `quorate backup --list`: shows the backups and the restorable time ranges.

use std::path::Path;

use crate::output::size::format_size;
use crate::output::table::format_table;
use crate::output::time::format_time;
use crate::replay::plan::RestoreSources;
use crate::store::{BackupStore, StoredBackup};

/// Prints the backups and the restorable time ranges of each cluster under `dir`.
pub(super) fn print(dir: &Path) -> anyhow::Result<()> {
    for store in BackupStore::find_all(dir)? {
        store.warn_unreadable();
        println!("{}\n", store.dir.display());
        let sources = RestoreSources::new(store.backups, store.archive)?;
        if sources.backups.is_empty() {
            println!("Found an archive but no complete backup: nothing can be restored.\n");
            continue;
        }
        let headers = ["TAKEN", "NODE", "MYSQL", "SIZE", "BACKUP"];
        let rows = sources.backups.iter().map(backup_row);
        println!("{}", format_table(headers, rows));
        for path in sources.missing_files()? {
            println!("{} is missing or truncated.", path.display());
        }
        println!("{}.\n", sources.describe_ranges()?);
    }
    Ok(())
}

fn backup_row(backup: &StoredBackup) -> [String; 5] {
    let manifest = &backup.manifest;
    let name = backup.dir.file_name().unwrap_or_default();
    [
        format_time(manifest.ended),
        manifest.node.to_string(),
        manifest.server_version.clone(),
        format_size(manifest.total_bytes()),
        name.to_string_lossy().into_owned(),
    ]
}
