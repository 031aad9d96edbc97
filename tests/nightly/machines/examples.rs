//! The manual's connection examples recover from the power loss of any node within the time that
//! the manual states, and its retry loop applies each request exactly once.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_tests::{
    Cluster, CommitTimes, Haproxy, assert_servers_equal, eventually, run_in_private_network,
};
use quorate_types::NodeId;
use tokio::time::{Instant, sleep};

use super::{TIMEOUT, start_cluster};
use crate::runtimes::{client_file, runtime};

const EXAMPLES_PAGE: &str = include_str!("../../../docs/applications/examples.md");
const ERRORS_PAGE: &str = include_str!("../../../docs/applications/errors.md");
const MANUAL_CA_PATH: &str = "/etc/shop/ca.pem";
const PASSWORD_VARIABLE: (&str, &str) = ("DB_PASSWORD", "app");

/// An example of the manual.
struct Example {
    /// The start of its row in the table of recovery times.
    title: &'static str,
    /// The language of its code block.
    language: &'static str,
    file: &'static str,
}

const EXAMPLES: [Example; 6] = [
    Example::new("Java", "java", "Example.java"),
    Example::new("Go", "go", "example.go"),
    Example::new("Python", "python", "example.py"),
    Example::new("Node.js", "javascript", "example.js"),
    Example::new("PHP", "php", "example.php"),
    Example::new("Ruby", "yaml", "database.yml"),
];

impl Example {
    const fn new(title: &'static str, language: &'static str, file: &'static str) -> Self {
        Self {
            title,
            language,
            file,
        }
    }

    fn code(&self, cluster: &Cluster) -> String {
        let code = code_block(EXAMPLES_PAGE, self.language);
        assert!(code.contains(MANUAL_CA_PATH), "{} uses no CA", self.title);
        code.replace(
            MANUAL_CA_PATH,
            &cluster.dir.join("certs/ca.pem").to_string_lossy(),
        )
    }

    fn stated_recovery_time(&self) -> Duration {
        let start = format!("| {}", self.title);
        let row = EXAMPLES_PAGE.lines().find(|line| line.starts_with(&start));
        let seconds =
            row.and_then(|row| row.strip_suffix(" s |")?.rsplit(' ').next()?.parse().ok());
        Duration::from_secs(seconds.expect("the manual states no recovery time"))
    }

    /// Returns the command that runs the example as it is.
    async fn command(&self, cluster: &Cluster) -> Command {
        let mut command = runtime(self.language).await;
        command.envs([PASSWORD_VARIABLE]);
        command.arg(write(&cluster.dir, self.file, &self.code(cluster)));
        command
    }

    /// Returns the command that runs the example's program from `tests/clients/examples`.
    async fn load_command(&self, cluster: &Cluster) -> Command {
        let (dir, code) = (&cluster.dir, self.code(cluster));
        let read = |name| std::fs::read_to_string(client_file(name)).expect(name);
        let setup = code
            .trim_end()
            .rsplit_once('\n')
            .expect("the example has one line")
            .0;
        let example = write(dir, self.file, &code);
        let args = match self.language {
            // Java runs the first class of a source file.
            "java" => vec![write(
                dir,
                "Load.java",
                &code.replace("public class", &(read("Load.java") + "class")),
            )],
            "go" => vec![example, write(dir, "load.go", &read("load.go"))],
            "python" => {
                let retry = write(dir, "retry.py", code_block(ERRORS_PAGE, "python"));
                vec![client_file("retry_load.py"), example, retry]
            }
            "javascript" => vec![write(
                dir,
                "load.js",
                &format!("{setup}\n{}", read("load.js")),
            )],
            "php" => vec![write(
                dir,
                "load.php",
                &read("load.php").replace("<?php", setup),
            )],
            _ => vec![example, "load".into()],
        };
        let mut command = runtime(self.language).await;
        command.envs([PASSWORD_VARIABLE]).args(args);
        command
    }
}

/// A running load program, and the commits of its four clients.
struct Load {
    example: &'static Example,
    child: Child,
    clients: [CommitTimes; 4],
}

impl Load {
    async fn start(example: &'static Example, cluster: &Cluster) -> Self {
        let mut command = example.load_command(cluster).await;
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.expect("failed to start the load");
        let output = BufReader::new(child.stdout.take().expect("stdout is piped"));
        let clients: [CommitTimes; 4] = Default::default();
        let recorded = clients.clone();
        let record = move || {
            for line in output.lines().map_while(Result::ok) {
                match line.parse::<usize>() {
                    Ok(client) => recorded[client].record(),
                    Err(_) => println!("{}: {line}", example.title),
                }
            }
        };
        let thread = std::thread::Builder::new().spawn(record);
        thread.expect("failed to start a thread");
        Self {
            example,
            child,
            clients,
        }
    }

    async fn wait_for_commits(&self) {
        let now = Instant::now();
        let all_commit = async || {
            self.clients
                .iter()
                .all(|client| client.has_commit_after(now))
        };
        assert!(
            eventually(TIMEOUT / 4, all_commit).await,
            "{} does not commit",
            self.example.title
        );
    }

    fn recovered_in_time(&self, since: Instant) -> bool {
        let pauses = self
            .clients
            .each_ref()
            .map(|client| client.longest_pause(since));
        println!("{}: {pauses:.1?}", self.example.title);
        pauses
            .iter()
            .all(|pause| *pause < self.example.stated_recovery_time())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recover_from_the_power_loss_of_each_node() {
    for example in &EXAMPLES {
        runtime(example.language).await;
    }
    run_in_private_network(async {
        let (mut cluster, primary) = start_cluster("examples").await;
        create_database(&cluster, primary).await;
        let _haproxy = Haproxy::start(&cluster.dir, Haproxy::manual_config()).await;
        assert_examples_reach(&cluster, primary).await;
        let mut loads = Vec::new();
        for example in &EXAMPLES {
            let load = Load::start(example, &cluster).await;
            load.wait_for_commits().await;
            loads.push(load);
        }
        cluster.switch_over(NodeId(2)).await;
        // Every connection is hit at least once, wherever it was opened.
        for victim in [1, 2, 3].map(NodeId) {
            lose_power(&mut cluster, victim, &loads).await;
        }
        for mut load in loads {
            let status = load.child.wait().expect("failed to wait for the load");
            assert!(status.success(), "{}: {status}", load.example.title);
        }
        assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
        cluster.stop();
    })
    .await;
}

async fn create_database(cluster: &Cluster, primary: NodeId) {
    let rows = EXAMPLES.map(|example| format!("('{}', 0)", example.language));
    let mut root = cluster.node(primary).root().await;
    root.run_all(&[
        "CREATE DATABASE shop",
        "GRANT ALL ON shop.* TO app@'%'",
        "USE shop",
        code_block(ERRORS_PAGE, "sql"),
        "CREATE TABLE shared (client VARCHAR(20) PRIMARY KEY, n BIGINT NOT NULL)",
        &format!("INSERT INTO shared VALUES {}", rows.join(", ")),
    ])
    .await;
}

async fn lose_power(cluster: &mut Cluster, victim: NodeId, loads: &[Load]) {
    for load in loads {
        load.wait_for_commits().await;
    }
    let since = Instant::now();
    cluster.power_off(victim).await;
    let limits = EXAMPLES.iter().map(Example::stated_recovery_time);
    sleep(limits.max().unwrap_or_default()).await;
    println!("pauses after the power loss of node {victim}:");
    let late = loads.iter().filter(|load| !load.recovered_in_time(since));
    let late: Vec<_> = late.map(|load| load.example.title).collect();
    assert!(
        late.is_empty(),
        "{late:?} did not recover in the stated time"
    );
    // The examples list this node first.
    if victim == NodeId(1) {
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        assert_examples_reach(cluster, primary).await;
    }
    cluster.power_on(victim);
    cluster.wait_until_healthy(TIMEOUT).await;
}

/// Asserts that each example succeeds and prints the `server_id` of `primary`.
async fn assert_examples_reach(cluster: &Cluster, primary: NodeId) {
    let server_id = (1000 + primary.0).to_string();
    for example in &EXAMPLES {
        let output = example.command(cluster).await.output();
        let output = output.expect("failed to run the example");
        assert!(output.status.success(), "{}: {output:?}", example.title);
        let printed = String::from_utf8_lossy(&output.stdout);
        assert_eq!(printed.trim(), server_id, "{}", example.title);
    }
}

/// Returns the only code block of `page` in the given language.
fn code_block<'p>(page: &'p str, language: &str) -> &'p str {
    let fence = format!("```{language}\n");
    let blocks: Vec<_> = page.split(&fence).skip(1).collect();
    assert_eq!(blocks.len(), 1, "expected one {language} code block");
    let (code, _) = blocks[0].split_once("```").expect("unclosed code block");
    code
}

fn write(dir: &Path, name: &str, text: &str) -> PathBuf {
    let path = dir.join(name);
    std::fs::write(&path, text).expect("failed to write the example");
    path
}
