//! Rewrites for transactions that MySQL's applier cannot replay as they were logged.
//!
//! Whether the applier fails depends on the table's keys, which the binlog does not describe. So a transaction is
//! first sent unchanged. If the applier stops, its error selects a workaround, and the owner of the server restarts
//! replication to receive the transaction again. No workaround changes, adds or drops a row change: a server whose
//! data really differs still stops.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_binlog::{
    EventError, decompress_transaction, reorder_deletes, split_few_row_events, split_row_events,
};
use quorate_types::{Gtid, GtidSet};

/// Maximum number of transactions, and of tables, for which workarounds are remembered. A forgotten
/// entry costs one more applier error.
const ENTRIES_MAX: usize = 1000;
/// The most events that are added to a transaction that has not failed, after the first failure on a table.
const PRECAUTIONARY_EVENTS: usize = 20;
/// The factor by which each further failure raises that limit.
const PRECAUTION_GROWTH: usize = 4;
const ER_KEY_NOT_FOUND: u16 = 1032;
/// Errors that applying the right rows in the wrong order can cause: a missing row, a duplicate key (also through a
/// cascade), and a foreign key violation.
const ORDER_ERRORS: [u16; 6] = [ER_KEY_NOT_FOUND, 1062, 1451, 1452, 1761, 1762];

/// A rewrite that was enabled after an applier error. Tables are named `SCHEMA.TABLE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RowEventWorkaround {
    /// In a multi-table `DELETE`, this table's rows go first, before a cascade can remove them.
    DeleteFirst { table: String },
    /// Updates and deletes of this table are sent as one event per row, which preserves their order.
    SingleRowEvents { table: String },
}

impl std::fmt::Display for RowEventWorkaround {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::DeleteFirst { table } => write!(f, "delete the rows of {table} first"),
            Self::SingleRowEvents { table } => write!(
                f,
                "apply changes to {table} row by row (a primary key avoids this)"
            ),
        }
    }
}

/// The transaction rewrites that are enabled for one mysqld because its applier failed. Clones
/// share their state.
#[derive(Clone, Debug, Default)]
pub struct ApplierWorkarounds(Arc<Mutex<EnabledRowEventRewrites>>);

#[derive(Debug, Default)]
struct EnabledRowEventRewrites {
    failed_transactions: BTreeMap<Gtid, TableEventRewrites>,
    /// Tables whose transactions are split in advance, up to this number of added events. Without a selective index, every
    /// event costs a scan, so the limit grows only while larger transactions stop the applier.
    order_sensitive_tables: BTreeMap<String, usize>,
}

#[derive(Clone, Debug, Default)]
struct TableEventRewrites {
    delete_first: Vec<String>,
    split: BTreeSet<String>,
    split_if_small: BTreeMap<String, usize>,
}

impl ApplierWorkarounds {
    /// Enables the next workaround for an applier error, given its number and the worker's message. Returns `None` if
    /// no untried workaround applies.
    #[must_use]
    pub fn enable_next(&self, code: u16, message: &str) -> Option<RowEventWorkaround> {
        let enabled = &mut *self.0.lock();
        let (gtid, workaround) = enabled.next(code, message)?;
        if enabled.failed_transactions.len() >= ENTRIES_MAX
            || enabled.order_sensitive_tables.len() >= ENTRIES_MAX
        {
            *enabled = EnabledRowEventRewrites::default();
        }
        let tables = enabled.failed_transactions.entry(gtid).or_default();
        match workaround.clone() {
            RowEventWorkaround::DeleteFirst { table } => tables.delete_first.push(table),
            RowEventWorkaround::SingleRowEvents { table } => {
                tables.split.insert(table.clone());
                let limit = enabled.order_sensitive_tables.entry(table).or_default();
                *limit = limit
                    .saturating_mul(PRECAUTION_GROWTH)
                    .max(PRECAUTIONARY_EVENTS);
            }
        }
        Some(workaround)
    }

    /// Returns whether [`Self::enable_next`] would find a workaround for this error.
    #[must_use]
    pub fn has_next(&self, code: u16, message: &str) -> bool {
        self.0.lock().next(code, message).is_some()
    }

    /// Disables all workarounds. Call this when the server's data is replaced, which means that
    /// they did not help.
    pub fn clear(&self) {
        *self.0.lock() = EnabledRowEventRewrites::default();
    }

    /// Returns whether this transaction has stopped the applier before.
    pub(super) fn has_failed(&self, gtid: Gtid) -> bool {
        self.0.lock().failed_transactions.contains_key(&gtid)
    }

    /// Returns the rewritten transaction, or `None` if it is sent as it is. `events` is a complete transaction.
    /// Only the server that failed receives split events; other consumers may be archives of the original ones.
    pub(super) fn rewrite(&self, gtid: Gtid, events: &Bytes, may_split: bool) -> Option<Bytes> {
        let tables = {
            let enabled = self.0.lock();
            let failed = enabled.failed_transactions.get(&gtid);
            let mut tables = failed.cloned().unwrap_or_default();
            match may_split {
                true => tables
                    .split_if_small
                    .clone_from(&enabled.order_sensitive_tables),
                false => tables.split.clear(),
            }
            tables
        };
        if tables.delete_first.is_empty()
            && tables.split.is_empty()
            && tables.split_if_small.is_empty()
        {
            return None;
        }
        tables.rewrite(events).unwrap_or_else(|error| {
            tracing::warn!(%gtid, %error, "failed to rewrite a transaction; sending it unchanged");
            None
        })
    }
}

impl EnabledRowEventRewrites {
    fn next(&self, code: u16, message: &str) -> Option<(Gtid, RowEventWorkaround)> {
        let gtid = parse_failed_gtid(message).filter(|_| ORDER_ERRORS.contains(&code))?;
        let (event, rest) = message.split_once(" event on table ")?;
        let table = rest.split_once("; ")?.0.to_owned();
        if event.ends_with("Write_rows") {
            return None;
        }
        let tried = self.failed_transactions.get(&gtid);
        let may_be_cascaded = event.ends_with("Delete_rows") && code == ER_KEY_NOT_FOUND;
        if may_be_cascaded && tried.is_none_or(|tried| !tried.delete_first.contains(&table)) {
            return Some((gtid, RowEventWorkaround::DeleteFirst { table }));
        }
        let is_untried = tried.is_none_or(|tried| !tried.split.contains(&table));
        is_untried.then_some((gtid, RowEventWorkaround::SingleRowEvents { table }))
    }
}

impl TableEventRewrites {
    fn rewrite(&self, events: &Bytes) -> Result<Option<Bytes>, EventError> {
        let decompressed = decompress_transaction(events)?;
        let reordered = match self.delete_first.is_empty() {
            true => None,
            false => reorder_deletes(&decompressed, &self.delete_first),
        };
        let events = reordered.as_ref().unwrap_or(&decompressed);
        let split = match self.split.is_empty() {
            true => split_few_row_events(events, |name| {
                self.split_if_small.get(str::from_utf8(name).ok()?).copied()
            })?,
            false => split_row_events(events, |name| {
                str::from_utf8(name).is_ok_and(|name| self.split.contains(name))
            })?,
        };
        Ok(split.or(reordered))
    }
}

/// Extracts the GTID from the error message of an applier worker.
#[must_use]
pub fn parse_failed_gtid(message: &str) -> Option<Gtid> {
    let (_, rest) = message.split_once("transaction '")?;
    let set: GtidSet = rest.split_once('\'')?.0.parse().ok()?;
    let (source, interval) = set.iter().next()?;
    Some(Gtid {
        source,
        sequence: interval.start,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

    fn message(sequence: u64, event: &str) -> String {
        format!(
            "Worker 1 failed executing transaction '{UUID}:{sequence}'; Could not execute {event} event on table \
             app.c; some cause"
        )
    }

    #[test]
    fn each_workaround_is_tried_once_per_transaction() {
        let workarounds = ApplierWorkarounds::default();
        let next = |code, sequence, event| workarounds.enable_next(code, &message(sequence, event));
        let table = || "app.c".to_owned();
        let split = Some(RowEventWorkaround::SingleRowEvents { table: table() });
        assert_eq!(
            next(1032, 5, "Delete_rows"),
            Some(RowEventWorkaround::DeleteFirst { table: table() })
        );
        assert_eq!(next(1032, 5, "Delete_rows"), split);
        assert_eq!(next(1032, 5, "Delete_rows"), None);
        assert_eq!(next(1062, 6, "Update_rows"), split);
        assert_eq!(next(1062, 6, "Update_rows"), None);
        assert_eq!(next(1451, 7, "Delete_rows"), split);
    }

    #[test]
    fn each_failure_raises_the_size_that_is_split_in_advance() {
        let workarounds = ApplierWorkarounds::default();
        for (sequence, expected) in [(1, 20), (2, 80), (3, 320)] {
            assert!(
                workarounds
                    .enable_next(1062, &message(sequence, "Update_rows"))
                    .is_some()
            );
            assert_eq!(
                workarounds.0.lock().order_sensitive_tables["app.c"],
                expected
            );
        }
    }

    #[test]
    fn errors_that_row_order_cannot_cause_get_no_workaround() {
        let workarounds = ApplierWorkarounds::default();
        let lock_wait_timeout = 1205;
        assert_eq!(
            workarounds.enable_next(lock_wait_timeout, &message(5, "Update_rows")),
            None
        );
        assert_eq!(
            workarounds.enable_next(1062, &message(5, "Write_rows")),
            None
        );
        assert_eq!(workarounds.enable_next(1062, "Coordinator stopped"), None);
    }

    #[test]
    fn tagged_gtid_is_extracted() {
        let gtid = parse_failed_gtid(&format!("failed executing transaction '{UUID}:batch:7' at"));
        assert_eq!(gtid, Some(format!("{UUID}:batch:7").parse().unwrap()));
    }
}
