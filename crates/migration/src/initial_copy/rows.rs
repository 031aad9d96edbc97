//! Copies one chunk of rows from the source to the target, and verifies it by reading the rows
//! back.

use bytes::Bytes;
use quorate_mysql_wire::Row;
use tokio::sync::watch;

use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::error::InitialCopyError;
use crate::initial_copy::json;
use crate::initial_copy::table::TableColumnLayout;

/// The clause of a chunk that consists of a complete table.
pub(crate) const ALL_ROWS: &str = "WHERE TRUE";
/// The target size of an `INSERT` statement. Larger statements are no faster.
const STATEMENT_BYTES: usize = 1 << 20;

/// The progress of an initial copy, for display to the user.
#[derive(Clone, Debug, Default)]
pub struct CopyProgress {
    /// The current step, such as "copying rows".
    pub phase: &'static str,
    pub rows: u64,
    /// The total size of the `INSERT` statements executed so far.
    pub bytes: u64,
    /// The source's estimate of the total number of rows.
    pub total_rows: u64,
    /// The rows that the target already had, usually from an interrupted copy.
    pub reused_rows: u64,
    /// The notes for the user so far. They are only ever appended to.
    pub notes: Vec<String>,
}

/// A row count and sums of row checksums, which do not depend on the order of the rows. Copied and
/// generated columns are summed separately.
#[derive(Debug, Default)]
struct RowDigest {
    rows: u64,
    copied: u64,
    generated: u64,
}

impl RowDigest {
    fn add(&mut self, table: &TableColumnLayout, row: &Row, scratch: &mut Vec<u8>) {
        let [copied, generated, _] = table.split_row(row);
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
pub(crate) struct ChunkCopier {
    pub(crate) reader: CopyConnection,
    pub(crate) writer: CopyConnection,
    pub(crate) notes: Vec<String>,
    progress: watch::Sender<CopyProgress>,
    packet_bytes_max: usize,
    same_json_parser: bool,
}

impl ChunkCopier {
    pub(crate) async fn new(
        mut reader: CopyConnection,
        mut writer: CopyConnection,
        progress: watch::Sender<CopyProgress>,
    ) -> Result<Self, InitialCopyError> {
        let same_json_parser = json::parsers_agree(&mut reader, &mut writer).await?;
        // With the binary character set, the target does not scan statements for multi-byte
        // characters, and still interprets identifiers as UTF-8.
        writer.set("character_set_client=binary").await?;
        reader.run("set a savepoint", "SAVEPOINT unlocked").await?;
        let sql = "SELECT @@max_allowed_packet";
        let packet_bytes_max = writer.query_value("read max_allowed_packet", sql).await?;
        Ok(Self {
            reader,
            writer,
            notes: Vec::new(),
            progress,
            packet_bytes_max,
            same_json_parser,
        })
    }

    /// Copies the rows that the `WHERE` clause `clause` selects, verifies them by reading them
    /// back, and returns their count.
    pub(crate) async fn copy_chunk(
        &mut self,
        table: &TableColumnLayout,
        clause: &str,
    ) -> Result<u64, InitialCopyError> {
        let sent = self
            .transfer_rows(table, clause, &table.insert_prefix())
            .await?;
        let mut stored = self.read_back(table, clause).await?;
        if sent.copied != stored.copied
            && let Some(staging) = table.staging_table()
        {
            let action = "copy rows through a temporary table";
            self.delete_chunk(table, clause).await?;
            self.progress
                .send_modify(|progress| progress.rows -= sent.rows);
            self.writer.run(action, staging.create).await?;
            self.transfer_rows(table, clause, &staging.insert_prefix)
                .await?;
            self.writer.run(action, staging.move_rows).await?;
            self.writer.run(action, staging.drop).await?;
            stored = self.read_back(table, clause).await?;
        }
        if (sent.rows, sent.copied) != (stored.rows, stored.copied) {
            return Err(InitialCopyError::RowMismatch {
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

    async fn read_back(
        &mut self,
        table: &TableColumnLayout,
        clause: &str,
    ) -> Result<RowDigest, InitialCopyError> {
        let action = "read back the copied rows";
        let sql = format!("{} {clause}", table.select_on_target());
        self.writer.begin_rows(action, &sql).await?;
        let (mut stored, mut scratch) = (RowDigest::default(), Vec::new());
        while let Some(row) = self.writer.next_row(action).await? {
            stored.add(table, &row, &mut scratch);
        }
        Ok(stored)
    }

    async fn delete_chunk(
        &mut self,
        table: &TableColumnLayout,
        clause: &str,
    ) -> Result<(), InitialCopyError> {
        let sql = match clause {
            ALL_ROWS => format!("TRUNCATE {}", table.name),
            _ => format!("DELETE FROM {} {clause}", table.aliased_name()),
        };
        self.writer.run("delete outdated rows", sql).await.map(drop)
    }

    /// Compares the target's rows in a chunk with the snapshot. Returns their count if they are
    /// identical. Otherwise it leaves the chunk empty on the target.
    pub(crate) async fn keep_or_delete_chunk(
        &mut self,
        table: &TableColumnLayout,
        clause: &str,
    ) -> Result<Option<u64>, InitialCopyError> {
        let action = "compare the rows of an earlier copy";
        let sql = format!("{} {clause}", table.select_checksum());
        let stored = self.writer.query_rows::<2>(action, &sql).await?;
        let rows = stored.first().and_then(|[rows, _]| rows.parse().ok());
        let rows: u64 = rows.ok_or_else(|| self.writer.unexpected_result(action))?;
        let is_identical = rows > 0 && self.reader.query_rows::<2>(action, &sql).await? == stored;
        self.release_table().await?;
        if is_identical {
            self.progress
                .send_modify(|progress| progress.reused_rows += rows);
        } else if rows > 0 {
            self.delete_chunk(table, clause).await?;
        }
        Ok(is_identical.then_some(rows))
    }

    /// Releases the reader's metadata lock. Otherwise DDL would wait for it until the copy ends, and
    /// the application's statements would queue behind the DDL.
    pub(crate) async fn release_table(&mut self) -> Result<(), InitialCopyError> {
        let sql = "ROLLBACK TO SAVEPOINT unlocked";
        let action = "release the table's metadata lock";
        self.reader.run(action, sql).await.map(drop)
    }

    /// Streams the selected rows from the source into batched `INSERT` statements on the target,
    /// and returns their digest.
    async fn transfer_rows(
        &mut self,
        table: &TableColumnLayout,
        clause: &str,
        insert_prefix: &str,
    ) -> Result<RowDigest, InitialCopyError> {
        let action = "read rows";
        let sql = format!("{} {clause}", table.select_on_source(self.same_json_parser));
        self.reader.begin_rows(action, &sql).await?;
        let mut statement = insert_prefix.as_bytes().to_vec();
        let header_len = statement.len();
        let bytes_max = STATEMENT_BYTES.min(self.packet_bytes_max / 2);
        let (mut digest, mut scratch) = (RowDigest::default(), Vec::new());
        let (mut rows, mut has_opaque) = (0, false);
        while let Some(row) = self.reader.next_row(action).await? {
            digest.add(table, &row, &mut scratch);
            let mut fixups = table.split_row(&row)[2].iter().flatten();
            has_opaque |= fixups.any(|fixups| json::has_opaque_value(fixups));
            let end = statement.len();
            table.write_row(&row, &mut statement);
            statement.push(b',');
            // A row that does not fit starts the next statement, so a large row gets a statement to
            // itself.
            if statement.len() > bytes_max && rows > 0 {
                self.insert(&statement[..end - 1], rows).await?;
                statement.drain(header_len..end);
                rows = 0;
            }
            rows += 1;
        }
        if rows > 0 {
            self.insert(&statement[..statement.len() - 1], rows).await?;
        }
        self.release_table().await?;
        if has_opaque {
            self.notes.push(format!(
                "JSON documents in {} contain BLOB or BIT values. They were copied as strings with \
                 the same base64 text.",
                table.name
            ));
        }
        Ok(digest)
    }

    async fn insert(&mut self, statement: &[u8], rows: u64) -> Result<(), InitialCopyError> {
        // The command byte counts towards the packet size.
        if statement.len() + 1 >= self.packet_bytes_max {
            return Err(InitialCopyError::RowTooLarge {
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
