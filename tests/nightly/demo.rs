//! The demo is broken by hand, and tests the manual's example applications.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::time::Duration;

use quorate_tests::{DemoSandbox, checked_output, free_ports, python_with, wait_for};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(120);
const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/examples/deposits");

/// A demo in its own process group, as under a shell or a CI runner.
struct RunningDemo(Child);

impl RunningDemo {
    fn start(mut command: Command) -> Self {
        Self(
            command
                .process_group(0)
                .spawn()
                .expect("failed to start the demo"),
        )
    }

    fn stop(mut self, signal: Signal) -> Option<i32> {
        kill_process_group(Pid::from_child(&self.0), signal).expect("the demo has exited");
        self.0.wait().expect("failed to wait for the demo").code()
    }
}

impl Drop for RunningDemo {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

async fn run_example(sandbox: &DemoSandbox, script: &str, faults: &str, seed: u64) -> Option<i32> {
    run_with(
        sandbox,
        script,
        &["--faults", faults, "--seed", &seed.to_string()],
    )
    .await
}

async fn run_with(sandbox: &DemoSandbox, script: &str, options: &[&str]) -> Option<i32> {
    let python = python_with("deposits", &["PyMySQL==1.1.1"], "pymysql").await;
    let mut demo = sandbox.demo(options);
    demo.args([
        "--schema=schema.sql",
        "--invariant",
        "SELECT balance = 300 FROM accounts",
        "--",
    ])
    .arg(python)
    .arg(script);
    demo.current_dir(EXAMPLES)
        .status()
        .expect("failed to run the demo")
        .code()
}

#[tokio::test]
async fn blind_retry_breaks_its_invariant() {
    let sandbox = DemoSandbox::new(BINARY).await;
    assert_eq!(
        run_example(&sandbox, "blind_retry.py", "partition,crash", 7).await,
        Some(4)
    );
}

#[tokio::test]
async fn program_passes_each_fault_through_the_proxy() {
    let sandbox = DemoSandbox::new(BINARY).await;
    for fault in ["partition", "crash", "freeze", "switchover"] {
        assert_eq!(
            run_with(
                &sandbox,
                "idempotent.py",
                &["--proxy", "--seed=1", "--faults", fault]
            )
            .await,
            Some(0),
            "{fault}"
        );
    }
}

#[tokio::test]
async fn idempotency_key_passes_ten_seeds() {
    let sandbox = DemoSandbox::new(BINARY).await;
    for seed in 1..=10 {
        let faults = "partition,crash,freeze,crash-mysqld,switchover";
        assert_eq!(
            run_example(&sandbox, "idempotent.py", faults, seed).await,
            Some(0),
            "seed {seed}"
        );
    }
}

#[tokio::test]
async fn crash_waits_for_a_rare_commit() {
    let sandbox = DemoSandbox::new(BINARY).await;
    let program = r#"sql() { "$QUORATE" tool mysql -- --no-defaults -u "$MYSQL_USER" app -e "$1"; }
        sql 'CREATE TABLE t (id SERIAL PRIMARY KEY); INSERT INTO t VALUES ()'; sleep 4; ! sql 'INSERT INTO t VALUES ()'"#;
    let args = [
        "--faults=crash",
        "--invariant=SELECT COUNT(*) = 2 FROM t",
        "--",
        "sh",
        "-c",
        program,
    ];
    assert_eq!(sandbox.demo(&args).status().unwrap().code(), Some(0));
}

#[tokio::test]
async fn exit_code_names_the_cause() {
    let sandbox = DemoSandbox::new(BINARY).await;
    for (program, code) in [
        ("true", 6),
        ("exit 4", 3),
        ("kill -9 $(cat quorate-*/n2/quorate.pid)", 5),
    ] {
        let status = sandbox.demo(&["--", "sh", "-c", program]).status().unwrap();
        assert_eq!(status.code(), Some(code), "{program}");
        assert_eq!(sandbox.leftovers().len(), usize::from(code == 5));
    }
}

#[tokio::test]
async fn signal_during_a_freeze_leaves_nothing_behind() {
    let sandbox = DemoSandbox::new(BINARY).await;
    let program = r#"trap '' TERM; "$QUORATE" tool mysql -- --no-defaults -u "$MYSQL_USER" -e 'DO 1'; env -i sleep 600"#;
    for (signal, code) in [(Signal::INT, Some(130)), (Signal::KILL, None)] {
        let demo =
            RunningDemo::start(sandbox.demo(&["--faults=freeze", "--", "sh", "-c", program]));
        let has_happened = wait_for(TIMEOUT, async || {
            let mut states = sandbox
                .leftovers()
                .into_iter()
                .flat_map(|process| std::fs::read_to_string(process.join("stat")));
            states.any(|stat| stat.contains(") T "))
        });
        assert!(
            has_happened.await,
            "timed out waiting until a node is frozen"
        );
        assert_eq!(demo.stop(signal), code);
        let is_clean = wait_for(Duration::from_secs(10), async || {
            sandbox.leftovers().is_empty()
        });
        assert!(is_clean.await, "{:?}", sandbox.leftovers());
    }
}

#[tokio::test]
async fn client_works_through_each_fault_by_hand() {
    let sandbox = DemoSandbox::new(BINARY).await;
    let base = free_ports(40)[0].to_string();
    let demo = RunningDemo::start(sandbox.demo(&["--dir=demo", "--load", "--base-port", &base]));
    let shell = |script: &str| {
        let mut command = Command::new("sh");
        command
            .args(["-ec", &format!("cd demo; {script}")])
            .current_dir(sandbox.path());
        command
    };
    let run = |script: &str| checked_output(&mut shell(script));
    let succeeds = |script: &str| shell(script).output().unwrap().status.success();
    let has_happened = wait_for(TIMEOUT, async || {
        succeeds("./mysql -udrill -pdrill drill -e 'TABLE demo_load' | grep visits")
    });
    assert!(has_happened.await, "timed out waiting until the load runs");
    run("./mysql -e 'CREATE TABLE t (id SERIAL PRIMARY KEY)'");
    let write = "./mysql -Ne 'INSERT INTO t VALUES (); SELECT @@server_id'";
    for fault in ["partition", "freeze", "crash primary"] {
        run("./quorate status --wait 2m");
        let old_primary = run(write);
        assert_ne!(
            run(&format!("./quorate demo {fault} >&2; {write}")),
            old_primary,
            "{fault}"
        );
        run("./quorate demo heal");
    }
    run("./quorate status --wait 2m; ./quorate drill partition --for 2s --config n2/node.toml");
    assert!(!succeeds("./quorate demo crash 4"));
    // Without a majority, a client waits until a node returns.
    run(&format!(
        "./quorate demo crash 2 --for 4s; ./quorate demo freeze; {write}"
    ));
    assert_eq!(run("./mysql -Ne 'SELECT COUNT(*) FROM t'").trim(), "7");
    assert_eq!(demo.stop(Signal::INT), Some(0));
    assert!(sandbox.leftovers().is_empty(), "{:?}", sandbox.leftovers());
    assert!(!succeeds("grep dial n1/node.toml"));
}
