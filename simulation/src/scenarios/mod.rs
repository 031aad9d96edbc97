//! Named stories: each is a schedule that broke a draft of the design or another system, and what
//! must come of it. Write your own as a function of [`Cluster`], and run it with [`tell`].

mod clones;
mod crashes;
mod disks;
mod liveness;
mod members;
mod partitions;
mod proposals;
mod safety;
mod servers;
mod sessions;
mod switchovers;

use std::time::Duration;

use quorate_types::NodeId;

use crate::cluster::{Cluster, Setup, Violation};

/// What came of a story.
#[derive(Clone, Debug)]
pub struct Told {
    pub violation: Option<Violation>,
    pub trace: Vec<String>,
    /// Each node at the end.
    pub nodes: Vec<String>,
}

/// A story.
type Story = fn(&mut Cluster) -> Result<(), Violation>;

/// A named story, and the question that it answers: a row of `docs/develop/threats.md` (A1 to A44, R1
/// to R28), or another system's failure.
#[derive(Clone, Copy)]
pub struct Scenario {
    pub name: &'static str,
    pub answers: &'static str,
    /// Before the other nodes are members.
    founding: Story,
    story: Story,
    nodes: u64,
    patience: u64,
    log_bytes: u64,
    budget_bytes: u64,
    drift_max: u32,
    distance: Duration,
    keeps_sessions: bool,
}

impl Scenario {
    const fn new(name: &'static str, answers: &'static str, story: Story) -> Self {
        Self {
            name,
            answers,
            founding: |_| Ok(()),
            story,
            nodes: 3,
            patience: 1,
            log_bytes: 0,
            budget_bytes: 0,
            drift_max: 0,
            distance: Duration::ZERO,
            keeps_sessions: false,
        }
    }

    const fn of(self, nodes: u64) -> Self {
        Self { nodes, ..self }
    }

    const fn founded_by(self, founding: Story) -> Self {
        Self { founding, ..self }
    }

    /// With longer leases: see [`Setup::patience`].
    const fn patient(self, patience: u64) -> Self {
        Self { patience, ..self }
    }

    /// With a log that goes so soon: see [`Setup::log_bytes`].
    const fn keeping(self, log_bytes: u64) -> Self {
        Self { log_bytes, ..self }
    }

    /// With a log in which writes stop so soon: see [`Setup::budget_bytes`].
    const fn within(self, budget_bytes: u64) -> Self {
        Self {
            budget_bytes,
            ..self
        }
    }

    /// With clocks that differ so much: see [`Setup::drift_max`].
    const fn drifting(self, drift_max: u32) -> Self {
        Self { drift_max, ..self }
    }

    /// With nodes so far apart: see [`Setup::distance`].
    const fn apart(self, distance: Duration) -> Self {
        Self { distance, ..self }
    }

    /// With ports that keep sessions: see [`Setup::keeps_sessions`].
    const fn keeping_sessions(self) -> Self {
        Self {
            keeps_sessions: true,
            ..self
        }
    }

    /// Tells it. To be called once per process.
    #[must_use]
    pub fn run(&self, setup: &Setup) -> Told {
        let setup = Setup {
            nodes: self.nodes,
            patience: self.patience,
            log_bytes: self.log_bytes,
            budget_bytes: self.budget_bytes,
            drift_max: self.drift_max.max(setup.drift_max),
            distance: self.distance.max(setup.distance),
            keeps_sessions: self.keeps_sessions || setup.keeps_sessions,
            ..setup.clone()
        };
        tell_from(&setup, self.founding, self.story)
    }
}

/// Starts a cluster with clients at work, tells a story, heals what it broke, and checks that the
/// cluster serves and lost nothing.
pub fn tell(setup: &Setup, story: impl FnOnce(&mut Cluster) -> Result<(), Violation>) -> Told {
    tell_from(setup, |_| Ok(()), story)
}

fn tell_from(
    setup: &Setup,
    founding: Story,
    story: impl FnOnce(&mut Cluster) -> Result<(), Violation>,
) -> Told {
    let mut cluster = Cluster::new(setup);
    let all_of_it = || {
        founding(&mut cluster)?;
        cluster.start()?;
        cluster.set_load(true);
        cluster.run_for(Duration::from_millis(500))?;
        story(&mut cluster)?;
        cluster.must_converge(Duration::from_secs(60))
    };
    let violation = all_of_it().err();
    Told {
        violation,
        trace: cluster.trace(),
        nodes: cluster.describe(),
    }
}

/// The scenario of this name.
#[must_use]
pub fn find(name: &str) -> Option<&'static Scenario> {
    SCENARIOS.iter().find(|scenario| scenario.name == name)
}

/// Every one of them.
pub const SCENARIOS: &[Scenario] = &[
    Scenario::new(
        "isolated-primary",
        "A17, A19: a primary that hears nobody serves nothing, and is replaced",
        partitions::isolated_primary,
    ),
    Scenario::new(
        "heard-but-deaf-primary",
        "R4: a leader that is heard and hears nobody blocks no election",
        partitions::heard_but_deaf_primary,
    ),
    Scenario::new(
        "mute-primary",
        "R4: a leader that hears and is not heard is replaced",
        partitions::mute_primary,
    ),
    Scenario::new(
        "partial-partition",
        "a pair that is cut while a third node sees both goes on without flapping",
        partitions::partial_partition,
    ),
    Scenario::new(
        "minority-of-two",
        "a replica that is cut off with its primary executes nothing that no majority has",
        partitions::minority_of_two,
    )
    .of(5),
    Scenario::new(
        "half-of-four",
        "PhxSQL counted one half as a majority: neither half of four nodes commits anything",
        partitions::half_of_four,
    )
    .of(4),
    Scenario::new(
        "clocks-that-differ",
        "A16, R21: a lease is over before the promises that it stands on, whoever's clock is fast",
        partitions::clocks_that_differ,
    )
    .drifting(100_000),
    Scenario::new(
        "held-messages",
        "A11, A12: messages of an old leader that arrive late change nothing",
        partitions::held_messages,
    ),
    Scenario::new(
        "flapping-link",
        "R10: short losses of the lease kill no primary for good",
        partitions::flapping_link,
    ),
    Scenario::new(
        "lease-comes-back",
        "what a client lost with a lease that came back, and looked for in vain, never comes",
        partitions::lease_comes_back,
    )
    .patient(20),
    Scenario::new(
        "long-cut-replica",
        "R22: a replica that was away for long catches up",
        partitions::long_cut_replica,
    ),
    Scenario::new(
        "another-city",
        "a round trip of 24 ms costs neither the lease nor the leader",
        partitions::far_apart,
    )
    .apart(ms(12)),
    Scenario::new(
        "another-country",
        "a round trip of 80 ms costs neither the lease nor the leader",
        partitions::far_apart,
    )
    .apart(ms(40)),
    Scenario::new(
        "another-continent",
        "with longer elections a round trip of 200 ms costs neither the lease nor the leader",
        partitions::far_apart,
    )
    .patient(4)
    .apart(ms(100)),
    Scenario::new(
        "killed-with-waiting-commits",
        "PhxSQL's truncation, A26: commits that waited on a killed primary are nowhere",
        crashes::killed_with_waiting_commits,
    ),
    Scenario::new(
        "power-lost-everywhere",
        "nothing acknowledged is lost when all machines lose their power",
        crashes::power_lost_everywhere,
    ),
    Scenario::new(
        "power-lost-behind-a-purge",
        "A14: what the log has no longer is on the disks of enough servers, not in their memory",
        crashes::power_lost_behind_a_purge,
    )
    .keeping(24 << 10),
    Scenario::new(
        "power-lost-while-it-syncs",
        "what a primary had only in memory comes back to it from the feed",
        crashes::power_lost_while_it_syncs,
    ),
    Scenario::new(
        "cold-start",
        "R1, PhxSQL 147: a cluster whose every process was killed serves again by itself",
        crashes::cold_start,
    ),
    Scenario::new(
        "one-never-returns",
        "a majority that starts again needs nobody else",
        crashes::one_never_returns,
    ),
    Scenario::new(
        "primary-dies-again-and-again",
        "each new primary dies as soon as it serves",
        crashes::primary_dies_again_and_again,
    ),
    Scenario::new(
        "dies-while-it-is-promoted",
        "A22, R24: a sidecar that dies in the middle of a promotion leaves no writable server",
        crashes::dies_while_it_is_promoted,
    ),
    Scenario::new(
        "voter-starts-within-a-lease",
        "A15: a voter that forgot its promise by a restart helps no second primary",
        crashes::voter_starts_within_a_lease,
    )
    .patient(6),
    Scenario::new(
        "orderly-stop-of-all",
        "A2: a planned stop of all nodes answers nothing that is not accepted",
        crashes::orderly_stop_of_all,
    ),
    Scenario::new(
        "server-restarts-under-its-leader",
        "A1: one node's new server is another epoch, though its leader stayed",
        servers::server_restarts_under_its_leader,
    ),
    Scenario::new(
        "start-scripts-write-early",
        "A41: what `root` is told OK for on a server that was just made stays, and the server serves",
        servers::start_scripts_write_early,
    )
    .founded_by(servers::written_while_founded),
    Scenario::new(
        "only-the-server-dies",
        "leadership leaves a dead server at once",
        servers::only_the_server_dies,
    ),
    Scenario::new(
        "capture-is-cut-off",
        "ACKs that were lost with their connection leave no commit waiting for ever",
        servers::capture_is_cut_off,
    ),
    Scenario::new(
        "replica-is-killed",
        "what a replica applied it knows by its GTIDs, in whatever form it logged it: it is not cloned",
        servers::replica_is_killed,
    ),
    Scenario::new(
        "receivers-end",
        "a replica whose receiver ended follows again, also if all of them did, and can take over",
        servers::receivers_end,
    ),
    Scenario::new(
        "server-hangs",
        "R28: a primary that does not answer is replaced, and comes back as a replica",
        servers::server_hangs,
    ),
    Scenario::new(
        "lagging-replicas",
        "A22, R15, PhxSQL 125: a replica far behind is promoted when it caught up, not before",
        servers::lagging_replicas,
    ),
    Scenario::new(
        "unreplayable-transactions",
        "writes resume after any failure around a transaction that no applier can replay",
        liveness::unreplayable_transactions,
    ),
    Scenario::new(
        "irreversible-statements",
        "writes resume after any failure around a statement that cannot be rolled back",
        liveness::irreversible_statements,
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
        "R1: with every server dead at once the cluster mends itself",
        servers::all_servers_die,
    ),
    Scenario::new(
        "failures-that-are-survived",
        "every node says how many more failures the cluster survives, while machines fail and return",
        safety::failures_that_are_survived,
    ),
    Scenario::new(
        "sessions-outlive-their-primaries",
        "A37, A38: clients keep their sessions, and each of them is told what became of its commits",
        sessions::outlive_their_primaries,
    )
    .keeping_sessions(),
    Scenario::new(
        "switchover-under-load",
        "A9, A18: leadership is given away without losing a commit",
        switchovers::under_load,
    ),
    Scenario::new(
        "switchover-to-one-that-dies",
        "R3: a transfer that fails does not close the cluster",
        switchovers::to_one_that_dies,
    ),
    Scenario::new(
        "switchover-while-cut",
        "A18: leadership is given away by a node that is being cut off",
        switchovers::while_cut,
    ),
    Scenario::new(
        "switchover-from-one-that-hears-nothing",
        "A18: leadership is given away by a node that does not hear who got it",
        switchovers::from_one_that_hears_nothing,
    ),
    Scenario::new(
        "errant-while-promoted",
        "A22: a server that has more than is accepted by the time its writes should begin is no primary",
        servers::errant_while_promoted,
    ),
    Scenario::new(
        "deposed-while-promoted",
        "A18: a node that stood still amid its promotion, and was replaced, lets nobody write",
        servers::deposed_while_promoted,
    ),
    Scenario::new(
        "newer-series",
        "R18: a server of a newer series is primary only while no older one can be",
        servers::newer_series,
    ),
    Scenario::new(
        "wiped-replica",
        "A23: a replica without data gets all of it from the log",
        clones::wiped_replica,
    ),
    Scenario::new(
        "statement-behind-what-waits",
        "A40: a replica that dies while a statement waits there still gets it, whatever came behind it",
        servers::statement_behind_what_waits,
    ),
    Scenario::new(
        "errant-replica",
        "A20, A22, PhxSQL 109: a replica with a transaction of its own is cloned",
        clones::errant_replica,
    ),
    Scenario::new(
        "errant-primary",
        "A22: a primary with a transaction that nobody accepted is cloned once it is no primary",
        clones::errant_primary,
    ),
    Scenario::new(
        "both-replicas-errant",
        "R13: two that need a copy get one, one after the other",
        clones::both_replicas_errant,
    ),
    Scenario::new(
        "donor-dies",
        "R13: a copy whose donor dies begins again",
        clones::donor_dies,
    ),
    Scenario::new(
        "recipient-dies",
        "R13: a recipient that dies holds no permit for ever",
        clones::recipient_dies,
    ),
    Scenario::new(
        "recipient-restarts-with-its-copy",
        "R13: a recipient that is started anew behind its copy gives its permit back",
        clones::recipient_restarts_with_its_copy,
    ),
    Scenario::new(
        "primary-changes-while-cloning",
        "R13: a permit outlives its leader, or is asked for again",
        clones::primary_changes_while_cloning,
    ),
    Scenario::new(
        "away-past-the-purge",
        "A4: a node for which the log has nothing left gets the state and a copy, and can be primary",
        clones::away_past_the_purge,
    )
    .keeping(12 << 10),
    Scenario::new(
        "cloned-while-purging",
        "A4: what a copy lacks stays in the log until the copy has it",
        clones::cloned_while_purging,
    )
    .keeping(12 << 10),
    Scenario::new(
        "voter-goes-and-comes",
        "A28: a voter is removed and comes back under load, while leaders die",
        members::voter_goes_and_comes,
    )
    .keeping(24 << 10),
    Scenario::new(
        "primary-is-removed",
        "A28: a primary that is taken out hands over, and serves nothing afterwards",
        members::primary_is_removed,
    ),
    Scenario::new(
        "removed-while-cut-off",
        "A28: a voter that does not hear of its removal disturbs nobody",
        members::removed_while_cut_off,
    ),
    Scenario::new(
        "proposals-of-nobody",
        "A1, A7, A11: what is of another epoch, out of order or accepted already changes nothing",
        proposals::of_nobody,
    ),
    Scenario::new(
        "raft-folder-is-wiped",
        "A6: a voter whose promises are gone elects nobody, and is taken in anew",
        members::raft_folder_is_wiped,
    ),
    Scenario::new(
        "raft-folder-is-put-back",
        "A6, R20: a voter with an older Raft folder counts for no quorum",
        members::raft_folder_is_put_back,
    ),
    Scenario::new(
        "running-node-is-put-back",
        "A42: a machine goes back to an image of its own running state, and counts for no quorum",
        members::running_node_is_put_back,
    ),
    Scenario::new(
        "any-machine-is-replaced",
        "A6: whoever loses its disks, the founder too, costs the others neither leader nor term",
        members::any_machine_is_replaced,
    ),
    Scenario::new(
        "founder-begins-anew",
        "A6: a founder that has only the beginning of its new log does not lead",
        members::founder_begins_anew,
    )
    .founded_by(members::found_alone),
    Scenario::new(
        "founder-is-put-back",
        "A6: disks from when a node was alone make no second cluster",
        members::founder_is_put_back,
    ),
    Scenario::new(
        "leader-dies-between-parts",
        "a transaction of which only some parts are in the log is nowhere, or whole",
        disks::leader_dies_between_parts,
    ),
    Scenario::new(
        "primary-stands-still",
        "A17: a primary that stood still for longer than its lease serves nothing that is old",
        disks::primary_stands_still,
    ),
    Scenario::new(
        "log-near-its-budget",
        "R7: writes stop before a log is full that nobody can let go, and go on when it went",
        disks::log_near_its_budget,
    )
    .keeping(24 << 10)
    .within(192 << 10),
    Scenario::new(
        "log-disk-hangs",
        "R11: a log that cannot be synced stops no majority, and its node goes on when it can",
        disks::log_disk_hangs,
    ),
    Scenario::new(
        "log-disk-fails",
        "after a failed sync the process ends, and its next start knows what is durable",
        disks::log_disk_fails,
    ),
];

const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// The node that serves, waiting for one if need be.
fn primary(cluster: &mut Cluster) -> Result<NodeId, Violation> {
    cluster.run_until("a primary serves", seconds(20), |cluster| {
        cluster.primary().is_some()
    })?;
    Ok(cluster.primary().expect("it was just there"))
}

/// Waits until another node than `old` serves.
fn replaced(cluster: &mut Cluster, old: NodeId, longest: Duration) -> Result<NodeId, Violation> {
    cluster.run_until("another primary serves", longest, |cluster| {
        cluster.primary().is_some_and(|now| now != old)
    })?;
    Ok(cluster.primary().expect("it was just there"))
}
