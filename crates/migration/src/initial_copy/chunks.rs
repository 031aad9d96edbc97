//! Splits tables into chunks by key range, and distributes the chunks to parallel copy tasks.
//!
//! A table that may already have rows on the target is visited twice. The first pass deletes each
//! chunk whose checksum differs from the snapshot's, and the second copies the chunks that are
//! missing. All deletions come first, because an outdated row could have the unique key of a new
//! row in another chunk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_mysqld::{KeyRange, TableName};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::definitions::{
    SchemaObjectDefinitions, SchemaObjectKind, SchemaObjectName, TIME_ZONE_TABLES,
};
use crate::initial_copy::error::InitialCopyError;
use crate::initial_copy::rows::{ALL_ROWS, ChunkCopier, CopyProgress};
use crate::initial_copy::table::TableColumnLayout;
use crate::initial_copy::write_zone::WriteZone;

/// The target size of a chunk. A chunk of this size is still in the caches of both servers when it
/// is read a second time.
const CHUNK_BYTES: u64 = 16 << 20;
/// The maximum number of rows in a chunk. This limits its size when the source's statistics are too
/// outdated to estimate the row size.
const CHUNK_ROWS_MAX: u64 = 100_000;
/// MySQL errors which mean that a table was rebuilt, truncated or dropped after the snapshot, or
/// that one of its columns was dropped.
const TABLE_CHANGED_CODES: [u16; 3] = [1054, 1146, 1412];

/// A table with the source's estimates of its row count and data size.
#[derive(Clone)]
pub(crate) struct SourceTableSize {
    name: SchemaObjectName,
    rows: u64,
    bytes: u64,
}

/// Returns the tables whose rows must be copied, sorted from the smallest to the largest.
pub(crate) async fn sized_tables(
    source: &mut CopyConnection,
    definitions: &SchemaObjectDefinitions,
) -> Result<Vec<SourceTableSize>, InitialCopyError> {
    let sql = "SELECT TABLE_SCHEMA, TABLE_NAME, TABLE_ROWS, DATA_LENGTH FROM information_schema.TABLES \
               WHERE TABLE_TYPE = 'BASE TABLE' AND TABLE_SCHEMA <> 'performance_schema'";
    // Cached statistics may be a day old.
    source.set("information_schema_stats_expiry=0").await?;
    let mut sizes = BTreeMap::new();
    for [schema, name, rows, bytes] in source.query_rows("estimate the table sizes", sql).await? {
        let size = [rows, bytes].map(|n| n.parse().unwrap_or(0));
        sizes.insert((schema, name), size);
    }
    let zones = TIME_ZONE_TABLES.map(|name| SchemaObjectName {
        kind: SchemaObjectKind::Table,
        schema: "mysql".to_owned(),
        name: name.to_owned(),
    });
    let names = definitions
        .of_kinds(|kind| kind == SchemaObjectKind::Table)
        .into_iter();
    let names = names.map(|table| table.name.clone()).chain(zones);
    let tables = names.map(|name| {
        let size = sizes.remove(&(name.schema.clone(), name.name.clone()));
        let [rows, bytes] = size.unwrap_or_default();
        SourceTableSize { name, rows, bytes }
    });
    let mut tables: Vec<_> = tables.collect();
    tables.sort_by_key(|table| table.bytes);
    Ok(tables)
}

/// The remaining rows of a table, which have not been assigned to a chunk yet.
struct RemainingRowRange {
    table: Arc<TableColumnLayout>,
    chunk_rows: u64,
    /// The upper bound of the previous chunk. Empty before the first one.
    after: Vec<String>,
}

/// A key range of a table that one task copies.
struct TableChunk {
    table: Arc<TableColumnLayout>,
    clause: String,
    /// Whether this is the last chunk of a table that has more than one.
    is_last_of_several: bool,
}

/// The tables and key ranges that still have to be copied, shared by all copy tasks.
struct ChunkQueue {
    tables: Vec<SourceTableSize>,
    remaining: Option<RemainingRowRange>,
}

impl ChunkQueue {
    async fn next_chunk(
        &mut self,
        copier: &mut ChunkCopier,
    ) -> Result<Option<TableChunk>, InitialCopyError> {
        let remaining = match self.remaining.take() {
            Some(remaining) => remaining,
            None => {
                let Some(SourceTableSize { name, rows, bytes }) = self.tables.pop() else {
                    return Ok(None);
                };
                let table =
                    TableColumnLayout::describe(&mut copier.writer, name.clone(), |_| true).await;
                let row_bytes = (bytes / rows.max(1)).max(1);
                RemainingRowRange {
                    table: Arc::new(table.map_err(|error| error.for_object(&name))?),
                    chunk_rows: (CHUNK_BYTES / row_bytes).clamp(1, CHUNK_ROWS_MAX),
                    after: Vec::new(),
                }
            }
        };
        let table = remaining.table.clone();
        let chunk = self.split_off_chunk(remaining, &mut copier.reader).await;
        chunk.map(Some).map_err(|error| table_error(error, &table))
    }

    /// Takes the next chunk from `remaining`. The upper bound is looked up in the index, so gaps between
    /// keys cannot make a chunk oversized or empty.
    async fn split_off_chunk(
        &mut self,
        remaining: RemainingRowRange,
        reader: &mut CopyConnection,
    ) -> Result<TableChunk, InitialCopyError> {
        let mut chunk = TableChunk {
            table: remaining.table.clone(),
            clause: ALL_ROWS.to_owned(),
            is_last_of_several: false,
        };
        let table = TableName {
            schema: chunk.table.name.schema.clone(),
            table: chunk.table.name.name.clone(),
        };
        let next = reader.next_key_filter(&table, &remaining.after, remaining.chunk_rows);
        let (range, filter) = next.await?.unwrap_or_default();
        if range.after != remaining.after {
            return Err(InitialCopyError::SchemaChanged(vec![
                chunk.table.name.to_string(),
            ]));
        }
        if range == KeyRange::default() {
            return Ok(chunk);
        }
        if range.up_to == range.after {
            return Err(reader.unexpected_result("find the upper bound of a chunk"));
        }
        (chunk.clause, chunk.is_last_of_several) = (filter, range.up_to.is_empty());
        if !chunk.is_last_of_several {
            let after = range.up_to;
            self.remaining = Some(RemainingRowRange { after, ..remaining });
        }
        Ok(chunk)
    }
}

/// The row count of each chunk that is identical on the target, by table and clause.
type IdenticalChunks = BTreeMap<(SchemaObjectName, String), u64>;

/// The work that the tasks do for each chunk.
#[derive(Clone)]
enum ChunkPass {
    DeleteOutdated,
    CopyExcept(Arc<IdenticalChunks>),
}

/// The row counts that one copy task has collected.
#[derive(Default)]
struct CopyWorkerRowCounts {
    copied: BTreeMap<SchemaObjectName, u64>,
    /// The source's `COUNT(*)` for each table with several chunks. It detects rows that fall into
    /// no key range, which the per-chunk comparison would miss on both servers.
    counted: BTreeMap<SchemaObjectName, u64>,
    identical: IdenticalChunks,
}

/// Copies the rows of all tables in parallel, and returns notes for the user. The tables in `kept`
/// may have rows from an earlier copy.
pub(crate) async fn copy_all_rows(
    tables: Vec<SourceTableSize>,
    kept: &BTreeSet<SchemaObjectName>,
    readers: Vec<CopyConnection>,
    writers: Vec<CopyConnection>,
    zone: &WriteZone,
    progress: &watch::Sender<CopyProgress>,
) -> Result<BTreeSet<String>, InitialCopyError> {
    let total_rows = tables.iter().map(|table| table.rows).sum();
    progress.send_modify(|progress| progress.total_rows = total_rows);
    let mut copiers = Vec::new();
    for (reader, writer) in readers.into_iter().zip(writers) {
        copiers.push(ChunkCopier::new(reader, writer, zone.clone(), progress.clone()).await?);
    }
    // The time zones come first, because generated columns and constraints may use them.
    let (zones, others): (Vec<_>, Vec<_>) = tables
        .into_iter()
        .partition(|table| table.name.is_time_zone_table());
    for tables in [zones, others] {
        let mut filled = tables.clone();
        filled.retain(|table| table.name.is_time_zone_table() || kept.contains(&table.name));
        let compared = run_pass(&mut copiers, filled, ChunkPass::DeleteOutdated).await?;
        let pass = ChunkPass::CopyExcept(Arc::new(compared.identical));
        let mut total = run_pass(&mut copiers, tables, pass).await?;
        for (name, source_rows) in total.counted {
            let target_rows = total.copied.remove(&name).unwrap_or_default();
            if source_rows != target_rows {
                let mismatch = InitialCopyError::RowMismatch {
                    source_rows,
                    target_rows,
                };
                return Err(mismatch.for_object(&name));
            }
        }
    }
    let mut notes = BTreeSet::new();
    for copier in copiers {
        notes.extend(copier.notes);
        copier.reader.close().await;
        copier.writer.close().await;
    }
    Ok(notes)
}

/// Visits all chunks of `tables`, with one task for each of the `copiers`. The same snapshot and
/// sizes yield the same chunks in every pass.
async fn run_pass(
    copiers: &mut Vec<ChunkCopier>,
    tables: Vec<SourceTableSize>,
    pass: ChunkPass,
) -> Result<CopyWorkerRowCounts, InitialCopyError> {
    let queue = Arc::new(Mutex::new(ChunkQueue {
        tables,
        remaining: None,
    }));
    // Returning on the first error drops the `JoinSet`, which aborts the other tasks.
    let mut tasks = JoinSet::new();
    for copier in std::mem::take(copiers) {
        tasks.spawn(run_copy_task(copier, queue.clone(), pass.clone()));
    }
    let mut total = CopyWorkerRowCounts::default();
    while let Some(finished) = tasks.join_next().await {
        let (copier, summary) = finished.map_err(InitialCopyError::Task)??;
        for (name, rows) in summary.copied {
            *total.copied.entry(name).or_default() += rows;
        }
        total.counted.extend(summary.counted);
        total.identical.extend(summary.identical);
        copiers.push(copier);
    }
    Ok(total)
}

/// Processes chunks from the queue until it is empty, and hands the copier back.
async fn run_copy_task(
    mut copier: ChunkCopier,
    queue: Arc<Mutex<ChunkQueue>>,
    pass: ChunkPass,
) -> Result<(ChunkCopier, CopyWorkerRowCounts), InitialCopyError> {
    let mut summary = CopyWorkerRowCounts::default();
    loop {
        let next = queue.lock().await.next_chunk(&mut copier).await?;
        let Some(chunk) = next else { break };
        let processed = process_chunk(&mut copier, &chunk, &pass, &mut summary).await;
        processed.map_err(|error| table_error(error, &chunk.table))?;
    }
    Ok((copier, summary))
}

async fn process_chunk(
    copier: &mut ChunkCopier,
    chunk: &TableChunk,
    pass: &ChunkPass,
    summary: &mut CopyWorkerRowCounts,
) -> Result<(), InitialCopyError> {
    let table = &chunk.table;
    let key = (table.name.clone(), chunk.clause.clone());
    let ChunkPass::CopyExcept(identical) = pass else {
        if let Some(rows) = copier.keep_or_delete_chunk(table, &chunk.clause).await? {
            summary.identical.insert(key, rows);
        }
        return Ok(());
    };
    if chunk.is_last_of_several {
        let sql = format!("SELECT COUNT(*) FROM {}", table.name.quoted());
        let rows = copier.reader.query_value("count the rows", &sql).await?;
        summary.counted.insert(table.name.clone(), rows);
    }
    let rows = match identical.get(&key) {
        Some(rows) => copier.release_table().await.map(|()| *rows)?,
        None => copier.copy_chunk(table, &chunk.clause).await?,
    };
    *summary.copied.entry(table.name.clone()).or_default() += rows;
    Ok(())
}

/// Adds the table's name to an error, or converts it to [`InitialCopyError::SchemaChanged`] if concurrent DDL
/// caused it.
fn table_error(error: InitialCopyError, table: &TableColumnLayout) -> InitialCopyError {
    match error.has_code(&TABLE_CHANGED_CODES) {
        true => InitialCopyError::SchemaChanged(vec![table.name.to_string()]),
        false => error.for_object(&table.name),
    }
}
