//! Copies one chunk of rows from the source to the target, and verifies it by reading the rows
//! back.

use bytes::Bytes;
use quorate_mysql_wire::Row;
use tokio::sync::watch;

use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::error::InitialCopyError;
use crate::initial_copy::json;
use crate::initial_copy::table::{StagingTable, TableColumnLayout};
use crate::initial_copy::write_zone::{UTC, WriteZone};
use crate::initial_copy::zone_dependence::CheckedRows;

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

/// Returns whether rows of `table` must not be deleted one by one. That finds their index entries only in the zone in which
/// they were written, which an earlier copy may have chosen differently, and in which a chunk's bounds can be ambiguous.
fn needs_truncation(table: &TableColumnLayout) -> bool {
    table.zone_dependence.index_names().next().is_some()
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
    zone: WriteZone,
    progress: watch::Sender<CopyProgress>,
    packet_bytes_max: usize,
    same_json_parser: bool,
}

impl ChunkCopier {
    pub(crate) async fn new(
        mut reader: CopyConnection,
        mut writer: CopyConnection,
        zone: WriteZone,
        progress: watch::Sender<CopyProgress>,
    ) -> Result<Self, InitialCopyError> {
        let same_json_parser = json::parsers_agree(&mut reader, &mut writer).await?;
        // With the binary character set, the target does not scan statements for multi-byte
        // characters, and still interprets identifiers as UTF-8.
        writer.set("character_set_client=binary").await?;
        reader.run("set a savepoint", "SAVEPOINT unlocked").await?;
        let packet_bytes_max = writer.packet_bytes_max().await?;
        Ok(Self {
            reader,
            writer,
            notes: Vec::new(),
            zone,
            progress,
            packet_bytes_max,
            same_json_parser,
        })
    }

    /// Copies the rows that `clause` selects, verifies them by reading them back, and returns their count.
    pub(crate) async fn copy_chunk(
        &mut self,
        table: &TableColumnLayout,
        clause: &str,
    ) -> Result<u64, InitialCopyError> {
        let dependence = (&table.name, &table.zone_dependence);
        let verified = self
            .zone
            .verify(&mut self.reader, dependence, CheckedRows::Chunk(clause));
        self.notes.extend(verified.await?);
        let mut staging = table.staging_table();
        let at_once = staging.take_if(|_| needs_truncation(table));
        let sent = self.write_rows(table, clause, at_once).await?;
        let mut stored = self.read_back(table, clause).await?;
        if sent.copied != stored.copied && staging.is_some() {
            self.delete_chunk(table, clause).await?;
            self.progress
                .send_modify(|progress| progress.rows -= sent.rows);
            self.write_rows(table, clause, staging).await?;
            stored = self.read_back(table, clause).await?;
        }
        if (sent.rows, sent.copied) != (stored.rows, stored.copied) {
            return Err(InitialCopyError::RowMismatch {
                source_rows: sent.rows,
                target_rows: stored.rows,
            });
        }
        if sent.generated != stored.generated {
            if table.zone_dependence.has_columns() && !self.zone.may_recompute {
                return Err(InitialCopyError::OtherTimeZone {
                    zone: self.zone.name.clone(),
                    table: table.name.to_string(),
                    part: "a stored generated column".to_owned(),
                });
            }
            self.notes.push(format!(
                "A stored generated column of {} has different values than on the source, because \
                 the target recomputed it with its own settings.",
                table.name
            ));
        }
        Ok(sent.rows)
    }

    /// Inserts the rows in the zone of the copy, directly or through `staging`, and returns their digest.
    async fn write_rows(
        &mut self,
        table: &TableColumnLayout,
        clause: &str,
        staging: Option<StagingTable>,
    ) -> Result<RowDigest, InitialCopyError> {
        // The target does not know a named zone before it has these tables.
        if !table.name.is_time_zone_table() {
            self.writer.set_time_zone(&self.zone.name).await?;
        }
        let sent = if let Some(staging) = staging {
            let action = "copy rows through a temporary table";
            self.writer.run(action, staging.create).await?;
            let sent = self
                .transfer_rows(table, clause, &staging.insert_prefix)
                .await?;
            self.writer.run(action, staging.move_rows).await?;
            self.writer.run(action, staging.drop).await?;
            sent
        } else {
            self.transfer_rows(table, clause, &table.insert_prefix())
                .await?
        };
        self.writer.set_time_zone(UTC).await?;
        Ok(sent)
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
            _ => format!("DELETE {0} FROM {0} {clause}", table.name.quoted()),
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
        if needs_truncation(table) {
            self.release_table().await?;
            // Every chunk of the table gets here, but one `TRUNCATE` is enough.
            let sql = format!("SELECT EXISTS (SELECT 1 FROM {})", table.name.quoted());
            if self
                .writer
                .query_value::<u8>("check for rows", &sql)
                .await?
                == 1
            {
                self.delete_chunk(table, ALL_ROWS).await?;
            }
            return Ok(None);
        }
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
        let sql = format!(
            "{} {clause}",
            table.select_on_source(self.same_json_parser, None)
        );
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
        InitialCopyError::ensure_fits(statement, self.packet_bytes_max)?;
        self.writer.run("insert rows", statement).await?;
        self.progress.send_modify(|progress| {
            progress.rows += rows;
            progress.bytes += statement.len() as u64;
        });
        Ok(())
    }
}
