//! In a real browser, over HTTPS with a client certificate, the dashboard shows only what its node has observed.

use std::process::Stdio;
use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, Signal, eventually};
use quorate_types::NodeId;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::{sleep, timeout};

use crate::BINARY;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/dashboard/browser.js");
const TIMEOUT: Duration = Duration::from_secs(60);
const BANNER: &str = "get('banner').innerText";
const LINKS: &str =
    "[...document.querySelectorAll('#banner a')].map(link => new URL(link.href).port)";
const LISTED_TIMES: &str =
    "loadHistory().then(() => listedEvents().map(event => event.at_ms).reverse())";

/// The browser exits when this is dropped.
struct Page {
    child: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    _home: tempfile::TempDir,
}

impl Page {
    fn open(cluster: &Cluster, node: NodeId) -> Self {
        let home = tempfile::tempdir().expect("create a directory");
        let url = format!(
            "https://node-{node}.quorate:{}/",
            cluster.node(node).ports.http
        );
        let files = ["ca.pem", "node-1.pem", "node-1-key.pem"];
        let mut command = Command::new("node");
        command.arg(SCRIPT).arg(home.path()).arg(url);
        command.args(files.map(|name| cluster.dir.join("certs").join(name)));
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.expect("run Node.js: apt-get install nodejs");
        Self {
            input: child.stdin.take().expect("stdin is piped"),
            output: BufReader::new(child.stdout.take().expect("stdout is piped")).lines(),
            child,
            _home: home,
        }
    }

    async fn close(mut self) {
        drop(self.input);
        self.child.wait().await.expect("wait for the browser");
    }

    async fn evaluate(&mut self, expression: &str) -> Value {
        let exchange = async {
            let line = format!("{expression}\n");
            self.input.write_all(line.as_bytes()).await.ok()?;
            serde_json::from_str(&self.output.next_line().await.ok()??).ok()
        };
        let value = timeout(TIMEOUT, exchange).await.ok().flatten();
        value.expect("run the browser: apt-get install chromium libnss3-tools")
    }

    async fn wait_for(&mut self, expression: &str, part: &str) {
        let mut last = String::new();
        let found = eventually(TIMEOUT, async || {
            last = self.evaluate(expression).await.to_string();
            last.contains(part)
        });
        assert!(found.await, "{expression} has no `{part}`: {last}");
    }
}

async fn check_events_equal_history(cluster: &Cluster, node: NodeId, page: &mut Page) {
    let (mut shown, mut listed) = (Value::Null, Value::Null);
    let are_equal = eventually(TIMEOUT, async || {
        let history = cluster.run_command(node, &["history", "--json"]).await;
        let history: Value = serde_json::from_str(&history.expect("run history")).expect("JSON");
        let events = history["events"].as_array().expect("a list").iter();
        listed = events.map(|event| event["at_ms"].clone()).collect();
        shown = page.evaluate(LISTED_TIMES).await;
        shown == listed
    });
    assert!(are_equal.await, "{shown} != {listed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shows_what_its_node_has_observed() {
    let options = ClusterOptions {
        certs: true,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("dashboard-browser", BINARY, options).await;
    let node = cluster.wait_for_primary(TIMEOUT).await;
    let others = cluster.others(node);
    let ports = json!(Vec::from_iter(
        others
            .iter()
            .map(|id| cluster.node(*id).ports.http.to_string())
    ));
    let mut page = Page::open(&cluster, node);
    page.wait_for(BANNER, &format!("The primary is node {node}"))
        .await;
    cluster
        .change_member(others[0], "drain")
        .await
        .expect("drain a node");
    page.wait_for("get('nodes').innerText", "drained").await;

    let select = "getSelection().selectAllChildren(get('nodes').querySelector('.name'))";
    page.evaluate(select).await;
    let seen = page.evaluate("updatedAt").await;
    page.wait_for(&format!("updatedAt > {seen}"), "true").await;
    page.wait_for("getSelection().toString()", "Node 1").await;

    // The page of a frozen primary links to the others, and afterwards has a gap instead of two primaries.
    cluster.node(node).signal(Signal::STOP);
    page.wait_for(BANNER, "is unreachable").await;
    assert_eq!(page.evaluate(LINKS).await, ports);
    cluster.wait_for_primary_among(&others, TIMEOUT).await;
    let frozen_at = page.evaluate("Date.now() - 1000").await;
    sleep(Duration::from_secs(2)).await;
    cluster.node(node).signal(Signal::CONT);
    cluster.wait_until_healthy(TIMEOUT).await;
    let roles = "loadHistory().then(() => bars().filter(bar => bar.to === span().to).map(bar => bar.role).sort())";
    page.wait_for(roles, r#"["primary","replica","replica"]"#)
        .await;
    let unobserved =
        format!("bars().filter(bar => bar.from < {frozen_at} && bar.to > {frozen_at})");
    assert_eq!(page.evaluate(&unobserved).await, json!([]));

    // Each outage has its own row, also while it lasts.
    let outages = "[...get('events').children].filter(row => row.className === 'outage').length";
    for _ in 0..2 {
        let before = page.evaluate(outages).await;
        let signal_others = |signal| {
            others
                .iter()
                .for_each(|id| cluster.node(*id).signal(signal))
        };
        signal_others(Signal::STOP);
        page.wait_for(BANNER, "cannot reach a majority").await;
        assert_eq!(page.evaluate(LINKS).await, ports);
        page.wait_for("get('nodes').innerText", "Disaster recovery")
            .await;
        page.wait_for(&format!("{outages} > {before}"), "true")
            .await;
        sleep(Duration::from_secs(5)).await;
        signal_others(Signal::CONT);
        cluster.wait_until_healthy(TIMEOUT).await;
        let ended = format!(
            "loadHistory().then(() => {outages} > {before} && !get('events').innerText.includes('since then'))"
        );
        page.wait_for(&ended, "true").await;
    }
    check_events_equal_history(&cluster, node, &mut page).await;
    let text = page.evaluate("document.body.innerText").await;
    assert!(!text.to_string().contains('`'), "{text}");
    page.close().await;
    cluster.stop();
}
