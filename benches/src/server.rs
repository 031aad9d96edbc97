//! Runs a mysqld without Quorate, for the semi-sync and group replication setups.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_mysqld::{MysqlInstallation, MysqldSettings, TemplateDatadir};
use quorate_tests::{Cluster, SqlClient, wait_for};
use tempfile::TempDir;

/// A mysqld process with the options that Quorate uses, plus those of the replication setup.
/// Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct UnmanagedMysqldProcess {
    child: Child,
    dir: TempDir,
    pub(crate) port: u16,
}

impl UnmanagedMysqldProcess {
    pub(crate) async fn start(
        installation: &MysqlInstallation,
        seed: &TemplateDatadir,
        (id, port): (u32, u16),
        extra_options: &[String],
        environment: &[(String, String)],
    ) -> anyhow::Result<Self> {
        // Use the same disk as Quorate's nodes. The system's temporary directory may be in memory.
        let parent = Cluster::test_dir("");
        std::fs::create_dir_all(&parent)?;
        let dir = tempfile::tempdir_in(parent.canonicalize()?)
            .context("failed to create a temporary directory for mysqld")?;
        let datadir = dir.path().join("data");
        seed.copy_to(&datadir)?;
        let mut settings = MysqldSettings::new(id, port, dir.path().join("s"));
        settings.buffer_pool_bytes = 64 << 20;
        let (program, args) = installation
            .mysqld
            .split_first()
            .context("the mysqld command line is empty")?;
        let log = std::fs::File::create(dir.path().join("error.log"))?;
        // Start mysqld in its own process session, as a Quorate node does.
        let mut command = Command::new("setsid");
        command
            .arg(program)
            .args(args)
            .arg("--no-defaults")
            .args(&installation.options)
            .args(settings.argv(installation.version, &datadir))
            .envs(environment.iter().map(|(name, value)| (name, value)))
            // Without a Raft log on a majority of disks, each server must sync its own commits.
            .args(["--sync-binlog=1", "--innodb-flush-log-at-trx-commit=1"])
            // These primaries are writable from the start. If an option is repeated, the last value
            // wins.
            .arg("--super-read-only=OFF")
            .arg("--read-only=OFF")
            // Replicas must binlog what they apply, so that they could become the source later.
            .arg("--log-replica-updates=ON")
            .args(extra_options)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        if rustix::process::geteuid().is_root() {
            command.arg("--user=root");
        }
        let child = command.spawn().context("failed to start mysqld")?;
        let server = Self { child, dir, port };
        let timeout = Duration::from_secs(60);
        if !wait_for(timeout, async || {
            SqlClient::connect_root(&server.socket()).await.is_ok()
        })
        .await
        {
            bail!(
                "mysqld did not accept connections within 60 s; its error log: {}",
                server.read_error_log()
            );
        }
        Ok(server)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.dir.path().join("s")
    }

    fn read_error_log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("error.log")).unwrap_or_default()
    }

    /// Executes the statements as `root` on one connection.
    pub(crate) async fn execute(&self, statements: &[String]) -> anyhow::Result<()> {
        let mut sql = SqlClient::connect_root(&self.socket()).await?;
        for statement in statements {
            let result = sql.run_within(statement, Duration::from_secs(60)).await;
            result.with_context(|| format!("{statement}\n{}", self.read_error_log()))?;
        }
        Ok(())
    }

    pub(crate) async fn query_value(&self, query: &str) -> anyhow::Result<String> {
        Ok(SqlClient::connect_root(&self.socket())
            .await?
            .value(query)
            .await?)
    }
}

impl Drop for UnmanagedMysqldProcess {
    fn drop(&mut self) {
        // Ignore errors: the process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
