//! Appends large values to a sled tree so that sled writes most of them only once.
//!
//! sled writes a leaf again when it splits at 17 keys, and after every 10 changes. Plain inserts therefore write each
//! value about three times. Here all keys are inserted with placeholders first, in ascending order. That makes the splits
//! cheap, and leaves 9 keys in every leaf but the last, which take their values without another rewrite.

use sled::transaction::TransactionError;
use sled::{IVec, Transactional, Tree};

use super::data_file::DataFile;
use super::frame::VALUE_BYTES_MAX;

/// No stored value begins like this, not even a truncated one.
pub(super) const PLACEHOLDER: &[u8] = b"placeholder";
/// A transaction blocks all readers. But each one rewrites the last leaf, so it should cover a complete flush.
const VALUES_PER_TRANSACTION: usize = (5 << 19) / VALUE_BYTES_MAX;

/// Inserts `values`, which are sorted by key. A crash preserves a prefix of them, and never a placeholder.
pub(super) fn insert_large_values(
    tree: &Tree,
    values: Vec<([u8; 12], Vec<u8>)>,
    file: &mut DataFile,
) -> sled::Result<()> {
    let values: Vec<_> = values
        .into_iter()
        .map(|(key, value)| (key, IVec::from(value)))
        .collect();
    for values in values.chunks(VALUES_PER_TRANSACTION) {
        let placeholders = values
            .iter()
            .map(|(key, _)| (*key, Some(IVec::from(PLACEHOLDER))));
        let filled = values
            .iter()
            .map(|(key, value)| (*key, Some(value.clone())));
        let writes: Vec<_> = placeholders.chain(filled).collect();
        file.run_batch(|| apply_in_order(tree, &writes))?;
    }
    Ok(())
}

/// Removes the placeholders of an insert that failed with a read error, after which sled keeps a part of the transaction.
pub(super) fn remove_placeholders(tree: &Tree) -> sled::Result<()> {
    while let Some((key, value)) = tree.last()?
        && value == PLACEHOLDER
    {
        tree.remove(key)?;
    }
    Ok(())
}

/// Inserts or removes keys in one transaction, in the given order.
pub(super) fn apply_in_order(
    tree: &Tree,
    writes: &[(impl AsRef<[u8]>, Option<IVec>)],
) -> sled::Result<()> {
    if writes.is_empty() {
        return Ok(());
    }
    // sled applies the writes to one view in random order, but the views of a transaction one after another.
    let result = vec![tree; writes.len()].transaction(|views| {
        for (view, (key, value)) in views.iter().zip(writes) {
            match value {
                Some(value) => view.insert(key.as_ref(), value)?,
                None => view.remove(key.as_ref())?,
            };
        }
        Ok(())
    });
    result.map_err(|(TransactionError::Abort(error) | TransactionError::Storage(error))| error)
}
