//! Test harness that runs a Raft cluster in one process, over loopback sockets.
//!
//! Each node has an in-memory disk that survives restarts. Tests can crash nodes, wipe, restore or
//! stall their disks, and throttle their connections.

mod stalling_disk;
mod throttled_proxy;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_consensus::{
    AcceptedTransactionReader, AppliedState, Consensus, ConsensusConfig, FatalRaftError,
    ProposalOutcome, RaftIdentity, RaftNodeStatus, RaftTimings, grpc_server,
};
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_storage::MemoryDisk;
use quorate_types::{
    ApplyOutcome, BinlogSource, ClusterId, Command, Epoch, Gtid, GtidSet, GtidSource, Incarnation,
    LeaderId, LogIndex, NodeId, Transaction, TransactionBatch, Uuid,
};
use quorate_wire::v1;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::task::JoinHandle;

pub(crate) use stalling_disk::StallSwitch;
use stalling_disk::{DiskStalls, StallingDisk};
use throttled_proxy::start_throttled_proxy;

/// Raft timings for the tests. They are slower than the production defaults, because the machine
/// may be heavily loaded.
pub(crate) const TIMINGS: RaftTimings = RaftTimings {
    heartbeat: Duration::from_millis(50),
    election_min: Duration::from_millis(400),
    election_max: Duration::from_millis(800),
    quorum_loss_probe: Duration::from_millis(1600),
};

/// Default timeout for a condition that a test waits for.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct RunningNode {
    pub(crate) consensus: Consensus,
    stop: oneshot::Sender<()>,
    server: JoinHandle<()>,
    local: Endpoint,
}

/// Source of unique cluster ids. Tests run in parallel and ports are reused, so a node must be able
/// to reject messages from another test's cluster.
static NEXT_CLUSTER_ID: AtomicU64 = AtomicU64::new(1);

static NEXT_START_ID: AtomicU64 = AtomicU64::new(1);

/// Lets a timing-sensitive test run exclusively: it acquires all permits, while every other cluster
/// acquires one.
static CLUSTER_SLOTS: Semaphore = Semaphore::const_new(CLUSTER_SLOTS_MAX as usize);
const CLUSTER_SLOTS_MAX: u32 = 1_000;

/// Polls `condition` until it returns true, and panics with the message `message` after the timeout
/// `timeout`.
pub(crate) async fn wait_until(condition: impl Fn() -> bool, timeout: Duration, message: &str) {
    let deadline = tokio::time::Instant::now() + timeout;
    while !condition() {
        assert!(tokio::time::Instant::now() < deadline, "{message}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

pub(crate) struct TestCluster {
    _slots: SemaphorePermit<'static>,
    id: ClusterId,
    nodes: BTreeMap<NodeId, RunningNode>,
    disks: BTreeMap<NodeId, MemoryDisk>,
    stalls: BTreeMap<NodeId, DiskStalls>,
    /// Bandwidth limit for each connection to a throttled node, in bytes per second.
    bandwidth_limits: BTreeMap<NodeId, u32>,
    /// The start ids of each node's Raft directory, oldest first.
    starts: BTreeMap<NodeId, Vec<u64>>,
    incarnations: BTreeMap<NodeId, Incarnation>,
    addresses: Arc<Mutex<BTreeMap<NodeId, Endpoint>>>,
    configure_peers: bool,
    start_unreachable: bool,
}

impl TestCluster {
    /// Starts a cluster of `size` voters. Node 1 bootstraps it, and the others join.
    pub(crate) async fn start(size: u64) -> Self {
        Self::start_with(size, 1).await
    }

    /// Like [`Self::start`], but no other cluster in this test binary runs at the same time.
    pub(crate) async fn start_exclusive(size: u64) -> Self {
        Self::start_with(size, CLUSTER_SLOTS_MAX).await
    }

    async fn start_with(size: u64, slots: u32) -> Self {
        let mut cluster = Self {
            _slots: CLUSTER_SLOTS
                .acquire_many(slots)
                .await
                .expect("the semaphore is never closed"),
            id: ClusterId(NEXT_CLUSTER_ID.fetch_add(1, Ordering::Relaxed)),
            nodes: BTreeMap::new(),
            disks: BTreeMap::new(),
            stalls: BTreeMap::new(),
            bandwidth_limits: BTreeMap::new(),
            starts: BTreeMap::new(),
            incarnations: BTreeMap::new(),
            addresses: Arc::default(),
            configure_peers: true,
            start_unreachable: false,
        };
        cluster.launch(NodeId(1), None).await;
        let first = cluster.node(NodeId(1));
        let address = cluster.address(NodeId(1));
        first
            .initialize_single(address)
            .await
            .expect("bootstrap the cluster");
        cluster.wait_for_leader(NodeId(1)).await;
        for id in 2..=size {
            cluster.join(id).await;
        }
        cluster
    }

    /// Starts a cluster of `size` voters and makes its leader primary. Returns the cluster, the
    /// leader's node id, its leader id and the epoch.
    pub(crate) async fn with_primary(size: u64) -> (Self, NodeId, LeaderId, Epoch) {
        let cluster = Self::start(size).await;
        let leader = cluster.leader().await;
        let (id, epoch) = cluster.begin_epoch(leader).await;
        (cluster, leader, id, epoch)
    }

    /// Starts a new node, adds it as a learner, and promotes it to voter.
    pub(crate) async fn join(&mut self, id: u64) {
        self.launch(NodeId(id), None).await;
        self.add_voter(NodeId(id)).await;
    }

    /// Adds a running node to the cluster as a learner.
    pub(crate) async fn add_learner(&mut self, id: NodeId) {
        let (address, incarnation) = (self.address(id), *self.incarnation(id));
        let leader = self.node(self.leader().await);
        let added = leader.add_learner(id, address, incarnation, true).await;
        added.expect("add the learner");
    }

    /// Starts a node on its existing disk, or on an empty one, in which case it is not a member
    /// yet.
    pub(crate) async fn launch(&mut self, id: NodeId, vote_delay: Option<Duration>) {
        let disk = StallingDisk {
            disk: self.disks.entry(id).or_default().clone(),
            stalls: self.stalls.entry(id).or_default().clone(),
        };
        let incarnation = *self.incarnation(id);
        let starts = self.starts.entry(id).or_default();
        starts.push(NEXT_START_ID.fetch_add(1, Ordering::Relaxed));
        let mut config = ConsensusConfig::new(RaftIdentity {
            cluster: self.id,
            node: id,
            incarnation,
            start_counter: starts.len() as u64,
        });
        let newest_first = config.start_ids.iter_mut().zip(starts.iter().rev());
        newest_first.for_each(|(slot, start)| *slot = *start);
        config.timings = TIMINGS;
        if self.configure_peers {
            config.peers = self.disks.keys().copied().collect();
            config.peers.remove(&id);
        }
        config.startup_vote_delay = vote_delay;
        let dial = self.addresses.clone();
        config.endpoint_override = Arc::new(move |node| dial.lock().get(&node).cloned());
        let (consensus, service) = Consensus::start(config, TokioNet, disk)
            .await
            .expect("start");
        let local = Endpoint::Tcp("127.0.0.1:0".into());
        let listener = TokioNet.listen(&local).await.expect("listen");
        let local = match self.bandwidth_limits.get(&id) {
            Some(bytes_per_second) => {
                start_throttled_proxy(listener.local, *bytes_per_second).await
            }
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
        let running = RunningNode {
            consensus,
            stop,
            server,
            local,
        };
        self.nodes.insert(id, running);
        if !self.start_unreachable {
            self.make_reachable(id);
        }
    }

    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    pub(crate) fn node(&self, id: NodeId) -> Consensus {
        self.nodes[&id].consensus.clone()
    }

    pub(crate) fn address(&self, id: NodeId) -> String {
        self.addresses.lock()[&id].to_string()
    }

    /// Simulates a crash of the node: its connections close, and unsynced writes are lost.
    pub(crate) async fn crash(&mut self, id: NodeId) {
        let node = self.nodes.remove(&id).expect("the node is running");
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

    /// Restarts a node with a custom startup vote delay.
    pub(crate) async fn restart_with_vote_delay(&mut self, id: NodeId, vote_delay: Duration) {
        self.launch(id, Some(vote_delay)).await;
    }

    /// Resets the start history of a stopped node to its first `starts` starts, as restoring its
    /// Raft directory would.
    pub(crate) fn restore_start_count(&mut self, id: NodeId, starts: u64) {
        assert!(!self.nodes.contains_key(&id), "node {id} must be stopped");
        let known = self.starts.entry(id).or_default();
        known.truncate(usize::try_from(starts).expect("the start count fits in usize"));
    }

    /// Deletes the Raft directory of a stopped node. Its next start creates one with a new
    /// incarnation.
    pub(crate) fn wipe(&mut self, id: NodeId) {
        assert!(!self.nodes.contains_key(&id), "node {id} must be stopped");
        self.disks.remove(&id);
        self.starts.remove(&id);
        self.incarnation(id).0 += 100;
    }

    fn incarnation(&mut self, id: NodeId) -> &mut Incarnation {
        self.incarnations.entry(id).or_insert(incarnation(id))
    }

    /// Returns an image of a stopped node's disk and its start count, to be restored later.
    pub(crate) fn copy_disk(&self, id: NodeId) -> (MemoryDisk, u64) {
        assert!(!self.nodes.contains_key(&id), "node {id} must be stopped");
        self.image(id)
    }

    /// Returns a block-level image of a node's disk and its start count. The node may be running.
    pub(crate) fn image(&self, id: NodeId) -> (MemoryDisk, u64) {
        (self.disks[&id].image(), self.starts[&id].len() as u64)
    }

    /// Like [`Self::image`], but simulates a file-level copy, which the node can recognize as a
    /// copy.
    pub(crate) fn copy_files(&self, id: NodeId) -> (MemoryDisk, u64) {
        (self.disks[&id].copy(), self.starts[&id].len() as u64)
    }

    pub(crate) fn restore_disk(&mut self, id: NodeId, (disk, starts): (MemoryDisk, u64)) {
        self.disks.insert(id, disk);
        self.restore_start_count(id, starts);
    }

    /// Restarts a node without publishing its address, so that peers cannot reach it until
    /// [`Self::make_reachable`] is called.
    pub(crate) async fn restart_unreachable(&mut self, id: NodeId) {
        self.start_unreachable = true;
        self.restart(id).await;
        self.start_unreachable = false;
    }

    pub(crate) fn make_reachable(&self, id: NodeId) {
        let mut addresses = self.addresses.lock();
        let local = self.nodes[&id].local.clone();
        addresses.insert(id, local);
    }

    /// Starts all further nodes without configured peers, so that they cannot check at startup
    /// whether their log is stale.
    pub(crate) fn disable_peer_queries(&mut self) {
        self.configure_peers = false;
    }

    /// Simulates the loss of a running node's disk. The node returns with a new Raft directory, and
    /// the leader adds it again as a learner and then as a voter.
    pub(crate) async fn replace(&mut self, id: NodeId) {
        self.crash(id).await;
        self.wipe(id);
        let leader = self.leader().await;
        // The node starts while the membership still lists its previous incarnation.
        self.launch(id, None).await;
        tokio::time::sleep(TIMINGS.election_max).await;
        let node = self.node(leader);
        node.remove(id).await.expect("remove the node");
        self.add_voter(id).await;
    }

    /// Adds a running node as a learner, and promotes it to voter.
    async fn add_voter(&mut self, id: NodeId) {
        self.add_learner(id).await;
        let leader = self.node(self.leader().await);
        let promoted = leader.promote(BTreeSet::from([id])).await;
        promoted.expect("promote the learner");
    }

    /// Returns the identity that node `from` presents to node `to`.
    pub(crate) fn peer_identity(&self, from: NodeId, to: NodeId) -> v1::Peer {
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

    /// Returns the switch that stalls the syncs of a node's disk.
    pub(crate) fn stall(&self, id: NodeId) -> StallSwitch {
        self.stalls[&id].syncs.clone()
    }

    /// Returns the switch that stalls reads of a node's index of accepted transactions.
    pub(crate) fn stall_index(&self, id: NodeId) -> StallSwitch {
        self.stalls[&id].index.clone()
    }

    /// Limits the bandwidth of connections to a stopped node, from its next start on.
    pub(crate) fn throttle_node(&mut self, id: NodeId, bytes_per_second: u32) {
        assert!(!self.nodes.contains_key(&id), "node {id} must be stopped");
        self.bandwidth_limits.insert(id, bytes_per_second);
    }

    pub(crate) fn others(&self, id: NodeId) -> Vec<NodeId> {
        let all = self.nodes.keys().copied();
        all.filter(|other| *other != id).collect()
    }

    pub(crate) fn two_others(&self, id: NodeId) -> [NodeId; 2] {
        self.others(id)
            .try_into()
            .expect("the cluster has three nodes")
    }

    /// Returns the nodes that currently believe that they are the leader.
    pub(crate) fn leaders(&self) -> Vec<NodeId> {
        let is_leader = |node: &&NodeId| self.node(**node).view().borrow().is_leader;
        self.nodes.keys().filter(is_leader).copied().collect()
    }

    fn views(&self) -> Vec<Arc<RaftNodeStatus>> {
        let nodes = self.nodes.values();
        let view = |node: &RunningNode| node.consensus.view().borrow().clone();
        nodes.map(view).collect()
    }

    pub(crate) async fn leader(&self) -> NodeId {
        let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
        loop {
            for (id, node) in &self.nodes {
                if node.consensus.view().borrow().is_leader
                    && node.consensus.barrier().await.is_ok()
                {
                    return *id;
                }
            }
            let timed_out = tokio::time::Instant::now() >= deadline;
            assert!(!timed_out, "no leader: {:#?}", self.views());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub(crate) async fn wait_for_leader(&self, id: NodeId) {
        let mut view = self.node(id).view();
        let is_leader = view.wait_for(|view| view.is_leader);
        tokio::time::timeout(WAIT_TIMEOUT, is_leader)
            .await
            .expect("the node becomes leader in time")
            .expect("Raft is running");
    }

    pub(crate) fn lease_is_valid(&self, node: NodeId, leader: LeaderId) -> bool {
        let now = TokioNet.boot_time();
        self.node(node).lease().is_valid(leader, now)
    }

    /// Restarts `node`, and waits until it has acknowledged a heartbeat, so that `leader` has
    /// observed the new start.
    pub(crate) async fn restart_and_await_heartbeat(&mut self, node: NodeId, leader: NodeId) {
        let before = TokioNet.boot_time();
        self.restart(node).await;
        let lease = self.node(leader).lease();
        let has_acked = || {
            lease
                .acked_heartbeats()
                .get(&node)
                .is_some_and(|at| *at >= before)
        };
        wait_until(
            has_acked,
            WAIT_TIMEOUT,
            "the restarted node acknowledged no heartbeat",
        )
        .await;
    }

    pub(crate) async fn wait_for_lease(&self, node: NodeId, leader: LeaderId) {
        wait_until(
            || self.lease_is_valid(node, leader),
            WAIT_TIMEOUT,
            "the leader did not acquire a lease",
        )
        .await;
    }

    /// Makes the leader primary, and returns its leader id and the new epoch.
    pub(crate) async fn begin_epoch(&self, leader: NodeId) -> (LeaderId, Epoch) {
        let node = self.node(leader);
        let id = node.view().borrow().leader.expect("a leader is known");
        let command = Command::SetPrimary { node: Some(leader) };
        match node.propose(id, command).await.await {
            Ok(ProposalOutcome::Applied {
                outcome: ApplyOutcome::PrimarySet { epoch: Some(epoch) },
                ..
            }) => (id, epoch),
            other => panic!("failed to start an epoch: {other:?}"),
        }
    }

    pub(crate) async fn wait_for_applied(&self, node: NodeId, index: LogIndex, timeout: Duration) {
        let mut applied = self.node(node).applied();
        let reached = applied.wait_for(|applied| *applied >= index);
        let reached = tokio::time::timeout(timeout, reached).await;
        reached
            .expect("the node catches up in time")
            .expect("Raft is running");
    }

    /// Waits until all nodes have applied everything that is committed now, and returns their
    /// states.
    pub(crate) async fn settled_states(&self) -> Vec<AppliedState> {
        let leader = self.leader().await;
        let index = self
            .node(leader)
            .barrier()
            .await
            .expect("the leader has a quorum");
        let mut states = Vec::new();
        for (id, node) in &self.nodes {
            self.wait_for_applied(*id, index, WAIT_TIMEOUT).await;
            let state = node.consensus.applied_state().borrow().clone();
            states.push((*state).clone());
        }
        states
    }

    /// Waits until all nodes have caught up, asserts that their states are equal, and returns that
    /// state.
    pub(crate) async fn converged_state(&self) -> AppliedState {
        let mut states = self.settled_states().await;
        assert!(states.iter().all(|state| *state == states[0]));
        states.swap_remove(0)
    }

    /// Waits until the node reports a fatal error, and returns it.
    pub(crate) async fn fatal_error(&self, id: NodeId, timeout: Duration) -> FatalRaftError {
        let mut fatal = self.node(id).fatal();
        let reported = tokio::time::timeout(timeout, fatal.wait_for(Option::is_some)).await;
        let error = reported
            .expect("the node reports a fatal error in time")
            .expect("the channel is open")
            .clone();
        error.expect("the error is set")
    }

    pub(crate) async fn stop(self) {
        for node in self.nodes.into_values() {
            node.server.abort();
            node.consensus.shutdown().await;
        }
    }
}

/// Proposes a command and returns the index of its log entry. Panics unless it is applied.
pub(crate) async fn commit(node: &Consensus, id: LeaderId, command: Command) -> LogIndex {
    match node.propose(id, command).await.await {
        Ok(ProposalOutcome::Applied { index, .. }) => index,
        other => panic!("{other:?}"),
    }
}

/// Returns the number of transactions whose checksums are in the log's index.
pub(crate) async fn count_checksums(log: &AcceptedTransactionReader) -> usize {
    let all = log.checksums(&GtidSet::new(), LogIndex::ZERO).await;
    all.expect("read").count()
}

pub(crate) fn incarnation(id: NodeId) -> Incarnation {
    Incarnation(100 + id.0)
}

/// Returns a command with one small transaction that has the given number.
pub(crate) fn one_transaction(epoch: Epoch, number: u64) -> Command {
    transactions(epoch, number, 1, 100)
}

pub(crate) fn gtid(sequence: u64) -> Gtid {
    Gtid {
        source: GtidSource::from(Uuid([1; 16])),
        sequence,
    }
}

/// Returns a command with `count` transactions of `bytes` bytes each. Each GTID's sequence equals
/// its transaction number.
pub(crate) fn transactions(epoch: Epoch, first_number: u64, count: u64, bytes: usize) -> Command {
    Command::Transactions(TransactionBatch {
        settings: quorate_types::TransactionSettings::new(),
        epoch,
        first_number,
        source: BinlogSource {
            file: "binlog.000001".into(),
            format: Bytes::from_static(b"format"),
        },
        transactions: (first_number..first_number + count)
            .map(|number| Transaction {
                gtid: gtid(number),
                checksum: u32::try_from(number).expect("the number fits in u32"),
                events: Bytes::from(vec![number.to_le_bytes()[0]; bytes]),
            })
            .collect(),
    })
}
