//! Retention of the discarded transactions that repairs save for the operator.

use quorate_types::DiscardedTransactions;

use crate::host::{BinlogFiles, Host};

/// Deletes the sets of discarded transactions that were saved before `since_ms` (Unix
/// milliseconds), and returns the remaining ones, oldest first.
///
/// # Errors
/// If the directory cannot be read or a set cannot be deleted. The next call retries the deletion.
pub async fn prune_discarded<H: Host>(
    host: &H,
    since_ms: u64,
) -> std::io::Result<Vec<DiscardedTransactions>> {
    host.with_binlogs(move |binlogs| {
        let mut saved = binlogs.list_discarded()?;
        for cut in saved.extract_if(.., |cut| cut.at_ms < since_ms) {
            binlogs.remove_discarded(&cut.name)?;
            tracing::info!(
                cut = cut.name,
                "deleted expired copy of discarded transactions"
            );
        }
        saved.sort();
        Ok(saved)
    })
    .await
}
