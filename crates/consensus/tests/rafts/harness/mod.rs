//! A cluster of nodes on loopback, each with a disk that outlives it.

mod narrow_line;
mod stalling_disk;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate_consensus::{
    AcceptedLog, AppliedState, Consensus, ConsensusConfig, FatalError, Identity, ProposalFate,
    RaftView, Timings, grpc_server,
};
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_storage::MemoryDisk;
use quorate_types::{
    BinlogSource, ClusterId, Command, Epoch, Gtid, GtidSet, Incarnation, LeaderId, LogIndex,
    NodeId, Outcome, SourceId, Transaction, TransactionBatch, Uuid,
};
use quorate_wire::v1;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::task::JoinHandle;

use narrow_line::narrow_line;
pub(crate) use stalling_disk::Stall;
use stalling_disk::{StallingDisk, Stalls};

/// These are slower than production's: eight other builds may share the machine.
pub(crate) const TIMINGS: Timings = Timings {
    heartbeat: Duration::from_millis(50),
    election_min: Duration::from_millis(400),
    election_max: Duration::from_millis(800),
    quorum_loss_probe: Duration::from_millis(1600),
};

const PATIENCE: Duration = Duration::from_secs(30);

pub(crate) struct Running {
    pub(crate) consensus: Consensus,
    stop: oneshot::Sender<()>,
    server: JoinHandle<()>,
    local: Endpoint,
}

/// Tests run beside each other, and a port may be another's next: who still dials it is a stranger.
static CLUSTERS: AtomicU64 = AtomicU64::new(1);

static START_ID: AtomicU64 = AtomicU64::new(1);

/// What measures the clock has the machine for itself: it takes all room, others one each.
static ROOM: Semaphore = Semaphore::const_new(ROOM_MAX as usize);
const ROOM_MAX: u32 = 1_000;

pub(crate) async fn wait_until(is_so: impl Fn() -> bool, within: Duration, or: &str) {
    let end = tokio::time::Instant::now() + within;
    while !is_so() {
        assert!(tokio::time::Instant::now() < end, "{or}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

pub(crate) struct Cluster {
    _room: SemaphorePermit<'static>,
    id: ClusterId,
    nodes: BTreeMap<NodeId, Running>,
    disks: BTreeMap<NodeId, MemoryDisk>,
    stalls: BTreeMap<NodeId, Stalls>,
    /// Bytes a second on each connection to a node.
    narrow: BTreeMap<NodeId, u32>,
    /// The random numbers of each folder's starts.
    starts: BTreeMap<NodeId, Vec<u64>>,
    incarnations: BTreeMap<NodeId, Incarnation>,
    addresses: Arc<Mutex<BTreeMap<NodeId, Endpoint>>>,
    ask: bool,
    unheard: bool,
}

impl Cluster {
    /// A cluster of `size` voters, the first of which was initialised alone.
    pub(crate) async fn start(size: u64) -> Self {
        Self::start_with(size, 1).await
    }

    /// The same, while no other cluster of this program runs.
    pub(crate) async fn start_alone(size: u64) -> Self {
        Self::start_with(size, ROOM_MAX).await
    }

    async fn start_with(size: u64, room: u32) -> Self {
        let mut cluster = Self {
            _room: ROOM.acquire_many(room).await.expect("never closed"),
            id: ClusterId(CLUSTERS.fetch_add(1, Ordering::Relaxed)),
            nodes: BTreeMap::new(),
            disks: BTreeMap::new(),
            stalls: BTreeMap::new(),
            narrow: BTreeMap::new(),
            starts: BTreeMap::new(),
            incarnations: BTreeMap::new(),
            addresses: Arc::default(),
            ask: true,
            unheard: false,
        };
        cluster.launch(NodeId(1), None).await;
        let first = cluster.node(NodeId(1));
        let address = cluster.address(NodeId(1));
        first.initialize_single(address).await.expect("empty");
        cluster.wait_for_leader(NodeId(1)).await;
        for id in 2..=size {
            cluster.join(id).await;
        }
        cluster
    }

    /// A cluster of `size` voters whose leader is primary; with that node, its leadership and its epoch.
    pub(crate) async fn with_primary(size: u64) -> (Self, NodeId, LeaderId, Epoch) {
        let cluster = Self::start(size).await;
        let leader = cluster.leader().await;
        let (id, epoch) = cluster.begin_epoch(leader).await;
        (cluster, leader, id, epoch)
    }

    /// Adds a node as a learner, then as a voter.
    pub(crate) async fn join(&mut self, id: u64) {
        self.launch(NodeId(id), None).await;
        self.take_in(NodeId(id)).await;
    }

    /// The leader makes a node that runs a learner.
    pub(crate) async fn add_learner(&mut self, id: NodeId) {
        let (address, incarnation) = (self.address(id), *self.incarnation(id));
        let leader = self.node(self.leader().await);
        let added = leader.add_learner(id, address, incarnation, true).await;
        added.expect("added");
    }

    /// Starts a node on its disk; with an empty one it is no member yet.
    pub(crate) async fn launch(&mut self, id: NodeId, sit_out: Option<Duration>) {
        let disk = StallingDisk {
            disk: self.disks.entry(id).or_default().clone(),
            stalls: self.stalls.entry(id).or_default().clone(),
        };
        let incarnation = *self.incarnation(id);
        let starts = self.starts.entry(id).or_default();
        starts.push(START_ID.fetch_add(1, Ordering::Relaxed));
        let mut config = ConsensusConfig::new(Identity {
            cluster: self.id,
            node: id,
            incarnation,
            start_counter: starts.len() as u64,
        });
        let newest_first = config.start_ids.iter_mut().zip(starts.iter().rev());
        newest_first.for_each(|(place, start)| *place = *start);
        config.timings = TIMINGS;
        if self.ask {
            config.peers = self.disks.keys().copied().collect();
            config.peers.remove(&id);
        }
        config.sit_out = sit_out;
        let dial = self.addresses.clone();
        config.dial = Arc::new(move |node| dial.lock().expect("no panic").get(&node).cloned());
        let (consensus, service) = Consensus::start(config, TokioNet, disk)
            .await
            .expect("start");
        let local = Endpoint::Tcp("127.0.0.1:0".into());
        let listener = TokioNet.listen(&local).await.expect("listen");
        let local = match self.narrow.get(&id) {
            Some(bytes_per_second) => narrow_line(listener.local, *bytes_per_second).await,
            None => listener.local,
        };
        let (stop, stopped) = oneshot::channel::<()>();
        let server = tokio::spawn(async move {
            grpc_server()
                .add_service(service)
                .serve_with_incoming_shutdown(listener.incoming, async {
                    let _ = stopped.await;
                })
                .await
                .expect("serve");
        });
        let running = Running {
            consensus,
            stop,
            server,
            local,
        };
        self.nodes.insert(id, running);
        if !self.unheard {
            self.make_heard(id);
        }
    }

    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    pub(crate) fn node(&self, id: NodeId) -> Consensus {
        self.nodes[&id].consensus.clone()
    }

    pub(crate) fn address(&self, id: NodeId) -> String {
        self.addresses.lock().expect("no panic while held")[&id].to_string()
    }

    /// Takes a node away without a farewell: connections end, what was not synced is lost.
    pub(crate) async fn crash(&mut self, id: NodeId) {
        let node = self.nodes.remove(&id).expect("running");
        node.server.abort();
        let _ = node.server.await;
        drop(node.stop);
        node.consensus.shutdown().await;
        self.disks[&id].crash(id.0);
        let disk = self.disks[&id].reopen();
        self.disks.insert(id, disk);
    }

    pub(crate) async fn restart(&mut self, id: NodeId) {
        self.launch(id, Some(TIMINGS.election_max)).await;
    }

    /// Restarts a node with another time to sit out.
    pub(crate) async fn restart_sitting_out(&mut self, id: NodeId, sit_out: Duration) {
        self.launch(id, Some(sit_out)).await;
    }

    /// The folder of a node that does not run is put back: it counted so many starts.
    pub(crate) fn put_starts_back(&mut self, id: NodeId, starts: u64) {
        assert!(!self.nodes.contains_key(&id), "node {id} runs");
        let known = self.starts.entry(id).or_default();
        known.truncate(usize::try_from(starts).expect("few"));
    }

    /// The folder of a node that does not run is removed: the next start makes another.
    pub(crate) fn wipe(&mut self, id: NodeId) {
        assert!(!self.nodes.contains_key(&id), "node {id} runs");
        self.disks.remove(&id);
        self.starts.remove(&id);
        self.incarnation(id).0 += 100;
    }

    fn incarnation(&mut self, id: NodeId) -> &mut Incarnation {
        self.incarnations.entry(id).or_insert(incarnation(id))
    }

    /// The disk of a node that does not run, to be put back later.
    pub(crate) fn copy_disk(&self, id: NodeId) -> (MemoryDisk, u64) {
        assert!(!self.nodes.contains_key(&id), "node {id} runs");
        self.image(id)
    }

    /// The disk of a node, which may run, with how often it was started.
    pub(crate) fn image(&self, id: NodeId) -> (MemoryDisk, u64) {
        (self.disks[&id].image(), self.starts[&id].len() as u64)
    }

    /// The same, copied file by file.
    pub(crate) fn copy_files(&self, id: NodeId) -> (MemoryDisk, u64) {
        (self.disks[&id].copy(), self.starts[&id].len() as u64)
    }

    pub(crate) fn put_disk_back(&mut self, id: NodeId, (disk, starts): (MemoryDisk, u64)) {
        self.disks.insert(id, disk);
        self.put_starts_back(id, starts);
    }

    /// Restarts a node, which nobody reaches until it is made heard.
    pub(crate) async fn restart_unheard(&mut self, id: NodeId) {
        self.unheard = true;
        self.restart(id).await;
        self.unheard = false;
    }

    pub(crate) fn make_heard(&self, id: NodeId) {
        let mut addresses = self.addresses.lock().expect("no panic while held");
        let local = self.nodes[&id].local.clone();
        addresses.insert(id, local);
    }

    /// No node that starts from now on asks another one how far it is.
    pub(crate) fn ask_nobody(&mut self) {
        self.ask = false;
    }

    /// The disk of a running node is lost. It comes back with a new folder, and the leader takes that
    /// in as a learner and then as a voter.
    pub(crate) async fn replace(&mut self, id: NodeId) {
        self.crash(id).await;
        self.wipe(id);
        let leader = self.leader().await;
        // It comes while it is still listed with the folder that is gone.
        self.launch(id, None).await;
        tokio::time::sleep(TIMINGS.election_max).await;
        let node = self.node(leader);
        node.remove(id).await.expect("removed");
        self.take_in(id).await;
    }

    /// The leader makes a node that runs a learner and then a voter.
    async fn take_in(&mut self, id: NodeId) {
        self.add_learner(id).await;
        let leader = self.node(self.leader().await);
        let promoted = leader.promote(BTreeSet::from([id])).await;
        promoted.expect("promoted");
    }

    /// How a running node introduces itself to another.
    pub(crate) fn introduce(&self, from: NodeId, to: NodeId) -> v1::Peer {
        v1::Peer {
            cluster_id: self.id.0,
            from: from.0,
            to: to.0,
            incarnation: self.incarnations[&from].0,
            start_counter: self.starts[&from].len() as u64,
            ..v1::Peer::default()
        }
    }

    pub(crate) fn disk(&self, id: NodeId) -> &MemoryDisk {
        &self.disks[&id]
    }

    /// What makes the syncs of a node's disk hang.
    pub(crate) fn stall(&self, id: NodeId) -> Stall {
        self.stalls[&id].syncs.clone()
    }

    /// What makes reads of a node's index of accepted transactions hang.
    pub(crate) fn stall_index(&self, id: NodeId) -> Stall {
        self.stalls[&id].index.clone()
    }

    /// The line to a node that does not run is narrow from its next start on.
    pub(crate) fn narrow_line_to(&mut self, id: NodeId, bytes_per_second: u32) {
        assert!(!self.nodes.contains_key(&id), "node {id} runs");
        self.narrow.insert(id, bytes_per_second);
    }

    pub(crate) fn others(&self, id: NodeId) -> Vec<NodeId> {
        let all = self.nodes.keys().copied();
        all.filter(|other| *other != id).collect()
    }

    pub(crate) fn two_others(&self, id: NodeId) -> [NodeId; 2] {
        self.others(id).try_into().expect("three nodes")
    }

    /// Which nodes say that they lead.
    pub(crate) fn leaders(&self) -> Vec<NodeId> {
        let leads = |node: &&NodeId| self.node(**node).view().borrow().is_leader;
        self.nodes.keys().filter(leads).copied().collect()
    }

    fn views(&self) -> Vec<Arc<RaftView>> {
        let nodes = self.nodes.values();
        let view = |node: &Running| node.consensus.view().borrow().clone();
        nodes.map(view).collect()
    }

    pub(crate) async fn leader(&self) -> NodeId {
        let end = tokio::time::Instant::now() + PATIENCE;
        loop {
            for (id, node) in &self.nodes {
                if node.consensus.view().borrow().is_leader
                    && node.consensus.barrier().await.is_ok()
                {
                    return *id;
                }
            }
            let late = tokio::time::Instant::now() >= end;
            assert!(!late, "no leader: {:#?}", self.views());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub(crate) async fn wait_for_leader(&self, id: NodeId) {
        let mut view = self.node(id).view();
        let leads = view.wait_for(|view| view.is_leader);
        tokio::time::timeout(PATIENCE, leads)
            .await
            .expect("it is elected")
            .expect("running");
    }

    pub(crate) fn lease_is_valid(&self, node: NodeId, leader: LeaderId) -> bool {
        let now = TokioNet.boot_time();
        self.node(node).lease().is_valid(leader, now)
    }

    /// Starts a node again, and waits until the leader has heard from this start of it.
    pub(crate) async fn restart_heard(&mut self, node: NodeId, leader: NodeId) {
        let before = TokioNet.boot_time();
        self.restart(node).await;
        let lease = self.node(leader).lease();
        let heard = || lease.answered().get(&node).is_some_and(|at| *at >= before);
        wait_until(heard, PATIENCE, "it is never heard").await;
    }

    pub(crate) async fn wait_for_lease(&self, node: NodeId, leader: LeaderId) {
        wait_until(|| self.lease_is_valid(node, leader), PATIENCE, "no lease").await;
    }

    /// Makes the leader primary; with the leadership and the epoch.
    pub(crate) async fn begin_epoch(&self, leader: NodeId) -> (LeaderId, Epoch) {
        let node = self.node(leader);
        let id = node.view().borrow().leader.expect("it leads");
        let command = Command::SetPrimary { node: Some(leader) };
        match node.propose(id, command).await.await {
            Ok(ProposalFate::Applied {
                outcome: Outcome::PrimarySet { epoch: Some(epoch) },
                ..
            }) => (id, epoch),
            other => panic!("no epoch: {other:?}"),
        }
    }

    pub(crate) async fn wait_for_applied(&self, node: NodeId, index: LogIndex, within: Duration) {
        let mut applied = self.node(node).applied();
        let reached = applied.wait_for(|applied| *applied >= index);
        let reached = tokio::time::timeout(within, reached).await;
        reached.expect("it catches up").expect("running");
    }

    /// The applied states, once all nodes are as far as the leader was.
    pub(crate) async fn settled_states(&self) -> Vec<AppliedState> {
        let leader = self.leader().await;
        let index = self.node(leader).barrier().await.expect("it leads");
        let mut states = Vec::new();
        for (id, node) in &self.nodes {
            self.wait_for_applied(*id, index, PATIENCE).await;
            let state = node.consensus.applied_state().borrow().clone();
            states.push((*state).clone());
        }
        states
    }

    /// The state on which all nodes settle; panics if they differ.
    pub(crate) async fn common_state(&self) -> AppliedState {
        let mut states = self.settled_states().await;
        assert!(states.iter().all(|state| *state == states[0]));
        states.swap_remove(0)
    }

    /// Waits until a node says that its process must stop.
    pub(crate) async fn fatal_error(&self, id: NodeId, within: Duration) -> FatalError {
        let mut fatal = self.node(id).fatal();
        let told = tokio::time::timeout(within, fatal.wait_for(Option::is_some)).await;
        let why = told.expect("it stops").expect("running").clone();
        why.expect("a reason")
    }

    pub(crate) async fn stop(self) {
        for node in self.nodes.into_values() {
            node.server.abort();
            node.consensus.shutdown().await;
        }
    }
}

/// Proposes a command, and panics unless it is applied. Gives the index of its entry.
pub(crate) async fn commit(node: &Consensus, id: LeaderId, command: Command) -> LogIndex {
    match node.propose(id, command).await.await {
        Ok(ProposalFate::Applied { index, .. }) => index,
        other => panic!("{other:?}"),
    }
}

/// The number of transactions whose checksums a log has.
pub(crate) async fn checksums(log: &AcceptedLog) -> usize {
    let all = log.checksums(&GtidSet::new(), LogIndex::ZERO).await;
    all.expect("read").count()
}

pub(crate) fn incarnation(id: NodeId) -> Incarnation {
    Incarnation(100 + id.0)
}

/// One small transaction with this number.
pub(crate) fn one(epoch: Epoch, number: u64) -> Command {
    transactions(epoch, number, 1, 100)
}

pub(crate) fn gtid(sequence: u64) -> Gtid {
    Gtid {
        source: SourceId::from(Uuid([1; 16])),
        sequence,
    }
}

/// `count` transactions of `bytes` each; GTIDs are numbered like the transactions.
pub(crate) fn transactions(epoch: Epoch, first_number: u64, count: u64, bytes: usize) -> Command {
    Command::Transactions(TransactionBatch {
        epoch,
        first_number,
        source: BinlogSource {
            file: "binlog.000001".into(),
            format: Bytes::from_static(b"format"),
        },
        transactions: (first_number..first_number + count)
            .map(|number| Transaction {
                gtid: gtid(number),
                checksum: u32::try_from(number).expect("few"),
                events: Bytes::from(vec![number.to_le_bytes()[0]; bytes]),
            })
            .collect(),
    })
}
