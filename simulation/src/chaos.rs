//! Random fault injection. The seed determines which faults occur, when they start, and when they
//! are healed.

use std::time::Duration;

use quorate_types::NodeId;

use crate::cluster::{Cluster, Violation};
use crate::mysqld::ServerLatency;
use crate::random::Random;
use crate::replacement::{DiskCopy, SimulatedDiskLoss};

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// The number of injected faults of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// Network faults: partitions, withheld messages, and slow or lossy links.
    pub partitions: u64,
    /// Killed sidecars and power losses.
    pub crashes: u64,
    /// Faults of a mysqld: kills, pauses, killed sessions and errant transactions.
    pub server_faults: u64,
    /// Slowdowns of the disk and the applier of a mysqld.
    pub slow: u64,
    /// Operator actions: switchovers, graceful shutdowns and member removals.
    pub orders: u64,
    /// Freezes of an entire machine.
    pub stalls: u64,
    /// Raft log disks that became slow, hung or failed a sync.
    pub log_disks: u64,
    /// Machines that lost their disks.
    pub losses: u64,
    /// Machines whose disks were rolled back to an older copy.
    pub old_copies: u64,
}

/// A scheduled action that ends an injected fault.
#[derive(Clone, Copy, Debug)]
enum FaultRecoveryAction {
    RestoreLinks,
    StartSidecar(NodeId),
    ResumeServer(NodeId),
    ResetPace(NodeId),
    ResumeMachine(NodeId),
    RestoreLogDisk(NodeId),
    ReplaceDisks(NodeId),
}

/// State for injecting disk losses and disk rollbacks, which use a separate random generator.
struct DiskFaultState {
    random: Random,
    next_fault_at: Duration,
    lost: Option<SimulatedDiskLoss>,
    copy: Option<(NodeId, DiskCopy)>,
}

/// Injects random faults into a [`Cluster`], in a sequence determined by a seed.
pub struct Chaos {
    random: Random,
    next_fault_at: Duration,
    pending_heals: Vec<(Duration, FaultRecoveryAction)>,
    /// Time from which to add the removed member back. `None` if no removal is outstanding.
    rejoin_at: Option<Duration>,
    disks: DiskFaultState,
    /// Chooses the changes of priorities and the drains. Only half of the seeds have them.
    placements: Option<Random>,
    pub faults: Faults,
}

impl Chaos {
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            random: Random::new(seed ^ 0xc4a0_5eed),
            next_fault_at: Duration::ZERO,
            pending_heals: Vec::new(),
            rejoin_at: None,
            disks: DiskFaultState {
                random: Random::new(seed ^ 0xd15c_1055),
                next_fault_at: Duration::ZERO,
                lost: None,
                copy: None,
            },
            placements: seed
                .is_multiple_of(2)
                .then(|| Random::new(seed ^ 0x91ac_e3e7)),
            faults: Faults::default(),
        }
    }

    /// Injects and heals faults for `time`. Some faults may still be active when this returns.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn run(&mut self, cluster: &mut Cluster, time: Duration) -> Result<(), Violation> {
        let until = cluster.elapsed() + time;
        self.next_fault_at = cluster.elapsed() + self.random.between(ms(200), ms(2000));
        self.disks.next_fault_at = cluster.elapsed() + self.disks.random.between(ms(500), ms(8000));
        while cluster.elapsed() < until {
            let now = cluster.elapsed();
            let due: Vec<FaultRecoveryAction> = self
                .pending_heals
                .extract_if(.., |(at, _)| *at <= now)
                .map(|(_, action)| action)
                .collect();
            for action in due {
                self.heal(cluster, action);
            }
            self.schedule_restarts(cluster, now);
            if self.rejoin_at.is_some_and(|rejoin_at| rejoin_at <= now) && cluster.restore_members()
            {
                self.rejoin_at = None;
            }
            if now >= self.next_fault_at {
                self.change_placement(cluster);
                self.inject_fault(cluster);
                self.next_fault_at = now + self.random.between(ms(300), ms(4000));
            }
            if now >= self.disks.next_fault_at {
                self.inject_disk_fault(cluster);
            }
            cluster.run_for(ms(20))?;
        }
        Ok(())
    }

    fn change_placement(&mut self, cluster: &mut Cluster) {
        let Some(random) = &mut self.placements else {
            return;
        };
        let node = *random.pick(&cluster.nodes());
        match random.below(6) {
            0 | 1 => cluster.place_member(node, Some(*random.pick(&[0, 50, 100])), None),
            kind @ 2..=4 => cluster.place_member(node, None, Some(kind == 2)),
            _ => cluster.lift_hold(),
        }
    }

    fn heal(&mut self, cluster: &mut Cluster, action: FaultRecoveryAction) {
        match action {
            FaultRecoveryAction::RestoreLinks => cluster.join_all(),
            FaultRecoveryAction::StartSidecar(node) => cluster.start_sidecar(node),
            FaultRecoveryAction::ResumeServer(node) => cluster.pause_server(node, false),
            FaultRecoveryAction::ResetPace(node) => {
                cluster.set_pace(node, ServerLatency::default())
            }
            FaultRecoveryAction::ResumeMachine(node) => cluster.freeze(node, false),
            FaultRecoveryAction::RestoreLogDisk(node) => cluster.heal_log_disk(node),
            FaultRecoveryAction::ReplaceDisks(node) => {
                self.disks.lost = Some(cluster.lose_disks(node))
            }
        }
    }

    /// Schedules a restart of every sidecar that has exited, as a service manager would.
    fn schedule_restarts(&mut self, cluster: &mut Cluster, now: Duration) {
        for node in cluster.nodes() {
            let is_scheduled = self.pending_heals.iter().any(
                |(_, action)| matches!(action, FaultRecoveryAction::StartSidecar(other) if *other == node),
            );
            if cluster.has_exited(node) && !is_scheduled {
                let delay = self.random.between(ms(50), ms(1500));
                self.pending_heals
                    .push((now + delay, FaultRecoveryAction::StartSidecar(node)));
            }
        }
    }

    /// Takes a copy of a random machine's disks, rolls a machine back to such a copy, or wipes its
    /// disks. Does nothing until the cluster can survive another disk loss.
    fn inject_disk_fault(&mut self, cluster: &mut Cluster) {
        let disks = &mut self.disks;
        let can_lose_disks = match &disks.lost {
            Some(loss) => cluster.is_replaced(loss),
            None => cluster.survives_a_loss(),
        };
        if !can_lose_disks || self.rejoin_at.is_some() {
            return;
        }
        disks.lost = None;
        let now = cluster.elapsed();
        let node = *disks.random.pick(&cluster.nodes());
        match (disks.random.below(3), disks.copy.take()) {
            (0, None) => {
                let copy = match disks.random.chance(2) {
                    true => cluster.copy_of_files(node),
                    false => cluster.copy_disks(node),
                };
                disks.copy = Some((node, copy));
            }
            (0 | 1, Some((node, copy))) => {
                self.faults.old_copies += 1;
                cluster.roll_back_until_heal(node, &copy);
                let noticed_at = now + disks.random.between(ms(500), ms(4000));
                self.pending_heals
                    .push((noticed_at, FaultRecoveryAction::ReplaceDisks(node)));
            }
            (_, copy) => {
                self.faults.losses += 1;
                disks.copy = copy;
                disks.lost = Some(cluster.lose_disks(node));
            }
        }
        disks.next_fault_at = now + disks.random.between(ms(500), ms(8000));
    }

    /// Returns whether the cluster is still recovering from a disk loss or rollback, so that it
    /// could not survive another loss.
    fn is_recovering_disks(&self, cluster: &Cluster) -> bool {
        let lost = self.disks.lost.as_ref();
        cluster.has_rolled_back_disks() || lost.is_some_and(|loss| !cluster.is_replaced(loss))
    }

    fn inject_fault(&mut self, cluster: &mut Cluster) {
        let now = cluster.elapsed();
        let nodes = cluster.nodes();
        // Prefer the primary, because its faults are the most likely to expose bugs.
        let node = match (cluster.primary(), self.random.below(2)) {
            (Some(primary), 0) => primary,
            _ => *self.random.pick(&nodes),
        };
        let others = cluster.others(node);
        let other = *self.random.pick(&others);
        let heal_at = now + self.random.between(ms(100), ms(4000));
        match self.random.below(21) {
            kind @ 0..=4 => {
                self.faults.partitions += 1;
                self.inject_link_fault(cluster, kind, node, other);
                self.pending_heals
                    .push((heal_at, FaultRecoveryAction::RestoreLinks));
            }
            5 => {
                self.faults.crashes += 1;
                cluster.kill_sidecar(node);
            }
            6 => {
                self.faults.crashes += 1;
                cluster.power_off(node);
            }
            7 => {
                self.faults.crashes += 1;
                let all = self.random.chance(4);
                let down = if all { nodes } else { vec![node, other] };
                for node in down {
                    cluster.power_off(node);
                }
            }
            8 => {
                self.faults.server_faults += 1;
                cluster.kill_server(node);
            }
            9 => {
                self.faults.server_faults += 1;
                cluster.pause_server(node, true);
                self.pending_heals
                    .push((heal_at, FaultRecoveryAction::ResumeServer(node)));
            }
            kind => self.inject_other_fault(cluster, kind, node, other, heal_at),
        }
    }

    /// Injects the fault kinds from 10 up, which `inject_fault` does not handle itself.
    fn inject_other_fault(
        &mut self,
        cluster: &mut Cluster,
        kind: u64,
        node: NodeId,
        other: NodeId,
        heal_at: Duration,
    ) {
        match kind {
            10 => {
                self.faults.slow += 1;
                let pace = ServerLatency {
                    sync_max: self.random.duration(ms(200)),
                    apply_max: self.random.duration(ms(100)),
                };
                cluster.set_pace(node, pace);
                self.pending_heals
                    .push((heal_at, FaultRecoveryAction::ResetPace(node)));
            }
            11 => {
                self.faults.server_faults += 1;
                cluster.kill_sessions(node);
            }
            // Capture proposes everything that a primary executes, so only a replica can become
            // errant.
            12 if cluster.primary().is_some_and(|primary| primary != other)
                && !self.is_recovering_disks(cluster) =>
            {
                self.faults.server_faults += 1;
                cluster.make_errant(other);
            }
            12 => {}
            13 => {
                self.faults.orders += 1;
                cluster.switch_over(other);
            }
            14 => {
                self.faults.orders += 1;
                cluster.stop_sidecar(node);
            }
            15 | 16 => {
                self.faults.stalls += 1;
                cluster.freeze(node, true);
                self.pending_heals
                    .push((heal_at, FaultRecoveryAction::ResumeMachine(node)));
            }
            kind @ 17..=19 => {
                self.faults.log_disks += 1;
                match kind {
                    17 => cluster.slow_log_disk(node, self.random.between(ms(5), ms(150))),
                    18 => cluster.hang_log_disk(node),
                    _ => cluster.fail_log_disk(node),
                }
                self.pending_heals
                    .push((heal_at, FaultRecoveryAction::RestoreLogDisk(node)));
            }
            _ if self.rejoin_at.is_none() && !self.is_recovering_disks(cluster) => {
                self.faults.orders += 1;
                let via = *self.random.pick(&cluster.nodes());
                cluster.remove_member(via, node);
                self.rejoin_at = Some(heal_at);
            }
            _ => {}
        }
    }

    fn inject_link_fault(&mut self, cluster: &mut Cluster, kind: u64, node: NodeId, other: NodeId) {
        match kind {
            0 => cluster.partition(node, other),
            1 => cluster.cut_one_way(node, other),
            2 => cluster.isolate(node),
            3 => {
                // Asymmetric partition: drop all messages to the node, or all messages from it.
                let drops_inbound = self.random.chance(2);
                for other in cluster.others(node) {
                    match drops_inbound {
                        true => cluster.cut_one_way(other, node),
                        false => cluster.cut_one_way(node, other),
                    }
                }
            }
            _ => match self.random.below(3) {
                0 => cluster.withhold_messages(node, other),
                1 => {
                    let max_latency = self.random.between(ms(5), ms(400));
                    cluster.slow_link(node, other, max_latency);
                }
                _ => {
                    let one_in = 20 + self.random.below(1000);
                    cluster.lossy_link(node, other, one_in);
                }
            },
        }
    }
}
