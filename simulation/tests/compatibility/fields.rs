//! The released public fields with their types. The check is that this file compiles.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_simulation::{
    Clock, Honesty, Rare, Setup, Violation, chaos, deployment, history, model, mutation, mysqld,
    report, run, scenarios,
};
use quorate_types::{Gtid, GtidSet, NodeId, Rule};

macro_rules! has_fields {
    ($struct:ty { $($field:ident: $type:ty),+ $(,)? }) => {
        $(const _: fn($struct) -> $type = |value| value.$field;)+
    };
}

has_fields!(chaos::Faults {
    partitions: u64,
    crashes: u64,
    server_faults: u64,
    slow: u64,
    orders: u64,
    stalls: u64,
    log_disks: u64,
    losses: u64,
    old_copies: u64,
});

has_fields!(chaos::Chaos {
    faults: chaos::Faults,
});

has_fields!(Rare {
    purges: u64,
    snapshots: u64,
    clones: u64,
    changes: u64,
    in_parts: u64,
    missing: u64,
});

has_fields!(history::Operation {
    client: u64,
    request: history::Request,
    begun: Duration,
    ended: Option<(Duration, history::Reply)>,
});

has_fields!(history::Missing {
    key: u64,
    at: Duration,
});

has_fields!(history::History {
    operations: Vec<history::Operation>,
    missing: Vec<history::Missing>,
    unknown_why: BTreeMap<String, u64>,
});

has_fields!(history::Counts {
    committed: u64,
    read: u64,
    refused: u64,
    unknown: u64,
});

has_fields!(model::Checked {
    states: usize,
    verdict: model::Verdict,
});

has_fields!(model::Bounds {
    nodes: u8,
    faults: model::Faults,
    states_max: usize,
});

has_fields!(model::Faults {
    writes: u8,
    crashes: u8,
    elections: u8,
    captures: u8,
    refusals: u8,
    orders: u8,
    errant: u8,
    delays: u8,
    named: u8,
});

has_fields!(mutation::Mutation {
    name: &'static str,
    leaves_out: &'static str,
    seeds: u64,
    from: u64,
    chaos_s: u64,
    scenario: Option<&'static str>,
});

has_fields!(mysqld::Engine {
    inserted: BTreeMap<u64, u64>,
    registers: BTreeMap<u64, u64>,
    executed: GtidSet,
    history: Vec<(Gtid, Vec<mysqld::Change>)>,
});

has_fields!(mysqld::BrokenRules {
    skip_cut: bool,
    terminate_instead_of_kill: bool,
});

has_fields!(mysqld::Pace {
    sync_max: Duration,
    apply_max: Duration,
});

has_fields!(mysqld::Visible {
    at: Duration,
    node: NodeId,
    gtid: Gtid,
});

has_fields!(mysqld::Machine { node: NodeId });

has_fields!(Clock {
    drift: i32,
    stands_still: bool,
});

has_fields!(report::Summary {
    seed: u64,
    simulated_ms: u64,
    committed: u64,
    read: u64,
    refused: u64,
    unknown: u64,
    partitions: u64,
    crashes: u64,
    server_faults: u64,
    slow: u64,
    orders: u64,
    stalls: u64,
    log_disks: u64,
    losses: u64,
    old_copies: u64,
    purges: u64,
    snapshots: u64,
    clones: u64,
    changes: u64,
    in_parts: u64,
    missing: u64,
    unknown_why: BTreeMap<String, u64>,
    pauses_ms: Vec<u64>,
    trace_hash: u64,
    trace_lines: u64,
    violation: Option<String>,
    nodes: Vec<String>,
});

has_fields!(run::Report {
    seed: u64,
    simulated: Duration,
    counts: history::Counts,
    faults: chaos::Faults,
    rare: Rare,
    pauses: Vec<Duration>,
    unknown_why: BTreeMap<String, u64>,
    violation: Option<Violation>,
    nodes: Vec<String>,
    trace: Vec<String>,
});

has_fields!(scenarios::Told {
    violation: Option<Violation>,
    trace: Vec<String>,
    nodes: Vec<String>,
});

has_fields!(scenarios::Scenario {
    name: &'static str,
    answers: &'static str,
});

has_fields!(Setup {
    seed: u64,
    nodes: u64,
    clients: u64,
    broken: mysqld::BrokenRules,
    drift_max: u32,
    clocks_stand_still: bool,
    left_out: Option<Rule>,
    disk: Honesty,
    patience: u64,
    log_bytes: u64,
    budget_bytes: u64,
    entry_bytes_max: usize,
    distance: Duration,
    keeps_sessions: bool,
});

has_fields!(deployment::DeploymentRun { seed: u64 });
