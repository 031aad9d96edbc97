//! Finds a node's processes through `/proc`, and records how the sidecar was launched so that it
//! can be restarted.

use std::ffi::{OsStr, OsString};
use std::fs::{File, OpenOptions};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};

/// Environment variable that systemd sets for every service. Processes started from within a
/// service, such as from a shell, inherit it.
const OF_A_SERVICE: &[u8] = b"INVOCATION_ID=";
/// Environment variable with the PID of the process that systemd itself started (systemd 248 and
/// later).
const SERVICE: &[u8] = b"SYSTEMD_EXEC_PID=";

#[derive(Clone, Debug)]
pub(super) struct Process {
    pub(super) id: Pid,
}

impl Process {
    /// Returns the running process whose PID is in `pid_file`, if one of its arguments ends with
    /// `arg_suffix`. The argument check guards against a stale PID file.
    pub(super) fn find(pid_file: &Path, word: &OsStr) -> anyhow::Result<Option<Self>> {
        let text = std::fs::read_to_string(pid_file).unwrap_or_default();
        let Some(id) = text.trim().parse().ok().and_then(Pid::from_raw) else {
            return Ok(None);
        };
        let process = Self { id };
        let has_word = |words: Vec<OsString>| {
            let mut words = words.into_iter();
            words.any(|found| found.as_bytes().ends_with(word.as_bytes()))
        };
        if !process.is_alive() || !process.words("cmdline").is_ok_and(has_word) {
            return Ok(None);
        }
        test_kill_process(id).with_context(|| {
            format!("failed to signal process {id:?} (run this command as the node's user or as root)")
        })?;
        Ok(Some(process))
    }

    fn path(&self, name: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/{name}", self.id.as_raw_nonzero()))
    }

    /// Reads a file of NUL-terminated strings from the process's `/proc` directory.
    fn words(&self, name: &str) -> std::io::Result<Vec<OsString>> {
        let bytes = std::fs::read(self.path(name))?;
        let mut words: Vec<_> = bytes.split(|byte| *byte == 0).collect();
        words.pop();
        Ok(words
            .into_iter()
            .map(|word| OsString::from_vec(word.into()))
            .collect())
    }

    /// Returns whether the process is running. An exited process stays in `/proc` as a zombie until
    /// its parent reaps it.
    pub(super) fn is_alive(&self) -> bool {
        let stat = std::fs::read_to_string(self.path("stat")).unwrap_or_default();
        let state = stat
            .rsplit_once(") ")
            .and_then(|(_, rest)| rest.chars().next());
        state.is_some_and(|state| !matches!(state, 'Z' | 'X'))
    }

    pub(super) fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        kill_process(self.id, signal).with_context(|| format!("failed to signal process {:?}", self.id))
    }
}

/// Everything needed to restart a sidecar as it was launched: binary, arguments, environment,
/// working directory and output files.
#[derive(Debug)]
pub(super) struct Start {
    program: PathBuf,
    arguments: Vec<OsString>,
    environment: Vec<OsString>,
    folder: PathBuf,
    output: [Option<File>; 2],
    /// Whether a service manager runs the process, and will restart it.
    pub(super) is_service: bool,
}

impl Start {
    pub(super) fn of(process: &Process) -> anyhow::Result<Self> {
        let read = || {
            let program = std::fs::read_link(process.path("exe"))?;
            let environment = process.words("environ")?;
            let folder = std::fs::read_link(process.path("cwd"))?;
            std::io::Result::Ok((program, process.words("cmdline")?, environment, folder))
        };
        let (program, mut arguments, environment, folder) = read()
            .context("failed to read how the node was launched (run this command as the node's \
                 user or as root)")?;
        ensure!(arguments.len() > 1, "the node process has no command line arguments");
        arguments.remove(0);
        // `--bootstrap` applies only to the first start.
        arguments.retain(|argument| argument != "--bootstrap");
        if !arguments.iter().any(|argument| argument == "--own-session") {
            arguments.push("--own-session".into());
        }
        let output = ["fd/1", "fd/2"].map(|name| {
            let mut options = OpenOptions::new();
            options.append(true).open(process.path(name)).ok()
        });
        let value = |name| {
            let mut words = environment.iter();
            words.find_map(|word| word.as_bytes().strip_prefix(name))
        };
        let own = process.id.as_raw_nonzero().to_string();
        let is_service = value(OF_A_SERVICE).is_some()
            && value(SERVICE).is_none_or(|service| service == own.as_bytes());
        Ok(Self {
            // After an upgrade, the running binary has been deleted and a new one is at its path.
            program: undeleted(program),
            arguments,
            is_service,
            environment,
            folder,
            output,
        })
    }

    pub(super) fn start(self) -> anyhow::Result<()> {
        let [stdout, stderr] = self
            .output
            .map(|file| file.map_or_else(Stdio::null, Stdio::from));
        let pairs = self.environment.iter().filter_map(|word| {
            let at = word.as_bytes().iter().position(|byte| *byte == b'=')?;
            let (name, value) = word.as_bytes().split_at(at);
            Some((OsStr::from_bytes(name), OsStr::from_bytes(&value[1..])))
        });
        let started = Command::new(&self.program)
            .args(&self.arguments)
            .env_clear()
            .envs(pairs)
            .current_dir(&self.folder)
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(stderr)
            .spawn();
        if let Err(error) = started {
            let words: Vec<_> = self
                .arguments
                .iter()
                .map(|word| word.to_string_lossy())
                .collect();
            bail!(
                "failed to restart the node: {error}. Start it manually: {} {}",
                self.program.display(),
                words.join(" ")
            );
        }
        Ok(())
    }
}

fn undeleted(program: PathBuf) -> PathBuf {
    let bytes = program.as_os_str().as_bytes();
    match bytes.strip_suffix(b" (deleted)") {
        Some(bytes) => PathBuf::from(OsStr::from_bytes(bytes)),
        None => program,
    }
}

#[cfg(test)]
mod tests {
    use std::process::Child;

    use super::*;

    /// Waits until the child's arguments appear in `/proc`, which can be shortly after `spawn`
    /// returns.
    fn started(child: &Child) -> Process {
        let id = Pid::from_raw(child.id().cast_signed()).unwrap();
        let process = Process { id };
        while process.words("cmdline").unwrap().is_empty() {
            std::thread::yield_now();
        }
        process
    }

    #[test]
    fn a_process_is_found_by_its_file_only_if_it_is_that_one() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("pid");
        let find = |word: &str| Process::find(&file, OsStr::new(word)).unwrap();
        assert!(find("60.5").is_none(), "the PID file is missing");
        let mut child = Command::new("sleep").arg("60.5").spawn().unwrap();
        started(&child);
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
    fn only_its_own_process_is_a_service() {
        let is_service = |service: Option<&str>| {
            // The shell uses `exec`, like the process that systemd forks.
            let script = "export SYSTEMD_EXEC_PID=${SYSTEMD_EXEC_PID-$$}; exec sleep 60.6";
            let mut command = Command::new("sh");
            command.args(["-c", script]).env("INVOCATION_ID", "5a");
            command.env_remove("SYSTEMD_EXEC_PID");
            command.envs(service.map(|service| ("SYSTEMD_EXEC_PID", service)));
            let mut child = command.spawn().unwrap();
            let process = started(&child);
            while !process.words("cmdline").unwrap().contains(&"60.6".into()) {
                std::thread::yield_now();
            }
            let start = Start::of(&process).unwrap();
            child.kill().unwrap();
            child.wait().unwrap();
            start.is_service
        };
        assert!(is_service(None));
        // A process started from a user's shell inside a service.
        assert!(!is_service(Some("1")));
    }

    #[test]
    fn a_process_is_started_again_as_it_was() {
        let folder = tempfile::tempdir().unwrap();
        let log = File::create(folder.path().join("log")).unwrap();
        // The script blocks on standard input. The restarted process has none, so it exits.
        let script = "echo \"$A|$PWD|$*\"; read -r _";
        let mut child = Command::new("sh")
            .args(["-c", script, "sh", "--bootstrap", "x y"])
            .env("A", "b=c")
            .current_dir(folder.path())
            .stdin(Stdio::piped())
            .stdout(log)
            .spawn()
            .unwrap();
        let start = Start::of(&started(&child)).unwrap();
        let arguments = ["-c", script, "sh", "x y", "--own-session"];
        assert_eq!(start.arguments, arguments);
        let said = || std::fs::read_to_string(folder.path().join("log")).unwrap();
        while said().lines().count() < 1 {
            std::thread::yield_now();
        }
        child.kill().unwrap();
        child.wait().unwrap();
        start.start().unwrap();
        while said().lines().count() < 2 {
            std::thread::yield_now();
        }
        let home = folder.path().canonicalize().unwrap();
        let line = |words: &str| format!("b=c|{}|{words}\n", home.display());
        assert_eq!(said(), line("--bootstrap x y") + &line("x y --own-session"));
    }
}
