//! Cleans up after a demo, even after one that was killed.
//!
//! A second process reads the latest [`CleanupPlan`] from a pipe, and executes it when the demo's end of the pipe
//! closes. It recognizes the demo's processes by an environment variable that they inherit, because nodes and servers
//! leave their process group.

use std::cell::RefCell;
use std::io::{ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use quorate_client::cluster::demo_location::MARKER_FILE;
use quorate_client::output::interrupt::InterruptListener;
use quorate_config::Secrets;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{dir, scripts};

const MARKER_VARIABLE: &str = "QUORATE_DEMO_RUN";
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Serialize, Deserialize)]
pub(super) struct CleanupPlan {
    dir: PathBuf,
    base_port: u16,
    /// The value of the variable, which is unique to this run.
    marker: String,
    pub(super) kills_processes: bool,
    /// The process group of the user's program, whose processes may clear their environment.
    pub(super) program_group: Option<i32>,
    pub(super) deletes_dir: bool,
}

/// The demo's handle of the second process. Dropping it executes the plan, and waits for that.
pub(super) struct Cleanup {
    plan: RefCell<CleanupPlan>,
    process: Child,
}

impl Cleanup {
    pub(super) fn start(dir: &Path, base_port: u16) -> anyhow::Result<Self> {
        let marker = Secrets::generate()?.control.expose().to_owned();
        let process = Command::new(super::own_binary()?)
            .args(["demo", "clean-up"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .context("failed to start the process that cleans up after the demo")?;
        let plan = CleanupPlan {
            dir: dir.to_owned(),
            base_port,
            marker,
            kills_processes: true,
            program_group: None,
            deletes_dir: false,
        };
        let plan = RefCell::new(plan);
        let cleanup = Self { plan, process };
        cleanup.update(|_| {});
        Ok(cleanup)
    }

    /// Returns the name and the value of the variable that each process of the demo must have.
    pub(super) fn marker(&self) -> (&'static str, String) {
        (MARKER_VARIABLE, self.plan.borrow().marker.clone())
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut CleanupPlan)) {
        let plan = &mut *self.plan.borrow_mut();
        change(plan);
        if let (Some(mut pipe), Ok(line)) =
            (self.process.stdin.as_ref(), serde_json::to_string(plan))
            && let Err(error) = writeln!(pipe, "{line}")
        {
            eprintln!(
                "quorate: failed to reach the process that cleans up after the demo: {error}"
            );
        }
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        // `wait` closes the pipe first.
        let _ = self.process.wait();
    }
}

/// The main function of the second process.
pub(super) async fn run() -> anyhow::Result<()> {
    // Signals that are meant for the demo, or for its process group, must not end this process.
    let _ignored = InterruptListener::new()?;
    let _ = rustix::process::setsid();
    let lines = std::io::stdin().lines().map_while(Result::ok);
    let plan = lines
        .filter_map(|line| serde_json::from_str(&line).ok())
        .last();
    let Some(plan): Option<CleanupPlan> = plan else {
        return Ok(());
    };
    if let Some(group) = plan.program_group.and_then(Pid::from_raw) {
        let _ = kill_process_group(group, Signal::KILL);
    }
    if plan.kills_processes {
        let killed = timeout(EXIT_TIMEOUT, plan.kill_processes()).await;
        killed.context("some of the demo's processes have not exited")??;
    }
    if plan.deletes_dir && plan.dir.join(MARKER_FILE).is_file() {
        return std::fs::remove_dir_all(&plan.dir)
            .with_context(|| format!("failed to delete {}", plan.dir.display()));
    }
    // Nodes that are started by hand must not need the demo's relays.
    dir::remove_relays(&plan.dir)?;
    Ok(scripts::write_options(
        &plan.dir,
        super::NodePorts::for_node(plan.base_port, 1).number(super::PortKind::ReadWrite),
    )?)
}

impl CleanupPlan {
    /// Repeats the search until it finds nothing, because a process can start another before it is killed.
    async fn kill_processes(&self) -> std::io::Result<()> {
        let mut dying: Vec<PathBuf> = Vec::new();
        loop {
            dying.retain(|process| !has_exited(process));
            for entry in std::fs::read_dir("/proc")?.flatten() {
                let pid = entry
                    .file_name()
                    .to_string_lossy()
                    .parse()
                    .ok()
                    .and_then(Pid::from_raw);
                if pid.is_some_and(|pid| {
                    self.owns(&entry.path()) && kill_process(pid, Signal::KILL).is_ok()
                }) {
                    dying.push(entry.path());
                }
            }
            if dying.is_empty() {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn owns(&self, process: &Path) -> bool {
        let has_entry = |file, prefix: &[u8]| {
            let entries = std::fs::read(process.join(file));
            entries.map(|entries| {
                entries
                    .split(|byte| *byte == 0)
                    .any(|entry| entry.starts_with(prefix))
            })
        };
        match has_entry(
            "environ",
            format!("{MARKER_VARIABLE}={}", self.marker).as_bytes(),
        ) {
            // Some distributions give mysqld a capability, which hides its environment.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                let option = [b"--datadir=", self.dir.as_os_str().as_bytes(), b"/"].concat();
                has_entry("cmdline", &option).unwrap_or(false)
            }
            found => found.unwrap_or(false),
        }
    }
}

/// Returns whether a process is gone, or is a zombie without other threads.
fn has_exited(process: &Path) -> bool {
    let status = std::fs::read_to_string(process.join("status"));
    status.map_or(true, |status| {
        status.contains("State:\tZ") && status.contains("Threads:\t1\n")
    })
}
