//! `quorate node`.

mod put_back;
mod readiness;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use quorate_node::Node;
use quorate_node::config::{Config, Secrets};
use quorate_node::telemetry::Messages;
use quorate_types::NodeId;
use tokio::runtime::{Builder, Handle};
use tokio::signal::unix::{SignalKind, signal};

use crate::files::access;
use crate::machine::open_files;
use crate::machine::parts::{server_parts, witness_parts};

/// Before others on the machine, as far as it is allowed: every commit waits for the sidecars, a
/// lease ends when heartbeats are late, and what they need of a processor is little.
const NICE: i32 = -10;

/// How long the ports' sessions may take to end with the process.
const DRAIN: Duration = Duration::from_secs(1);

/// Run one node: the sidecar of one MySQL server.
///
/// It starts the server, replicates what it commits, and fails over. SIGTERM hands leadership to
/// another node first, then stops the server cleanly.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// The node's configuration, in TOML. Every mistake in it is reported with its line.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Found a new cluster with this node as its first member: once, on one node only.
    #[arg(long)]
    pub(crate) bootstrap: bool,
    /// Run in a session of its own: nodes that share a machine then share its processors as
    /// services do, and a terminal's signals do not reach them.
    #[arg(long)]
    pub(crate) own_session: bool,
}

pub(crate) fn run(args: &NodeArgs) -> anyhow::Result<()> {
    let config = Config::load(&args.config)?;
    let secrets = Secrets::load(&config.secrets)?;
    let copy = crate::machine::parts::first_copy_dir(&config);
    // The cluster would be empty, and take writes.
    anyhow::ensure!(
        !copy.exists() || config.mysql_dir().exists(),
        "a first copy runs or was interrupted: let `quorate follow copy` finish, or remove {}",
        copy.display()
    );
    let closed = access::close(&config.dir)?;
    let messages = quorate_node::telemetry::init(&config.log)?;
    if closed {
        tracing::info!(dir = %config.dir.display(), "closed to other users of this machine");
    }
    if let Some(finding) = access::open_socket(&config) {
        tracing::warn!("{finding}");
    }
    open_files::allow_many();
    if let Some((what, advice)) = open_files::too_few() {
        tracing::warn!("{what}: {advice}");
    }
    let main = Builder::new_multi_thread()
        .worker_threads(workers())
        .enable_all()
        .thread_name("quorate")
        .build()?;
    if args.own_session {
        // Fails where it leads a group of processes, so where a service manager or a shell gave it
        // what it needs.
        let _ = rustix::process::setsid();
    }
    prefer_session();
    let raft = RaftThread::start()?;
    let reload = Reload {
        messages,
        file: config.secrets.clone(),
        secrets: secrets.clone(),
    };
    let (id, log) = (config.node, config.raft_dir());
    let start = start(config, secrets, args.bootstrap, &raft.handle);
    let ended = main.block_on(serve(id, start, &reload));
    raft.stop();
    main.shutdown_timeout(DRAIN);
    match ended? {
        Ended::Asked => Ok(()),
        Ended::OldFolder => {
            put_back::set_aside(&log)?;
            // Its last messages are written.
            drop(reload);
            Err(put_back::start_again())
        }
    }
}

/// Threads that serve clients and replicas: as many as half of the processors. The rest are for the
/// server, and each of these that is woken wakes another to look for more to do.
fn workers() -> usize {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    processors.div_ceil(2)
}

/// Linux shares processors out between sessions first (`sched_autogroup_enabled`), and between their
/// threads then. A session that others may be in is left as it is.
fn prefer_session() {
    if std::fs::read_to_string("/proc/self/stat").is_ok_and(|stat| leads_session(&stat)) {
        // Not allowed, or no such thing here: nothing but time depends on it.
        let _ = std::fs::write("/proc/self/autogroup", NICE.to_string());
    }
}

/// Whether a process leads its session, from its line in `/proc` (`proc_pid_stat(5)`). The session
/// is 0 for one that was begun outside of the container, which `rustix`'s `getsid` panics at.
fn leads_session(stat: &str) -> bool {
    // The name between may hold anything, also brackets and spaces.
    let ends = (stat.split_once(" ("), stat.rsplit_once(") "));
    let (Some((id, _)), Some((_, rest))) = ends else {
        return false;
    };
    rest.split(' ').nth(3) == Some(id)
}

/// Raft's runtime: one thread, so that its tasks wake each other without a system call.
struct RaftThread {
    handle: Handle,
    stop: tokio::sync::oneshot::Sender<()>,
    ended: std::thread::JoinHandle<()>,
}

impl RaftThread {
    fn start() -> anyhow::Result<Self> {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .thread_name("raft-blocking")
            .build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let ended = std::thread::Builder::new()
            .name("raft".to_owned())
            .spawn(move || {
                // Of this thread and those that it starts. Again, nothing but time depends on it.
                let _ = rustix::process::setpriority_process(None, NICE);
                // A sender that is gone ends it too.
                let _ = runtime.block_on(stopped);
                runtime.shutdown_timeout(DRAIN);
            })?;
        Ok(Self {
            handle,
            stop,
            ended,
        })
    }

    fn stop(self) {
        drop(self.stop);
        if self.ended.join().is_err() {
            tracing::error!("Raft's thread panicked");
        }
    }
}

/// What SIGHUP changes without a restart.
struct Reload {
    messages: Messages,
    /// With the passwords, and what it held at the start.
    file: PathBuf,
    secrets: Secrets,
}

impl Reload {
    fn all(&self, node: &Node) {
        self.messages.reopen();
        match node.reload_certificates() {
            Ok(true) => tracing::info!("new connections use the certificates as they are now"),
            Ok(false) => {}
            Err(error) => tracing::error!(
                error = &error as &dyn std::error::Error,
                "the certificates stay as they were: correct the files, and send SIGHUP again"
            ),
        }
        // The accounts have them too, so they change with a restart of each node.
        match Secrets::load(&self.file) {
            Ok(secrets) if secrets == self.secrets => {}
            Ok(_) => tracing::info!("there are new passwords: they count from the next start on"),
            Err(error) => tracing::error!(
                error = &error as &dyn std::error::Error,
                "the next start would fail: its passwords cannot be read"
            ),
        }
    }
}

/// Why a node ended that may.
enum Ended {
    Asked,
    /// Its Raft folder is an older copy: it goes on with a new one.
    OldFolder,
}

async fn serve(
    id: NodeId,
    start: impl Future<Output = anyhow::Result<Node>>,
    reload: &Reload,
) -> anyhow::Result<Ended> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let runs = readiness::tell_when_ready(id);
    let mut start = std::pin::pin!(start);
    let mut is_old = false;
    let mut node = loop {
        tokio::select! {
            biased;
            _ = terminate.recv() => return Ok(Ended::Asked),
            _ = interrupt.recv() => return Ok(Ended::Asked),
            _ = hangup.recv() => {
                // A start may wait for long: what it has read is read again after it.
                reload.messages.reopen();
                is_old = true;
            }
            node = &mut start => break node?,
        }
    };
    let _ = runs.send(node.view());
    if is_old {
        reload.all(&node);
    }
    loop {
        tokio::select! {
            biased;
            fatal = node.failed() => {
                if fatal.is_old_folder() {
                    return Ok(Ended::OldFolder);
                }
                return Err(fatal).context("this node can no longer keep its promises");
            }
            _ = terminate.recv() => tracing::info!("asked to stop"),
            _ = interrupt.recv() => tracing::info!("interrupted"),
            _ = hangup.recv() => {
                reload.all(&node);
                continue;
            }
        }
        node.stop().await;
        return Ok(Ended::Asked);
    }
}

async fn start(
    config: Config,
    secrets: Secrets,
    bootstrap: bool,
    raft: &Handle,
) -> anyhow::Result<Node> {
    let parts = match config.witness {
        true => witness_parts(&config, raft)?,
        false => server_parts(&config, raft).await?,
    };
    let started = Box::pin(Node::start(config, secrets, parts, bootstrap)).await;
    started.context("start the node")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_leads_a_session_is_read_from_its_line() {
        let own = [
            "12 (quorate) S 1 12 12 34816 12",
            "12 (a) S (b) S 1 12 12 0 -1",
        ];
        let not = [
            "12 (quorate) S 1 12 7 34816 12",
            "12 (of a session outside) S 0 0 0 0 -1",
            "12 (1 1 12 12) S 1 12 7 0 -1",
            "12 (torn) S 1",
            "12",
            "",
        ];
        assert!(own.iter().all(|stat| leads_session(stat)));
        assert!(!not.iter().any(|stat| leads_session(stat)));
    }

    #[test]
    fn the_line_of_a_real_leader_is_understood() {
        let output = std::process::Command::new("setsid")
            .args(["--wait", "cat", "/proc/self/stat"])
            .output()
            .expect("run setsid");
        let stat = String::from_utf8_lossy(&output.stdout);
        assert!(leads_session(&stat), "{stat}");
    }
}
