//! Detects the indexes that InnoDB builds while a session alters the tables of one schema.
//!
//! InnoDB gives a new id to every index that it builds, but listing those ids opens every table of the server. On a
//! server with many tables, the session's table scans are counted instead, which shows only whether any index was built.

use std::collections::BTreeSet;

use quorate_mysqld::{AdminSession, AdminSessionError};
use quorate_sql::quote;

/// The number of tablespaces up to which listing the index ids takes less than about a second.
const LISTED_TABLESPACES_MAX: u32 = 500;
const SCAN_STAGE: &str = "'stage/innodb/alter table (read PK and internal sort)'";
const ACTION: &str = "detect the indexes that a statement builds";

/// The state of a schema's indexes before a statement.
pub(super) enum IndexBuildDetector {
    Ids(BTreeSet<String>),
    ScanCount(u64),
}

/// The indexes that a statement has built and kept, counted over all partitions.
pub(super) struct IndexCounts {
    pub(super) built: usize,
    /// `None` if it is unknown which indexes were built. `built` then counts all of them.
    pub(super) kept: Option<usize>,
}

impl IndexBuildDetector {
    pub(super) async fn start(
        session: &mut AdminSession,
        schema: &str,
    ) -> Result<Self, AdminSessionError> {
        let sql = format!(
            "SELECT 1 FROM information_schema.INNODB_TABLESPACES_BRIEF LIMIT 1 OFFSET {LISTED_TABLESPACES_MAX}"
        );
        let has_many_tables = !session.run(ACTION, &sql).await?.rows.is_empty();
        if has_many_tables && let Some(count) = scan_count(session).await? {
            return Ok(Self::ScanCount(count));
        }
        Ok(Self::Ids(index_ids(session, schema).await?))
    }

    /// Returns the indexes that were built since [`Self::start`].
    pub(super) async fn finish(
        self,
        session: &mut AdminSession,
        schema: &str,
    ) -> Result<IndexCounts, AdminSessionError> {
        match self {
            Self::Ids(before) => {
                let after = index_ids(session, schema).await?;
                Ok(IndexCounts {
                    built: after.difference(&before).count(),
                    kept: Some(after.intersection(&before).count()),
                })
            }
            Self::ScanCount(before) => {
                let has_scanned = scan_count(session).await? != Some(before);
                let indexes = index_count(session, schema).await?;
                let built = if has_scanned { indexes } else { 0 };
                Ok(IndexCounts {
                    built,
                    kept: (!has_scanned).then_some(indexes),
                })
            }
        }
    }
}

async fn index_ids(
    session: &mut AdminSession,
    schema: &str,
) -> Result<BTreeSet<String>, AdminSessionError> {
    let sql = format!(
        "SELECT INDEX_ID FROM information_schema.INNODB_TABLES AS t \
         JOIN information_schema.INNODB_INDEXES USING (TABLE_ID) WHERE SUBSTRING_INDEX(t.NAME, '/', 1) = {}",
        quote(schema)
    );
    session.collect_rows(ACTION, &sql, |row| row.text(0)).await
}

/// Returns how often this session has scanned a table to build indexes, or `None` if the server does not count that.
async fn scan_count(session: &mut AdminSession) -> Result<Option<u64>, AdminSessionError> {
    let sql = format!(
        "SELECT s.COUNT_STAR FROM performance_schema.threads t \
         STRAIGHT_JOIN performance_schema.events_stages_summary_by_thread_by_event_name s \
         ON s.THREAD_ID = t.THREAD_ID AND s.EVENT_NAME = {SCAN_STAGE} \
         WHERE t.THREAD_ID = PS_CURRENT_THREAD_ID() AND t.INSTRUMENTED = 'YES' \
         AND (SELECT ENABLED FROM performance_schema.setup_instruments WHERE NAME = {SCAN_STAGE}) = 'YES' \
         AND (SELECT COUNT(*) FROM performance_schema.setup_consumers \
         WHERE NAME IN ('global_instrumentation', 'thread_instrumentation') AND ENABLED = 'YES') = 2"
    );
    let count = session.run(ACTION, &sql).await?.scalar();
    Ok(count.and_then(|count| count.parse().ok()))
}

async fn index_count(session: &mut AdminSession, schema: &str) -> Result<usize, AdminSessionError> {
    let schema = quote(schema);
    // A table without partitions has one row in `PARTITIONS`, and one without a key has a hidden index.
    let sql = format!(
        "SELECT (SELECT GREATEST(1, COUNT(DISTINCT INDEX_NAME)) FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = {schema}) \
         * (SELECT COUNT(*) FROM information_schema.PARTITIONS WHERE TABLE_SCHEMA = {schema})"
    );
    let count = session.run(ACTION, &sql).await?.scalar();
    count
        .and_then(|count| count.parse().ok())
        .ok_or(AdminSessionError::UnexpectedResponse { action: ACTION })
}
