//! `quorate backup --list`: shows the backups and the restorable time ranges.

use std::path::Path;

use crate::replay::plan::Sources;
use crate::say::size::size;
use crate::say::table::columns;
use crate::say::time::show;
use crate::store::{Backup, Store};

/// Prints the backups and the restorable time ranges of each cluster under `folder`.
pub(super) fn print(folder: &Path) -> anyhow::Result<()> {
    for store in Store::find(folder)? {
        store.say_unread();
        println!("{}\n", store.folder.display());
        let sources = Sources::new(store.backups, store.archive)?;
        if sources.backups.is_empty() {
            println!("Found an archive but no complete backup: nothing can be restored.\n");
            continue;
        }
        let heads = ["TAKEN", "NODE", "MYSQL", "SIZE", "BACKUP"];
        let rows = sources.backups.iter().map(row);
        println!("{}", columns(heads, rows));
        for path in sources.lost()? {
            println!("{} is missing or truncated.", path.display());
        }
        println!("{}.\n", sources.range()?);
    }
    Ok(())
}

fn row(backup: &Backup) -> [String; 5] {
    let manifest = &backup.manifest;
    let name = backup.folder.file_name().unwrap_or_default();
    [
        show(manifest.ended),
        manifest.node.to_string(),
        manifest.server_version.clone(),
        size(manifest.bytes()),
        name.to_string_lossy().into_owned(),
    ]
}
