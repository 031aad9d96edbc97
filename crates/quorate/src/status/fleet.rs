//! `quorate status FILE...`: one line for each of several clusters.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::discovery::FoundCluster;
use quorate_client::cluster::status::fetch;
use quorate_client::cluster::wait::degradation;
use quorate_client::output::table::format_table;
use quorate_wire::status_json::StatusJson;
use serde::Serialize;

/// The state of a cluster, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum ClusterState {
    Unreachable,
    Unavailable,
    Degraded,
    Warning,
    Healthy,
}

#[derive(Serialize)]
struct ClusterSummary {
    state: ClusterState,
    name: String,
    file: PathBuf,
    problem: Option<String>,
    status: Option<StatusJson>,
}

#[derive(Serialize)]
pub(super) struct FleetReport {
    clusters: Vec<ClusterSummary>,
}

/// Asks all nodes at once. A node that sees no primary may just be cut off, so its status is the last resort.
async fn fetch_best(file: &Path) -> anyhow::Result<StatusJson> {
    let found = FoundCluster::from_client_config(file)?;
    let ask = |addr| {
        let certs = found.certs.clone();
        async move { fetch(&NodeAddressArgs { addr, certs }).await }
    };
    let mut replies: FuturesUnordered<_> = found.addresses.iter().cloned().map(ask).collect();
    let mut best = None;
    while let Some(reply) = replies.next().await {
        match reply {
            Ok(status) if status.primary.is_some() && status.no_writes.is_empty() => {
                return Ok(status);
            }
            reply => best = Some(best.filter(Result::is_ok).unwrap_or(reply)),
        }
    }
    best.context("the list of addresses is empty")?
}

fn assess(status: &StatusJson) -> (ClusterState, Option<String>) {
    let warning = status.nodes.iter().find_map(|node| {
        let warning = node.warnings.first()?;
        Some(format!("node {}: {}", node.id, warning.text))
    });
    match degradation(status) {
        problem if status.cluster.is_empty() => (ClusterState::Unavailable, problem),
        _ if !status.no_writes.is_empty() => {
            (ClusterState::Unavailable, Some(status.no_writes.clone()))
        }
        Some(problem) => (ClusterState::Degraded, Some(problem)),
        None if warning.is_some() => (ClusterState::Warning, warning),
        None => (ClusterState::Healthy, None),
    }
}

async fn summarize(file: &Path) -> ClusterSummary {
    let status = fetch_best(file).await;
    let (state, problem) = match &status {
        Ok(status) => assess(status),
        Err(error) => (ClusterState::Unreachable, Some(format!("{error:#}"))),
    };
    let status = status.ok();
    let name = status.as_ref().map(|status| status.name.clone());
    let name = name.filter(|name| !name.is_empty());
    ClusterSummary {
        state,
        name: name.unwrap_or_else(|| file.display().to_string()),
        file: file.to_owned(),
        problem,
        status,
    }
}

impl FleetReport {
    pub(super) async fn fetch(files: &[PathBuf]) -> Self {
        let mut clusters = join_all(files.iter().map(|file| summarize(file))).await;
        clusters.sort_by(|a, b| (a.state, &a.name).cmp(&(b.state, &b.name)));
        Self { clusters }
    }

    pub(super) fn format(&self) -> String {
        let rows = self.clusters.iter().map(|cluster| {
            let cell = |value: fn(&StatusJson) -> Option<String>| {
                let value = cluster.status.as_ref().and_then(value);
                value.unwrap_or_else(|| "-".to_owned())
            };
            [
                cluster.name.clone(),
                format!("{:?}", cluster.state).to_lowercase(),
                cell(|status| {
                    let primary = status.nodes.iter().find(|node| node.role == "primary")?;
                    Some(format!("node {}", primary.id))
                }),
                cell(|status| {
                    let healthy = status.nodes.iter().filter(|node| node.healthy).count();
                    Some(format!("{healthy}/{}", status.nodes.len()))
                }),
                cell(|status| Some(status.survives?.to_string())),
                cluster.problem.clone().unwrap_or_default(),
            ]
            .map(|cell| cell.replace(char::is_control, " "))
        });
        format_table(
            ["CLUSTER", "STATE", "PRIMARY", "HEALTHY", "SURVIVES", ""],
            rows,
        )
    }

    /// Fails if a cluster has more than a warning.
    pub(super) fn ensure_healthy(&self) -> anyhow::Result<()> {
        let states = self.clusters.iter().map(|cluster| cluster.state);
        let count = states
            .filter(|state| *state < ClusterState::Warning)
            .count();
        ensure!(
            count == 0,
            "not healthy: {count} of {} clusters",
            self.clusters.len()
        );
        Ok(())
    }
}
