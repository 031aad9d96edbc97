//! `quorate node`: runs a node in the foreground.
//!
//! This module handles the process-level concerns: logging, resource limits, scheduling priority,
//! the async runtimes, signals and systemd readiness. The node itself is implemented in
//! `quorate_node`.

mod container;
mod log_space;
mod readiness;
mod stale_raft_dir;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use container::Container;
use futures_util::FutureExt;
use futures_util::future::select_all;
use quorate_backup::RestoreWorkDir;
use quorate_client::files::access;
use quorate_config::{Config, Secrets};
use quorate_net::TokioNet;
use quorate_node::telemetry::{self, LogFormat, LogWriterGuard};
use quorate_node::{Node, NodeRuntimes, find_log_corruption, wait_for_primary_elsewhere};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::machine::parts::{server_parts, witness_parts};
use crate::machine::{buffer_pool, open_files};

/// The nice value that the node requests, if permitted. It should run before other processes: every
/// commit waits for the sidecars, late heartbeats make the lease expire, and a sidecar needs little
/// CPU time.
const NICE: i32 = -10;

/// How long each runtime waits for its remaining tasks, such as client sessions, when the process
/// exits.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// The time that systemd is asked to allow for a stop, apart from waiting for clients. The request is repeated while
/// mysqld shuts down.
const SERVER_STOP_TIME: Duration = Duration::from_secs(90);

/// The message with which the JSON log reports the error that ends the process.
const FATAL_MESSAGE: &str = "node exited with an error";

/// Run a node: the sidecar process that manages one MySQL server.
///
/// The node starts mysqld, replicates its commits, and performs failovers. On SIGTERM it first
/// hands leadership to another node, and then shuts down mysqld cleanly.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// Path to the node's TOML config file. All errors in it are reported with their line numbers.
    #[arg(long, value_name = "FILE", default_value = crate::machine::NODE_CONFIG)]
    pub(crate) config: PathBuf,
    /// Bootstrap a new cluster with this node as its first member. Use this only once, and on only
    /// one node.
    #[arg(long)]
    pub(crate) bootstrap: bool,
    /// Bootstrap a new cluster only once all other nodes confirm that they are empty, as with `auto_bootstrap = true`.
    #[arg(long, conflicts_with = "bootstrap")]
    bootstrap_if_empty: bool,
    /// Run as the main process of a container. If QUORATE_NODES is set, the node is configured by
    /// its host name and environment variables instead of --config.
    #[arg(long)]
    container: bool,
    /// Run in a new process session (setsid). Nodes on the same machine then share CPU time like
    /// separate services, and do not receive the terminal's signals.
    #[arg(long)]
    pub(crate) own_session: bool,
    /// Format of the log messages, on standard error or in `log.file`.
    #[arg(
        long,
        env = "QUORATE_LOG_FORMAT",
        value_name = "FORMAT",
        default_value = "text"
    )]
    log_format: LogFormatArg,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum LogFormatArg {
    /// Plain text.
    #[value(alias = "")]
    Text,
    /// One JSON object per line, with timestamp, level, target, message and the message's fields.
    Json,
}

pub(crate) fn run(args: &NodeArgs) -> anyhow::Result<()> {
    quorate_mysqld::exclude_memory_from_core_dumps();
    match args.log_format {
        LogFormatArg::Text => run_node(args, LogFormat::Text),
        LogFormatArg::Json => run_node(args, LogFormat::Json).or_else(|error| {
            // Exit here, because the caller would print the error as text.
            let line = telemetry::json_error_line(FATAL_MESSAGE, &format!("{error:#}"));
            crate::print_exit_message(line);
            std::process::exit(1)
        }),
    }
}

fn run_node(args: &NodeArgs, log_format: LogFormat) -> anyhow::Result<()> {
    let container = match args.container {
        true => Container::prepare(&args.config)?,
        false => None,
    };
    let mut config = match &container {
        // A container's config file is generated, so neither an edit nor a restart in place would apply anything.
        Some(container) => Config {
            source: None,
            ..container.config.clone()
        },
        None => Config::load(&args.config)?,
    };
    config.auto_bootstrap |= args.bootstrap_if_empty && !config.join_only;
    let secrets = Secrets::load(&config.secrets)?;
    if let Some(finding) = crate::machine::parts::check_before_start(&config) {
        anyhow::bail!("{}; {}", finding.problem, finding.advice);
    }
    RestoreWorkDir::ensure_no_unfinished_restore(&config.mysql_dir())?;
    let was_restricted = access::restrict_dir(&config.dir)?;
    let messages = telemetry::init(&config.log, log_format)?;
    let has_json_log_file = log_format == LogFormat::Json && config.log.file.is_some();
    let version = env!("QUORATE_VERSION_AND_COMMIT");
    tracing::info!(version, "starting the node");
    if was_restricted {
        tracing::info!(dir = %config.dir.display(), "restricted the node directory to its owner");
    }
    open_files::raise_limit();
    warn_about_host(&config);
    let main = start_runtime("quorate")?;
    let sessions = start_runtime("sessions")?;
    if args.own_session {
        // This fails if the process is already a process group leader, which means that a service
        // manager or a shell has already isolated it.
        let _ = rustix::process::setsid();
    }
    raise_session_priority();
    let raft = RaftThread::start()?;
    let reload = SighupReloadState {
        messages,
        secrets_file: config.secrets.clone(),
        secrets: secrets.clone(),
    };
    let own_config = config.clone();
    let runtimes = NodeRuntimes {
        raft: raft.handle.clone(),
        sessions: sessions.handle().clone(),
    };
    let start = start(config, secrets, args.bootstrap, &runtimes);
    let start = async {
        match container {
            Some(container) => Box::pin(container.start(start)).await,
            None => start.await,
        }
    };
    let mut terminate = main.block_on(async { signal(SignalKind::terminate()) })?;
    let mut exit = main.block_on(serve(&own_config, args.bootstrap, start, &reload));
    sessions.shutdown_timeout(SHUTDOWN_TIMEOUT);
    raft.stop();
    // A restart must not swallow a request to stop, so it follows this check without another wait.
    if !matches!(exit, Ok(ExitReason::Restart)) {
        main.shutdown_timeout(SHUTDOWN_TIMEOUT);
    } else if terminate.recv().now_or_never().is_some() {
        exit = Ok(ExitReason::Requested);
    }
    if has_json_log_file && let Err(error) = &exit {
        // The error is also printed to standard error, which a log collector may not read.
        tracing::error!(error = format!("{error:#}"), "{FATAL_MESSAGE}");
    }
    match exit? {
        ExitReason::Requested => return Ok(()),
        ExitReason::Restart => {}
        ExitReason::UnusableRaftDir => stale_raft_dir::move_aside(&own_config.raft_dir())?,
    }
    // Dropping the logger flushes the remaining log lines before the `exec`.
    drop(reload);
    Err(stale_raft_dir::reexec())
}

fn warn_about_host(config: &Config) {
    if let Some(finding) = access::check_socket_exposure(config) {
        tracing::warn!(
            problem = %finding.problem,
            advice = %finding.advice,
            "mysqld socket is accessible to other users"
        );
    }
    if let Some(finding) = buffer_pool::check(config) {
        tracing::warn!(problem = %finding.problem, advice = %finding.advice, "unsuitable buffer pool size");
    }
    if let Some((problem, advice)) = open_files::low_limit_warning() {
        tracing::warn!(problem = %problem, advice = %advice, "open file limit is low");
    }
}

/// Starts a runtime with half as many workers as there are CPUs. The rest are left to mysqld, and more workers would add
/// overhead, because each woken worker wakes another to look for work.
fn start_runtime(thread_name: &str) -> std::io::Result<Runtime> {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    Builder::new_multi_thread()
        .worker_threads(processors.div_ceil(2))
        .enable_all()
        .thread_name(thread_name)
        .build()
}

/// Raises the scheduling priority of this process's session. With `sched_autogroup_enabled`, Linux
/// divides CPU time between sessions first, and only then between their threads. Does nothing
/// unless this process is the session leader, because the session may contain other processes.
fn raise_session_priority() {
    // `getsid` of `rustix` panics on the ID 0 of a session that started outside the container.
    let stat = procfs::process::Process::myself().and_then(|process| process.stat());
    if stat.is_ok_and(|stat| stat.session == stat.pid) {
        // Ignore errors (no permission, or no autogroup support): only latency depends on this.
        let _ = std::fs::write("/proc/self/autogroup", NICE.to_string());
    }
}

/// The dedicated runtime for Raft. It is single-threaded, so that its tasks wake each other without
/// a system call.
struct RaftThread {
    handle: Handle,
    stop: tokio::sync::oneshot::Sender<()>,
    thread: std::thread::JoinHandle<()>,
}

impl RaftThread {
    fn start() -> anyhow::Result<Self> {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .thread_name("raft-blocking")
            .build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let thread = std::thread::Builder::new()
            .name("raft".to_owned())
            .spawn(move || {
                // Applies to this thread and the threads that it spawns. Ignore errors: only
                // latency depends on this.
                let _ = rustix::process::setpriority_process(None, NICE);
                // Dropping the sender also stops the runtime.
                let _ = runtime.block_on(stopped);
                runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
            })?;
        Ok(Self {
            handle,
            stop,
            thread,
        })
    }

    fn stop(self) {
        drop(self.stop);
        if self.thread.join().is_err() {
            tracing::error!("Raft thread panicked");
        }
    }
}

/// The state needed to handle SIGHUP, which reopens the log file, reloads the certificates and
/// checks the secrets file.
struct SighupReloadState {
    messages: LogWriterGuard,
    /// Path of the secrets file.
    secrets_file: PathBuf,
    /// The secrets that were loaded at startup.
    secrets: Secrets,
}

impl SighupReloadState {
    fn apply(&self, node: &Node) {
        self.messages.reopen();
        let reloaded = node.reload_certificates();
        node.report_reload("certificates", reloaded.as_ref().err());
        match reloaded {
            Ok(true) => tracing::info!("reloaded TLS certificates; new connections will use them"),
            Ok(false) => {}
            Err(error) => tracing::error!(
                error = &error as &dyn std::error::Error,
                "failed to reload TLS certificates, keeping the current ones; the node cannot \
                 restart with these files, so fix them and, outside a container, send SIGHUP again"
            ),
        }
        // The MySQL accounts must change together with the passwords, so new ones take effect only
        // on a restart.
        let secrets = Secrets::load(&self.secrets_file);
        node.report_reload("secrets file", secrets.as_ref().err());
        match secrets {
            Ok(secrets) if secrets == self.secrets => {}
            Ok(_) => tracing::info!(
                "secrets file has changed; the new passwords take effect at \
                 the next restart"
            ),
            Err(error) => tracing::error!(
                error = &error as &dyn std::error::Error,
                "failed to read the secrets file; the next start of the node would fail"
            ),
        }
    }
}

/// The reason why a node stopped without a fatal error.
enum ExitReason {
    /// SIGTERM or SIGINT was received.
    Requested,
    /// `quorate restart` has asked for a restart. The process keeps its ID, so no service manager is involved.
    Restart,
    /// The Raft directory is corrupt or was restored from an older copy, so the node must restart with an
    /// empty one.
    UnusableRaftDir,
}

/// The result of a start with a corrupt Raft log, once the other nodes have a primary without this one.
#[derive(Debug, thiserror::Error)]
#[error("the Raft log is corrupt, and can be replaced")]
struct ReplaceableCorruptLog;

/// Starts the node and handles signals until it is asked to stop or fails.
async fn serve(
    config: &Config,
    bootstrap: bool,
    start: impl Future<Output = anyhow::Result<Node>>,
    reload: &SighupReloadState,
) -> anyhow::Result<ExitReason> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let views_tx = readiness::notify_when_ready(config.clone(), bootstrap);
    let mut start = std::pin::pin!(start);
    let mut reload_pending = false;
    let mut node = loop {
        tokio::select! {
            biased;
            _ = terminate.recv() => return Ok(ExitReason::Requested),
            _ = interrupt.recv() => return Ok(ExitReason::Requested),
            _ = hangup.recv() => {
                // Startup can take a long time. Reload afterwards, because it may already have read
                // the old files.
                reload.messages.reopen();
                reload_pending = true;
            }
            node = &mut start => match node {
                Err(error) if error.is::<ReplaceableCorruptLog>() => return Ok(ExitReason::UnusableRaftDir),
                node => break node?,
            },
        }
    };
    let _ = views_tx.send(node.view());
    if reload_pending {
        reload.apply(&node);
    }
    let is_restart = loop {
        let restart = node.restart_requested();
        tokio::select! {
            biased;
            fatal = node.failed() => {
                if fatal.is_stale_raft_dir() {
                    return Ok(ExitReason::UnusableRaftDir);
                }
                return Err(fatal).context("node stopped because it can no longer operate safely");
            }
            _ = terminate.recv() => tracing::info!("received SIGTERM, shutting down"),
            _ = interrupt.recv() => tracing::info!("received SIGINT, shutting down"),
            () = restart => break true,
            _ = hangup.recv() => {
                reload.apply(&node);
                continue;
            }
        }
        break false;
    };
    Box::pin(stop(node, config, is_restart, [terminate, interrupt])).await
}

/// Stops the node. One of `signals` hurries that, and turns a restart into an exit.
async fn stop(
    node: Node,
    config: &Config,
    is_restart: bool,
    mut signals: [Signal; 2],
) -> anyhow::Result<ExitReason> {
    // A handover that is stuck gives up only after another drain timeout.
    let stop_time =
        config.timing.shutdown_notice + config.timing.shutdown_drain * 2 + SERVER_STOP_TIME;
    let signal = async move {
        select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
        tracing::info!("received a second signal, no longer waiting for open transactions");
    }
    .shared();
    let report_stopping = async {
        if is_restart {
            signal.clone().await;
        }
        readiness::report_stopping(stop_time).await
    };
    let stopped = tokio::select! {
        biased;
        never = report_stopping => match never {},
        stopped = node.stop_or_hurry(signal.clone()) => stopped,
    };
    if is_restart && signal.peek().is_none() {
        return Ok(ExitReason::Restart);
    }
    stopped.context(
        "mysqld was killed during its shutdown; start the node again before you upgrade MySQL",
    )?;
    Ok(ExitReason::Requested)
}

async fn start(
    config: Config,
    secrets: Secrets,
    bootstrap: bool,
    runtimes: &NodeRuntimes,
) -> anyhow::Result<Node> {
    stale_raft_dir::finish_move(&config.raft_dir())
        .context("failed to move the stale Raft log aside")?;
    log_space::free_or_wait(&config).await;
    let parts = match config.witness {
        true => witness_parts(&config, runtimes)?,
        false => server_parts(&config, runtimes).await?,
    };
    let started = Box::pin(Node::start(config.clone(), secrets, parts, bootstrap)).await;
    let config = config.with_recorded_peers();
    if let Err(error) = &started
        && let Some(corruption) = find_log_corruption(error)
        && !config.peers.is_empty()
    {
        tracing::error!(
            error = %corruption,
            "the Raft log is corrupt; check the disk. The node rejoins once the others have a primary"
        );
        Box::pin(wait_for_primary_elsewhere(&config, &TokioNet, &corruption)).await?;
        return Err(ReplaceableCorruptLog.into());
    }
    started.context("failed to start the node")
}
