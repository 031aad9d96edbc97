//! Compares one key range on all servers.
//!
//! In the first attempt, each server reads at a slightly different position in the log, which delays no commit. Equal
//! checksums settle the range. Different ones may come from concurrent writes, so the range is read again at an exact
//! position. A difference counts only when two exact reads find it on the same replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_mysqld::{KeyRange, TableName};
use quorate_types::{NodeId, NodeView, Standing, error_chain};

use super::results::TableComparisonResult;
use super::snapshot::TableDigest;
use super::table_compare::TableChecksumOptions;
use super::throttle::TableChecksumThrottle;
use super::{ConsistencyChecker, OPERATION_TIMEOUT, with_timeout};

const ATTEMPTS_MAX: u32 = 12;
const FAILURES_MAX: u32 = 4;
/// The initial delay before a retry. It doubles after every failure.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The part of the wait for the replicas' snapshots that counts as work for the throttle. Any
/// longer wait is due to replication lag, and costs nothing.
const SNAPSHOT_COST_MAX: Duration = Duration::from_millis(50);

/// The result of comparing one key range on all servers.
#[derive(Debug)]
pub(super) enum RangeComparisonResult {
    /// These replicas match the primary. The primary needed `read_time` to read the range.
    Equal {
        replicas: Vec<NodeId>,
        read_time: Duration,
    },
    /// Describes the difference of each replica that has one.
    Differs(BTreeMap<NodeId, String>),
    /// The table was dropped, or its primary key has changed.
    Obsolete,
    /// Holds the cause.
    Skipped(String),
}

/// The number of other servers in the cluster, and which of them can be compared now.
pub(super) struct ReplicaAvailability {
    /// The replicas that are healthy and within the lag limit.
    pub(super) available: Vec<NodeId>,
    pub(super) total: usize,
}

impl ConsistencyChecker {
    pub(super) fn member_replicas(&self) -> ReplicaAvailability {
        let (members, view) = (self.context.members(), self.context.cluster_view());
        let servers = members.iter().filter(|(id, member)| {
            **id != self.context.node() && !member.witness && member.standing != Standing::Removed
        });
        let is_available = |id: &NodeId| {
            view.nodes
                .get(id)
                .is_some_and(NodeView::is_comparable_replica)
        };
        // Nothing waits for a reporting replica, so it counts only while it is available.
        let servers =
            servers.filter(|(id, member)| !member.placement.is_reporting || is_available(id));
        let servers: Vec<NodeId> = servers.map(|(id, _)| *id).collect();
        ReplicaAvailability {
            total: servers.len(),
            available: servers.into_iter().filter(is_available).collect(),
        }
    }

    /// Compares the key range that follows the key `after`. Returns that range and the result.
    pub(super) async fn check_range_after(
        &self,
        throttle: &mut TableChecksumThrottle,
        table: &TableName,
        after: &[String],
    ) -> (KeyRange, RangeComparisonResult) {
        let started = throttle.acquire().await;
        let range = async {
            let mut session = self.session().await?;
            with_timeout(session.begin_snapshot(OPERATION_TIMEOUT)).await?;
            with_timeout(session.next_key_range(table, after, throttle.range_rows())).await
        };
        let range = range.await;
        throttle.charge(started.elapsed());
        match range {
            Ok(range) => {
                // A table without a key is one range, however large.
                let (exact_first, range) = (range.is_none(), range.unwrap_or_default());
                let result = self.check_range(throttle, table, &range, exact_first).await;
                (range, result)
            }
            Err(error) => {
                let cause = format!("failed to find the next key range: {}", error_chain(&error));
                (KeyRange::default(), RangeComparisonResult::Skipped(cause))
            }
        }
    }

    /// Compares one key range, retrying until the result is confirmed. `exact_first` skips the
    /// inexact attempt; use it where a second read would be expensive.
    async fn check_range(
        &self,
        throttle: &mut TableChecksumThrottle,
        table: &TableName,
        range: &KeyRange,
        exact_first: bool,
    ) -> RangeComparisonResult {
        let (mut is_exact, mut unconfirmed, mut failures) = (exact_first, Vec::new(), 0);
        for _ in 0..ATTEMPTS_MAX {
            let scope = TableChecksumOptions {
                range: Some(range.clone()),
                is_exact,
            };
            let Some(result) = self.read_range(throttle, table, &scope).await else {
                is_exact = true;
                continue;
            };
            match result {
                RangeComparisonResult::Differs(found) if !found.keys().eq(&unconfirmed) => {
                    unconfirmed = found.into_keys().collect();
                }
                RangeComparisonResult::Skipped(_) if failures + 1 < FAILURES_MAX => {
                    tokio::time::sleep(RETRY_DELAY * 2_u32.pow(failures)).await;
                    failures += 1;
                    // Only an exact read waits for a lagging replica, and only an inexact one needs no pause.
                    is_exact = !is_exact || exact_first;
                }
                result => return result,
            }
        }
        RangeComparisonResult::Skipped("repeated reads gave different results".to_owned())
    }

    /// Makes one attempt to compare the range. Returns `None` if the servers differ in an inexact
    /// read, which proves nothing.
    async fn read_range(
        &self,
        throttle: &mut TableChecksumThrottle,
        table: &TableName,
        scope: &TableChecksumOptions,
    ) -> Option<RangeComparisonResult> {
        let started = throttle.acquire().await;
        let replicas = self.member_replicas();
        if replicas.available.is_empty() {
            return Some(RangeComparisonResult::Skipped(
                "no replica is available".to_owned(),
            ));
        }
        // This does not take the `table` lock of `ConsistencyCheckLocks`: a long scan must not
        // delay a comparison that a switchover waits for.
        let read = self.read_table(table, &replicas.available, scope).await;
        let lag = match &read {
            Ok(Some(read)) => read.replica_wait.saturating_sub(SNAPSHOT_COST_MAX),
            _ => Duration::ZERO,
        };
        throttle.charge(started.elapsed().saturating_sub(lag));
        let read = match read {
            Ok(Some(read)) if read.primary.rows != TableDigest::OTHER_KEY => read,
            Ok(_) => return Some(RangeComparisonResult::Obsolete),
            Err(error) => {
                let error = error_chain(&error);
                tracing::debug!(%table, error, "failed to compare a key range");
                return Some(RangeComparisonResult::Skipped(error));
            }
        };
        let (mut differences, mut failure) = (BTreeMap::new(), None);
        for (node, reply) in read.replicas {
            let result = reply.map_or_else(
                |error| TableComparisonResult::NotCompared(error_chain(&error)),
                |reply| TableComparisonResult::compare(&read.primary, &reply),
            );
            match result {
                TableComparisonResult::Equal => {}
                TableComparisonResult::Differs(difference) => {
                    drop(differences.insert(node, difference))
                }
                TableComparisonResult::NotCompared(error) => {
                    tracing::debug!(%table, %node, error, "failed to compare a key range");
                    failure = Some(format!("node {node}: {error}"));
                }
            }
        }
        if !differences.is_empty() {
            return scope
                .is_exact
                .then_some(RangeComparisonResult::Differs(differences));
        }
        Some(match failure {
            None => RangeComparisonResult::Equal {
                replicas: replicas.available,
                read_time: read.read_time,
            },
            Some(cause) => RangeComparisonResult::Skipped(cause),
        })
    }
}
