//! Builders of GTIDs and archive files for tests.

use std::path::Path;

use quorate_binlog::build::{EventBuilder, InMemoryBinlogFileBuilder};
use quorate_client::files::access::create_private_dir;
use quorate_types::{Gtid, GtidSet};

use crate::store::archive::ArchiveCatalog;

const SOURCE_UUID: &str = "30b06607-e52b-11f1-b1db-02fc00000001";

pub(crate) fn gtid(sequence: u64) -> Gtid {
    format!("{SOURCE_UUID}:{sequence}").parse().unwrap()
}

pub(crate) fn set(sequences: &str) -> GtidSet {
    format!("{SOURCE_UUID}:{sequences}").parse().unwrap()
}

/// Builds a binlog file in which transaction N commits at second N. Also returns the end offsets of
/// the header and of each transaction.
pub(crate) fn binlog_file(
    before: &GtidSet,
    sequences: impl IntoIterator<Item = u64>,
) -> (Vec<u8>, Vec<usize>) {
    let mut events = EventBuilder::new(1);
    let mut file = InMemoryBinlogFileBuilder::new(events, before);
    let mut ends = vec![file.bytes().len()];
    for (clock, sequence) in sequences.into_iter().enumerate() {
        events.commit_us = sequence * 1_000_000;
        file.extend(&events.insert(gtid(sequence), clock as i64 + 1, sequence, b"row"));
        ends.push(file.bytes().len());
    }
    (file.into_bytes(), ends)
}

/// Records `gtids` as skipped in the archive's catalog, as the archiver does when it resumes after
/// a backup.
pub(crate) fn record_gap(dir: &Path, gtids: &GtidSet) {
    create_private_dir(dir).unwrap();
    let mut catalog = ArchiveCatalog::read(dir).unwrap();
    catalog.skip(gtids).unwrap();
    catalog.save(dir).unwrap();
}
