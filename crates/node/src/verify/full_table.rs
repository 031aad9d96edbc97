//! Compares all rows of a table at full speed, for `quorate verify` and for the check after DDL.
//!
//! A large table is read in key ranges, so that no query and no snapshot grows with the table.

use std::collections::BTreeMap;

use quorate_mysqld::{BaseTable, KeyRange, TableName};
use quorate_types::{NodeId, error_chain};

use super::error::ReadTableError;
use super::results::{TableComparison, TableComparisonResult};
use super::snapshot::TableDigest;
use super::table_compare::TableChecksumOptions;
use super::{ConsistencyChecker, TABLE_ATTEMPTS, TABLE_RETRY_DELAY, with_timeout};
use crate::core::shared_state::data_marks::MarkKind;

const RANGE_ROWS_MAX: u64 = 1_000_000;
/// A range is so small that a server which reads only this many rows per second stays within `verify.table_max_s`.
const ROWS_PER_S_MIN: u64 = 1000;

type ResultsByNode = BTreeMap<NodeId, TableComparisonResult>;

/// The results for one key range.
struct RangeResults {
    results: ResultsByNode,
    /// The last key of the range. Empty if the range reaches the end of the table.
    up_to: Vec<String>,
}

impl RangeResults {
    fn not_compared(nodes: &[NodeId], reason: &str) -> Self {
        let result = TableComparisonResult::NotCompared(reason.to_owned());
        Self {
            results: nodes.iter().map(|node| (*node, result.clone())).collect(),
            up_to: Vec::new(),
        }
    }
}

impl ConsistencyChecker {
    /// Compares one table on the primary with the same table on `nodes`. Returns no results if the
    /// table was dropped.
    pub(super) async fn compare_table(
        &self,
        table: &BaseTable,
        nodes: &[NodeId],
    ) -> Vec<TableComparison> {
        let results = match table.supports_snapshots() {
            true => Box::pin(self.compare_ranges(&table.name, nodes)).await,
            false => {
                let reason = "the table's storage engine does not support consistent snapshots";
                RangeResults::not_compared(nodes, reason).results
            }
        };
        let comparison = |(node, result)| TableComparison {
            node,
            kind: MarkKind::Rows,
            table: table.name.to_string(),
            result,
        };
        results.into_iter().map(comparison).collect()
    }

    /// Compares one range after the other, with each replica until it differs or fails.
    async fn compare_ranges(&self, table: &TableName, nodes: &[NodeId]) -> ResultsByNode {
        let (mut results, mut equal) = (ResultsByNode::new(), nodes.to_vec());
        let (mut after, mut created, mut attempts) = (Vec::new(), None, 0);
        while !equal.is_empty() {
            let range = match self
                .compare_range_after(table, &after, &mut created, &equal)
                .await
            {
                Ok(Some(range)) => range,
                Ok(None) => return ResultsByNode::new(),
                Err(error) => RangeResults::not_compared(&equal, &error_chain(&error)),
            };
            attempts += 1;
            let has_failed = !range
                .results
                .values()
                .all(TableComparisonResult::is_compared);
            // One failure must not discard the other ranges. The callers retry a table that is a single range.
            if has_failed && created.is_some() && attempts < TABLE_ATTEMPTS {
                tokio::time::sleep(TABLE_RETRY_DELAY).await;
                continue;
            }
            results.extend(range.results);
            equal.retain(|node| results.get(node) == Some(&TableComparisonResult::Equal));
            if range.up_to.is_empty() {
                break;
            }
            (after, attempts) = (range.up_to, 0);
        }
        results
    }

    /// Compares the range that follows the key `after`. Returns `None` if the table was dropped.
    ///
    /// Once the table turns out to have several ranges, `created` holds its `CREATE_TIME`. After DDL the bounds could
    /// belong to another key or another table, and rows would be skipped.
    async fn compare_range_after(
        &self,
        table: &TableName,
        after: &[String],
        created: &mut Option<String>,
        nodes: &[NodeId],
    ) -> Result<Option<RangeResults>, ReadTableError> {
        let Some(range) = self.find_range_after(table, after).await? else {
            return Ok(None);
        };
        let scope = TableChecksumOptions {
            range: (range != KeyRange::default()).then(|| range.clone()),
            is_exact: true,
        };
        if scope.range.is_some() && created.is_none() {
            *created = Some(self.creation_time(table).await?);
        }
        let Some(read) = self.read_table(table, nodes, &scope).await? else {
            return Ok(None);
        };
        if let Some(created) = created
            && (read.primary.rows == TableDigest::OTHER_KEY
                || *created != self.creation_time(table).await?)
        {
            let reason = "the table was altered during the comparison";
            return Ok(Some(RangeResults::not_compared(nodes, reason)));
        }
        let classify = |reply| match reply {
            Ok(reply) => match TableComparisonResult::compare(&read.primary, &reply) {
                TableComparisonResult::Differs(difference) if scope.range.is_some() => {
                    TableComparisonResult::Differs(format!("in one key range, {difference}"))
                }
                result => result,
            },
            Err(error) => TableComparisonResult::NotCompared(error_chain(&error)),
        };
        let replies = read.replicas.into_iter();
        Ok(Some(RangeResults {
            results: replies
                .map(|(node, reply)| (node, classify(reply)))
                .collect(),
            up_to: range.up_to,
        }))
    }

    async fn creation_time(&self, table: &TableName) -> Result<String, ReadTableError> {
        Ok(with_timeout(self.session().await?.creation_time(table)).await?)
    }

    /// Returns `None` if the table was dropped. A table without a usable key is a single range.
    async fn find_range_after(
        &self,
        table: &TableName,
        after: &[String],
    ) -> Result<Option<KeyRange>, ReadTableError> {
        let (epoch, time_limit) = (self.serving_epoch()?, self.table_timeout());
        let rows = time_limit.as_secs().saturating_mul(ROWS_PER_S_MIN);
        let rows = rows.clamp(ROWS_PER_S_MIN, RANGE_ROWS_MAX);
        let (reader, monitor) = (self.session().await?, self.session().await?);
        let snapshot = self.server.snapshot(reader, monitor, table, time_limit);
        let Some(snapshot) = with_timeout(snapshot).await? else {
            return Ok(None);
        };
        let range = snapshot.next_key_range(&self.context, epoch, after, rows);
        Ok(Some(range.await?.unwrap_or_default()))
    }
}
