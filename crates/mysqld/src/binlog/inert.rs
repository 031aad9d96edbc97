//! Finds inert transactions in the binlog (protocol 4.7).
//!
//! Statements such as `FLUSH` and `ANALYZE` change no rows, but get a GTID even on a read-only
//! replica. The node recognizes them by their binlog events, so that they do not make the server
//! errant.

use quorate_binlog::{Class, Form, Found};
use quorate_types::{Gtid, GtidSet};

use crate::binlog::judged::noted;
use crate::binlog::repair::{RepairError, at};
use crate::binlog::scan::{Pace, Scan};
use crate::host::{BinlogFiles, Host};

/// Returns the GTIDs in `wanted` that the binlog shows to be inert transactions (`FLUSH`,
/// `ANALYZE`, `OPTIMIZE`, `REPAIR`). mysqld may be running: every executed transaction is already
/// in its files, and a partly written one at the end is skipped.
///
/// Relies only on the server's own transactions, which are logged regardless of
/// `log_replica_updates`. A transaction whose file was purged is still recognized if the scan
/// summary lists it.
pub async fn inert_groups<H: Host>(host: &H, wanted: GtidSet) -> Result<GtidSet, RepairError> {
    host.with_binlogs(move |binlogs| find(binlogs, wanted))
        .await
}

/// Returns the GTID and checksum of each transaction that originated on this server and is neither
/// a row change nor atomic DDL. These include XA, `FLUSH` and similar statements, which even a
/// read-only replica can log.
///
/// # Errors
/// If a file cannot be read.
pub async fn local_statements<H: Host>(host: &H) -> Result<Vec<(Gtid, u32)>, RepairError> {
    host.with_binlogs(|binlogs| {
        let mut found = Vec::new();
        for file in binlogs.list().map_err(at("list", "the binlog files"))? {
            let mut scan = Scan::open(binlogs, &file, Pace::Full)?;
            while let Some(next) = scan.next_found()? {
                if let Found::Transaction(one) = next
                    && one.is_original
                    && !matches!(
                        one.class,
                        Class::Rollbackable(Form::Rows | Form::Payload | Form::Ddl)
                    )
                {
                    found.push((one.gtid, one.checksum));
                }
            }
        }
        Ok(found)
    })
    .await
}

fn find<B: BinlogFiles>(binlogs: &B, wanted: GtidSet) -> Result<GtidSet, RepairError> {
    let files = binlogs.list().map_err(at("list", "the binlog files"))?;
    let judged = noted(binlogs, &files)?.unwrap_or_default();
    let mut inert = wanted.intersection(&judged.inert);
    let mut left = wanted.difference(&inert);
    // Search the newest files first, because the wanted transactions are usually recent.
    for file in files.iter().rev() {
        if left.is_empty() {
            break;
        }
        let mut scan = Scan::open(binlogs, file, Pace::Full)?;
        while let Some(found) = scan.next_found()? {
            match found {
                // All remaining GTIDs are in older files.
                Found::PreviousGtids(before) if before.contains_set(&left) => break,
                Found::Transaction(transaction) if left.contains(transaction.gtid) => {
                    left = left.difference(&GtidSet::from_iter([transaction.gtid]));
                    if transaction.class == Class::Inert {
                        inert.insert(transaction.gtid);
                    }
                }
                Found::PreviousGtids(_) | Found::Transaction(_) | Found::Damage { .. } => {}
            }
        }
    }
    Ok(inert)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::{self, Cursor};
    use std::ops::Range;

    use super::*;
    use crate::binlog::repair::tests::gtid;
    use quorate_binlog::build::{EventBuilder, FileBuilder};

    struct Files(BTreeMap<String, Vec<u8>>);

    impl BinlogFiles for Files {
        type File = Cursor<Vec<u8>>;

        fn list(&self) -> io::Result<Vec<String>> {
            Ok(self.0.keys().cloned().collect())
        }

        fn open(&self, file: &str) -> io::Result<Self::File> {
            Ok(Cursor::new(self.0[file].clone()))
        }

        fn length(&self, file: &str) -> io::Result<u64> {
            Ok(self.0[file].len() as u64)
        }

        fn keep_aside(&self, _: &str, _: &str, _: Range<u64>) -> io::Result<()> {
            unreachable!("the search must not modify the binlog")
        }

        fn make_empty(&self, _: &str) -> io::Result<()> {
            unreachable!("the search must not modify the binlog")
        }

        fn keep_only(&self, _: &str) -> io::Result<()> {
            unreachable!("the search must not modify the binlog")
        }
    }

    fn set(sequences: &str) -> GtidSet {
        format!("30b06607-e52b-11f1-b1db-02fc00000001:{sequences}")
            .parse()
            .unwrap()
    }

    #[test]
    fn only_inert_groups_are_found_in_whatever_file_they_are() {
        let events = EventBuilder::new(1);
        let statement = |sequence, text| {
            vec![
                events.gtid(gtid(sequence), 0, 1),
                events.query("app", text, None),
            ]
        };
        let mut first = FileBuilder::new(events, &GtidSet::new());
        first.extend(&statement(1, "FLUSH TABLES"));
        first.extend(&statement(2, "CREATE TABLE t (a INT)"));
        let mut second = FileBuilder::new(events, &set("1-2"));
        second.extend(&statement(3, "ANALYZE TABLE t"));
        let end = second.bytes().len();
        second.extend(&statement(4, "FLUSH PRIVILEGES"));
        let mut second = second.into_bytes();
        // Simulate a server that is still writing its last transaction.
        second.truncate(end + 20);
        let files = [("1", first.into_bytes()), ("2", second)];
        let files = Files(files.map(|(name, bytes)| (name.to_owned(), bytes)).into());

        assert_eq!(find(&files, set("1-5")).unwrap(), set("1:3"));
        assert_eq!(find(&files, set("2")).unwrap(), GtidSet::new());
        assert_eq!(find(&files, set("3")).unwrap(), set("3"));
    }
}
