//! The binlog of a simulated mysqld, kept in memory in MySQL's real file format.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use quorate_binlog::build::{ColumnType, EventBuilder, InMemoryBinlogFileBuilder};
use quorate_binlog::{
    BinlogFileScanner, BinlogScanItem, Event, EventHeader, EventType, FLAG_BINLOG_IN_USE,
    QueryEvent,
};
use quorate_types::{BinlogSource, Gtid, GtidSet};

use super::engine::{Change, IRREVERSIBLE};

pub(crate) const VERSION: &str = "9.7.4";
const TABLE_T: u64 = 100;
const TABLE_R: u64 = 101;
const ALTER_PREFIX: &str = "ALTER TABLE r ";
/// Length of the magic number that precedes a file's first event, the format description.
const MAGIC_LEN: usize = 4;
/// File offset of the flags in the header of the format description event.
pub(super) const FLAGS_OFFSET: usize = MAGIC_LEN + 17;

/// The binlog files of one data directory, keyed by file name. The names sort in creation order.
#[derive(Clone, Debug, Default)]
pub(crate) struct BinlogStore {
    pub(crate) files: BTreeMap<String, Vec<u8>>,
    /// Number of bytes of the last file that are synced to disk.
    synced_len: usize,
    /// Name and contents of an empty binlog file that repair has created, but not yet put in the
    /// binlog index.
    pub(super) staged: Option<(String, Vec<u8>)>,
    /// The sidecar's saved record of which files it has already validated.
    pub(super) validation_record: Option<String>,
}

impl BinlogStore {
    /// Starts a new binlog file, as mysqld does at startup.
    pub(crate) fn begin_file(&mut self, server_id: u32) {
        let previous = self.gtids();
        let last = self.files.keys().next_back();
        let number = last.and_then(|last| last.rsplit_once('.')?.1.parse().ok());
        let number = number.unwrap_or(0_u32) + 1;
        let events = EventBuilder::new(server_id);
        let mut bytes = InMemoryBinlogFileBuilder::new(events, &previous).into_bytes();
        bytes[FLAGS_OFFSET] |= FLAG_BINLOG_IN_USE as u8;
        self.synced_len = 0;
        self.files.insert(format!("binlog.{number:06}"), bytes);
    }

    /// Appends a transaction without syncing it, and returns the file name and its end offset.
    /// `events` supplies the server id and session id.
    pub(crate) fn append(
        &mut self,
        events: &EventBuilder,
        gtid: Gtid,
        xid: u64,
        changes: &[Change],
    ) -> (String, u64) {
        let events = encode_transaction(events, gtid, xid, changes);
        let (name, bytes) = self.last_mut();
        let mut end = bytes.len();
        for event in &events {
            end += event.len();
            bytes.extend_from_slice(&with_end_position(event, end as u32));
        }
        (name, end as u64)
    }

    pub(crate) fn sync(&mut self) {
        self.synced_len = self.files.values().next_back().map_or(0, Vec::len);
    }

    /// Returns the contents of a file, or an empty slice if it does not exist.
    pub(crate) fn bytes(&self, file: &str) -> &[u8] {
        self.files.get(file).map_or(&[], Vec::as_slice)
    }

    /// Simulates a power loss: keeps at most `keep` unsynced bytes of the last file.
    pub(crate) fn lose_unsynced(&mut self, keep: usize) {
        let synced_len = self.synced_len;
        if let Some(bytes) = self.files.values_mut().next_back() {
            bytes.truncate((synced_len + keep).min(bytes.len()));
        }
        self.sync();
    }

    /// Marks the last file as cleanly closed, so that the next start skips crash recovery.
    pub(crate) fn close(&mut self) {
        if let Some(bytes) = self.files.values_mut().next_back() {
            bytes[FLAGS_OFFSET] &= !(FLAG_BINLOG_IN_USE as u8);
        }
    }

    /// Returns the GTIDs of all complete transactions in all files.
    pub(crate) fn gtids(&self) -> GtidSet {
        let mut all = GtidSet::new();
        for bytes in self.files.values() {
            for (gtid, _) in transaction_ranges(bytes) {
                all.insert(gtid);
            }
        }
        all
    }

    /// Scans the last file as a starting mysqld does, and truncates it after the last complete
    /// transaction. Returns the xid and GTID of each transaction, in order, and whether the file
    /// was left open by a crash.
    pub(crate) fn recover(&mut self) -> (Vec<(u64, Gtid)>, bool) {
        let Some(bytes) = self.files.values_mut().next_back() else {
            return (Vec::new(), false);
        };
        let in_use = bytes.get(FLAGS_OFFSET).is_some_and(|flags| flags & 1 != 0);
        let mut xids = Vec::new();
        let mut end = None;
        for (gtid, range) in transaction_ranges(bytes) {
            end = Some(range.end as usize);
            for event in parse_events(&bytes[range.start as usize..range.end as usize]) {
                if event.event_type() == EventType::XID
                    && let Ok(xid) = <[u8; 8]>::try_from(event.body())
                {
                    xids.push((u64::from_le_bytes(xid), gtid));
                }
                let ddl_xid = QueryEvent::parse(&event)
                    .ok()
                    .and_then(|query| query.ddl_xid);
                xids.extend(ddl_xid.map(|xid| (xid, gtid)));
            }
        }
        if let Some(end) = end {
            bytes.truncate(end);
        }
        (xids, in_use)
    }

    fn last_mut(&mut self) -> (String, &mut Vec<u8>) {
        let (name, bytes) = self
            .files
            .iter_mut()
            .next_back()
            .expect("a running server has a binlog file");
        (name.clone(), bytes)
    }
}

/// Returns the GTID and byte range of each complete transaction in a file.
fn transaction_ranges(bytes: &[u8]) -> Vec<(Gtid, Range<u64>)> {
    let mut scanner = BinlogFileScanner::new(bytes);
    let mut found = Vec::new();
    while let Ok(Some(next)) = scanner.next_item() {
        match next {
            BinlogScanItem::Transaction(txn) => found.push((txn.gtid, txn.start..txn.end)),
            BinlogScanItem::PreviousGtids(_) => {}
            BinlogScanItem::Corruption { .. } => break,
        }
    }
    found
}

/// Parses consecutive events from `bytes`, and stops at the first incomplete or invalid one.
pub(crate) fn parse_events(mut bytes: &[u8]) -> Vec<Event> {
    let mut events = Vec::new();
    while let Ok(header) = EventHeader::parse(bytes) {
        let size = header.event_size as usize;
        let Some(event_bytes) = bytes.get(..size) else {
            break;
        };
        let checksum = quorate_binlog::ChecksumAlgorithm::Crc32;
        let Ok(event) = Event::parse(Bytes::copy_from_slice(event_bytes), checksum) else {
            break;
        };
        events.push(event);
        bytes = &bytes[size..];
    }
    events
}

/// Returns a copy of `event` with its end position set to `end`, and its checksum updated.
fn with_end_position(event: &Bytes, end: u32) -> Vec<u8> {
    let mut bytes = event.to_vec();
    bytes[13..17].copy_from_slice(&end.to_le_bytes());
    let body = bytes.len() - 4;
    let crc = crc32fast::hash(&bytes[..body]);
    bytes[body..].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Encodes a transaction: as DDL for a single `Change::Alter`, as `OPTIMIZE TABLE` if there are no
/// changes, and otherwise as row events.
fn encode_transaction(
    events: &EventBuilder,
    gtid: Gtid,
    xid: u64,
    changes: &[Change],
) -> Vec<Bytes> {
    let columns = [ColumnType::BigInt, ColumnType::BigInt];
    if let [Change::Alter { key, value }] = changes {
        let clause = if *key == IRREVERSIBLE {
            " DISCARD TABLESPACE"
        } else {
            ""
        };
        let text = format!("{ALTER_PREFIX}{key} {value}{clause}");
        return vec![
            events.gtid(gtid, xid as i64 - 1, xid as i64),
            events.query("app", &text, Some(xid)),
        ];
    }
    if changes.is_empty() {
        return vec![
            events.gtid(gtid, xid as i64 - 1, xid as i64),
            events.query("app", "OPTIMIZE TABLE r", None),
        ];
    }
    let mut out = vec![
        // Each transaction depends on the previous one, because the simulated applier is
        // single-threaded.
        events.gtid(gtid, xid as i64 - 1, xid as i64),
        // The session id and the commit mark are logged only for sessions whose commits the proxy
        // may look up in the log.
        match events.connection {
            0 => events.query("", "BEGIN", None),
            _ => events.marked_begin("app"),
        },
    ];
    for change in changes {
        let (table_id, table, key, value) = match *change {
            Change::Insert { key, value } => (TABLE_T, "t", key, value),
            Change::Set { key, value } | Change::Alter { key, value } => (TABLE_R, "r", key, value),
        };
        let mut row = vec![0];
        row.extend_from_slice(&key.to_le_bytes());
        row.extend_from_slice(&value.to_le_bytes());
        out.push(events.table_map(table_id, "app", table, &columns));
        out.push(events.write_rows(table_id, columns.len(), &row, true));
    }
    out.push(events.xid(xid));
    out
}

/// Builds a single-row transaction in the form in which capture would propose it.
pub(crate) fn captured_transaction(
    gtid: Gtid,
    row: Change,
) -> (BinlogSource, quorate_types::Transaction) {
    let events = EventBuilder::new(1);
    let file = InMemoryBinlogFileBuilder::new(events, &GtidSet::new()).into_bytes();
    let format = self::parse_events(&file[MAGIC_LEN..]).swap_remove(0);
    let source = BinlogSource {
        file: "binlog.000001".into(),
        format: format.bytes().clone(),
    };
    let transaction = quorate_types::Transaction {
        gtid,
        checksum: 0,
        events: encode_transaction(&events, gtid, 1, &[row]).concat().into(),
    };
    (source, transaction)
}

/// Decodes the change in a rows event or `ALTER TABLE` event of the simulated server. Returns
/// `None` for other events.
pub(crate) fn decode_change(event: &Event) -> Option<Change> {
    if event.event_type() == EventType::QUERY {
        let body = String::from_utf8_lossy(event.body());
        let (_, numbers) = body.split_once(ALTER_PREFIX)?;
        let mut numbers = numbers.split(' ').map(str::parse);
        let (key, value) = (numbers.next()?.ok()?, numbers.next()?.ok()?);
        return Some(Change::Alter { key, value });
    }
    if event.event_type() != EventType::WRITE_ROWS {
        return None;
    }
    let body = event.body();
    // Key and value follow the table id, flags, extra data length, column count, column bitmap and
    // NULL bitmap.
    let number = |offset: usize| {
        Some(u64::from_le_bytes(
            body.get(offset..offset + 8)?.try_into().ok()?,
        ))
    };
    let (table, key, value) = (*body.first()?, number(13)?, number(21)?);
    match u64::from(table) {
        TABLE_T => Some(Change::Insert { key, value }),
        TABLE_R => Some(Change::Set { key, value }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gtid(sequence: u64) -> Gtid {
        format!("30b06607-e52b-11f1-b1db-02fc00000001:{sequence}")
            .parse()
            .expect("valid GTID")
    }

    #[test]
    fn round_trips_transactions_and_drops_torn_tail() {
        let mut binlogs = BinlogStore::default();
        binlogs.begin_file(1);
        let changes = [
            Change::Insert { key: 7, value: 8 },
            Change::Set { key: 1, value: 9 },
        ];
        let writer = EventBuilder::new(1);
        binlogs.append(&writer, gtid(1), 11, &changes);
        binlogs.sync();
        let (_, end) = binlogs.append(&writer, gtid(2), 12, &changes[..1]);
        let bytes = binlogs.files["binlog.000001"].clone();
        assert_eq!(bytes.len() as u64, end);
        let read: Vec<_> = parse_events(&bytes[4..])
            .iter()
            .filter_map(decode_change)
            .collect();
        assert_eq!(read, [changes[0], changes[1], changes[0]]);

        binlogs.lose_unsynced(30);
        let (xids, in_use) = binlogs.recover();
        assert!(in_use);
        assert_eq!(xids, [(11, gtid(1))]);
        assert_eq!(binlogs.gtids().count(), 1);
    }
}
