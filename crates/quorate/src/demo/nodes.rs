//! Starts, monitors and stops the demo's node processes.

use std::fs::OpenOptions;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process};

use super::dir::DemoDir;

/// How long a node may take to drain, hand over and shut down its mysqld before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(40);

struct NodeProcess {
    id: u16,
    child: Child,
    exit_status: Option<ExitStatus>,
}

/// The node processes that the demo started. Dropping this kills those that are still running.
pub(super) struct DemoNodes {
    processes: Vec<NodeProcess>,
    /// The environment variable that marks the demo's processes.
    marker: (&'static str, String),
}

impl DemoNodes {
    pub(super) fn new(marker: (&'static str, String)) -> Self {
        Self {
            processes: Vec::new(),
            marker,
        }
    }

    /// Starts a node as a child process, unless the previous one is still running.
    pub(super) fn start(
        &mut self,
        demo_dir: &DemoDir,
        id: u16,
        bootstrap: bool,
    ) -> anyhow::Result<()> {
        if self
            .running()
            .any(|process| process.id == id && matches!(process.child.try_wait(), Ok(None)))
        {
            return Ok(());
        }
        let node_dir = demo_dir.node_dir(id);
        let log = node_dir.join("quorate.log");
        let log_file = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&log)
            .with_context(|| format!("failed to open {}", log.display()))?;
        let mut command = Command::new(super::own_binary()?);
        command
            .envs([self.marker.clone()])
            .arg("node")
            .arg("--config")
            .arg(node_dir.join("node.toml"));
        if bootstrap {
            command.arg("--bootstrap");
        }
        // With each node in its own session, Ctrl-C reaches only the demo, which then stops the
        // nodes. The kernel also shares CPU time between the nodes as if they were separate
        // machines.
        command.arg("--own-session");
        let child = command
            .stdin(Stdio::null())
            .stdout(log_file.try_clone()?)
            .stderr(log_file)
            .spawn()
            .with_context(|| format!("failed to start node {id}"))?;
        self.processes.retain(|process| process.id != id);
        self.processes.push(NodeProcess {
            id,
            child,
            exit_status: None,
        });
        self.processes.sort_by_key(|process| process.id);
        Ok(())
    }

    /// Kills a node if the demo has started it. [`Self::poll_exited`] does not report that.
    pub(super) fn kill(&mut self, id: u16) {
        for process in self.running().filter(|process| process.id == id) {
            let _ = process.child.kill();
            process.exit_status = process.child.wait().ok();
        }
    }

    /// Returns the nodes that have exited since the last call.
    pub(super) fn poll_exited(&mut self) -> Vec<(u16, ExitStatus)> {
        let mut exited = Vec::new();
        for process in self.running() {
            // Ignore errors: they would mean that the child was already reaped elsewhere.
            if let Ok(Some(status)) = process.child.try_wait() {
                process.exit_status = Some(status);
                exited.push((process.id, status));
            }
        }
        exited
    }

    fn running(&mut self) -> impl DoubleEndedIterator<Item = &mut NodeProcess> {
        let all = self.processes.iter_mut();
        all.filter(|process| process.exit_status.is_none())
    }

    /// Stops the nodes one at a time in reverse order, so that leadership moves towards node 1
    /// instead of circling. A node that does not stop in time is killed when `self` is dropped.
    pub(super) async fn stop(&mut self) {
        for process in self.running().rev() {
            // The process may have just exited. The loop below reaps it.
            let _ = kill_process(Pid::from_child(&process.child), Signal::TERM);
            let deadline = tokio::time::Instant::now() + STOP_TIMEOUT;
            loop {
                if let Ok(Some(status)) = process.child.try_wait() {
                    println!("  node {} stopped ({status})", process.id);
                    process.exit_status = Some(status);
                    break;
                }
                if tokio::time::Instant::now() > deadline {
                    println!("  node {} did not stop in time; killing it", process.id);
                    break;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

impl Drop for DemoNodes {
    fn drop(&mut self) {
        for process in self.running() {
            // The child has not been reaped yet, so its PID cannot have been reused.
            let _ = process.child.kill();
            let _ = process.child.wait();
        }
    }
}
