//! The new table takes the old one's place.

use super::AlterError;
use super::company::refuse_company;
use super::copy::TableCopy;
use super::definition::{Definition, show_create, split_next_number};
use super::own_schema::OwnSchema;
use super::plan::MARK;
use super::statistics;
use crate::session::control::{ControlError, Session, quote};
use crate::session::verify::TableName;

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
        session
            .run("keep writes out of the tables", &sql)
            .await
            .map(drop)
    }

    /// A name for each lock on the table, which stays the same until its transaction ends.
    ///
    /// # Errors
    /// If the server refuses.
    pub async fn holders(&self, session: &mut Session) -> Result<Vec<String>, ControlError> {
        let sql = format!(
            "SELECT CONCAT_WS(' ', OWNER_THREAD_ID, OWNER_EVENT_ID) FROM performance_schema.metadata_locks \
             WHERE OBJECT_TYPE = 'TABLE' AND OBJECT_SCHEMA = {} AND OBJECT_NAME = {} AND LOCK_STATUS = 'GRANTED'",
            quote(&self.table.schema),
            quote(&self.table.table)
        );
        let found = session.run("see who uses the table", &sql).await?;
        Ok(found.rows.iter().filter_map(|row| row.text(0)).collect())
    }

    pub async fn unlock(&self, session: &mut Session) -> Result<(), ControlError> {
        session
            .run("let writes go on", "UNLOCK TABLES")
            .await
            .map(drop)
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
        session
            .run("prepare the end of the change", "COMMIT")
            .await?;
        Ok(())
    }

    /// Puts the new table in the old one's place. Both are locked, and have the same rows. Commits.
    ///
    /// # Errors
    /// Also if somebody gave the old one another definition. Then all is as before.
    pub async fn rename(&self, session: &mut Session) -> Result<(), AlterError> {
        let new = OwnSchema::new_table(&self.table);
        let (_, definition) = split_next_number(&show_create(session, &self.table).await?);
        if definition != self.definition {
            let why = format!("{} was changed by another statement meanwhile", self.table);
            return Err(AlterError::Refused(why));
        }
        refuse_company(session, &self.table).await?;
        self.number_on(session).await?;
        let what = "put the new table in the old one's place";
        let old = OwnSchema::old_table(&self.table);
        // Those with an older snapshot would see the new table as it was then: this gives them error 1412.
        let sql = format!(
            "ALTER TABLE {} DROP COLUMN {MARK}, ALGORITHM=INSTANT",
            new.quoted()
        );
        session.run(what, &sql).await?;
        let sql = format!(
            "RENAME TABLE {} TO {}, {} TO {}",
            self.table.quoted(),
            old.quoted(),
            new.quoted(),
            self.table.quoted()
        );
        session.run(what, &sql).await?;
        Ok(())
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
            let sql = format!(
                "ALTER TABLE {} AUTO_INCREMENT={next}, ALGORITHM=INPLACE",
                new.quoted()
            );
            session.run("go on with the numbers of rows", &sql).await?;
        }
        Ok(())
    }
}

/// With an INSTANT change, which not all tables can have: then they cannot be changed in this way.
pub(super) async fn add_mark(session: &mut Session, new: &TableName) -> Result<(), AlterError> {
    let sql = format!(
        "ALTER TABLE {} ADD COLUMN {MARK} TINYINT, ALGORITHM=INSTANT",
        new.quoted()
    );
    match session.run("prepare the end of the change", &sql).await {
        Err(error)
            if error
                .server_code()
                .is_some_and(|code| [1845, 1846].contains(&code)) =>
        {
            let why = "full-text indexes and ROW_FORMAT=COMPRESSED need a plain ALTER TABLE";
            Err(AlterError::Refused(why.to_owned()))
        }
        added => Ok(added.map(drop)?),
    }
}
