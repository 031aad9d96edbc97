//! Fault injection. The seed determines which faults occur, when, and for how long.

mod focused;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use quorate_tests::{Cluster, Flow, NodeProcess, Signal, SmallDisk, messages, wait_for};
use quorate_types::{NodeId, SplitMix64};
use tokio::time::Instant;

pub(crate) use self::focused::draw_focus;
use crate::checks::Violation;
use crate::clones::CloneCauses;
use crate::images::Images;
use crate::load::Shared;
use crate::prediction::{Outage, Prediction};
use crate::readers;

/// A kind of fault. "Sidecar" is the `quorate` process, "server" is its mysqld, and "node" is both.
/// `Kill`, `Stop` and `Term` name the signal that is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    KillSidecar,
    KillServer,
    KillNode,
    StopSidecar,
    StopServer,
    StopNode,
    TermSidecar,
    TermServer,
    KillAll,
    KillAllSidecars,
    KillAllServers,
    Isolate,
    HoldOutward,
    HoldInward,
    CutPair,
    SlowLinks,
    WipeData,
    WipeNode,
    Switchover,
    FullDisk,
}

/// The kind of disk loss that a mixed round injects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    Wipe(Kind),
    PutBack,
    /// All machines crash, and one stays down until the others accept writes.
    Machine,
    None,
}

/// The faults that rounds choose from. Repeating an entry makes it more likely.
const COMMON: &[Kind] = &[
    Kind::KillSidecar,
    Kind::KillServer,
    Kind::KillServer,
    Kind::KillServer,
    Kind::KillNode,
    Kind::KillNode,
    Kind::KillNode,
    Kind::StopSidecar,
    Kind::StopServer,
    Kind::StopNode,
    Kind::TermSidecar,
    Kind::TermServer,
    Kind::KillAll,
    Kind::KillAllSidecars,
    Kind::KillAllServers,
    Kind::KillAllServers,
    Kind::Isolate,
    Kind::Isolate,
    Kind::HoldOutward,
    Kind::HoldInward,
    Kind::CutPair,
    Kind::SlowLinks,
    Kind::Switchover,
];

/// The disk losses that mixed rounds choose from. A round has at most one, so that all other copies
/// of the data are intact. All but the image restore happen at the start of the round, because an
/// earlier fault may have left a node in need of a clone.
const LOSSES: &[Loss] = &[
    Loss::Wipe(Kind::WipeData),
    Loss::Wipe(Kind::WipeNode),
    Loss::PutBack,
    Loss::PutBack,
    Loss::Machine,
    Loss::None,
];
/// One in this many rounds adds no network latency. The others do, because latency makes many
/// commits wait at the same time.
const NEAR_ONE_ROUND_IN: u64 = 3;
/// One in this many faults is immediately followed by another of the same kind.
const AGAIN_ONE_IN: u64 = 4;
/// One in this many faults is injected without waiting for writes to resume. The others wait for up
/// to [`WRITES_RESUME_TIMEOUT`].
const SERVED_ONE_IN: u64 = 4;
const SERVICE_MAX: Duration = Duration::from_secs(10);
/// Half of the faults wait up to this long for a replica's applier to be blocked on a table lock.
const WAIT_MAX: Duration = Duration::from_secs(4);
/// With `--full-disks`, one in this many faults fills up a Raft log disk.
const FULL_ONE_FAULT_IN: u64 = 5;
/// Size of each Raft log disk. It is far above the log's retention limit of 32 MiB, because sled
/// never releases disk space.
const DISK_MIB: u32 = 2048;

/// An injected fault, with the information needed to undo it.
#[derive(Clone, Copy, Debug)]
struct Fault {
    kind: Kind,
    node: NodeId,
    other: NodeId,
    /// Process id of the node's mysqld when the fault was injected.
    server: Option<u32>,
    /// Process id of the node's `quorate` process when the fault was injected.
    sidecar: Option<u32>,
    was_primary: bool,
    /// Recorded only before the kill of a single node, sidecar or server.
    prediction: Option<Prediction>,
}

/// Injects random faults into the cluster and keeps statistics about them.
pub(crate) struct Faults {
    pub(crate) random: SplitMix64,
    began: Instant,
    pub(crate) counts: BTreeMap<Kind, u64>,
    /// Whether a mysqld got SIGTERM in this round. It then commits transactions that are waiting
    /// for an ACK, and clients that bypass the gate can see them. Quorate's guarantees exclude this
    /// case, and the server is repaired afterwards.
    pub(crate) a_server_was_asked_to_end: bool,
    /// The size-limited disks that hold the Raft logs. Empty without `--full-disks`.
    pub(crate) disks: BTreeMap<NodeId, SmallDisk>,
    /// The time and kind of each fault that took down a primary.
    pub(crate) primaries_struck: Vec<(Instant, Kind)>,
    pub(crate) images: Images,
    /// Number of times that a node was restored from a disk image.
    pub(crate) put_back: u64,
    /// Number of servers that were killed while their applier was waiting for a reader's table
    /// lock.
    pub(crate) killed_amid_a_change: u64,
    /// The latency of all network links in this round while no network fault affects them.
    distance: Flow,
    /// The faults of this round that justify a clone. Reset at the start of each round.
    pub(crate) clone_causes: CloneCauses,
    /// The measured write outage of each kill whose failover prediction was checked.
    pub(crate) outages: Vec<Outage>,
    shared: Shared,
}

impl Faults {
    pub(crate) fn new(seed: u64, shared: Shared) -> Self {
        Self {
            random: SplitMix64::new(seed),
            began: Instant::now(),
            counts: BTreeMap::new(),
            a_server_was_asked_to_end: false,
            disks: BTreeMap::new(),
            primaries_struck: Vec::new(),
            images: Images::default(),
            put_back: 0,
            killed_amid_a_change: 0,
            distance: Flow::Pass,
            clone_causes: CloneCauses::default(),
            outages: Vec::new(),
            shared,
        }
    }

    pub(crate) fn say(&self, what: &str) {
        println!("{:8.2} s  {what}", self.began.elapsed().as_secs_f64());
    }

    pub(crate) fn between(&mut self, least_ms: u64, most_ms: u64) -> Duration {
        Duration::from_millis(least_ms + self.random.below(most_ms - least_ms))
    }

    /// Injects the faults of a mixed round for `duration`. The cluster may not have recovered from
    /// the last fault when this returns.
    pub(crate) async fn round(
        &mut self,
        cluster: &mut Cluster,
        lasts: Duration,
        patience: Duration,
    ) -> Result<(), Violation> {
        let end = Instant::now() + lasts;
        self.begin_round(cluster);
        let loss = LOSSES[self.random.below(LOSSES.len() as u64) as usize];
        // Disk images do not include a Raft log that is on a separate disk.
        let put_back = loss == Loss::PutBack && self.disks.is_empty();
        let mut put_back_at = put_back.then(|| Instant::now() + self.between(0, 15_000));
        match loss {
            Loss::Wipe(kind) => self.episode(cluster, kind).await?,
            Loss::Machine => self.lose_a_machine(cluster, patience).await?,
            Loss::PutBack | Loss::None => {}
        }
        while Instant::now() < end {
            if self.random.below(SERVED_ONE_IN) != 0 {
                wait_for_service(&self.shared).await;
            }
            tokio::time::sleep(self.between(300, 3000)).await;
            if self.random.below(2) == 0 {
                wait_for(WAIT_MAX, async || {
                    !readers::waiting(cluster).await.is_empty()
                })
                .await;
            }
            if put_back_at.take_if(|at| *at <= Instant::now()).is_some() {
                self.put_back(cluster).await;
                continue;
            }
            let kind = self.draw();
            self.episode(cluster, kind).await?;
            if self.random.below(AGAIN_ONE_IN) == 0 {
                self.episode(cluster, kind).await?;
            }
        }
        Ok(())
    }

    fn begin_round(&mut self, cluster: &Cluster) {
        self.clone_causes = CloneCauses::default();
        self.a_server_was_asked_to_end = false;
        self.distance = match self.random.below(NEAR_ONE_ROUND_IN) {
            0 => Flow::Pass,
            _ => Flow::Delay(self.between(5, 40)),
        };
        self.keep_distance(cluster);
    }

    /// Leaves the killed node down until writes resume, and checks the outage against the failover
    /// delay that the status predicted. No other fault may be active.
    async fn check_prediction(&mut self, cluster: &Cluster, fault: Fault) -> Result<(), Violation> {
        let Some(prediction) = fault.prediction else {
            return Ok(());
        };
        let forces_failover = fault.was_primary && fault.kind != Kind::KillServer;
        let outage = prediction.check(cluster, &self.shared, fault.node, forces_failover);
        if let Some(outage) = outage.await? {
            self.say(&format!("prediction held: {outage}"));
            self.outages.push(outage);
        }
        Ok(())
    }

    fn keep_distance(&self, cluster: &Cluster) {
        for node in cluster.nodes.keys() {
            hold(cluster, &cluster.others(*node), *node, true, self.distance);
        }
    }

    fn draw(&mut self) -> Kind {
        if !self.disks.is_empty() && self.random.below(FULL_ONE_FAULT_IN) == 0 {
            return Kind::FullDisk;
        }
        COMMON[self.random.below(COMMON.len() as u64) as usize]
    }

    pub(crate) async fn put_logs_on_small_disks(&mut self, cluster: &mut Cluster) {
        let ids: Vec<NodeId> = cluster.nodes.keys().copied().collect();
        for id in ids {
            cluster.node(id).signal(Signal::TERM);
            let node = cluster.node_mut(id);
            node.exited(Duration::from_secs(30)).await;
            let disk = SmallDisk::put_under(&node.dir.join("raft"), DISK_MIB);
            self.disks.insert(id, disk);
            node.start(false);
            cluster.wait_until_whole(Duration::from_secs(120)).await;
        }
    }

    /// Crashes all machines and restarts all but one. Fails unless the restarted nodes accept
    /// writes without the missing one.
    async fn lose_a_machine(
        &mut self,
        cluster: &mut Cluster,
        patience: Duration,
    ) -> Result<(), Violation> {
        tokio::time::sleep(self.between(1000, 8000)).await;
        let Some(Fault { node, .. }) = self.strike(cluster, Kind::KillAll).await? else {
            return Ok(());
        };
        for id in cluster.others(node) {
            cluster.kill_node(id).await;
            start(cluster, id);
        }
        self.say(&format!("restarted all nodes except node {node}"));
        let returned = Instant::now();
        let serves = wait_for(patience, async || {
            self.shared.notes().rows.first_after(returned).is_some()
        });
        let serves = serves.await;
        start(cluster, node);
        self.say("fault ended");
        match serves {
            true => Ok(()),
            false => Err(Violation(format!(
                "after a crash of all machines, the restarted nodes did not accept writes within \
                 {patience:?} while node {node} stayed down"
            ))),
        }
    }

    /// Injects one fault, sometimes overlapped by a second one, waits for a random time, and then
    /// undoes them.
    async fn episode(&mut self, cluster: &mut Cluster, kind: Kind) -> Result<(), Violation> {
        let mut faults = vec![self.strike(cluster, kind).await?];
        let mut lasts = self.between(200, 6000);
        if self.random.below(4) == 0 {
            tokio::time::sleep(self.between(0, 800)).await;
            let second = self.draw();
            faults.push(self.strike(cluster, second).await?);
            // A majority may be down now, so keep the overlap short.
            lasts = lasts.min(Duration::from_secs(2));
        } else if let Some(fault) = faults[0] {
            let struck = Instant::now();
            self.check_prediction(cluster, fault).await?;
            lasts = lasts.saturating_sub(struck.elapsed());
        }
        tokio::time::sleep(lasts).await;
        if self.random.below(2) == 0 {
            faults.reverse();
        }
        for fault in faults.into_iter().flatten() {
            relieve(cluster, &self.disks, fault).await?;
        }
        self.keep_distance(cluster);
        self.say("fault ended");
        Ok(())
    }

    /// Chooses a victim and injects a fault of this kind. Returns `None` if the victim is already
    /// down.
    async fn strike(
        &mut self,
        cluster: &mut Cluster,
        kind: Kind,
    ) -> Result<Option<Fault>, Violation> {
        let ids: Vec<NodeId> = cluster.nodes.keys().copied().collect();
        let primary = cluster.primary().await;
        let waiting = readers::waiting(cluster).await;
        // Always draw all three numbers, so that later random choices depend only on the seed.
        let (any, next, prefer) = (
            self.random.below(3),
            1 + self.random.below(2),
            self.random.below(3),
        );
        let any = ids[any as usize % ids.len()];
        let preferred = match prefer {
            0 => primary,
            1 => waiting.first().copied().or(primary),
            _ => None,
        };
        let node = preferred.unwrap_or(any);
        let at = ids.iter().position(|id| *id == node).unwrap_or(0);
        let other = ids[(at + next as usize) % ids.len()];
        if cluster.node(node).pid().is_none() {
            return Ok(None);
        }
        let prediction = match kind {
            Kind::KillSidecar | Kind::KillServer | Kind::KillNode => {
                Some(Prediction::record(cluster, &self.shared).await)
            }
            _ => None,
        };
        let fault = Fault {
            kind,
            node,
            other,
            server: cluster.node(node).mysqld_pid(),
            sidecar: cluster.node(node).pid(),
            was_primary: primary == Some(node),
            prediction,
        };
        self.record(fault);
        self.killed_amid_a_change += match kind {
            Kind::KillServer | Kind::KillNode => u64::from(waiting.contains(&node)),
            Kind::KillAll | Kind::KillAllServers => waiting.len() as u64,
            _ => 0,
        };
        let before = Instant::now();
        carry_out(cluster, &self.disks, fault).await?;
        let ends_a_primary = !matches!(
            kind,
            Kind::CutPair | Kind::SlowLinks | Kind::Switchover | Kind::TermSidecar
        );
        if ends_a_primary
            && (primary == Some(node)
                || matches!(
                    kind,
                    Kind::KillAll | Kind::KillAllSidecars | Kind::KillAllServers
                ))
        {
            self.primaries_struck.push((before, kind));
        }
        Ok(Some(fault))
    }

    /// Prints a fault and adds it to the statistics.
    fn record(&mut self, fault: Fault) {
        let (kind, node, other) = (fault.kind, fault.node, fault.other);
        let role = if fault.was_primary { " (primary)" } else { "" };
        let status = fault.prediction.map(|one| format!("; status: {one}"));
        let status = status.unwrap_or_default();
        self.say(&format!(
            "{kind:?} on node {node}{role}, peer {other}{status}"
        ));
        *self.counts.entry(kind).or_default() += 1;
        if matches!(kind, Kind::WipeData | Kind::WipeNode) {
            self.clone_causes.lost_data.insert(node);
        }
        if kind == Kind::TermServer {
            self.a_server_was_asked_to_end = true;
            self.clone_causes.terminated.insert(node);
        }
    }

    /// Undoes all remaining faults: restores the network, frees disk space, and restarts or resumes
    /// all processes.
    pub(crate) async fn heal(&mut self, cluster: &mut Cluster) {
        cluster.links.heal();
        self.disks.values().for_each(|disk| disk.grow(DISK_MIB));
        for node in cluster.nodes.values_mut() {
            if node.pid().is_none() {
                node.start(false);
            }
            node.signal(Signal::CONT);
            node.try_signal_mysqld(Signal::CONT);
        }
        self.say("all faults removed");
    }
}

/// Waits until a new write is acknowledged, and returns `false` on timeout.
///
/// On a busy machine, back-to-back faults would keep the cluster from ever accepting writes, so
/// there would be no data to lose.
async fn wait_for_service(shared: &Shared) -> bool {
    let now = Instant::now();
    wait_for(SERVICE_MAX, async || {
        shared.notes().rows.first_after(now).is_some()
    })
    .await
}

async fn carry_out(
    cluster: &mut Cluster,
    disks: &BTreeMap<NodeId, SmallDisk>,
    fault: Fault,
) -> Result<(), Violation> {
    let (node, other) = (fault.node, fault.other);
    let others = cluster.others(node);
    match fault.kind {
        Kind::KillSidecar => cluster.node_mut(node).kill(),
        Kind::KillServer => cluster.node(node).try_signal_mysqld(Signal::KILL),
        Kind::KillNode => kill_node(cluster, node),
        Kind::StopSidecar => cluster.node(node).signal(Signal::STOP),
        Kind::StopServer => cluster.node(node).try_signal_mysqld(Signal::STOP),
        Kind::StopNode => stand_still(cluster, node),
        Kind::KillAllServers => {
            let all = cluster.nodes.values();
            all.for_each(|node| node.try_signal_mysqld(Signal::KILL));
        }
        Kind::TermSidecar => cluster.node(node).signal(Signal::TERM),
        Kind::TermServer => cluster.node(node).try_signal_mysqld(Signal::TERM),
        Kind::KillAll => {
            // Signal all processes before waiting for any, so that no node notices the failure of
            // another.
            for node in cluster.nodes.values() {
                if node.pid().is_some() {
                    node.signal(Signal::KILL);
                }
                node.try_signal_mysqld(Signal::KILL);
            }
            cluster.nodes.values_mut().for_each(|node| node.kill());
        }
        Kind::KillAllSidecars => {
            for node in cluster.nodes.values().filter(|node| node.pid().is_some()) {
                node.signal(Signal::KILL);
            }
            cluster.nodes.values_mut().for_each(|node| node.kill());
        }
        Kind::Isolate => cluster.links.isolate(node, true),
        Kind::HoldOutward => hold(cluster, &others, node, true, Flow::Hold),
        Kind::HoldInward => hold(cluster, &others, node, false, Flow::Hold),
        Kind::CutPair => cluster.links.cut(node, other, true),
        Kind::SlowLinks => {
            let slow = Flow::Delay(Duration::from_millis(40));
            hold(cluster, &others, node, true, slow);
            hold(cluster, &others, node, false, slow);
        }
        Kind::WipeData | Kind::WipeNode => {
            wipe(cluster, node, fault.kind == Kind::WipeNode).await?
        }
        Kind::FullDisk => disks[&node].fill(),
        Kind::Switchover => {
            let to = node.to_string();
            // The switchover may be refused, and another node may have become primary by now.
            let answer = cluster.ask(other, &["switchover", "--to", &to]).await;
            if let Err(why) = answer {
                println!("            switchover refused: {}", why.trim());
            }
        }
    }
    Ok(())
}

pub(crate) fn stand_still(cluster: &Cluster, node: NodeId) {
    cluster.node(node).signal(Signal::STOP);
    cluster.node(node).try_signal_mysqld(Signal::STOP);
}

fn kill_node(cluster: &mut Cluster, node: NodeId) {
    let node = cluster.node_mut(node);
    node.signal(Signal::KILL);
    node.try_signal_mysqld(Signal::KILL);
    node.kill();
}

fn hold(cluster: &Cluster, others: &[NodeId], node: NodeId, outward: bool, flow: Flow) {
    for other in others {
        let (from, to) = if outward {
            (node, *other)
        } else {
            (*other, node)
        };
        cluster.links.flow(from, to, flow);
    }
}

/// Kills a node and deletes its data directory, as if the disk had been replaced. With `with_log`,
/// also deletes its Raft directory.
async fn wipe(cluster: &mut Cluster, id: NodeId, with_log: bool) -> Result<(), Violation> {
    kill_node(cluster, id);
    let node = cluster.node_mut(id);
    let gone = wait_for(Duration::from_secs(10), async || {
        node.mysqld_pid().is_none()
    })
    .await;
    if !gone {
        return Err(Violation(format!(
            "mysqld of node {id} is still running 10 s after SIGKILL"
        )));
    }
    let folders: &[&str] = if with_log {
        &["mysql", "raft"]
    } else {
        &["mysql"]
    };
    for folder in folders.iter().map(|name| node.dir.join(name)) {
        assert!(node.owns(&folder), "refusing to delete {}: it does not belong to the node", folder.display());
        empty(&folder).expect("failed to delete a directory of the node");
    }
    Ok(())
}

/// Enlarges a full disk and restarts the node, as an operator would, whether or not the node has
/// noticed the problem.
fn make_room(node: &mut NodeProcess, disk: &SmallDisk) {
    disk.grow(DISK_MIB);
    let log = std::fs::read_to_string(node.log()).unwrap_or_default();
    let said = log.matches(messages::LOG_DISK_FULL).count();
    println!(
        "            node {} has logged a full disk {said} times so far",
        node.id
    );
    node.kill();
    node.start(false);
}

/// Deletes a directory and its contents. If it is a mount point, only the contents are deleted.
fn empty(folder: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => std::fs::remove_dir_all(entry.path())?,
            false => std::fs::remove_file(entry.path())?,
        }
    }
    // Removing a mount point fails with EBUSY.
    match std::fs::remove_dir(folder) {
        Err(error) if error.kind() == std::io::ErrorKind::ResourceBusy => Ok(()),
        removed => removed,
    }
}

/// Undoes a fault. Any further recovery is left to the node.
async fn relieve(
    cluster: &mut Cluster,
    disks: &BTreeMap<NodeId, SmallDisk>,
    fault: Fault,
) -> Result<(), Violation> {
    let node = fault.node;
    match fault.kind {
        Kind::KillServer | Kind::KillAllServers | Kind::TermServer | Kind::Switchover => {}
        Kind::FullDisk => make_room(cluster.node_mut(node), &disks[&node]),
        Kind::KillSidecar | Kind::KillNode | Kind::WipeData | Kind::WipeNode => {
            start(cluster, node)
        }
        Kind::KillAll | Kind::KillAllSidecars => {
            let ids: Vec<NodeId> = cluster.nodes.keys().copied().collect();
            ids.into_iter().for_each(|node| start(cluster, node));
        }
        Kind::StopSidecar => go_on(cluster, node),
        Kind::StopServer => go_on_server(cluster, fault),
        Kind::StopNode => {
            go_on_server(cluster, fault);
            go_on(cluster, node);
        }
        Kind::TermSidecar => {
            // An overlapping fault may have paused the process, or killed and restarted it.
            go_on(cluster, node);
            let is_running = cluster.node(node).pid() == fault.sidecar;
            // A clean shutdown of its mysqld can take a minute.
            let bound = Duration::from_secs(90);
            if is_running && cluster.node_mut(node).exited(bound).await.is_none() {
                return Err(Violation(format!(
                    "node {node} did not exit within {bound:?} after SIGTERM"
                )));
            }
            start(cluster, node);
        }
        Kind::Isolate => cluster.links.isolate(node, false),
        Kind::CutPair => cluster.links.cut(node, fault.other, false),
        Kind::HoldOutward | Kind::HoldInward | Kind::SlowLinks => {
            for other in cluster.others(node) {
                cluster.links.flow(node, other, Flow::Pass);
                cluster.links.flow(other, node, Flow::Pass);
            }
        }
    }
    Ok(())
}

pub(crate) fn start(cluster: &mut Cluster, node: NodeId) {
    let node = cluster.node_mut(node);
    if node.pid().is_none() {
        node.start(false);
    }
}

pub(crate) fn go_on(cluster: &Cluster, node: NodeId) {
    if cluster.node(node).pid().is_some() {
        cluster.node(node).signal(Signal::CONT);
    }
}

/// Resumes the paused mysqld, unless the node has killed and replaced it in the meantime.
fn go_on_server(cluster: &Cluster, fault: Fault) {
    if fault.server.is_some() && cluster.node(fault.node).mysqld_pid() == fault.server {
        cluster.node(fault.node).try_signal_mysqld(Signal::CONT);
    }
}
