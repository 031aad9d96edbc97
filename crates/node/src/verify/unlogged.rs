//! Compares the tables that a session may have written without the binlog, ahead of the regular pass.
//!
//! The tables take turns, one key range each, so that a large one delays no other.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use quorate_mysqld::{BaseTable, KeyRange, PossiblyDivergedTables, TableName};
use quorate_types::error_chain;
use tokio::time::{Instant, sleep};

use super::error::ServerQueryError;
use super::range_check::RangeComparisonResult;
use super::results::TableComparisonResult;
use super::throttle::TableChecksumThrottle;
use super::{ConsistencyChecker, with_listing_timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a table that cannot be compared may delay switchovers.
const SKIP_TIME_MAX: Duration = Duration::from_secs(600);
/// The maximum number of names in a status report. More tables are reported by their schemas.
const REPORTED_TABLES_MAX: usize = 100;

/// The progress of one table's comparison.
#[derive(Debug)]
struct TableScan {
    after: Vec<String>,
    range_rows: u64,
    /// Whether the table may have been written again since its first range was read.
    must_repeat: bool,
    /// When a range of the table was first skipped, unless one has been compared since.
    skipped_since: Option<Instant>,
}

/// The tables and definitions that have yet to be compared in this epoch.
#[derive(Debug, Default)]
struct UnloggedQueue {
    tables: BTreeMap<TableName, TableScan>,
    has_definitions: bool,
    /// The table that had the last turn, or `None` before the definitions have theirs.
    last: Option<TableName>,
}

impl UnloggedQueue {
    fn add(&mut self, tables: Vec<BaseTable>, definitions: bool) {
        self.has_definitions |= definitions;
        for table in tables {
            let scan = self.tables.entry(table.name).or_insert(TableScan {
                after: Vec::new(),
                range_rows: TableChecksumThrottle::ROWS_AT_START,
                must_repeat: false,
                skipped_since: None,
            });
            scan.must_repeat = !scan.after.is_empty();
        }
    }

    fn is_empty(&self) -> bool {
        self.tables.is_empty() && !self.has_definitions
    }

    /// Returns the table whose turn it is, or `None` for the definitions.
    fn next_turn(&mut self) -> Option<TableName> {
        let after = self.last.take().map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.tables.range((after, Bound::Unbounded)).next();
        self.last = next.map(|(name, _)| name.clone());
        self.last.clone()
    }

    /// Describes the queue for the next primary.
    fn to_suspects(&self) -> PossiblyDivergedTables {
        let mut suspects = PossiblyDivergedTables {
            catalog: self.has_definitions,
            ..PossiblyDivergedTables::default()
        };
        let names = self.tables.keys();
        if names.len() <= REPORTED_TABLES_MAX {
            suspects.tables = names.map(TableName::to_string).collect();
            return suspects;
        }
        let schemas: BTreeSet<_> = names.map(|name| &name.schema).collect();
        suspects.schemas = match schemas.len() <= REPORTED_TABLES_MAX {
            true => schemas.into_iter().cloned().collect(),
            false => PossiblyDivergedTables::everything().schemas,
        };
        suspects
    }
}

impl ConsistencyChecker {
    /// Runs for one epoch.
    pub(super) async fn compare_after_unlogged_writes(&self, mut throttle: TableChecksumThrottle) {
        let pending = &self.context.shared.pending_checks;
        // The check after DDL keeps a table until every server has been compared, including the previous primary.
        pending.send_modify(|pending| {
            let inherited = std::mem::take(&mut pending.checkpoint.unlogged);
            pending.add_suspects(&inherited);
        });
        let mut queue = UnloggedQueue::default();
        loop {
            if !pending.borrow().awaits_unlogged_check() {
                self.context.clock.sleep_aligned(POLL_INTERVAL).await;
                continue;
            }
            if let Err(error) = self.fill_queue(&mut queue, &mut throttle).await {
                tracing::debug!(
                    error = error_chain(&error),
                    "failed to list the written tables"
                );
                sleep(POLL_INTERVAL).await;
                continue;
            }
            let replicas = self.member_replicas();
            if replicas.total == 0 {
                queue = UnloggedQueue::default();
            } else if replicas.available.is_empty()
                || !self.take_turn(&mut queue, &mut throttle).await
            {
                sleep(POLL_INTERVAL).await;
            }
            if queue.is_empty() {
                // A switchover must see the new marks before it sees that the comparison has ended.
                self.context.shared.status_refresh.wait().await;
            }
            pending.send_modify(|pending| {
                pending.checkpoint.unlogged = queue.to_suspects();
                pending.is_unlogged_write_likely &= pending.awaits_unlogged_check();
            });
        }
    }

    /// Adds the tables that were written since the last unexplained assignment.
    async fn fill_queue(
        &self,
        queue: &mut UnloggedQueue,
        throttle: &mut TableChecksumThrottle,
    ) -> Result<(), ServerQueryError> {
        let pending = &self.context.shared.pending_checks;
        if pending.borrow().unlogged_since_s.is_none() {
            return Ok(());
        }
        let (started, mut since_s) = (throttle.acquire().await, None);
        // From here on, the checkpoint keeps a switchover waiting.
        pending.send_modify(|pending| {
            since_s = pending.unlogged_since_s.take();
            pending.checkpoint.unlogged.catalog = true;
        });
        let since_s = since_s.unwrap_or_default();
        let tables = async {
            with_listing_timeout(self.session().await?.tables_written_since(since_s)).await
        };
        let tables = tables.await;
        throttle.charge(started.elapsed());
        let tables = tables.inspect_err(|_| {
            pending.send_modify(|pending| pending.unlogged_since_s = Some(since_s))
        })?;
        queue.add(self.without_ignored(tables), true);
        pending.send_modify(|pending| pending.checkpoint.unlogged = queue.to_suspects());
        Ok(())
    }

    /// Compares the next range of a table, or the definitions. Returns false if that has failed.
    async fn take_turn(
        &self,
        queue: &mut UnloggedQueue,
        throttle: &mut TableChecksumThrottle,
    ) -> bool {
        let Some(table) = queue.next_turn() else {
            if queue.has_definitions {
                let started = throttle.acquire().await;
                let outcomes = self
                    .compare_definitions(&self.member_replicas().available)
                    .await;
                throttle.charge(started.elapsed());
                queue.has_definitions =
                    !outcomes.iter().all(|outcome| outcome.result.is_compared());
            }
            return !queue.has_definitions;
        };
        let (Ok(start), Some(scan)) = (self.begin_comparison(), queue.tables.get_mut(&table))
        else {
            return false;
        };
        throttle.set_range_rows(scan.range_rows);
        let (range, result) = self.check_range_after(throttle, &table, &scan.after).await;
        scan.after = match result {
            RangeComparisonResult::Equal { read_time, .. } => {
                throttle.adapt_range_rows(read_time);
                range.up_to
            }
            // The other replicas are then compared at once, as after any difference.
            RangeComparisonResult::Differs(differences) => {
                let differs = |(node, text)| (node, TableComparisonResult::Differs(text));
                self.publish_rows(start, &table, differences.into_iter().map(differs))
                    .await;
                Vec::new()
            }
            // The next range starts the table again if its key has changed, and ends it if it was dropped.
            RangeComparisonResult::Obsolete if range != KeyRange::default() => return true,
            RangeComparisonResult::Obsolete => Vec::new(),
            RangeComparisonResult::Skipped(cause) => {
                if scan
                    .skipped_since
                    .get_or_insert_with(Instant::now)
                    .elapsed()
                    > SKIP_TIME_MAX
                {
                    tracing::warn!(%table, cause, "leaving a table that cannot be compared to the regular pass");
                    queue.tables.remove(&table);
                }
                return false;
            }
        };
        (scan.range_rows, scan.skipped_since) = (throttle.range_rows(), None);
        if scan.after.is_empty() && !std::mem::take(&mut scan.must_repeat) {
            queue.tables.remove(&table);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tables(schema: &str, count: usize) -> Vec<BaseTable> {
        let table = |number| BaseTable {
            name: TableName::new(schema, &format!("t{number}")),
            engine: "InnoDB".to_owned(),
        };
        (0..count).map(table).collect()
    }

    #[test]
    fn table_that_is_written_during_its_scan_is_scanned_again() {
        let mut queue = UnloggedQueue::default();
        queue.add(tables("app", 2), true);
        let first = queue.next_turn().unwrap();
        queue.tables.get_mut(&first).unwrap().after = vec!["31".to_owned()];
        queue.add(tables("app", 2), true);
        assert!(
            queue
                .tables
                .values()
                .map(|scan| scan.must_repeat)
                .eq([true, false])
        );
        let turns = [(); 3].map(|()| queue.next_turn().map(|name| name.table));
        assert_eq!(turns, [Some("t1".to_owned()), None, Some("t0".to_owned())]);
    }

    #[test]
    fn many_tables_are_reported_by_schema() {
        let mut queue = UnloggedQueue::default();
        queue.add(tables("app", REPORTED_TABLES_MAX), false);
        assert_eq!(queue.to_suspects().tables.len(), REPORTED_TABLES_MAX);
        queue.add(tables("other", 1), false);
        let suspects = queue.to_suspects();
        assert!(suspects.tables.is_empty() && suspects.schemas.iter().eq(["app", "other"]));
    }
}
