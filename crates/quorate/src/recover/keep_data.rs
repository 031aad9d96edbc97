//! `quorate recover --keep-data`: chooses between servers whose data differs.

use anyhow::{Context, bail, ensure};
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::{admin, status};
use quorate_client::output::json::OutputArgs;
use quorate_wire::v1::KeepDataRequest;
use tokio::time::timeout;

use super::REQUEST_TIMEOUT;
use super::report::{DifferingServer, DisasterRecoveryReport, KeepDataReport};

pub(super) async fn run(
    at: &NodeAddressArgs,
    node: u64,
    is_confirmed: bool,
    output: OutputArgs,
) -> anyhow::Result<()> {
    let nodes = status::fetch(at).await?.nodes;
    ensure!(
        nodes.iter().any(|other| other.id == node),
        "the cluster has no node {node}"
    );
    let marked = nodes.into_iter().filter(|other| !other.differs.is_empty());
    let marked = marked.map(|other| DifferingServer {
        node: other.id,
        differs: other.differs,
    });
    let mut report = KeepDataReport {
        applied: is_confirmed,
        node,
        marked: marked.collect(),
        unreachable: Vec::new(),
    };
    if is_confirmed {
        let request = KeepDataRequest {
            node,
            by: Some(admin::requester()),
            is_from_leader: false,
        };
        let call = admin::call(at, async |client| client.keep_data(request).await);
        let reply = timeout(REQUEST_TIMEOUT, call).await;
        let reply = reply.context("the cluster did not respond: check `quorate status`")??;
        report.unreachable = reply.unreachable;
    }
    let report = DisasterRecoveryReport::KeepData(report);
    output.print(&report, DisasterRecoveryReport::format)?;
    if !is_confirmed {
        bail!("nothing was changed. Pass --yes to proceed");
    }
    Ok(())
}
