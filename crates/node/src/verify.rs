//! Consistency checks: compares the tables of the primary with those of the replicas, one table at
//! a time.
//!
//! Equal GTID sets do not prove equal rows, so the servers compare checksums. There are three kinds
//! of check: `quorate verify` on request, the continuous background check (`background`), and the
//! check after DDL (`after_ddl`).
//!
//! To compare a table, the primary blocks writes to it until each replica has executed the
//! primary's transactions and all servers have opened a snapshot. Writes then resume while the
//! snapshots are read. All servers therefore read the table at the same position in the log,
//! however busy it is.
//!
//! # Invariants
//! - Writes to a table are blocked for at most [`HOLD_MAX`], and not after the gate closes. If this
//!   process hangs, mysqld closes the locking session after a timeout.
//! - A mismatch is reported only if the snapshots were certainly taken at the same position in the
//!   log.
//! - A snapshot is released when its requester goes away, when the epoch ends, and when any
//!   statement waits for a table lock.

mod after_ddl;
mod background;
mod freeze;
pub(crate) mod late;
mod range_check;
mod remembered;
mod repair;
mod replica;
mod snapshot;
mod throttle;
mod verdicts;
mod vote;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{BaseTable, Session};
use quorate_net::Net;
use quorate_proxy::RoleWatch;
use quorate_types::{Epoch, NodeId, Role, chain};
use quorate_wire::v1::{
    ChecksumTableReply, ChecksumTableRequest, VerdictRequest, VerifyReply, VerifyRequest,
};
use tokio::sync::{Mutex, Semaphore, mpsc};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use self::snapshot::Access;
pub(crate) use self::verdicts::forget_replaced;
use self::verdicts::{Outcome, Verdict, keep};
use crate::context::Context;
use crate::server::logins::Logins;
use crate::tasks::Tasks;

/// The maximum total time for which writes to a table are blocked, both while the lock is pending
/// and while it is held. `SET super_read_only=ON` queues behind those writers, and waits for at
/// least a second (`timing.demote_bound_ms`).
const HOLD_MAX: Duration = Duration::from_millis(900);
/// The timeout for operations that are fast unless something is wrong.
const STEP_MAX: Duration = Duration::from_secs(5);
/// After each comparison, the check after DDL pauses for this multiple of the time that the
/// comparison took.
const REST: u32 = 4;
/// The maximum number of attempts to compare a table.
const TRIES: u32 = 3;
/// `quorate verify` retries a table only if the failed attempt took less than this, so that large
/// tables are not read repeatedly.
const TRY_AGAIN_MAX: Duration = Duration::from_secs(10);
const BEFORE_NEXT_TRY: Duration = Duration::from_millis(500);
const REPLIES: usize = 16;
/// The maximum number of concurrent snapshots that other nodes may hold on this node's mysqld: one
/// for the background check, one for another comparison, and one of each kind that is still being
/// released.
const PLACES: usize = 4;

pub(crate) type Verified = Result<VerifyReply, Status>;
pub(crate) type Checksummed = Result<ChecksumTableReply, Status>;

/// The consistency check operations that operators and other nodes can request from a node.
pub(crate) trait CompareTables: Send + Sync {
    /// Compares all tables now, forwarding the request to the primary if necessary. Dropping the
    /// returned stream cancels the comparison.
    fn compare_all(&self) -> ReceiverStream<Verified>;

    /// Runs a replica's side of a comparison: takes a snapshot once mysqld has executed the
    /// requested GTID set, then computes the table's checksum.
    fn checksum(&self, request: ChecksumTableRequest) -> ReceiverStream<Checksummed>;

    /// Handles the primary's comparison result for a table of this node, and starts a clone if the
    /// primary requests one.
    fn on_verdict(&self, verdict: VerdictRequest);
}

/// Runs the consistency checks of a node, both as the primary and as a replica.
#[derive(Clone)]
pub(crate) struct Verifier<N> {
    context: Arc<Context>,
    server: Access<N>,
    turns: Arc<Turns>,
    places: Arc<Semaphore>,
}

/// Locks that serialize requested comparisons and those after DDL. The background check takes neither.
#[derive(Default)]
struct Turns {
    asked: Mutex<()>,
    table: Mutex<()>,
}

/// A table, and the replicas on which it still has to be compared.
type Open = (BaseTable, Vec<NodeId>);

impl<N: Net> CompareTables for Verifier<N> {
    fn compare_all(&self) -> ReceiverStream<Verified> {
        let (replies, receiver) = mpsc::channel(REPLIES);
        let verifier = self.clone();
        tokio::spawn(async move {
            let work = async {
                match verifier.primary() {
                    Some(primary) if primary == verifier.context.node() => {
                        verifier.verify(&replies).await
                    }
                    Some(primary) => verifier.pass_on(primary, &replies).await,
                    None => Err(Status::unavailable("the cluster currently has no primary")),
                }
            };
            let ran = tokio::select! {
                biased;
                () = replies.closed() => return,
                ran = work => ran,
            };
            if let Err(status) = ran {
                let _ = replies.send(Err(status)).await;
            }
        });
        ReceiverStream::new(receiver)
    }

    fn checksum(&self, request: ChecksumTableRequest) -> ReceiverStream<Checksummed> {
        let (replies, receiver) = mpsc::channel(REPLIES);
        let verifier = self.clone();
        tokio::spawn(async move {
            let ran = tokio::select! {
                biased;
                () = replies.closed() => return,
                ran = verifier.answer(request, &replies) => ran,
            };
            if let Err(why) = ran {
                let _ = replies.send(Err(Status::unavailable(why))).await;
            }
        });
        ReceiverStream::new(receiver)
    }

    fn on_verdict(&self, verdict: VerdictRequest) {
        let (table, wrong) = (verdict.table, verdict.wrong);
        if verdict.must_clone {
            let why = format!("{table} differs from the primary's: {wrong}");
            repair::replace_own_data(&self.context, why);
        }
        if !wrong.is_empty() {
            tracing::error!(table, difference = %wrong, "on this server, a table differs from the primary's");
        }
        self.note_differs(&table, !wrong.is_empty());
    }
}

impl<N: Net> Verifier<N> {
    pub(crate) fn start(
        context: &Arc<Context>,
        net: &N,
        tasks: &mut Tasks,
    ) -> Arc<dyn CompareTables> {
        let verifier = Self {
            context: context.clone(),
            server: Access {
                net: net.clone(),
                logins: Logins::new(&context.config, &context.secrets),
                note: context.config.dir.join("comparing"),
                stop_words_lock: Arc::default(),
            },
            turns: Arc::default(),
            places: Arc::new(Semaphore::new(PLACES)),
        };
        if verifier.server.may_have_some_left() {
            tasks.spawn(verifier.server.clone().end_what_is_left());
        }
        // Load this before mysqld starts replicating, which may add pending checks.
        let kept = verifier.load_due();
        tasks.spawn(verifier.clone().compare_after_ddl(kept));
        tasks.spawn(repair::expire_retained_datadir(context.clone()));
        if !context.config.verify.every.is_zero() {
            tasks.spawn(verifier.clone().check_in_background());
            tasks.spawn(background::report_pass_age(context.clone()));
        }
        Arc::new(verifier)
    }

    /// Returns the time limit for reading one table.
    fn table_max(&self) -> Duration {
        self.context.config.verify.table_max
    }

    fn note_differs(&self, table: &str, differs: bool) {
        let known = &self.context.latest.differs;
        known.send_if_modified(|known| keep(known, table, differs));
    }

    fn primary(&self) -> Option<NodeId> {
        self.context.cluster_view().primary
    }

    /// Returns the epoch in which this node is serving as the primary, or an error if it is not.
    fn serves(&self) -> Result<Epoch, String> {
        let serving = *self.context.roles.serving().borrow();
        serving.ok_or_else(|| "this node is no longer the primary".to_owned())
    }

    async fn pass_on(
        &self,
        primary: NodeId,
        replies: &mpsc::Sender<Verified>,
    ) -> Result<(), Status> {
        let client = self.context.clients.of(primary);
        let mut client = client.ok_or_else(|| Status::unavailable("this node does not know the primary's address"))?;
        let mut answers = client.verify(VerifyRequest {}).await?.into_inner();
        while let Some(answer) = answers.message().await? {
            if replies.send(Ok(answer)).await.is_err() {
                return Ok(());
            }
        }
        Ok(())
    }

    async fn verify(&self, replies: &mpsc::Sender<Verified>) -> Result<(), Status> {
        let under_way = |_| Status::failed_precondition("another `quorate verify` is already running");
        let _turn = self.turns.asked.try_lock().map_err(under_way)?;
        self.serves().map_err(Status::unavailable)?;
        let mut session = self.session().await.map_err(Status::unavailable)?;
        let tables = within(STEP_MAX, session.base_tables()).await;
        let tables = tables.map_err(Status::unavailable)?;
        drop(session);
        self.forget_what_is_gone(&tables).await;
        let (replicas, left_out) = self.replicas();
        self.report(left_out, Some(replies)).await;
        let mut open: Vec<Open> = tables
            .into_iter()
            .map(|table| (table, replicas.clone()))
            .collect();
        for tries_left in (0..TRIES).rev() {
            let mut again = Vec::new();
            for (table, nodes) in open {
                self.serves().map_err(Status::unavailable)?;
                let turn = self.turns.table.lock().await;
                let began = Instant::now();
                let mut outcomes = self.table(&table, &nodes).await;
                let took = began.elapsed();
                drop(turn);
                if tries_left > 0 && took < TRY_AGAIN_MAX && table.has_snapshots() {
                    let failed = outcomes.extract_if(.., |outcome| !outcome.verdict.is_compared());
                    let nodes: Vec<_> = failed.map(|outcome| outcome.node).collect();
                    if !nodes.is_empty() {
                        again.push((table, nodes));
                    }
                }
                self.report(outcomes, Some(replies)).await;
            }
            if again.is_empty() {
                break;
            }
            open = again;
            tokio::time::sleep(BEFORE_NEXT_TRY).await;
        }
        Ok(())
    }

    async fn session(&self) -> Result<Session, String> {
        within(STEP_MAX, self.server.session()).await
    }

    /// Returns the replicas that can be compared, and a "not compared" result for every other node
    /// that has a mysqld.
    fn replicas(&self) -> (Vec<NodeId>, Vec<Outcome>) {
        let view = self.context.cluster_view();
        let (mut replicas, mut left_out) = (Vec::new(), Vec::new());
        for (id, node) in &view.nodes {
            match node.role {
                _ if *id == self.context.node() => {}
                Role::Witness => {}
                Role::Replica if node.healthy => replicas.push(*id),
                role => left_out.push(Outcome {
                    node: *id,
                    table: String::new(),
                    verdict: Verdict::NotCompared(match role {
                        Role::Replica => format!("the replica is not healthy: {}", node.message),
                        role => format!("the node is not serving as a replica (its role is {role})"),
                    }),
                }),
            }
        }
        (replicas, left_out)
    }

    /// Logs the results, and sends them to the affected replicas and to the requester, if there is
    /// one.
    async fn report(&self, outcomes: Vec<Outcome>, replies: Option<&mpsc::Sender<Verified>>) {
        let mut equal: BTreeMap<String, bool> = BTreeMap::new();
        for outcome in outcomes {
            let all = equal.entry(outcome.table.clone()).or_insert(true);
            *all &= outcome.verdict == Verdict::Equal;
            self.tell(&outcome).await;
            if let Some(replies) = replies {
                // If the requester has gone away, the comparison is cancelled at its next await
                // point.
                let _ = replies.send(Ok(outcome.into())).await;
            }
        }
        for (table, equal) in equal {
            // This node may have been marked as differing from the previous primary.
            if equal {
                self.note_differs(&table, false);
            }
        }
    }

    async fn tell(&self, outcome: &Outcome) {
        let (node, table) = (outcome.node, &outcome.table);
        let wrong = match &outcome.verdict {
            Verdict::Equal => "",
            Verdict::Differs(how) => {
                tracing::error!(%node, %table, difference = %how, "a replica's table differs from the primary's");
                how
            }
            Verdict::NotCompared(_) => return,
        };
        self.tell_verdict(node, table, wrong, false).await;
    }

    /// Sends a comparison result to a replica, ignoring failures. An empty `wrong` means that the
    /// table matches.
    async fn tell_verdict(&self, node: NodeId, table: &str, wrong: &str, must_clone: bool) {
        let request = VerdictRequest {
            table: table.to_owned(),
            wrong: wrong.to_owned(),
            must_clone,
        };
        if let Some(mut client) = self.context.clients.of(node) {
            let _ = timeout(STEP_MAX, client.tell_verdict(request)).await;
        }
    }

    /// Clears the mismatch marks of tables that were dropped, because no later comparison would
    /// clear them.
    async fn forget_what_is_gone(&self, tables: &[BaseTable]) {
        let there: BTreeSet<_> = tables.iter().map(|table| table.name.to_string()).collect();
        let view = self.context.cluster_view();
        for (id, node) in &view.nodes {
            for table in node.differs.iter().filter(|table| !there.contains(*table)) {
                if *id == self.context.node() {
                    self.note_differs(table, false);
                } else {
                    self.tell_verdict(*id, table, "", false).await;
                }
            }
        }
    }
}

/// Awaits a mysqld operation with a timeout, and converts its error or the timeout into a message
/// for the user.
async fn within<T, E: std::error::Error>(
    longest: Duration,
    step: impl Future<Output = Result<T, E>>,
) -> Result<T, String> {
    match timeout(longest, step).await {
        Ok(done) => done.map_err(|error| chain(&error)),
        Err(_) => Err("timed out waiting for mysqld to respond".to_owned()),
    }
}
