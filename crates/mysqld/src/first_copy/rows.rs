use bytes::Bytes;
use quorate_mysql_wire::Row;
use tokio::sync::watch;

use crate::first_copy::error::CopyError;
use crate::first_copy::json;
use crate::first_copy::link::Link;
use crate::first_copy::table::Table;

/// Larger statements are no faster.
const STATEMENT_BYTES: usize = 1 << 20;

/// How far a copy is.
#[derive(Clone, Debug, Default)]
pub struct CopyProgress {
    /// The current step, such as "copying rows".
    pub doing: &'static str,
    pub rows: u64,
    /// Size of the statements that inserted the rows.
    pub bytes: u64,
    /// The source's estimate.
    pub rows_in_all: u64,
}

/// Sums of the checksums of rows, which do not depend on their order.
#[derive(Debug, Default)]
struct Digest {
    rows: u64,
    copied: u64,
    generated: u64,
}

impl Digest {
    fn add(&mut self, table: &Table, row: &Row, scratch: &mut Vec<u8>) {
        let [copied, generated, _] = table.sections(row);
        self.rows += 1;
        self.copied = self.copied.wrapping_add(checksum(copied, scratch));
        if !generated.is_empty() {
            self.generated = self.generated.wrapping_add(checksum(generated, scratch));
        }
    }
}

fn checksum(values: &[Option<Bytes>], scratch: &mut Vec<u8>) -> u64 {
    // The checksum is fast only on long input, so the values are joined first.
    scratch.clear();
    for value in values {
        let length = value.as_ref().map_or(u32::MAX, |value| value.len() as u32);
        scratch.extend_from_slice(&length.to_le_bytes());
        scratch.extend_from_slice(value.as_deref().unwrap_or_default());
    }
    // A CRC is linear: without mixing, the same change in two rows would often cancel out.
    let mixed = u64::from(crc32fast::hash(scratch)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ (mixed >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9)
}

/// A session with each server.
pub(crate) struct Copier {
    pub(crate) reader: Link,
    pub(crate) writer: Link,
    pub(crate) notes: Vec<String>,
    progress: watch::Sender<CopyProgress>,
    packet_bytes_max: usize,
    parse_alike: bool,
}

impl Copier {
    pub(crate) async fn new(
        mut reader: Link,
        mut writer: Link,
        progress: watch::Sender<CopyProgress>,
    ) -> Result<Self, CopyError> {
        let parse_alike = json::parse_alike(&mut reader, &mut writer).await?;
        // The target then looks for no characters in a statement, and still takes names as UTF-8.
        writer.set("character_set_client=binary").await?;
        reader.run("set a savepoint", "SAVEPOINT unlocked").await?;
        let sql = "SELECT @@max_allowed_packet";
        let packet_bytes_max = writer.value("read max_allowed_packet", sql).await?;
        Ok(Self {
            reader,
            writer,
            notes: Vec::new(),
            progress,
            packet_bytes_max,
            parse_alike,
        })
    }

    /// Copies the rows that a `WHERE` clause selects, reads them back, and gives their number.
    pub(crate) async fn copy(&mut self, table: &Table, clause: &str) -> Result<u64, CopyError> {
        let sent = self.send(table, clause).await?;
        // DDL that waits for the reader would hold up the application's statements until the end of the copy.
        let sql = "ROLLBACK TO SAVEPOINT unlocked";
        self.reader.run("release a table", sql).await?;
        let what = "read the rows back";
        let sql = format!("{} {clause}", table.select_on_target());
        self.writer.begin_rows(what, &sql).await?;
        let (mut stored, mut scratch) = (Digest::default(), Vec::new());
        while let Some(row) = self.writer.next_row(what).await? {
            stored.add(table, &row, &mut scratch);
        }
        if (sent.rows, sent.copied) != (stored.rows, stored.copied) {
            return Err(CopyError::Differs {
                source_rows: sent.rows,
                target_rows: stored.rows,
            });
        }
        if sent.generated != stored.generated {
            self.notes.push(format!(
                "A stored generated column of {} has other values than on the source. The target computed it \
                 anew, in UTC.",
                table.name
            ));
        }
        Ok(sent.rows)
    }

    async fn send(&mut self, table: &Table, clause: &str) -> Result<Digest, CopyError> {
        let what = "read rows";
        let sql = format!("{} {clause}", table.select_on_source(self.parse_alike));
        self.reader.begin_rows(what, &sql).await?;
        let mut statement = table.insert().into_bytes();
        let head = statement.len();
        let bytes_max = STATEMENT_BYTES.min(self.packet_bytes_max / 2);
        let (mut digest, mut scratch) = (Digest::default(), Vec::new());
        let (mut rows, mut has_opaque) = (0, false);
        while let Some(row) = self.reader.next_row(what).await? {
            digest.add(table, &row, &mut scratch);
            let mut repairs = table.sections(&row)[2].iter().flatten();
            has_opaque |= repairs.any(|repairs| json::has_opaque(repairs));
            let end = statement.len();
            table.write(&row, &mut statement);
            statement.push(b',');
            // The row that does not fit begins the next statement, so a large row has one to itself.
            if statement.len() > bytes_max && rows > 0 {
                self.insert(&statement[..end - 1], rows).await?;
                statement.drain(head..end);
                rows = 0;
            }
            rows += 1;
        }
        if rows > 0 {
            self.insert(&statement[..statement.len() - 1], rows).await?;
        }
        if has_opaque {
            self.notes.push(format!(
                "JSON in {} has BLOB or BIT values. They are now strings with the same base64 text.",
                table.name
            ));
        }
        Ok(digest)
    }

    async fn insert(&mut self, statement: &[u8], rows: u64) -> Result<(), CopyError> {
        // The command takes one byte.
        if statement.len() + 1 >= self.packet_bytes_max {
            return Err(CopyError::RowTooLarge {
                bytes: statement.len(),
                bytes_max: self.packet_bytes_max,
            });
        }
        self.writer.run("insert rows", statement).await?;
        self.progress.send_modify(|progress| {
            progress.rows += rows;
            progress.bytes += statement.len() as u64;
        });
        Ok(())
    }
}
