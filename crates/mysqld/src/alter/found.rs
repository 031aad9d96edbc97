//! Looks up a table and its size before a schema change, and runs the changes that need no shadow
//! table.

use quorate_types::Alteration;

use super::{AlterError, terms};
use crate::session::control::{ControlError, Session, quote, quote_name};
use crate::session::verify::TableName;

/// The size below which a table counts as small. A plain `ALTER TABLE` of such a table keeps a
/// replica busy for about a second at most.
const SMALL_BYTES: u64 = 8 << 20;
const SMALL_ROWS: u64 = 100_000;
const WHAT: &str = "estimate the table's size";

/// An existing table with the server's estimate of its size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundTable {
    /// The name as the server stores it and writes it to the binlog. A request may have spelled it
    /// in another letter case.
    pub name: TableName,
    /// The estimated number of rows.
    pub rows: u64,
    /// The estimated size of the data and the indexes.
    pub bytes: u64,
}

impl FoundTable {
    /// Looks up a table by name and estimates its size.
    ///
    /// # Errors
    /// Fails if the table does not exist.
    pub async fn find(session: &mut Session, table: &TableName) -> Result<Self, AlterError> {
        let found = Self::by_statistics(session, table).await?;
        if !found.is_small() || found.file_bytes(session).await? < 2 * SMALL_BYTES {
            return Ok(found);
        }
        // The statistics show a small table, but its files are large. Either the rows were deleted,
        // or they were inserted so recently that the statistics do not include them yet.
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

    /// Returns the total size of the tablespaces that are named after the table, including those of
    /// its partitions.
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
        let missing = || AlterError::Refused(format!("table {table} does not exist"));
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

    /// Alters the table directly with the given `ALGORITHM`. Returns false if the server cannot
    /// make the change that way.
    ///
    /// # Errors
    /// Fails if the server rejects the change, or if the statement is killed.
    pub async fn change_by(
        &self,
        session: &mut Session,
        alteration: &Alteration,
        algorithm: &str,
    ) -> Result<bool, ControlError> {
        /// Errors which mean that the change cannot be executed, or cannot be parsed, with this
        /// `ALGORITHM` clause. If the change itself is invalid, the next method that is tried
        /// reports that.
        const OTHERWISE: [u16; 4] = [1064, 1845, 1846, 4092];
        let (name, change) = (self.name.quoted(), &alteration.change);
        let sql = format!("ALTER TABLE {name} ALGORITHM={algorithm}, {change}");
        match terms::run_as_asked(session, alteration, ("alter the table without copying it", &sql)).await {
            Err(error) if error.has_code(&OTHERWISE) => Ok(false),
            done => done.map(|()| true),
        }
    }

    /// Alters the table directly with a plain `ALTER TABLE`, as a client would.
    ///
    /// # Errors
    /// Fails if the server rejects the change.
    pub async fn change_plainly(
        &self,
        session: &mut Session,
        alteration: &Alteration,
    ) -> Result<(), ControlError> {
        let what = "alter the table";
        // Keep the lock wait short, because all other statements on the table queue behind it.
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

    /// Returns the `USE` statement that makes the table's schema the session's default.
    pub(super) fn use_schema(&self) -> String {
        format!("USE {}", quote_name(&self.schema))
    }
}
