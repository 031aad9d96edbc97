//! Compares the tables of the primary with those of the replicas, one after the other.
//!
//! While one table is looked at, writes to it wait: until each replica has executed what the
//! primary had, and both have a snapshot. Then they go on, and the snapshots are read. So both
//! sides read the table as it was at one moment of the log, however busy it is.
//!
//! # Invariants
//! - Writers of a table wait for [`HOLD_MAX`] at most, and not past the gate's closing; the lock's session
//!   ends by itself if this process stands still.
//! - What was not surely at one moment is not compared. In doubt nothing is said to differ.
//! - A snapshot ends with whoever wanted it, with the epoch, and when a statement waits for a table.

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

/// How long writers of a table may wait in all: for the lock behind which they queue, and while it is
/// held. `super_read_only=ON` waits behind them, for a second at least (`timing.demote_bound_ms`).
const HOLD_MAX: Duration = Duration::from_millis(900);
/// This bounds what takes a moment unless something is wrong.
const STEP_MAX: Duration = Duration::from_secs(5);
/// The comparison after DDL pauses for this many times as long as it took.
const REST: u32 = 4;
/// How often a table is tried, if nothing large was read in vain.
const TRIES: u32 = 3;
const TRY_AGAIN_MAX: Duration = Duration::from_secs(10);
const BEFORE_NEXT_TRY: Duration = Duration::from_millis(500);
const REPLIES: usize = 16;
/// Snapshots that other nodes may have of this one's server at once: one of the background check, one of
/// another comparison, and one of each that is ending.
const PLACES: usize = 4;

pub(crate) type Verified = Result<VerifyReply, Status>;
pub(crate) type Checksummed = Result<ChecksumTableReply, Status>;

/// What nodes and people ask of comparisons.
pub(crate) trait CompareTables: Send + Sync {
    /// Compares everything now, if this node is the primary; else its primary does. It ends with
    /// whoever reads the answers.
    fn compare_all(&self) -> ReceiverStream<Verified>;

    /// A replica's part: a snapshot once it has executed the set, then the checksum.
    fn checksum(&self, request: ChecksumTableRequest) -> ReceiverStream<Checksummed>;

    /// What the primary found out about this node.
    fn on_verdict(&self, verdict: VerdictRequest);
}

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

/// A table, and the replicas that are to be compared.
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
                    None => Err(Status::unavailable("there is no primary now")),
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
            tracing::error!(table, "a table differs from the primary's: {wrong}");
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
        // Before a server replicates, which may add to it.
        let kept = verifier.load_due();
        tasks.spawn(verifier.clone().compare_after_ddl(kept));
        tasks.spawn(repair::expire_retained_datadir(context.clone()));
        if !context.config.verify.every.is_zero() {
            tasks.spawn(verifier.clone().check_in_background());
            tasks.spawn(background::report_pass_age(context.clone()));
        }
        Arc::new(verifier)
    }

    /// How long one table may be read.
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

    /// The epoch in which this node serves as the primary now.
    fn serves(&self) -> Result<Epoch, String> {
        let serving = *self.context.roles.serving().borrow();
        serving.ok_or_else(|| "this node is the primary no more".to_owned())
    }

    async fn pass_on(
        &self,
        primary: NodeId,
        replies: &mpsc::Sender<Verified>,
    ) -> Result<(), Status> {
        let client = self.context.clients.of(primary);
        let mut client = client.ok_or_else(|| Status::unavailable("the primary is not known"))?;
        let mut answers = client.verify(VerifyRequest {}).await?.into_inner();
        while let Some(answer) = answers.message().await? {
            if replies.send(Ok(answer)).await.is_err() {
                return Ok(());
            }
        }
        Ok(())
    }

    async fn verify(&self, replies: &mpsc::Sender<Verified>) -> Result<(), Status> {
        let under_way = |_| Status::failed_precondition("a comparison is under way");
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

    /// Those that can be compared, and why others cannot.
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
                        Role::Replica => format!("it is not healthy: {}", node.message),
                        role => format!("it is {role}"),
                    }),
                }),
            }
        }
        (replicas, left_out)
    }

    async fn report(&self, outcomes: Vec<Outcome>, replies: Option<&mpsc::Sender<Verified>>) {
        let mut equal: BTreeMap<String, bool> = BTreeMap::new();
        for outcome in outcomes {
            let all = equal.entry(outcome.table.clone()).or_insert(true);
            *all &= outcome.verdict == Verdict::Equal;
            self.tell(&outcome).await;
            if let Some(replies) = replies {
                // Nobody may be listening any more: then this ends at the next await.
                let _ = replies.send(Ok(outcome.into())).await;
            }
        }
        for (table, equal) in equal {
            // It may have differed from the primary before.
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
                tracing::error!(%node, %table, "a replica's table differs: {how}");
                how
            }
            Verdict::NotCompared(_) => return,
        };
        self.tell_verdict(node, table, wrong, false).await;
    }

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

    /// No comparison comes any more to a table that was dropped.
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

/// The answer, or why there is none in that time, in words for people.
async fn within<T, E: std::error::Error>(
    longest: Duration,
    step: impl Future<Output = Result<T, E>>,
) -> Result<T, String> {
    match timeout(longest, step).await {
        Ok(done) => done.map_err(|error| chain(&error)),
        Err(_) => Err("its server does not answer".to_owned()),
    }
}
