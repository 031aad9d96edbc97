//! Table checksums that are stored in a backup's manifest, so that a restore can verify its result.

use quorate_mysqld::TableName;
use quorate_types::GtidSet;
use quorate_wire::v1::CopyEnd;
use serde::{Deserialize, Serialize};

use super::parse_gtid_set;

/// Table checksums from one snapshot, taken just after the backup's files were copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupChecksums {
    /// The server's executed GTID set at the time of the snapshot.
    gtid_set: String,
    pub(crate) tables: Vec<BackupTableChecksum>,
}

/// The row count and checksum of one table, as recorded in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupTableChecksum {
    schema: String,
    table: String,
    /// The row count and checksum of the table, as text.
    pub(crate) rows: String,
}

impl BackupChecksums {
    /// Extracts the checksums from the last message of a backup stream. Returns `None` if the node
    /// ran out of time or does not compute checksums.
    pub(crate) fn from_copy_end(end: CopyEnd) -> anyhow::Result<Option<Self>> {
        let tables = end.tables.into_iter().map(|table| BackupTableChecksum {
            schema: table.schema,
            table: table.table,
            rows: table.rows,
        });
        let tables: Vec<_> = tables.collect();
        let gtid_set = GtidSet::try_from_wire(&end.executed_gtid_set);
        Ok(match tables.is_empty() {
            true => None,
            false => Some(Self {
                gtid_set: gtid_set?.to_string(),
                tables,
            }),
        })
    }

    #[cfg(test)]
    pub(crate) fn for_tests(executed: &GtidSet) -> Self {
        Self {
            gtid_set: executed.to_string(),
            tables: Vec::new(),
        }
    }

    pub(crate) fn executed(&self) -> anyhow::Result<GtidSet> {
        parse_gtid_set(&self.gtid_set)
    }
}

impl BackupTableChecksum {
    pub(crate) fn name(&self) -> TableName {
        TableName {
            schema: self.schema.clone(),
            table: self.table.clone(),
        }
    }
}
