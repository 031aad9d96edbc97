//! Runs the commands in `docs/use/first-day.md` on four fresh machines, and compares their output
//! with the output shown on that page.

mod page;

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_mysqld::machine_lock;
use quorate_tests::{Cluster, Network, checked_output, eventually};
use serde_json::Value;

use page::{Step, Times, steps};

use crate::PROGRAM;

const PAGE: &str = include_str!("../../../docs/use/first-day.md");
const HOSTS: [&str; 4] = [
    "db1.example",
    "db2.example",
    "db3.example",
    "backup.example",
];
/// The prompt that marks a command to be run on every machine.
const ALL: &str = "all";
/// The input for commands that prompt for a password.
const PASSWORD: &str = "secret\n";
/// The commands that a user would repeat until the expected output appears. All other commands must
/// produce the page's output on the first attempt.
const QUESTIONS: [&str; 5] = [
    "quorate status",
    "promtool query",
    "quorate backup --list",
    "mysqlbinlog",
    "quorate restore",
];
/// The commands that must run on the primary's machine, which the page assumes to be the first one.
const ON_PRIMARY: [&str; 2] = ["quorate account", "quorate drill"];
const ANSWER_MAX: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guide_runs_as_written() {
    let _machine = machine_lock().await.expect("lock the machine");
    let folder = Cluster::story_folder("first-day");
    let _ = std::fs::remove_dir_all(&folder);
    std::fs::create_dir_all(&folder).expect("create the test directory");
    let steps = steps(PAGE);
    let packages = build_packages(&folder, &steps);
    let mut network = Network::start(&folder, PROGRAM, &HOSTS).await;
    for host in HOSTS {
        network.boot(host).await;
        for package in &packages {
            network.copy(package, host);
        }
        // The test runs unattended, and has no network from which to fetch recommended packages.
        let words = r#"APT::Get::Assume-Yes "true"; APT::Install-Recommends "false";"#;
        network.on(
            host,
            &format!("echo '{words}' >/etc/apt/apt.conf.d/90story"),
        );
    }
    let_in(&network);

    let mut times = Times::default();
    for step in &steps {
        let command = times.now(&step.command);
        for host in HOSTS {
            let name = host.trim_end_matches(".example");
            if step.machines == name || step.machines == ALL {
                run(&network, host, &command, step, &mut times).await;
            }
        }
    }
    assert!(steps.len() > 20, "{} steps", steps.len());
    network.stop();
    std::fs::remove_dir_all(folder).expect("remove the test directory");
}

/// Runs one command on `host`, and asserts that it succeeds with the output that the page shows.
async fn run(network: &Network, host: &str, command: &str, step: &Step, times: &mut Times) {
    println!("{host}$ {command}");
    let is_one_of = |words: &[&str]| words.iter().any(|word| command.contains(word));
    let is_question = is_one_of(&QUESTIONS);
    let mut said = String::new();
    let mut missing = None;
    let answered = eventually(ANSWER_MAX, async || {
        if missing.is_some() || is_one_of(&ON_PRIMARY) {
            let_the_first_lead(network).await;
        }
        let output = network.typed(host, command, PASSWORD);
        said = String::from_utf8_lossy(&output.stdout).into_owned();
        missing = match output.status.success() {
            true => times.learn(&step.output, &said).err(),
            false => Some(output.status.to_string()),
        };
        missing.is_none() || !is_question
    });
    let answered = answered.await;
    println!("{said}");
    assert!(
        answered && missing.is_none(),
        "{host}$ {command}\nfailed, or did not print: {missing:?}"
    );
}

/// Makes node 1 the primary again, in case load on the test machine has caused a failover.
async fn let_the_first_lead(network: &Network) {
    let at = "--addr db2.example:7013 --certs cluster";
    let leads = eventually(ANSWER_MAX, async || {
        let status = format!("quorate status {at} --json || true");
        let status = network.on("backup.example", &status);
        let status = serde_json::from_str::<Value>(&status).unwrap_or_default();
        let leads = status["primary"] == 1;
        if !leads && status["survives"] == 1 {
            network.on(
                "backup.example",
                &format!("quorate switchover --to 1 {at} || true"),
            );
        }
        leads
    });
    assert!(leads.await, "node 1 did not become the primary");
}

/// Packages the binary under test once for each package version that the page mentions, oldest
/// first.
fn build_packages(folder: &Path, steps: &[Step]) -> Vec<PathBuf> {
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
        build.args(["--program", PROGRAM]);
        build.args(["--version", version, "--out"]).arg(folder);
        PathBuf::from(checked_output(&mut build).trim())
    };
    names.iter().map(build).collect()
}

/// Gives the administrator's machine SSH access to the database hosts.
fn let_in(network: &Network) {
    let make = "ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519
                echo 'StrictHostKeyChecking accept-new' >.ssh/config; cat .ssh/id_ed25519.pub";
    let key = network.on("backup.example", &format!("mkdir -p -m 700 .ssh\n{make}"));
    for host in &HOSTS[..3] {
        let take = format!(
            "mkdir -p -m 700 .ssh\necho '{}' >.ssh/authorized_keys",
            key.trim()
        );
        network.on(host, &take);
    }
}
