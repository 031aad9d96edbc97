//! The proxy's connections to the nodes, and the state that it has received on them.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use quorate_net::{ClusterTls, Endpoint};
use quorate_proxy::{DrainStage, ProxyHandle, StoredPrograms, StreamConnector};
use quorate_types::{ClusterView, NodeId, Role};
use quorate_wire::v1::{ProxyReport, proxy_view};
use tokio::sync::watch;
use tonic::{Response, Status};

use crate::link::{NodeClient, NodeLink, RequestKind};
use crate::reports::NodeReports;

pub(crate) struct RemoteCluster {
    pub(crate) net: Arc<dyn StreamConnector>,
    pub(crate) tls: Option<ClusterTls>,
    pub(crate) reports: watch::Sender<NodeReports>,
    pub(crate) links: watch::Sender<BTreeMap<NodeId, Arc<NodeLink>>>,
    /// The addresses that the members have reported.
    pub(crate) members: watch::Sender<BTreeMap<NodeId, Option<Endpoint>>>,
    pub(crate) view: watch::Sender<Arc<ClusterView>>,
    pub(crate) programs: watch::Sender<Arc<StoredPrograms>>,
    pub(crate) instance: NodeId,
    /// Set once the ports serve clients.
    pub(crate) ports: OnceLock<ProxyHandle>,
}

fn set_if_changed<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|current| std::mem::replace(current, value) != *current);
}

impl RemoteCluster {
    pub(crate) fn new(net: Arc<dyn StreamConnector>, tls: Option<ClusterTls>, random: u32) -> Self {
        Self {
            instance: quorate_proxy::proxy_instance(random),
            net,
            tls,
            reports: watch::Sender::default(),
            links: watch::Sender::default(),
            members: watch::Sender::default(),
            view: watch::Sender::default(),
            programs: watch::Sender::new(Arc::new(StoredPrograms::unlisted())),
            ports: OnceLock::new(),
        }
    }

    /// Changes the reports, and publishes all that follows from them under the same lock.
    pub(crate) fn update(&self, change: impl FnOnce(&mut NodeReports)) {
        self.reports.send_modify(|reports| {
            change(reports);
            let ranked = reports.ranked();
            let listed = ranked.iter().find(|report| !report.programs.is_unlisted());
            set_if_changed(
                &self.programs,
                listed.or(ranked.first()).map_or_else(
                    || Arc::new(StoredPrograms::unlisted()),
                    |report| report.programs.clone(),
                ),
            );
            if let Some(best) = ranked.first().filter(|best| best.view.has_leader_contact) {
                let known = self.members.borrow().clone();
                let is_usable = |address: &Endpoint| {
                    address.is_advertisable() && (self.tls.is_some() || address.is_local())
                };
                let members = best.view.nodes.iter().map(|node| {
                    let id = NodeId(node.id);
                    (
                        id,
                        node.address
                            .parse()
                            .ok()
                            .filter(is_usable)
                            .or_else(|| known.get(&id)?.clone()),
                    )
                });
                set_if_changed(&self.members, members.collect());
            }
            set_if_changed(&self.view, Arc::new(reports.view()));
        });
    }

    /// Runs `work` on the link to `node`. Fails as soon as that node's stream does.
    pub(crate) async fn with_link<T, F>(
        &self,
        node: NodeId,
        work: impl FnOnce(Arc<NodeLink>) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let unreachable = || Status::unavailable("the proxy cannot reach this node");
        let link = self
            .links
            .borrow()
            .get(&node)
            .cloned()
            .ok_or_else(unreachable)?;
        let mut reports = self.reports.subscribe();
        tokio::select! {
            biased;
            _ = reports.wait_for(|reports| !reports.is_connected(node)) => Err(unreachable()),
            result = work(link) => result,
        }
    }

    pub(crate) async fn call<T, F>(
        &self,
        node: NodeId,
        kind: RequestKind,
        request: impl FnOnce(NodeClient) -> F,
    ) -> Result<T, Status>
    where
        T: Send + 'static,
        F: Future<Output = Result<Response<T>, Status>> + Send + 'static,
    {
        self.with_link(node, |link| async move { link.call(kind, request).await })
            .await
    }

    pub(crate) fn own_report(&self) -> ProxyReport {
        let ports = self.ports.get();
        ProxyReport {
            instance: self.instance.0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            sessions: ports.map_or(0, |ports| ports.drain().open_connections() as u64),
            pinned_sessions: ports
                .into_iter()
                .flat_map(ProxyHandle::pinned_sessions)
                .collect(),
        }
    }

    pub(crate) fn settings(&self) -> proxy_view::Settings {
        self.reports
            .borrow()
            .newest
            .as_ref()
            .and_then(|view| view.settings)
            .unwrap_or_default()
    }

    /// Returns the connected nodes, with the primary first if it is among them.
    pub(crate) fn connected_nodes(&self) -> Vec<NodeId> {
        self.reports
            .borrow()
            .ranked()
            .iter()
            .map(|report| NodeId(report.view.node))
            .collect()
    }

    /// Returns the reason why this proxy cannot serve writes now, if there is one.
    pub(crate) fn problem(&self) -> Option<String> {
        if self
            .ports
            .get()
            .is_some_and(|ports| ports.drain().stage() >= DrainStage::PortsClosed)
        {
            return Some("the proxy is shutting down".to_owned());
        }
        let view = self.view.borrow().clone();
        if view
            .primary
            .and_then(|id| view.nodes.get(&id))
            .is_some_and(|node| node.role == Role::Primary)
        {
            return None;
        }
        let mut text = "the proxy cannot reach the primary".to_owned();
        text.extend(
            self.reports
                .borrow()
                .problems
                .iter()
                .map(|(id, problem)| format!("; node {id}: {problem}")),
        );
        Some(text)
    }
}
