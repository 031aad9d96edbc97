//! The released types with their traits and enum variants. The check is that this file compiles.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::path::PathBuf;

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_simulation::deployment::{Deployment, DeploymentFileError, DeploymentRun};
use quorate_simulation::{
    Clock, Cluster, Honesty, MachineNet, Random, Rare, Setup, SimulatedNet, Violation, chaos,
    cluster, history, model, mutation, mysqld, replacement, report, run, scenarios,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

macro_rules! implements {
    ($type:ty: $($bound:path),+) => {
        const _: () = {
            const fn check<T>()
            where
                $(T: $bound,)+
            {
            }
            check::<$type>();
        };
    };
}

// Types that are exported under two paths.
const _: fn(cluster::Cluster) -> Cluster = |same| same;
const _: fn(cluster::Rare) -> Rare = |same| same;
const _: fn(cluster::Setup) -> Setup = |same| same;
const _: fn(cluster::Violation) -> Violation = |same| same;
const _: fn(cluster::replacement::Loss) -> replacement::Loss = |same| same;

// Types that fb3f357d renamed.
const _: fn(quorate_simulation::RareEventCounts) -> cluster::RareEventCounts = |same| same;
const _: fn(cluster::RareEventCounts) -> Rare = |same| same;
const _: fn(quorate_simulation::SyncBehavior) -> Honesty = |same| same;
const _: fn(replacement::SimulatedDiskLoss) -> replacement::Loss = |same| same;
const _: fn(history::MissingRow) -> history::Missing = |same| same;
const _: fn(model::DisabledRule) -> model::Omission = |same| same;
const _: fn(model::ModelCheckResult) -> model::Checked = |same| same;
const _: fn(model::ModelCheckerVerdict) -> model::Verdict = |same| same;
const _: fn(mysqld::ServerLatency) -> mysqld::Pace = |same| same;
const _: fn(mysqld::TransactionVisibleEvent) -> mysqld::Visible = |same| same;
const _: fn(scenarios::ScenarioResult) -> scenarios::Told = |same| same;

// Traits that are not derived.
implements!(run::Report: Default);
implements!(MachineNet: Net);
implements!(Setup: Default);
implements!(SimulatedNet: Net);
implements!(model::Bounds: Display);
implements!(model::Checked: Display);
implements!(mysqld::Pace: Default);
implements!(mysqld::Process: Debug);
implements!(mysqld::SimulatedHost: Host);
const _: fn(&run::Report) -> report::Summary = |report| report.into();

// Struct update syntax stops compiling if a private field is added.
const _: fn() -> Setup = || Setup {
    seed: 1,
    ..Setup::default()
};

implements!(chaos::Faults: Copy, Debug, Default, Eq);
implements!(chaos::Chaos: Sized);
implements!(Cluster: Sized);
implements!(replacement::DiskCopy: Clone, Debug);
implements!(replacement::Loss: Clone, Debug);
implements!(Rare: Copy, Debug, Default, Eq);
implements!(Honesty: Copy, Debug, Default, Eq);
const _: Honesty = Honesty::Honest;
const _: Honesty = Honesty::SyncsNothing;
const _: Honesty = Honesty::SyncsNoVotes;
implements!(history::Request: Copy, Debug, Eq);
const _: fn(mysqld::Change) -> history::Request = history::Request::Write;
const _: fn(u64, u64) -> history::Request = |key, rows| history::Request::Load { key, rows };
const _: fn(u64) -> history::Request = |key| history::Request::Read { key };
implements!(history::Reply: Copy, Debug, Eq);
const _: history::Reply = history::Reply::Done;
const _: fn(u64) -> history::Reply = history::Reply::Value;
const _: history::Reply = history::Reply::Refused;
const _: history::Reply = history::Reply::Unknown;
const _: history::Reply = history::Reply::GaveUp;
implements!(history::Operation: Copy, Debug);
implements!(history::Missing: Copy, Debug, Eq);
implements!(history::History: Clone, Debug, Default);
implements!(history::Counts: Copy, Debug, Default, Eq);
implements!(Violation: Clone, Debug, Eq, Error);
implements!(model::Omission: Copy, Debug, Eq);
const _: model::Omission = model::Omission::AcceptsAnyEpoch;
const _: model::Omission = model::Omission::AcceptsAnyOrder;
const _: model::Omission = model::Omission::AcceptsTwice;
const _: model::Omission = model::Omission::AckAfterAcceptance;
const _: model::Omission = model::Omission::CommitsWait;
const _: model::Omission = model::Omission::CatchUpBeforePromotion;
const _: model::Omission = model::Omission::EqualBeforePromotion;
const _: model::Omission = model::Omission::MarkerBeforeWrites;
const _: model::Omission = model::Omission::NewLeaderEndsTheEpoch;
const _: model::Omission = model::Omission::WritesEndBeforeTheEpoch;
const _: model::Omission = model::Omission::ReplicasDoNotWait;
const _: model::Omission = model::Omission::EpochEndsWithCapture;
const _: model::Omission = model::Omission::GateNeedsLease;
const _: model::Omission = model::Omission::AdoptOnlyReplicas;
const _: model::Omission = model::Omission::Cut;
const _: model::Omission = model::Omission::ChecksumsAreCompared;
const _: model::Omission = model::Omission::RepairAsksForAReadIndex;
const _: model::Omission = model::Omission::RepairWaitsForTheEpochsEnd;
const _: model::Omission = model::Omission::KillNotTerminate;
const _: model::Omission = model::Omission::ErrantIsCloned;
implements!(model::Checked: Clone, Debug);
implements!(model::Bounds: Copy, Debug);
implements!(model::Verdict: Clone, Debug, Eq);
const _: model::Verdict = model::Verdict::Holds;
const _: model::Verdict = model::Verdict::TooMany;
const _: fn(String, Vec<String>) -> model::Verdict =
    |what, schedule| model::Verdict::Unsafe { what, schedule };
const _: fn(usize, Vec<String>) -> model::Verdict =
    |states, schedule| model::Verdict::Stuck { states, schedule };
implements!(model::Faults: Copy, Debug, Default, Eq, Hash);
implements!(mutation::Mutation: Copy, Debug);
implements!(mysqld::Change: Copy, Debug, Eq);
const _: fn(u64, u64) -> mysqld::Change = |key, value| mysqld::Change::Insert { key, value };
const _: fn(u64, u64) -> mysqld::Change = |key, value| mysqld::Change::Set { key, value };
const _: fn(u64, u64) -> mysqld::Change = |key, value| mysqld::Change::Alter { key, value };
implements!(mysqld::Engine: Clone, Debug, Default);
implements!(mysqld::SimulatedHost: Clone, Debug);
implements!(mysqld::BrokenRules: Copy, Debug, Default, Eq);
implements!(mysqld::Pace: Copy, Debug);
implements!(mysqld::Visible: Copy, Debug);
implements!(mysqld::Machine: Clone, Debug);
implements!(mysqld::Process: Sized);
implements!(SimulatedNet: Copy, Debug, Default);
implements!(MachineNet: Clone, Debug);
implements!(Clock: Copy, Debug, Default, Eq);
implements!(Random: Clone, Debug);
implements!(report::Summary: Clone, Debug, Default, Serialize, DeserializeOwned);
implements!(report::Total: Clone, Debug, Default);
implements!(run::Report: Clone, Debug);
implements!(scenarios::Told: Clone, Debug);
implements!(scenarios::Scenario: Copy);
implements!(Setup: Clone, Debug);

// Types that 0.4.0 added.
implements!(Deployment: Debug);
implements!(DeploymentRun: Debug, Serialize, DeserializeOwned);
implements!(DeploymentFileError: Error);
const _: fn(PathBuf, std::io::Error) -> DeploymentFileError =
    |file, reason| DeploymentFileError::Read { file, reason };
const _: fn(PathBuf, usize, String) -> DeploymentFileError =
    |file, line, message| DeploymentFileError::Invalid {
        file,
        line,
        message,
    };
