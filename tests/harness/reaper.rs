//! Kills the processes that a test leaves behind when the test process itself is killed.

use std::io::Write as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use quorate_mysqld::FileLock;

/// The reaper's shell script. A line on standard input means that the test cleaned up by itself.
/// End of input without a line means that the test was killed, so the script kills the cluster's
/// processes.
///
/// grep exits with an error if any process disappears during the search, so the script checks only
/// its output.
const REAPER_SCRIPT: &str = r#"
read -r _ && exit
while files=$(grep -zls -e "^--datadir=$1/" -e "^$1/n[0-9]*/node.toml$" -e "^$1/certs/proxy-app/.*toml$" /proc/[0-9]*/cmdline); [ "$files" ]; do
  for file in $files; do
    pid=${file#/proc/}
    kill -KILL "${pid%/cmdline}"
  done
  sleep 0.1
done
"#;

/// A shell process that kills a cluster's processes if the test is killed before its destructors
/// run. Otherwise they would keep running and disturb later tests.
#[derive(Debug)]
pub(crate) struct OrphanReaper {
    shell: Child,
    _locks: Vec<FileLock>,
}

impl OrphanReaper {
    /// Starts a reaper for the nodes whose directories are, or will be, under `dir`. The
    /// locks are held until the reaper is dropped.
    ///
    /// # Panics
    /// If the shell cannot be started.
    pub(crate) fn start(dir: &Path, locks: Vec<FileLock>) -> Self {
        Self::start_with_script(REAPER_SCRIPT, dir, locks)
    }

    fn start_with_script(script: &str, dir: &Path, locks: Vec<FileLock>) -> Self {
        // Ctrl-C signals the entire process group, so the reaper runs in its own session.
        let mut command = Command::new("setsid");
        command.args(["sh", "-c", script, "reaper"]).arg(dir);
        command.stdin(Stdio::piped());
        let shell = command
            .spawn()
            .expect("failed to start the reaper shell with setsid");
        Self {
            shell,
            _locks: locks,
        }
    }
}

impl Drop for OrphanReaper {
    fn drop(&mut self) {
        if let Some(mut stdin) = self.shell.stdin.take() {
            let _ = stdin.write_all(b"\n");
        }
        let _ = self.shell.wait();
    }
}

#[cfg(test)]
mod tests {
    use std::process::ExitStatus;
    use std::time::Duration;

    use super::*;

    /// A grep wrapper that exits with status 2, as grep does when a process disappears during the
    /// search.
    const FAILING_GREP: &str = r#"grep() { command grep "$@"; return 2; }"#;

    /// Starts a reaper, and a shell whose command line resembles that of a mysqld under `dir`.
    async fn start_with_fake_server(script: &str, dir: &Path) -> (OrphanReaper, Child) {
        let lock = FileLock::acquire(&dir.join("lock")).await;
        let reaper = OrphanReaper::start_with_script(
            script,
            dir,
            vec![lock.expect("failed to acquire the lock")],
        );
        let mut server = Command::new("sh");
        server.args(["-c", "read -r _", "mysqld"]);
        server.arg(format!("--datadir={}/n1/mysql", dir.display()));
        let server = server.stdin(Stdio::piped()).spawn();
        (reaper, server.expect("failed to start the fake server"))
    }

    async fn wait_for_exit(server: &mut Child) -> ExitStatus {
        let exit = async {
            loop {
                if let Some(status) = server.try_wait().expect("failed to poll the fake server") {
                    return status;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let exit = tokio::time::timeout(Duration::from_secs(60), exit).await;
        exit.expect("timed out waiting for the fake server to exit")
    }

    #[tokio::test]
    async fn kills_servers_of_killed_test() {
        for script in [
            REAPER_SCRIPT.to_owned(),
            format!("{FAILING_GREP}\n{REAPER_SCRIPT}"),
        ] {
            let dir = tempfile::tempdir().expect("failed to create a temporary directory");
            let (mut reaper, mut server) = start_with_fake_server(&script, dir.path()).await;
            // Keep the fake server's input open, so that it exits only if it is killed.
            let _input = server.stdin.take();
            drop(reaper.shell.stdin.take());
            let status = wait_for_exit(&mut server).await;
            assert!(
                !status.success(),
                "expected the fake server to be killed: {status}"
            );
        }
    }

    #[tokio::test]
    async fn kills_nothing_after_normal_exit() {
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let (reaper, mut server) = start_with_fake_server(REAPER_SCRIPT, dir.path()).await;
        drop(reaper);
        drop(server.stdin.take());
        // `read` exits with status 1 at end of input, which shows that the server was not killed.
        assert_eq!(wait_for_exit(&mut server).await.code(), Some(1));
    }
}
