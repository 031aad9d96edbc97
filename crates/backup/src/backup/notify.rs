//! Reports a completed or verified backup to the cluster, for its status and metrics.

use std::time::Duration;

use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::admin;
use quorate_wire::v1::NoteBackupRequest;
use quorate_wire::v1::backup_client::BackupClient;
use tokio::time::{Instant, sleep, timeout};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to keep retrying the report, since the node may be restarting.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Reports `backup` to the node at `address`, which informs the other nodes. A failure only prints a
/// warning, because the backup is valid without the report.
pub(super) async fn report_backup(address: &NodeAddressArgs, backup: NoteBackupRequest) {
    let started = Instant::now();
    loop {
        let send = async {
            let mut client = BackupClient::new(admin::open_channel(address).await?);
            admin::check_response(address, client.note_backup(backup).await).await
        };
        let reason = match timeout(RESPONSE_TIMEOUT, send).await {
            Ok(Ok(_)) => return,
            Ok(Err(error)) => format!("{error:#}"),
            Err(_) => format!("timed out waiting for {}", address.addr),
        };
        if started.elapsed() >= RETRY_TIMEOUT {
            eprintln!(
                "warning: the backup age in the cluster's status and metrics will not reflect this \
                 backup, because it could not be reported: {reason}"
            );
            return;
        }
        sleep(RETRY_DELAY).await;
    }
}
