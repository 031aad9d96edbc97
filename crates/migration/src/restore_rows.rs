//! Copies rows of one table from restored data to the live cluster, without locking the table.
//!
//! Each batch is one transaction, which commits only if its rows read back with the restored values. A run that fails or
//! is interrupted can therefore be repeated.

mod batch;
mod columns;

use anyhow::ensure;
use quorate_client::output::progress::{ProgressMeter, ProgressTotal, ProgressUnit};
use quorate_client::table_name::TableName;
use quorate_sql::quote;
use serde::Serialize;

use self::batch::BatchWriter;
use self::columns::RestoredColumns;
use crate::SessionFactory;
use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::definitions::{
    SchemaObjectDefinition, SchemaObjectKind, SchemaObjectName,
};
use crate::initial_copy::objects::create_table;

const BATCH_ROWS: usize = 200;
const BATCH_BYTES: usize = 256 << 10;
const ER_BAD_DB: u16 = 1049;
const ER_NO_SUCH_TABLE: u16 = 1146;

// The rows to restore, and how.
#[derive(Debug, clap::Args)]
pub struct RestoreRowsOptions {
    /// The table, which needs a primary key. It is created if it was dropped.
    #[arg(long, value_name = "DATABASE.TABLE")]
    pub table: TableName,
    /// Use only the restored rows that match this SQL condition. TIMESTAMP values are in UTC.
    #[arg(long = "where", value_name = "CONDITION")]
    condition: Option<String>,
    /// Undo an UPDATE: instead of inserting missing rows, give these columns of existing rows their restored values.
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',')]
    pub revert: Vec<String>,
    /// With --revert: change only the live rows that match this SQL condition, to keep later changes.
    #[arg(long, value_name = "CONDITION", requires = "revert")]
    only_if: Option<String>,
    /// Accept other values than the restored ones in these columns, for example because a trigger always sets them.
    #[arg(
        long,
        value_name = "COLUMNS",
        value_delimiter = ',',
        conflicts_with = "revert"
    )]
    may_differ: Vec<String>,
    /// Do not check foreign keys, for rows that reference each other.
    #[arg(long, conflicts_with = "revert")]
    skip_foreign_key_checks: bool,
    /// Write the rows. Without this, they are only counted.
    #[arg(long)]
    pub yes: bool,
}

/// The result of `quorate restore-rows`.
#[derive(Debug, Default, Serialize)]
pub struct RestoreRowsReport {
    /// The restored rows that match the condition.
    pub restored_rows: u64,
    /// The rows that are missing from the live table, or whose reverted columns differ there.
    pub affected_rows: u64,
    /// The rows that were written, compared and committed.
    pub written_rows: u64,
    /// The rows whose key exists with other values. With `--revert`, those that are missing or excluded.
    pub skipped_rows: u64,
    pub warnings: Vec<String>,
}

pub async fn restore_rows(
    options: &RestoreRowsOptions,
    restored: &SessionFactory,
    live: &SessionFactory,
) -> anyhow::Result<RestoreRowsReport> {
    let mut restored = CopyConnection::open(restored, "restored").await?;
    let mut live = CopyConnection::open(live, "live").await?;
    // Without gap locks, the application's inserts never wait.
    let checks = !options.skip_foreign_key_checks;
    live.set(&format!(
        "transaction_isolation='READ-COMMITTED', foreign_key_checks={checks}"
    ))
    .await?;
    let TableName { schema, name } = options.table.clone();
    let table = SchemaObjectName {
        kind: SchemaObjectKind::Table,
        schema,
        name,
    };
    let columns = RestoredColumns::read(&mut restored, &table, options).await?;
    let exists = object_exists(&mut live, &table).await?;
    ensure!(
        exists || options.revert.is_empty(),
        "the cluster has no {table}; omit --revert to create it"
    );
    if exists {
        columns
            .ensure_unchanged(&mut live, options.revert.is_empty())
            .await?;
    }
    let report = RestoreRowsReport {
        warnings: warnings(&mut restored, &mut live, options, exists).await?,
        ..RestoreRowsReport::default()
    };
    for warning in &report.warnings {
        eprintln!("warning: {warning}");
    }
    if !exists && options.yes {
        create(&mut restored, &mut live, table).await?;
    }

    copy_rows(
        restored,
        BatchWriter {
            live,
            columns,
            options,
        },
        exists,
        report,
    )
    .await
}

/// `exists` is whether the live table existed at the start.
async fn copy_rows(
    mut restored: CopyConnection,
    mut writer: BatchWriter<'_>,
    exists: bool,
    mut report: RestoreRowsReport,
) -> anyhow::Result<RestoreRowsReport> {
    let (action, options) = ("read the rows", writer.options);
    let condition = options.condition.as_deref().unwrap_or("TRUE");
    restored
        .begin_rows(
            action,
            &format!(
                "{} WHERE ({condition}\n)",
                writer.columns.layout.select_on_source(false)
            ),
        )
        .await?;
    let mut progress = ProgressMeter::new(ProgressUnit::Rows);
    let (mut batch, mut bytes, mut is_last) = (Vec::new(), 0, false);
    while !is_last {
        let row = restored.next_row(action).await?;
        is_last = row.is_none();
        bytes += row
            .iter()
            .flat_map(|row| &row.0)
            .flatten()
            .map(|value| value.len())
            .sum::<usize>();
        batch.extend(row);
        if is_last || batch.len() == BATCH_ROWS || bytes >= BATCH_BYTES {
            report.restored_rows += batch.len() as u64;
            match exists || options.yes {
                true => writer.apply(&batch, &mut report).await.map_err(|error| {
                    match report.written_rows {
                        0 => error,
                        rows => error.context(format!("stopped after writing {rows} rows")),
                    }
                })?,
                false => report.affected_rows = report.restored_rows,
            }
            (batch, bytes) = (Vec::new(), 0);
            progress.update(report.restored_rows, ProgressTotal::Unknown, |amount| {
                format!("compared {amount}")
            });
        }
    }
    writer.live.close().await;
    Ok(report)
}

async fn object_exists(conn: &mut CopyConnection, name: &SchemaObjectName) -> anyhow::Result<bool> {
    match conn
        .run("read the definition", format!("SHOW CREATE {name}"))
        .await
    {
        Err(error) if error.has_code(&[ER_BAD_DB, ER_NO_SUCH_TABLE]) => Ok(false),
        result => Ok(result.map(|_| true)?),
    }
}

/// Creates a dropped table, and its database if that was dropped too.
async fn create(
    restored: &mut CopyConnection,
    live: &mut CopyConnection,
    table: SchemaObjectName,
) -> anyhow::Result<()> {
    let schema = SchemaObjectName {
        kind: SchemaObjectKind::Schema,
        schema: table.schema.clone(),
        name: String::new(),
    };
    // A foreign key needs a lock on its parent, and that table's readers would queue behind the wait.
    live.set("lock_wait_timeout=1").await?;
    for name in [schema, table] {
        if !object_exists(live, &name).await? {
            create_table(
                live,
                &SchemaObjectDefinition::read(restored, name, String::new()).await?,
                false,
            )
            .await?;
        }
    }
    live.set("lock_wait_timeout=DEFAULT").await?;
    Ok(live.reset().await?)
}

/// Describes the effects of the mistake and of its repair beyond this table's rows.
async fn warnings(
    restored: &mut CopyConnection,
    live: &mut CopyConnection,
    options: &RestoreRowsOptions,
    exists: bool,
) -> anyhow::Result<Vec<String>> {
    let (schema, name) = (quote(&options.table.schema), quote(&options.table.name));
    let sql = format!(
        "SELECT CONCAT(TRIGGER_NAME, ' (', ACTION_TIMING, ' ', EVENT_MANIPULATION, ')') FROM information_schema.TRIGGERS \
         WHERE EVENT_OBJECT_SCHEMA = {schema} AND EVENT_OBJECT_TABLE = {name}"
    );
    // The live account may not be allowed to see triggers.
    let mut triggers = restored.query_names("list the triggers", &sql).await?;
    triggers.extend(live.query_names("list the triggers", &sql).await?);
    let mut warnings = Vec::new();
    if !exists {
        warnings.push(format!(
            "the cluster has no table {}, so it has to be created",
            options.table
        ));
    }
    let effect = match exists {
        true => {
            "is not suspended. If it keeps a total in a row that was also restored, it counts these rows twice; \
                 repair that column last, with --revert"
        }
        false => {
            "is not created again; copy it from SHOW CREATE TRIGGER in `quorate sql --restored`"
        }
    };
    warnings.extend(
        triggers
            .iter()
            .map(|trigger| format!("trigger {trigger} {effect}")),
    );
    if !options.revert.is_empty() {
        let sql = format!(
            "SELECT COLUMN_NAME FROM information_schema.COLUMNS \
             WHERE TABLE_SCHEMA = {schema} AND TABLE_NAME = {name} AND EXTRA LIKE '%on update%'"
        );
        for column in live.query_names("list the columns", &sql).await? {
            if !options
                .revert
                .iter()
                .any(|name| name.trim().eq_ignore_ascii_case(&column))
            {
                warnings.push(format!(
                    "column {column} gets the current time, unless you add it to --revert"
                ));
            }
        }
    }
    if options.revert.is_empty() && exists {
        let sql = format!(
            "SELECT DISTINCT CONSTRAINT_SCHEMA, TABLE_NAME, DELETE_RULE FROM information_schema.REFERENTIAL_CONSTRAINTS \
             WHERE UNIQUE_CONSTRAINT_SCHEMA = {schema} AND REFERENCED_TABLE_NAME = {name} AND DELETE_RULE IN ('CASCADE', 'SET NULL')"
        );
        for [schema, child, rule] in restored.query_rows("list the foreign keys", &sql).await? {
            let how = if rule == "CASCADE" {
                ""
            } else {
                ", with --revert"
            };
            warnings.push(format!(
                "{schema}.{child} has ON DELETE {rule}; restore its rows next{how}"
            ));
        }
    }
    Ok(warnings)
}
