//! Copies one chunk of rows from the source to the target, and verifies it by reading the rows
//! back.

use bytes::Bytes;
use quorate_mysql_wire::Row;
use tokio::sync::watch;

use crate::first_copy::error::CopyError;
use crate::first_copy::json;
use crate::first_copy::link::Link;
use crate::first_copy::table::Table;

/// The target size of an `INSERT` statement. Larger statements are no faster.
const STATEMENT_BYTES: usize = 1 << 20;

/// The progress of an initial copy, for display to the user.
#[derive(Clone, Debug, Default)]
pub struct CopyProgress {
    /// The current step, such as "copying rows".
    pub doing: &'static str,
    pub rows: u64,
    /// The total size of the `INSERT` statements executed so far.
    pub bytes: u64,
    /// The source's estimate of the total number of rows.
    pub rows_in_all: u64,
}

/// A row count and sums of row checksums, which do not depend on the order of the rows. Copied and
/// generated columns are summed separately.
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
    // CRC32 is fast only on long inputs, so concatenate the values first.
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

/// The state of one copy task: a session that reads from the source, and one that writes to the
/// target.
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
        // With the binary character set, the target does not scan statements for multi-byte
        // characters, and still interprets identifiers as UTF-8.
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

    /// Copies the rows that the `WHERE` clause `clause` selects, verifies them by reading them
    /// back, and returns their count.
    pub(crate) async fn copy(&mut self, table: &Table, clause: &str) -> Result<u64, CopyError> {
        let sent = self.send(table, clause).await?;
        // Release the metadata lock. Otherwise DDL would wait for it until the copy ends, and the
        // application's statements would queue behind the DDL.
        let sql = "ROLLBACK TO SAVEPOINT unlocked";
        self.reader.run("release the table's metadata lock", sql).await?;
        let what = "read back the copied rows";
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
                "A stored generated column of {} has different values than on the source, because \
                 the target recomputed it in UTC.",
                table.name
            ));
        }
        Ok(sent.rows)
    }

    /// Streams the selected rows from the source into batched `INSERT` statements on the target,
    /// and returns their digest.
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
            // A row that does not fit starts the next statement, so a large row gets a statement to
            // itself.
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
                "JSON documents in {} contain BLOB or BIT values. They were copied as strings with \
                 the same base64 text.",
                table.name
            ));
        }
        Ok(digest)
    }

    async fn insert(&mut self, statement: &[u8], rows: u64) -> Result<(), CopyError> {
        // The command byte counts towards the packet size.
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
