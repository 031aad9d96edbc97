//! Compares restored tables with the checksums recorded in the backup.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use quorate_client::output::progress::{ProgressMeter, ProgressTotal, ProgressUnit};
use quorate_mysqld::AdminSession;
use serde::Serialize;

use crate::store::checksums::{BackupChecksums, BackupTableChecksum};

/// Timeout for computing a table's checksum. It can be long because nothing else uses this mysqld.
const CHECKSUM_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const SESSIONS_MAX: usize = 8;
const ER_BAD_DB_ERROR: u16 = 1049;
const ER_NO_SUCH_TABLE: u16 = 1146;

/// The result of comparing restored tables with the backup's checksums.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct ChecksumComparison {
    pub(crate) matching: usize,
    pub(crate) mismatches: Vec<TableMismatch>,
    /// Number of tables that differ but prove nothing, because the server is not at the GTID set at
    /// which the checksums were taken.
    pub(crate) inconclusive: usize,
}

/// A restored table whose row count or checksum differs from the one recorded in the backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct TableMismatch {
    pub(crate) table: String,
    pub(crate) expected: String,
    /// `None` if the table does not exist in the restored data.
    pub(crate) actual: Option<String>,
}

impl fmt::Display for TableMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let actual = self.actual.as_deref().unwrap_or("no such table");
        write!(
            f,
            "{} (expected {}; found {actual})",
            self.table, self.expected
        )
    }
}

impl ChecksumComparison {
    /// Fails with a list of the mismatched tables, if there are any.
    pub(crate) fn ensure_no_mismatch(&self) -> anyhow::Result<()> {
        let tables: Vec<_> = self.mismatches.iter().map(ToString::to_string).collect();
        ensure!(
            tables.is_empty(),
            "these restored tables do not match the checksums recorded in the backup:\n  {}",
            tables.join("\n  ")
        );
        Ok(())
    }
}

impl fmt::Display for ChecksumComparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            matching,
            mismatches,
            inconclusive,
        } = self;
        match matching + mismatches.len() + inconclusive {
            0 => f.write_str("the backup has no table checksums to compare"),
            total => {
                write!(
                    f,
                    "{matching} of {total} tables match the checksums recorded in the backup"
                )?;
                match inconclusive {
                    0 => Ok(()),
                    _ => write!(
                        f,
                        "; {inconclusive} could not be compared because they changed after their \
                         checksums were taken"
                    ),
                }
            }
        }
    }
}

/// Computes the checksum of each table in `checksums` on a server that commits nothing, and compares it with the
/// recorded one.
pub(crate) async fn compare_checksums(
    log_in: impl AsyncFn() -> anyhow::Result<AdminSession>,
    checksums: &BackupChecksums,
) -> anyhow::Result<ChecksumComparison> {
    let mut session = log_in().await?;
    let same_gtid_set = session.gtid_executed().await? == checksums.executed()?;
    // The sizes serve only to report progress, so the comparison also runs without them.
    let sizes = session.table_sizes().await.unwrap_or_default();
    let total = ProgressTotal::Approximate(sizes.values().sum());
    let (progress, count) = (
        Mutex::new(ProgressMeter::new(ProgressUnit::Bytes)),
        checksums.tables.len(),
    );
    // The largest tables are last in the list, and must start first.
    let unread = Mutex::new(checksums.tables.iter().rev());
    let done = Mutex::new((0_u64, BTreeMap::new()));
    let read_tables = async || {
        let mut session = log_in().await?;
        session.begin_snapshot(CHECKSUM_TIMEOUT).await?;
        for name in std::iter::from_fn(|| unread.lock().next()).map(BackupTableChecksum::name) {
            let actual = match session.checksum_and_release(&name).await {
                Err(error) if error.has_code(&[ER_BAD_DB_ERROR, ER_NO_SUCH_TABLE]) => None,
                actual => Some(
                    actual.with_context(|| format!("failed to read the restored table {name}"))?,
                ),
            };
            let (bytes, found) = &mut *done.lock();
            *bytes += sizes.get(&name).copied().unwrap_or_default();
            found.insert(name, actual);
            progress.lock().update(*bytes, total, |amount| {
                format!("compared {} of {count} tables: {amount}", found.len())
            });
        }
        anyhow::Ok(())
    };
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    try_join_all((0..cores.min(SESSIONS_MAX)).map(|_| read_tables())).await?;
    let (mut comparison, (_, mut found)) = (ChecksumComparison::default(), done.into_inner());
    for table in &checksums.tables {
        let name = table.name();
        let actual = found.remove(&name).flatten();
        if actual.as_ref() == Some(&table.rows) {
            comparison.matching += 1;
        } else if same_gtid_set {
            comparison.mismatches.push(TableMismatch {
                table: name.to_string(),
                expected: table.rows.clone(),
                actual,
            });
        } else {
            comparison.inconclusive += 1;
        }
    }
    Ok(comparison)
}
