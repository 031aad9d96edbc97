//! Finds a node's processes through `/proc`, and records how the sidecar was launched so that it
//! can be restarted.

use std::ffi::{OsStr, OsString};
use std::fs::{File, OpenOptions};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use quorate_config::Config;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};

/// Environment variable that systemd sets for every service. Processes started from within a
/// service, such as from a shell, inherit it.
const INVOCATION_ID_VAR: &[u8] = b"INVOCATION_ID=";
/// Environment variable with the PID of the process that systemd itself started (systemd 248 and
/// later).
const EXEC_PID_VAR: &[u8] = b"SYSTEMD_EXEC_PID=";

#[derive(Clone, Debug)]
pub(crate) struct LocalProcess {
    pub(crate) id: Pid,
}

impl LocalProcess {
    /// Returns the running process whose PID is in `pid_file`, if one of its arguments ends with
    /// `arg_suffix`. The argument check guards against a stale PID file.
    pub(crate) fn find(pid_file: &Path, arg_suffix: &OsStr) -> anyhow::Result<Option<Self>> {
        let text = std::fs::read_to_string(pid_file).unwrap_or_default();
        let Some(id) = text.trim().parse().ok().and_then(Pid::from_raw) else {
            return Ok(None);
        };
        let process = Self { id };
        let has_arg = |args: Vec<OsString>| {
            let mut args = args.into_iter().skip(1);
            args.any(|found| found.as_bytes().ends_with(arg_suffix.as_bytes()))
        };
        if !process.is_alive() || !process.read_strings("cmdline").is_ok_and(has_arg) {
            return Ok(None);
        }
        test_kill_process(id).with_context(|| {
            format!(
                "failed to signal process {id:?} (run this command as the node's user or as root)"
            )
        })?;
        Ok(Some(process))
    }

    fn proc_path(&self, name: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/{name}", self.id.as_raw_nonzero()))
    }

    /// Reads a file of NUL-terminated strings from the process's `/proc` directory.
    fn read_strings(&self, name: &str) -> std::io::Result<Vec<OsString>> {
        let bytes = std::fs::read(self.proc_path(name))?;
        let mut strings: Vec<_> = bytes.split(|byte| *byte == 0).collect();
        strings.pop();
        Ok(strings
            .into_iter()
            .map(|string| OsString::from_vec(string.into()))
            .collect())
    }

    /// Returns whether the process is running. An exited process stays in `/proc` as a zombie until
    /// its parent reaps it.
    pub(crate) fn is_alive(&self) -> bool {
        let process = procfs::process::Process::new(self.id.as_raw_nonzero().get());
        let stat = process.and_then(|process| process.stat());
        stat.is_ok_and(|stat| !matches!(stat.state, 'Z' | 'X'))
    }

    pub(crate) fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        kill_process(self.id, signal)
            .with_context(|| format!("failed to signal process {:?}", self.id))
    }
}

/// The sidecar and mysqld processes of the local node.
pub(crate) struct NodeProcesses {
    pub(crate) sidecar: LocalProcess,
    /// The mysqld process. `None` on a witness, or while mysqld is down.
    pub(crate) server: Option<LocalProcess>,
    pid_file: PathBuf,
}

impl NodeProcesses {
    pub(crate) fn find(config: &Config) -> anyhow::Result<Self> {
        let pid_file = config.pid_file();
        let sidecar = LocalProcess::find(&pid_file, OsStr::new("node"))?;
        let sidecar = sidecar.context("the node is not running on this machine")?;
        let datadir = config.mysql_dir();
        let server = LocalProcess::find(&config.mysqld_pid_file(), datadir.as_os_str())?;
        Ok(Self {
            sidecar,
            server,
            pid_file,
        })
    }

    pub(crate) fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        // Signal the sidecar first. Otherwise it would start to repair mysqld.
        self.sidecar.signal(signal)?;
        self.server
            .as_ref()
            .map_or(Ok(()), |server| server.signal(signal))
    }

    /// Returns whether a new sidecar process has been started in place of the original one.
    pub(crate) fn was_restarted(&self) -> bool {
        let found = LocalProcess::find(&self.pid_file, OsStr::new("node"));
        found.is_ok_and(|found| found.is_some_and(|found| found.id != self.sidecar.id))
    }
}

/// Everything needed to restart a sidecar as it was launched: binary, arguments, environment,
/// working directory and output files.
#[derive(Debug)]
pub(crate) struct ProcessLaunchSpec {
    binary: PathBuf,
    arguments: Vec<OsString>,
    environment: Vec<OsString>,
    working_dir: PathBuf,
    output: [Option<File>; 2],
    /// Whether a service manager runs the process, and will restart it.
    pub(crate) is_service: bool,
}

impl ProcessLaunchSpec {
    pub(crate) fn from_process(process: &LocalProcess) -> anyhow::Result<Self> {
        let read = || {
            let binary = std::fs::read_link(process.proc_path("exe"))?;
            let environment = process.read_strings("environ")?;
            let working_dir = std::fs::read_link(process.proc_path("cwd"))?;
            std::io::Result::Ok((
                binary,
                process.read_strings("cmdline")?,
                environment,
                working_dir,
            ))
        };
        let (binary, mut arguments, environment, working_dir) = read().context(
            "failed to read how the node was launched (run this command as the node's \
                 user or as root)",
        )?;
        ensure!(
            arguments.len() > 1,
            "the node process has no command line arguments"
        );
        arguments.remove(0);
        // `--bootstrap` applies only to the first start.
        arguments.retain(|argument| argument != "--bootstrap");
        if !arguments.iter().any(|argument| argument == "--own-session") {
            arguments.push("--own-session".into());
        }
        let output = ["fd/1", "fd/2"].map(|name| {
            let mut options = OpenOptions::new();
            options.append(true).open(process.proc_path(name)).ok()
        });
        let value = |name| {
            let mut variables = environment.iter();
            variables.find_map(|variable| variable.as_bytes().strip_prefix(name))
        };
        let pid = process.id.as_raw_nonzero().to_string();
        let is_service = value(INVOCATION_ID_VAR).is_some()
            && value(EXEC_PID_VAR).is_none_or(|service| service == pid.as_bytes());
        Ok(Self {
            // After an upgrade, the running binary has been deleted and a new one is at its path.
            binary: strip_deleted_suffix(binary),
            arguments,
            is_service,
            environment,
            working_dir,
            output,
        })
    }

    pub(crate) fn spawn(self) -> anyhow::Result<()> {
        let [stdout, stderr] = self
            .output
            .map(|file| file.map_or_else(Stdio::null, Stdio::from));
        let pairs = self.environment.iter().filter_map(|entry| {
            let at = entry.as_bytes().iter().position(|byte| *byte == b'=')?;
            let (name, value) = entry.as_bytes().split_at(at);
            Some((OsStr::from_bytes(name), OsStr::from_bytes(&value[1..])))
        });
        let spawned = Command::new(&self.binary)
            .args(&self.arguments)
            .env_clear()
            .envs(pairs)
            .current_dir(&self.working_dir)
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(stderr)
            .spawn();
        if let Err(error) = spawned {
            let args: Vec<_> = self
                .arguments
                .iter()
                .map(|entry| entry.to_string_lossy())
                .collect();
            bail!(
                "failed to restart the node: {error}. Start it manually: {} {}",
                self.binary.display(),
                args.join(" ")
            );
        }
        Ok(())
    }
}

pub(crate) fn strip_deleted_suffix(binary: PathBuf) -> PathBuf {
    let bytes = binary.as_os_str().as_bytes();
    match bytes.strip_suffix(b" (deleted)") {
        Some(bytes) => PathBuf::from(OsStr::from_bytes(bytes)),
        None => binary,
    }
}

#[cfg(test)]
mod tests {
    use std::process::Child;

    use super::*;

    /// Waits until the child's arguments appear in `/proc`, which can be shortly after `spawn`
    /// returns.
    fn wait_until_started(child: &Child) -> LocalProcess {
        let id = Pid::from_raw(child.id().cast_signed()).unwrap();
        let process = LocalProcess { id };
        while process.read_strings("cmdline").unwrap().is_empty() {
            std::thread::yield_now();
        }
        process
    }

    #[test]
    fn find_ignores_stale_pid_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pid");
        let find = |arg_suffix: &str| LocalProcess::find(&file, OsStr::new(arg_suffix)).unwrap();
        assert!(find("60.5").is_none(), "the PID file is missing");
        let mut child = Command::new("sleep").arg("60.5").spawn().unwrap();
        wait_until_started(&child);
        std::fs::write(&file, format!("{}\n", child.id())).unwrap();
        assert!(find("node").is_none(), "the PID belongs to another command");
        let process = find("60.5").expect("the process is running");
        process.signal(Signal::KILL).unwrap();
        while process.is_alive() {
            std::thread::yield_now();
        }
        assert!(find("60.5").is_none(), "the process is a zombie");
        child.wait().unwrap();
    }

    #[test]
    fn only_systemd_main_process_is_service() {
        let is_service = |service: Option<&str>| {
            // The shell uses `exec`, like the process that systemd forks.
            let script = "export SYSTEMD_EXEC_PID=${SYSTEMD_EXEC_PID-$$}; exec sleep 60.6";
            let mut command = Command::new("sh");
            command.args(["-c", script]).env("INVOCATION_ID", "5a");
            command.env_remove("SYSTEMD_EXEC_PID");
            command.envs(service.map(|service| ("SYSTEMD_EXEC_PID", service)));
            let mut child = command.spawn().unwrap();
            let process = wait_until_started(&child);
            while !process
                .read_strings("cmdline")
                .unwrap()
                .contains(&"60.6".into())
            {
                std::thread::yield_now();
            }
            let launch = ProcessLaunchSpec::from_process(&process).unwrap();
            child.kill().unwrap();
            child.wait().unwrap();
            launch.is_service
        };
        assert!(is_service(None));
        // A process started from a user's shell inside a service.
        assert!(!is_service(Some("1")));
    }

    #[test]
    fn restart_preserves_args_env_and_output() {
        let dir = tempfile::tempdir().unwrap();
        let log = File::create(dir.path().join("log")).unwrap();
        // The script blocks on standard input. The restarted process has none, so it exits.
        let script = "echo \"$A|$PWD|$*\"; read -r _";
        let mut child = Command::new("sh")
            .args(["-c", script, "sh", "--bootstrap", "x y"])
            .env("A", "b=c")
            .current_dir(dir.path())
            .stdin(Stdio::piped())
            .stdout(log)
            .spawn()
            .unwrap();
        let launch = ProcessLaunchSpec::from_process(&wait_until_started(&child)).unwrap();
        let arguments = ["-c", script, "sh", "x y", "--own-session"];
        assert_eq!(launch.arguments, arguments);
        let read_log = || std::fs::read_to_string(dir.path().join("log")).unwrap();
        while read_log().lines().count() < 1 {
            std::thread::yield_now();
        }
        child.kill().unwrap();
        child.wait().unwrap();
        launch.spawn().unwrap();
        while read_log().lines().count() < 2 {
            std::thread::yield_now();
        }
        let home = dir.path().canonicalize().unwrap();
        let line = |args: &str| format!("b=c|{}|{args}\n", home.display());
        assert_eq!(
            read_log(),
            line("--bootstrap x y") + &line("x y --own-session")
        );
    }
}
