//! The faults that a drill can inject (kill, hang and network partition), and how each one is
//! undone.

use std::future::pending;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_config::Config;
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use super::FaultKind;
use super::partition::NetworkPartition;
use crate::machine::process::{NodeProcesses, ProcessLaunchSpec};

/// How long to wait for a killed node to exit, which can be slow on a busy disk, or for its service
/// manager to restart it.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long after the planned end of a hang the fallback process sends SIGCONT, in case the drill
/// was killed.
const RESUME_GRACE: Duration = Duration::from_secs(5);

/// A fault that has been validated and is ready to be injected.
pub(super) enum FaultReadyToInject {
    Kill(NodeProcesses, ProcessLaunchSpec),
    Hang(NodeProcesses, Duration),
    Partition(NetworkPartition),
}

impl FaultReadyToInject {
    /// Returns whether a service manager is known to restart the node, which ends the fault early.
    pub(super) fn is_restarted_by_service(&self) -> bool {
        matches!(self, Self::Kill(_, launch) if launch.is_service)
    }

    /// Checks that the fault can be injected, without changing anything.
    pub(super) fn prepare(
        kind: FaultKind,
        config: &Config,
        duration: Duration,
    ) -> anyhow::Result<Self> {
        let node = NodeProcesses::find(config)?;
        ensure!(
            node.server.is_some() || config.witness,
            "the node's mysqld is not running; see `quorate status`"
        );
        Ok(match kind {
            FaultKind::Kill => {
                let launch = ProcessLaunchSpec::from_process(&node.sidecar)?;
                Self::Kill(node, launch)
            }
            FaultKind::Hang => Self::Hang(node, duration),
            FaultKind::Partition => Self::Partition(NetworkPartition::prepare(config, duration)?),
        })
    }

    pub(super) fn inject(self) -> anyhow::Result<ActiveFault> {
        match self {
            Self::Kill(node, launch) => {
                node.signal(Signal::KILL)?;
                Ok(ActiveFault::Killed(node, launch))
            }
            Self::Hang(node, duration) => {
                let resumer = spawn_resumer(&node, duration + RESUME_GRACE)?;
                if let Err(error) = node.signal(Signal::STOP) {
                    node.signal(Signal::CONT)?;
                    return Err(error);
                }
                Ok(ActiveFault::Frozen(node, resumer))
            }
            Self::Partition(partition) => {
                partition.install()?;
                Ok(ActiveFault::Partitioned(partition))
            }
        }
    }
}

/// Spawns a shell that sends SIGCONT to the node's processes after a delay, so that they resume
/// even if the drill is killed.
fn spawn_resumer(node: &NodeProcesses, delay: Duration) -> anyhow::Result<Child> {
    let pids = [Some(&node.sidecar), node.server.as_ref()]
        .into_iter()
        .flatten();
    let pids = pids.map(|process| process.id.as_raw_nonzero().to_string());
    let script = "trap '' HUP INT TERM; sleep \"$1\"; shift; kill -CONT \"$@\"";
    Command::new("sh")
        .args(["-c", script, "sh"])
        .arg(format!("{:.3}", delay.as_secs_f64()))
        .args(pids)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .context(
            "failed to start the fallback process that resumes the node if the drill is killed",
        )
}

/// A fault that has been injected and not yet undone.
pub(super) enum ActiveFault {
    Killed(NodeProcesses, ProcessLaunchSpec),
    Frozen(NodeProcesses, Child),
    Partitioned(NetworkPartition),
}

impl ActiveFault {
    /// Resolves when something else has restarted the killed node, for example a service manager
    /// that was not detected. Never resolves for other faults.
    pub(super) async fn wait_for_restart(&self) {
        match self {
            Self::Killed(node, _) => {
                while !node.was_restarted() {
                    sleep(POLL_INTERVAL).await;
                }
            }
            Self::Frozen(..) | Self::Partitioned(_) => pending().await,
        }
    }

    pub(super) async fn heal(self) -> anyhow::Result<()> {
        match self {
            Self::Killed(node, launch) => restart_node(&node, launch).await,
            Self::Frozen(node, mut resumer) => {
                // Resume both processes, even if signalling one of them fails.
                let sidecar = node.sidecar.signal(Signal::CONT);
                if let Some(server) = &node.server {
                    // The sidecar may already have killed the hung mysqld.
                    let _ = server.signal(Signal::CONT);
                }
                let _ = resumer.kill();
                let _ = resumer.wait();
                sidecar
            }
            Self::Partitioned(partition) => partition.remove(),
        }
    }
}

async fn restart_node(node: &NodeProcesses, launch: ProcessLaunchSpec) -> anyhow::Result<()> {
    let deadline = Instant::now() + RESTART_TIMEOUT;
    while !node.was_restarted() && (node.sidecar.is_alive() || launch.is_service) {
        ensure!(
            Instant::now() < deadline,
            match launch.is_service {
                true => "the service manager did not restart the node; start its unit manually",
                false => "the killed node process did not exit",
            }
        );
        sleep(POLL_INTERVAL).await;
    }
    match node.was_restarted() {
        true => Ok(()),
        false => launch.spawn(),
    }
}
