//! Looks up a table and its size before a schema change, and runs the changes that need no shadow
//! table.

use std::time::Duration;

use quorate_mysqld::{AdminSession, AdminSessionError, TableName};
use quorate_sql::{quote, quote_name};
use quorate_types::SchemaChangeSpec;

use super::definition::count_partitions;
use super::estimate::InPlaceWork;
use super::{AlterError, OnlineAlterRejectionReason, session_settings};

/// The size below which a table counts as small. A plain `ALTER TABLE` of such a table keeps a
/// replica busy for about a second at most.
const SMALL_BYTES: u64 = 8 << 20;
const SMALL_ROWS: u64 = 100_000;
const ESTIMATE_ACTION: &str = "estimate the table's size";

/// An existing table with the server's estimate of its size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableSizeEstimate {
    /// The name as the server stores it and writes it to the binlog. A request may have spelled it
    /// in another letter case.
    pub name: TableName,
    /// The estimated number of rows.
    pub rows: u64,
    /// The estimated size of the data and the indexes.
    pub bytes: u64,
}

impl TableSizeEstimate {
    /// Looks up a table by name and estimates its size.
    ///
    /// # Errors
    /// Fails if the table does not exist.
    pub async fn find(session: &mut AdminSession, table: &TableName) -> Result<Self, AlterError> {
        let estimate = Self::from_statistics(session, table).await?;
        if !estimate.is_small() || estimate.file_bytes(session).await? < 2 * SMALL_BYTES {
            return Ok(estimate);
        }
        // The statistics show a small table, but its files are large. Either the rows were deleted,
        // or they were inserted so recently that the statistics do not include them yet.
        estimate.refresh(session).await
    }

    /// Updates the table's statistics, unless it is locked, and returns the new estimate.
    ///
    /// # Errors
    /// Fails if the table does not exist.
    pub async fn refresh(self, session: &mut AdminSession) -> Result<Self, AlterError> {
        let analyze = format!("ANALYZE LOCAL TABLE {}", self.name.quoted());
        session
            .run(ESTIMATE_ACTION, "SET SESSION lock_wait_timeout=1")
            .await?;
        let analyzed = session.run(ESTIMATE_ACTION, &analyze).await;
        let restore_timeout = "SET SESSION lock_wait_timeout=31536000";
        session.run(ESTIMATE_ACTION, restore_timeout).await?;
        match analyzed {
            Ok(_) => Self::from_statistics(session, &self.name).await,
            Err(_) => Ok(self),
        }
    }

    /// Returns the total size of the tablespaces that are named after the table, including those of
    /// its partitions.
    async fn file_bytes(&self, session: &mut AdminSession) -> Result<u64, AdminSessionError> {
        let name = format!("{}/{}", self.name.schema, self.name.table);
        let sql = format!(
            "SELECT SUM(TOTAL_EXTENTS * EXTENT_SIZE) FROM information_schema.FILES \
             WHERE SUBSTRING_INDEX(TABLESPACE_NAME, '#', 1) = {}",
            quote(&name)
        );
        let bytes = session.run(ESTIMATE_ACTION, &sql).await?.scalar();
        Ok(bytes.and_then(|bytes| bytes.parse().ok()).unwrap_or(0))
    }

    async fn from_statistics(
        session: &mut AdminSession,
        table: &TableName,
    ) -> Result<Self, AlterError> {
        let uncached = "SET SESSION information_schema_stats_expiry=0";
        session.run(ESTIMATE_ACTION, uncached).await?;
        let sql = format!(
            "SELECT TABLE_SCHEMA, TABLE_NAME, TABLE_ROWS, DATA_LENGTH + INDEX_LENGTH FROM information_schema.TABLES \
             WHERE TABLE_TYPE = 'BASE TABLE' AND {}",
            table.condition()
        );
        let result = session.run(ESTIMATE_ACTION, &sql).await?;
        let missing = || OnlineAlterRejectionReason::TableMissing {
            table: table.clone(),
        };
        let [schema, table, rows, bytes] = result.rows.first().ok_or_else(missing)?.texts();
        Ok(Self {
            name: TableName { schema, table },
            rows: rows.parse().unwrap_or_default(),
            bytes: bytes.parse().unwrap_or_default(),
        })
    }

    /// Returns a conservative estimate of the time that `work` takes on this table.
    ///
    /// # Errors
    /// Fails if the server rejects a query.
    pub async fn duration_of(
        &self,
        session: &mut AdminSession,
        work: InPlaceWork,
    ) -> Result<Duration, AdminSessionError> {
        // The statistics may not include recent inserts yet. A file grows in steps, so it has some unused space.
        let file_bytes = self.file_bytes(session).await?;
        let bytes = self.bytes.max(file_bytes.saturating_sub(2 * SMALL_BYTES));
        let rows = self.rows as f64 * bytes as f64 / self.bytes.max(1) as f64;
        let partitions = count_partitions(session, &self.name).await?;
        Ok(work.duration(rows as u64, bytes, partitions))
    }

    #[must_use]
    pub fn is_small(&self) -> bool {
        self.bytes < SMALL_BYTES && self.rows < SMALL_ROWS
    }

    /// Explains why the table cannot be altered online, and what the alternative costs.
    pub fn describe_refusal(&self, reason: &AlterError) -> String {
        format!(
            "{} cannot be altered online: {reason}. A plain ALTER TABLE would write about {} \
             MiB on each server, and no replica could take over until it has finished",
            self.name,
            self.bytes >> 20
        )
    }

    /// Alters the table directly with the given `ALGORITHM`. Returns false if the server cannot
    /// make the change that way.
    ///
    /// # Errors
    /// Fails if the server rejects the change, or if the statement is killed.
    pub async fn alter_with_algorithm(
        &self,
        session: &mut AdminSession,
        alteration: &SchemaChangeSpec,
        algorithm: &str,
    ) -> Result<bool, AdminSessionError> {
        /// Errors which mean that the change cannot be executed, or cannot be parsed, with this
        /// `ALGORITHM` clause. If the change itself is invalid, the next method that is tried
        /// reports that.
        const UNSUPPORTED_CODES: [u16; 8] = [1064, 1118, 1845, 1846, 4092, 4093, 4157, 4158];
        let (name, change) = (self.name.quoted(), &alteration.change);
        let sql = format!("ALTER TABLE {name} ALGORITHM={algorithm}, {change}");
        match session_settings::run_with_client_settings(
            session,
            alteration,
            ("alter the table without copying it", &sql),
        )
        .await
        {
            Err(error) if error.has_code(&UNSUPPORTED_CODES) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Alters the table directly with a plain `ALTER TABLE`, as a client would.
    ///
    /// # Errors
    /// Fails if the server rejects the change.
    pub async fn alter_directly(
        &self,
        session: &mut AdminSession,
        alteration: &SchemaChangeSpec,
    ) -> Result<(), AdminSessionError> {
        let action = "alter the table";
        // Keep the lock wait short, because all other statements on the table queue behind it.
        session
            .run(action, "SET SESSION lock_wait_timeout=1")
            .await?;
        let sql = format!("ALTER TABLE {} {}", self.name.quoted(), alteration.change);
        session_settings::run_with_client_settings(session, alteration, (action, &sql)).await
    }
}

/// Returns the `USE` statement that makes the table's schema the session's default.
pub(super) fn use_schema_sql(table: &TableName) -> String {
    format!("USE {}", quote_name(&table.schema))
}
