//! Starts, signals and inspects the processes of one node: the `quorate` sidecar and its mysqld.

use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_net::ClusterTls;
use quorate_types::NodeId;
use rustix::process::{Pid, kill_process};
use tokio::time::Instant;

pub use rustix::process::Signal;

use crate::http::http_get;
use crate::{ClusterStatus, SqlClient, eventually, free_ports};

/// A node of a test cluster: its directory, its ports and, while it runs, its sidecar process.
#[derive(Debug)]
pub struct NodeProcess {
    pub id: NodeId,
    pub dir: PathBuf,
    pub ports: NodePorts,
    /// The client certificate for the node's HTTP port, if the cluster uses TLS.
    pub tls: Option<ClusterTls>,
    /// Additional environment variables for the sidecar and the mysqld that it starts.
    pub environment: Vec<(String, String)>,
    /// The network namespace of the node's machine, if it has its own.
    pub(crate) network_namespace: Option<PathBuf>,
    binary: PathBuf,
    /// Each replaced binary, with the length of the log when it was replaced.
    replaced_binaries: Vec<(PathBuf, usize)>,
    child: Option<Child>,
}

/// The number of log lines that a failure report shows for each sidecar.
const REPORT_LOG_LINES: usize = 8;
/// The length at which those log lines are truncated.
const REPORT_LINE_CHARS: usize = 240;
/// The interval between checks for whether a killed mysqld has exited.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The maximum number of those checks.
const EXIT_POLL_ATTEMPTS: usize = 500;
/// The longest wait for `SIGSTOP` to take effect. A process that is blocked on a hung disk stops only later.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
const STOP_POLL_INTERVAL: Duration = Duration::from_micros(200);

/// The ports of one node.
#[derive(Clone, Copy, Debug)]
pub struct NodePorts {
    pub read_write: u16,
    pub read_only: u16,
    pub feed: u16,
    pub grpc: u16,
    pub http: u16,
    pub mysql: u16,
    pub gate: u16,
}

impl NodePorts {
    /// Allocates ports that are currently free.
    ///
    /// # Panics
    /// If there are not enough free ports.
    #[must_use]
    pub fn free() -> Self {
        let [read_write, read_only, feed, grpc, http, mysql, gate] = free_ports(7)[..] else {
            panic!("expected exactly seven free ports")
        };
        Self {
            read_write,
            read_only,
            feed,
            grpc,
            http,
            mysql,
            gate,
        }
    }

    pub(crate) fn map(self, translate: impl Fn(u16) -> u16) -> Self {
        Self {
            read_write: translate(self.read_write),
            read_only: translate(self.read_only),
            feed: translate(self.feed),
            grpc: translate(self.grpc),
            http: translate(self.http),
            mysql: translate(self.mysql),
            gate: translate(self.gate),
        }
    }
}

pub(crate) fn memory_kib(pid: u32, name: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))
        .expect("failed to read /proc/PID/status");
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let value = line.and_then(|line| line.trim_start_matches(':').split_whitespace().next());
    value
        .and_then(|value| value.parse().ok())
        .expect("the memory field is missing or not a number")
}

pub(crate) fn find_metric(text: &str, name: &str) -> Option<f64> {
    text.lines()
        .filter_map(|line| line.split_once(' '))
        .find(|(metric_name, _)| *metric_name == name)
        .and_then(|(_, value)| value.trim().parse().ok())
}

impl NodeProcess {
    /// Returns the memory field `name` of the sidecar's `/proc/PID/status`, in KiB.
    ///
    /// # Panics
    /// If the sidecar is not running.
    #[must_use]
    pub fn memory_kib(&self, name: &str) -> u64 {
        let pid = self.pid().expect("the sidecar is not running");
        memory_kib(pid, name)
    }

    /// Returns whether `SIGSTOP` has stopped the sidecar.
    #[must_use]
    pub fn is_frozen(&self) -> bool {
        self.pid().and_then(process_state) == Some('T')
    }

    #[must_use]
    pub fn new(id: NodeId, dir: PathBuf, ports: NodePorts, binary: PathBuf) -> Self {
        Self {
            id,
            dir,
            ports,
            tls: None,
            environment: Vec::new(),
            network_namespace: None,
            binary,
            replaced_binaries: Vec::new(),
            child: None,
        }
    }

    #[must_use]
    pub fn config(&self) -> PathBuf {
        self.dir.join("node.toml")
    }

    /// Adds a key to the `[listen]` section of the config file.
    pub fn add_listener(&self, key: &str, port: u16) {
        let config = std::fs::read_to_string(self.config()).expect("read the config file");
        let listen = format!("[listen]\n{key} = \"127.0.0.1:{port}\"\n");
        let config = config.replacen("[listen]\n", &listen, 1);
        std::fs::write(self.config(), config).expect("write the config file");
    }

    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.dir.join("mysql.sock")
    }

    /// Opens a session as root on the server's Unix socket.
    ///
    /// # Panics
    /// If the connection fails or takes more than ten seconds.
    pub async fn root(&self) -> SqlClient {
        let session = SqlClient::connect_root(&self.socket()).await;
        session.expect("failed to connect as root")
    }

    /// Waits until the node's log contains `text`.
    ///
    /// # Panics
    /// If the wait times out.
    pub async fn wait_for_log(&self, text: &str) {
        let logged = eventually(Duration::from_secs(20), async || {
            let log = std::fs::read(self.log()).unwrap_or_default();
            String::from_utf8_lossy(&log).contains(text)
        });
        assert!(
            logged.await,
            "timed out waiting for node {} to log `{text}`",
            self.id
        );
    }

    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.dir.join("quorate.log")
    }

    /// Starts the sidecar.
    ///
    /// # Panics
    /// If the sidecar is already running or cannot be started.
    pub fn start(&mut self, bootstrap: bool) {
        assert!(self.child.is_none(), "node {} is already running", self.id);
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.log())
            .expect("failed to open the node's log");
        let mut command = Command::new(&self.binary);
        if let Some(namespace) = &self.network_namespace {
            command = Command::new("nsenter");
            command
                .arg(format!("--net={}", namespace.display()))
                .arg(&self.binary);
        }
        command.arg("node").arg("--config").arg(self.config());
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        if bootstrap {
            command.arg("--bootstrap");
        }
        command.arg("--own-session");
        let output =
            |log: &File| Stdio::from(log.try_clone().expect("failed to clone the file handle"));
        command
            .stdin(Stdio::null())
            .stdout(output(&log))
            .stderr(output(&log));
        self.child = Some(command.spawn().expect("failed to start quorate"));
    }

    /// Sets the binary for the next start, to simulate an upgrade or a downgrade.
    ///
    /// # Panics
    /// If the sidecar is running.
    pub fn replace_binary(&mut self, binary: &Path) {
        assert!(self.child.is_none(), "node {} is still running", self.id);
        let replaced = std::mem::replace(&mut self.binary, binary.to_owned());
        let log_bytes = std::fs::read(self.log()).map_or(0, |log| log.len());
        self.replaced_binaries.push((replaced, log_bytes));
    }

    /// Returns the parts of the log that `binary` wrote.
    ///
    /// # Panics
    /// If the log cannot be read.
    #[must_use]
    pub fn log_written_by(&self, binary: &Path) -> String {
        let log = std::fs::read(self.log()).expect("failed to read the node's log");
        let current = (self.binary.clone(), log.len());
        let (mut text, mut start) = (String::new(), 0);
        for (writer, end) in self.replaced_binaries.iter().chain([&current]) {
            if writer == binary {
                text += &String::from_utf8_lossy(&log[start..*end]);
            }
            start = *end;
        }
        text
    }

    /// Returns the sidecar's PID if it has been started and not yet reaped.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Returns the PID from mysqld's PID file, if that process is still running.
    #[must_use]
    pub fn mysqld_pid(&self) -> Option<u32> {
        self.read_pid_file("mysqld.pid")
    }

    /// Returns the PID of the temporary mysqld that performs a clone or verifies its result, if one
    /// is running.
    #[must_use]
    pub fn cloning_mysqld_pid(&self) -> Option<u32> {
        let files = ["mysql.scratch.pid", "mysql.cloned.pid"];
        files.into_iter().find_map(|file| self.read_pid_file(file))
    }

    fn read_pid_file(&self, file: &str) -> Option<u32> {
        let pid = std::fs::read_to_string(self.dir.join(file))
            .ok()?
            .trim()
            .parse()
            .ok()?;
        // The PID file outlives the process, so check that the PID still belongs to this node's
        // server.
        let command = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let command = String::from_utf8_lossy(&command).into_owned();
        command.contains(self.dir.to_str()?).then_some(pid)
    }

    /// Sends a signal to the sidecar.
    ///
    /// # Panics
    /// If the sidecar is not running.
    pub fn signal(&self, signal: Signal) {
        let pid = self.pid().expect("the sidecar is not running");
        signal_pid(pid, signal);
    }

    /// Sends a signal to mysqld.
    ///
    /// # Panics
    /// If mysqld is not running.
    pub fn signal_mysqld(&self, signal: Signal) {
        signal_pid(self.mysqld_pid().expect("mysqld is not running"), signal);
    }

    /// Sends a signal to mysqld if it is running.
    pub fn try_signal_mysqld(&self, signal: Signal) {
        if let Some(pid) = self.mysqld_pid() {
            signal_pid(pid, signal);
        }
    }

    /// Kills the sidecar with SIGKILL and reaps it.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Returns the diagnostics for a failed test: the state of the sidecar's threads and its last
    /// log lines.
    #[must_use]
    pub fn failure_report(&self) -> String {
        let mut text = match self.pid() {
            None => format!("node {} is not running\n", self.id),
            Some(pid) => format!("node {}: {}\n", self.id, describe_threads(pid).join(", ")),
        };
        let log = std::fs::read_to_string(self.log()).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        for line in &lines[lines.len().saturating_sub(REPORT_LOG_LINES)..] {
            let truncated: String = line.chars().take(REPORT_LINE_CHARS).collect();
            text += &format!("  {truncated}\n");
        }
        text
    }

    /// Waits for the sidecar to exit and returns whether it succeeded. Returns `None` on timeout,
    /// or if the sidecar was not running.
    pub async fn wait_for_exit(&mut self, timeout: Duration) -> Option<bool> {
        let deadline = tokio::time::Instant::now() + timeout;
        loop {
            let status = self
                .child
                .as_mut()?
                .try_wait()
                .expect("failed to poll the sidecar");
            if let Some(status) = status {
                self.child = None;
                return Some(status.success());
            }
            if tokio::time::Instant::now() > deadline {
                return None;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Returns the value of a metric, or `None` if the sidecar is unreachable or does not export
    /// it. Any labels must be part of `name`.
    pub async fn metric(&self, name: &str) -> Option<f64> {
        find_metric(&self.http_get("/metrics").await?, name)
    }

    /// Returns the cluster status that this node reports, or `None` if the node is unreachable.
    pub async fn status(&self) -> Option<ClusterStatus> {
        ClusterStatus::parse(&self.http_get("/api/status").await?)
    }

    /// Returns the body of a GET request to the node's HTTP port, or `None` if there is no response
    /// within a second.
    pub async fn http_get(&self, path: &str) -> Option<String> {
        let tls = self.tls.as_ref().map(|tls| (tls, self.id));
        http_get(self.ports.http, path, tls).await
    }

    /// Sends a GET request like [`Self::http_get`], but with the given client certificate or
    /// without TLS.
    pub async fn http_get_as(&self, tls: Option<&ClusterTls>, path: &str) -> Option<String> {
        let tls = tls.map(|tls| (tls, self.id));
        http_get(self.ports.http, path, tls).await
    }

    /// Returns true if `path` is inside this node's directory. Callers check this before they
    /// delete anything.
    #[must_use]
    pub fn owns(&self, path: &Path) -> bool {
        path.starts_with(&self.dir)
    }
}

/// Returns the name, state (`Z` after exit) and current system call of each thread of a process.
fn describe_threads(pid: u32) -> Vec<String> {
    let Ok(tasks) = std::fs::read_dir(format!("/proc/{pid}/task")) else {
        return vec!["the process no longer exists".to_owned()];
    };
    let read = |path: PathBuf| std::fs::read_to_string(path).unwrap_or_default();
    tasks
        .flatten()
        .map(|task| {
            let stat = read(task.path().join("stat"));
            let state = stat.rsplit_once(") ").and_then(|(_, rest)| rest.get(..1));
            let call = read(task.path().join("syscall"));
            format!(
                "{} {} {}",
                read(task.path().join("comm")).trim(),
                state.unwrap_or("?"),
                call.split_once(' ')
                    .map_or(call.trim(), |(number, _)| number)
            )
        })
        .collect()
}

/// Returns the state letter of a process from `/proc`, or `None` if the process does not exist.
#[must_use]
pub fn process_state(pid: u32) -> Option<char> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.chars().next()
}

fn signal_pid(pid: u32, signal: Signal) {
    let target = Pid::from_raw(pid.cast_signed()).expect("invalid PID");
    // Ignore errors: the process may already have exited, which is the goal of a kill anyway.
    let _ = kill_process(target, signal);
    if signal == Signal::STOP {
        wait_until_stopped(pid);
    }
}

/// Waits for `SIGSTOP` to take effect. All threads keep running until the scheduler runs the one that received it.
pub(crate) fn wait_until_stopped(pid: u32) {
    let start = Instant::now();
    while !matches!(process_state(pid), None | Some('T' | 'Z')) && start.elapsed() < STOP_TIMEOUT {
        std::thread::sleep(STOP_POLL_INTERVAL);
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        // SIGKILL also terminates a process that is paused with SIGSTOP.
        self.kill();
        // Wait for the servers to exit, because they use the node's directory until then.
        for _ in 0..EXIT_POLL_ATTEMPTS {
            let servers = [self.mysqld_pid(), self.cloning_mysqld_pid()];
            if servers == [None, None] {
                break;
            }
            for pid in servers.into_iter().flatten() {
                signal_pid(pid, Signal::KILL);
            }
            std::thread::sleep(EXIT_POLL_INTERVAL);
        }
    }
}
