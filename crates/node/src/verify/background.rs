//! The background consistency check: the primary walks through all tables, one key range at a time.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use quorate_mysqld::{BaseTable, KeyRange, TableName};
use quorate_types::NodeId;
use tokio::time::{Instant, sleep};

use super::findings::ComparisonStart;
use super::range_check::RangeComparisonResult;
use super::results::TableComparisonResult;
use super::small_tables::SmallTableBatches;
use super::throttle::{TableChecksumThrottle, duty_percent};
use super::{ConsistencyChecker, with_listing_timeout};
use crate::core::context::NodeContext;
use crate::core::shared_state::pending_checks::{
    ConsistencyCheckCheckpoint, ConsistencyCheckCursor,
};
use crate::feature_state::FeatureState;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before a new primary starts checking, so that it first serves the clients that waited
/// for it.
const START_DELAY: Duration = Duration::from_secs(5);
/// How long a pass waits for an unavailable replica, which may be restarting, before it continues
/// without it.
const REPLICA_WAIT: Duration = Duration::from_secs(30);

/// The state of the background consistency check during one epoch. Anything that must outlive the
/// epoch is in the [`ConsistencyCheckCheckpoint`].
struct BackgroundConsistencyCheck<'a> {
    checker: &'a ConsistencyChecker,
    throttle: TableChecksumThrottle,
    /// The tables of this pass, sorted; `None` until they are listed.
    tables: Option<Vec<TableName>>,
    batches: SmallTableBatches,
    replica_absent_since: Option<Instant>,
    /// The replicas that have been equal in all ranges of the current table, and when its first range was read. `None`
    /// if that was in another epoch.
    equal_so_far: Option<(ComparisonStart, Vec<NodeId>)>,
}

impl ConsistencyChecker {
    pub(super) async fn check_in_background(self) {
        self.while_primary(|| Box::pin(self.run_throttled_checks()))
            .await;
    }

    async fn run_throttled_checks(&self) {
        let config = &self.context.config.verify;
        let throttle = TableChecksumThrottle::new(config.duty_percent);
        let unlogged = throttle.with_precedence(self.context.shared.pending_checks.subscribe());
        let passes = BackgroundConsistencyCheck {
            checker: self,
            throttle,
            tables: None,
            batches: SmallTableBatches::default(),
            replica_absent_since: None,
            equal_so_far: None,
        };
        let passes = OptionFuture::from((!config.every.is_zero()).then(|| passes.run()));
        tokio::join!(passes, self.compare_after_unlogged_writes(unlogged));
    }
}

impl BackgroundConsistencyCheck<'_> {
    async fn run(mut self) {
        sleep(START_DELAY).await;
        loop {
            if !self.step().await {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Performs the next unit of work of the background check. Returns false if there was nothing
    /// to do.
    async fn step(&mut self) -> bool {
        let context = &self.checker.context;
        let (now_ms, interval) = (context.clock.wall_ms(), context.config.verify.every);
        let checkpoint = context.shared.pending_checks.borrow().checkpoint.clone();
        if checkpoint.pass_started_ms == 0 {
            self.update(|new| (new.pass_started_ms, new.last_complete_ms) = (now_ms, now_ms));
            return false;
        }
        let age = Duration::from_millis(now_ms.saturating_sub(checkpoint.last_complete_ms));
        let overdue = age.saturating_sub(interval);
        self.throttle
            .set_percent(duty_percent(&context.config.verify, overdue));
        if !self.are_replicas_ready() {
            return false;
        }
        if let Some(position) = checkpoint.position {
            return self.advance(position).await;
        }
        // Use the absolute difference, so that a clock that was set back does not suspend the
        // check.
        if Duration::from_millis(now_ms.abs_diff(checkpoint.pass_started_ms)) >= interval {
            self.update(|new| {
                (new.pass_started_ms, new.position) =
                    (now_ms, Some(ConsistencyCheckCursor::default()))
            });
        }
        false
    }

    fn update(&self, change: impl FnOnce(&mut ConsistencyCheckCheckpoint)) {
        let pending = &self.checker.context.shared.pending_checks;
        pending.send_modify(|pending| change(&mut pending.checkpoint));
    }

    fn are_replicas_ready(&mut self) -> bool {
        let replicas = self.checker.member_replicas();
        if replicas.available.len() == replicas.total {
            self.replica_absent_since = None;
            return true;
        }
        let since = self.replica_absent_since.get_or_insert_with(Instant::now);
        !replicas.available.is_empty() && since.elapsed() >= REPLICA_WAIT
    }

    /// Compares the next range, or finishes the pass. Returns false if the tables cannot be listed.
    async fn advance(&mut self, mut position: ConsistencyCheckCursor) -> bool {
        if self.tables.is_none() {
            self.tables = self.list_tables().await;
        }
        let Some(tables) = &self.tables else {
            return false;
        };
        let at = tables.partition_point(|table| *table < position.table);
        let (table, next_table) = (tables.get(at).cloned(), tables.get(at + 1).cloned());
        let batch = self.batches.next_batch(tables[at..].iter());
        // A single server has nothing to be compared with.
        let Some(table) = table.filter(|_| self.checker.member_replicas().total > 0) else {
            self.finish_pass(&position).await;
            return true;
        };
        if table != position.table {
            self.enter_table(&mut position, table);
        }
        if let Some(batch) = batch.filter(|_| position.after.is_empty()) {
            let started = self.throttle.acquire().await;
            let replicas = self.checker.member_replicas().available;
            self.batches.compare(self.checker, batch, &replicas).await;
            self.throttle.charge(started.elapsed());
        }
        if self.compare_next_range(&mut position).await {
            if !position.is_table_in_doubt {
                let unchecked = &FeatureState::of(&self.checker.context).unchecked_tables;
                unchecked.send_modify(|unchecked| unchecked.remove(&position.table));
            }
            self.publish_equal(&position.table).await;
            let Some(next_table) = next_table else {
                self.finish_pass(&position).await;
                return true;
            };
            self.enter_table(&mut position, next_table);
        }
        self.update(|new| new.position = Some(position));
        true
    }

    fn enter_table(&mut self, position: &mut ConsistencyCheckCursor, table: TableName) {
        self.throttle
            .set_range_rows(TableChecksumThrottle::ROWS_AT_START);
        *position = ConsistencyCheckCursor {
            table,
            is_incomplete: position.is_incomplete,
            ..ConsistencyCheckCursor::default()
        };
    }

    /// Notifies a former primary that it is equal in `table`. Marks are left to their own, stricter comparison.
    async fn publish_equal(&mut self, table: &TableName) {
        let Some((start, mut nodes)) = self.equal_so_far.take() else {
            return;
        };
        let view = self.checker.context.cluster_view();
        nodes.retain(|id| {
            view.nodes
                .get(id)
                .is_some_and(|node| !node.differs.contains(&table.to_string()))
        });
        let results = nodes
            .into_iter()
            .map(|node| (node, TableComparisonResult::Equal));
        self.checker.publish_rows(start, table, results).await;
    }

    /// Compares the definitions. Returns whether every replica that is available was compared.
    async fn compare_definitions(&mut self) -> bool {
        let started = self.throttle.acquire().await;
        let replicas = self.checker.member_replicas().available;
        let outcomes = self.checker.compare_definitions(&replicas).await;
        self.throttle.charge(started.elapsed());
        outcomes.iter().all(|outcome| outcome.result.is_compared())
    }

    async fn finish_pass(&mut self, position: &ConsistencyCheckCursor) {
        let is_complete = self.compare_definitions().await && !position.is_incomplete;
        let now_ms = self.checker.context.clock.wall_ms();
        self.tables = None;
        self.update(|new| {
            new.position = None;
            if is_complete {
                new.last_complete_ms = now_ms;
            }
        });
        tracing::debug!(complete = is_complete, "finished a consistency check pass");
    }

    /// Compares the next key range and moves `position` past it. Returns whether it was the table's
    /// last range.
    async fn compare_next_range(&mut self, position: &mut ConsistencyCheckCursor) -> bool {
        let table = position.table.clone();
        if let Some(equal) = self.batches.visit(&table) {
            let is_partial = equal.replicas.len() < self.checker.member_replicas().total;
            position.is_incomplete |= is_partial;
            position.is_table_in_doubt |= is_partial;
            self.equal_so_far = Some((equal.start, equal.replicas));
            return true;
        }
        let Ok(start) = self.checker.begin_comparison() else {
            return false;
        };
        if position.after.is_empty() {
            self.equal_so_far = Some((start, self.checker.member_replicas().available));
        }
        let check = self
            .checker
            .check_range_after(&mut self.throttle, &table, &position.after);
        let (range, result) = check.await;
        if let Some((_, equal)) = &mut self.equal_so_far {
            equal.retain(|node| {
                matches!(&result, RangeComparisonResult::Equal { replicas, .. } if replicas.contains(node))
            });
        }
        match result {
            RangeComparisonResult::Equal {
                replicas,
                read_time,
            } => {
                self.throttle.adapt_range_rows(read_time);
                let is_partial = replicas.len() < self.checker.member_replicas().total;
                position.is_incomplete |= is_partial;
                position.is_table_in_doubt |= is_partial;
            }
            RangeComparisonResult::Differs(differences) => {
                position.is_table_in_doubt = true;
                let differs =
                    |(node, difference)| (node, TableComparisonResult::Differs(difference));
                self.checker
                    .publish_rows(start, &table, differences.into_iter().map(differs))
                    .await;
            }
            // The next range starts the table again if its key has changed, and ends it if it was dropped.
            RangeComparisonResult::Obsolete if range != KeyRange::default() => return false,
            RangeComparisonResult::Obsolete => {}
            RangeComparisonResult::Skipped(cause) => {
                if !position.is_table_in_doubt {
                    tracing::info!(%table, cause, "the consistency check skipped part of a table");
                }
                self.report_skipped(table, cause);
                (position.is_incomplete, position.is_table_in_doubt) = (true, true);
            }
        }
        position.after = range.up_to;
        position.after.is_empty()
    }

    fn report_skipped(&self, table: TableName, cause: String) {
        let context = &self.checker.context;
        context.metrics.consistency.skipped_ranges.inc();
        // The status already reports an unavailable replica.
        let replicas = self.checker.member_replicas();
        if replicas.available.len() == replicas.total {
            let unchecked = &FeatureState::of(context).unchecked_tables;
            unchecked.send_modify(|unchecked| unchecked.insert(table, cause));
        }
    }

    async fn list_tables(&mut self) -> Option<Vec<TableName>> {
        let started = self.throttle.acquire().await;
        let listing = async {
            let mut session = self.checker.session().await.ok()?;
            let tables = with_listing_timeout(session.base_tables()).await.ok()?;
            Some((tables, with_listing_timeout(session.table_sizes()).await))
        };
        let listing = listing.await;
        self.throttle.charge(started.elapsed());
        let (tables, sizes) = listing?;
        self.batches = SmallTableBatches::new(sizes.unwrap_or_default());
        let tables = self.checker.without_ignored(tables);
        let comparable = tables.into_iter().filter(BaseTable::supports_snapshots);
        let mut names: Vec<_> = comparable.map(|table| table.name).collect();
        names.sort();
        let unchecked = &FeatureState::of(&self.checker.context).unchecked_tables;
        unchecked.send_modify(|unchecked| unchecked.retain(&names));
        Some(names)
    }
}

/// Keeps the metric for the time since the last complete pass up to date, on every node.
pub(super) async fn report_pass_age(context: Arc<NodeContext>) {
    loop {
        context.clock.sleep_aligned(POLL_INTERVAL).await;
        let since_ms = context
            .shared
            .pending_checks
            .borrow()
            .checkpoint
            .last_complete_ms;
        if since_ms != 0 {
            let age_s = context.clock.wall_ms().saturating_sub(since_ms) / 1000;
            let gauge = &context.metrics.consistency.pass_age;
            gauge.set(i64::try_from(age_s).unwrap_or(i64::MAX));
        }
    }
}
