//! Simulates a user's own deployment: its nodes, round-trip times and timing, under the faults that a TOML file lists.

mod file;
mod report;
mod run;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_config::TimingConfig;
use quorate_types::NodeId;
use serde::Deserialize;

pub use file::DeploymentFileError;
pub use report::DeploymentRun;

/// A valid deployment file.
#[derive(Debug)]
pub struct Deployment {
    voters: u64,
    witnesses: BTreeSet<NodeId>,
    /// The priority of each server, in the order of their ids. Empty if they are equal.
    priorities: Vec<u32>,
    round_trip: Duration,
    /// The links with another round-trip time, with the lower node first.
    links: BTreeMap<(NodeId, NodeId), Duration>,
    timing: TimingConfig,
    /// The keys and sections of the node's config file that have no effect here.
    ignored_settings: Vec<String>,
    needless_elections_max: u64,
    faults: Vec<Fault>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum FaultKind {
    Partition,
    Crash,
    Freeze,
}

/// A node of a fault. Roles refer to the moment at which the fault begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeChoice {
    Id(NodeId),
    Primary,
    /// A replica that the fault does not name otherwise.
    Replica,
}

#[derive(Debug)]
struct Fault {
    /// The line of the file at which the fault begins.
    line: usize,
    kind: FaultKind,
    nodes: Vec<NodeChoice>,
    /// The other side of a partition. Empty for all other nodes.
    from: Vec<NodeChoice>,
    is_one_way: bool,
    lasts: Duration,
    writes_resume_within: Option<Duration>,
    writes_stop: Option<bool>,
    primary_stays: Option<bool>,
    /// The nodes of which one must be the primary when the fault ends. Empty for any.
    primary_among: Vec<NodeId>,
}
