//! Fault injection. The seed determines which faults occur, when, and for how long.

mod focused;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use quorate_tests::{Cluster, NodeProcess, Signal, SmallDisk, TrafficMode, messages, wait_for};
use quorate_types::{NodeId, SplitMix64};
use tokio::time::Instant;

pub(crate) use self::focused::choose_focused_faults;
use crate::checks::Violation;
use crate::clones::CloneCauses;
use crate::images::DiskImages;
use crate::load::ClientHistory;
use crate::long_reads;
use crate::placement;
use crate::prediction::{FailoverPrediction, WriteOutage};

/// A kind of fault. "Sidecar" is the `quorate` process, "server" is its mysqld, and "node" is both.
/// `Kill`, `Stop` and `Term` name the signal that is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FaultKind {
    KillSidecar,
    KillServer,
    KillNode,
    /// Like `KillNode`, but no connection is closed. Only on separate machines.
    PowerLoss,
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
    /// Gives the node the highest priority, and its peer the lowest.
    Prefer,
    /// Lasts until the end of the round.
    Drain,
    FullDisk,
}

/// The kind of disk loss that a mixed round injects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DiskLoss {
    Wipe(FaultKind),
    RestoreImage,
    /// All machines crash, and one stays down until the others accept writes.
    Machine,
    None,
}

/// The faults that rounds choose from. Repeating an entry makes it more likely.
const COMMON_FAULTS: &[FaultKind] = &[
    FaultKind::KillSidecar,
    FaultKind::KillServer,
    FaultKind::KillServer,
    FaultKind::KillServer,
    FaultKind::KillNode,
    FaultKind::KillNode,
    FaultKind::KillNode,
    FaultKind::StopSidecar,
    FaultKind::StopServer,
    FaultKind::StopNode,
    FaultKind::TermSidecar,
    FaultKind::TermServer,
    FaultKind::KillAll,
    FaultKind::KillAllSidecars,
    FaultKind::KillAllServers,
    FaultKind::KillAllServers,
    FaultKind::Isolate,
    FaultKind::Isolate,
    FaultKind::HoldOutward,
    FaultKind::HoldInward,
    FaultKind::CutPair,
    FaultKind::SlowLinks,
    FaultKind::Switchover,
    FaultKind::Prefer,
    FaultKind::Drain,
];

/// The disk losses that mixed rounds choose from. A round has at most one, so that all other copies
/// of the data are intact. All but the image restore happen at the start of the round, because an
/// earlier fault may have left a node in need of a clone.
const DISK_LOSSES: &[DiskLoss] = &[
    DiskLoss::Wipe(FaultKind::WipeData),
    DiskLoss::Wipe(FaultKind::WipeNode),
    DiskLoss::RestoreImage,
    DiskLoss::RestoreImage,
    DiskLoss::Machine,
    DiskLoss::None,
];
/// One in this many rounds adds no network latency. The others do, because latency makes many
/// commits wait at the same time.
const NO_LATENCY_ONE_ROUND_IN: u64 = 3;
/// One in this many faults is immediately followed by another of the same kind.
const REPEAT_FAULT_ONE_IN: u64 = 4;
/// One in this many faults is injected without waiting for writes to resume. The others wait for up
/// to [`WRITES_RESUME_TIMEOUT`].
const SKIP_WRITE_WAIT_ONE_IN: u64 = 4;
const WRITES_RESUME_TIMEOUT: Duration = Duration::from_secs(10);
/// Half of the faults wait up to this long for a replica's applier to be blocked on a table lock.
const BLOCKED_APPLIER_TIMEOUT: Duration = Duration::from_secs(4);
/// With `--full-disks`, one in this many faults fills up a Raft log disk.
const FULL_DISK_ONE_FAULT_IN: u64 = 5;
/// Size of each Raft log disk. It is far above the log's retention limit of 32 MiB, because sled
/// never releases disk space.
const LOG_DISK_MIB: u32 = 2048;

/// An injected fault, with the information needed to undo it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InjectedFault {
    kind: FaultKind,
    pub(crate) node: NodeId,
    peer: NodeId,
    /// Process id of the node's mysqld when the fault was injected.
    mysqld_pid: Option<u32>,
    /// Process id of the node's `quorate` process when the fault was injected.
    sidecar_pid: Option<u32>,
    was_primary: bool,
    /// Recorded only before the kill of a single node, sidecar or server.
    prediction: Option<FailoverPrediction>,
}

/// Injects random faults into the cluster and keeps statistics about them.
pub(crate) struct FaultInjector {
    pub(crate) random: SplitMix64,
    pub(crate) started_at: Instant,
    pub(crate) counts: BTreeMap<FaultKind, u64>,
    /// Whether a mysqld got SIGTERM in this round. It then commits transactions that are waiting
    /// for an ACK, and clients that bypass the gate can see them. Quorate's guarantees exclude this
    /// case, and the server is repaired afterwards.
    pub(crate) mysqld_got_sigterm: bool,
    /// The size-limited disks that hold the Raft logs. Empty without `--full-disks`.
    pub(crate) log_disks: BTreeMap<NodeId, SmallDisk>,
    /// The time and kind of each fault that took down a primary.
    pub(crate) primary_faults: Vec<(Instant, FaultKind)>,
    /// The time and kind of every fault.
    pub(crate) all_faults: Vec<(Instant, FaultKind)>,
    pub(crate) images: DiskImages,
    /// Number of times that a node was restored from a disk image.
    pub(crate) image_restores: u64,
    /// Number of servers that were killed while their applier was waiting for a reader's table
    /// lock.
    pub(crate) kills_during_lock_wait: u64,
    /// The latency of all network links in this round while no network fault affects them.
    link_latency: TrafficMode,
    /// The faults of this round that justify a clone. Reset at the start of each round.
    pub(crate) clone_causes: CloneCauses,
    /// The measured write outage of each kill whose failover prediction was checked.
    pub(crate) outages: Vec<WriteOutage>,
    history: ClientHistory,
}

impl FaultInjector {
    pub(crate) fn new(seed: u64, history: ClientHistory) -> Self {
        Self {
            random: SplitMix64::new(seed),
            started_at: Instant::now(),
            counts: BTreeMap::new(),
            mysqld_got_sigterm: false,
            log_disks: BTreeMap::new(),
            primary_faults: Vec::new(),
            all_faults: Vec::new(),
            images: DiskImages::default(),
            image_restores: 0,
            kills_during_lock_wait: 0,
            link_latency: TrafficMode::Pass,
            clone_causes: CloneCauses::default(),
            outages: Vec::new(),
            history,
        }
    }

    pub(crate) fn log(&self, message: &str) {
        println!(
            "{:8.2} s  {message}",
            self.started_at.elapsed().as_secs_f64()
        );
    }

    pub(crate) fn random_duration(&mut self, min_ms: u64, max_ms: u64) -> Duration {
        Duration::from_millis(min_ms + self.random.below(max_ms - min_ms))
    }

    /// Injects the faults of a mixed round for `duration`. The cluster may not have recovered from
    /// the last fault when this returns.
    pub(crate) async fn mixed_round(
        &mut self,
        cluster: &mut Cluster,
        duration: Duration,
        recovery_timeout: Duration,
    ) -> Result<(), Violation> {
        let deadline = Instant::now() + duration;
        self.begin_round(cluster);
        let loss = DISK_LOSSES[self.random.below(DISK_LOSSES.len() as u64) as usize];
        // Disk images do not include a Raft log that is on a separate disk.
        let restores_image = loss == DiskLoss::RestoreImage && self.log_disks.is_empty();
        let mut restore_at =
            restores_image.then(|| Instant::now() + self.random_duration(0, 15_000));
        match loss {
            DiskLoss::Wipe(kind) => self.run_fault(cluster, kind).await?,
            DiskLoss::Machine => {
                self.crash_all_and_lose_one(cluster, recovery_timeout)
                    .await?
            }
            DiskLoss::RestoreImage | DiskLoss::None => {}
        }
        while Instant::now() < deadline {
            if self.random.below(SKIP_WRITE_WAIT_ONE_IN) != 0 {
                wait_for_next_commit(&self.history).await;
            }
            tokio::time::sleep(self.random_duration(300, 3000)).await;
            if self.random.below(2) == 0 {
                wait_for(BLOCKED_APPLIER_TIMEOUT, async || {
                    !long_reads::blocked_appliers(cluster).await.is_empty()
                })
                .await;
            }
            if restore_at
                .take_if(|index| *index <= Instant::now())
                .is_some()
            {
                self.restore_from_image(cluster).await;
                continue;
            }
            let kind = self.random_kind();
            self.run_fault(cluster, kind).await?;
            if self.random.below(REPEAT_FAULT_ONE_IN) == 0 {
                self.run_fault(cluster, kind).await?;
            }
        }
        Ok(())
    }

    fn begin_round(&mut self, cluster: &Cluster) {
        self.clone_causes = CloneCauses::default();
        self.mysqld_got_sigterm = false;
        self.link_latency = match self.random.below(NO_LATENCY_ONE_ROUND_IN) {
            0 => TrafficMode::Pass,
            // The router of separate machines cannot delay packets.
            _ if cluster.links.machines().is_some() => TrafficMode::Pass,
            _ => TrafficMode::Delay(self.random_duration(5, 40)),
        };
        if let TrafficMode::Delay(delay) = self.link_latency {
            self.log(&format!("links carry at most 64 KiB every {delay:?}"));
        }
        self.apply_link_latency(cluster);
    }

    /// Leaves the killed node down until writes resume, and checks the outage against the failover
    /// delay that the status predicted. No other fault may be active.
    async fn check_prediction(
        &mut self,
        cluster: &Cluster,
        fault: InjectedFault,
    ) -> Result<(), Violation> {
        let Some(prediction) = fault.prediction else {
            return Ok(());
        };
        let forces_failover = fault.was_primary && fault.kind != FaultKind::KillServer;
        let outage = prediction.check(cluster, &self.history, fault.node, forces_failover);
        if let Some(outage) = outage.await? {
            self.log(&format!("prediction held: {outage}"));
            self.outages.push(outage);
        }
        Ok(())
    }

    fn apply_link_latency(&self, cluster: &Cluster) {
        for node in cluster.nodes.keys() {
            set_link_flow(
                cluster,
                &cluster.others(*node),
                *node,
                true,
                self.link_latency,
            );
        }
    }

    /// On separate machines, turns half of the kills of a node into a power loss.
    fn vary_on_machines(&mut self, cluster: &Cluster, kind: FaultKind) -> FaultKind {
        let may_vary = kind == FaultKind::KillNode && cluster.links.machines().is_some();
        match may_vary && self.random.below(2) == 0 {
            true => FaultKind::PowerLoss,
            false => kind,
        }
    }

    fn random_kind(&mut self) -> FaultKind {
        if !self.log_disks.is_empty() && self.random.below(FULL_DISK_ONE_FAULT_IN) == 0 {
            return FaultKind::FullDisk;
        }
        COMMON_FAULTS[self.random.below(COMMON_FAULTS.len() as u64) as usize]
    }

    pub(crate) async fn put_logs_on_small_disks(&mut self, cluster: &mut Cluster) {
        let ids: Vec<NodeId> = cluster.nodes.keys().copied().collect();
        for id in ids {
            cluster.node(id).signal(Signal::TERM);
            let node = cluster.node_mut(id);
            node.wait_for_exit(Duration::from_secs(30)).await;
            let disk = SmallDisk::mount(&node.dir.join("raft"), LOG_DISK_MIB);
            self.log_disks.insert(id, disk);
            node.start(false);
            cluster.wait_until_healthy(Duration::from_secs(120)).await;
        }
    }

    /// Crashes all machines and restarts all but one. Fails unless the restarted nodes accept
    /// writes without the missing one.
    async fn crash_all_and_lose_one(
        &mut self,
        cluster: &mut Cluster,
        recovery_timeout: Duration,
    ) -> Result<(), Violation> {
        tokio::time::sleep(self.random_duration(1000, 8000)).await;
        let Some(InjectedFault { node, .. }) = self.inject(cluster, FaultKind::KillAll).await?
        else {
            return Ok(());
        };
        for id in cluster.others(node) {
            cluster.kill_node(id).await;
            start_if_down(cluster, id);
        }
        self.log(&format!("restarted all nodes except node {node}"));
        let restarted_at = Instant::now();
        let accepts_writes = wait_for(recovery_timeout, async || {
            self.history
                .records()
                .rows
                .first_commit_after(restarted_at)
                .is_some()
        });
        let accepts_writes = accepts_writes.await;
        start_if_down(cluster, node);
        self.log("fault ended");
        match accepts_writes {
            true => Ok(()),
            false => Err(Violation(format!(
                "after a crash of all machines, the restarted nodes did not accept writes within \
                 {recovery_timeout:?} while node {node} stayed down"
            ))),
        }
    }

    /// Injects one fault, sometimes overlapped by a second one, waits for a random time, and then
    /// undoes them.
    async fn run_fault(&mut self, cluster: &mut Cluster, kind: FaultKind) -> Result<(), Violation> {
        let kind = self.vary_on_machines(cluster, kind);
        let mut faults = vec![self.inject(cluster, kind).await?];
        let mut duration = self.random_duration(200, 6000);
        if self.random.below(4) == 0 {
            tokio::time::sleep(self.random_duration(0, 800)).await;
            let second = self.random_kind();
            faults.push(self.inject(cluster, second).await?);
            // A majority may be down now, so keep the overlap short.
            duration = duration.min(Duration::from_secs(2));
        } else if let Some(fault) = faults[0] {
            let injected_at = Instant::now();
            self.check_prediction(cluster, fault).await?;
            duration = duration.saturating_sub(injected_at.elapsed());
        }
        tokio::time::sleep(duration).await;
        if self.random.below(2) == 0 {
            faults.reverse();
        }
        for fault in faults.into_iter().flatten() {
            undo_fault(cluster, &self.log_disks, fault).await?;
        }
        self.apply_link_latency(cluster);
        self.log("fault ended");
        Ok(())
    }

    /// Chooses a victim and injects a fault of this kind. Returns `None` if the victim is already
    /// down.
    pub(crate) async fn inject(
        &mut self,
        cluster: &mut Cluster,
        kind: FaultKind,
    ) -> Result<Option<InjectedFault>, Violation> {
        let ids: Vec<NodeId> = cluster.nodes.keys().copied().collect();
        let primary = cluster.primary().await;
        let waiting = long_reads::blocked_appliers(cluster).await;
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
        let index = ids.iter().position(|id| *id == node).unwrap_or(0);
        let peer = ids[(index + next as usize) % ids.len()];
        if cluster.node(node).pid().is_none() {
            return Ok(None);
        }
        let prediction = match kind {
            FaultKind::KillSidecar
            | FaultKind::KillServer
            | FaultKind::KillNode
            | FaultKind::PowerLoss => {
                Some(FailoverPrediction::record(cluster, &self.history).await)
            }
            _ => None,
        };
        let fault = InjectedFault {
            kind,
            node,
            peer,
            mysqld_pid: cluster.node(node).mysqld_pid(),
            sidecar_pid: cluster.node(node).pid(),
            was_primary: primary == Some(node),
            prediction,
        };
        self.record(fault);
        self.kills_during_lock_wait += match kind {
            FaultKind::KillServer | FaultKind::KillNode => u64::from(waiting.contains(&node)),
            FaultKind::KillAll | FaultKind::KillAllServers => waiting.len() as u64,
            _ => 0,
        };
        let before = Instant::now();
        apply_fault(cluster, &self.log_disks, fault).await?;
        let disrupts_primary = !matches!(
            kind,
            FaultKind::CutPair
                | FaultKind::SlowLinks
                | FaultKind::Switchover
                | FaultKind::Prefer
                | FaultKind::Drain
                | FaultKind::TermSidecar
        );
        if disrupts_primary
            && (primary == Some(node)
                || matches!(
                    kind,
                    FaultKind::KillAll | FaultKind::KillAllSidecars | FaultKind::KillAllServers
                ))
        {
            self.primary_faults.push((before, kind));
        }
        Ok(Some(fault))
    }

    /// Prints a fault and adds it to the statistics.
    fn record(&mut self, fault: InjectedFault) {
        let (kind, node, peer) = (fault.kind, fault.node, fault.peer);
        let role = if fault.was_primary { " (primary)" } else { "" };
        let status = fault.prediction.map(|one| format!("; status: {one}"));
        let status = status.unwrap_or_default();
        self.log(&format!(
            "{kind:?} on node {node}{role}, peer {peer}{status}"
        ));
        *self.counts.entry(kind).or_default() += 1;
        self.all_faults.push((Instant::now(), kind));
        if matches!(kind, FaultKind::WipeData | FaultKind::WipeNode) {
            self.clone_causes.lost_data.insert(node);
        }
        if kind == FaultKind::TermServer {
            self.mysqld_got_sigterm = true;
            self.clone_causes.terminated.insert(node);
        }
    }

    /// Undoes all remaining faults: restores the network, frees disk space, and restarts or resumes
    /// all processes.
    pub(crate) async fn heal(&mut self, cluster: &mut Cluster) {
        cluster.links.heal();
        self.log_disks
            .values()
            .for_each(|disk| disk.grow(LOG_DISK_MIB));
        for node in cluster.nodes.values_mut() {
            if node.pid().is_none() {
                node.start(false);
            }
            node.signal(Signal::CONT);
            node.try_signal_mysqld(Signal::CONT);
        }
        self.log("all faults removed");
    }
}

/// Waits until a new write is acknowledged, and returns `false` on timeout.
///
/// On a busy machine, back-to-back faults would keep the cluster from ever accepting writes, so
/// there would be no data to lose.
async fn wait_for_next_commit(history: &ClientHistory) -> bool {
    let now = Instant::now();
    wait_for(WRITES_RESUME_TIMEOUT, async || {
        history.records().rows.first_commit_after(now).is_some()
    })
    .await
}

async fn apply_fault(
    cluster: &mut Cluster,
    log_disks: &BTreeMap<NodeId, SmallDisk>,
    fault: InjectedFault,
) -> Result<(), Violation> {
    let (node, peer) = (fault.node, fault.peer);
    let others = cluster.others(node);
    match fault.kind {
        FaultKind::KillSidecar => cluster.node_mut(node).kill(),
        FaultKind::KillServer => cluster.node(node).try_signal_mysqld(Signal::KILL),
        FaultKind::KillNode => kill_node(cluster, node),
        FaultKind::PowerLoss => cluster.power_off(node).await,
        FaultKind::StopSidecar => cluster.node(node).signal(Signal::STOP),
        FaultKind::StopServer => cluster.node(node).try_signal_mysqld(Signal::STOP),
        FaultKind::StopNode => pause_node(cluster, node),
        FaultKind::KillAllServers => {
            let all = cluster.nodes.values();
            all.for_each(|node| node.try_signal_mysqld(Signal::KILL));
        }
        FaultKind::TermSidecar => cluster.node(node).signal(Signal::TERM),
        FaultKind::TermServer => cluster.node(node).try_signal_mysqld(Signal::TERM),
        FaultKind::KillAll => {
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
        FaultKind::KillAllSidecars => {
            for node in cluster.nodes.values().filter(|node| node.pid().is_some()) {
                node.signal(Signal::KILL);
            }
            cluster.nodes.values_mut().for_each(|node| node.kill());
        }
        FaultKind::Isolate => cluster.links.isolate(node, true),
        FaultKind::HoldOutward => set_link_flow(cluster, &others, node, true, TrafficMode::Hold),
        FaultKind::HoldInward => set_link_flow(cluster, &others, node, false, TrafficMode::Hold),
        FaultKind::CutPair => cluster.links.cut(node, peer, true),
        FaultKind::SlowLinks => {
            let slow = TrafficMode::Delay(Duration::from_millis(40));
            set_link_flow(cluster, &others, node, true, slow);
            set_link_flow(cluster, &others, node, false, slow);
        }
        FaultKind::WipeData | FaultKind::WipeNode => {
            wipe(cluster, node, fault.kind == FaultKind::WipeNode).await?
        }
        FaultKind::FullDisk => log_disks[&node].fill(),
        FaultKind::Switchover => request_switchover(cluster, peer, node).await,
        FaultKind::Prefer => placement::prefer(cluster, node, peer).await,
        FaultKind::Drain => placement::drain(cluster, node).await,
    }
    Ok(())
}

/// Asks `peer` to make `target` the primary. The cluster may refuse.
async fn request_switchover(cluster: &Cluster, peer: NodeId, target: NodeId) {
    // An overlapping fault may have frozen one node. The test resumes that node only after this
    // command has returned, so the command must go to another one.
    let at = match cluster.node(peer).is_frozen() {
        true => target,
        false => peer,
    };
    let to = target.to_string();
    if let Err(error) = cluster.run_command(at, &["switchover", "--to", &to]).await {
        println!("            switchover refused: {}", error.trim());
    }
}

pub(crate) fn pause_node(cluster: &Cluster, node: NodeId) {
    cluster.node(node).signal(Signal::STOP);
    cluster.node(node).try_signal_mysqld(Signal::STOP);
}

fn kill_node(cluster: &mut Cluster, node: NodeId) {
    let node = cluster.node_mut(node);
    node.signal(Signal::KILL);
    node.try_signal_mysqld(Signal::KILL);
    node.kill();
}

fn set_link_flow(
    cluster: &Cluster,
    others: &[NodeId],
    node: NodeId,
    outward: bool,
    flow: TrafficMode,
) {
    for peer in others {
        let (from, to) = if outward {
            (node, *peer)
        } else {
            (*peer, node)
        };
        cluster.links.set_traffic(from, to, flow);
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
    let dirs: &[&str] = if with_log {
        &["mysql", "raft"]
    } else {
        &["mysql"]
    };
    for dir in dirs.iter().map(|name| node.dir.join(name)) {
        assert!(
            node.owns(&dir),
            "refusing to delete {}: it does not belong to the node",
            dir.display()
        );
        remove_dir_or_contents(&dir).expect("failed to delete a directory of the node");
    }
    Ok(())
}

/// Enlarges a full disk and restarts the node, as an operator would, whether or not the node has
/// noticed the problem.
fn recover_from_full_disk(node: &mut NodeProcess, disk: &SmallDisk) {
    disk.grow(LOG_DISK_MIB);
    let log = std::fs::read_to_string(node.log()).unwrap_or_default();
    let count = log.matches(messages::LOG_DISK_FULL).count()
        + log.matches(messages::released::LOG_DISK_FULL).count();
    println!(
        "            node {} has logged a full disk {count} times so far",
        node.id
    );
    node.kill();
    node.start(false);
}

/// Deletes a directory and its contents. If it is a mount point, only the contents are deleted.
fn remove_dir_or_contents(dir: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => std::fs::remove_dir_all(entry.path())?,
            false => std::fs::remove_file(entry.path())?,
        }
    }
    // Removing a mount point fails with EBUSY.
    match std::fs::remove_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::ResourceBusy => Ok(()),
        removed => removed,
    }
}

/// Undoes a fault. Any further recovery is left to the node.
pub(crate) async fn undo_fault(
    cluster: &mut Cluster,
    log_disks: &BTreeMap<NodeId, SmallDisk>,
    fault: InjectedFault,
) -> Result<(), Violation> {
    let node = fault.node;
    match fault.kind {
        FaultKind::KillServer
        | FaultKind::KillAllServers
        | FaultKind::TermServer
        | FaultKind::Switchover
        | FaultKind::Prefer
        | FaultKind::Drain => {}
        FaultKind::FullDisk => recover_from_full_disk(cluster.node_mut(node), &log_disks[&node]),
        FaultKind::KillSidecar
        | FaultKind::KillNode
        | FaultKind::WipeData
        | FaultKind::WipeNode => start_if_down(cluster, node),
        FaultKind::KillAll | FaultKind::KillAllSidecars => {
            let ids: Vec<NodeId> = cluster.nodes.keys().copied().collect();
            ids.into_iter()
                .for_each(|node| start_if_down(cluster, node));
        }
        FaultKind::PowerLoss => cluster.power_on(node),
        FaultKind::StopSidecar => resume_sidecar(cluster, node),
        FaultKind::StopServer => resume_mysqld(cluster, fault),
        FaultKind::StopNode => {
            resume_mysqld(cluster, fault);
            resume_sidecar(cluster, node);
        }
        FaultKind::TermSidecar => {
            // An overlapping fault may have paused the process, or killed and restarted it.
            resume_sidecar(cluster, node);
            let is_running = cluster.node(node).pid() == fault.sidecar_pid;
            // A clean shutdown of its mysqld can take a minute.
            let timeout = Duration::from_secs(90);
            if is_running
                && cluster
                    .node_mut(node)
                    .wait_for_exit(timeout)
                    .await
                    .is_none()
            {
                return Err(Violation(format!(
                    "node {node} did not exit within {timeout:?} after SIGTERM"
                )));
            }
            start_if_down(cluster, node);
        }
        FaultKind::Isolate => cluster.links.isolate(node, false),
        FaultKind::CutPair => cluster.links.cut(node, fault.peer, false),
        FaultKind::HoldOutward | FaultKind::HoldInward | FaultKind::SlowLinks => {
            for peer in cluster.others(node) {
                cluster.links.set_traffic(node, peer, TrafficMode::Pass);
                cluster.links.set_traffic(peer, node, TrafficMode::Pass);
            }
        }
    }
    Ok(())
}

pub(crate) fn start_if_down(cluster: &mut Cluster, node: NodeId) {
    let node = cluster.node_mut(node);
    if node.pid().is_none() {
        node.start(false);
    }
}

pub(crate) fn resume_sidecar(cluster: &Cluster, node: NodeId) {
    if cluster.node(node).pid().is_some() {
        cluster.node(node).signal(Signal::CONT);
    }
}

/// Resumes the paused mysqld, unless the node has killed and replaced it in the meantime.
fn resume_mysqld(cluster: &Cluster, fault: InjectedFault) {
    if fault.mysqld_pid.is_some() && cluster.node(fault.node).mysqld_pid() == fault.mysqld_pid {
        cluster.node(fault.node).try_signal_mysqld(Signal::CONT);
    }
}
