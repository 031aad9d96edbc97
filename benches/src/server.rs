//! Runs a mysqld without Quorate, for the semi-sync and group replication setups.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use quorate_mysqld::{MysqlInstallation, MysqldSettings};
use quorate_tests::{Cluster, MysqldProcess, SqlClient};
use tempfile::TempDir;

/// A mysqld process with the options that Quorate uses, plus those of the replication setup.
/// Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct UnmanagedMysqldProcess {
    process: MysqldProcess,
    _dir: TempDir,
    pub(crate) port: u16,
}

impl UnmanagedMysqldProcess {
    pub(crate) async fn start(
        installation: &MysqlInstallation,
        (id, port): (u32, u16),
        extra_options: &[String],
        environment: &[(String, String)],
    ) -> anyhow::Result<Self> {
        // Use the same disk as Quorate's nodes. The system's temporary directory may be in memory.
        let parent = Cluster::test_dir("");
        std::fs::create_dir_all(&parent)?;
        let dir = tempfile::tempdir_in(parent.canonicalize()?)
            .context("failed to create a temporary directory for mysqld")?;
        let [datadir, socket] = ["data", "s"].map(|name| dir.path().join(name));
        let mut settings = MysqldSettings::new(id, port, socket.clone());
        settings.buffer_pool_bytes = 64 << 20;
        // Start mysqld in its own process session, as a Quorate node does.
        let mut process =
            MysqldProcess::prepare(installation, &datadir, &socket, Some("setsid")).await;
        process
            .command()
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
            .args(extra_options);
        process.start().await;
        Ok(Self {
            process,
            _dir: dir,
            port,
        })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.pid()
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.process.socket.clone()
    }

    /// Executes the statements as `root` on one connection.
    pub(crate) async fn execute(&self, statements: &[String]) -> anyhow::Result<()> {
        let mut sql = SqlClient::connect_root(&self.socket()).await?;
        for statement in statements {
            let result = sql.run_within(statement, Duration::from_secs(60)).await;
            result.with_context(|| format!("{statement}\n{}", self.process.error_log()))?;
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
