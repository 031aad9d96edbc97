//! Keeps the previous data directory of a server that is cloned because its data differs.

use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::write_in_background;
use quorate_mysqld::{RetainDatadirError, RetainedDatadir};
use quorate_types::error_chain;
use tokio::sync::oneshot;

use crate::core::context::NodeContext;

const EXPIRY_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Makes the next clone keep the current data directory.
pub(super) async fn request(context: &NodeContext) -> Result<(), RetainDatadirError> {
    let retained = RetainedDatadir::for_datadir(&context.config.mysql_dir());
    let (now_ms, (done, is_done)) = (context.clock.wall_ms(), oneshot::channel());
    write_in_background(move || drop(done.send(retained.request(now_ms))));
    is_done.await.map_err(std::io::Error::other)?
}

/// Returns the status message for a node that cannot keep its current data during a clone.
pub(super) fn describe(error: &RetainDatadirError) -> String {
    match error {
        RetainDatadirError::NoSpace { .. } => {
            format!("the repair is waiting for free disk space: {error}")
        }
        RetainDatadirError::Io(_) => format!("the repair cannot start: {}", error_chain(error)),
    }
}

/// Deletes the retained data directory when it expires, or when the disk fills up.
pub(super) async fn expire(context: Arc<NodeContext>) {
    let retained = RetainedDatadir::for_datadir(&context.config.mysql_dir());
    loop {
        tokio::time::sleep(EXPIRY_POLL_INTERVAL).await;
        let (retained, now_ms) = (retained.clone(), context.clock.wall_ms());
        let age_max = Duration::from_secs(86_400) * context.config.verify.keep_data_days;
        let (done, is_done) = oneshot::channel();
        write_in_background(move || {
            drop(done.send((retained.remove_if_due(now_ms, age_max), retained)))
        });
        match is_done.await {
            Ok((Ok(Some(reason)), retained)) => {
                tracing::info!(
                    path = %retained.path().display(),
                    ?reason,
                    "deleted the retained data directory"
                );
            }
            Ok((Err(error), _)) => {
                tracing::warn!(%error, "failed to delete the retained data directory");
            }
            Ok((Ok(None), _)) | Err(_) => {}
        }
    }
}
