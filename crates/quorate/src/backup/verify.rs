//! `quorate backup --verify`: runs a trial restore of the newest backup and reports success to the
//! cluster.

use std::path::Path;

use quorate_types::ClusterId;
use quorate_wire::v1::NoteBackupRequest;

use super::BackupArgs;
use super::notify::report_backup;
use crate::output::time::{format_time, now, to_unix_ms};
use crate::replay::trial::verify_newest_backup;
use crate::store::{BackupStore, cluster_dir};

pub(super) async fn run(args: &BackupArgs, dir: &Path) -> anyhow::Result<()> {
    let snapshot = match args.nodes.addr.is_empty() {
        true => None,
        // Verify the backup even if the cluster is down, which is when it matters most.
        false => match args.nodes.fetch_status().await {
            Ok(snapshot) => Some(snapshot),
            Err(error) => {
                eprintln!("quorate: {error:#}");
                None
            }
        },
    };
    let matching_dir = snapshot
        .as_ref()
        .map(|snapshot| cluster_dir(dir, &snapshot.status.cluster));
    let matching_dir = matching_dir.filter(|matching_dir| matching_dir.is_dir());
    let find = || match &matching_dir {
        Some(matching_dir) => BackupStore::open(matching_dir),
        None => BackupStore::find_one(dir),
    };
    let (store, _read_lock) = BackupStore::open_locked(find, None)?;
    let manifest = verify_newest_backup(store, args.mysqld.clone()).await?;
    println!(
        "The backup taken at {} is intact.",
        format_time(manifest.ended)
    );
    let cluster: ClusterId = manifest.cluster.parse()?;
    if let Some(snapshot) = snapshot.filter(|snapshot| snapshot.status.cluster == manifest.cluster)
    {
        let report = NoteBackupRequest {
            cluster_id: cluster.0,
            ended_ms: to_unix_ms(manifest.ended),
            proved_ms: Some(to_unix_ms(now())),
        };
        report_backup(&snapshot.responder, report).await;
    }
    Ok(())
}
