//! The released functions, methods and constants with their signatures. The check is that this file compiles.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use quorate_node::Probe;
use quorate_simulation::deployment::{Deployment, DeploymentFileError, DeploymentRun};
use quorate_simulation::{
    Cluster, Random, Rare, Setup, Violation, chaos, history, model, mutation, mysqld, replacement,
    report, run, scenarios,
};
use quorate_storage::MemoryDisk;
use quorate_types::{Incarnation, NodeId, Standing};

type Predicate = fn(&Cluster) -> bool;
type Script = fn(&mut Cluster) -> Result<(), Violation>;

// Generic functions, and methods that return a type without a public name.
const _: fn(&mut Cluster, &str, Duration, Predicate) -> Result<(), Violation> = Cluster::run_until;
const _: fn(&Setup, Script) -> scenarios::Told = scenarios::tell;
const _: for<'a> fn(&mut Random, &'a [u8]) -> &'a u8 = |random, items| random.pick(items);
const _: fn(&report::Total) -> Vec<&report::Summary> = |total| total.failed().collect();
const _: fn(&Cluster) -> &[Duration] = |cluster| cluster.oracle().pauses();

const _: fn(u64) -> chaos::Chaos = chaos::Chaos::new;
const _: fn(&mut chaos::Chaos, &mut Cluster, Duration) -> Result<(), Violation> = chaos::Chaos::run;
const _: fn(&Setup) -> Cluster = Cluster::new;
const _: fn(&mut Cluster, Duration) -> Result<(), Violation> = Cluster::run_for;
const _: fn(&mut Cluster) -> Result<(), Violation> = Cluster::start;
const _: fn(&mut Cluster, bool) = Cluster::set_load;
const _: fn(&mut Cluster) = Cluster::heal;
const _: fn(&mut Cluster, Duration) -> Result<(), Violation> = Cluster::must_converge;
const _: fn(&mut Cluster, NodeId, NodeId) = Cluster::cut;
const _: fn(&mut Cluster, NodeId, NodeId) = Cluster::cut_one_way;
const _: fn(&mut Cluster, NodeId) = Cluster::isolate;
const _: fn(&mut Cluster, NodeId, NodeId) = Cluster::hold;
const _: fn(&mut Cluster, NodeId, NodeId, Duration) = Cluster::slow_link;
const _: fn(&mut Cluster, NodeId, NodeId, u64) = Cluster::lossy_link;
const _: fn(&mut Cluster, NodeId, NodeId) = Cluster::join;
const _: fn(&mut Cluster) = Cluster::join_all;
const _: fn(&mut Cluster, NodeId) = Cluster::power_off;
const _: fn(&Cluster) -> u64 = Cluster::taken;
const _: fn(&mut Cluster, NodeId, bool) = Cluster::stand_still;
const _: fn(&mut Cluster, NodeId, mysqld::Pace) = Cluster::set_pace;
const _: fn(&mut Cluster, NodeId, Duration) = Cluster::slow_log_disk;
const _: fn(&mut Cluster, NodeId) = Cluster::hang_log_disk;
const _: fn(&mut Cluster, NodeId) = Cluster::fail_log_disk;
const _: fn(&mut Cluster, NodeId) = Cluster::mend_log_disk;
const _: fn(&mut Cluster, NodeId) = Cluster::switch_over;
const _: fn(&mut Cluster, NodeId, NodeId) = Cluster::remove_member;
const _: fn(&mut Cluster, NodeId, NodeId) = Cluster::add_member;
const _: fn(&mut Cluster, NodeId, NodeId) = Cluster::promote_member;
const _: fn(&mut Cluster) -> bool = Cluster::put_members_back;
const _: fn(&mut Cluster, NodeId) = Cluster::kill_sidecar;
const _: fn(&mut Cluster, NodeId) = Cluster::stop_sidecar;
const _: fn(&mut Cluster, NodeId) = Cluster::start_sidecar;
const _: fn(&Cluster, NodeId) -> bool = Cluster::is_ended;
const _: fn(&mut Cluster, NodeId) = Cluster::kill_server;
const _: fn(&mut Cluster, NodeId, bool) = Cluster::pause_server;
const _: fn(&mut Cluster, NodeId) = Cluster::kill_sessions;
const _: fn(&mut Cluster, NodeId, &'static str) = Cluster::set_version;
const _: fn(&mut Cluster, NodeId, bool) = Cluster::hold_applier;
const _: fn(&mut Cluster, NodeId) = Cluster::optimize_table;
const _: fn(&mut Cluster, NodeId) = Cluster::alter_table;
const _: fn(&mut Cluster, NodeId) = Cluster::make_errant;
const _: fn(&mut Cluster, NodeId) -> replacement::Loss = Cluster::lose_disks;
const _: fn(&mut Cluster, NodeId) -> replacement::DiskCopy = Cluster::copy_disks;
const _: fn(&Cluster, NodeId) -> replacement::DiskCopy = Cluster::image;
const _: fn(&Cluster, NodeId) -> replacement::DiskCopy = Cluster::copy_of_files;
const _: fn(&mut Cluster, NodeId, &replacement::DiskCopy) = Cluster::go_back_to;
const _: fn(&mut Cluster, NodeId, &replacement::DiskCopy) = Cluster::put_disks_back;
const _: fn(&mut Cluster, NodeId) = Cluster::wipe_log;
const _: fn(&Cluster, NodeId) -> MemoryDisk = Cluster::log_image;
const _: fn(&mut Cluster, NodeId, &MemoryDisk) = Cluster::put_log_back;
const _: fn(&mut Cluster, NodeId) = Cluster::wipe_data;
const _: fn(&Cluster) -> bool = Cluster::survives_a_loss;
const _: fn(&Cluster, &replacement::Loss) -> bool = Cluster::is_replaced;
const _: fn(&Cluster) -> Duration = Cluster::elapsed;
const _: fn(&Cluster) -> Vec<NodeId> = Cluster::nodes;
const _: fn(&Cluster, NodeId) -> Vec<NodeId> = Cluster::others;
const _: fn(&Cluster) -> Option<NodeId> = Cluster::primary;
const _: fn(&Cluster, NodeId) -> Option<Probe> = Cluster::probe;
const _: fn(&Cluster, NodeId) -> Option<mysqld::Engine> = Cluster::data;
const _: fn(&Cluster, NodeId) -> bool = Cluster::is_errant;
const _: fn(&Cluster, NodeId) -> Option<Standing> = Cluster::standing;
const _: fn(&Cluster, NodeId) -> Option<Incarnation> = Cluster::incarnation;
const _: fn(&Cluster) -> bool = Cluster::all_vote;
const _: fn(&Cluster) -> history::Counts = Cluster::counts;
const _: fn(&Cluster) -> BTreeMap<String, u64> = Cluster::unknown_why;
const _: fn(&Cluster, NodeId) -> u64 = Cluster::snapshots;
const _: fn(&Cluster, NodeId) -> u64 = Cluster::clones;
const _: fn(&Cluster) -> Rare = Cluster::rare;
const _: fn(&Cluster) -> Vec<String> = Cluster::trace;
const _: fn(&Cluster) -> Vec<String> = Cluster::describe;
const _: fn(&mut Cluster, NodeId, Duration) -> Result<u64, Violation> = Cluster::write;
const _: fn(&mut Cluster, NodeId, u64) = Cluster::load;
const _: fn(&mut Cluster, NodeId) = Cluster::write_at_the_socket;
const _: fn(&history::History) -> BTreeMap<u64, u64> = history::History::acknowledged_rows;
const _: fn(&history::History) -> history::Counts = history::History::counts;
const _: fn(&model::Checked) -> bool = model::Checked::is_broken;
const _: fn(&model::Bounds, Option<model::Omission>) -> model::Checked = model::check;
const _: &[model::Bounds] = model::SMALL;
const _: &[model::Bounds] = model::LARGE;
const _: &[(model::Omission, model::Bounds)] = model::LEFT_OUT;
const _: (model::Omission, model::Bounds) = model::NOT_MISSED;
const _: &[mutation::Mutation] = mutation::MUTATIONS;
const _: fn(&str) -> Option<&'static mutation::Mutation> = mutation::find;
const _: fn(&mutation::Mutation, &mut Setup) = mutation::Mutation::apply;
const _: fn(&mysqld::Machine) -> Option<mysqld::Engine> = mysqld::Machine::engine;
const _: fn(&mysqld::Machine) -> u64 = mysqld::Machine::clones;
const _: fn(u64) -> Random = Random::new;
const _: fn(&mut Random) -> Random = Random::fork;
const _: fn(&mut Random) -> u64 = Random::next_u64;
const _: fn(&mut Random, u64) -> u64 = Random::below;
const _: fn(&mut Random, u64) -> bool = Random::chance;
const _: fn(&mut Random, Duration) -> Duration = Random::duration;
const _: fn(&mut Random, Duration, Duration) -> Duration = Random::between;
const _: fn(&mut report::Total, report::Summary) = report::Total::add;
const _: fn(&report::Total) -> [(&'static str, u64, usize); 6] = report::Total::rare;
const _: fn(&report::Total) -> BTreeMap<&str, u64> = report::Total::unknown_why;
const _: fn(&report::Total) -> String = report::Total::to_text;
const _: fn(&report::Summary, &str, &str) -> String = report::failure;
const _: fn(&run::Report) -> String = report::html;
const _: fn(&Setup, Duration) -> run::Report = run::run;
const _: fn(&scenarios::Scenario, &Setup) -> scenarios::Told = scenarios::Scenario::run;
const _: fn(&str) -> Option<&'static scenarios::Scenario> = scenarios::find;
const _: &[scenarios::Scenario] = scenarios::SCENARIOS;
const _: fn(&Setup) -> Setup = Setup::varied;

// The names that fb3f357d added.
const _: fn(&mut Cluster, NodeId, NodeId) = Cluster::partition;
const _: fn(&mut Cluster, NodeId, NodeId) = Cluster::withhold_messages;
const _: fn(&mut Cluster, NodeId, NodeId) = Cluster::heal_link;
const _: fn(&mut Cluster, NodeId, bool) = Cluster::freeze;
const _: fn(&mut Cluster, NodeId) = Cluster::heal_log_disk;
const _: fn(&mut Cluster, NodeId) = Cluster::run_unreplayable_statement;
const _: fn(&mut Cluster, NodeId) = Cluster::run_irreversible_statement;
const _: fn(&Cluster, NodeId) -> bool = Cluster::has_exited;
const _: fn(&Cluster) -> u64 = Cluster::lost_binlog_transactions;
const _: fn(&mut Cluster) -> bool = Cluster::restore_members;
const _: fn(&Cluster) -> BTreeMap<String, u64> = Cluster::unknown_reasons;
const _: fn(&mut Cluster, NodeId, &replacement::DiskCopy) = Cluster::roll_back_disks;
const _: fn(&mut Cluster, NodeId, &replacement::DiskCopy) = Cluster::roll_back_until_heal;
const _: fn(&mut Cluster, NodeId, &MemoryDisk) = Cluster::restore_log;
const _: fn(&Setup) -> u64 = Setup::timing_factor;
const _: fn(Setup, u64) -> Setup = Setup::with_timing_factor;
const _: fn(&Setup, Script) -> scenarios::ScenarioResult = scenarios::run_scenario;
const _: &[(model::DisabledRule, model::Bounds)] = model::DISABLED_RULE_CASES;
const _: (model::DisabledRule, model::Bounds) = model::REDUNDANT_RULE;
const _: fn(Violation) -> String = |violation| violation.0;

// The names that 0.3.0 added.
const _: fn(&mut Cluster, NodeId, NodeId, usize) = Cluster::drop_large_messages;
const _: fn(&mut Cluster, NodeId, mysqld::LargeServerTimes) = Cluster::set_large_server_times;
const _: mysqld::LargeServerTimes = mysqld::LargeServerTimes {
    clone: Duration::ZERO,
    recovery: Duration::ZERO,
    shutdown: Duration::ZERO,
};
const _: &[scenarios::Scenario] = scenarios::LONG_SCENARIOS;

// The names that 0.4.0 added.
const _: fn(&Path) -> Result<Deployment, DeploymentFileError> = Deployment::load;
const _: fn(&Deployment, u64) -> (DeploymentRun, Vec<String>) = Deployment::run;
const _: fn(&Deployment, &DeploymentRun) -> Vec<String> = Deployment::failures;
const _: fn(&Deployment) -> String = Deployment::describe;
const _: fn(&Deployment, &[DeploymentRun]) -> String = Deployment::format_table;
