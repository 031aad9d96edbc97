//! Reports a completed or verified backup to the cluster, for its status and metrics.

use std::time::Duration;

use quorate_wire::v1::NoteBackupRequest;
use quorate_wire::v1::backup_client::BackupClient;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::address::Address;
use crate::cluster::admin;

const ANSWER_WAIT: Duration = Duration::from_secs(5);
/// How long to keep retrying the report, since the node may be restarting.
const TRY_MAX: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_secs(1);

/// Reports `backup` to the node at `at`, which informs the other nodes. A failure only prints a
/// warning, because the backup is valid without the report.
pub(super) async fn note(at: &Address, backup: NoteBackupRequest) {
    let begun = Instant::now();
    loop {
        let tell = async {
            let mut client = BackupClient::new(admin::channel(at).await?);
            admin::answer(at, client.note_backup(backup).await).await
        };
        let why = match timeout(ANSWER_WAIT, tell).await {
            Ok(Ok(_)) => return,
            Ok(Err(error)) => format!("{error:#}"),
            Err(_) => format!("timed out waiting for {}", at.addr),
        };
        if begun.elapsed() >= TRY_MAX {
            eprintln!(
                "warning: the backup age in the cluster's status and metrics will not reflect this \
                 backup, because it could not be reported: {why}"
            );
            return;
        }
        sleep(PAUSE).await;
    }
}
