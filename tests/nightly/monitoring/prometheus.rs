//! Tests the manual's alert rules and Grafana dashboard against a real Prometheus.
//!
//! Prometheus scrapes a cluster whose primary is killed, and the expected alerts fire. Every query
//! of the dashboard returns data, and Grafana's schema accepts the dashboard. The backup and
//! archive age metrics survive node restarts.

use std::collections::BTreeSet;
use std::io::Read;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_mysqld::{UnpackedPackageDir, default_cache, fetch_debian_tool};
use quorate_tests::{
    Archiver, Cluster, ClusterOptions, RowWriter, eventually, free_ports, python_with,
};
use serde_json::Value;

use crate::BINARY;

const RULES: &str = include_str!("../../../docs/monitoring/alerts.yml");
const RULES_TEST: &str = include_str!("../../clients/prometheus/alerts_test.yml");
const SLOW_RULES_TEST: &str = include_str!("../../clients/prometheus/slow_alerts_test.yml");
const DASHBOARD: &str = include_str!("../../../docs/monitoring/grafana.json");
const OVERVIEW: &str = include_str!("../../../docs/monitoring/grafana-overview.json");
/// The Python package with the types that Grafana generates from its dashboard schema.
const GRAFANA_TYPES: &str = "grafana-foundation-sdk==1769699998!10.1.0";
/// A script that prints the dashboard keys that Grafana's types drop or change in a round trip.
const UNKNOWN_KEYS_SCRIPT: &str = r#"
import json, sys
from grafana_foundation_sdk.cog import plugins
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models.dashboard import Dashboard

def lost(own, read, path):
    if isinstance(own, dict) and isinstance(read, dict):
        return [key for name in own for key in lost(own[name], read.get(name), f"{path}.{name}")]
    if isinstance(own, list) and isinstance(read, list) and len(own) == len(read):
        return [key for pair in zip(own, read) for key in lost(*pair, path)]
    return [] if own == read else [path]

plugins.register_default_plugins()
own = json.load(open(sys.argv[1]))
read = json.loads(JSONEncoder().encode(Dashboard.from_json(own)))
print("\n".join(lost(own, read, "dashboard")))
"#;

/// The time limit for alerts to fire. The rules require a condition to hold for a minute.
const ALERT_TIMEOUT: Duration = Duration::from_secs(90);

/// A Prometheus server that scrapes the cluster once per second.
struct Prometheus {
    tree: UnpackedPackageDir,
    url: String,
    _server: tokio::process::Child,
}

impl Prometheus {
    async fn start(cluster: &Cluster) -> Self {
        let tree =
            fetch_debian_tool("prometheus", &default_cache(), &|line| println!("{line}")).await;
        let tree = tree.expect("fetch Debian's prometheus package");
        let dir = cluster.dir.join("prometheus");
        std::fs::create_dir_all(&dir).expect("create the Prometheus directory");
        let write = |name, text: &str| std::fs::write(dir.join(name), text).expect("write a file");
        write("alerts.yml", RULES);
        write("alerts_test.yml", RULES_TEST);
        write("slow_alerts_test.yml", SLOW_RULES_TEST);
        let nodes = cluster.nodes.values();
        let targets: Vec<String> = nodes
            .map(|node| format!("\"127.0.0.1:{}\"", node.ports.http))
            .collect();
        let config = format!(
            "global: {{ scrape_interval: 1s, evaluation_interval: 1s }}\nrule_files: [alerts.yml]\n\
             scrape_configs:\n  - job_name: quorate\n    static_configs: [{{ targets: [{}] }}]\n",
            targets.join(", ")
        );
        write("prometheus.yml", &config);
        for check in [
            ["check", "config", "prometheus.yml"],
            ["test", "rules", "alerts_test.yml"],
            ["test", "rules", "slow_alerts_test.yml"],
        ] {
            run(tree.tool("promtool").args(check).current_dir(&dir));
        }

        let address = format!("127.0.0.1:{}", free_ports(1)[0]);
        let log = std::fs::File::create(dir.join("log")).expect("create the log file");
        let mut command = tree.tool("prometheus");
        command
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"])
            .arg(format!("--web.listen-address={address}"))
            .current_dir(&dir)
            .stdin(Stdio::null())
            .stderr(log);
        let server = tokio::process::Command::from(command)
            .kill_on_drop(true)
            .spawn();
        Self {
            tree,
            url: format!("http://{address}"),
            _server: server.expect("start prometheus"),
        }
    }

    /// Returns the series that a PromQL expression yields, or none if Prometheus is not responding
    /// yet.
    fn query(&self, expression: &str) -> Vec<Value> {
        let mut command = self.tree.tool("promtool");
        let args = ["query", "instant", "--format=json", &self.url, expression];
        let output = command.args(args).output().expect("run promtool");
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    fn firing_alerts(&self) -> BTreeSet<String> {
        let alerts = self.query(r#"ALERTS{alertstate="firing"}"#);
        let name = |alert: &Value| alert["metric"]["alertname"].as_str().map(str::to_owned);
        alerts.iter().filter_map(name).collect()
    }
}

/// Runs a command that must succeed, and returns its standard output followed by its standard
/// error.
fn run(command: &mut Command) -> String {
    let output = command.output().expect("run a command");
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text).into_owned();
    assert!(output.status.success(), "{command:?}: {text}");
    text
}

/// Returns the dashboard's queries with the variables substituted, as Grafana would send them.
fn dashboard_queries(dashboard: &Value) -> Vec<String> {
    let panels = dashboard["panels"]
        .as_array()
        .expect("the dashboard has panels");
    let targets = panels
        .iter()
        .filter_map(|panel| panel["targets"].as_array());
    let expressions = targets
        .flatten()
        .filter_map(|target| target["expr"].as_str());
    expressions
        .map(|expression| {
            expression
                .replace("$job", "quorate")
                .replace("$__rate_interval", "1m")
                .replace("$__range", "1m")
        })
        .collect()
}

const BACKUP_AGE: &str = "quorate_backup_age_seconds";
const ARCHIVE_AGE: &str = "quorate_archive_age_seconds";

fn backup_command(binary: &str, cluster: &Cluster, out: &str) -> Command {
    let addresses = cluster.nodes.values();
    let addresses = addresses.map(|node| format!("127.0.0.1:{}", node.ports.grpc));
    let addresses: Vec<String> = addresses.collect();
    let mut command = Command::new(binary);
    command.args(["backup", "create", out, "--addr", &addresses.join(",")]);
    command
}

/// Checks that an aborted backup does not set the backup age metric, and that a complete one sets
/// it on all nodes.
async fn check_backup_age_metric(binary: &str, cluster: &Cluster, prometheus: &Prometheus) {
    let mut aborted = backup_command(binary, cluster, "-");
    let mut aborted = aborted
        .stdout(Stdio::piped())
        .spawn()
        .expect("start a backup");
    let mut first_bytes = [0; 4096];
    let mut pipe = aborted.stdout.take().expect("stdout is piped");
    pipe.read_exact(&mut first_bytes)
        .expect("read the start of the backup");
    drop(pipe);
    assert!(!aborted.wait().expect("wait for the backup").success());
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(prometheus.query(BACKUP_AGE), [] as [Value; 0]);

    let dir = cluster.dir.join("backups").display().to_string();
    println!("{}", run(&mut backup_command(binary, cluster, &dir)));
    wait_for_metric_on_all(BACKUP_AGE, cluster, prometheus).await;
}

async fn wait_for_metric_on_all(metric: &str, cluster: &Cluster, prometheus: &Prometheus) {
    let mut ages = Vec::new();
    let reported = eventually(Duration::from_secs(20), async || {
        ages = prometheus.query(metric);
        ages.len() == cluster.nodes.len()
    });
    assert!(reported.await, "{ages:?}");
}

#[tokio::test]
async fn grafana_accepts_the_dashboard() {
    let dir = Cluster::test_dir("monitoring-schema");
    std::fs::create_dir_all(&dir).expect("create the test directory");
    let file = dir.join("dashboard.json");
    let python = python_with("grafana", &[GRAFANA_TYPES], "grafana_foundation_sdk").await;
    // That key is defined by the Prometheus data source, not by the dashboard schema.
    for (text, expected) in [
        (DASHBOARD, "dashboard.annotations.list.titleFormat"),
        (OVERVIEW, ""),
    ] {
        std::fs::write(&file, text).expect("write a file");
        let unknown = run(Command::new(&python)
            .args(["-c", UNKNOWN_KEYS_SCRIPT])
            .arg(&file));
        assert_eq!(unknown.trim(), expected);
    }
    std::fs::remove_dir_all(dir).expect("remove the test directory");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn alerts_fire_for_a_killed_primary() {
    let binary = BINARY;
    let mut cluster = Cluster::start("monitoring", binary, ClusterOptions::default()).await;
    let ports = cluster.read_write_ports();
    RowWriter::create_table(ports[0]).await;
    let _writer = RowWriter::start_throttled(ports, 4);
    let prometheus = Prometheus::start(&cluster).await;
    check_backup_age_metric(binary, &cluster, &prometheus).await;
    let archiver = Archiver::start(binary, &cluster, &cluster.dir.join("backups"));
    wait_for_metric_on_all(ARCHIVE_AGE, &cluster, &prometheus).await;
    archiver.stop();

    let dashboard: Value = serde_json::from_str(DASHBOARD).expect("parse the dashboard");
    let mut queries = dashboard_queries(&dashboard);
    queries.extend(dashboard_queries(
        &serde_json::from_str(OVERVIEW).expect("parse the overview"),
    ));
    assert!(queries.len() > 15, "{queries:?}");
    // These nodes have no certificates.
    queries.retain(|query| !query.contains("certificate"));
    let have_data = eventually(Duration::from_secs(30), async || {
        queries.retain(|query| prometheus.query(query).is_empty());
        queries.is_empty()
    });
    let have_data = have_data.await;
    assert!(have_data, "queries without data: {queries:?}");
    assert_eq!(prometheus.firing_alerts(), BTreeSet::new());

    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    cluster.kill_node(primary).await;
    let expected = [
        "QuorateFailover",
        "QuorateNoFailureSurvived",
        "QuorateNodeDown",
    ];
    let expected: BTreeSet<String> = expected.map(str::to_owned).into();
    let mut firing = BTreeSet::new();
    let fired = eventually(ALERT_TIMEOUT, async || {
        firing = prometheus.firing_alerts();
        firing.is_superset(&expected)
    });
    let fired = fired.await;
    assert!(fired && firing == expected, "{firing:?}");

    cluster.node_mut(primary).start(false);
    cluster.wait_until_healthy(Duration::from_secs(90)).await;
    let resolved = eventually(Duration::from_secs(20), async || {
        firing = prometheus.firing_alerts();
        firing.iter().eq(["QuorateFailover"].iter())
    });
    let resolved = resolved.await;
    assert!(resolved, "{firing:?}");

    // Restart all nodes at once, so that none of them can learn the ages from a peer.
    let ids: Vec<_> = cluster.nodes.keys().copied().collect();
    for id in &ids {
        cluster.kill_node(*id).await;
    }
    for id in &ids {
        cluster.node_mut(*id).start(false);
    }
    cluster.wait_until_healthy(Duration::from_secs(90)).await;
    wait_for_metric_on_all(BACKUP_AGE, &cluster, &prometheus).await;
    wait_for_metric_on_all(ARCHIVE_AGE, &cluster, &prometheus).await;
    drop(prometheus);
    cluster.stop();
}
