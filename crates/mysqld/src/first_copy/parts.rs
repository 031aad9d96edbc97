//! Hands out tables, and ranges of large tables, to tasks that copy them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

use crate::first_copy::definitions::{Definitions, Kind, Name, TIME_ZONE_TABLES};
use crate::first_copy::error::CopyError;
use crate::first_copy::link::Link;
use crate::first_copy::rows::{Copier, CopyProgress};
use crate::first_copy::table::Table;

/// A part of this size is still in the caches of both servers when it is read the second time.
const PART_BYTES: u64 = 16 << 20;
/// It bounds a part where the source's statistics are too old to tell the size of a row.
const PART_ROWS_MAX: u64 = 100_000;
/// A table was rebuilt, truncated or dropped after the snapshot, or lost a column.
const CHANGED: [u16; 3] = [1054, 1146, 1412];

/// A table with the source's estimates.
pub(crate) struct SizedTable {
    name: Name,
    rows: u64,
    bytes: u64,
}

/// The tables whose rows are copied, from the smallest to the largest.
pub(crate) async fn sized_tables(
    source: &mut Link,
    definitions: &Definitions,
) -> Result<Vec<SizedTable>, CopyError> {
    let sql = "SELECT TABLE_SCHEMA, TABLE_NAME, TABLE_ROWS, DATA_LENGTH FROM information_schema.TABLES \
               WHERE TABLE_TYPE = 'BASE TABLE' AND TABLE_SCHEMA <> 'performance_schema'";
    // Cached statistics may be a day old.
    source.set("information_schema_stats_expiry=0").await?;
    let mut sizes = BTreeMap::new();
    for [schema, name, rows, bytes] in source.texts("estimate the tables", sql).await? {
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

/// The rows of a table that nobody has taken yet.
struct Rest {
    table: Arc<Table>,
    part_rows: u64,
    /// The last key that is taken, as a literal.
    after: Option<String>,
}

struct Part {
    table: Arc<Table>,
    clause: String,
    /// Whether it is the last of several.
    ends_table: bool,
}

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

    /// The index says where a part ends, so gaps between keys make no part large or empty.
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
        let found = reader.run("find the end of a part", sql).await?;
        match found.rows.first().and_then(|row| row.get(0)) {
            Some(last) => {
                let last = key.literal(last);
                if rest.after.as_ref() == Some(&last) {
                    return Err(reader.not_understood("find the end of a part"));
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

/// What a task has done.
#[derive(Default)]
struct Done {
    copied: BTreeMap<Name, u64>,
    /// The number of rows in tables of several parts. A row that is in no range would be missed on both sides.
    counted: BTreeMap<Name, u64>,
    notes: BTreeSet<String>,
}

/// Copies all rows, and gives notes.
pub(crate) async fn copy(
    tables: Vec<SizedTable>,
    readers: Vec<Link>,
    writers: Vec<Link>,
    progress: &watch::Sender<CopyProgress>,
) -> Result<BTreeSet<String>, CopyError> {
    let rows_in_all = tables.iter().map(|table| table.rows).sum();
    progress.send_modify(|progress| progress.rows_in_all = rows_in_all);
    let queue = Arc::new(Mutex::new(Queue { tables, rest: None }));
    // The first error drops the set, which ends the other tasks.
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

fn about(error: CopyError, table: &Table) -> CopyError {
    match error.has_code(&CHANGED) {
        true => CopyError::Changed(vec![table.name.to_string()]),
        false => error.about(&table.name),
    }
}
