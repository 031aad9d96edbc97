//! Runs the commands of the manual on fresh machines with systemd, as an operator would.

mod page;

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_mysqld::{FileLock, machine_lock};
use quorate_tests::{Cluster, ContainerNetwork, checked_output, eventually};
use serde_json::Value;

use page::TimestampMap;
pub(super) use page::{GuideStep, parse_steps, section};

use crate::BINARY;

pub(super) const FIRST_DAY: &str = include_str!("../../../docs/getting-started/first-day.md");
pub(super) const HOSTS: [&str; 4] = ["db1.example", "db2.example", "db3.example", ADMIN_HOST];
/// The machine with the backups and the keys.
pub(super) const ADMIN_HOST: &str = "backup.example";
/// The options with which commands on [`ADMIN_HOST`] reach the cluster.
pub(super) const CLUSTER_OPTIONS: &str = "--addr db2.example:7013 --certs cluster";
/// The input for commands that prompt for a password.
const PASSWORD: &str = "secret\n";
/// The commands that a user would repeat until the expected output appears. All other commands must
/// produce the page's output on the first attempt.
const RETRIED_COMMANDS: [&str; 5] = [
    "quorate status",
    "promtool query",
    "quorate backup list",
    "quorate binlog find",
    "quorate restore",
];
/// The commands that must run on the primary's machine, which the pages assume to be the first one.
const PRIMARY_COMMANDS: [&str; 2] = ["quorate account", "quorate drill"];
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// A set of machines, and what an operator has learned from the output of earlier commands.
pub(super) struct Operator {
    pub(super) network: ContainerNetwork,
    dir: PathBuf,
    hosts: Vec<&'static str>,
    times: TimestampMap,
    _machine_lock: FileLock,
}

impl Operator {
    /// Boots `hosts`, each with the packages of the first day's guide in root's home directory.
    pub(super) async fn boot(test_name: &str, hosts: &[&'static str]) -> Self {
        let machine_lock = machine_lock().await.expect("lock the machine");
        let dir = Cluster::test_dir(test_name);
        let _ = std::fs::remove_dir_all(&dir);
        std::fs::create_dir_all(&dir).expect("create the test directory");
        let packages = build_packages(&dir);
        let mut network = ContainerNetwork::start(&dir, BINARY, hosts).await;
        for host in hosts {
            network.boot(host).await;
            for package in &packages {
                network.copy_to(package, host);
            }
            // The test runs unattended, and has no network from which to fetch recommended packages.
            let apt_config = r#"APT::Get::Assume-Yes "true"; APT::Install-Recommends "false";"#;
            network.run_on(
                host,
                &format!("echo '{apt_config}' >/etc/apt/apt.conf.d/90story"),
            );
        }
        if hosts.len() > 1 {
            set_up_ssh(&network, hosts);
        }
        Self {
            network,
            dir,
            hosts: hosts.to_vec(),
            times: TimestampMap::default(),
            _machine_lock: machine_lock,
        }
    }

    /// Runs each step on the machines that its prompt names.
    pub(super) async fn follow(&mut self, steps: &[GuideStep]) {
        for step in steps {
            let hosts = match step.machines.as_str() {
                "all" => self.hosts.clone(),
                "admin" | "demo" => vec![ADMIN_HOST],
                name => {
                    let host = self.hosts.iter().find(|host| host.starts_with(name));
                    vec![*host.expect("the prompt names a machine")]
                }
            };
            for host in hosts {
                self.run_step(host, step).await;
            }
        }
    }

    /// Runs one command on `host`, and asserts that it has the exit code and the output that the page shows.
    async fn run_step(&mut self, host: &str, step: &GuideStep) {
        let command = self.times.substitute(&step.command);
        println!("{host}$ {command}");
        let is_one_of = |patterns: &[&str]| patterns.iter().any(|text| command.contains(text));
        let may_retry = is_one_of(&RETRIED_COMMANDS);
        let is_preview = is_one_of(&["quorate recover"]) && !is_one_of(&["--yes", "--confirm"]);
        let mut stdout = String::new();
        let mut missing = None;
        let finished = eventually(RETRY_TIMEOUT, async || {
            if (missing.is_some()
                && step.output.iter().any(|line| line.contains("primary"))
                && is_one_of(&["quorate status"]))
                || is_one_of(&PRIMARY_COMMANDS)
            {
                self.make_node_1_primary().await;
            }
            let output = self.network.run_with_input(host, &command, PASSWORD);
            stdout = String::from_utf8_lossy(&output.stdout).into_owned();
            missing = match output.status.code() == Some(is_preview.into()) {
                true => self.times.match_output(&step.output, &stdout).err(),
                false => Some(output.status.to_string()),
            };
            missing.is_none() || !may_retry
        });
        let finished = finished.await;
        println!("{stdout}");
        assert!(
            finished && missing.is_none(),
            "{host}$ {command}\nfailed, or did not print: {missing:?}"
        );
    }

    /// Makes node 1 the primary again, in case load on the test machine has caused a failover.
    pub(super) async fn make_node_1_primary(&self) {
        let run = |command: &str| {
            let command = format!("quorate {command} || true");
            self.network.run_on(HOSTS[0], &command)
        };
        let is_primary = eventually(RETRY_TIMEOUT, async || {
            let status = serde_json::from_str::<Value>(&run("status --json")).unwrap_or_default();
            let is_primary = status["primary"] == 1;
            if !is_primary && status["survives"] == 1 {
                run("switchover --to 1");
            }
            is_primary
        });
        assert!(is_primary.await, "node 1 did not become the primary");
    }

    /// Waits until the shell command `condition` succeeds on `host`.
    pub(super) async fn wait_until(&self, host: &str, condition: &str) {
        let holds = eventually(RETRY_TIMEOUT, async || {
            let output = self.network.run_with_input(host, condition, "");
            output.status.success()
        });
        assert!(holds.await, "timed out on {host}: {condition}");
    }

    /// Stops the machines, and deletes their disks.
    pub(super) fn finish(self) {
        self.network.stop();
        std::fs::remove_dir_all(self.dir).expect("remove the test directory");
    }
}

/// Packages the binary under test once for each package version that the page mentions, oldest
/// first.
fn build_packages(dir: &Path) -> Vec<PathBuf> {
    let steps = parse_steps(FIRST_DAY);
    let words = steps
        .iter()
        .flat_map(|step| step.command.split_whitespace());
    let mut names: Vec<&str> = words
        .filter_map(|word| word.strip_prefix("./quorate_"))
        .collect();
    names.dedup();
    assert_eq!(
        names.len(),
        2,
        "expected one package to install and one to upgrade to: {names:?}"
    );
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/quorate/debian/build");
    let build = |name: &&str| {
        let version = name.split('_').next().unwrap_or_default();
        let mut build = std::process::Command::new(&script);
        build.args(["--program", BINARY]);
        build.args(["--version", version, "--out"]).arg(dir);
        PathBuf::from(checked_output(&mut build).trim())
    };
    names.iter().map(build).collect()
}

/// Gives the administrator's machine SSH access to the database hosts.
fn set_up_ssh(network: &ContainerNetwork, hosts: &[&str]) {
    let generate_key = "ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519
                echo 'StrictHostKeyChecking accept-new' >.ssh/config; cat .ssh/id_ed25519.pub";
    let key = network.run_on(ADMIN_HOST, &format!("mkdir -p -m 700 .ssh\n{generate_key}"));
    for host in hosts.iter().filter(|host| **host != ADMIN_HOST) {
        let authorize = format!(
            "mkdir -p -m 700 .ssh\necho '{}' >.ssh/authorized_keys",
            key.trim()
        );
        network.run_on(host, &authorize);
    }
}
