//! Copies rows of one table from restored data to the live cluster, without locking the table.
//!
//! Each batch is one transaction, which commits only if its rows read back with the restored values. A run that fails or
//! is interrupted can therefore be repeated.

mod batch;
mod columns;
mod pass;
mod stored_column;

use anyhow::ensure;
use quorate_client::table_name::TableName;
use quorate_sql::{quote, quote_name};
use serde::Serialize;

use self::batch::BatchWriter;
use self::columns::RestoredColumns;
use self::pass::RowPasses;
use self::stored_column::contains_name;
use crate::SessionFactory;
use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::definitions::{
    SchemaObjectDefinition, SchemaObjectKind, SchemaObjectName,
};
use crate::initial_copy::json::parsers_agree;
use crate::initial_copy::objects::create_table;
use crate::initial_copy::write_zone::{UTC, WriteZone};

const ER_BAD_DB: u16 = 1049;
const ER_NO_SUCH_TABLE: u16 = 1146;

// The rows to restore, and how.
#[derive(Debug, clap::Args)]
pub struct RestoreRowsOptions {
    /// The table, which needs a primary key. It is created if it was dropped.
    #[arg(long, value_name = "DATABASE.TABLE")]
    pub table: TableName,
    /// Use only the restored rows that match this SQL condition. TIMESTAMP values are in UTC, or in --time-zone.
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
    /// Write to a table with triggers. They run for each row, so a total that one keeps may count the row twice.
    #[arg(long)]
    run_triggers: bool,
    /// The time zone of the application's sessions, such as +09:00, in which rows are written [default: the cluster's].
    #[arg(long, value_name = "ZONE", allow_hyphen_values = true)]
    time_zone: Option<String>,
    /// Write the rows. Without this, they are only counted.
    #[arg(long)]
    pub yes: bool,
}

impl RestoreRowsOptions {
    /// Returns whether missing rows are inserted, instead of columns being reverted.
    #[must_use]
    pub fn inserts(&self) -> bool {
        self.revert.is_empty()
    }

    /// Returns the time zone of `--where` and `--only-if`.
    fn condition_zone(&self) -> &str {
        self.time_zone.as_deref().unwrap_or(UTC)
    }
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
    open_restored: &SessionFactory,
    open_live: &SessionFactory,
) -> anyhow::Result<RestoreRowsReport> {
    let mut restored = CopyConnection::open(open_restored, "restored").await?;
    let mut live = CopyConnection::open(open_live, "live").await?;
    let TableName { schema, name } = options.table.clone();
    let select_schema = format!("USE {}", quote_name(&schema));
    restored.run("select the database", select_schema).await?;
    let kind = SchemaObjectKind::Table;
    let table = SchemaObjectName { kind, schema, name };
    let same_parser = parsers_agree(&mut restored, &mut live).await?;
    let mut columns = RestoredColumns::read(&mut restored, &table, options, same_parser).await?;
    let exists = object_exists(&mut live, &table).await?;
    ensure!(
        exists || options.inserts(),
        "the cluster has no {table}; omit --revert to create it"
    );
    if exists {
        columns.match_live_table(&mut live, options).await?;
    }
    let zone = WriteZone::resolve(&mut restored, &mut live, options.time_zone.as_deref()).await?;
    let mut warnings = warnings(&mut restored, &mut live, options, exists).await?;
    print_warnings(&warnings);
    live.close().await;

    let mut passes = RowPasses {
        reader: restored,
        checker: CopyConnection::open(open_restored, "restored").await?,
        writer: BatchWriter {
            open: open_live,
            columns: &columns,
            options,
            zone: &zone,
            live: None,
        },
    };
    let mut report = RestoreRowsReport::default();
    if !options.yes || !columns.layout.zone_dependence.is_empty() {
        report = passes.check(exists).await?;
        print_warnings(&report.warnings);
        warnings.append(&mut report.warnings);
    }
    if options.yes {
        if !exists {
            create(&mut passes.checker, open_live, options, table).await?;
        }
        report = passes.write().await?;
    }
    passes.writer.close().await;
    Ok(RestoreRowsReport { warnings, ..report })
}

fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        eprintln!("warning: {warning}");
    }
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

const SPECIFIC_ACCESS_DENIED: u16 = 1227;

/// Creates a dropped table, and its database if that was dropped too.
async fn create(
    restored: &mut CopyConnection,
    open_live: &SessionFactory,
    options: &RestoreRowsOptions,
    table: SchemaObjectName,
) -> anyhow::Result<()> {
    let schema = SchemaObjectName {
        kind: SchemaObjectKind::Schema,
        schema: table.schema.clone(),
        name: String::new(),
    };
    let mut live = CopyConnection::open(open_live, "live").await?;
    // A foreign key needs a lock on its parent, and that table's readers would queue behind the wait.
    let checks = !options.skip_foreign_key_checks;
    live.set(&format!("lock_wait_timeout=1, foreign_key_checks={checks}"))
        .await?;
    // Strict mode refuses some definitions that existed. An account without the privilege can still create all others.
    match live.set("innodb_strict_mode=0").await {
        Err(error) if error.has_code(&[SPECIFIC_ACCESS_DENIED]) => {}
        result => result?,
    }
    // Otherwise MySQL would give a `TIMESTAMP` column a default or an `ON UPDATE` clause that it did not have.
    live.set("explicit_defaults_for_timestamp=1").await?;
    for name in [schema, table] {
        if !object_exists(&mut live, &name).await? {
            let definition = SchemaObjectDefinition::read_for_creation(restored, name).await?;
            create_table(&mut live, &definition, false).await?;
        }
    }
    live.close().await;
    Ok(())
}

/// Describes the triggers that would run, or those of a dropped table. Fails if the rows are to be written, and the
/// user has not accepted that triggers run.
async fn check_triggers(
    restored: &mut CopyConnection,
    live: &mut CopyConnection,
    options: &RestoreRowsOptions,
    exists: bool,
) -> anyhow::Result<Vec<String>> {
    let (schema, name) = (quote(&options.table.schema), quote(&options.table.name));
    let events = match (exists, options.inserts()) {
        (false, _) => "'INSERT', 'UPDATE', 'DELETE'",
        (true, true) => "'INSERT'",
        (true, false) => "'UPDATE'",
    };
    let sql = format!(
        "SELECT CONCAT(TRIGGER_NAME, ' (', ACTION_TIMING, ' ', EVENT_MANIPULATION, ')') FROM information_schema.TRIGGERS \
         WHERE EVENT_OBJECT_SCHEMA = {schema} AND EVENT_OBJECT_TABLE = {name} AND EVENT_MANIPULATION IN ({events})"
    );
    // The live account may not be allowed to see triggers.
    let mut triggers = restored.query_names("list the triggers", &sql).await?;
    triggers.extend(live.query_names("list the triggers", &sql).await?);
    ensure!(
        !options.yes || !exists || triggers.is_empty() || options.run_triggers,
        "nothing was written, because these triggers of {} would run for each row, unless they have been dropped: {}. A \
         trigger that keeps a total in a restored row would count the rows twice. Read the triggers, and pass --run-triggers",
        options.table,
        Vec::from_iter(triggers).join(", ")
    );
    let effect = match exists {
        true => {
            "runs for each row, which needs --run-triggers. If it keeps a total in a row that was also restored, it counts these rows twice; \
                 repair that column last, with --revert"
        }
        false => {
            "is not created again; copy it from SHOW CREATE TRIGGER in `quorate sql --restored`"
        }
    };
    let describe = |trigger| format!("trigger {trigger} {effect}");
    Ok(triggers.iter().map(describe).collect())
}

/// Describes the effects of the mistake and of its repair beyond this table's rows.
async fn warnings(
    restored: &mut CopyConnection,
    live: &mut CopyConnection,
    options: &RestoreRowsOptions,
    exists: bool,
) -> anyhow::Result<Vec<String>> {
    let (schema, name) = (quote(&options.table.schema), quote(&options.table.name));
    let mut warnings = Vec::new();
    if !exists {
        warnings.push(format!(
            "the cluster has no table {}, so it has to be created",
            options.table
        ));
    }
    warnings.extend(check_triggers(restored, live, options, exists).await?);
    if !options.inserts() {
        let sql = format!(
            "SELECT COLUMN_NAME FROM information_schema.COLUMNS \
             WHERE TABLE_SCHEMA = {schema} AND TABLE_NAME = {name} AND EXTRA LIKE '%on update%'"
        );
        for column in live.query_names("list the columns", &sql).await? {
            if !contains_name(&options.revert, &column) {
                warnings.push(format!(
                    "column {column} gets the current time, unless you add it to --revert"
                ));
            }
        }
    }
    if options.inserts() && exists {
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
