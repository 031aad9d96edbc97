//! The model of a cluster: its primaries, which are lost one after another, and its Raft log.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, pending, ready};
use parking_lot::Mutex;
use quorate_binlog::{TableAffectedRows, TransactionChangeSummary};
use quorate_types::{
    ClusterView, Epoch, Gtid, LeaderId, LogId, LogIndex, NodeId, NodeView, Role, Secret, Term, Uuid,
};
use quorate_wire::v1::LastExitReply;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::testing::new_view;
use crate::{
    AccountSnapshot, AccountVerifier, Cancellation, CancelledStatements, ClusterWatch,
    CommitOutcomes, Interruptions, LastPeerContact, LoggedCommit, LoginCheckError, PeerContacts,
    ProxyHandle, StoredPrograms, TicketedConnection,
};

/// The time from the loss of a primary until the next one serves.
pub(super) const FAILOVER_TIME: Duration = Duration::from_millis(300);
pub(super) const SERVERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// The gate closes the connections, and mysqld keeps running.
    Switchover,
    /// mysqld exits for an unknown reason, and its node closes the connections.
    Crash,
    /// The same after a SIGKILL from outside.
    Kill,
    /// The machine stops responding, and closes nothing.
    Silence,
}

impl Loss {
    pub(super) const ALL: [Self; 4] = [Self::Switchover, Self::Crash, Self::Kill, Self::Silence];
}

/// The loss of a primary at one of its [points](Cluster::point).
#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    pub(super) at: usize,
    pub(super) loss: Loss,
}

/// An accepted transaction.
#[derive(Clone, Debug)]
pub(super) struct Transaction {
    pub(super) node: NodeId,
    pub(super) connection_id: u32,
    pub(super) is_marked: bool,
    pub(super) keys: Vec<u8>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) log: Vec<Transaction>,
    /// Whether points count. They do not while a run prepares its session.
    pub(super) is_armed: bool,
    /// The number of points that each server has passed.
    pub(super) points: BTreeMap<NodeId, usize>,
    pub(super) lost_at: BTreeMap<NodeId, Instant>,
    /// The `KILL` that each open connection has received.
    pub(super) connections: BTreeMap<(NodeId, u32), watch::Sender<Option<Cancellation>>>,
    /// The connection that runs the slow insert.
    pub(super) slow_connection: Option<(NodeId, u32)>,
    /// The cancelled statements on each server whose responses it has yet to send.
    pub(super) cancelled: BTreeMap<NodeId, BTreeMap<u32, Cancellation>>,
}

pub(super) struct Cluster {
    /// The fault of the first primary, and those of its successors.
    faults: Vec<Fault>,
    view: watch::Sender<Arc<ClusterView>>,
    programs: watch::Sender<Arc<StoredPrograms>>,
    pub(super) losses: watch::Sender<BTreeMap<NodeId, Loss>>,
    pub(super) proxy: OnceLock<ProxyHandle>,
    pub(super) state: Mutex<State>,
}

/// Returns the only epoch in which a node's server is the primary.
pub(super) fn epoch_of(node: NodeId) -> Epoch {
    let (term, index) = (Term(node.0), LogIndex(node.0));
    let leader = LeaderId { term, node };
    Epoch(LogId { leader, index })
}

/// Returns the GTID of the transaction at a position of the log.
pub(super) fn gtid_at(position: usize) -> Gtid {
    Gtid {
        source: Uuid([7; 16]).into(),
        sequence: position as u64 + 1,
    }
}

impl Cluster {
    pub(super) fn new(faults: Vec<Fault>) -> Arc<Self> {
        let cluster = Self {
            faults,
            view: new_view(),
            programs: watch::Sender::new(Arc::new(StoredPrograms::new([], [], []))),
            losses: watch::Sender::default(),
            proxy: OnceLock::new(),
            state: Mutex::default(),
        };
        cluster.promote(SERVERS[0]);
        Arc::new(cluster)
    }

    fn promote(&self, primary: NodeId) {
        self.view.send_modify(|view| {
            let view = Arc::make_mut(view);
            (view.primary, view.epoch) = (Some(primary), Some(epoch_of(primary)));
            for id in SERVERS {
                let role = match self.loss_of(id) {
                    Some(Loss::Crash | Loss::Kill | Loss::Silence) => Role::Down,
                    _ if id == primary => Role::Primary,
                    _ => Role::Replica,
                };
                let node = NodeView {
                    role,
                    healthy: role != Role::Down,
                    ..NodeView::default()
                };
                view.nodes.insert(id, node);
            }
        });
    }

    fn loss_of(&self, node: NodeId) -> Option<Loss> {
        self.losses.borrow().get(&node).copied()
    }

    /// Passes a moment at which a server can be lost. Never resolves if it is lost there.
    pub(super) async fn point(self: &Arc<Self>, node: NodeId) {
        let fault = {
            let mut state = self.state.lock();
            if !state.is_armed {
                return;
            }
            let passed = state.points.entry(node).or_default();
            *passed += 1;
            let fault = self.faults.get(node.0 as usize - 1);
            fault.filter(|fault| fault.at + 1 == *passed)
        };
        let Some(Fault { loss, .. }) = fault else {
            return;
        };
        if let (Loss::Switchover, Some(proxy)) = (loss, self.proxy.get()) {
            proxy.pause_writes(epoch_of(node), 10 * FAILOVER_TIME);
        }
        self.state.lock().lost_at.insert(node, Instant::now());
        self.losses.send_modify(|all| _ = all.insert(node, *loss));
        let cluster = self.clone();
        tokio::spawn(async move {
            sleep(FAILOVER_TIME).await;
            cluster.promote(NodeId(node.0 + 1));
        });
        pending().await
    }

    /// Executes a `KILL`, and returns whether the connection exists.
    pub(super) fn kill(&self, (node, id): (NodeId, u32), kind: Cancellation) -> bool {
        let mut state = self.state.lock();
        if state.slow_connection == Some((node, id)) {
            state.cancelled.entry(node).or_default().insert(id, kind);
        }
        let connection = state.connections.get(&(node, id));
        connection
            .map(|killed| killed.send_replace(Some(kind)))
            .is_some()
    }
}

impl ClusterWatch for Cluster {
    fn view(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.view.subscribe()
    }

    fn stored_programs(&self) -> watch::Receiver<Arc<StoredPrograms>> {
        self.programs.subscribe()
    }
}

impl CommitOutcomes for Cluster {
    /// The search of the log thus finds the session's earlier commits too.
    fn applied_index(&self) -> LogIndex {
        LogIndex(0)
    }

    fn accepted_commits(
        &self,
        epoch: Epoch,
        connection: u32,
        _: LogIndex,
    ) -> BoxFuture<'_, Option<Vec<LoggedCommit>>> {
        async move {
            let has_ended = |view: &Arc<ClusterView>| view.epoch > Some(epoch);
            drop(self.view.subscribe().wait_for(has_ended).await);
            let state = self.state.lock();
            let own =
                state.log.iter().enumerate().filter(|(_, one)| {
                    (epoch_of(one.node), one.connection_id) == (epoch, connection)
                });
            let commits = own.map(|(position, one)| LoggedCommit {
                gtid: gtid_at(position),
                is_marked: one.is_marked,
            });
            Some(commits.collect())
        }
        .boxed()
    }

    fn effects(
        &self,
        gtid: Gtid,
        _: LogIndex,
        _: Option<TicketedConnection>,
    ) -> BoxFuture<'_, Option<TransactionChangeSummary>> {
        let table = TableAffectedRows {
            name: b"t".to_vec(),
            column_count: 1,
            inserted: self.state.lock().log[gtid.sequence as usize - 1].keys.len() as u64,
            ..TableAffectedRows::default()
        };
        let summary = TransactionChangeSummary {
            tables: vec![table],
            ..TransactionChangeSummary::default()
        };
        ready(Some(summary)).boxed()
    }
}

impl Interruptions for Cluster {
    fn cancelled_statements(&self, epoch: Epoch) -> BoxFuture<'_, Option<CancelledStatements>> {
        let node = epoch.0.leader.node;
        let cancelled = self.state.lock().cancelled.get(&node).cloned();
        match self.loss_of(node) {
            Some(Loss::Silence) => pending().boxed(),
            Some(Loss::Switchover) => ready(Some(Arc::new(cancelled.unwrap_or_default()))).boxed(),
            Some(Loss::Crash | Loss::Kill) | None => ready(None).boxed(),
        }
    }

    fn last_exit(&self, node: NodeId) -> BoxFuture<'_, Option<LastExitReply>> {
        let reply = LastExitReply {
            was_killed: self.loss_of(node) == Some(Loss::Kill),
            ..LastExitReply::default()
        };
        ready((!self.is_down(node)).then_some(reply)).boxed()
    }
}

impl AccountVerifier for Cluster {
    fn verify_login<'a>(
        &'a self,
        _: NodeId,
        _: Option<IpAddr>,
        _: &'a str,
        _: &'a Secret,
    ) -> BoxFuture<'a, Result<Option<AccountSnapshot>, LoginCheckError>> {
        ready(Ok(None)).boxed()
    }

    fn server_survived(&self, node: NodeId) -> BoxFuture<'_, bool> {
        match self.loss_of(node) {
            Some(Loss::Silence) => sleep(Duration::from_secs(2)).map(|()| false).boxed(),
            loss => ready(!matches!(loss, Some(Loss::Crash | Loss::Kill))).boxed(),
        }
    }
}

impl PeerContacts for Cluster {
    fn last_contact(&self, node: NodeId) -> LastPeerContact {
        let status_report = match self.is_down(node) {
            true => self.state.lock().lost_at.get(&node).copied(),
            false => Some(Instant::now()),
        };
        LastPeerContact {
            status_report,
            heartbeat: None,
        }
    }

    fn is_down(&self, node: NodeId) -> bool {
        self.loss_of(node) == Some(Loss::Silence)
    }
}
