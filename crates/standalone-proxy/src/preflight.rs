//! Checks a proxy's certificates and its connection to each node, for `quorate check`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use quorate_mysqld::{PreflightFinding, Severity};
use quorate_net::{Endpoint, Net};
use quorate_types::{NodeId, error_chain};
use quorate_wire::v1::{ProxyView, Role, proxy_view};

use crate::cluster::RemoteCluster;
use crate::config::ProxyConfig;
use crate::watchers::{WatchError, fetch_view, read_members};

const NETWORK_ADVICE: &str = "check that the node runs, its listen.proxies and tls.proxy_ca, the firewall, and this file's `ca`";

/// The last attempt to reach each node.
type NodeProbes = BTreeMap<NodeId, (Endpoint, Result<ProxyView, WatchError>)>;

/// Connects as the proxy would: to the configured nodes, the recorded ones, and the members that they report.
/// Returns the addresses of the nodes that have responded, and the problems.
pub async fn preflight(
    net: impl Net,
    config: &ProxyConfig,
) -> (BTreeMap<NodeId, Endpoint>, Vec<PreflightFinding>) {
    let tls = match config.load_tls() {
        Ok((_, tls)) => tls,
        Err(error) => {
            let advice =
                "install the files of `quorate add-proxy`, and run this check as the proxy's user";
            return (
                BTreeMap::new(),
                vec![PreflightFinding::new(
                    Severity::Blocking,
                    error_chain(&error),
                    advice,
                )],
            );
        }
    };
    let (cluster, mut probes) = (
        Arc::new(RemoteCluster::new(Arc::new(net), tls, 0)),
        NodeProbes::new(),
    );
    probe(&cluster, config.nodes.clone(), &mut probes).await;
    let failed: Vec<_> = probes
        .iter()
        .filter_map(|(id, (address, view))| {
            Some((*id, format!("{address}: {}", view.as_ref().err()?)))
        })
        .collect();
    if let (None, Some(dir)) = (best_view(&probes), &config.dir) {
        probe(&cluster, read_members(dir), &mut probes).await;
    }
    let members = best_view(&probes).into_iter().flat_map(|view| &view.nodes);
    let members = members.filter_map(|node| Some((NodeId(node.id), node.address.parse().ok()?)));
    probe(&cluster, members.collect(), &mut probes).await;
    let mut findings = find_problems(&probes);
    for (id, failure) in failed {
        if let Some((address, Ok(_))) = probes.get(&id) {
            let problem = format!("failed to reach node {id} at its configured address {failure}");
            findings.push(PreflightFinding::new(
                Severity::Warning,
                problem,
                format!("change its line in [nodes] to {address}"),
            ));
        }
    }
    let reached = probes
        .into_iter()
        .filter_map(|(id, (address, view))| view.is_ok().then_some((id, address)));
    (reached.collect(), findings)
}

async fn probe(
    cluster: &Arc<RemoteCluster>,
    mut nodes: BTreeMap<NodeId, Endpoint>,
    probes: &mut NodeProbes,
) {
    nodes.retain(|id, address| {
        let is_new = probes
            .get(id)
            .is_none_or(|(tried, view)| view.is_err() && tried != address);
        is_new && (cluster.tls.is_some() || address.is_local())
    });
    let attempts = nodes.into_iter().map(|(id, address)| async move {
        let view = fetch_view(cluster, id, &address).await;
        (id, (address, view))
    });
    probes.extend(join_all(attempts).await);
}

fn views(probes: &NodeProbes) -> impl Iterator<Item = &ProxyView> {
    probes.values().filter_map(|(_, view)| view.as_ref().ok())
}

fn best_view(probes: &NodeProbes) -> Option<&ProxyView> {
    views(probes).max_by_key(|view| (view.has_leader_contact, view.applied_index))
}

/// An unreachable node is an error if its server runs, because it can become the primary.
fn find_problems(probes: &NodeProbes) -> Vec<PreflightFinding> {
    let (best, mut findings) = (best_view(probes), Vec::new());
    let members = best.map(|view| &view.nodes[..]).unwrap_or_default();
    for (id, (address, view)) in probes {
        let Err(error) = view else { continue };
        let (severity, advice) = match members
            .iter()
            .find(|node| node.id == id.0)
            .map(proxy_view::Node::role)
        {
            Some(Role::Down) => (
                Severity::Warning,
                "the cluster reports this node as down; check again when it runs",
            ),
            Some(Role::Witness) => (Severity::Info, "the proxy works without a witness"),
            None if best.is_some() => (
                Severity::Info,
                "this node is not a member; remove it from [nodes]",
            ),
            _ => (Severity::Blocking, NETWORK_ADVICE),
        };
        findings.push(PreflightFinding::new(
            severity,
            format!("failed to reach node {id} at {address}: {error}"),
            advice,
        ));
    }
    for node in members
        .iter()
        .filter(|node| !probes.contains_key(&NodeId(node.id)))
    {
        let severity = match node.role() {
            Role::Witness => continue,
            Role::Down => Severity::Warning,
            _ => Severity::Blocking,
        };
        findings.push(PreflightFinding::new(
            severity,
            format!("node {} reports no port for proxies", node.id),
            NETWORK_ADVICE,
        ));
    }
    let clusters: BTreeSet<_> = views(probes).map(|view| view.cluster_id).collect();
    if clusters.len() > 1 {
        findings.push(PreflightFinding::new(
            Severity::Blocking,
            "the nodes belong to different clusters",
            "list only one cluster in [nodes]",
        ));
    }
    if best.is_some_and(|view| !view.has_leader_contact) {
        findings.push(PreflightFinding::new(
            Severity::Warning,
            "no responding node reaches a majority",
            "run `quorate status` on a node",
        ));
    }
    findings
}
