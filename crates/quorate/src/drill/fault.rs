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

/// A killed process is gone after a moment; on a busy disk it takes longer.
const GONE_WAIT: Duration = Duration::from_secs(30);
const LOOK: Duration = Duration::from_millis(20);
/// What wakes the processes if this one was killed waits for so much longer.
const SPARE: Duration = Duration::from_secs(5);

/// A failure that may begin at once.
pub(super) enum Fault {
    Kill(Node, Start),
    Hang(Node, Duration),
    Cut(Cut),
}

/// The processes of a node.
pub(super) struct Node {
    sidecar: Process,
    /// A witness has none.
    server: Option<Process>,
    pid_file: PathBuf,
}

impl Node {
    fn find(config: &Config) -> anyhow::Result<Self> {
        let pid_file = config.pid_file();
        let sidecar = Process::find(&pid_file, OsStr::new("node"))?;
        let sidecar = sidecar.context("the node does not run on this machine")?;
        let folder = config.mysql_dir();
        let server = Process::find(&config.mysqld_pid_file(), folder.as_os_str())?;
        ensure!(
            server.is_some() || config.witness,
            "the node's mysqld does not run: see `quorate status`"
        );
        Ok(Self {
            sidecar,
            server,
            pid_file,
        })
    }

    fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        // The sidecar first: it would begin to repair.
        self.sidecar.signal(signal)?;
        self.server
            .as_ref()
            .map_or(Ok(()), |server| server.signal(signal))
    }

    /// Whether somebody has started another sidecar.
    fn is_back(&self) -> bool {
        let found = Process::find(&self.pid_file, OsStr::new("node"));
        found.is_ok_and(|found| found.is_some_and(|found| found.id != self.sidecar.id))
    }
}

impl Fault {
    /// Whether it is known that a service manager ends it, long before its time.
    pub(super) fn ends_by_itself(&self) -> bool {
        matches!(self, Self::Kill(_, start) if start.is_service)
    }

    /// Finds out whether it is possible, and changes nothing.
    pub(super) fn prepare(how: How, config: &Config, lasts: Duration) -> anyhow::Result<Self> {
        let node = Node::find(config)?;
        Ok(match how {
            How::Kill => {
                let start = Start::of(&node.sidecar)?;
                Self::Kill(node, start)
            }
            How::Hang => Self::Hang(node, lasts),
            How::Cut => Self::Cut(Cut::prepare(config, lasts)?),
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

/// Sees to it that the processes go on although this one was killed.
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
        .context("start what would wake the node if this drill is killed")
}

/// A failure that is there.
pub(super) enum Failed {
    Killed(Node, Start),
    Stopped(Node, Child),
    Cut(Cut),
}

impl Failed {
    /// Returns when somebody else has ended it: there are many service managers.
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
                // Both, whatever became of one.
                let sidecar = node.sidecar.signal(Signal::CONT);
                if let Some(server) = &node.server {
                    // The sidecar may have killed a server that hung.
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
                true => "its service manager does not start it again: start its unit",
                false => "its killed process does not end",
            }
        );
        sleep(LOOK).await;
    }
    match node.is_back() {
        true => Ok(()),
        false => start.start(),
    }
}
