//! Splits tables into chunks by key range, and distributes the chunks to parallel copy tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

use crate::first_copy::definitions::{Definitions, Kind, Name, TIME_ZONE_TABLES};
use crate::first_copy::error::CopyError;
use crate::first_copy::link::Link;
use crate::first_copy::rows::{Copier, CopyProgress};
use crate::first_copy::table::Table;

/// The target size of a chunk. A chunk of this size is still in the caches of both servers when it
/// is read a second time.
const PART_BYTES: u64 = 16 << 20;
/// The maximum number of rows in a chunk. This limits its size when the source's statistics are too
/// outdated to estimate the row size.
const PART_ROWS_MAX: u64 = 100_000;
/// MySQL errors which mean that a table was rebuilt, truncated or dropped after the snapshot, or
/// that one of its columns was dropped.
const CHANGED: [u16; 3] = [1054, 1146, 1412];

/// A table with the source's estimates of its row count and data size.
pub(crate) struct SizedTable {
    name: Name,
    rows: u64,
    bytes: u64,
}

/// Returns the tables whose rows must be copied, sorted from the smallest to the largest.
pub(crate) async fn sized_tables(
    source: &mut Link,
    definitions: &Definitions,
) -> Result<Vec<SizedTable>, CopyError> {
    let sql = "SELECT TABLE_SCHEMA, TABLE_NAME, TABLE_ROWS, DATA_LENGTH FROM information_schema.TABLES \
               WHERE TABLE_TYPE = 'BASE TABLE' AND TABLE_SCHEMA <> 'performance_schema'";
    // Cached statistics may be a day old.
    source.set("information_schema_stats_expiry=0").await?;
    let mut sizes = BTreeMap::new();
    for [schema, name, rows, bytes] in source.texts("estimate the table sizes", sql).await? {
        let size = [rows, bytes].map(|n| n.parse().unwrap_or(0));
        sizes.insert((schema, name), size);
    }
    let zones = TIME_ZONE_TABLES.map(|name| Name {
        kind: Kind::Table,
        schema: "mysql".to_owned(),
        name: name.to_owned(),
    });
    let names = definitions.of(|kind| kind == Kind::Table).into_iter();
    let names = names.map(|table| table.name.clone()).chain(zones);
    let tables = names.map(|name| {
        let size = sizes.remove(&(name.schema.clone(), name.name.clone()));
        let [rows, bytes] = size.unwrap_or_default();
        SizedTable { name, rows, bytes }
    });
    let mut tables: Vec<_> = tables.collect();
    tables.sort_by_key(|table| table.bytes);
    Ok(tables)
}

/// The remaining rows of a table, which have not been assigned to a chunk yet.
struct Rest {
    table: Arc<Table>,
    part_rows: u64,
    /// The upper bound of the previous chunk, as an SQL literal.
    after: Option<String>,
}

/// A key range of a table that one task copies.
struct Part {
    table: Arc<Table>,
    clause: String,
    /// Whether this is the last chunk of a table that has more than one.
    ends_table: bool,
}

/// The tables and key ranges that still have to be copied, shared by all copy tasks.
struct Queue {
    tables: Vec<SizedTable>,
    rest: Option<Rest>,
}

impl Queue {
    async fn next(&mut self, copier: &mut Copier) -> Result<Option<Part>, CopyError> {
        let rest = match self.rest.take() {
            Some(rest) => rest,
            None => {
                let Some(SizedTable { name, rows, bytes }) = self.tables.pop() else {
                    return Ok(None);
                };
                let table = Table::describe(&mut copier.writer, name.clone()).await;
                let row_bytes = (bytes / rows.max(1)).max(1);
                Rest {
                    table: Arc::new(table.map_err(|error| error.about(&name))?),
                    part_rows: (PART_BYTES / row_bytes).clamp(1, PART_ROWS_MAX),
                    after: None,
                }
            }
        };
        let table = rest.table.clone();
        let part = self.cut(rest, &mut copier.reader).await;
        part.map(Some).map_err(|error| about(error, &table))
    }

    /// Takes the next chunk from `rest`. The upper bound is looked up in the index, so gaps between
    /// keys cannot make a chunk oversized or empty.
    async fn cut(&mut self, rest: Rest, reader: &mut Link) -> Result<Part, CopyError> {
        let mut part = Part {
            table: rest.table.clone(),
            clause: "WHERE TRUE".to_owned(),
            ends_table: false,
        };
        let Some(key) = &part.table.key else {
            return Ok(part);
        };
        let column = &key.column;
        if let Some(after) = &rest.after {
            part.clause = format!("WHERE {column} > {after}");
        }
        let sql = format!(
            "SELECT {column} FROM {} {} ORDER BY {column} LIMIT {}, 1",
            part.table.alias(),
            part.clause,
            rest.part_rows
        );
        let found = reader.run("find the upper bound of a chunk", sql).await?;
        match found.rows.first().and_then(|row| row.get(0)) {
            Some(last) => {
                let last = key.literal(last);
                if rest.after.as_ref() == Some(&last) {
                    return Err(reader.not_understood("find the upper bound of a chunk"));
                }
                part.clause += &format!(" AND {column} <= {last}");
                let after = Some(last);
                self.rest = Some(Rest { after, ..rest });
            }
            None => part.ends_table = rest.after.is_some(),
        }
        Ok(part)
    }
}

/// The row counts and notes that one copy task has collected.
#[derive(Default)]
struct Done {
    copied: BTreeMap<Name, u64>,
    /// The source's `COUNT(*)` for each table with several chunks. It detects rows that fall into
    /// no key range, which the per-chunk comparison would miss on both servers.
    counted: BTreeMap<Name, u64>,
    notes: BTreeSet<String>,
}

/// Copies the rows of all tables in parallel, and returns notes for the user.
pub(crate) async fn copy(
    tables: Vec<SizedTable>,
    readers: Vec<Link>,
    writers: Vec<Link>,
    progress: &watch::Sender<CopyProgress>,
) -> Result<BTreeSet<String>, CopyError> {
    let rows_in_all = tables.iter().map(|table| table.rows).sum();
    progress.send_modify(|progress| progress.rows_in_all = rows_in_all);
    let queue = Arc::new(Mutex::new(Queue { tables, rest: None }));
    // Returning on the first error drops the `JoinSet`, which aborts the other tasks.
    let mut tasks = JoinSet::new();
    for (reader, writer) in readers.into_iter().zip(writers) {
        let copier = Copier::new(reader, writer, progress.clone()).await?;
        tasks.spawn(work(copier, queue.clone()));
    }
    let mut all = Done::default();
    while let Some(done) = tasks.join_next().await {
        let done = done.map_err(CopyError::Task)??;
        for (name, rows) in done.copied {
            *all.copied.entry(name).or_default() += rows;
        }
        all.counted.extend(done.counted);
        all.notes.extend(done.notes);
    }
    for (name, source_rows) in all.counted {
        let target_rows = all.copied.remove(&name).unwrap_or_default();
        if source_rows != target_rows {
            let differs = CopyError::Differs {
                source_rows,
                target_rows,
            };
            return Err(differs.about(&name));
        }
    }
    Ok(all.notes)
}

/// Copies chunks from the queue until it is empty.
async fn work(mut copier: Copier, queue: Arc<Mutex<Queue>>) -> Result<Done, CopyError> {
    let mut done = Done::default();
    loop {
        let next = queue.lock().await.next(&mut copier).await?;
        let Some(part) = next else { break };
        let table = &part.table;
        if part.ends_table {
            let sql = format!("SELECT COUNT(*) FROM {}", table.alias());
            let rows = copier.reader.value("count the rows", &sql).await;
            let rows = rows.map_err(|error| about(error, table))?;
            done.counted.insert(table.name.clone(), rows);
        }
        let rows = copier.copy(table, &part.clause).await;
        let rows = rows.map_err(|error| about(error, table))?;
        *done.copied.entry(table.name.clone()).or_default() += rows;
    }
    done.notes.extend(copier.notes);
    copier.reader.close().await;
    copier.writer.close().await;
    Ok(done)
}

/// Adds the table's name to an error, or converts it to [`CopyError::Changed`] if concurrent DDL
/// caused it.
fn about(error: CopyError, table: &Table) -> CopyError {
    match error.has_code(&CHANGED) {
        true => CopyError::Changed(vec![table.name.to_string()]),
        false => error.about(&table.name),
    }
}
