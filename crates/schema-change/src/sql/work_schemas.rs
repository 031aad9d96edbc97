//! The two temporary schemas that an online schema change creates on the server.
//!
//! `quorate_alter` holds the shadow table and the progress table. `quorate_altered` receives the
//! original table at the cutover. Constraint names must be unique within a schema, so separate
//! schemas let the shadow table keep the original's names.

use quorate_binlog::{HIDDEN_COPY_OFFSET, HIDDEN_COPY_THREAD_ID};
use quorate_mysqld::{AdminSession, AdminSessionError, TableName};
use quorate_sql::{quote, quote_name};

use super::{AlterError, OnlineAlterRejectionReason, RETIRED_SCHEMA, SHADOW_SCHEMA, refuse};

/// The name of the progress table. Its only row stores the state of the online schema change as
/// text.
const PROGRESS_TABLE: &str = "quorate_note";
/// The comment of the progress table if the change is hidden from the feed's consumers.
const HIDDEN_COMMENT: &str = "hidden";
const MARK_ACTION: &str = "mark the session of an online schema change";

/// A namespace for the statements that manage the temporary schemas of an online schema change.
#[derive(Clone, Copy, Debug)]
pub struct AlterTempSchemaSql;

/// The state that an earlier online schema change left on the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InterruptedAlterState {
    /// The content of the progress row.
    pub progress: Option<String>,
    /// Whether the cutover has happened, so that only the original table remains to be dropped.
    pub is_cut_over: bool,
}

impl AlterTempSchemaSql {
    pub(super) fn shadow_table(table: &TableName) -> TableName {
        TableName::new(SHADOW_SCHEMA, &table.table)
    }

    pub(super) fn retired_table(table: &TableName) -> TableName {
        TableName::new(RETIRED_SCHEMA, &table.table)
    }

    /// Returns the table with the definitions of the original table's triggers. It exists only if there are any.
    pub(super) fn trigger_table() -> TableName {
        TableName::new(SHADOW_SCHEMA, "quorate_alter_triggers")
    }

    pub(super) fn progress_table() -> String {
        format!(
            "{}.{}",
            quote_name(SHADOW_SCHEMA),
            quote_name(PROGRESS_TABLE)
        )
    }

    /// Returns whether a table is in one of the temporary schemas, or has the name of one of Quorate's tables there.
    pub(crate) fn is_reserved(table: &TableName) -> bool {
        [SHADOW_SCHEMA, RETIRED_SCHEMA].contains(&table.schema.as_str())
            || table.table == PROGRESS_TABLE
            || table.table.starts_with("quorate_alter_")
    }

    /// Reads the state that an earlier online schema change left behind. Returns `None` if there is
    /// no progress table.
    ///
    /// # Errors
    /// Fails if a query fails.
    pub async fn read_leftovers(
        session: &mut AdminSession,
    ) -> Result<Option<InterruptedAlterState>, AdminSessionError> {
        let tables = Self::list_tables(session).await?;
        if !Self::has_progress_table(&tables) {
            return Ok(None);
        }
        let sql = format!("SELECT note FROM {}", Self::progress_table());
        let progress = session
            .run("read the progress of the online schema change", &sql)
            .await?;
        Ok(Some(InterruptedAlterState {
            progress: progress.scalar(),
            is_cut_over: tables.iter().any(|table| table.schema == RETIRED_SCHEMA),
        }))
    }

    /// Sets whether the feed hides the session's next transactions from its consumers. A change that the session begins
    /// stays hidden or visible for its whole life.
    ///
    /// # Errors
    /// Fails if the server rejects the settings.
    pub async fn set_hidden(
        session: &mut AdminSession,
        is_hidden: bool,
    ) -> Result<(), AdminSessionError> {
        let (thread_id, increment, offset) = match is_hidden {
            true => (
                HIDDEN_COPY_THREAD_ID.into(),
                "1",
                HIDDEN_COPY_OFFSET.to_string(),
            ),
            false => (session.id(), "DEFAULT", "DEFAULT".to_owned()),
        };
        let sql = format!(
            "SET SESSION pseudo_thread_id={thread_id}, SESSION auto_increment_increment={increment}, \
             SESSION auto_increment_offset={offset}"
        );
        session.execute(MARK_ACTION, &sql).await
    }

    /// Hides the session's transactions if those of the existing change are hidden. Every session must call this before
    /// it writes to the temporary schemas of a change that it has not begun.
    ///
    /// # Errors
    /// Fails if a query fails.
    pub async fn join_change(session: &mut AdminSession) -> Result<(), AdminSessionError> {
        let sql = format!(
            "SELECT TABLE_COMMENT FROM information_schema.TABLES WHERE {}",
            TableName::new(SHADOW_SCHEMA, PROGRESS_TABLE).condition()
        );
        let comment = session.run(MARK_ACTION, &sql).await?.scalar();
        Self::set_hidden(session, comment.as_deref() == Some(HIDDEN_COMMENT)).await
    }

    /// Returns the tables in both temporary schemas.
    pub(super) async fn list_tables(
        session: &mut AdminSession,
    ) -> Result<Vec<TableName>, AdminSessionError> {
        let sql = format!(
            "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES \
             WHERE TABLE_SCHEMA IN ({}, {})",
            quote(SHADOW_SCHEMA),
            quote(RETIRED_SCHEMA)
        );
        let action = "list the temporary tables of online schema changes";
        session
            .collect_rows(action, &sql, TableName::from_row)
            .await
    }

    /// Returns whether the progress table exists. It is created first and dropped last, so it
    /// proves that the schemas belong to Quorate.
    fn has_progress_table(tables: &[TableName]) -> bool {
        let mut tables = tables.iter();
        tables.any(|table| table.schema == SHADOW_SCHEMA && table.table == PROGRESS_TABLE)
    }

    /// Creates the shadow schema and the progress row, after dropping whatever an earlier change
    /// left behind. Commits.
    pub(super) async fn create(
        session: &mut AdminSession,
        progress: &str,
    ) -> Result<(), AlterError> {
        let tables = Self::list_tables(session).await?;
        if let Some(table) = tables
            .first()
            .filter(|_| !Self::has_progress_table(&tables))
        {
            return refuse(OnlineAlterRejectionReason::UnknownWorkTable {
                table: table.clone(),
            });
        }
        Self::drop_all(session).await?;
        let schema = format!(
            "CREATE DATABASE {} DEFAULT ENCRYPTION 'N'",
            quote_name(SHADOW_SCHEMA)
        );
        let comment = format!(
            "SELECT IF(@@pseudo_thread_id = {HIDDEN_COPY_THREAD_ID}, '{HIDDEN_COMMENT}', '')"
        );
        let comment = session.run(MARK_ACTION, &comment).await?.scalar();
        let (name, comment) = (Self::progress_table(), quote(&comment.unwrap_or_default()));
        let table = format!(
            "CREATE TABLE {name} (id TINYINT PRIMARY KEY, note LONGTEXT NOT NULL) \
             ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COMMENT={comment}"
        );
        let row = format!("INSERT INTO {name} VALUES (1, {})", quote(progress));
        for sql in [&schema, &table, &row, "COMMIT"] {
            session
                .run("create the schema for the shadow table", sql)
                .await?;
        }
        Ok(())
    }

    /// Updates the progress row as part of the open transaction, if there is one.
    pub async fn write_progress(
        session: &mut AdminSession,
        progress: &str,
    ) -> Result<(), AdminSessionError> {
        let sql = format!(
            "UPDATE {} SET note = {}",
            Self::progress_table(),
            quote(progress)
        );
        session
            .execute("save the progress of the online schema change", &sql)
            .await
    }

    pub(super) async fn create_retired_schema(
        session: &mut AdminSession,
    ) -> Result<(), AdminSessionError> {
        let schema = quote_name(RETIRED_SCHEMA);
        let sql = format!("CREATE DATABASE IF NOT EXISTS {schema} DEFAULT ENCRYPTION 'N'");
        session
            .execute("create the schema that receives the original table", &sql)
            .await
    }

    /// Drops the shadow table and the replaced original table, whichever exist. Keeps the progress
    /// table.
    pub async fn drop_tables(
        session: &mut AdminSession,
        table: &TableName,
    ) -> Result<(), AdminSessionError> {
        let action = "drop the temporary tables of the online schema change";
        let sql = format!(
            "DROP TABLE IF EXISTS {}, {}",
            Self::shadow_table(table).quoted(),
            Self::trigger_table().quoted()
        );
        session.run(action, &sql).await?;
        let sql = format!("DROP DATABASE IF EXISTS {}", quote_name(RETIRED_SCHEMA));
        session.execute(action, &sql).await
    }

    /// Drops both temporary schemas. The one with the progress table is dropped last.
    pub async fn drop_all(session: &mut AdminSession) -> Result<(), AdminSessionError> {
        for schema in [RETIRED_SCHEMA, SHADOW_SCHEMA] {
            let sql = format!("DROP DATABASE IF EXISTS {}", quote_name(schema));
            session
                .run(
                    "drop the temporary schemas of the online schema change",
                    &sql,
                )
                .await?;
        }
        Ok(())
    }
}
