//! Mutation testing: each mutation disables one safety rule, and the simulation must then find a
//! violation.

use quorate_types::Rule;

use crate::cluster::Setup;
use crate::mysqld::BrokenRules;

/// The mechanism by which a mutation disables its safety rule.
#[derive(Clone, Copy, Debug)]
enum InjectedBugKind {
    /// Disables a rule in the production code.
    Rule(Rule),
    /// Makes the simulated machine mishandle a binlog truncation or a kill.
    Machine(BrokenRules),
    /// Stops the machines' clocks, so that leases never expire.
    StoppedClock,
    /// Makes the Raft log's disk report successful syncs without persisting anything.
    SyncNothing,
    /// Makes the Raft log's disk report successful syncs without persisting votes.
    SyncNoVotes,
}

/// A safety rule that can be disabled, and the runs that are expected to expose its absence.
#[derive(Clone, Copy, Debug)]
pub struct Mutation {
    pub name: &'static str,
    /// Human-readable description of the incorrect behavior that the mutation causes.
    pub leaves_out: &'static str,
    kind: InjectedBugKind,
    /// Number of seeds within which a violation must be found.
    pub seeds: u64,
    /// First seed to run.
    pub from: u64,
    /// Simulated seconds of random faults per seed.
    pub chaos_s: u64,
    /// The scenario to run, if random faults are unlikely to expose the mutation.
    pub scenario: Option<&'static str>,
}

const NO_BROKEN_RULES: BrokenRules = BrokenRules {
    skip_cut: false,
    terminate_instead_of_kill: false,
};

const fn mutation(
    name: &'static str,
    leaves_out: &'static str,
    kind: InjectedBugKind,
    from: u64,
) -> Mutation {
    Mutation {
        name,
        leaves_out,
        kind,
        seeds: 20,
        from,
        chaos_s: 30,
        scenario: None,
    }
}

/// All mutations that `sim mutations` checks.
pub const MUTATIONS: &[Mutation] = &[
    mutation(
        "ack-before-acceptance",
        "a commit is acknowledged before a majority has stored it",
        InjectedBugKind::Rule(Rule::AckAfterAcceptance),
        1,
    ),
    mutation(
        "cut-skipped",
        "repair does not discard the unaccepted transactions of a killed server",
        InjectedBugKind::Machine(BrokenRules {
            skip_cut: true,
            ..NO_BROKEN_RULES
        }),
        2,
    )
    .in_scenario("killed-with-waiting-commits"),
    mutation(
        "sigterm-instead-of-sigkill",
        "a server with waiting commits gets SIGTERM instead of SIGKILL",
        InjectedBugKind::Machine(BrokenRules {
            terminate_instead_of_kill: true,
            ..NO_BROKEN_RULES
        }),
        2,
    ),
    mutation(
        "lease-never-ends",
        "the clocks stop, so leases never expire",
        InjectedBugKind::StoppedClock,
        2,
    ),
    mutation(
        "gate-without-lease",
        "a gate keeps serving after its lease has expired",
        InjectedBugKind::Rule(Rule::GateNeedsLease),
        3,
    ),
    mutation(
        "lost-sessions-do-not-matter",
        "new sessions start while sessions that were dropped with the lease can still commit",
        InjectedBugKind::Rule(Rule::LostSessionsEndFirst),
        1,
    )
    .in_scenario("lease-comes-back"),
    mutation(
        "log-not-synced",
        "Raft log entries are acknowledged before they are durable",
        InjectedBugKind::SyncNothing,
        3,
    ),
    mutation(
        "vote-not-synced",
        "Raft votes are granted before they are durable",
        InjectedBugKind::SyncNoVotes,
        31,
    ),
    mutation(
        "writable-from-the-start",
        "a new server accepts writes before it is promoted",
        InjectedBugKind::Rule(Rule::ReadOnlyUntilPromoted),
        1,
    )
    .in_scenario("start-scripts-write-early"),
    mutation(
        "promotion-before-catch-up",
        "a server is promoted before it has executed all accepted transactions",
        InjectedBugKind::Rule(Rule::CatchUpBeforePromotion),
        9,
    ),
    mutation(
        "commits-do-not-wait",
        "commits on the primary do not wait for a semi-sync ACK",
        InjectedBugKind::Rule(Rule::CommitsWait),
        1,
    ),
    mutation(
        "epoch-ends-with-writes",
        "an epoch ends while commits are still waiting for an ACK",
        InjectedBugKind::Rule(Rule::WritesEndBeforeTheEpoch),
        1,
    )
    .in_scenario("isolated-primary"),
    mutation(
        "epoch-outlives-capture",
        "a node remains primary after capture has stopped reading its binlog",
        InjectedBugKind::Rule(Rule::EpochEndsWithCapture),
        1,
    )
    .in_scenario("capture-is-cut-off"),
    mutation(
        "any-server-is-adopted",
        "a restarted sidecar adopts a writable server",
        InjectedBugKind::Rule(Rule::AdoptOnlyReplicas),
        1,
    )
    .in_scenario("dies-while-it-is-promoted"),
    mutation(
        "replicas-wait",
        "a demoted server still waits for semi-sync ACKs",
        InjectedBugKind::Rule(Rule::ReplicasDoNotWait),
        1,
    )
    .in_scenario("switchover-while-cut"),
    mutation(
        "any-gtid-proves",
        "a GTID that the engine recorded out of order is taken as proof that all earlier \
         transactions were executed",
        InjectedBugKind::Rule(Rule::OnlyTurnsProve),
        1,
    )
    .in_scenario("statement-behind-what-waits"),
    mutation(
        "errant-ignored",
        "a server with errant transactions is not cloned",
        InjectedBugKind::Rule(Rule::ErrantIsCloned),
        1,
    )
    .in_scenario("errant-replica"),
    mutation(
        "gtids-may-shrink",
        "a server whose GTIDs were reset executes the log again",
        InjectedBugKind::Rule(Rule::GtidsOnlyGrow),
        1,
    )
    .in_scenario("gtids-are-reset"),
    mutation(
        "responses-need-no-ping",
        "the gate forwards the responses of a server that has shut down unnoticed",
        InjectedBugKind::Rule(Rule::ResponsesNeedPing),
        1,
    )
    .in_scenario("shutdown-goes-unnoticed"),
    mutation(
        "leader-never-waits",
        "a new leader transfers leadership for an applier error that a retry ends",
        InjectedBugKind::Rule(Rule::LeaderWaitsForItsReplica),
        1,
    )
    .in_scenario("applier-fails-at-election"),
    mutation(
        "successor-needs-no-log",
        "a leader whose mysqld is down transfers leadership to a node that is missing entries",
        InjectedBugKind::Rule(Rule::SuccessorNeedsTheLog),
        1,
    )
    .in_scenario("last-server-misses-entries"),
    mutation(
        "successor-is-awaited-forever",
        "a leader without a server keeps waiting for a node that receives none of its entries",
        InjectedBugKind::Rule(Rule::StalledLogEndsTheWait),
        1,
    )
    .in_scenario("leader-cannot-ship-its-log"),
    mutation(
        "any-epoch-counts",
        "a transaction from an epoch that has ended is accepted",
        InjectedBugKind::Rule(Rule::EpochOfTheCapture),
        1,
    )
    .in_scenario("proposals-of-nobody"),
    mutation(
        "any-order-counts",
        "a transaction is accepted although its predecessor is missing",
        InjectedBugKind::Rule(Rule::OrderOfTheBinlog),
        1,
    )
    .in_scenario("proposals-of-nobody"),
    mutation(
        "accepted-twice",
        "an already accepted GTID is accepted again",
        InjectedBugKind::Rule(Rule::GtidOnce),
        1,
    )
    .in_scenario("proposals-of-nobody"),
    mutation(
        "uncommitted-is-fed",
        "the feed sends replicas transactions that Raft has not committed",
        InjectedBugKind::Rule(Rule::ApplyWhatIsCommitted),
        1,
    )
    .in_scenario("minority-of-two"),
    mutation(
        "rejected-is-fed",
        "the feed sends replicas rejected transactions",
        InjectedBugKind::Rule(Rule::OnlyAcceptedIsIndexed),
        1,
    )
    .in_scenario("proposals-of-nobody"),
    mutation(
        "gate-open-at-transfer",
        "leadership is transferred while the gate is still open",
        InjectedBugKind::Rule(Rule::GateClosesBeforeTransfer),
        1,
    )
    .in_scenario("switchover-from-one-that-hears-nothing"),
    mutation(
        "snapshot-without-the-set",
        "a Raft snapshot omits the set of accepted transactions",
        InjectedBugKind::Rule(Rule::SnapshotHasTheSet),
        1,
    ),
    mutation(
        "purge-without-copies",
        "transactions are purged from the log before enough servers have executed them",
        InjectedBugKind::Rule(Rule::PurgeNeedsCopies),
        1,
    ),
    mutation(
        "purge-counts-memory",
        "a purge counts servers that have not synced the purged transactions",
        InjectedBugKind::Rule(Rule::PurgeNeedsDurableCopies),
        1,
    )
    .in_scenario("power-lost-behind-a-purge"),
    mutation(
        "parts-of-a-dead-epoch",
        "the fragments of an incomplete transaction survive the end of their epoch",
        InjectedBugKind::Rule(Rule::PartsEndWithTheEpoch),
        1,
    )
    .in_scenario("leader-dies-between-parts"),
    mutation(
        "no-sit-out",
        "a restarted node votes without waiting for one lease period",
        InjectedBugKind::Rule(Rule::SitOutTheLease),
        1,
    )
    .in_scenario("voter-starts-within-a-lease"),
    mutation(
        "new-folders-stand",
        "a node with a new Raft directory stands for election using the membership of its previous \
         directory",
        InjectedBugKind::Rule(Rule::OnlyMembersStand),
        1,
    )
    .in_scenario("founder-begins-anew"),
    mutation(
        "old-folders-count",
        "a node votes although its Raft directory was rolled back",
        InjectedBugKind::Rule(Rule::OldFoldersCountForNothing),
        1,
    )
    .in_scenario("running-node-is-put-back"),
    mutation(
        "lost-commits-count-as-rolled-back",
        "the proxy reports a commit whose response was lost as rolled back, without checking the log",
        InjectedBugKind::Rule(Rule::LostCommitsAreLookedUp),
        1,
    )
    .in_scenario("sessions-outlive-their-primaries"),
    mutation(
        "lost-transactions-continue",
        "after error 1213, the rest of a lost transaction runs on the next server",
        InjectedBugKind::Rule(Rule::LostTransactionsAreRefused),
        1,
    )
    .in_scenario("sessions-outlive-their-primaries"),
    mutation(
        "repeated-commit-succeeds",
        "a COMMIT that has failed gets OK if the client repeats it",
        InjectedBugKind::Rule(Rule::FailedCommitsStayFailed),
        1,
    )
    .in_scenario("sessions-outlive-their-primaries"),
    mutation(
        "any-statement-is-retried",
        "a later statement of a transaction is retried without the earlier ones",
        InjectedBugKind::Rule(Rule::OnlyFirstStatementsAreRetried),
        1,
    )
    .in_scenario("sessions-outlive-their-primaries"),
    mutation(
        "retries-never-end",
        "a statement is retried on one server after another",
        InjectedBugKind::Rule(Rule::StatementsAreRetriedOnce),
        1,
    )
    .in_scenario("statement-is-retried-once"),
    mutation(
        "marked-is-promoted",
        "a server that is known to differ from the primary is promoted",
        InjectedBugKind::Rule(Rule::MarkedIsNotPromoted),
        1,
    )
    .in_scenario("replicas-compute-a-wrong-value"),
];

/// Returns the mutation with the given name, if there is one.
#[must_use]
pub fn find(name: &str) -> Option<&'static Mutation> {
    MUTATIONS.iter().find(|mutation| mutation.name == name)
}

impl Mutation {
    const fn in_scenario(self, scenario: &'static str) -> Self {
        Self {
            scenario: Some(scenario),
            ..self
        }
    }

    /// Changes `setup` so that the cluster runs with this mutation's rule disabled.
    pub fn apply(&self, setup: &mut Setup) {
        match self.kind {
            InjectedBugKind::Rule(rule) => setup.left_out = Some(rule),
            InjectedBugKind::Machine(broken) => setup.broken = broken,
            InjectedBugKind::StoppedClock => setup.clocks_stand_still = true,
            InjectedBugKind::SyncNothing => setup.disk = crate::disk::SyncBehavior::SyncsNothing,
            InjectedBugKind::SyncNoVotes => setup.disk = crate::disk::SyncBehavior::SyncsNoVotes,
        }
    }
}
