//! The cutover of an online schema change: locks both tables and renames the shadow table into the
//! original's place.

use super::company::refuse_company;
use super::copy::TableCopy;
use super::definition::{Definition, show_create, split_next_number};
use super::own_schema::OwnSchema;
use super::plan::MARK;
use super::{AlterError, refuse, statistics};
use crate::session::control::{ControlError, Session};
use crate::session::verify::TableName;

const PREPARE: &str = "prepare the shadow table for the cutover";

impl TableCopy {
    /// Write-locks the original table, the shadow table and the progress table. The caller must
    /// limit how long this waits, because later statements on these tables queue behind the lock
    /// request.
    ///
    /// # Errors
    /// Fails if the statement is killed or times out.
    pub async fn lock(&self, session: &mut Session) -> Result<(), ControlError> {
        let sql = format!(
            "LOCK TABLES {} WRITE, {} WRITE, {} WRITE",
            self.table.quoted(),
            OwnSchema::new_table(&self.table).quoted(),
            OwnSchema::note_table(),
        );
        session.execute("lock the tables for the online schema change", &sql).await
    }

    /// Returns an identifier for each metadata lock that is held on the original table. An
    /// identifier stays the same until the transaction that holds the lock ends.
    ///
    /// # Errors
    /// Fails if the server rejects the query.
    pub async fn holders(&self, session: &mut Session) -> Result<Vec<String>, ControlError> {
        let (schema, name) = self.table.literals();
        let sql = format!(
            "SELECT CONCAT_WS(' ', OWNER_THREAD_ID, OWNER_EVENT_ID) FROM performance_schema.metadata_locks \
             WHERE OBJECT_TYPE = 'TABLE' AND OBJECT_SCHEMA = {schema} AND OBJECT_NAME = {name} AND LOCK_STATUS = 'GRANTED'"
        );
        let what = "list the metadata locks on the table";
        session.list(what, &sql, |row| row.text(0)).await
    }

    pub async fn unlock(&self, session: &mut Session) -> Result<(), ControlError> {
        session.unlock_table().await
    }

    /// Prepares the shadow table for [`TableCopy::rename`], and commits. Can be called again after
    /// a cutover that failed halfway.
    ///
    /// # Errors
    /// Fails if the server rejects a statement.
    pub async fn get_ready(&self, session: &mut Session) -> Result<(), AlterError> {
        let new = OwnSchema::new_table(&self.table);
        let definition = Definition::of(session, &new).await?;
        if definition.column(MARK).is_none() {
            add_mark(session, &new).await?;
        }
        self.number_on(session).await?;
        statistics::complete(session, &self.plan, &self.table, &new).await?;
        OwnSchema::make_room_for_old(session).await?;
        Ok(session.execute(PREPARE, "COMMIT").await?)
    }

    /// Renames the shadow table into the original's place, and commits. Both tables must be locked
    /// and contain the same rows.
    ///
    /// # Errors
    /// Fails if, for example, another statement has altered the original table. The original then
    /// stays in place.
    pub async fn rename(&self, session: &mut Session) -> Result<(), AlterError> {
        let (_, definition) = split_next_number(&show_create(session, &self.table).await?);
        if definition != self.definition {
            let why = format!("another statement altered {} during the online schema change", self.table);
            return refuse(why);
        }
        refuse_company(session, &self.table).await?;
        self.number_on(session).await?;
        let what = "swap the shadow table with the original table";
        let table = self.table.quoted();
        let old = OwnSchema::old_table(&self.table).quoted();
        let new = OwnSchema::new_table(&self.table).quoted();
        // Transactions with an older snapshot would see a partly filled shadow table. Dropping the
        // guard column makes them fail with error 1412 instead.
        let sql = format!("ALTER TABLE {new} DROP COLUMN {MARK}, ALGORITHM=INSTANT");
        session.run(what, &sql).await?;
        let sql = format!("RENAME TABLE {table} TO {old}, {new} TO {table}");
        Ok(session.execute(what, &sql).await?)
    }

    /// Raises the shadow table's `AUTO_INCREMENT` counter to that of the original, so that the
    /// values of deleted rows are not reused.
    async fn number_on(&self, session: &mut Session) -> Result<(), ControlError> {
        if self.sets_next_number {
            return Ok(());
        }
        let new = OwnSchema::new_table(&self.table);
        let (next, _) = split_next_number(&show_create(session, &self.table).await?);
        let (new_next, _) = split_next_number(&show_create(session, &new).await?);
        if let Some(next) = next.filter(|next| new_next.is_none_or(|new| new < *next)) {
            let new = new.quoted();
            let sql = format!("ALTER TABLE {new} AUTO_INCREMENT={next}, ALGORITHM=INPLACE");
            session.run("set the shadow table's AUTO_INCREMENT counter", &sql).await?;
        }
        Ok(())
    }
}

/// Adds the guard column [`MARK`] with `ALGORITHM=INSTANT`. Refuses tables that do not support
/// instant changes, because the cutover must drop the column instantly.
pub(super) async fn add_mark(session: &mut Session, new: &TableName) -> Result<(), AlterError> {
    let new = new.quoted();
    let sql = format!("ALTER TABLE {new} ADD COLUMN {MARK} TINYINT, ALGORITHM=INSTANT");
    match session.run_unless(&[1845, 1846], PREPARE, &sql).await? {
        Some(_) => Ok(()),
        None => refuse("tables with full-text indexes or ROW_FORMAT=COMPRESSED require a plain \
             ALTER TABLE"),
    }
}
