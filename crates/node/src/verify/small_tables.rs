//! Compares many small tables at one position in the log, which saves the logins and the pause of the feeds for each.
//!
//! A batch only ever proves that a table is equal. Any other outcome leaves the table to its own comparison.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use quorate_mysqld::TableName;
use quorate_types::NodeId;
use tokio::time::timeout;

use super::ConsistencyChecker;
use super::findings::ComparisonStart;
use super::position::PendingChecksum;
use super::results::{TableComparison, TableComparisonResult};
use crate::core::shared_state::data_marks::MarkKind;

const TABLES_MAX: usize = 100;
/// A server reads this in about 100 ms.
const BYTES_MAX: u64 = 4 << 20;

/// The results of the latest batch, for a check that visits the tables in order.
#[derive(Default)]
pub(super) struct SmallTableBatches {
    /// The estimated size of each table in bytes. Empty once batches have turned out not to work.
    sizes: BTreeMap<TableName, u64>,
    /// The tables of the batch that have not been visited yet.
    unvisited: BTreeSet<TableName>,
    equal: BTreeMap<TableName, EqualTable>,
}

/// The proof that `replicas` have the primary's rows in a table.
pub(super) struct EqualTable {
    pub(super) start: ComparisonStart,
    pub(super) replicas: Vec<NodeId>,
}

impl EqualTable {
    pub(super) fn into_outcomes(self, table: &TableName) -> Vec<TableComparison> {
        let outcome = |node| TableComparison {
            node,
            kind: MarkKind::Rows,
            table: table.to_string(),
            result: TableComparisonResult::Equal,
        };
        self.replicas.into_iter().map(outcome).collect()
    }
}

impl SmallTableBatches {
    pub(super) fn new(sizes: BTreeMap<TableName, u64>) -> Self {
        Self {
            sizes,
            ..Self::default()
        }
    }

    /// Returns the tables at the start of `remaining` that should be compared together now.
    pub(super) fn next_batch<'a>(
        &self,
        remaining: impl Iterator<Item = &'a TableName>,
    ) -> Option<Vec<TableName>> {
        let mut bytes = 0_u64;
        let fits = |table: &&TableName| {
            bytes = bytes.saturating_add(self.sizes.get(table).copied().unwrap_or(u64::MAX));
            bytes <= BYTES_MAX && !self.unvisited.contains(table)
        };
        let batch: Vec<_> = remaining
            .take(TABLES_MAX)
            .take_while(fits)
            .cloned()
            .collect();
        (batch.len() > 1).then_some(batch)
    }

    /// Compares the tables of a batch on `replicas`, and remembers those that are equal on all of them.
    pub(super) async fn compare(
        &mut self,
        checker: &ConsistencyChecker,
        batch: Vec<TableName>,
        replicas: &[NodeId],
    ) {
        self.equal.clear();
        if let Some((start, own, others)) = checker.read_small_tables(&batch, replicas).await {
            // A replica that responds without the checksums would do so for each further batch.
            if others
                .iter()
                .flatten()
                .any(|other| other.len() != batch.len())
            {
                self.sizes.clear();
            }
            for (at, (table, checksum)) in batch.iter().zip(&own).enumerate() {
                let is_equal = |other: &Option<Vec<String>>| {
                    other.as_ref().and_then(|all| all.get(at)) == Some(checksum)
                };
                if !checksum.is_empty() && others.iter().all(is_equal) {
                    self.equal.insert(
                        table.clone(),
                        EqualTable {
                            start,
                            replicas: replicas.to_vec(),
                        },
                    );
                }
            }
        }
        self.unvisited = batch.into_iter().collect();
    }

    /// Returns `None` if the table needs a comparison of its own.
    pub(super) fn visit(&mut self, table: &TableName) -> Option<EqualTable> {
        self.unvisited.remove(table);
        self.equal.remove(table)
    }
}

impl ConsistencyChecker {
    /// Returns the checksums of the primary, and those of each replica that has responded.
    async fn read_small_tables(
        &self,
        tables: &[TableName],
        replicas: &[NodeId],
    ) -> Option<(ComparisonStart, Vec<String>, Vec<Option<Vec<String>>>)> {
        let start = self
            .begin_comparison()
            .ok()
            .filter(|_| !replicas.is_empty())?;
        let no_table = TableName::default();
        let snapshots =
            self.take_positioned_snapshots(&no_table, None, tables, replicas, start.epoch);
        let (snapshot, replies) = Box::pin(snapshots).await.ok()??;
        let receive = async |(_, replies): (NodeId, PendingChecksum)| {
            let reply = timeout(2 * self.table_timeout(), replies.ok()?.message()).await;
            Some(reply.ok()?.ok()??.small_table_checksums)
        };
        let (own, others) = tokio::join!(
            snapshot.small_table_checksums(&self.context, start.epoch, tables),
            join_all(replies.into_iter().map(receive)),
        );
        (self.serving_epoch().ok()? == start.epoch).then_some((start, own.ok()?, others))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_ends_at_a_large_or_unknown_table_and_is_not_repeated() {
        let tables: Vec<_> = (0..250)
            .map(|n| TableName::new("app", &format!("t{n:03}")))
            .collect();
        let mut sizes: BTreeMap<_, _> = tables
            .iter()
            .map(|table| (table.clone(), 16 << 10))
            .collect();
        sizes.insert(tables[3].clone(), BYTES_MAX);
        sizes.remove(&tables[10]);
        let mut batches = SmallTableBatches::new(sizes);
        let len_at = |batches: &SmallTableBatches, at: usize| {
            batches
                .next_batch(tables[at..].iter())
                .map(|batch| batch.len())
        };
        let lengths = [0, 2, 3, 4, 10, 11].map(|at| len_at(&batches, at));
        assert_eq!(
            lengths,
            [Some(3), None, None, Some(6), None, Some(TABLES_MAX)]
        );
        batches.unvisited = tables[..3].iter().cloned().collect();
        assert!(batches.visit(&tables[0]).is_none());
        assert_eq!(len_at(&batches, 1), None);
    }
}
