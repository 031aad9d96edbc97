//! The accepted transactions that one server has not applied, and the time that it needs for them.
//!
//! Servers commit in log order, so the backlog is a queue, and the server is working on its head.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_binlog::{TransactionApplyCost, TransactionOutline};
use quorate_mysqld::{RowLookupMethod, TableName};
use quorate_types::{Gtid, GtidSet};
use tokio::time::Instant;

use super::cost::{ApplyCostCategory, ApplyTimeEstimator, TableOperationKind, TableWriteStats};

/// The queue length from which small transactions are merged into shared items, up to [`MERGED_S`]
/// of nominal cost each.
const UNMERGED_MAX: usize = 512;
const MERGED_S: f64 = 0.1;
/// The approximate time that even an idle applier seems to need for a transaction, because its
/// progress is polled.
const POLLING_DELAY: Duration = Duration::from_millis(400);
/// The minimum length, in seconds, of a window over which the apply rate is measured.
const WINDOW_S: f64 = 0.4;
/// The backlog age from which table statistics are queried. Replicas that keep up are spared these
/// queries.
const INSPECT_AFTER: Duration = Duration::from_millis(300);
/// The progress within a transaction is queried once it has run for this long.
const PROGRESS_AFTER: Duration = Duration::from_secs(1);
/// An applier is stalled when it commits nothing for this long, plus four times the estimate for its transaction.
const STALL_S: f64 = 5.0;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct BacklogEstimate {
    pub(super) remaining: Duration,
    /// The table that causes most of the remaining time.
    pub(super) table: Option<TableName>,
    /// The remaining time without that of long statements. Zero while the applier is stalled: slowing the primary does not
    /// help it then.
    pub(super) reducible: Duration,
    pub(super) is_in_long_statement: bool,
}

/// The cost of a transaction that entered the backlog, without its long statements.
#[derive(Clone, Copy, Debug)]
pub(super) struct TransactionApplyTime {
    pub(super) nominal: Duration,
    pub(super) estimated: Duration,
}

/// The seconds of unexplained time that are dropped from the estimate for each second of work on a transaction.
const UNEXPLAINED_DECAY: f64 = 5.0;

/// One transaction, or several consecutive small ones.
#[derive(Debug)]
struct UnappliedTransactionBatch {
    last: Gtid,
    queued_at: Instant,
    /// The nominal cost in seconds at the time the item was queued.
    nominal_s: f64,
    loads: Vec<TableWriteStats>,
    /// The seconds that long statements took on the primary. A replica needs about as long for
    /// them.
    long_statements_s: f64,
    long_statement_table: Option<TableName>,
    /// The seconds by which a large transaction took longer on the primary than the model predicts.
    unexplained_s: f64,
}

/// Work that was completed since the last calibration.
#[derive(Debug, Default)]
struct ApplyTimeCalibrationWindow {
    estimated_s: BTreeMap<(TableName, ApplyCostCategory), f64>,
    elapsed_s: f64,
    had_idle_time: bool,
}

#[derive(Debug, Default)]
pub(super) struct ApplyBacklog {
    model: ApplyTimeEstimator,
    items: VecDeque<UnappliedTransactionBatch>,
    last_applied: Option<Gtid>,
    /// When the server last committed something, or was last seen not to be applying.
    progressed_at: Option<Instant>,
    /// The number of rows of the first queued transaction that were applied, and the seconds that
    /// this took.
    head_progress: Option<(u64, f64)>,
    window: ApplyTimeCalibrationWindow,
    /// A large transaction that is still arriving or being read, and so is not in `items` yet.
    announced: Option<(Gtid, TransactionOutline)>,
}

impl ApplyBacklog {
    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    pub(super) fn push(
        &mut self,
        gtid: Gtid,
        work: TransactionApplyCost,
        now: Instant,
    ) -> TransactionApplyTime {
        let mut item = UnappliedTransactionBatch::new(gtid, work, now);
        let mut estimated_s = 0.0;
        for cost in item.loads.iter().map(|load| self.model.cost(load)) {
            item.nominal_s += cost.nominal_s;
            estimated_s += cost.estimated_s;
        }
        if let Some((_, outline)) = self.announced.take_if(|(announced, _)| *announced == gtid) {
            item.unexplained_s = unexplained_seconds(outline, estimated_s + item.long_statements_s);
        }
        let cost = TransactionApplyTime {
            nominal: seconds(item.nominal_s),
            estimated: seconds(estimated_s),
        };
        let is_long = self.items.len() >= UNMERGED_MAX;
        match self.items.back_mut() {
            Some(last) if is_long && last.size_s() + item.size_s() < MERGED_S => last.merge(item),
            _ => self.items.push_back(item),
        }
        cost
    }

    /// Returns whether a server with this executed GTID set needs transactions that have already
    /// left the queue.
    pub(super) fn is_ahead_of(&self, executed: &GtidSet) -> bool {
        self.last_applied
            .is_some_and(|gtid| !executed.contains(gtid))
    }

    /// Empties the queue, and keeps the measured speeds.
    pub(super) fn clear(&mut self) {
        *self = Self {
            model: std::mem::take(&mut self.model),
            ..Self::default()
        };
    }

    /// Removes the executed transactions. The time that they took counts only if the server `is_applying`.
    pub(super) fn advance(&mut self, executed: &GtidSet, is_applying: bool, now: Instant) {
        let elapsed_s = self.head_elapsed(now).as_secs_f64();
        let is_done = |item: &&UnappliedTransactionBatch| executed.contains(item.last);
        let done = self.items.iter().take_while(is_done).count();
        let done: Vec<UnappliedTransactionBatch> = self.items.drain(..done).collect();
        if let Some(last) = done.last() {
            self.last_applied = Some(last.last);
        }
        if !done.is_empty() || !is_applying {
            (self.progressed_at, self.head_progress) = (Some(now), None);
        }
        if !is_applying || done.iter().any(|item| item.long_statements_s > 0.0) {
            self.window = ApplyTimeCalibrationWindow::default();
        } else if !done.is_empty() {
            self.measure(done, elapsed_s, now);
        }
    }

    /// Records that the applier was keeping up, so the current measurement is only an upper bound
    /// of its apply time.
    pub(super) fn record_idle(&mut self) {
        self.window.had_idle_time = true;
    }

    fn measure(&mut self, done: Vec<UnappliedTransactionBatch>, elapsed_s: f64, now: Instant) {
        let (mut waited_s, mut total_s) = (0.0, 0.0);
        for item in done {
            let has_waited = now.duration_since(item.queued_at) >= POLLING_DELAY;
            for load in item.loads {
                let cost = self.model.cost(&load);
                let sum = self.window.estimated_s.entry((load.table, cost.class));
                *sum.or_default() += cost.estimated_s;
                total_s += cost.estimated_s;
                waited_s += if has_waited { cost.estimated_s } else { 0.0 };
            }
        }
        self.window.elapsed_s += elapsed_s;
        self.window.had_idle_time |= waited_s < total_s / 2.0;
        if self.window.elapsed_s >= WINDOW_S {
            let window = std::mem::take(&mut self.window);
            let was_busy = !window.had_idle_time;
            self.model
                .calibrate(window.estimated_s, window.elapsed_s, was_busy);
        }
    }

    /// Returns how long the server has been working on the head of the queue.
    fn head_elapsed(&self, now: Instant) -> Duration {
        let started_at = self.items.front().map(|head| head.queued_at);
        let started_at = started_at.map(|at| at.max(self.progressed_at.unwrap_or(at)));
        started_at.map_or(Duration::ZERO, |at| now.duration_since(at))
    }

    pub(super) fn announce(&mut self, transaction: Option<(Gtid, TransactionOutline)>) {
        self.announced = transaction;
    }

    pub(super) fn is_announced(&self, gtid: Gtid) -> bool {
        self.announced
            .is_some_and(|(announced, _)| announced == gtid)
    }

    pub(super) fn estimate(&self, now: Instant) -> BacklogEstimate {
        let mut added_s = self.announced.map_or(0.0, |(_, outline)| {
            let guess_s = self.model.guess_seconds(outline.bytes);
            guess_s + unexplained_seconds(outline, guess_s)
        });
        for (at, item) in self.items.iter().enumerate() {
            // Once the server has worked on the transaction for a while, its measured progress is the better guide.
            let elapsed_s = if at == 0 {
                self.head_elapsed(now).as_secs_f64()
            } else {
                0.0
            };
            added_s += (item.unexplained_s - UNEXPLAINED_DECAY * elapsed_s).max(0.0);
        }
        let mut estimate = self.estimate_queued(now);
        estimate.remaining += seconds(added_s);
        estimate
    }

    fn estimate_queued(&self, now: Instant) -> BacklogEstimate {
        let Some(head) = self.items.front() else {
            return BacklogEstimate::default();
        };
        let elapsed_s = self.head_elapsed(now).as_secs_f64();
        let head_s: f64 = self.costs(head).map(|(_, cost_s)| cost_s).sum();
        // A transaction that takes longer than predicted is not about to finish.
        let head_left_s = match self.extrapolate_head(head, head_s) {
            Some(total_s) => (total_s - elapsed_s).max(elapsed_s / 10.0),
            None => (head_s - elapsed_s).max(elapsed_s / 4.0),
        };
        let mut by_table: BTreeMap<Option<&TableName>, f64> = BTreeMap::new();
        for (table, cost_s) in self.costs(head) {
            *by_table.entry(table).or_default() += head_left_s * cost_s / head_s.max(f64::EPSILON);
        }
        let (mut remaining_s, mut long_statements_s) = (head_left_s, 0.0);
        for item in self.items.iter().skip(1) {
            long_statements_s += item.long_statements_s;
            for (table, cost_s) in self.costs(item) {
                *by_table.entry(table).or_default() += cost_s;
                remaining_s += cost_s;
            }
        }
        let heaviest = by_table.into_iter().max_by(|a, b| a.1.total_cmp(&b.1));
        let table = heaviest.and_then(|(table, _)| table);
        let is_in_long_statement = head.long_statements_s > 0.0;
        let reducible_s = match is_in_long_statement {
            true => remaining_s - long_statements_s - head_left_s,
            false if elapsed_s > STALL_S + 4.0 * head_s => 0.0,
            false => remaining_s - long_statements_s,
        };
        BacklogEstimate {
            remaining: seconds(remaining_s),
            table: table.filter(|name| !name.table.is_empty()).cloned(),
            reducible: seconds(reducible_s),
            is_in_long_statement,
        }
    }

    /// Returns the estimated seconds of each part of an item, with the table that it concerns.
    fn costs<'a>(
        &'a self,
        item: &'a UnappliedTransactionBatch,
    ) -> impl Iterator<Item = (Option<&'a TableName>, f64)> {
        let cost =
            |load: &'a TableWriteStats| (Some(&load.table), self.model.cost(load).estimated_s);
        let statements = (item.long_statement_table.as_ref(), item.long_statements_s);
        item.loads.iter().map(cost).chain([statements])
    }

    /// Returns the total time of the head transaction, extrapolated from the rows applied so far.
    fn extrapolate_head(&self, head: &UnappliedTransactionBatch, modelled_s: f64) -> Option<f64> {
        /// The completed share of the work from which the measurement replaces the model
        /// completely.
        const TRUSTED_SHARE: f64 = 0.1;
        /// A few rows say nothing about the rate: the applier may be waiting for a lock. The result
        /// is limited to this multiple of the model or of the elapsed time, whichever is longer.
        const EXTRAPOLATION_MAX: f64 = 20.0;
        let (mut rows_left, elapsed_s) = self.head_progress?;
        let mut done_s = 0.0;
        for load in head.loads.iter().filter(|load| load.rows > 0) {
            let rows = rows_left.min(load.rows);
            rows_left -= rows;
            let (share, cost) = (rows as f64 / load.rows as f64, self.model.cost(load));
            // Scans tend to get longer, because statements usually change rows in table order.
            done_s += cost.estimated_s * share.powf(if cost.class.is_scan { 1.5 } else { 1.0 });
        }
        // Surplus rows come from cascades, whose total is unknown.
        if done_s <= 0.0 || rows_left > 0 {
            return None;
        }
        let weight = (done_s / modelled_s / TRUSTED_SHARE).max(elapsed_s / modelled_s);
        let total_s = modelled_s * (elapsed_s / done_s).powf(weight.min(1.0));
        Some(total_s.min(EXTRAPOLATION_MAX * modelled_s.max(elapsed_s)))
    }

    /// Returns the head transaction, if it has run long enough for its progress to matter.
    pub(super) fn slow_head(&self, now: Instant) -> Option<Gtid> {
        let head = self.items.front()?;
        let is_slow = head.long_statements_s == 0.0 && self.head_elapsed(now) >= PROGRESS_AFTER;
        is_slow.then_some(head.last)
    }

    pub(super) fn set_progress(&mut self, gtid: Gtid, rows: u64, now: Instant) {
        if self.items.front().is_some_and(|head| head.last == gtid) {
            self.head_progress = Some((rows, self.head_elapsed(now).as_secs_f64()));
        }
    }

    /// Returns up to `count` tables with pending updates or deletes whose keys and size are unknown
    /// or outdated.
    pub(super) fn tables_to_inspect(&self, count: usize, now: Instant) -> Vec<TableName> {
        let is_old =
            |head: &UnappliedTransactionBatch| now.duration_since(head.queued_at) >= INSPECT_AFTER;
        if !self.items.front().is_some_and(is_old) {
            return Vec::new();
        }
        let loads = self.items.iter().flat_map(|item| &item.loads);
        let mut tables = BTreeSet::new();
        for load in loads.filter(|load| load.operation == TableOperationKind::UpdateOrDelete) {
            if tables.len() < count && self.model.needs_inspection(&load.table, now) {
                tables.insert(&load.table);
            }
        }
        tables.into_iter().cloned().collect()
    }

    pub(super) fn postpone_inspection(&mut self, table: TableName, now: Instant) {
        self.model.postpone_inspection(table, now);
    }

    pub(super) fn set_lookup(&mut self, table: TableName, lookup: RowLookupMethod) {
        self.model.set_lookup(table, lookup);
    }
}

impl UnappliedTransactionBatch {
    fn new(gtid: Gtid, work: TransactionApplyCost, queued_at: Instant) -> Self {
        let name = |(schema, table)| TableName { schema, table };
        let loads = work.changes.into_iter().map(|changes| TableWriteStats {
            table: name((changes.schema, changes.table)),
            operation: match changes.needs_lookup {
                true => TableOperationKind::UpdateOrDelete,
                false => TableOperationKind::Insert,
            },
            rows: changes.rows,
            bytes: changes.bytes,
            events: changes.events,
        });
        let statement = work.is_standalone_statement.then(|| TableWriteStats {
            table: TableName::new("", ""),
            operation: TableOperationKind::Statement,
            rows: 0,
            bytes: 0,
            events: 1,
        });
        Self {
            last: gtid,
            queued_at,
            nominal_s: 0.0,
            unexplained_s: 0.0,
            loads: loads.chain(statement).collect(),
            long_statements_s: work.long_statements_s.into(),
            long_statement_table: work.long_statement_table.map(name),
        }
    }

    fn size_s(&self) -> f64 {
        self.nominal_s + self.long_statements_s
    }

    fn merge(&mut self, next: Self) {
        self.last = next.last;
        self.nominal_s += next.nominal_s;
        for load in next.loads {
            let is_same = |own: &&mut TableWriteStats| {
                own.operation == load.operation && own.table == load.table
            };
            match self.loads.iter_mut().find(is_same) {
                Some(own) => {
                    own.rows += load.rows;
                    own.bytes += load.bytes;
                    own.events += load.events;
                }
                None => self.loads.push(load),
            }
        }
    }
}

/// Returns how much longer than `modelled_s` a transaction took on the primary. Secondary indexes and a cold cache slow
/// a replica just as much. The result is limited, because that time may also have been idle.
fn unexplained_seconds(outline: TransactionOutline, modelled_s: f64) -> f64 {
    const MODEL_ERROR_MAX: f64 = 4.0;
    /// The binlog has a transaction's start in whole seconds. That error would add up over the batches of a job.
    const START_RESOLUTION_S: f64 = 1.0;
    (outline.duration_s - START_RESOLUTION_S - modelled_s).clamp(0.0, MODEL_ERROR_MAX * modelled_s)
}

fn seconds(seconds: f64) -> Duration {
    /// A year, which keeps sums of estimates from overflowing.
    const SECONDS_MAX: f64 = 365.0 * 86_400.0;
    Duration::try_from_secs_f64(seconds.min(SECONDS_MAX)).unwrap_or_default()
}
