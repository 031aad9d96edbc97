//! With the manual's configuration, Debezium delivers every change through a snapshot, a schema change, a failover and
//! a pause. The manual's Connector/J URL works too.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};

use quorate_tests::{
    ClientScript, Cluster, ClusterOptions, Machines, SqlClient, run_in_private_network,
};
use quorate_types::NodeId;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

use super::{TIMEOUT, client_file, create_shop, feed_password};
use crate::BINARY;
use crate::runtimes::{debezium_jars, jdk};

const CDC_PAGE: &str = include_str!("../../../docs/operations/change-data-capture.md");
const EXAMPLES_PAGE: &str = include_str!("../../../docs/applications/examples.md");
/// The settings that Kafka Connect would provide.
const ENGINE_PROPERTIES: &str = "name=shop\ndatabase.include.list=app\nconverter.schemas.enable=false\n\
    offset.storage.file.filename=offsets\nschema.history.internal.file.filename=history\n\
    schema.history.internal=io.debezium.storage.file.history.FileSchemaHistory\n";

fn block_after<'p>(page: &'p str, start: &str) -> &'p str {
    let rest = &page[page.find(start).expect(start)..];
    rest.split_once("```").expect(start).0
}

struct Connector {
    process: Child,
    events: Lines<BufReader<ChildStdout>>,
}

impl Connector {
    async fn start(cluster: &Cluster, node: NodeId) -> Self {
        let password = feed_password(&cluster.dir.join("n1/secrets.toml"));
        let properties = block_after(CDC_PAGE, "connector.class=")
            .replace("db2.example", &Machines::host_name(node))
            .replace("/etc/debezium", &cluster.dir.to_string_lossy())
            .replace('…', &password);
        std::fs::write(
            cluster.dir.join("properties"),
            properties + ENGINE_PROPERTIES,
        )
        .expect("no properties");
        let mut java = tokio::process::Command::from(jdk("java").await.0);
        java.args(["-XX:TieredStopAtLevel=1", "--class-path"])
            .arg(debezium_jars().await.join("*"));
        java.arg(client_file("Connector.java"))
            .arg("properties")
            .current_dir(&cluster.dir);
        java.stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        let mut process = java.spawn().expect("failed to start Debezium");
        let events = BufReader::new(process.stdout.take().expect("stdout is piped")).lines();
        Self { process, events }
    }

    /// Applies events to `totals` until the connector has delivered all of the table's current rows.
    async fn catch_up(&mut self, totals: &mut BTreeMap<String, String>, sql: &mut SqlClient) {
        let rows = sql
            .rows("SELECT id, total FROM orders")
            .await
            .expect("no orders");
        let expected =
            BTreeMap::from_iter(rows.into_iter().map(|row| (row[0].clone(), row[1].clone())));
        while *totals != expected {
            let line = tokio::time::timeout(TIMEOUT, self.events.next_line()).await;
            let line = line
                .expect("an event is missing")
                .ok()
                .flatten()
                .expect("Debezium has stopped");
            let Ok(event) = serde_json::from_str::<Value>(&line) else {
                println!("{line}");
                continue;
            };
            if event["source"]["table"] == "orders" && event["after"].is_object() {
                totals.insert(
                    event["after"]["id"].to_string(),
                    event["after"]["total"].to_string(),
                );
            }
        }
    }

    async fn stop(mut self) {
        drop(self.process.stdin.take());
        while let Ok(Some(_)) = self.events.next_line().await {}
        assert!(self.process.wait().await.expect("no exit status").success());
    }
}

fn run(command: &mut Command) {
    let output = command.output().expect("failed to start a program");
    assert!(output.status.success(), "{output:?}");
}

async fn create_key_stores(dir: &Path) {
    let trust = "-importcert -noprompt -alias quorate -file certs/ca.pem -keystore ca.p12 -storepass changeit";
    run(jdk("keytool")
        .await
        .0
        .args(trust.split(' '))
        .current_dir(dir));
    let export = "pkcs12 -export -in certs/monitoring.pem -inkey certs/monitoring-key.pem -out client.p12 \
                  -passout pass:changeit";
    run(Command::new("openssl")
        .args(export.split(' '))
        .current_dir(dir));
}

/// Writes with the manual's URL for Connector/J, while its first host is down.
async fn check_connector_j(dir: &Path) {
    let url: String = block_after(EXAMPLES_PAGE, "jdbc:mysql:")
        .split_whitespace()
        .collect();
    let url = url
        .replace("/etc/shop", &dir.to_string_lossy())
        .replace("/shop?", "/app?");
    let (mut java, _) = jdk("java").await;
    java.arg("--class-path")
        .arg(debezium_jars().await.join("mysql-connector-j-9.1.0.jar"));
    let written = ClientScript::spawn(java.arg(client_file("Write.java")).arg(url)).finish();
    assert_eq!(written, "1");
}

/// Increments the totals of other orders with every call, so that a lost event is never overwritten.
async fn change_orders(sql: &mut SqlClient, next_id: &mut u32) {
    for _ in 0..20 {
        *next_id += 1;
        sql.run_all(&[&format!(
            "UPDATE orders SET total = total + 1 WHERE id = {next_id}"
        )])
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn delivers_every_change_through_its_whole_life() {
    let _ = (debezium_jars().await, jdk("java").await);
    run_in_private_network(async {
        let mut cluster =
            Cluster::start("tools-debezium", BINARY, ClusterOptions::on_machines()).await;
        create_key_stores(&cluster.dir).await;
        let (mut sql, mut totals, mut id) = (cluster.connect(NodeId(3)).await, BTreeMap::new(), 0);
        create_shop(&mut sql).await;
        let mut connector = Connector::start(&cluster, NodeId(1)).await;
        while tokio::time::timeout(TIMEOUT / 300, connector.events.get_mut().fill_buf())
            .await
            .is_err()
        {
            change_orders(&mut sql, &mut id).await;
        }
        connector.catch_up(&mut totals, &mut sql).await;

        let info = sql
            .run_for_info("ALTER TABLE orders MODIFY total BIGINT FIRST")
            .await;
        assert!(
            info.expect("the change failed")
                .ends_with("Quorate: online")
        );
        change_orders(&mut sql, &mut id).await;
        connector.catch_up(&mut totals, &mut sql).await;
        connector.stop().await;

        let mut connector = Connector::start(&cluster, NodeId(2)).await;
        change_orders(&mut sql, &mut id).await;
        connector.catch_up(&mut totals, &mut sql).await;
        cluster.kill_node(NodeId(1)).await;
        cluster
            .wait_for_primary_among(&[NodeId(2), NodeId(3)], TIMEOUT)
            .await;
        check_connector_j(&cluster.dir).await;
        change_orders(&mut sql, &mut id).await;
        connector.catch_up(&mut totals, &mut sql).await;
        connector.stop().await;

        // During a long pause, the server purges binlogs that the Raft log still has.
        change_orders(&mut sql, &mut id).await;
        cluster.node_mut(NodeId(1)).start(false);
        cluster.wait_until_healthy(TIMEOUT).await;
        let (mut root, primary) = (
            cluster.node(NodeId(1)).root().await,
            cluster.wait_for_primary(TIMEOUT).await,
        );
        let executed = cluster.node(primary).root().await.gtid_executed().await;
        root.run_all(&[
            &format!("DO WAIT_FOR_EXECUTED_GTID_SET('{executed}')"),
            "FLUSH LOCAL BINARY LOGS",
            "PURGE BINARY LOGS BEFORE NOW() + INTERVAL 1 DAY",
        ])
        .await;
        let mut connector = Connector::start(&cluster, NodeId(1)).await;
        connector.catch_up(&mut totals, &mut sql).await;
        connector.stop().await;
        cluster.stop();
    })
    .await;
}
