//! The reasons why an online schema change is refused at its start, or aborted later.

use std::time::Duration;

use quorate_binlog::EventError;
use quorate_mysql_wire::ServerError;
use quorate_mysqld::{TableName, comma_list};
use quorate_sql::quote_name;

use super::{RETIRED_SCHEMA, SHADOW_SCHEMA};

/// The reason why a table cannot be changed by an online schema change. The table stays unchanged.
#[derive(Debug, thiserror::Error)]
pub enum OnlineAlterRejectionReason {
    // The table is not supported.
    #[error("table {table} does not exist")]
    TableMissing { table: TableName },
    #[error("{table} uses a name that Quorate reserves for online schema changes")]
    ReservedName { table: TableName },
    #[error(
        "the schemas {SHADOW_SCHEMA} and {RETIRED_SCHEMA} are reserved for Quorate, but contain \
         the unknown table {table}"
    )]
    UnknownWorkTable { table: TableName },
    #[error("the trigger `{trigger}` cannot be moved to the changed table: {cause}")]
    Trigger { trigger: String, cause: String },
    #[error(
        "the CHECK constraint `{check}` references no column, so MySQL would drop it during the \
         cutover"
    )]
    ConstantCheck { check: String },
    /// The cutover needs to drop a column with `ALGORITHM=INSTANT`.
    #[error(
        "tables with full-text indexes, ROW_FORMAT=COMPRESSED or the maximum number of columns \
         require a plain ALTER TABLE"
    )]
    NoInstantColumns,
    #[error("MySQL rejected a statement that prepares the shadow table: {cause}")]
    ShadowTableRejected { cause: ServerError },
    #[error("CREATE TABLE ... LIKE does not reproduce the table's definition")]
    InexactCopy,
    #[error(transparent)]
    NoSharedKey(NoCommonUniqueKeyError),
    #[error(transparent)]
    ForeignKey(ForeignKeyRefusal),

    // The change is not supported, or a copy could give another result than a plain ALTER TABLE.
    #[error(
        "generated columns and functional indexes cannot be computed under ALLOW_INVALID_DATES"
    )]
    InvalidDatesInExpression,
    #[error(
        "the unique key column `{column}` holds invalid dates, or may hold them under ALLOW_INVALID_DATES"
    )]
    InvalidDatesInKey { column: String },
    #[error("the default of `{column}` cannot be computed under ALLOW_INVALID_DATES")]
    InvalidDatesInDefault { column: String },
    #[error("the CHAR column `{column}` cannot be copied under PAD_CHAR_TO_FULL_LENGTH")]
    PaddedChar { column: String },
    #[error(
        "MySQL would rewrite the new definition, such as a literal in a CHECK constraint, during \
         the cutover"
    )]
    UnstableDefinition,
    #[error(
        "a generated column or functional index depends on the TIMESTAMP column `{column}`, and \
         the copy could evaluate it in a different time zone"
    )]
    TimestampInExpression { column: String },
    #[error(
        "the new AUTO_INCREMENT column `{column}` would get values that depend on the order in \
         which rows are copied"
    )]
    NewAutoIncrement { column: String },
    #[error("the AUTO_INCREMENT column and the foreign key must be added by separate statements")]
    NumbersWithForeignKey,
    #[error(
        "the table was written repeatedly while its rows were numbered; stop its writers, and try again"
    )]
    NumberedRowsChanged,
    #[error(
        "the copy might convert the values of {} differently from a plain ALTER TABLE",
        quoted_list(.columns)
    )]
    UnsafeConversion { columns: Vec<String> },
    #[error("cannot determine what the ALTER TABLE does with column `{column}`")]
    UnexplainedColumn { column: String },
    #[error(
        "cannot determine which column of the original table supplies the values of `{column}`"
    )]
    UnknownSourceColumn { column: String },
    #[error("the new column `{column}` must allow NULL, or have a DEFAULT unless it is spatial")]
    NoImplicitDefault { column: String },

    /// An in-place `ALTER TABLE` keeps what other sessions computed under their own settings, but the copy evaluates
    /// the table's expressions again. This is found only when the copy reaches such a row.
    #[error(
        "the table cannot be altered online, because an existing row is rejected or changed when it is \
         inserted again: {detail}"
    )]
    RowNotReproducible { detail: String },

    // Other sessions, or the transactions in the log, keep the change from finishing.
    #[error("another statement altered {table} during the online schema change")]
    ConcurrentAlter { table: TableName },
    #[error(
        "failed to lock {table}: a transaction held it during every attempt; commit or roll back \
         that transaction first"
    )]
    TableLocked { table: TableName },
    #[error(
        "a prepared XA transaction blocks the online schema change; commit it or roll it back first"
    )]
    PreparedXaTransaction,
    #[error(
        "the cutover did not finish in {attempts} consecutive attempts, with a time limit of up to \
         {time_limit:?}; try again when the write load is lower"
    )]
    CutoverTooSlow { time_limit: Duration, attempts: u32 },
    #[error(
        "a statement without row events modified the table during the online schema change: \
         {statement}"
    )]
    UntrackedStatement { statement: String },
    #[error("failed to read the changed rows from a binlog event: {0}")]
    UnreadableEvent(EventError),
    #[error("the key in a row event does not match the type of the table's key column")]
    KeyTypeMismatch,
    #[error(
        "the shadow table does not match the original table, which was left unchanged: {detail}"
    )]
    RowMismatch { detail: String },
    #[error(
        "the shadow table does not have the definition that the ALTER TABLE produced; the original \
         table was left unchanged"
    )]
    DefinitionMismatch,
    /// A row violates a new foreign key. The text is that of MySQL's error 1452.
    #[error("Cannot add or update a child row: a foreign key constraint fails ({constraint})")]
    OrphanRow { constraint: String },
}

/// The reason why a foreign key keeps a table from being changed online.
#[derive(Debug, thiserror::Error)]
pub enum ForeignKeyRefusal {
    #[error("a foreign key references {parent}, which is not an existing InnoDB table")]
    ParentMissing { parent: TableName },
    #[error(
        "the change alters the column `{column}`, which the foreign key `{key}` of {child} references"
    )]
    ReferencedColumnChanged {
        column: String,
        key: String,
        child: TableName,
    },
    #[error(
        "the foreign key `{key}` of {child} needs an unpartitioned table with a unique key on exactly the \
         referenced columns"
    )]
    NoReferencedKey { key: String, child: TableName },
    #[error(
        "the foreign key `{key}` depends on rows of {parent} that its foreign key `{cause}` changes by a \
         cascade, and the binlog does not record cascades"
    )]
    UnloggedParentChanges {
        key: String,
        parent: TableName,
        cause: String,
    },
    #[error(
        "cannot find the rows that a parent's changes affect through the foreign key `{key}`: its columns \
         must have a visible index and the parent's types, and the change may only widen them"
    )]
    Untrackable { key: String },
    #[error(
        "the foreign key `{key}` has ON UPDATE CASCADE, and only some of its columns are in the unique key by \
         which rows are copied"
    )]
    CascadesIntoPartOfKey { key: String },
    #[error("the foreign keys cannot be added to the shadow table exactly: {detail}")]
    NotReproducible { detail: String },
}

/// The reason why no unique key can match rows between the original table and the shadow table.
#[derive(Debug, thiserror::Error)]
pub enum NoCommonUniqueKeyError {
    #[error("the table has no visible unique key on NOT NULL columns")]
    NoUniqueKey,
    #[error("the change drops a column of the unique key `{index}`")]
    ColumnDropped { index: String },
    #[error("the change removes the unique key `{index}`")]
    KeyRemoved { index: String },
    #[error("the table's unique key contains the generated column `{column}`")]
    GeneratedColumn { column: String },
    #[error("the change gives the key column `{column}` an incompatible type")]
    IncompatibleType { column: String },
    #[error(
        "the key column `{column}` has the type {data_type}, which cannot be used to track \
         changed rows"
    )]
    UnsupportedType { column: String, data_type: String },
    #[error(
        "the unique key has a prefix of `{column}`, whose collation sorts prefixes differently \
         from complete values"
    )]
    UnorderedPrefix { column: String },
    #[error(
        "the TIMESTAMP key column `{column}` requires copying in UTC, but a conversion, default or \
         CHECK constraint depends on the time zone"
    )]
    TimeZoneDependent { column: String },
}

fn quoted_list(columns: &[String]) -> String {
    comma_list(columns.iter().map(|column| quote_name(column)))
}
