//! `quorate backup --verify`: runs a trial restore of the newest backup and reports success to the
//! cluster.

use std::path::Path;

use quorate_types::ClusterId;
use quorate_wire::v1::NoteBackupRequest;

use super::BackupArgs;
use super::note::note;
use crate::replay::trial::prove;
use crate::say::time::{now, show, to_ms};
use crate::store::{Store, cluster_folder};

pub(super) async fn run(args: &BackupArgs, folder: &Path) -> anyhow::Result<()> {
    let seen = match args.nodes.addr.is_empty() {
        true => None,
        // Verify the backup even if the cluster is down, which is when it matters most.
        false => match args.nodes.look().await {
            Ok(seen) => Some(seen),
            Err(error) => {
                eprintln!("quorate: {error:#}");
                None
            }
        },
    };
    let own = seen
        .as_ref()
        .map(|seen| cluster_folder(folder, &seen.status.cluster));
    let own = own.filter(|own| own.is_dir());
    let find = || match &own {
        Some(own) => Store::open(own),
        None => Store::find_one(folder),
    };
    let (store, _reading) = Store::to_read(find, None)?;
    let manifest = prove(store, args.mysqld.clone()).await?;
    println!("The backup taken at {} is intact.", show(manifest.ended));
    let cluster: ClusterId = manifest.cluster.parse()?;
    if let Some(seen) = seen.filter(|seen| seen.status.cluster == manifest.cluster) {
        let proved = NoteBackupRequest {
            cluster_id: cluster.0,
            ended_ms: to_ms(manifest.ended),
            proved_ms: Some(to_ms(now())),
        };
        note(&seen.by, proved).await;
    }
    Ok(())
}
