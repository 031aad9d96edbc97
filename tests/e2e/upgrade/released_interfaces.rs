//! A running cluster still has the released HTTP paths, JSON fields, metrics, hook variables and file names.
//!
//! `tests/compatibility/README.md` describes the lists.

use std::time::Duration;

use futures_util::StreamExt;
use quorate_net::{Endpoint, Listener, Net, TokioNet};
use quorate_tests::{
    Archiver, Cluster, ClusterOptions, JsonDocuments, ReleasedList, SqlClient, eventually,
    free_ports, path_exists,
};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const NAME: &str = "released-interfaces";

/// The cluster, and what the test needs in order to query it.
struct Fixture {
    cluster: Cluster,
    health_ports: Vec<u16>,
    /// Parameters of `/api/outcome` that select a committed transaction.
    outcome_query: String,
    webhook_body: String,
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_serves_released_paths_fields_metrics_and_files() {
    let fixture = Fixture::start().await;
    let cluster = &fixture.cluster;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let backups = cluster.dir.join("backups");
    // The changelog tells scripts that read a backup's files to turn compression off.
    let dir = backups.to_str().expect("a UTF-8 path");
    let args = ["backup", "create", dir, "--no-compress"];
    cluster
        .run_command(primary, &args)
        .await
        .expect("take a backup");
    let archiver = Archiver::start(BINARY, cluster, &backups);
    let mut sql = cluster.node(primary).root().await;
    sql.run_all(&["CREATE DATABASE archived"]).await;

    // Samples, ages and some files are written in the background.
    let mut missing = Vec::new();
    let is_complete = eventually(TIMEOUT, async || {
        missing = fixture.missing_paths().await;
        missing.extend(fixture.missing_json_fields().await);
        missing.extend(fixture.missing_metrics().await);
        missing.extend(fixture.missing_hook_variables());
        let files = ReleasedList::load("files-cluster.txt");
        missing.extend(files.missing(|entry| path_exists(&cluster.dir, entry)));
        missing.is_empty()
    })
    .await;
    let missing = missing.join("\n");
    assert!(is_complete, "released, but missing:\n{missing}");
    archiver.stop();
    fixture.cluster.stop();
}

impl Fixture {
    /// Starts a primary and a replica with hooks and health ports, and commits a transaction.
    async fn start() -> Self {
        let webhook = TokioNet.listen(&loopback(0)).await.expect("listen");
        let environment_file = Cluster::test_dir(NAME).join("hook.env");
        let options = ClusterOptions {
            nodes: 2,
            relays: false,
            config: format!(
                "[hooks]\nwebhook = 'http://{}/'\ntimeout_s = 60\n\
                 on_primary_change = ['/bin/sh', '-c', 'env | grep ^QUORATE_ > \"$0\"', {environment_file:?}]\n",
                webhook.local
            ),
            ..ClusterOptions::default()
        };
        let mut cluster = Cluster::prepare(NAME, BINARY, options).await;
        let health_ports = free_ports(cluster.nodes.len());
        for (node, port) in cluster.nodes.values().zip(&health_ports) {
            let config = std::fs::read_to_string(node.config()).expect("read the config");
            let listen = format!("[listen]\nhealth = '127.0.0.1:{port}'\n");
            let config = config.replacen("[listen]\n", &listen, 1);
            let config = format!("cluster_name = 'example'\n{config}");
            std::fs::write(node.config(), config).expect("write the config");
        }
        cluster.start_all().await;
        let webhook_body = timeout(TIMEOUT, receive_webhook(webhook)).await;
        let webhook_body = webhook_body.expect("the first primary calls the webhook");

        cluster.create_app_account().await;
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let port = cluster.node(primary).ports.read_write;
        let mut sql = SqlClient::connect(port).await.expect("connect");
        sql.run_all(&[
            "CREATE TABLE app.t (id INT PRIMARY KEY)",
            "INSERT INTO app.t VALUES (1)",
        ])
        .await;
        let connection = sql.value("SELECT CONNECTION_ID()").await.expect("query");
        Self {
            cluster,
            health_ports,
            outcome_query: format!("server={primary}&connection={connection}&since=1"),
            webhook_body,
        }
    }

    /// Returns the bodies of all nodes' successful responses from the `http` or `health` listener.
    async fn get(&self, listener: &str, path: &str) -> Vec<String> {
        let nodes = self.cluster.nodes.values();
        let ports = match listener {
            "http" => nodes.map(|node| node.ports.http).collect(),
            "health" => self.health_ports.clone(),
            other => panic!("unknown listener `{other}`"),
        };
        let target = match path {
            "/api/outcome" => format!("{path}?{}", self.outcome_query),
            _ => path.to_owned(),
        };
        let mut bodies = Vec::new();
        for port in ports {
            let response = timeout(TIMEOUT, http_get(port, &target)).await;
            bodies.extend(response.expect("the node responds"));
        }
        bodies
    }

    async fn missing_paths(&self) -> Vec<String> {
        let list = ReleasedList::load("http-paths.txt");
        let mut served = Vec::new();
        for entry in list.entries() {
            let (listener, path) = entry.split_once(' ').expect("LISTENER PATH");
            if !self.get(listener, path).await.is_empty() {
                served.push(entry);
            }
        }
        list.missing(|entry| served.contains(&entry))
    }

    async fn missing_json_fields(&self) -> Vec<String> {
        let mut documents = JsonDocuments::default();
        documents.add("webhook", &self.webhook_body);
        for path in ["/api/history", "/api/live", "/api/outcome", "/api/status"] {
            for body in self.get("http", path).await {
                documents.add(path, &body);
            }
        }
        ReleasedList::load("json-cluster.txt").missing(|entry| documents.contains(entry))
    }

    /// Returns the released metrics that no node exports. A list entry is a sample name followed by
    /// labels, and the sample may have further labels.
    async fn missing_metrics(&self) -> Vec<String> {
        let text = self.get("http", "/metrics").await.concat();
        let samples: Vec<Vec<&str>> = text
            .lines()
            .map(|line| line.split(['{', ',', '}', ' ']).collect())
            .collect();
        ReleasedList::load("metrics.txt").missing(|entry| {
            let mut parts = entry.split(' ');
            let name = parts.next();
            let mut named = samples.iter().filter(|sample| Some(sample[0]) == name);
            named.any(|sample| parts.clone().all(|label| sample.contains(&label)))
        })
    }

    fn missing_hook_variables(&self) -> Vec<String> {
        let text = std::fs::read_to_string(self.cluster.dir.join("hook.env")).unwrap_or_default();
        let variables = text.lines().filter_map(|line| line.split_once('='));
        let names: Vec<&str> = variables.map(|(name, _)| name).collect();
        ReleasedList::load("hook-environment.txt").missing(|entry| names.contains(&entry))
    }
}

fn loopback(port: u16) -> Endpoint {
    Endpoint::Tcp(format!("127.0.0.1:{port}"))
}

/// Returns the body if the status is 200. HTTP/1.0 rules out chunked encoding.
async fn http_get(port: u16, target: &str) -> Option<String> {
    let mut stream = TokioNet.connect(&loopback(port)).await.expect("connect");
    let request = format!("GET {target} HTTP/1.0\r\nHost: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("send");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("receive");
    let (head, body) = response.split_once("\r\n\r\n")?;
    (head.split(' ').nth(1) == Some("200")).then(|| body.to_owned())
}

/// Accepts one request and returns its body.
async fn receive_webhook(mut listener: Listener) -> String {
    let stream = listener.incoming.next().await.expect("a connection");
    let mut stream = BufReader::new(stream.expect("accept"));
    let mut length = 0;
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).await.expect("read a header");
        if line.trim().is_empty() {
            break;
        }
        if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().expect("a content length");
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await.expect("read the body");
    let response = b"HTTP/1.1 204 No Content\r\n\r\n";
    stream.write_all(response).await.expect("respond");
    String::from_utf8(body).expect("the body is UTF-8")
}
