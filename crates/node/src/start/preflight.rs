//! The preflight checks of `quorate check`, which find problems in a node's configuration, data
//! directory, mysqld and peers.

use std::io::ErrorKind;
use std::time::Duration;

use quorate_mysqld::{CheckFinding, Facts, Host, Severity, compare_facts};
use quorate_net::{Endpoint, Net, Tls, port_certificate_faults};
use quorate_types::{ClusterId, NodeId, chain};
use quorate_wire::NodeReport;
use quorate_wire::v1::CheckRequest;
use tokio::time::timeout;

use crate::api::server_check::from_reply;
use crate::config::{Config, Secrets};
use crate::peers::clients::{admin_client, report_of};
use crate::server::logins::Logins;
use crate::start::error::StartError;
use crate::start::existing_data::FIRST_SOURCE;
use crate::start::listeners::{certificate_faults, closed_doors, reception};

const ANSWER_MAX: Duration = Duration::from_secs(2);
/// Timeout for checking a mysqld, which inspects all of its tables.
const CHECK_MAX: Duration = Duration::from_secs(40);

/// Runs all checks that are currently possible, without changing anything. Returns the findings,
/// most severe first.
///
/// `host` gives access to the local data directory and mysqld, and is `None` if no mysqld binary
/// was found. `own` holds the properties of the local mysqld that are known without querying it.
pub async fn preflight<N: Net, H: Host>(
    net: &N,
    config: &Config,
    secrets: Option<&Secrets>,
    host: Option<&H>,
    own: Facts,
) -> Vec<CheckFinding> {
    let mut check = Check {
        net,
        config,
        tls: None,
        facts: own,
        cluster: None,
        findings: Vec::new(),
    };
    let faults = certificate_faults(config);
    match closed_doors(config) {
        Ok(tls) => check.tls = tls,
        // Reported in more detail below.
        Err(StartError::Tls(_)) if !faults.is_empty() => {}
        Err(error) => check.find(
            Severity::Forbids,
            chain(&error),
            "fix [tls] or [listen] in the config file",
        ),
    }
    for fault in faults {
        let advice = "fix [tls], or other nodes will reject this node (`quorate certs` generates \
             certificates)";
        check.find(Severity::Forbids, fault, advice);
    }
    if let Err(error) = reception(config) {
        let advice = "fix [applications] in the config file";
        check.find(Severity::Forbids, chain(&error), advice);
    }
    if let Some(certificate) = &config.applications.cert {
        let advice = "applications that verify the certificate will fail to connect: create a new \
             one with `quorate certs --add applications=HOST,HOST`";
        for fault in port_certificate_faults(certificate) {
            check.find(Severity::Warns, fault, advice);
        }
    }
    let runs = check.own_node(&config.listen.grpc).await;
    if !runs {
        check.listeners().await;
        if let Some(host) = host {
            check.data_folder(host).await;
        }
        if let Some(secrets) = secrets {
            check.own_server(secrets).await;
        }
    }
    check.peers().await;
    check.findings.sort();
    check.findings
}

/// The state of one preflight run: what is known so far, and the findings.
struct Check<'a, N> {
    net: &'a N,
    config: &'a Config,
    tls: Option<Tls>,
    /// The properties of the local mysqld, to be compared with those of the peers.
    facts: Facts,
    /// The first cluster id that was seen, and the node that it came from.
    cluster: Option<(NodeId, ClusterId)>,
    findings: Vec<CheckFinding>,
}

impl<N: Net> Check<'_, N> {
    fn find(&mut self, severity: Severity, what: impl Into<String>, advice: impl Into<String>) {
        self.findings
            .push(CheckFinding::new(severity, what, advice));
    }

    /// If this node is running, has it check its mysqld and records the results. Returns whether it
    /// is running.
    async fn own_node(&mut self, grpc: &Endpoint) -> bool {
        let node = self.config.node;
        let Some(report) = self.report(node, grpc).await else {
            return false;
        };
        if report.node != node {
            // Another node uses this address, which the listener check will report.
            return false;
        }
        self.note_cluster(&report);
        match self.asked(node, grpc).await {
            Ok((facts, findings)) => {
                self.facts.extend(facts);
                self.findings.extend(findings);
            }
            Err(why) => self.find(
                Severity::Notes,
                format!("the node is running, but its mysqld could not be checked ({why})"),
                "check the node with `quorate status`",
            ),
        }
        true
    }

    async fn listeners(&mut self) {
        let mysqld = Endpoint::Tcp(format!("127.0.0.1:{}", self.config.mysqld.port));
        for (name, endpoint) in self.config.listen.each() {
            if let Err(error) = self.net.listen(endpoint).await {
                let advice = match error.kind() {
                    ErrorKind::AddrInUse => "choose another port, or stop the process that uses it",
                    ErrorKind::PermissionDenied => "choose a port of 1024 or higher",
                    _ => "use an address of this machine, or a host name that resolves to one",
                };
                let what = format!("failed to bind listen.{name} ({error})");
                self.find(Severity::Forbids, what, advice);
            }
        }
        if let Err(error) = self.net.listen(&mysqld).await {
            let advice = "if this node's own mysqld is still running on it, the node will take it \
                 over at startup; otherwise choose another port";
            let what = format!("failed to bind mysqld.port {mysqld} ({error})");
            self.find(Severity::Warns, what, advice);
        }
    }

    async fn data_folder<H: Host>(&mut self, host: &H) {
        if !host.data_folder_exists() {
            let what = "the data directory does not exist yet";
            self.find(Severity::Notes, what, "no action needed: the node creates it at startup");
            return;
        }
        let folder = host.data_folder().display().to_string();
        match host.read_marker() {
            Ok(Some(marker)) if marker.node != self.config.node => self.find(
                Severity::Forbids,
                format!("data directory {folder} belongs to node {}", marker.node),
                "fix `dir` or `node`, or move the directory away so that the node clones another server",
            ),
            Ok(Some(marker)) => {
                self.cluster
                    .get_or_insert((self.config.node, marker.cluster));
            }
            Ok(None) if host.data_folder().join(FIRST_SOURCE).exists() => self.find(
                Severity::Notes,
                format!("data directory {folder} is the initial copy of an external source"),
                "bootstrap the cluster from it, and the cluster will follow that source",
            ),
            Ok(None) => self.find(
                Severity::Warns,
                format!("data directory {folder} has no marker file, so its data does not belong \
                     to a Quorate node"),
                "bootstrap a cluster from it with `quorate node --bootstrap`, or move the \
                 directory away",
            ),
            Err(error) => self.find(
                Severity::Forbids,
                format!(
                    "failed to inspect data directory {folder} ({})",
                    chain(&error)
                ),
                "check that the current user owns its files",
            ),
        }
        let ours = host.adopt().await.is_ok_and(|process| process.is_some());
        if !ours && host.data_folder_is_free().is_ok_and(|free| !free) {
            self.find(
                Severity::Forbids,
                format!("another process is using data directory {folder}"),
                "stop that process, and make sure that no service manager restarts it",
            );
        }
    }

    /// Checks the local mysqld directly, in case it is running while its node is not.
    async fn own_server(&mut self, secrets: &Secrets) {
        let logins = Logins::new(self.config, secrets);
        let look = async {
            let mut session = logins.control(self.net).await.ok()?;
            let facts = session.facts().await.ok()?;
            Some((facts, session.preflight().await.ok()?))
        };
        match timeout(CHECK_MAX, look).await {
            Ok(Some((facts, findings))) => {
                self.facts.extend(facts);
                self.findings.extend(findings);
            }
            Ok(None) | Err(_) => self.find(
                Severity::Notes,
                "mysqld is not running",
                "no action needed: it is checked when it starts; run this check again then",
            ),
        }
    }

    async fn peers(&mut self) {
        for (node, peer) in &self.config.peers {
            let (node, at) = (*node, peer.dial_grpc());
            let key = format!("peers.{node}.grpc");
            let Some(report) = self.report(node, at).await else {
                self.find(
                    Severity::Warns,
                    format!("node {node} at {at} is unreachable"),
                    format!("start that node, or fix {key}"),
                );
                continue;
            };
            if report.node != node {
                self.find(
                    Severity::Forbids,
                    format!("the node at {at} is node {}, not node {node}", report.node),
                    format!("fix {key}"),
                );
                continue;
            }
            self.note_cluster(&report);
            match self.asked(node, at).await {
                Ok((theirs, _)) => {
                    let other = format!("node {node}");
                    let findings = compare_facts(&self.facts, &other, &theirs);
                    self.findings.extend(findings);
                }
                Err(why) => self.find(
                    Severity::Notes,
                    format!("cannot compare MySQL settings with node {node} ({why})"),
                    "run this check again when its mysqld is running",
                ),
            }
        }
    }

    fn note_cluster(&mut self, report: &NodeReport) {
        let Some(cluster) = report.cluster else {
            return;
        };
        let (first, known) = *self.cluster.get_or_insert((report.node, cluster));
        if known != cluster {
            self.find(
                Severity::Forbids,
                format!(
                    "node {first} belongs to cluster {known}, but node {} belongs to cluster {cluster}",
                    report.node
                ),
                "fix the addresses in [peers]; two clusters cannot be merged",
            );
        }
    }

    async fn report(&self, node: NodeId, at: &Endpoint) -> Option<NodeReport> {
        let client = admin_client(self.net, self.tls.as_ref(), node, at);
        report_of(client, ANSWER_MAX).await
    }

    async fn asked(
        &self,
        node: NodeId,
        at: &Endpoint,
    ) -> Result<(Facts, Vec<CheckFinding>), String> {
        let mut client = admin_client(self.net, self.tls.as_ref(), node, at);
        let answer = timeout(CHECK_MAX, client.check(CheckRequest {})).await;
        let answer = answer.map_err(|_| "request timed out".to_owned())?;
        let reply = answer.map_err(|status| status.message().to_owned())?;
        Ok(from_reply(reply.into_inner()))
    }
}
