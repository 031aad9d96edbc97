//! The new table takes the old one's place.

use super::company::refuse_company;
use super::copy::TableCopy;
use super::definition::{Definition, show_create, split_next_number};
use super::own_schema::OwnSchema;
use super::plan::MARK;
use super::{AlterError, refuse, statistics};
use crate::session::control::{ControlError, Session};
use crate::session::verify::TableName;

const PREPARE: &str = "prepare the end of the change";

impl TableCopy {
    /// Keeps everybody else out of both tables, and out of the note. The caller bounds how long that may be waited for:
    /// whoever comes later waits behind it.
    ///
    /// # Errors
    /// If it was stopped.
    pub async fn lock(&self, session: &mut Session) -> Result<(), ControlError> {
        let sql = format!(
            "LOCK TABLES {} WRITE, {} WRITE, {} WRITE",
            self.table.quoted(),
            OwnSchema::new_table(&self.table).quoted(),
            OwnSchema::note_table(),
        );
        session.execute("keep writes out of the tables", &sql).await
    }

    /// A name for each lock on the table, which stays the same until its transaction ends.
    ///
    /// # Errors
    /// If the server refuses.
    pub async fn holders(&self, session: &mut Session) -> Result<Vec<String>, ControlError> {
        let (schema, name) = self.table.literals();
        let sql = format!(
            "SELECT CONCAT_WS(' ', OWNER_THREAD_ID, OWNER_EVENT_ID) FROM performance_schema.metadata_locks \
             WHERE OBJECT_TYPE = 'TABLE' AND OBJECT_SCHEMA = {schema} AND OBJECT_NAME = {name} AND LOCK_STATUS = 'GRANTED'"
        );
        let what = "see who uses the table";
        session.list(what, &sql, |row| row.text(0)).await
    }

    pub async fn unlock(&self, session: &mut Session) -> Result<(), ControlError> {
        session.unlock_table().await
    }

    /// Has the new table ready for [`TableCopy::rename`], also after that failed halfway.
    ///
    /// # Errors
    /// If the server refuses.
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

    /// Puts the new table in the old one's place. Both are locked, and have the same rows. Commits.
    ///
    /// # Errors
    /// Also if somebody gave the old one another definition. Then all is as before.
    pub async fn rename(&self, session: &mut Session) -> Result<(), AlterError> {
        let (_, definition) = split_next_number(&show_create(session, &self.table).await?);
        if definition != self.definition {
            let why = format!("{} was changed by another statement meanwhile", self.table);
            return refuse(why);
        }
        refuse_company(session, &self.table).await?;
        self.number_on(session).await?;
        let what = "put the new table in the old one's place";
        let table = self.table.quoted();
        let old = OwnSchema::old_table(&self.table).quoted();
        let new = OwnSchema::new_table(&self.table).quoted();
        // Those with an older snapshot would see the new table as it was then: this gives them error 1412.
        let sql = format!("ALTER TABLE {new} DROP COLUMN {MARK}, ALGORITHM=INSTANT");
        session.run(what, &sql).await?;
        let sql = format!("RENAME TABLE {table} TO {old}, {new} TO {table}");
        Ok(session.execute(what, &sql).await?)
    }

    /// Numbers of rows that were deleted are not given again.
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
            session.run("go on with the numbers of rows", &sql).await?;
        }
        Ok(())
    }
}

/// Adds it by an INSTANT change, which not all tables can have: then they cannot be changed in this way.
pub(super) async fn add_mark(session: &mut Session, new: &TableName) -> Result<(), AlterError> {
    let new = new.quoted();
    let sql = format!("ALTER TABLE {new} ADD COLUMN {MARK} TINYINT, ALGORITHM=INSTANT");
    match session.run_unless(&[1845, 1846], PREPARE, &sql).await? {
        Some(_) => Ok(()),
        None => refuse("full-text indexes and ROW_FORMAT=COMPRESSED need a plain ALTER TABLE"),
    }
}
