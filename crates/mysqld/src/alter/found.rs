//! Tables before they are changed, and changes that need no copy of ours.

use quorate_types::Alteration;

use super::{AlterError, terms};
use crate::session::control::{ControlError, Session, quote};
use crate::session::verify::TableName;

/// A plain `ALTER TABLE` of a smaller table keeps a replica busy for about a second.
const SMALL_BYTES: u64 = 8 << 20;
/// The server counts rows as they come, and their bytes some seconds later.
const SMALL_ROWS: u64 = 100_000;

/// A table as the server knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundTable {
    /// As the log has it: a server may take names in any case.
    pub name: TableName,
    /// About how many rows it has, and how many bytes they and their indexes take.
    pub rows: u64,
    pub bytes: u64,
}

impl FoundTable {
    /// Looks for a table by its name.
    ///
    /// # Errors
    /// If there is none.
    pub async fn find(session: &mut Session, table: &TableName) -> Result<Self, AlterError> {
        let what = "ask how large a table is";
        session
            .run(what, "SET SESSION information_schema_stats_expiry=0")
            .await?;
        let sql = format!(
            "SELECT TABLE_SCHEMA, TABLE_NAME, TABLE_ROWS, DATA_LENGTH + INDEX_LENGTH FROM information_schema.TABLES \
             WHERE TABLE_TYPE = 'BASE TABLE' AND TABLE_SCHEMA = {} AND TABLE_NAME = {}",
            quote(&table.schema),
            quote(&table.table)
        );
        let found = session.run(what, &sql).await?;
        let missing = || AlterError::Refused(format!("there is no table {table}"));
        let row = found.rows.first().ok_or_else(missing)?;
        let text = |at| row.text(at).unwrap_or_default();
        Ok(Self {
            name: TableName {
                schema: text(0),
                table: text(1),
            },
            rows: text(2).parse().unwrap_or_default(),
            bytes: text(3).parse().unwrap_or_default(),
        })
    }

    #[must_use]
    pub fn is_small(&self) -> bool {
        self.bytes < SMALL_BYTES && self.rows < SMALL_ROWS
    }

    /// Changes the table itself with this `ALGORITHM`: false if the server cannot.
    ///
    /// # Errors
    /// If the server refuses the change, or it was stopped.
    pub async fn change_by(
        &self,
        session: &mut Session,
        alteration: &Alteration,
        algorithm: &str,
    ) -> Result<bool, ControlError> {
        /// Not in this way, or not said in this way: whoever goes on is told what is wrong with it.
        const OTHERWISE: [u16; 4] = [1064, 1845, 1846, 4092];
        let (name, change) = (self.name.quoted(), &alteration.change);
        let sql = format!("ALTER TABLE {name} ALGORITHM={algorithm}, {change}");
        match terms::run_as_asked(session, alteration, ("change the table at once", &sql)).await {
            Err(error)
                if error
                    .server_code()
                    .is_some_and(|code| OTHERWISE.contains(&code)) =>
            {
                Ok(false)
            }
            done => done.map(|()| true),
        }
    }

    /// Changes the table itself, as any client would.
    ///
    /// # Errors
    /// If the server refuses the change.
    pub async fn change_plainly(
        &self,
        session: &mut Session,
        alteration: &Alteration,
    ) -> Result<(), ControlError> {
        let what = "change the table";
        // Everybody else waits behind it.
        session.run(what, "SET SESSION lock_wait_timeout=1").await?;
        let sql = format!("ALTER TABLE {} {}", self.name.quoted(), alteration.change);
        terms::run_as_asked(session, alteration, (what, &sql)).await
    }
}

impl TableName {
    #[must_use]
    pub fn of(alteration: &Alteration) -> Self {
        Self {
            schema: alteration.schema.clone(),
            table: alteration.table.clone(),
        }
    }
}
