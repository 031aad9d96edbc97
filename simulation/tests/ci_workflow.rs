//! Runs the shell steps of the GitHub Actions workflow in the manual, with fewer and shorter simulations.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Output};

use tempfile::TempDir;

const WORKFLOW: &str = include_str!("../../docs/examples/simulation.yml");

/// Returns the lines of `text` that follow `header` and are indented further than it.
fn block<'a>(text: &'a str, header: &str) -> Vec<&'a str> {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let mut lines = text.lines().skip_while(|line| line.trim() != header);
    let first = lines.next();
    let depth = indent(first.unwrap_or_else(|| panic!("the workflow has no `{header}`")));
    lines.take_while(|line| indent(line) > depth).collect()
}

/// Returns the shell script of the workflow step with this ID.
fn script(id: &str) -> String {
    let mut steps = WORKFLOW.split("\n      - ");
    let step = steps.find(|step| step.contains(&format!(" id: {id}\n")));
    block(step.expect("the step exists"), "run: |").join("\n")
}

/// A working directory in the state that the build step leaves, and the job's environment.
struct Job {
    dir: TempDir,
    env: BTreeMap<&'static str, &'static str>,
}

impl Job {
    fn new(mutation: &'static str) -> Self {
        let dir = tempfile::tempdir().expect("create a directory");
        let release = dir.path().join("target/release");
        std::fs::create_dir_all(&release).expect("create the target directory");
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_sim"), release.join("sim"))
            .expect("link sim");
        let variables = block(WORKFLOW, "env:").into_iter();
        let mut env: BTreeMap<_, _> = variables
            .filter_map(|line| line.trim().split_once(": "))
            .collect();
        for (name, value) in [
            ("SCENARIO", "isolated-primary"),
            ("SEEDS", "2"),
            ("FAULT_SECONDS", "2"),
            ("RUN_NUMBER", "2"),
            ("MUTATION", mutation),
        ] {
            let default = env.insert(name, value);
            assert!(default.is_some(), "the workflow does not set {name}");
        }
        Self { dir, env }
    }

    /// Runs a step with the options that GitHub uses for `shell: bash`.
    fn run(&self, id: &str) -> Output {
        assert!(block(WORKFLOW, "defaults:").contains(&"    shell: bash"));
        Command::new("bash")
            .args(["--noprofile", "--norc", "-eo", "pipefail", "-c"])
            .arg(script(id))
            .envs(&self.env)
            .current_dir(&self.dir)
            .output()
            .expect("run bash")
    }

    fn result(&self, name: &str) -> String {
        let text = std::fs::read_to_string(self.dir.path().join("results").join(name));
        text.unwrap_or_else(|error| panic!("failed to read results/{name}: {error}"))
    }
}

/// A release build takes minutes, so this test only compares the command with the package.
#[test]
fn build_step_names_this_package_and_keeps_its_rustflags() {
    let package = env!("CARGO_PKG_NAME");
    let sim = Path::new(env!("CARGO_BIN_EXE_sim")).file_name();
    let sim = sim.expect("a file name").display();
    assert!(script("build").contains(&format!("--release -p {package} --bin {sim}")));
    assert!(!Job::new("").env.contains_key("RUSTFLAGS"));
}

#[test]
#[ignore = "long tier"]
fn job_passes_without_a_mutation() {
    let job = Job::new("");
    for id in ["scenarios", "seeds"] {
        let output = job.run(id);
        assert!(output.status.success(), "{id}: {output:?}");
    }
    assert!(!job.result("summary.txt").is_empty());
}

#[test]
fn failing_seeds_fail_the_job_and_are_replayed() {
    let job = Job::new("ack-before-acceptance");
    let seeds = job.run("seeds");
    assert_eq!(seeds.status.code(), Some(1), "{seeds:?}");
    let summary = job.result("summary.txt");
    assert_eq!(summary.as_bytes(), seeds.stdout);

    let replay = job.run("replay");
    assert!(replay.status.success(), "{replay:?}");
    // The second run of the workflow continues after the two seeds of the first.
    for seed in [3, 4] {
        // A failure report has six lines: the violation, the commit, three nodes and the replay command.
        let trace = job.result(&format!("seed-{seed}.txt"));
        let lines: Vec<&str> = trace.lines().collect();
        let report = lines.last_chunk::<6>().expect("a report").join("\n");
        assert!(report.contains(&format!("-- replay {seed} ")), "{report}");
        assert!(summary.contains(&report), "{report}\nis not in\n{summary}");
        for extension in ["html", "log"] {
            assert!(!job.result(&format!("seed-{seed}.{extension}")).is_empty());
        }
    }
}
