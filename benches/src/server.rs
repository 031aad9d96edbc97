//! Runs a mysqld without Quorate, for the semi-sync and group replication setups.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_mysqld::{Installation, Seed, Settings};
use quorate_tests::{Sql, wait_for};
use tempfile::TempDir;

/// A mysqld process with the options that Quorate uses, plus those of the replication setup.
/// Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Server {
    child: Child,
    folder: TempDir,
    pub(crate) port: u16,
}

impl Server {
    pub(crate) async fn start(
        installation: &Installation,
        seed: &Seed,
        (id, port): (u32, u16),
        more: &[String],
        environment: &[(String, String)],
    ) -> anyhow::Result<Self> {
        let folder = tempfile::tempdir().context("failed to create a temporary directory for mysqld")?;
        let data = folder.path().join("data");
        seed.plant(&data)?;
        let mut settings = Settings::new(id, port, folder.path().join("s"));
        settings.buffer_pool_bytes = 64 << 20;
        let (program, args) = installation.mysqld.split_first().context("the mysqld command line is empty")?;
        let log = std::fs::File::create(folder.path().join("error.log"))?;
        // Start mysqld in its own process session, as a Quorate node does. Linux divides CPU time
        // between sessions first (autogroups), so servers that shared a session would be scheduled
        // differently from Quorate's.
        let mut command = Command::new("setsid");
        command
            .arg(program)
            .args(args)
            .arg("--no-defaults")
            .args(&installation.options)
            .args(settings.argv(installation.version, &data))
            .envs(environment.iter().map(|(name, value)| (name, value)))
            // Without a Raft log on a majority of disks, each server must sync its own commits.
            .args(["--sync-binlog=1", "--innodb-flush-log-at-trx-commit=1"])
            // These primaries are writable from the start. If an option is repeated, the last value
            // wins.
            .arg("--super-read-only=OFF")
            .arg("--read-only=OFF")
            // Replicas must binlog what they apply, so that they could become the source later.
            .arg("--log-replica-updates=ON")
            .args(more)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        if rustix::process::geteuid().is_root() {
            command.arg("--user=root");
        }
        let child = command.spawn().context("failed to start mysqld")?;
        let server = Self {
            child,
            folder,
            port,
        };
        let bound = Duration::from_secs(60);
        if !wait_for(bound, async || Sql::socket(&server.socket()).await.is_ok()).await {
            bail!("mysqld did not accept connections within 60 s; its error log: {}", server.log());
        }
        Ok(server)
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.folder.path().join("s")
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("error.log")).unwrap_or_default()
    }

    /// Executes the statements as `root` on one connection.
    pub(crate) async fn run(&self, statements: &[String]) -> anyhow::Result<()> {
        let mut sql = Sql::socket(&self.socket()).await?;
        for statement in statements {
            let done = sql.run_within(statement, Duration::from_secs(60)).await;
            done.with_context(|| format!("{statement}\n{}", self.log()))?;
        }
        Ok(())
    }

    pub(crate) async fn value(&self, query: &str) -> anyhow::Result<String> {
        Ok(Sql::socket(&self.socket()).await?.value(query).await?)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Ignore errors: the process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
