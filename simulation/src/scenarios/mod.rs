//! Scripted fault scenarios. Each reproduces a sequence of faults that broke an earlier design of
//! Quorate or another system, and checks the expected behavior.
//!
//! [`SCENARIOS`] lists the built-in ones. To write your own, define a function that takes a
//! [`Cluster`], and run it with [`run_scenario`].

mod auto_bootstrap;
mod clones;
mod crashes;
mod disks;
mod elections;
mod fault_tolerance;
mod large_servers;
mod limping;
mod liveness;
mod members;
mod partitions;
mod placement;
mod proposals;
mod servers;
mod sessions;
mod switchovers;
mod wrong_values;

use std::time::Duration;

use quorate_types::NodeId;

use crate::cluster::{Cluster, Setup, Violation};

/// The result of running a scenario: its violation, if any, its trace, and the final state of the
/// nodes.
#[derive(Clone, Debug)]
pub struct ScenarioResult {
    pub violation: Option<Violation>,
    pub trace: Vec<String>,
    /// One line per node that describes its final state.
    pub nodes: Vec<String>,
}

/// The script of a scenario, which injects faults and checks the cluster's reaction.
type ScenarioScript = fn(&mut Cluster) -> Result<(), Violation>;

/// A named fault scenario, with the cluster parameters that it needs.
#[derive(Clone, Copy)]
pub struct Scenario {
    pub name: &'static str,
    /// Description of the behavior that the scenario checks. It may start with threat codes from
    /// `docs/develop/threats.md`, or name a failure of another system.
    pub answers: &'static str,
    /// Script that runs during bootstrap, before the other nodes have joined.
    bootstrap_script: ScenarioScript,
    script: ScenarioScript,
    nodes: u64,
    timing_factor: u64,
    log_bytes: u64,
    budget_bytes: u64,
    drift_max: u32,
    distance: Duration,
    tick: Duration,
}

impl Scenario {
    const fn new(name: &'static str, answers: &'static str, script: ScenarioScript) -> Self {
        Self {
            name,
            answers,
            bootstrap_script: |_| Ok(()),
            script,
            nodes: 3,
            timing_factor: 1,
            log_bytes: 0,
            budget_bytes: 0,
            drift_max: 0,
            distance: Duration::ZERO,
            tick: Cluster::TICK,
        }
    }

    const fn with_nodes(self, nodes: u64) -> Self {
        Self { nodes, ..self }
    }

    const fn with_bootstrap(self, bootstrap_script: ScenarioScript) -> Self {
        Self {
            bootstrap_script,
            ..self
        }
    }

    /// Lengthens leases and election timeouts by a factor. See [`Setup::timing_factor`].
    const fn with_timing_factor(self, timing_factor: u64) -> Self {
        Self {
            timing_factor,
            ..self
        }
    }

    /// Sets the log size above which the log is purged. See [`Setup::log_bytes`].
    const fn with_log_bytes(self, log_bytes: u64) -> Self {
        Self { log_bytes, ..self }
    }

    /// Sets the size budget of the log, near which writes stop. See [`Setup::budget_bytes`].
    const fn with_budget_bytes(self, budget_bytes: u64) -> Self {
        Self {
            budget_bytes,
            ..self
        }
    }

    /// Sets the maximum clock drift. See [`Setup::drift_max`].
    const fn with_drift(self, drift_max: u32) -> Self {
        Self { drift_max, ..self }
    }

    /// Sets the one-way latency between nodes. See [`Setup::distance`].
    const fn with_latency(self, distance: Duration) -> Self {
        Self { distance, ..self }
    }

    /// Lets time advance in larger steps, so that hours can be simulated.
    const fn with_coarse_time(self) -> Self {
        Self {
            tick: Duration::from_millis(10),
            timing_factor: 10,
            ..self
        }
    }

    /// Runs the scenario on a new cluster, based on `setup`. Call this only once per process.
    #[must_use]
    pub fn run(&self, setup: &Setup) -> ScenarioResult {
        let setup = Setup {
            nodes: self.nodes,
            log_bytes: self.log_bytes,
            budget_bytes: self.budget_bytes,
            drift_max: self.drift_max.max(setup.drift_max),
            distance: self.distance.max(setup.distance),
            timing_factor: self.timing_factor,
            ..setup.clone()
        };
        run_with_bootstrap(
            Cluster::with_tick(&setup, self.tick),
            self.bootstrap_script,
            self.script,
        )
    }
}

/// Runs a custom scenario: starts a cluster under client load, calls `script`, heals all faults,
/// and checks that the cluster converges without losing data. Call this only once per process.
pub fn run_scenario(
    setup: &Setup,
    script: impl FnOnce(&mut Cluster) -> Result<(), Violation>,
) -> ScenarioResult {
    run_with_bootstrap(Cluster::new(setup), |_| Ok(()), script)
}

fn run_with_bootstrap(
    mut cluster: Cluster,
    bootstrap_script: ScenarioScript,
    script: impl FnOnce(&mut Cluster) -> Result<(), Violation>,
) -> ScenarioResult {
    let run_phases = || {
        bootstrap_script(&mut cluster)?;
        cluster.start()?;
        cluster.set_load(true);
        cluster.run_for(Duration::from_millis(500))?;
        script(&mut cluster)?;
        cluster.must_converge(Duration::from_secs(60))
    };
    let violation = run_phases().err();
    ScenarioResult {
        violation,
        trace: cluster.trace(),
        nodes: cluster.describe(),
    }
}

/// Returns the built-in scenario with the given name, if there is one.
#[must_use]
pub fn find(name: &str) -> Option<&'static Scenario> {
    let mut all = SCENARIOS.iter().chain(LONG_SCENARIOS);
    all.find(|scenario| scenario.name == name)
}

/// The built-in scenarios that last minutes or hours of simulated time. They run only when they are named.
pub const LONG_SCENARIOS: &[Scenario] = &[
    Scenario::new(
        "five-hour-clone",
        "a clone of five hours, whose copy recovers for half an hour, succeeds at its first attempt",
        large_servers::five_hour_clone,
    )
    .with_coarse_time(),
    Scenario::new(
        "half-hour-recovery",
        "a crash recovery of half an hour is not interrupted",
        large_servers::half_hour_recovery,
    )
    .with_coarse_time(),
    Scenario::new(
        "half-hour-shutdown",
        "a shutdown of half an hour is not interrupted",
        large_servers::half_hour_shutdown,
    )
    .with_coarse_time(),
    Scenario::new(
        "hung-shutdown",
        "a mysqld that stops working on its shutdown is killed",
        large_servers::hung_shutdown,
    )
    .with_coarse_time(),
];

/// The built-in scenarios that last seconds of simulated time.
pub const SCENARIOS: &[Scenario] = &[
    Scenario::new(
        "isolated-primary",
        "A17, A19: an isolated primary stops serving and is replaced",
        partitions::isolated_primary,
    ),
    Scenario::new(
        "heard-but-deaf-primary",
        "R4: a leader that can send but not receive does not block an election",
        partitions::primary_cannot_receive,
    ),
    Scenario::new(
        "mute-primary",
        "R4: a leader that can receive but not send is replaced",
        partitions::primary_cannot_send,
    ),
    Scenario::new(
        "partial-partition",
        "leadership stays stable when two nodes are partitioned and a third reaches both",
        partitions::partial_partition,
    ),
    Scenario::new(
        "minority-of-two",
        "a replica partitioned together with its primary executes nothing that a majority has not \
         stored",
        partitions::minority_of_two,
    )
    .with_nodes(5),
    Scenario::new(
        "half-of-four",
        "neither half of a four-node cluster commits (PhxSQL counted half as a majority)",
        partitions::half_of_four,
    )
    .with_nodes(4),
    Scenario::new(
        "clocks-that-differ",
        "A16, R21: despite clock drift, a lease expires before the followers can elect a new leader",
        partitions::clock_drift,
    )
    .with_drift(100_000),
    Scenario::new(
        "held-messages",
        "A11, A12: delayed messages from a former leader have no effect",
        partitions::delayed_messages,
    ),
    Scenario::new(
        "flapping-link",
        "R10: the cluster recovers from repeated short losses of the lease",
        partitions::flapping_link,
    ),
    Scenario::new(
        "lease-comes-back",
        "an interrupted insert that is missing after the lease is regained never appears later",
        partitions::lease_regained,
    )
    .with_timing_factor(20),
    Scenario::new(
        "long-cut-replica",
        "R22: a replica catches up after a long partition",
        partitions::long_partitioned_replica,
    ),
    Scenario::new(
        "another-city",
        "the leader keeps its lease with a round-trip time of 24 ms",
        partitions::high_latency,
    )
    .with_latency(ms(12)),
    Scenario::new(
        "another-country",
        "the leader keeps its lease with a round-trip time of 80 ms",
        partitions::high_latency,
    )
    .with_latency(ms(40)),
    Scenario::new(
        "another-continent",
        "with longer election timeouts, the leader keeps its lease with a round-trip time of 200 ms",
        partitions::high_latency,
    )
    .with_timing_factor(4)
    .with_latency(ms(100)),
    Scenario::new(
        "killed-with-waiting-commits",
        "A26, PhxSQL's truncation: unacknowledged commits of a killed primary appear on no server",
        crashes::killed_with_waiting_commits,
    ),
    Scenario::new(
        "power-lost-everywhere",
        "no acknowledged write is lost when all machines lose power",
        crashes::power_lost_everywhere,
    ),
    Scenario::new(
        "power-lost-behind-a-purge",
        "A14: purged transactions are on the disks of enough servers, not only in their memory",
        crashes::power_lost_after_purge,
    )
    .with_log_bytes(24 << 10),
    Scenario::new(
        "power-lost-while-it-syncs",
        "a primary recovers from the feed the unsynced transactions that it lost in a power loss",
        crashes::power_lost_before_sync,
    ),
    Scenario::new(
        "cold-start",
        "R1, PhxSQL 147: the cluster recovers automatically after all of its processes are killed",
        crashes::cold_start,
    ),
    Scenario::new(
        "one-never-returns",
        "a restarted majority serves without the former primary",
        crashes::restart_without_old_primary,
    ),
    Scenario::new(
        "primary-dies-again-and-again",
        "the cluster recovers when each new primary loses power as soon as it serves",
        crashes::primary_dies_repeatedly,
    ),
    Scenario::new(
        "dies-while-it-is-promoted",
        "A22, R24: a sidecar that dies during a promotion leaves no writable server behind",
        crashes::sidecar_dies_during_promotion,
    ),
    Scenario::new(
        "voter-starts-within-a-lease",
        "A15: a restarted voter does not help elect a second primary during the current lease",
        crashes::voter_restarts_within_lease,
    )
    .with_timing_factor(6),
    Scenario::new(
        "orderly-stop-of-all",
        "A2: a graceful shutdown of all nodes acknowledges no unaccepted transaction",
        crashes::graceful_stop_of_all_nodes,
    ),
    Scenario::new(
        "server-restarts-under-its-leader",
        "A1: a restarted mysqld gets a new epoch even if the Raft leader is unchanged",
        servers::server_restarts_same_leader,
    ),
    Scenario::new(
        "start-scripts-write-early",
        "A41: writes acknowledged to `root` on a newly created server are kept, and the server serves",
        servers::start_scripts_write_early,
    )
    .with_bootstrap(servers::write_during_bootstrap),
    Scenario::new(
        "only-the-server-dies",
        "leadership moves immediately when the primary's mysqld dies",
        servers::only_mysqld_dies,
    ),
    Scenario::new(
        "leader-exits",
        "a follower stands as soon as its promise to a leader that refuses connections has ended",
        elections::leader_exits,
    ),
    Scenario::new(
        "live-leader-resets-connections",
        "R21: refused connections shorten no promise to the leader",
        elections::live_leader_resets_connections,
    ),
    Scenario::new(
        "capture-is-cut-off",
        "no commit waits forever after ACKs are lost with capture's connection",
        servers::capture_disconnects,
    ),
    Scenario::new(
        "replica-is-killed",
        "a killed replica is not cloned, although it logs transactions in a different encoding \
         than the primary",
        servers::replica_is_killed,
    ),
    Scenario::new(
        "receivers-end",
        "replicas whose receiver threads have all failed resume replication and can take over",
        servers::receivers_fail,
    ),
    Scenario::new(
        "server-hangs",
        "R28: an unresponsive primary is replaced and returns as a replica",
        servers::server_hangs,
    ),
    Scenario::new(
        "lagging-replicas",
        "A22, R15, PhxSQL 125: a lagging replica is promoted only after it has caught up",
        servers::lagging_replicas,
    ),
    Scenario::new(
        "unreplayable-transactions",
        "writes resume after any failure around a transaction that no applier can replay",
        liveness::unreplayable_transactions,
    ),
    Scenario::new(
        "replicas-compute-a-wrong-value",
        "replicas that agree on a wrong value are not promoted, and are cloned from the primary",
        wrong_values::replicas_compute_a_wrong_value,
    ),
    Scenario::new(
        "irreversible-statements",
        "writes resume after any failure around a statement that cannot be rolled back",
        liveness::irreversible_statements,
    ),
    Scenario::new(
        "applier-fails-at-election",
        "a new leader becomes the primary although its applier stops once during the failover",
        liveness::applier_fails_at_election,
    ),
    Scenario::new(
        "last-server-misses-entries",
        "two crashed servers are repaired while the third node is too far behind to be elected",
        liveness::last_server_misses_entries,
    ),
    Scenario::new(
        "leader-cannot-ship-its-log",
        "a leader without a server makes way for a node that can send the log to the last server",
        liveness::leader_cannot_ship_its_log,
    ),
    Scenario::new(
        "slow-appliers",
        "a restarted primary serves long before very slow replicas have caught up",
        liveness::slow_appliers,
    ),
    Scenario::new(
        "power-loss-with-slow-appliers",
        "A14: a binlog that survived a power loss is not trusted, even if no replica has its transactions",
        liveness::power_loss_with_slow_appliers,
    ),
    Scenario::new(
        "all-servers-die",
        "R1: the cluster repairs itself after every mysqld dies at once",
        servers::all_servers_die,
    ),
    Scenario::new(
        "failures-that-are-survived",
        "every node reports how many more failures the cluster survives, as machines fail and return",
        fault_tolerance::reported_tolerance,
    ),
    Scenario::new(
        "sessions-outlive-their-primaries",
        "A37, A38, A50, A51: sessions survive failovers, no transaction commits partly, and clients learn the outcome of \
         every commit",
        sessions::survive_failovers,
    ),
    Scenario::new(
        "statement-is-retried-once",
        "a statement that loses its server twice is not sent to a third one",
        sessions::statement_is_retried_once,
    ),
    Scenario::new(
        "standalone-proxy-is-partitioned",
        "a proxy that is cut off during a failover still reports the true outcome of every commit",
        sessions::proxy_is_partitioned,
    )
    .with_bootstrap(|cluster| { cluster.add_proxy(); Ok(()) }),
    Scenario::new(
        "switchover-under-load",
        "A9, A18: a switchover under load loses no commit",
        switchovers::under_load,
    ),
    Scenario::new(
        "switchover-to-one-that-dies",
        "R3: the cluster stays available when the target of a switchover dies",
        switchovers::target_dies,
    ),
    Scenario::new(
        "switchover-while-cut",
        "A18: a switchover is safe when the old primary is partitioned during it",
        switchovers::during_partition,
    ),
    Scenario::new(
        "switchover-from-one-that-hears-nothing",
        "A18: a switchover is safe when the old primary never learns of the new leader",
        switchovers::old_primary_cannot_receive,
    ),
    Scenario::new(
        "errant-while-promoted",
        "A22: a server that gets an errant transaction during its promotion does not become primary",
        servers::errant_while_promoted,
    ),
    Scenario::new(
        "shutdown-goes-unnoticed",
        "A2: no client gets the OK that a shutdown of mysqld sends for an unaccepted commit",
        servers::shutdown_goes_unnoticed,
    ),
    Scenario::new(
        "deposed-while-promoted",
        "A18: a node that freezes during its promotion and is replaced accepts no writes",
        servers::deposed_while_promoted,
    ),
    Scenario::new(
        "newer-series",
        "R18: a server of a newer MySQL series becomes primary only if no older server can",
        servers::newer_series,
    ),
    Scenario::new(
        "wiped-replica",
        "A23: a replica whose data was wiped gets all of it back from the log",
        clones::wiped_replica,
    ),
    Scenario::new(
        "statement-behind-what-waits",
        "A40: a replica that dies while a statement is blocked still applies it, whatever GTIDs it \
         recorded later",
        servers::statement_passes_blocked_ddl,
    ),
    Scenario::new(
        "errant-replica",
        "A20, A22, PhxSQL 109: a replica with an errant transaction is cloned",
        clones::errant_replica,
    ),
    Scenario::new(
        "gtids-are-reset",
        "a replica whose GTIDs are reset is cloned, and executes nothing twice",
        clones::gtids_are_reset,
    )
    .with_log_bytes(64 << 20),
    Scenario::new(
        "errant-primary",
        "A22: a primary with an errant transaction is cloned once it is no longer primary",
        clones::errant_primary,
    ),
    Scenario::new(
        "both-replicas-errant",
        "R13: two errant replicas are cloned one after the other",
        clones::both_replicas_errant,
    ),
    Scenario::new(
        "donor-dies",
        "R13: a clone restarts when its donor dies",
        clones::donor_dies,
    ),
    Scenario::new(
        "recipient-dies",
        "R13: a clone recipient that dies does not hold its permit forever",
        clones::recipient_dies,
    ),
    Scenario::new(
        "recipient-restarts-with-its-copy",
        "R13: a clone recipient that restarts after installing the copy releases its permit",
        clones::recipient_restarts_after_copy,
    ),
    Scenario::new(
        "primary-changes-while-cloning",
        "R13: a clone permit survives a leader change, or is requested again",
        clones::primary_changes_while_cloning,
    ),
    Scenario::new(
        "away-past-the-purge",
        "A4: a node that needs purged entries gets a snapshot and a clone, and can become primary",
        clones::replica_misses_purged_entries,
    )
    .with_log_bytes(12 << 10),
    Scenario::new(
        "cloned-while-purging",
        "A4: the log keeps the transactions that a clone is missing until the clone has applied them",
        clones::cloned_while_purging,
    )
    .with_log_bytes(12 << 10),
    Scenario::new(
        "clone-outlasts-the-budget",
        "R7: a clone succeeds without stopping writes, although several times the log's budget is written",
        large_servers::clone_outlasts_the_budget,
    )
    .with_log_bytes(32 << 10)
    .with_budget_bytes(512 << 10),
    Scenario::new(
        "recovery-outlasts-the-budget",
        "R7: if the log's budget cannot cover the recovery of a copy, the clone fails and writes continue",
        large_servers::recovery_outlasts_the_budget,
    )
    .with_log_bytes(32 << 10)
    .with_budget_bytes(512 << 10),
    Scenario::new(
        "voter-goes-and-comes",
        "A28: a voter is removed and added back under load, while leaders die",
        members::voter_removed_and_readded,
    )
    .with_log_bytes(24 << 10),
    Scenario::new(
        "primary-is-removed",
        "A28: a primary that is removed from the cluster hands over and stops serving",
        members::primary_is_removed,
    ),
    Scenario::new(
        "removed-while-cut-off",
        "A28: a voter that is removed while partitioned does not disrupt the cluster",
        members::removed_while_partitioned,
    ),
    Scenario::new(
        "proposals-of-nobody",
        "A1, A7, A11: proposals from an old epoch, out of order or with an accepted GTID have no effect",
        proposals::invalid_proposals,
    ),
    Scenario::new(
        "raft-folder-is-wiped",
        "A6: a voter with a wiped Raft directory does not vote until it has rejoined",
        members::raft_dir_wiped,
    ),
    Scenario::new(
        "raft-folder-is-put-back",
        "A6, R20: a voter with a rolled-back Raft directory does not count toward a quorum",
        members::raft_dir_rolled_back,
    ),
    Scenario::new(
        "running-node-is-put-back",
        "A42: a machine rolled back to a copy taken while it ran does not count toward a quorum",
        members::running_node_rolled_back,
    ),
    Scenario::new(
        "any-machine-is-replaced",
        "A6: replacing the disks of any follower, even the bootstrap node, changes neither leader \
         nor term",
        members::any_machine_is_replaced,
    ),
    Scenario::new(
        "founder-begins-anew",
        "A6: a wiped bootstrap node that has received only the start of the log does not become leader",
        members::bootstrap_node_rejoins,
    )
    .with_bootstrap(members::bootstrap_alone),
    Scenario::new(
        "founder-is-put-back",
        "A6: disks restored from when a node was the only member do not create a second cluster",
        members::bootstrap_node_rolled_back,
    ),
    Scenario::new(
        "auto-bootstrap-after-disk-loss",
        "A6: a node that loses its disks while the others are down does not bootstrap a second cluster",
        auto_bootstrap::disk_lost_while_peers_are_down,
    )
    .with_bootstrap(auto_bootstrap::waits_for_all_peers),
    Scenario::new(
        "auto-bootstrap-is-interrupted",
        "an automatic bootstrap completes although its node loses power several times",
        |_| Ok(()),
    )
    .with_bootstrap(auto_bootstrap::loses_power_repeatedly),
    Scenario::new(
        "leader-dies-between-parts",
        "a fragmented transaction is applied completely or not at all when its leader dies",
        disks::leader_dies_between_fragments,
    ),
    Scenario::new(
        "primary-stands-still",
        "A17: a primary that was frozen for longer than its lease serves no stale data",
        disks::primary_freezes,
    ),
    Scenario::new(
        "log-near-its-budget",
        "R7: writes stop before an unpurgeable log fills up, and resume after a purge",
        disks::log_nears_budget,
    )
    .with_log_bytes(24 << 10)
    .with_budget_bytes(192 << 10),
    Scenario::new(
        "log-disk-hangs",
        "R11: a hung log disk does not block the majority, and its node resumes when the disk recovers",
        disks::log_disk_hangs,
    ),
    Scenario::new(
        "large-messages-dropped",
        "a primary whose links drop only large messages is replaced within 5 s",
        limping::large_messages_are_dropped,
    ),
    Scenario::new(
        "primary-disk-slow",
        "a primary with a much slower disk than its peers switches over within 30 s",
        limping::primary_disk_is_slow,
    ),
    Scenario::new(
        "all-disks-slow",
        "R11: when all disks are slow or hang, the status says so and leadership stays put",
        limping::all_disks_are_slow,
    ),
    Scenario::new(
        "every-leader-pauses",
        "elections back off when each new leader is starved like the last one",
        limping::every_leader_pauses,
    ),
    Scenario::new(
        "log-disk-fails",
        "a node exits after a failed sync, and restarts from its durable state",
        disks::log_disk_fails,
    ),
    Scenario::new(
        "remote-node-is-avoided",
        "a remote node with priority 0 passes every election that it wins on to the local survivor",
        placement::remote_node_is_avoided,
    ),
    Scenario::new(
        "unusable-favourites",
        "a failover waits neither for a preferred node that is dead nor for one that is behind",
        placement::unusable_favourites_delay_nothing,
    )
    .with_nodes(5),
    Scenario::new(
        "held-primary",
        "an operator's switchover holds until it is lifted, and priorities survive a restart of all nodes",
        placement::hold_and_restart_of_all_nodes,
    ),
    Scenario::new(
        "drained-node",
        "a drained node gives up the primary, and takes it only while no other server can",
        placement::drained_node_is_the_last_resort,
    ),
];

const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Waits until there is a primary, and returns it.
fn wait_for_primary(cluster: &mut Cluster) -> Result<NodeId, Violation> {
    cluster.run_until("there is a primary", seconds(20), |cluster| {
        cluster.primary().is_some()
    })?;
    Ok(cluster.primary().expect("the wait ended with a primary"))
}

/// Waits until a node other than `old` is the primary, and returns it.
fn wait_for_new_primary(
    cluster: &mut Cluster,
    old: NodeId,
    timeout: Duration,
) -> Result<NodeId, Violation> {
    cluster.run_until("another node is primary", timeout, |cluster| {
        cluster.primary().is_some_and(|current| current != old)
    })?;
    Ok(cluster.primary().expect("the wait ended with a primary"))
}
