//! The demo is broken by hand, and tests the manual's example applications.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Output};
use std::time::Duration;

use quorate_tests::{DemoSandbox, checked_output, free_ports, python_with, wait_for};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::BINARY;
use crate::runtimes::runtime;

const TIMEOUT: Duration = Duration::from_secs(120);
const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/examples/deposits");
const BUGGY_PROGRAMS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/fault_testing");
const README: &str = include_str!("../../README.md");
/// Defines a shell function that runs a statement with the program's account.
const SQL: &str =
    r#"sql() { "$QUORATE" tool mysql -- --no-defaults -Nu "$MYSQL_USER" -e "USE app; $1"; }"#;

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

async fn python() -> PathBuf {
    python_with("deposits", &["PyMySQL==1.1.1"], "pymysql").await
}

/// Runs the README's command with further `options`, and with `script` as its program.
async fn run_example(sandbox: &DemoSandbox, script: &str, options: &str) -> Output {
    let line = README.lines().find(|line| line.ends_with("blind_retry.py"));
    let arguments = line.and_then(|line| line.strip_prefix("$ quorate demo "));
    let arguments = arguments
        .expect("the README has no example")
        .replace("python3", "\"$PYTHON\"")
        .replace("blind_retry.py", script);
    let mut shell = Command::new("sh");
    shell
        .args(["-c", &format!("\"$0\" demo {options} {arguments}"), BINARY])
        .env("PYTHON", python().await)
        .env("TMPDIR", sandbox.path())
        .current_dir(EXAMPLES);
    shell.output().expect("failed to run the demo")
}

fn run_shell(sandbox: &DemoSandbox, options: &[&str], script: &str) -> Output {
    let mut demo = sandbox.demo(options);
    demo.args(["--", "sh", "-c", &format!("{SQL}; {script}")]);
    demo.output().expect("failed to run the demo")
}

/// Asserts the exit code, and returns the report.
#[track_caller]
fn report_with_code(output: &Output, code: i32) -> String {
    let [report, errors] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    assert_eq!(output.status.code(), Some(code), "{report}{errors}");
    report.into_owned()
}

#[tokio::test]
async fn blind_retry_breaks_its_invariant_on_each_route() {
    let sandbox = DemoSandbox::new(BINARY).await;
    let report = report_with_code(&run_example(&sandbox, "blind_retry.py", "").await, 4);
    let failure = report.lines().find(|line| line.starts_with("FAILED"));
    // A slower machine fits more crashes into the run, and so doubles more deposits.
    let failure = failure.unwrap().trim_end_matches(char::is_numeric);
    assert!(README.contains(failure), "{report}");
    let output = run_example(&sandbox, "blind_retry.py", "--proxy --seed=7").await;
    assert!(report_with_code(&output, 4).contains("2013 (08007)"));
}

#[tokio::test]
async fn idempotency_key_passes_each_fault_on_each_route() {
    let sandbox = DemoSandbox::new(BINARY).await;
    let faults = "--faults=partition,crash,freeze,crash-mysqld,switchover";
    for (seed, route) in [(1, ""), (2, "--proxy"), (3, ""), (4, "--proxy")] {
        let options = format!("{faults} --seed={seed} {route}");
        report_with_code(&run_example(&sandbox, "idempotent.py", &options).await, 0);
    }
}

#[tokio::test]
async fn default_faults_expose_each_kind_of_bug() {
    let sandbox = DemoSandbox::new(BINARY).await;
    for (bug, code) in [
        ("continue_after_1213", 4),
        ("ignore_failed_commit", 4),
        ("never_reconnect", 3),
    ] {
        let invariant =
            "--invariant=SELECT SUM(balance) = 0 AND MAX(balance) % 40 = 0 FROM accounts";
        let mut demo = sandbox.demo(&["--repeat", "--proxy", "--schema=schema.sql", invariant]);
        demo.arg("--").arg(python().await);
        demo.args(["transfers.py", bug, "buggy"]);
        report_with_code(&demo.current_dir(BUGGY_PROGRAMS).output().unwrap(), code);
    }
}

/// Each run of the program is one login, so every port gets some after each fault.
#[tokio::test]
async fn driver_without_key_retrieval_logs_in_after_each_fault() {
    let (sandbox, node) = (DemoSandbox::new(BINARY).await, runtime("javascript").await);
    let program = "require('mysql2/promise').createConnection(process.env.DATABASE_URL).then(
        link => link.query('SELECT 1').catch(() => {}).then(() => link.destroy()),
        error => { if (error.code != 'PROTOCOL_CONNECTION_LOST') throw error })";
    for route in [&[][..], &["--proxy"]] {
        let mut demo = sandbox.demo(route);
        demo.args(["--repeat", "--faults=crash,crash-mysqld,freeze", "--seed=3"]);
        demo.envs(
            node.get_envs()
                .flat_map(|(name, value)| Some((name, value?))),
        );
        demo.args(["--", "node", "-e", program]);
        report_with_code(&demo.output().unwrap(), 0);
    }
}

#[tokio::test]
async fn crash_waits_for_a_rare_commit() {
    let sandbox = DemoSandbox::new(BINARY).await;
    let program = "sql 'CREATE TABLE t (id SERIAL PRIMARY KEY); INSERT INTO t VALUES ()'; sleep 4; \
                   ! sql 'INSERT INTO t VALUES ()'";
    let options = [
        "--faults=crash",
        "--warmup=2s",
        "--invariant=SELECT COUNT(*) = 2 FROM t",
    ];
    report_with_code(&run_shell(&sandbox, &options, program), 0);
}

#[tokio::test]
async fn short_program_fails_the_cases_of_the_faults_that_it_missed() {
    let sandbox = DemoSandbox::new(BINARY).await;
    let options = ["--faults=freeze,crash", "--junit=result.xml"];
    let program = "for _ in 1 2 3 4 5 6 7 8; do sql 'DO SLEEP(0.2)'; done";
    let report = report_with_code(&run_shell(&sandbox, &options, program), 6);
    assert!(report.contains("--repeat"), "{report}");
    let xml = std::fs::read_to_string(sandbox.path().join("result.xml")).unwrap();
    assert!(xml.contains(r#"tests="4" failures="1""#), "{xml}");
}

#[tokio::test]
async fn test_suite_may_do_anything_with_its_account() {
    let sandbox = DemoSandbox::new(BINARY).await;
    let setup = format!("--setup={SQL}; sql 'CREATE TABLE t (id INT PRIMARY KEY)'");
    let options = ["--faults=none", &setup];
    let cleanup = r#"set -e; sql 'TABLE t'
        for id in $(sql "SELECT id FROM information_schema.processlist WHERE user LIKE '%drill'"); do sql "KILL $id"; done
        sql "SET GLOBAL autocommit = 0, GLOBAL require_secure_transport = 1"; sleep 1
        sql "$(sql 'SHOW DATABASES' | grep -vxE 'mysql|sys|.*_schema' | sed 's/.*/DROP DATABASE &;/')""#;
    report_with_code(&run_shell(&sandbox, &options, cleanup), 0);
    let output = run_shell(
        &sandbox,
        &options,
        "sql 'TRUNCATE mysql.quorate_drill'; sleep 1; sql 'TRUNCATE mysql.quorate_drill'",
    );
    assert!(report_with_code(&output, 3).contains("`TRUNCATE mysql"));
}

#[tokio::test]
async fn mistakes_in_the_options_end_the_run_before_any_fault() {
    let sandbox = DemoSandbox::new(BINARY).await;
    let program = "touch started; while sleep 0.1; do sql 'DO 1'; done";
    for (option, starts_program) in [
        ("--setup=false", false),
        ("--invariant=SELCT 1", false),
        ("--invariant=SELECT 1, 1", false),
        ("--invariant=SELECT n = 1 FROM misspelt", true),
    ] {
        let output = run_shell(&sandbox, &["--setup=true", option], program);
        let report = report_with_code(&output, 1);
        assert!(!report.contains("(primary)"), "{report}");
        assert_eq!(sandbox.path().join("started").exists(), starts_program);
    }
}

#[tokio::test]
async fn exit_code_names_the_cause() {
    let sandbox = DemoSandbox::new(BINARY).await;
    for (program, code) in [
        ("true", 6),
        ("exit 4", 3),
        ("kill -9 $(cat quorate-*/n2/quorate.pid)", 5),
    ] {
        report_with_code(&run_shell(&sandbox, &["--repeat"], program), code);
        assert_eq!(sandbox.leftovers().len(), usize::from(code == 5));
    }
}

#[tokio::test]
async fn signal_during_a_freeze_leaves_nothing_behind() {
    let sandbox = DemoSandbox::new(BINARY).await;
    let program = r#"trap '' TERM; "$QUORATE" tool mysql -- --no-defaults -u "$MYSQL_USER" -e 'DO SLEEP(5)'; env -i sleep 600"#;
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
