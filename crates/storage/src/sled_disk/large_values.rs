//! Appends large values to a sled tree so that sled writes most of them only once.
//!
//! sled writes a leaf again when it splits at 17 keys, and after every 10 changes. Plain inserts therefore write each
//! value about three times. Here all keys are inserted with empty values first, in ascending order. That makes the splits
//! cheap, and leaves 9 keys in every leaf but the last, which take their values without another rewrite.

use sled::transaction::{ConflictableTransactionResult, TransactionError};
use sled::{IVec, Transactional, Tree};

use super::frame::VALUE_BYTES_MAX;

/// A transaction blocks all readers. But each one rewrites the last leaf, so it should cover a complete flush.
const VALUES_PER_TRANSACTION: usize = (5 << 19) / VALUE_BYTES_MAX;

/// Inserts `values`, which are sorted by key. A crash preserves a prefix of them, and never an empty value.
pub(super) fn insert_large_values(
    tree: &Tree,
    values: Vec<([u8; 12], Vec<u8>)>,
) -> sled::Result<()> {
    let values: Vec<_> = values
        .into_iter()
        .map(|(key, value)| (key, IVec::from(value)))
        .collect();
    for values in values.chunks(VALUES_PER_TRANSACTION) {
        let empty = values.iter().map(|(key, _)| (*key, IVec::default()));
        let writes: Vec<_> = empty.chain(values.iter().cloned()).collect();
        // sled applies the writes to one view in random order, but the views of a transaction in the given order.
        let result = vec![tree; writes.len()].transaction(
            |views| -> ConflictableTransactionResult<(), sled::Error> {
                for (view, (key, value)) in views.iter().zip(&writes) {
                    view.insert(key, value)?;
                }
                Ok(())
            },
        );
        result
            .map_err(|(TransactionError::Abort(error) | TransactionError::Storage(error))| error)?;
    }
    Ok(())
}
