//! Estimates how long a replica needs to apply all accepted transactions, which is the time that it adds to a failover.
//!
//! A replica tracks its own server, for the status. The primary tracks the replica that would succeed it, for flow
//! control. Both read the transactions from the log in the background, so commits do not wait for any of this.

mod cost;
mod flow;
mod queue;
mod reader;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_binlog::TransactionOutline;
use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_proxy::WriteThrottle;
use quorate_replication::{CommittedLog, SemiSyncAckDelay};
use quorate_types::{
    AcceptedTransaction, ClusterView, GtidSet, LogIndex, LogReadError, NodeId, NodeView, Role,
    TransactionFragmentCursor,
};
use tokio::time::Instant;

use self::queue::ApplyBacklog;
use crate::backlog::flow::{FlowController, ReplicaLag};
use crate::core::context::NodeContext;
use crate::core::log::RaftLogTransactionReader;
use crate::core::monitor::runner::{CheckResult, CheckRun, CheckRunner, PeriodicCheck};
use crate::core::server::SERVER_RESPONSE_TIMEOUT;
use crate::core::shared_state::set_if_changed;
use crate::feature_state::FeatureState;
use crate::feature_state::backlog::LocalApplyBacklog;

/// The interval at which the log is read and the estimate updated.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The amount by which each queued item lengthens the poll interval, because an estimate visits the
/// entire queue.
const POLL_INTERVAL_PER_ITEM: Duration = Duration::from_micros(10);
/// An unhealthy replica that executes nothing for this long has stopped, and is not merely retrying.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);
const TABLES_PER_INSPECTION: usize = 16;
const READ_BYTES: usize = 1 << 20;
/// The smallest backlog that is reported. Anything less is within the error of polling, and is
/// reported as zero.
const REPORTED_MIN: Duration = Duration::from_millis(100);
/// A replica that reports less lag than this, in milliseconds, is considered to be keeping up.
const IDLE_LAG_MS: u64 = 200;

/// Tracks the apply backlog and drives flow control until the node stops. Does nothing on a witness.
pub(crate) fn start<N: Net, H: Host>(
    checks: &mut CheckRunner<'_, N, H>,
    ack_delay: &SemiSyncAckDelay,
    throttle: &WriteThrottle,
) {
    let context = checks.context;
    if context.config.witness {
        return;
    }
    let flow = FlowController::new(
        context.config.flow_control,
        ack_delay.clone(),
        throttle.clone(),
    );
    let tracker = Arc::new(BacklogTracker {
        context: context.clone(),
        backlog: Mutex::default(),
        flow: Mutex::new(flow),
        progress: Mutex::default(),
    });
    checks.spawn(BacklogInspection(tracker.clone()));
    checks.tasks.spawn(async move {
        tokio::join!(tracker.read_log(), tracker.publish());
    });
}

struct BacklogTracker {
    context: Arc<NodeContext>,
    backlog: Mutex<ApplyBacklog>,
    flow: Mutex<FlowController>,
    progress: Mutex<ReplicaProgress>,
}

/// The server whose backlog is tracked.
struct ServerApplyStatus {
    executed: GtidSet,
    is_applying: bool,
    /// The number of transactions that the primary's successor is missing. `None` if the tracked
    /// server is this node's own.
    successor_lag: Option<u64>,
    /// Whether the successor reports almost no lag. Its transactions then only seem slow because
    /// its reports arrive late.
    reports_idle: bool,
}

impl BacklogTracker {
    /// Returns the server whose backlog this node tracks, or `None` until the local mysqld has been
    /// polled once.
    fn tracked_server(&self) -> Option<ServerApplyStatus> {
        let view = self.context.cluster_view();
        let role = view.nodes.get(&self.context.node())?.role;
        let successor = self.progress.lock().successor(&view, Instant::now());
        if let Some(successor) = successor.filter(|_| role == Role::Primary) {
            return Some(ServerApplyStatus {
                executed: successor.executed.clone(),
                is_applying: true,
                successor_lag: Some(successor.lag_transactions),
                reports_idle: successor.lag_ms < IDLE_LAG_MS,
            });
        }
        let health = self.context.shared.health();
        health.uuid.map(|_| ServerApplyStatus {
            executed: health.executed.clone(),
            is_applying: health.is_healthy && matches!(role, Role::Replica | Role::Promoting),
            successor_lag: None,
            reports_idle: false,
        })
    }

    /// Appends newly accepted transactions to the backlog.
    async fn read_log(&self) {
        let log = RaftLogTransactionReader::new(self.context.raft.clone());
        let (mut next, mut first_unread) = (None, LogIndex::ZERO);
        loop {
            self.context.clock.sleep_aligned(POLL_INTERVAL).await;
            let Some(server) = self.tracked_server() else {
                continue;
            };
            let resume_at = next.filter(|_| !self.backlog.lock().is_ahead_of(&server.executed));
            let read = self.read_new(&log, resume_at, &server.executed, &mut first_unread);
            // After a purge the server needs a clone, or the next seek finds its position.
            next = read.await.ok();
        }
    }

    /// Reads from `resume_at`, or rebuilds the backlog for `executed`. Returns where to resume.
    async fn read_new(
        &self,
        log: &RaftLogTransactionReader,
        resume_at: Option<LogIndex>,
        executed: &GtidSet,
        first_unread: &mut LogIndex,
    ) -> Result<LogIndex, LogReadError> {
        let state = self.context.applied_state();
        let last = state.index();
        let mut next = match resume_at {
            Some(next) => next,
            None => {
                self.backlog.lock().clear();
                log.seek(executed).await?
            }
        };
        while next <= last {
            let batch = log.read(next, READ_BYTES).await?;
            let now = Instant::now();
            for entry in &batch.entries {
                for transaction in &entry.transactions {
                    if let AcceptedTransaction::Fragmented(parts) = transaction {
                        self.announce(*parts).await?;
                    }
                    let work = reader::measure(log, transaction).await?;
                    let connection = work.connection;
                    let cost = self.backlog.lock().push(transaction.gtid(), work, now);
                    if entry.index >= *first_unread {
                        self.flow
                            .lock()
                            .on_accepted(connection, cost.nominal, cost.estimated);
                    }
                }
            }
            next = batch.next.max(next.next());
            *first_unread = next.max(*first_unread);
        }
        match state.open_transaction_start {
            Some(start) => self.announce(start).await?,
            None => self.backlog.lock().announce(None),
        }
        Ok(next)
    }

    /// Adds a large transaction to the estimate by its outline. It takes a while to arrive and to be read, and the
    /// prediction must include it from the moment of its commit.
    async fn announce(&self, mut parts: TransactionFragmentCursor) -> Result<(), LogReadError> {
        let gtid = parts.gtid;
        if !self.backlog.lock().is_announced(gtid) {
            let first = self
                .context
                .raft
                .accepted_log()
                .read_parts(&mut parts)
                .await?;
            let outline = first
                .first()
                .and_then(|start| TransactionOutline::read(start).ok());
            self.backlog
                .lock()
                .announce(Some((gtid, outline.unwrap_or_default())));
        }
        Ok(())
    }

    /// Follows the server's progress, and passes the estimate to the status or to flow control.
    async fn publish(&self) {
        let mut tracked_successor = false;
        loop {
            let items = u32::try_from(self.backlog.lock().len()).unwrap_or(u32::MAX);
            let interval = POLL_INTERVAL + POLL_INTERVAL_PER_ITEM * items;
            self.context.clock.sleep_aligned(interval).await;
            let Some(server) = self.tracked_server() else {
                continue;
            };
            let (now, is_successor) = (Instant::now(), server.successor_lag.is_some());
            let is_same = std::mem::replace(&mut tracked_successor, is_successor) == is_successor;
            let estimate = {
                let mut backlog = self.backlog.lock();
                if server.reports_idle {
                    backlog.record_idle();
                }
                backlog.advance(&server.executed, server.is_applying && is_same, now);
                backlog.estimate(now)
            };
            let lag = server.successor_lag.map(|transactions| ReplicaLag {
                transactions,
                apply_time: estimate.reducible,
                is_in_long_statement: estimate.is_in_long_statement,
            });
            self.flow.lock().update(lag, now);
            let mut own = LocalApplyBacklog::default();
            if !is_successor && estimate.remaining >= REPORTED_MIN {
                own.remaining = estimate.remaining;
                own.table = estimate
                    .table
                    .map(|name| name.to_string())
                    .unwrap_or_default();
            }
            set_if_changed(&FeatureState::of(&self.context).backlog, own);
        }
    }
}

/// Queries the local server for information that the log does not contain: table keys and sizes, and
/// progress within a transaction. It has a session only while there is something to query.
struct BacklogInspection(Arc<BacklogTracker>);

impl<N: Net, H: Host> PeriodicCheck<N, H> for BacklogInspection {
    const NAME: &'static str = "apply backlog";
    /// InnoDB refreshes its transaction list only if the list has not been read for 100 ms.
    const INTERVAL: Duration = Duration::from_millis(300);
    const TIMEOUT: Option<Duration> = Some(SERVER_RESPONSE_TIMEOUT);

    async fn run(&mut self, mut run: CheckRun<'_, N, H>) -> CheckResult {
        let Some(tracked) = self.0.tracked_server().filter(|one| one.is_applying) else {
            run.close_session();
            return Ok(());
        };
        let (backlog, now) = (&self.0.backlog, Instant::now());
        let is_own = tracked.successor_lag.is_none();
        let head = backlog.lock().slow_head(now).filter(|_| is_own);
        let tables = backlog.lock().tables_to_inspect(TABLES_PER_INSPECTION, now);
        if head.is_none() && tables.is_empty() {
            run.close_session();
            return Ok(());
        }
        let session = run.session().await?;
        if let Some(gtid) = head
            && let Some(rows) = session.rows_applied().await?
        {
            backlog.lock().set_progress(gtid, rows, Instant::now());
        }
        for table in tables {
            // A table whose query fails or waits for a metadata lock must not keep the others from being inspected.
            backlog.lock().postpone_inspection(table.clone(), now);
            if let Some(lookup) = session.row_lookup(&table).await? {
                backlog.lock().set_lookup(table, lookup);
            }
        }
        Ok(())
    }
}

/// Returns the replica that would become the primary if the current primary failed now.
fn successor(view: &ClusterView) -> Option<&NodeView> {
    // Unlike the reported lag, this never ranks an older report above a newer one.
    let backlog = |node: &NodeView| u64::MAX - node.executed.count();
    view.fastest_successor(backlog)
}

/// The number of transactions that each server has executed, and when that last grew.
#[derive(Default)]
struct ReplicaProgress(BTreeMap<NodeId, (u64, Option<Instant>)>);

impl ReplicaProgress {
    /// Returns the [`successor`], or else a replica that is unhealthy but still advances, as it does while its applier fails
    /// and retries. Slowing the writers would not help one that has stopped.
    fn successor<'v>(&mut self, view: &'v ClusterView, now: Instant) -> Option<&'v NodeView> {
        let advancing = view.nodes.iter().filter(|(id, node)| {
            let executed = node.executed.count();
            let (known, advanced_at) = self.0.entry(**id).or_insert((executed, None));
            if std::mem::replace(known, executed) < executed {
                *advanced_at = Some(now);
            }
            let may_take_over = node.role == Role::Replica
                && !(node.learner || node.is_stopping || node.is_marked());
            may_take_over && advanced_at.is_some_and(|at| now < at + RETRY_PAUSE_MAX)
        });
        let retrying = advancing
            .map(|(_, node)| node)
            .max_by_key(|node| node.executed.count());
        successor(view).or(retrying)
    }
}

#[cfg(test)]
mod tests;
