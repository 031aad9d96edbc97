//! Tables before they are changed, and changes that need no copy of ours.

use quorate_types::Alteration;

use super::{AlterError, terms};
use crate::session::control::{ControlError, Session, quote, quote_name};
use crate::session::verify::TableName;

/// A plain `ALTER TABLE` of a smaller table keeps a replica busy for about a second.
const SMALL_BYTES: u64 = 8 << 20;
const SMALL_ROWS: u64 = 100_000;
const WHAT: &str = "ask how large a table is";

/// A table as the server knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundTable {
    /// It is spelled as the log has it: a server may take names in any case.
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
        let found = Self::by_statistics(session, table).await?;
        if !found.is_small() || found.file_bytes(session).await? < 2 * SMALL_BYTES {
            return Ok(found);
        }
        // Its rows are gone, or have just come: the server counts them some seconds later.
        let analyze = format!("ANALYZE LOCAL TABLE {}", found.name.quoted());
        session.run(WHAT, "SET SESSION lock_wait_timeout=1").await?;
        let counted = session.run(WHAT, &analyze).await;
        let patient = "SET SESSION lock_wait_timeout=31536000";
        session.run(WHAT, patient).await?;
        match counted {
            Ok(_) => Self::by_statistics(session, table).await,
            Err(_) => Ok(found),
        }
    }

    /// Measures its own tablespaces, as far as they have its name.
    async fn file_bytes(&self, session: &mut Session) -> Result<u64, ControlError> {
        let name = format!("{}/{}", self.name.schema, self.name.table);
        let sql = format!(
            "SELECT SUM(TOTAL_EXTENTS * EXTENT_SIZE) FROM information_schema.FILES \
             WHERE SUBSTRING_INDEX(TABLESPACE_NAME, '#', 1) = {}",
            quote(&name)
        );
        let bytes = session.run(WHAT, &sql).await?.scalar();
        Ok(bytes.and_then(|bytes| bytes.parse().ok()).unwrap_or(0))
    }

    async fn by_statistics(session: &mut Session, table: &TableName) -> Result<Self, AlterError> {
        let uncached = "SET SESSION information_schema_stats_expiry=0";
        session.run(WHAT, uncached).await?;
        let sql = format!(
            "SELECT TABLE_SCHEMA, TABLE_NAME, TABLE_ROWS, DATA_LENGTH + INDEX_LENGTH FROM information_schema.TABLES \
             WHERE TABLE_TYPE = 'BASE TABLE' AND {}",
            table.condition()
        );
        let found = session.run(WHAT, &sql).await?;
        let missing = || AlterError::Refused(format!("there is no table {table}"));
        let [schema, table, rows, bytes] = found.rows.first().ok_or_else(missing)?.texts();
        Ok(Self {
            name: TableName { schema, table },
            rows: rows.parse().unwrap_or_default(),
            bytes: bytes.parse().unwrap_or_default(),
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
        /// The change cannot be made, or said, in this way: whoever goes on is told what is wrong with it.
        const OTHERWISE: [u16; 4] = [1064, 1845, 1846, 4092];
        let (name, change) = (self.name.quoted(), &alteration.change);
        let sql = format!("ALTER TABLE {name} ALGORITHM={algorithm}, {change}");
        match terms::run_as_asked(session, alteration, ("change the table at once", &sql)).await {
            Err(error) if error.has_code(&OTHERWISE) => Ok(false),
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
        Self::new(&alteration.schema, &alteration.table)
    }

    /// Gives the statement that makes the table's schema the session's default.
    pub(super) fn use_schema(&self) -> String {
        format!("USE {}", quote_name(&self.schema))
    }
}
