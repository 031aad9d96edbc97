//! Runs `quorate demo` in a private directory, and finds the processes that it leaves behind.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_mysqld::{FileLock, machine_lock};

/// A place for the demos of one test, which have the machine to themselves.
#[derive(Debug)]
pub struct DemoSandbox {
    binary: PathBuf,
    dir: tempfile::TempDir,
    _lock: FileLock,
}

impl DemoSandbox {
    /// # Panics
    /// If MySQL, the directory or the lock is unavailable.
    pub async fn new(binary: &str) -> Self {
        crate::external_tools::mysql().await;
        Self {
            binary: binary.into(),
            _lock: machine_lock().await.expect("failed to lock the machine"),
            dir: tempfile::tempdir().expect("failed to create a directory"),
        }
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Returns `quorate demo` with `args`. It runs in the sandbox, and has the binary's path in `$QUORATE`.
    #[must_use]
    pub fn demo(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command
            .arg("demo")
            .args(args)
            .current_dir(self.path())
            .stdin(Stdio::null());
        command
            .env("TMPDIR", self.path())
            .env("QUORATE", &self.binary);
        command
    }

    /// Returns the processes and the temporary clusters that the demos have not removed.
    #[must_use]
    pub fn leftovers(&self) -> Vec<PathBuf> {
        let entries = |dir: &Path| {
            dir.read_dir()
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.path())
                .collect::<Vec<_>>()
        };
        let mut found = entries(Path::new("/proc"));
        found.retain(|process| {
            process
                .join("cwd")
                .read_link()
                .is_ok_and(|dir| dir.starts_with(self.path()))
        });
        let is_cluster = |path: &PathBuf| {
            path.file_name()
                .is_some_and(|name| name.to_string_lossy().starts_with("quorate-"))
        };
        found.extend(entries(self.path()).into_iter().filter(is_cluster));
        found
    }
}
