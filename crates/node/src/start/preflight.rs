//! The preflight checks of `quorate check`, which find problems in a node's configuration, data
//! directory, mysqld and peers.

mod data_options;

use std::io::ErrorKind;
use std::time::Duration;

use quorate_config::{Config, Secrets};
use quorate_mysqld::{
    Host, INITIAL_SOURCE_FILE, PreflightFinding, ServerFacts, Severity, compare_facts,
};
use quorate_net::{ClusterTls, Endpoint, Net, port_certificate_problems};
use quorate_types::{ClusterId, Member, NodeId, Standing, error_chain};
use quorate_wire::NodeStatusReport;
use quorate_wire::v1::{CheckRequest, MembersRequest};
use tokio::time::timeout;

use crate::api::server_check::from_reply;
use crate::core::peers::clients::{admin_client, fetch_report};
use crate::core::server::connector::ServerConnector;
use crate::core::start::error::StartError;
use crate::start::listeners::{
    certificate_problems, check_listener_security, client_port_settings,
};

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for checking a mysqld, which inspects all of its tables.
const CHECK_TIMEOUT: Duration = Duration::from_secs(310);

/// The reason why a running node did not return the result of checking its mysqld.
#[derive(Debug, thiserror::Error)]
enum PreflightRequestError {
    #[error("request timed out")]
    Timeout,
    #[error("{message}")]
    Rpc { message: String },
}

/// Runs all checks that are currently possible, without changing anything. Returns the findings,
/// most severe first.
///
/// `host` gives access to the local data directory and mysqld, and is `None` if no mysqld binary
/// was found. `local_facts` holds the properties of the local mysqld that are known without querying it.
pub async fn preflight<N: Net, H: Host>(
    net: &N,
    config: &Config,
    secrets: Option<&Secrets>,
    host: Option<&H>,
    local_facts: ServerFacts,
) -> Vec<PreflightFinding> {
    let mut check = PreflightCheck {
        net,
        config,
        tls: None,
        facts: local_facts,
        cluster: None,
        findings: Vec::new(),
    };
    let problems = certificate_problems(config);
    match check_listener_security(config) {
        Ok(tls) => check.tls = tls,
        // Reported in more detail below.
        Err(StartError::Tls(_)) if !problems.is_empty() => {}
        Err(error) => check.add_finding(
            Severity::Blocking,
            error_chain(&error),
            "fix [tls] or [listen] in the config file",
        ),
    }
    for problem in problems {
        let advice = "fix [tls], or other nodes will reject this node (`quorate certs` generates \
             certificates)";
        check.add_finding(Severity::Blocking, problem, advice);
    }
    if let Err(error) = client_port_settings(config) {
        let advice = "fix [applications] in the config file";
        check.add_finding(Severity::Blocking, error_chain(&error), advice);
    }
    if let Some(certificate) = &config.applications.cert {
        let advice = "applications that verify the certificate will fail to connect: create a new \
             one with `quorate certs --add applications=HOST,HOST`";
        for problem in port_certificate_problems(certificate) {
            check.add_finding(Severity::Warning, problem, advice);
        }
    }
    let is_running = check.check_running_node(&config.listen.grpc).await;
    if !is_running {
        check.check_listeners().await;
        check.check_runs_elsewhere().await;
        if let Some(host) = host {
            check.check_data_dir(host).await;
        }
        if let Some(secrets) = secrets {
            check.check_local_mysqld(secrets).await;
        }
    }
    let mut facts = check.check_peers().await;
    if !config.witness {
        facts.append(&mut check.facts);
        let knows_zone = check.knows_time_zone(secrets).await;
        check
            .findings
            .extend(data_options::check(config, &facts, knows_zone));
    }
    check.findings.sort();
    check.findings
}

/// The state of one preflight run: what is known so far, and the findings.
struct PreflightCheck<'a, N> {
    net: &'a N,
    config: &'a Config,
    tls: Option<ClusterTls>,
    /// The properties of the local mysqld, to be compared with those of the peers.
    facts: ServerFacts,
    /// The first cluster id that was seen, and the node that it came from.
    cluster: Option<(NodeId, ClusterId)>,
    findings: Vec<PreflightFinding>,
}

impl<N: Net> PreflightCheck<'_, N> {
    fn add_finding(
        &mut self,
        severity: Severity,
        description: impl Into<String>,
        advice: impl Into<String>,
    ) {
        self.findings
            .push(PreflightFinding::new(severity, description, advice));
    }

    /// If this node is running, has it check its mysqld and records the results. Returns whether it
    /// is running.
    async fn check_running_node(&mut self, grpc: &Endpoint) -> bool {
        let node = self.config.node;
        let Some(report) = self.fetch_report(node, grpc).await else {
            return false;
        };
        if report.node != node {
            // Another node uses this address, which the listener check will report.
            return false;
        }
        self.check_cluster_id(&report);
        match self.request_check(node, grpc).await {
            Ok((facts, findings)) => {
                self.facts.extend(facts);
                self.findings.extend(findings);
            }
            Err(error) => self.add_finding(
                Severity::Info,
                format!("the node is running, but its mysqld could not be checked ({error})"),
                "check the node with `quorate status`",
            ),
        }
        true
    }

    async fn check_listeners(&mut self) {
        let mysqld = Endpoint::Tcp(format!("127.0.0.1:{}", self.config.mysqld.port));
        for (name, endpoint) in self.config.listen.addresses() {
            if let Err(error) = self.net.listen(endpoint).await {
                let advice = match error.kind() {
                    ErrorKind::AddrInUse => "choose another port, or stop the process that uses it",
                    ErrorKind::PermissionDenied => "choose a port of 1024 or higher",
                    _ => "use an address of this machine, or a host name that resolves to one",
                };
                let description = format!("failed to bind listen.{name} ({error})");
                self.add_finding(Severity::Blocking, description, advice);
            }
        }
        if let Err(error) = self.net.listen(&mysqld).await {
            let advice = "if this node's own mysqld is still running on it, the node will take it \
                 over at startup; otherwise choose another port";
            let description = format!("failed to bind mysqld.port {mysqld} ({error})");
            self.add_finding(Severity::Warning, description, advice);
        }
    }

    async fn check_data_dir<H: Host>(&mut self, host: &H) {
        if !host.datadir_exists() {
            let description = "the data directory does not exist yet";
            self.add_finding(
                Severity::Info,
                description,
                "no action needed: the node creates it at startup",
            );
            return;
        }
        let dir = host.datadir().display().to_string();
        match host.read_marker() {
            Ok(Some(marker)) if marker.node != self.config.node => self.add_finding(
                Severity::Blocking,
                format!("data directory {dir} belongs to node {}", marker.node),
                "fix `dir` or `node`, or move the directory away so that the node clones another server",
            ),
            Ok(Some(marker)) => {
                self.cluster
                    .get_or_insert((self.config.node, marker.cluster));
            }
            Ok(None) if host.datadir().join(INITIAL_SOURCE_FILE).exists() => self.add_finding(
                Severity::Info,
                format!("data directory {dir} is the initial copy of an external source"),
                "bootstrap the cluster from it, and the cluster will follow that source",
            ),
            Ok(None) => self.add_finding(
                Severity::Warning,
                format!("data directory {dir} has no marker file, so its data does not belong \
                     to a Quorate node"),
                "bootstrap a cluster from it with `quorate node --bootstrap`, or move the \
                 directory away",
            ),
            Err(error) => self.add_finding(
                Severity::Blocking,
                format!(
                    "failed to inspect data directory {dir} ({})",
                    error_chain(&error)
                ),
                "check that the current user owns its files",
            ),
        }
        let is_ours = host.adopt().await.is_ok_and(|process| process.is_some());
        if !is_ours && host.is_datadir_free().is_ok_and(|free| !free) {
            self.add_finding(
                Severity::Blocking,
                format!("another process is using data directory {dir}"),
                "stop that process, and make sure that no service manager restarts it",
            );
        }
    }

    /// Checks the local mysqld directly, in case it is running while its node is not.
    async fn check_local_mysqld(&mut self, secrets: &Secrets) {
        let logins = ServerConnector::new(self.config, secrets);
        let enforces_hosts = self.config.applications.enforces_hosts();
        let check = async {
            let mut session = logins.control_session(self.net).await.ok()?;
            let facts = session.server_facts().await.ok()?;
            Some((facts, session.preflight(enforces_hosts).await.ok()?))
        };
        match timeout(CHECK_TIMEOUT, check).await {
            Ok(Some((facts, findings))) => {
                self.facts.extend(facts);
                self.findings.extend(findings);
            }
            Err(_) => self.add_finding(
                Severity::Warning,
                format!(
                    "failed to check mysqld within {} s",
                    CHECK_TIMEOUT.as_secs()
                ),
                "see its process list and its error log for what blocks the check",
            ),
            Ok(None) => self.add_finding(
                Severity::Info,
                "mysqld is not running",
                "no action needed: it is checked when it starts; run this check again then",
            ),
        }
    }

    /// Returns whether the local mysqld knows the named time zone in the config file, if both exist.
    async fn knows_time_zone(&self, secrets: Option<&Secrets>) -> Option<bool> {
        let (zone, logins) = (
            data_options::named_time_zone(self.config)?,
            ServerConnector::new(self.config, secrets?),
        );
        let query = async {
            logins
                .control_session(self.net)
                .await
                .ok()?
                .knows_time_zone(&zone)
                .await
                .ok()
        };
        timeout(STATUS_TIMEOUT, query).await.ok()?
    }

    async fn check_runs_elsewhere(&mut self) {
        let (node, address) = (self.config.node, &self.config.advertised.grpc);
        if *address != self.config.listen.grpc
            && self
                .fetch_report(node, address)
                .await
                .is_some_and(|report| report.node == node)
        {
            let advice = "these are the files of another machine; create those of a new node with `quorate init --add`";
            self.add_finding(
                Severity::Blocking,
                format!("node {node} is already running at {address}"),
                advice,
            );
        }
    }

    /// Returns the nodes that were removed, according to the first member that responds.
    async fn removed_nodes(&self) -> Vec<NodeId> {
        let peers = self
            .config
            .peers
            .iter()
            .map(|(node, peer)| (*node, peer.dial_grpc()));
        for (node, endpoint) in [(self.config.node, &self.config.listen.grpc)]
            .into_iter()
            .chain(peers)
        {
            let mut client = admin_client(self.net, self.tls.as_ref(), node, endpoint);
            if let Ok(Ok(reply)) = timeout(STATUS_TIMEOUT, client.members(MembersRequest {})).await
            {
                let members = reply
                    .into_inner()
                    .members
                    .into_iter()
                    .flat_map(<(NodeId, Member)>::try_from);
                return members
                    .filter(|(_, member)| member.standing == Standing::Removed)
                    .map(|(node, _)| node)
                    .collect();
            }
        }
        Vec::new()
    }

    /// Returns the facts of the peers' servers.
    async fn check_peers(&mut self) -> ServerFacts {
        let (removed, mut facts) = (self.removed_nodes().await, ServerFacts::new());
        for (node, peer) in self
            .config
            .peers
            .iter()
            .filter(|(node, _)| !removed.contains(node))
        {
            let (node, endpoint) = (*node, peer.dial_grpc());
            let key = format!("peers.{node}.grpc");
            let Some(report) = self.fetch_report(node, endpoint).await else {
                self.add_finding(
                    Severity::Warning,
                    format!("node {node} at {endpoint} is unreachable"),
                    format!("start that node, or fix {key}"),
                );
                continue;
            };
            if report.node != node {
                self.add_finding(
                    Severity::Blocking,
                    format!(
                        "the node at {endpoint} is node {}, not node {node}",
                        report.node
                    ),
                    format!("fix {key}"),
                );
                continue;
            }
            self.check_cluster_id(&report);
            match self.request_check(node, endpoint).await {
                Ok((peer_facts, _)) => {
                    let other = format!("node {node}");
                    let findings = compare_facts(&self.facts, &other, &peer_facts);
                    facts.extend(peer_facts);
                    self.findings.extend(findings);
                }
                Err(error) => self.add_finding(
                    Severity::Info,
                    format!("cannot compare MySQL settings with node {node} ({error})"),
                    "run this check again when its mysqld is running",
                ),
            }
        }
        facts
    }

    fn check_cluster_id(&mut self, report: &NodeStatusReport) {
        let Some(cluster) = report.cluster else {
            return;
        };
        let (first, known) = *self.cluster.get_or_insert((report.node, cluster));
        if known != cluster {
            self.add_finding(
                Severity::Blocking,
                format!(
                    "node {first} belongs to cluster {known}, but node {} belongs to cluster {cluster}",
                    report.node
                ),
                "fix the addresses in [peers]; two clusters cannot be merged",
            );
        }
    }

    async fn fetch_report(&self, node: NodeId, endpoint: &Endpoint) -> Option<NodeStatusReport> {
        let client = admin_client(self.net, self.tls.as_ref(), node, endpoint);
        fetch_report(client, STATUS_TIMEOUT).await
    }

    /// Also records the differences in that node's configuration.
    async fn request_check(
        &mut self,
        node: NodeId,
        endpoint: &Endpoint,
    ) -> Result<(ServerFacts, Vec<PreflightFinding>), PreflightRequestError> {
        let mut client = admin_client(self.net, self.tls.as_ref(), node, endpoint);
        let response = timeout(CHECK_TIMEOUT, client.check(CheckRequest {})).await;
        let response = response.map_err(|_| PreflightRequestError::Timeout)?;
        let reply = response.map_err(|status| PreflightRequestError::Rpc {
            message: status.message().to_owned(),
        })?;
        let reply = reply.into_inner();
        for difference in &reply.differences {
            let advice = "make the nodes equal as docs/operations/change-settings.md describes";
            self.add_finding(
                Severity::Warning,
                format!("node {node}: {difference}"),
                advice,
            );
        }
        Ok(from_reply(reply))
    }
}
