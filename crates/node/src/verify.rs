//! Consistency checks: compares the tables of the primary with those of the replicas.
//!
//! Equal GTID sets do not prove equal rows, so the servers compare checksums. There are three kinds
//! of check: `quorate verify` on request, the continuous background check (`background`), and the
//! check after DDL (`after_ddl`). The primary's data is the truth, because clients have seen it. A replica that differs
//! is marked (`findings`, `verdict`), and cloned from the primary (`repair`).
//!
//! All servers read a table at the same position in the log, however busy it is: the replicas pause their feeds at
//! the position of the primary's snapshot (`position`).
//!
//! # Invariants
//! - A pause of the feed ends when its requester goes away, and when the epoch ends.
//! - A mismatch is reported only if the snapshots were certainly taken at the same position in the
//!   log.
//! - A snapshot is released when its requester goes away, when the epoch ends, and when any
//!   statement waits for a table lock.

mod after_ddl;
mod background;
mod definitions;
mod error;
mod findings;
mod full_table;
pub(crate) mod late_values;
mod obstacle;
mod pending_checks;
mod position;
mod progress;
mod range_check;
mod repair;
mod replica;
mod results;
mod retained_data;
mod small_tables;
mod snapshot;
mod table_compare;
mod throttle;
mod unlogged;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{AdminSession, BaseTable};
use quorate_proxy::RoleWatch;
use quorate_types::{Epoch, NodeId, Role};
use quorate_wire::v1::{ChecksumTableReply, ChecksumTableRequest, VerifyReply, VerifyRequest};
use tokio::sync::{Mutex, Semaphore, mpsc};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use self::error::{NotPrimaryError, ServeChecksumError, ServerQueryError};
use self::findings::{ComparisonStart, Findings};
use self::progress::VerifyReplySender;
use self::results::{TableComparison, TableComparisonResult};
use self::small_tables::SmallTableBatches;
use self::snapshot::ChecksumSessionFactory;
use crate::core::context::NodeContext;
use crate::core::server::ServerHandle;
use crate::core::shared_state::data_marks::MarkKind;
use crate::rpc::unavailable;
use crate::tasks::BackgroundTasks;

/// How long a replica waits for its applier in a comparison at different positions.
const APPLIER_WAIT_MAX: Duration = Duration::from_millis(900);
/// The timeout for operations that are fast unless something is wrong.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for listing all tables of the server.
const LISTING_TIMEOUT: Duration = Duration::from_secs(300);
/// The maximum number of attempts to compare a table.
const TABLE_ATTEMPTS: u32 = 3;
/// `quorate verify` retries a table only if the failed attempt took less than this, so that large
/// tables are not read repeatedly.
const RETRYABLE_DURATION_MAX: Duration = Duration::from_secs(10);
const TABLE_RETRY_DELAY: Duration = Duration::from_millis(500);
const ROLE_POLL_INTERVAL: Duration = Duration::from_secs(1);
const REPLY_QUEUE_CAPACITY: usize = 16;
/// The maximum number of concurrent snapshots that other nodes may hold on this node's mysqld: two
/// for the background checks, one for its marks, one for another comparison, and one of each kind that is still being
/// released.
const REMOTE_SNAPSHOTS_MAX: usize = 8;

pub(crate) type VerifyResult = Result<VerifyReply, Status>;
pub(crate) type ChecksumResult = Result<ChecksumTableReply, Status>;

/// Runs the consistency checks of a node, both as the primary and as a replica.
#[derive(Clone)]
pub(crate) struct ConsistencyChecker {
    context: Arc<NodeContext>,
    server: ChecksumSessionFactory,
    locks: Arc<ConsistencyCheckLocks>,
    snapshot_slots: Arc<Semaphore>,
    findings: Arc<parking_lot::Mutex<Findings>>,
}

/// Locks that serialize requested comparisons and those after DDL. The background check takes neither.
#[derive(Default)]
struct ConsistencyCheckLocks {
    verify_command: Mutex<()>,
    table: Mutex<()>,
}

/// A table, and the replicas on which it still has to be compared.
type PendingTable = (BaseTable, Vec<NodeId>);

impl ConsistencyChecker {
    /// Compares all tables now, forwarding the request to the primary if necessary. Dropping the
    /// returned stream cancels the comparison.
    pub(crate) fn compare_all(&self) -> ReceiverStream<VerifyResult> {
        let (replies, receiver) = mpsc::channel(REPLY_QUEUE_CAPACITY);
        let checker = self.clone();
        tokio::spawn(async move {
            let work = async {
                match checker.primary() {
                    Some(primary) if primary == checker.context.node() => {
                        checker.verify_all_tables(&replies).await
                    }
                    Some(primary) => checker.forward_to_primary(primary, &replies).await,
                    None => Err(Status::unavailable("the cluster currently has no primary")),
                }
            };
            let result = tokio::select! {
                biased;
                () = replies.closed() => return,
                result = work => result,
            };
            if let Err(status) = result {
                let _ = replies.send(Err(status)).await;
            }
        });
        ReceiverStream::new(receiver)
    }

    /// Runs a replica's side of a comparison: takes a snapshot once mysqld has executed the
    /// requested GTID set, then computes the table's checksum.
    pub(crate) fn checksum(&self, request: ChecksumTableRequest) -> ReceiverStream<ChecksumResult> {
        let checker = self.clone();
        stream_replies(|replies| async move { checker.serve_checksum(request, &replies).await })
    }

    /// Like [`Self::checksum`], but pauses the feed first, so that the snapshot has exactly the requested GTID set.
    pub(crate) fn checksum_at_position(
        &self,
        requests: tonic::Streaming<ChecksumTableRequest>,
    ) -> ReceiverStream<ChecksumResult> {
        let checker = self.clone();
        stream_replies(|replies| async move { checker.serve_at_position(requests, &replies).await })
    }

    pub(crate) fn start(
        context: &Arc<NodeContext>,
        server: Arc<dyn ServerHandle>,
        tasks: &mut BackgroundTasks,
    ) -> Self {
        let checker = Self {
            context: context.clone(),
            server: ChecksumSessionFactory {
                server,
                flag_file: context.config.dir.join("comparing"),
                stop_words_lock: Arc::default(),
            },
            locks: Arc::default(),
            snapshot_slots: Arc::new(Semaphore::new(REMOTE_SNAPSHOTS_MAX)),
            findings: Arc::default(),
        };
        if checker.server.may_have_orphans() {
            tasks.spawn(checker.server.clone().kill_orphans());
        }
        // Load this before mysqld starts replicating, which may add pending checks.
        let saved = pending_checks::load(context);
        tasks.spawn(checker.clone().compare_after_ddl(saved));
        tasks.spawn(checker.clone().repair_marked_replicas());
        tasks.spawn(retained_data::expire(context.clone()));
        tasks.spawn(checker.clone().check_in_background());
        if !context.config.verify.every.is_zero() {
            tasks.spawn(background::report_pass_age(context.clone()));
        }
        checker
    }

    /// Returns the time limit for reading one table.
    fn table_timeout(&self) -> Duration {
        self.context.config.verify.table_max
    }

    fn primary(&self) -> Option<NodeId> {
        self.context.cluster_view().primary
    }

    /// Returns the epoch in which this node is serving as the primary, or an error if it is not.
    fn serving_epoch(&self) -> Result<Epoch, NotPrimaryError> {
        let serving = *self.context.serving.serving_epoch().borrow();
        serving.ok_or(NotPrimaryError)
    }

    /// Runs `work` whenever this node is the serving primary. The end of the epoch cancels it at once.
    async fn while_primary<F: Future<Output = ()>>(&self, work: impl Fn() -> F) {
        let mut serving = self.context.serving.serving_epoch();
        loop {
            self.context.clock.sleep_aligned(ROLE_POLL_INTERVAL).await;
            let Ok(epoch) = self.serving_epoch() else {
                continue;
            };
            tokio::select! {
                biased;
                _ = serving.wait_for(|serves| *serves != Some(epoch)) => {}
                () = work() => {}
            }
        }
    }

    fn begin_comparison(&self) -> Result<ComparisonStart, NotPrimaryError> {
        Ok(ComparisonStart {
            epoch: self.serving_epoch()?,
            at: Instant::now(),
        })
    }

    /// Removes the tables that `verify.unsafe_ignore` exempts.
    fn without_ignored(&self, mut tables: Vec<BaseTable>) -> Vec<BaseTable> {
        let config = &self.context.config.verify;
        tables.retain(|table| !config.ignores(&table.name.to_string()));
        tables
    }

    async fn forward_to_primary(
        &self,
        primary: NodeId,
        replies: &mpsc::Sender<VerifyResult>,
    ) -> Result<(), Status> {
        let client = self.context.clients.admin(primary);
        let mut client = client
            .ok_or_else(|| Status::unavailable("this node does not know the primary's address"))?;
        let mut stream = client.verify(VerifyRequest {}).await?.into_inner();
        while let Some(reply) = stream.message().await? {
            if replies.send(Ok(reply)).await.is_err() {
                return Ok(());
            }
        }
        Ok(())
    }

    async fn verify_all_tables(&self, replies: &mpsc::Sender<VerifyResult>) -> Result<(), Status> {
        let already_running =
            |_| Status::failed_precondition("another `quorate verify` is already running");
        let _guard = self
            .locks
            .verify_command
            .try_lock()
            .map_err(already_running)?;
        self.serving_epoch().map_err(unavailable)?;
        let mut session = self.session().await.map_err(unavailable)?;
        let tables = with_listing_timeout(session.base_tables()).await;
        let tables = self.without_ignored(tables.map_err(unavailable)?);
        // The check also runs without the sizes, but reports no progress and is slower.
        let sizes = with_listing_timeout(session.table_sizes())
            .await
            .unwrap_or_default();
        let mut batches = SmallTableBatches::new(sizes.clone());
        let mut replies = VerifyReplySender::new(replies, sizes);
        drop(session);
        let (replicas, skipped) = self.select_replicas();
        replies.send_all(skipped).await;
        let mut pending: Vec<PendingTable> = tables
            .into_iter()
            .map(|table| (table, replicas.clone()))
            .collect();
        for attempts_left in (0..TABLE_ATTEMPTS).rev() {
            let mut retries = Vec::new();
            for (at, (table, nodes)) in pending.iter().enumerate() {
                let guard = self.locks.table.lock().await;
                if let Some(batch) =
                    batches.next_batch(pending[at..].iter().map(|(table, _)| &table.name))
                {
                    batches.compare(self, batch, nodes).await;
                }
                let (start, mut outcomes) = match batches.visit(&table.name) {
                    Some(equal) => (equal.start, equal.into_outcomes(&table.name)),
                    None => {
                        let start = self.begin_comparison().map_err(unavailable)?;
                        (start, self.compare_table(table, nodes).await)
                    }
                };
                let elapsed = start.at.elapsed();
                drop(guard);
                replies.mark_done(&table.name);
                if attempts_left > 0
                    && elapsed < RETRYABLE_DURATION_MAX
                    && table.supports_snapshots()
                {
                    let failed = outcomes.extract_if(.., |outcome| !outcome.result.is_compared());
                    let nodes: Vec<_> = failed.map(|outcome| outcome.node).collect();
                    if !nodes.is_empty() {
                        retries.push((table.clone(), nodes));
                    }
                }
                self.publish(start, &outcomes).await;
                replies.send_all(outcomes).await;
            }
            if retries.is_empty() {
                break;
            }
            (pending, batches) = (retries, SmallTableBatches::default());
            tokio::time::sleep(TABLE_RETRY_DELAY).await;
        }
        let mut definitions = self.compare_definitions(&replicas).await;
        // The totals count tables.
        definitions.retain(|outcome| outcome.result != TableComparisonResult::Equal);
        replies.send_all(definitions).await;
        Ok(())
    }

    async fn session(&self) -> Result<AdminSession, ServerQueryError> {
        with_timeout(self.server.session()).await
    }

    /// Returns the replicas that can be compared, and a "not compared" result for every other node
    /// that has a mysqld.
    fn select_replicas(&self) -> (Vec<NodeId>, Vec<TableComparison>) {
        let view = self.context.cluster_view();
        let (mut replicas, mut skipped) = (Vec::new(), Vec::new());
        for (id, node) in &view.nodes {
            match node.role {
                _ if *id == self.context.node() => {}
                Role::Witness => {}
                Role::Replica if node.healthy && !node.is_lagging_reporting_replica() => {
                    replicas.push(*id)
                }
                role => skipped.push(TableComparison {
                    node: *id,
                    kind: MarkKind::Rows,
                    table: String::new(),
                    result: TableComparisonResult::NotCompared(match role {
                        Role::Replica if node.healthy => {
                            "the reporting replica is lagging".to_owned()
                        }
                        Role::Replica => format!("the replica is not healthy: {}", node.message),
                        role => {
                            format!("the node is not serving as a replica (its role is {role})")
                        }
                    }),
                }),
            }
        }
        (replicas, skipped)
    }
}

/// Runs `serve` in a task, and returns the stream of its replies. Dropping the stream cancels it.
fn stream_replies<F>(
    serve: impl FnOnce(mpsc::Sender<ChecksumResult>) -> F,
) -> ReceiverStream<ChecksumResult>
where
    F: Future<Output = Result<(), ServeChecksumError>> + Send + 'static,
{
    let (replies, receiver) = mpsc::channel(REPLY_QUEUE_CAPACITY);
    let serve = serve(replies.clone());
    tokio::spawn(async move {
        let result = tokio::select! {
            biased;
            () = replies.closed() => return,
            result = serve => result,
        };
        if let Err(error) = result {
            let _ = replies.send(Err(unavailable(error))).await;
        }
    });
    ReceiverStream::new(receiver)
}

/// Awaits a query that visits all tables.
async fn with_listing_timeout<T, E: Into<ServerQueryError>>(
    operation: impl Future<Output = Result<T, E>>,
) -> Result<T, ServerQueryError> {
    let result = timeout(LISTING_TIMEOUT, operation).await;
    result
        .map_err(|_| ServerQueryError::Timeout)?
        .map_err(Into::into)
}

/// Awaits a mysqld operation for at most [`OPERATION_TIMEOUT`].
async fn with_timeout<T, E: Into<ServerQueryError>>(
    operation: impl Future<Output = Result<T, E>>,
) -> Result<T, ServerQueryError> {
    match timeout(OPERATION_TIMEOUT, operation).await {
        Ok(result) => result.map_err(Into::into),
        Err(_) => Err(ServerQueryError::Timeout),
    }
}
