//! The report of `quorate binlog inspect`: the contents of a binlog, and the changes that a repair
//! would make.

use std::fmt;

use quorate_binlog::{
    BinlogScanItem, BinlogTailRepairPlan, BinlogTailToTruncate, ChecksumAlgorithm,
};
use quorate_types::GtidSet;

use crate::binlog::error::RepairError;
use crate::binlog::repair::{AcceptedIndex, BinlogRepairAnalysis, analyze_binlog};
use crate::binlog::scan::{BinlogFileScan, BinlogScanCpuLimit, list_files};
use crate::host::BinlogFiles;

/// A summary of one binlog file, as shown by `quorate binlog inspect`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BinlogFileReport {
    pub name: String,
    pub bytes: u64,
    /// The version of the mysqld that wrote the file. Empty if the file header is damaged.
    pub server_version: String,
    pub checksums: bool,
    pub transactions: u64,
    pub gtids: GtidSet,
    /// The byte offset and a description of each damaged or truncated part of the file.
    pub damage: Vec<(u64, String)>,
}

/// A report on all files of a binlog, and on the changes that a repair would make before the server
/// starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BinlogInspectionReport {
    pub files: Vec<BinlogFileReport>,
    pub plan: BinlogTailRepairPlan,
    /// Unaccepted transactions that a repair would leave in place, because they change no rows.
    pub inert: GtidSet,
}

/// Scans a binlog without modifying it. If mysqld is running, a transaction that is still being
/// written is reported as truncated.
///
/// # Errors
/// If a file cannot be read, or is encrypted.
pub fn inspect<B: BinlogFiles>(
    binlogs: &B,
    index: &impl AcceptedIndex,
) -> Result<BinlogInspectionReport, RepairError> {
    let BinlogRepairAnalysis { plan, summary, .. } = analyze_binlog(binlogs, index)?;
    let names = list_files(binlogs)?;
    let files = names.into_iter().map(|name| inspect_file(binlogs, name));
    Ok(BinlogInspectionReport {
        files: files.collect::<Result<_, _>>()?,
        plan,
        inert: summary.inert,
    })
}

fn inspect_file<B: BinlogFiles>(
    binlogs: &B,
    name: String,
) -> Result<BinlogFileReport, RepairError> {
    let mut scan = BinlogFileScan::open(binlogs, &name, BinlogScanCpuLimit::Full)?;
    let mut report = BinlogFileReport {
        name,
        ..BinlogFileReport::default()
    };
    while let Some(item) = scan.next_item()? {
        match item {
            BinlogScanItem::PreviousGtids(_) => {}
            BinlogScanItem::Transaction(transaction) => {
                report.transactions += 1;
                report.gtids.insert(transaction.gtid);
            }
            BinlogScanItem::Corruption {
                offset,
                corruption: damage,
            } => report.damage.push((offset, damage.to_string())),
        }
    }
    let (version, algorithm) = scan.writer_info();
    report.server_version = version.to_owned();
    report.checksums = algorithm == ChecksumAlgorithm::Crc32;
    report.bytes = scan.offset();
    Ok(report)
}

impl fmt::Display for BinlogInspectionReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for file in &self.files {
            writeln!(f, "{file}")?;
        }
        if !self.inert.is_empty() {
            writeln!(
                f,
                "unaccepted but harmless transactions (no row changes): {}",
                self.inert
            )?;
        }
        match &self.plan {
            BinlogTailRepairPlan::NoTail => f.write_str("a repair would change nothing"),
            BinlogTailRepairPlan::Discard(cut) => fmt_discarded(f, cut),
            BinlogTailRepairPlan::Clone { reason } => {
                write!(
                    f,
                    "a repair is not possible, and the server would be cloned instead: {reason}"
                )
            }
        }
    }
}

fn fmt_discarded(f: &mut fmt::Formatter<'_>, cut: &BinlogTailToTruncate) -> fmt::Result {
    let BinlogTailToTruncate { file, offset, .. } = cut;
    write!(
        f,
        "a repair would discard {file} from byte {offset} onwards"
    )?;
    if !cut.later_files.is_empty() {
        write!(f, ", and all of {}", cut.later_files.join(", "))?;
    }
    if cut.transactions.is_empty() {
        f.write_str(": that part contains no complete transaction")?;
    }
    for tail in &cut.transactions {
        let transaction = &tail.transaction;
        write!(
            f,
            "\n  {} in {}, bytes {} to {}: {}",
            transaction.gtid, tail.file, transaction.start, transaction.end, transaction.class
        )?;
    }
    Ok(())
}

impl fmt::Display for BinlogFileReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            name,
            bytes,
            transactions,
            ..
        } = self;
        let (server, checksums) = match self.server_version.as_str() {
            "" => ("unknown version", "unknown format"),
            version if self.checksums => (version, "CRC32"),
            version => (version, "no checksums"),
        };
        write!(
            f,
            "{name}: {bytes} bytes read, {server}, {checksums}, {transactions} transactions"
        )?;
        if !self.gtids.is_empty() {
            write!(f, ": {}", self.gtids)?;
        }
        for (offset, damage) in &self.damage {
            write!(f, "\n  at byte {offset}: {damage}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_binlog::build::{EventBuilder, InMemoryBinlogFileBuilder};

    use super::*;
    use crate::binlog::files::LocalBinlogs;
    use crate::binlog::repair::tests::{AcceptedUpTo, gtid};

    #[test]
    fn report_shows_files_and_discarded_transactions() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, bytes: &[u8]| {
            std::fs::write(dir.path().join(name), bytes).unwrap();
        };
        let events = EventBuilder::new(1);
        let row = [0, 1, 0, 0, 0, 1, b'x'];
        let mut first = InMemoryBinlogFileBuilder::new(events, &GtidSet::new());
        first.extend(&events.insert(gtid(1), 1, 1, &row));
        let cut_at = first.extend(&events.insert(gtid(2), 2, 2, &row));
        let mut second = InMemoryBinlogFileBuilder::new(events, &GtidSet::new());
        let torn_at = second.extend(&events.insert(gtid(3), 1, 3, &row));
        let second = second.into_bytes();
        write("a.index", b"./a.000001\n./a.000002\n");
        write("a.000001", first.bytes());
        write("a.000002", &second[..second.len() - 1]);

        let binlogs = LocalBinlogs::find(dir.path()).unwrap();
        let before = std::fs::read(dir.path().join("a.000001")).unwrap();
        let text = inspect(&binlogs, &AcceptedUpTo(1)).unwrap().to_string();
        for expected in [
            "a.000001: ",
            "9.7.4, CRC32, 2 transactions: 30b06607-e52b-11f1-b1db-02fc00000001:1-2",
            &format!("at byte {torn_at}: binlog file ends in the middle"),
            &format!("would discard a.000001 from byte {cut_at} onwards, and all of a.000002"),
            &format!("{} in a.000001, bytes {cut_at} to", gtid(2)),
        ] {
            assert!(text.contains(expected), "`{expected}` in:\n{text}");
        }
        let after = std::fs::read(dir.path().join("a.000001")).unwrap();
        assert_eq!(after, before);
        let text = inspect(&binlogs, &AcceptedUpTo(3)).unwrap().to_string();
        let expected = format!(
            "would discard a.000002 from byte {torn_at} onwards: that part \
             contains no complete"
        );
        assert!(text.contains(&expected), "{text}");
    }
}
