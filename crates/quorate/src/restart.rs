//! `quorate restart`: restarts the nodes one at a time, with the primary after the other voters.
//!
//! Each node finishes its restart by itself, so the command keeps no state and can be interrupted at any point.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::switchover::{has_preferred_replica, switch_over};
use quorate_client::cluster::wait::unhealthy_reason;
use quorate_client::cluster::{admin, status};
use quorate_client::output::json::OutputArgs;
use quorate_client::output::time::{elapsed_ms, parse_duration_arg};
use quorate_wire::status_json::StatusJson;
use quorate_wire::v1::{RestartReply, RestartRequest};
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// How long a node may be down before the first restart. An interrupted command may have left one restarting.
const DOWN_TIME_MAX: Duration = Duration::from_secs(30);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Restart all nodes one at a time, with the primary after the other voters.
///
/// First checks the config file of every node, and restarts none if one has an error. Each node and its mysqld restart
/// only while all nodes are healthy, and the command stops at the first node that does not return. It can be interrupted
/// and run again. At the end, the primary returns to a node with a higher priority, if there is one.
#[derive(Debug, clap::Args)]
pub(crate) struct RestartArgs {
    /// Restart only the nodes whose config file or quorate binary has changed since their start.
    #[arg(long)]
    pending: bool,
    /// How long to wait for each node to be healthy again.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_duration_arg)]
    wait: Duration,
    /// Also restart a cluster of one or two nodes, whose writes stop meanwhile.
    #[arg(long)]
    allow_downtime: bool,
    #[command(flatten)]
    at: NodeAddressArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct RestartReport {
    restarted: Vec<u64>,
    primary: Option<u64>,
    duration_ms: u64,
}

impl RestartReport {
    fn format(&self) -> String {
        let primary = self
            .primary
            .map(|id| format!(" Node {id} is the primary."))
            .unwrap_or_default();
        match self.restarted.len() {
            0 => "No node needs a restart.\n".to_owned(),
            count => format!(
                "Restarted {count} {} in {} s.{primary}\n",
                if count == 1 { "node" } else { "nodes" },
                self.duration_ms / 1000
            ),
        }
    }
}

pub(crate) async fn run(args: &RestartArgs) -> anyhow::Result<()> {
    let started = Instant::now();
    let is_small = status::fetch(&args.at).await?.survives_at_best == Some(0);
    ensure!(
        !is_small || args.allow_downtime,
        "this cluster is too small to accept writes during a restart; pass --allow-downtime to proceed"
    );
    let mut status = args
        .wait_until_healthy(None)
        .await
        .context("no node was restarted")?;
    let mut remaining = args
        .check_nodes(&status)
        .await
        .context("no node was restarted")?;
    let (mut restarted, first_epoch) = (Vec::new(), status.epoch.clone());
    let reporting = Vec::from_iter(
        status
            .nodes
            .iter()
            .filter(|it| it.reporting)
            .map(|it| it.id),
    );
    while let Some((&node, &start)) = remaining
        .iter()
        .min_by_key(|(id, _)| (reporting.contains(id), Some(**id) == status.primary))
    {
        let handover = if status.primary == Some(node) {
            ", the primary"
        } else {
            ""
        };
        eprintln!("Restarting node {node}{handover}.");
        let restart = async {
            let request = RestartRequest {
                node,
                restarts_from: Some(start),
                allows_downtime: args.allow_downtime,
                ..Default::default()
            };
            let problems = args.send(request).await?.problems;
            ensure!(problems.is_empty(), "refused: {}", problems.join("; "));
            args.wait_until_healthy(Some((node, start))).await
        };
        status = restart.await.with_context(|| format!("stopped at node {node}, and left the remaining nodes running (see its log, and then run this command again)"))?;
        remaining.remove(&node);
        restarted.push(node);
    }
    if status.epoch != first_epoch && has_preferred_replica(&status) {
        eprintln!("Switching over to a preferred node.");
        match switch_over(&args.at, None).await {
            Ok(reply) => status.primary = reply.primary,
            Err(error) => {
                eprintln!("warning: the primary is not on a preferred node yet: {error:#}")
            }
        }
    }
    let report = RestartReport {
        restarted,
        primary: status.primary,
        duration_ms: elapsed_ms(started),
    };
    args.output.print(&report, RestartReport::format)
}

impl RestartArgs {
    async fn send(&self, mut request: RestartRequest) -> anyhow::Result<RestartReply> {
        request.by = Some(admin::requester());
        let (node, limit) = (
            request.node,
            if request.checks {
                self.wait
            } else {
                RESPONSE_TIMEOUT
            },
        );
        let call = admin::call(&self.at, async |client| client.restart(request).await);
        timeout(limit, call)
            .await
            .with_context(|| format!("node {node} did not respond"))?
    }

    /// Returns the start counter of each node that is to be restarted.
    async fn check_nodes(&self, status: &StatusJson) -> anyhow::Result<BTreeMap<u64, u64>> {
        let (mut selected, mut problems) = (BTreeMap::new(), String::new());
        for node in &status.nodes {
            if node.reporting && node.role == "down" {
                eprintln!("Skipping the reporting replica {}, which is down.", node.id);
                continue;
            }
            let node = node.id;
            eprintln!("Checking node {node}.");
            let reply = self
                .send(RestartRequest {
                    node,
                    checks: true,
                    ..Default::default()
                })
                .await?;
            problems.extend(
                reply
                    .problems
                    .iter()
                    .map(|problem| format!("\n  node {node}: {problem}")),
            );
            if reply.is_pending || !self.pending {
                selected.insert(node, reply.start_counter);
            }
        }
        ensure!(problems.is_empty(), "the checks found errors:{problems}");
        Ok(selected)
    }

    /// Waits until all nodes are healthy, and the `restarting` node no longer has the given start counter.
    async fn wait_until_healthy(
        &self,
        restarting: Option<(u64, u64)>,
    ) -> anyhow::Result<StatusJson> {
        let (started, mut reported) = (Instant::now(), Instant::now());
        let (mut interval, mut down) = (PROGRESS_INTERVAL, None);
        loop {
            let poll = async {
                if let Some((node, start)) = restarting {
                    let reply = self
                        .send(RestartRequest {
                            node,
                            ..Default::default()
                        })
                        .await;
                    let reply = reply
                        .ok()
                        .with_context(|| format!("node {node} has not started"))?;
                    ensure!(reply.start_counter != start, "node {node} is stopping");
                }
                let status = status::fetch(&self.at).await?;
                let node = status
                    .nodes
                    .iter()
                    .find(|node| node.role == "down" && !node.reporting);
                down = node.map(|node| node.id).filter(|_| restarting.is_none());
                match unhealthy_reason(&status) {
                    Some(reason) => bail!(reason),
                    None if status.nodes.iter().all(|node| node.role != "primary") => {
                        bail!("there is no primary")
                    }
                    None => Ok(status),
                }
            };
            let polled = poll.await;
            if let Some(node) = down.filter(|_| started.elapsed() >= DOWN_TIME_MAX) {
                bail!("node {node} is down; start it on its machine, or replace it");
            }
            match polled {
                Err(reason) if started.elapsed() >= self.wait => {
                    bail!("timed out after {:?}: {reason:#}", self.wait)
                }
                Err(reason) if reported.elapsed() >= interval => {
                    let (seconds, limit) = (started.elapsed().as_secs(), self.wait.as_secs());
                    eprintln!("  waiting for {seconds} of {limit} s: {reason:#}");
                    (reported, interval) = (Instant::now(), 2 * interval);
                }
                Err(_) => {}
                healthy => return healthy,
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
