//! Tests the manual's alert rules and Grafana dashboard against a real Prometheus.
//!
//! Prometheus scrapes a cluster whose primary is killed, and the expected alerts fire. Every query
//! of the dashboard returns data, and Grafana's schema accepts the dashboard. The backup and
//! archive age metrics survive node restarts.

use std::collections::BTreeSet;
use std::io::Read;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_mysqld::{PackageTree, default_cache, fetch_debian_tool};
use quorate_tests::{Archiver, Cluster, Options, Sql, Writer, eventually, free_ports, python_with};
use serde_json::Value;

use crate::PROGRAM;

const RULES: &str = include_str!("../../../docs/use/monitoring/alerts.yml");
const RULES_TEST: &str = include_str!("../../clients/prometheus/alerts_test.yml");
const DASHBOARD: &str = include_str!("../../../docs/use/monitoring/grafana.json");
/// The Python package with the types that Grafana generates from its dashboard schema.
const GRAFANA_TYPES: &str = "grafana-foundation-sdk==1769699998!10.1.0";
/// A script that prints the dashboard keys that Grafana's types drop or change in a round trip.
const UNKNOWN_KEYS: &str = r#"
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
const ALERT_MAX: Duration = Duration::from_secs(90);

/// A Prometheus server that scrapes the cluster once per second.
struct Prometheus {
    tree: PackageTree,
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
        ] {
            run(tree.tool("promtool").args(check).current_dir(&dir));
        }

        let at = format!("127.0.0.1:{}", free_ports(1)[0]);
        let log = std::fs::File::create(dir.join("log")).expect("create the log file");
        let mut command = tree.tool("prometheus");
        command
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"])
            .arg(format!("--web.listen-address={at}"))
            .current_dir(&dir)
            .stdin(Stdio::null())
            .stderr(log);
        let server = tokio::process::Command::from(command)
            .kill_on_drop(true)
            .spawn();
        Self {
            tree,
            url: format!("http://{at}"),
            _server: server.expect("start prometheus"),
        }
    }

    /// Returns the series that a PromQL expression yields, or none if Prometheus is not responding
    /// yet.
    fn ask(&self, expression: &str) -> Vec<Value> {
        let mut command = self.tree.tool("promtool");
        let query = ["query", "instant", "--format=json", &self.url, expression];
        let output = command.args(query).output().expect("run promtool");
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    fn firing(&self) -> BTreeSet<String> {
        let alerts = self.ask(r#"ALERTS{alertstate="firing"}"#);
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
fn queries(dashboard: &Value) -> Vec<String> {
    let panels = dashboard["panels"].as_array().expect("the dashboard has panels");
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

fn backup(program: &str, cluster: &Cluster, out: &str) -> Command {
    let addresses = cluster.nodes.values();
    let addresses = addresses.map(|node| format!("127.0.0.1:{}", node.ports.grpc));
    let addresses: Vec<String> = addresses.collect();
    let mut command = Command::new(program);
    command.args(["backup", "--addr", &addresses.join(","), "--out", out]);
    command
}

/// Checks that an aborted backup does not set the backup age metric, and that a complete one sets
/// it on all nodes.
async fn only_a_complete_backup_counts(program: &str, cluster: &Cluster, prometheus: &Prometheus) {
    let mut torn = backup(program, cluster, "-");
    let mut torn = torn.stdout(Stdio::piped()).spawn().expect("start a backup");
    let mut begin = [0; 4096];
    let mut pipe = torn.stdout.take().expect("stdout is piped");
    pipe.read_exact(&mut begin).expect("read the start of the backup");
    drop(pipe);
    assert!(!torn.wait().expect("wait for the backup").success());
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(prometheus.ask(BACKUP_AGE), [] as [Value; 0]);

    let folder = cluster.dir.join("backups").display().to_string();
    println!("{}", run(&mut backup(program, cluster, &folder)));
    all_know(BACKUP_AGE, cluster, prometheus).await;
}

async fn all_know(metric: &str, cluster: &Cluster, prometheus: &Prometheus) {
    let mut ages = Vec::new();
    let known = eventually(Duration::from_secs(20), async || {
        ages = prometheus.ask(metric);
        ages.len() == cluster.nodes.len()
    });
    assert!(known.await, "{ages:?}");
}

#[tokio::test]
async fn grafana_accepts_the_dashboard() {
    let folder = Cluster::story_folder("monitoring-schema");
    std::fs::create_dir_all(&folder).expect("create the test directory");
    let file = folder.join("dashboard.json");
    std::fs::write(&file, DASHBOARD).expect("write a file");
    let python = python_with("grafana", &[GRAFANA_TYPES], "grafana_foundation_sdk").await;
    let unknown = run(Command::new(python).args(["-c", UNKNOWN_KEYS]).arg(&file));
    // This key is defined by the Prometheus data source, not by the dashboard schema.
    assert_eq!(unknown.trim(), "dashboard.annotations.list.titleFormat");
    std::fs::remove_dir_all(folder).expect("remove the test directory");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn alerts_fire_for_a_killed_primary() {
    let program = PROGRAM;
    let mut cluster = Cluster::start("monitoring", program, Options::default()).await;
    let ports = cluster.read_write_ports();
    let mut sql = Sql::port(ports[0]).await.expect("connect");
    sql.run(Writer::TABLE).await.expect("create the table");
    let _writer = Writer::steady(ports, 4);
    let prometheus = Prometheus::start(&cluster).await;
    only_a_complete_backup_counts(program, &cluster, &prometheus).await;
    let archive = Archiver::start(program, &cluster, &cluster.dir.join("backups"));
    all_know(ARCHIVE_AGE, &cluster, &prometheus).await;
    archive.stop();

    let dashboard: Value = serde_json::from_str(DASHBOARD).expect("parse the dashboard");
    let mut queries = queries(&dashboard);
    assert!(queries.len() > 15, "{queries:?}");
    // These nodes have no certificates.
    queries.retain(|query| !query.contains("certificate"));
    let answered = eventually(Duration::from_secs(30), async || {
        queries.retain(|query| prometheus.ask(query).is_empty());
        queries.is_empty()
    });
    let answered = answered.await;
    assert!(answered, "queries without data: {queries:?}");
    assert_eq!(prometheus.firing(), BTreeSet::new());

    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    cluster.kill_node(primary).await;
    let wanted = [
        "QuorateFailover",
        "QuorateNoFailureSurvived",
        "QuorateNodeDown",
    ];
    let wanted: BTreeSet<String> = wanted.map(str::to_owned).into();
    let mut firing = BTreeSet::new();
    let fired = eventually(ALERT_MAX, async || {
        firing = prometheus.firing();
        firing.is_superset(&wanted)
    });
    let fired = fired.await;
    assert!(fired && firing == wanted, "{firing:?}");

    cluster.node_mut(primary).start(false);
    cluster.wait_until_whole(Duration::from_secs(90)).await;
    let ended = eventually(Duration::from_secs(20), async || {
        firing = prometheus.firing();
        firing.iter().eq(["QuorateFailover"].iter())
    });
    let ended = ended.await;
    assert!(ended, "{firing:?}");

    // Restart all nodes at once, so that none of them can learn the ages from a peer.
    let ids: Vec<_> = cluster.nodes.keys().copied().collect();
    for id in &ids {
        cluster.kill_node(*id).await;
    }
    for id in &ids {
        cluster.node_mut(*id).start(false);
    }
    cluster.wait_until_whole(Duration::from_secs(90)).await;
    all_know(BACKUP_AGE, &cluster, &prometheus).await;
    all_know(ARCHIVE_AGE, &cluster, &prometheus).await;
    drop(prometheus);
    cluster.stop();
}
