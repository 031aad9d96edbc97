//! What the server holds while a table is changed: the new table and a note in one schema, and at the end the old table
//! in another one. So explicit names of constraints, of which a schema has each once, stay as they are.

use super::{AlterError, refuse};
use crate::session::control::{ControlError, Session, quote, quote_name};
use crate::session::verify::TableName;

pub(super) const NEW: &str = "quorate_alter";
const OLD: &str = "quorate_altered";
/// A table with one row and one text.
const NOTE: &str = "quorate_note";

/// Namespace for the statements about these schemas.
#[derive(Clone, Copy, Debug)]
pub struct OwnSchema;

/// What an earlier change left.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leftovers {
    pub note: Option<String>,
    /// The new table is in the old one's place: only the old one is left to be dropped.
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

    /// Whether a table is one of these, or would be taken for the note.
    pub(super) fn is_own(table: &TableName) -> bool {
        [NEW, OLD].contains(&table.schema.as_str()) || table.table == NOTE
    }

    /// What is there now; none if nothing is.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn leftovers(session: &mut Session) -> Result<Option<Leftovers>, ControlError> {
        let tables = Self::tables(session).await?;
        if !Self::has_note(&tables) {
            return Ok(None);
        }
        let sql = format!("SELECT note FROM {}", Self::note_table());
        let note = session.run("read how far a change is", &sql).await?;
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
        let what = "look for a table that is being changed";
        session.list(what, &sql, TableName::of_row).await
    }

    /// It is made first and dropped last.
    fn has_note(tables: &[TableName]) -> bool {
        let mut tables = tables.iter();
        tables.any(|table| table.schema == NEW && table.table == NOTE)
    }

    /// Makes the first schema with a note in it, in the place of what an earlier change left.
    pub(super) async fn begin(session: &mut Session, note: &str) -> Result<(), AlterError> {
        let tables = Self::tables(session).await?;
        if let Some(table) = tables.first().filter(|_| !Self::has_note(&tables)) {
            return refuse(format!(
                "the schemas {NEW} and {OLD} must be Quorate's own: {table}"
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
            session.run("make room for a new table", sql).await?;
        }
        Ok(())
    }

    /// Writes in the transaction that is open, if there is one.
    pub async fn write_note(session: &mut Session, note: &str) -> Result<(), ControlError> {
        let sql = format!("UPDATE {} SET note = {}", Self::note_table(), quote(note));
        session.execute("note how far a change is", &sql).await
    }

    pub(super) async fn make_room_for_old(session: &mut Session) -> Result<(), ControlError> {
        let schema = quote_name(OLD);
        let sql = format!("CREATE DATABASE IF NOT EXISTS {schema} DEFAULT ENCRYPTION 'N'");
        session.execute("make room for the old table", &sql).await
    }

    /// Drops the tables, and leaves the note.
    pub async fn drop_tables(session: &mut Session, table: &TableName) -> Result<(), ControlError> {
        let what = "drop what a change left";
        let sql = format!("DROP TABLE IF EXISTS {}", Self::new_table(table).quoted());
        session.run(what, &sql).await?;
        let sql = format!("DROP DATABASE IF EXISTS {}", quote_name(OLD));
        session.execute(what, &sql).await
    }

    /// Removes everything, the note last.
    pub async fn remove(session: &mut Session) -> Result<(), ControlError> {
        for schema in [OLD, NEW] {
            let sql = format!("DROP DATABASE IF EXISTS {}", quote_name(schema));
            session.run("drop what a change left", &sql).await?;
        }
        Ok(())
    }
}
