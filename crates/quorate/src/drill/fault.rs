//! The faults that a drill can inject (kill, hang and network partition), and how each one is
//! undone.

use std::ffi::OsStr;
use std::future::pending;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_node::config::Config;
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use super::How;
use super::cut::Cut;
use super::process::{Process, Start};

/// How long to wait for a killed node to exit, which can be slow on a busy disk, or for its service
/// manager to restart it.
const GONE_WAIT: Duration = Duration::from_secs(30);
const LOOK: Duration = Duration::from_millis(20);
/// How long after the planned end of a hang the fallback process sends SIGCONT, in case the drill
/// was killed.
const SPARE: Duration = Duration::from_secs(5);

/// A fault that has been validated and is ready to be injected.
pub(super) enum Fault {
    Kill(Node, Start),
    Hang(Node, Duration),
    Cut(Cut),
}

/// The sidecar and mysqld processes of the local node.
pub(super) struct Node {
    sidecar: Process,
    /// The mysqld process. `None` on a witness.
    server: Option<Process>,
    pid_file: PathBuf,
}

impl Node {
    fn find(config: &Config) -> anyhow::Result<Self> {
        let pid_file = config.pid_file();
        let sidecar = Process::find(&pid_file, OsStr::new("node"))?;
        let sidecar = sidecar.context("the node is not running on this machine")?;
        let folder = config.mysql_dir();
        let server = Process::find(&config.mysqld_pid_file(), folder.as_os_str())?;
        ensure!(
            server.is_some() || config.witness,
            "the node's mysqld is not running; see `quorate status`"
        );
        Ok(Self {
            sidecar,
            server,
            pid_file,
        })
    }

    fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        // Signal the sidecar first. Otherwise it would start to repair mysqld.
        self.sidecar.signal(signal)?;
        self.server
            .as_ref()
            .map_or(Ok(()), |server| server.signal(signal))
    }

    /// Returns whether a new sidecar process has been started in place of the original one.
    fn is_back(&self) -> bool {
        let found = Process::find(&self.pid_file, OsStr::new("node"));
        found.is_ok_and(|found| found.is_some_and(|found| found.id != self.sidecar.id))
    }
}

impl Fault {
    /// Returns whether a service manager is known to restart the node, which ends the fault early.
    pub(super) fn ends_by_itself(&self) -> bool {
        matches!(self, Self::Kill(_, start) if start.is_service)
    }

    /// Checks that the fault can be injected, without changing anything.
    pub(super) fn prepare(how: How, config: &Config, lasts: Duration) -> anyhow::Result<Self> {
        let node = Node::find(config)?;
        Ok(match how {
            How::Kill => {
                let start = Start::of(&node.sidecar)?;
                Self::Kill(node, start)
            }
            How::Hang => Self::Hang(node, lasts),
            How::Partition => Self::Cut(Cut::prepare(config, lasts)?),
        })
    }

    pub(super) fn begin(self) -> anyhow::Result<Failed> {
        match self {
            Self::Kill(node, start) => {
                node.signal(Signal::KILL)?;
                Ok(Failed::Killed(node, start))
            }
            Self::Hang(node, lasts) => {
                let waker = wake_later(&node, lasts + SPARE)?;
                if let Err(error) = node.signal(Signal::STOP) {
                    node.signal(Signal::CONT)?;
                    return Err(error);
                }
                Ok(Failed::Stopped(node, waker))
            }
            Self::Cut(cut) => {
                cut.begin()?;
                Ok(Failed::Cut(cut))
            }
        }
    }
}

/// Spawns a shell that sends SIGCONT to the node's processes after a delay, so that they resume
/// even if the drill is killed.
fn wake_later(node: &Node, after: Duration) -> anyhow::Result<Child> {
    let ids = [Some(&node.sidecar), node.server.as_ref()]
        .into_iter()
        .flatten();
    let ids = ids.map(|process| process.id.as_raw_nonzero().to_string());
    let script = "trap '' HUP INT TERM; sleep \"$1\"; shift; kill -CONT \"$@\"";
    Command::new("sh")
        .args(["-c", script, "sh"])
        .arg(format!("{:.3}", after.as_secs_f64()))
        .args(ids)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .context("failed to start the fallback process that resumes the node if the drill is killed")
}

/// A fault that has been injected and not yet undone.
pub(super) enum Failed {
    Killed(Node, Start),
    Stopped(Node, Child),
    Cut(Cut),
}

impl Failed {
    /// Resolves when something else has restarted the killed node, for example a service manager
    /// that was not detected. Never resolves for other faults.
    pub(super) async fn ended(&self) {
        match self {
            Self::Killed(node, _) => {
                while !node.is_back() {
                    sleep(LOOK).await;
                }
            }
            Self::Stopped(..) | Self::Cut(_) => pending().await,
        }
    }

    pub(super) async fn heal(self) -> anyhow::Result<()> {
        match self {
            Self::Killed(node, start) => start_again(&node, start).await,
            Self::Stopped(node, mut waker) => {
                // Resume both processes, even if signalling one of them fails.
                let sidecar = node.sidecar.signal(Signal::CONT);
                if let Some(server) = &node.server {
                    // The sidecar may already have killed the hung mysqld.
                    let _ = server.signal(Signal::CONT);
                }
                let _ = waker.kill();
                let _ = waker.wait();
                sidecar
            }
            Self::Cut(cut) => cut.end(),
        }
    }
}

async fn start_again(node: &Node, start: Start) -> anyhow::Result<()> {
    let deadline = Instant::now() + GONE_WAIT;
    while !node.is_back() && (node.sidecar.is_alive() || start.is_service) {
        ensure!(
            Instant::now() < deadline,
            match start.is_service {
                true => "the service manager did not restart the node; start its unit manually",
                false => "the killed node process did not exit",
            }
        );
        sleep(LOOK).await;
    }
    match node.is_back() {
        true => Ok(()),
        false => start.start(),
    }
}
