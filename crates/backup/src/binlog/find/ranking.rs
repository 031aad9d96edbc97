//! Groups similar transactions into runs, and keeps the most destructive ones in bounded memory.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use chrono::{DateTime, TimeDelta, Utc};
use serde::Serialize;

/// The longest pause within a run.
pub(super) const RUN_PAUSE_MAX: TimeDelta = TimeDelta::minutes(5);
const OPEN_RUNS_MAX: usize = 256;
const CONNECTIONS_MAX: usize = 4096;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct RowCounts {
    pub(super) inserted: u64,
    pub(super) updated: u64,
    pub(super) deleted: u64,
}

impl RowCounts {
    fn add(&mut self, other: Self) {
        self.inserted += other.inserted;
        self.updated += other.updated;
        self.deleted += other.deleted;
    }

    fn updated_or_deleted(self) -> u64 {
        self.updated + self.deleted
    }

    fn kinds(self) -> [bool; 3] {
        [self.inserted, self.updated, self.deleted].map(|count| count > 0)
    }
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct FoundTransaction {
    pub(super) gtid: String,
    pub(super) committed_at: DateTime<Utc>,
    #[serde(flatten)]
    pub(super) rows: RowCounts,
    pub(super) statement: Option<String>,
    /// Whether the statement may have changed rows that are not counted.
    #[serde(skip)]
    pub(super) is_uncounted: bool,
    #[serde(skip)]
    pub(super) connection_id: Option<u32>,
}

/// Transactions that follow each other closely and change about as many rows in the same way, as the batches of a job do.
/// Other transactions may lie between them.
#[derive(Clone, Debug)]
pub(super) struct TransactionRun {
    /// The position of the first transaction among all that were found.
    number: u64,
    pub(super) first: FoundTransaction,
    pub(super) last: FoundTransaction,
    pub(super) count: u64,
    pub(super) rows: RowCounts,
    /// An earlier transaction with which the first one's connection began such changes, in other sizes.
    pub(super) connection_began_with: Option<String>,
}

/// The changes of one kind that a connection has made without a long pause.
struct ConnectionStreak {
    first_gtid: String,
    last_at: DateTime<Utc>,
}

impl TransactionRun {
    fn is_continued_by(&self, next: &FoundTransaction) -> bool {
        let size = |found: &FoundTransaction| found.rows.updated_or_deleted() + found.rows.inserted;
        let (usual, size) = (size(&self.first), size(next));
        // The last batch of a job is smaller.
        let is_last_batch = self.count > 1
            && next.connection_id.is_some()
            && next.connection_id == self.last.connection_id
            && size < usual;
        (size == usual || size.max(usual) < 2 * size.min(usual) || is_last_batch)
            && next.rows.kinds() == self.first.rows.kinds()
            && next.statement == self.first.statement
    }
}

/// The items with the highest ranks. A rank consists of whether rows are uncounted, the updated and deleted rows, and the position:
/// among equals the earliest stay, because a mistake starts with them.
struct TopList<T>(BTreeMap<(bool, u64, Reverse<u64>), T>);

impl<T: Clone> TopList<T> {
    fn offer(&mut self, rank: (bool, u64, Reverse<u64>), item: &T, limit: usize) {
        let is_too_low = self
            .0
            .first_key_value()
            .is_none_or(|(lowest, _)| rank < *lowest);
        if self.0.len() < limit || !is_too_low {
            self.0.insert(rank, item.clone());
        }
        if self.0.len() > limit {
            self.0.pop_first();
        }
    }
}

/// The listed entries, oldest first, and the totals of the rest.
pub(super) struct Selection {
    /// The first transaction of each listed run, and as many of the largest others as the limit allows.
    pub(super) transactions: Vec<FoundTransaction>,
    pub(super) runs: Vec<TransactionRun>,
    pub(super) total: u64,
    pub(super) left_out: OmittedCounts,
}

/// The transactions that belong to no listed run.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct OmittedCounts {
    pub(super) transactions: u64,
    #[serde(flatten)]
    pub(super) rows: RowCounts,
}

pub(super) struct Ranking {
    limit: usize,
    total: u64,
    rows: RowCounts,
    /// The runs that may still continue, the least recently continued first.
    open: Vec<TransactionRun>,
    streaks: BTreeMap<(u32, [bool; 3]), ConnectionStreak>,
    transactions: TopList<FoundTransaction>,
    /// Ordinary traffic forms long runs too, which must not displace one large transaction, nor the reverse.
    runs_by_total: TopList<TransactionRun>,
    runs_by_first: TopList<TransactionRun>,
}

impl Ranking {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            limit,
            total: 0,
            rows: RowCounts::default(),
            open: Vec::new(),
            streaks: BTreeMap::new(),
            transactions: TopList(BTreeMap::new()),
            runs_by_total: TopList(BTreeMap::new()),
            runs_by_first: TopList(BTreeMap::new()),
        }
    }

    pub(super) fn add(&mut self, found: FoundTransaction) {
        self.total += 1;
        self.rows.add(found.rows);
        let rank = (
            found.is_uncounted,
            found.rows.updated_or_deleted(),
            Reverse(self.total),
        );
        self.transactions.offer(rank, &found, self.limit);
        while self.open.first().is_some_and(|oldest| {
            self.open.len() > OPEN_RUNS_MAX
                || found.committed_at - oldest.last.committed_at > RUN_PAUSE_MAX
        }) {
            self.close_oldest_run();
        }
        let connection_began_with = self.extend_streak(&found);
        let continued = self
            .open
            .iter()
            .rposition(|run| run.is_continued_by(&found));
        let mut run = continued
            .map(|at| self.open.remove(at))
            .unwrap_or_else(|| TransactionRun {
                number: self.total,
                first: found.clone(),
                last: found.clone(),
                count: 0,
                connection_began_with,
                rows: RowCounts::default(),
            });
        run.count += 1;
        run.rows.add(found.rows);
        run.last = found;
        self.open.push(run);
    }

    /// Returns the GTID with which the connection of `found` began such changes, unless `found` is the first.
    fn extend_streak(&mut self, found: &FoundTransaction) -> Option<String> {
        let (key, last_at) = (
            (found.connection_id?, found.rows.kinds()),
            found.committed_at,
        );
        let streak = self.streaks.remove(&key);
        let streak = streak.filter(|streak| last_at - streak.last_at <= RUN_PAUSE_MAX);
        let earlier = streak.map(|streak| streak.first_gtid);
        if self.streaks.len() == CONNECTIONS_MAX {
            // The lowest ids are those of the oldest connections.
            self.streaks.pop_first();
        }
        let first_gtid = earlier.clone().unwrap_or_else(|| found.gtid.clone());
        self.streaks.insert(
            key,
            ConnectionStreak {
                first_gtid,
                last_at,
            },
        );
        earlier
    }

    fn close_oldest_run(&mut self) {
        let run = self.open.remove(0);
        let rank = |rows: RowCounts| {
            (
                run.first.is_uncounted,
                rows.updated_or_deleted(),
                Reverse(run.number),
            )
        };
        self.runs_by_total.offer(rank(run.rows), &run, self.limit);
        self.runs_by_first
            .offer(rank(run.first.rows), &run, self.limit);
    }

    pub(super) fn finish(mut self) -> Selection {
        while !self.open.is_empty() {
            self.close_oldest_run();
        }
        let [by_total, by_first] =
            [self.runs_by_total, self.runs_by_first].map(|top| top.0.into_values().rev());
        let alternating = by_total.zip(by_first).flat_map(<[_; 2]>::from);
        let runs = first_distinct(alternating.map(|run| (run.number, run)), self.limit);
        let firsts = runs.iter().map(|run| (run.number, run.first.clone()));
        let largest = self.transactions.0.into_iter().rev();
        let largest = largest.map(|((.., Reverse(number)), found)| (number, found));
        let mut left_out = OmittedCounts {
            transactions: self.total,
            rows: self.rows,
        };
        for run in &runs {
            left_out.transactions -= run.count;
            left_out.rows.inserted -= run.rows.inserted;
            left_out.rows.updated -= run.rows.updated;
            left_out.rows.deleted -= run.rows.deleted;
        }
        Selection {
            transactions: first_distinct(firsts.chain(largest), self.limit),
            runs,
            total: self.total,
            left_out,
        }
    }
}

/// Returns the first `limit` items with different numbers, sorted by number.
fn first_distinct<T>(items: impl Iterator<Item = (u64, T)>, limit: usize) -> Vec<T> {
    let mut chosen = BTreeMap::new();
    for (number, item) in items {
        if chosen.len() < limit {
            chosen.insert(number, item);
        }
    }
    chosen.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ranks deletions, each given as its second, its connection and its rows. The GTID is the second.
    fn select(deletions: impl IntoIterator<Item = (i64, u32, u64)>, limit: usize) -> Selection {
        let mut ranking = Ranking::new(limit);
        for (second, connection_id, deleted) in deletions {
            ranking.add(FoundTransaction {
                gtid: second.to_string(),
                committed_at: DateTime::from_timestamp(second, 0).unwrap(),
                rows: RowCounts {
                    deleted,
                    ..RowCounts::default()
                },
                statement: None,
                is_uncounted: false,
                connection_id: Some(connection_id),
            });
        }
        ranking.finish()
    }

    fn runs(selection: &Selection) -> Vec<(&str, u64, u64)> {
        let runs = selection.runs.iter();
        runs.map(|run| (run.first.gtid.as_str(), run.count, run.rows.deleted))
            .collect()
    }

    #[test]
    fn job_is_one_run_among_other_writes() {
        let job = (0..50).flat_map(|batch| [(10 + 2 * batch, 1, 100), (11 + 2 * batch, 2, 1)]);
        let selection = select([(1, 1, 1)].into_iter().chain(job).chain([(120, 1, 7)]), 5);
        assert_eq!(runs(&selection), [("1", 51, 51), ("10", 51, 5007)]);
        let listed = selection.transactions.iter().map(|found| &found.gtid);
        assert!(listed.eq(["1", "10", "12", "14", "16"]));
        assert_eq!((selection.total, selection.left_out.transactions), (102, 0));
    }

    #[test]
    fn small_first_batch_is_named_although_it_resembles_other_writes() {
        let selection = select([(1, 2, 3), (2, 1, 5), (3, 1, 100), (4, 1, 100)], 2);
        assert_eq!(runs(&selection), [("1", 2, 8), ("3", 2, 200)]);
        assert_eq!(
            selection.runs[1].connection_began_with.as_deref(),
            Some("2")
        );
    }

    #[test]
    fn slow_job_keeps_its_start_and_reports_the_rest() {
        let selection = select((0..50).map(|hour| (hour * 3600, 1, 100)), 2);
        assert_eq!(runs(&selection), [("0", 1, 100), ("3600", 1, 100)]);
        let OmittedCounts { transactions, rows } = selection.left_out;
        assert_eq!((transactions, rows.deleted), (48, 4800));
    }

    #[test]
    fn bursts_of_ordinary_writes_do_not_displace_a_large_transaction() {
        let bursts =
            (0..9).flat_map(|hour| (0..99).map(move |second| (hour * 3600 + second, 1, 1)));
        let selection = select(bursts.chain([(8 * 3600 + 100, 1, 30)]), 2);
        assert_eq!(runs(&selection), [("0", 99, 99), ("28900", 1, 30)]);
    }
}
