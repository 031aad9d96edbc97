//! The two temporary schemas that an online schema change creates on the server.
//!
//! `quorate_alter` holds the shadow table and the progress table. `quorate_altered` receives the
//! original table at the cutover. Constraint names must be unique within a schema, so separate
//! schemas let the shadow table keep the original's names.

use super::{AlterError, refuse};
use crate::session::control::{ControlError, Session, quote, quote_name};
use crate::session::verify::TableName;

pub(super) const NEW: &str = "quorate_alter";
const OLD: &str = "quorate_altered";
/// The name of the progress table. Its only row stores the state of the online schema change as
/// text.
const NOTE: &str = "quorate_note";

/// A namespace for the statements that manage the temporary schemas of an online schema change.
#[derive(Clone, Copy, Debug)]
pub struct OwnSchema;

/// The state that an earlier online schema change left on the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leftovers {
    /// The content of the progress row.
    pub note: Option<String>,
    /// Whether the cutover has happened, so that only the original table remains to be dropped.
    pub is_renamed: bool,
}

impl OwnSchema {
    pub(super) fn new_table(table: &TableName) -> TableName {
        TableName::new(NEW, &table.table)
    }

    pub(super) fn old_table(table: &TableName) -> TableName {
        TableName::new(OLD, &table.table)
    }

    pub(super) fn note_table() -> String {
        format!("{}.{}", quote_name(NEW), quote_name(NOTE))
    }

    /// Returns whether a table is in one of the temporary schemas, or has the name of the progress
    /// table.
    pub(super) fn is_own(table: &TableName) -> bool {
        [NEW, OLD].contains(&table.schema.as_str()) || table.table == NOTE
    }

    /// Reads the state that an earlier online schema change left behind. Returns `None` if there is
    /// no progress table.
    ///
    /// # Errors
    /// Fails if a query fails.
    pub async fn leftovers(session: &mut Session) -> Result<Option<Leftovers>, ControlError> {
        let tables = Self::tables(session).await?;
        if !Self::has_note(&tables) {
            return Ok(None);
        }
        let sql = format!("SELECT note FROM {}", Self::note_table());
        let note = session.run("read the progress of the online schema change", &sql).await?;
        Ok(Some(Leftovers {
            note: note.scalar(),
            is_renamed: tables.iter().any(|table| table.schema == OLD),
        }))
    }

    async fn tables(session: &mut Session) -> Result<Vec<TableName>, ControlError> {
        let sql = format!(
            "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES \
             WHERE TABLE_SCHEMA IN ({}, {})",
            quote(NEW),
            quote(OLD)
        );
        let what = "list the temporary tables of online schema changes";
        session.list(what, &sql, TableName::of_row).await
    }

    /// Returns whether the progress table exists. It is created first and dropped last, so it
    /// proves that the schemas belong to Quorate.
    fn has_note(tables: &[TableName]) -> bool {
        let mut tables = tables.iter();
        tables.any(|table| table.schema == NEW && table.table == NOTE)
    }

    /// Creates the shadow schema and the progress row, after dropping whatever an earlier change
    /// left behind. Commits.
    pub(super) async fn begin(session: &mut Session, note: &str) -> Result<(), AlterError> {
        let tables = Self::tables(session).await?;
        if let Some(table) = tables.first().filter(|_| !Self::has_note(&tables)) {
            return refuse(format!(
                "the schemas {NEW} and {OLD} are reserved for Quorate, but contain the unknown \
                 table {table}"
            ));
        }
        Self::remove(session).await?;
        let schema = format!("CREATE DATABASE {} DEFAULT ENCRYPTION 'N'", quote_name(NEW));
        let name = Self::note_table();
        let table = format!(
            "CREATE TABLE {name} (id TINYINT PRIMARY KEY, note LONGTEXT NOT NULL) \
             ENGINE=InnoDB DEFAULT CHARSET=utf8mb4"
        );
        let row = format!("INSERT INTO {name} VALUES (1, {})", quote(note));
        for sql in [&schema, &table, &row, "COMMIT"] {
            session.run("create the schema for the shadow table", sql).await?;
        }
        Ok(())
    }

    /// Updates the progress row as part of the open transaction, if there is one.
    pub async fn write_note(session: &mut Session, note: &str) -> Result<(), ControlError> {
        let sql = format!("UPDATE {} SET note = {}", Self::note_table(), quote(note));
        session.execute("save the progress of the online schema change", &sql).await
    }

    pub(super) async fn make_room_for_old(session: &mut Session) -> Result<(), ControlError> {
        let schema = quote_name(OLD);
        let sql = format!("CREATE DATABASE IF NOT EXISTS {schema} DEFAULT ENCRYPTION 'N'");
        session.execute("create the schema that receives the original table", &sql).await
    }

    /// Drops the shadow table and the replaced original table, whichever exist. Keeps the progress
    /// table.
    pub async fn drop_tables(session: &mut Session, table: &TableName) -> Result<(), ControlError> {
        let what = "drop the temporary tables of the online schema change";
        let sql = format!("DROP TABLE IF EXISTS {}", Self::new_table(table).quoted());
        session.run(what, &sql).await?;
        let sql = format!("DROP DATABASE IF EXISTS {}", quote_name(OLD));
        session.execute(what, &sql).await
    }

    /// Drops both temporary schemas. The one with the progress table is dropped last.
    pub async fn remove(session: &mut Session) -> Result<(), ControlError> {
        for schema in [OLD, NEW] {
            let sql = format!("DROP DATABASE IF EXISTS {}", quote_name(schema));
            session.run("drop the temporary schemas of the online schema change", &sql).await?;
        }
        Ok(())
    }
}
