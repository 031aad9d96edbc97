//! A mysqld without Quorate, with the sync settings and the buffer pool of the benchmark's nodes.

use std::path::{Path, PathBuf};

use quorate_tests::{MysqldProcess, free_ports, mysql};

use super::data::execute;

pub(super) const BUFFER_POOL: &str = "512M";
const OPTIONS: &str = "--bind-address=127.0.0.1 --loose-mysqlx=OFF --gtid-mode=ON --enforce-gtid-consistency=ON \
    --skip-name-resolve --sync-binlog=0 --innodb-flush-log-at-trx-commit=2 --relay-log=relay --log-bin=binlog \
    --plugin-load-add=mysql_clone.so --skip-replica-start";

/// Dropping the server kills it, and removes its data.
pub(super) struct PlainServer {
    process: MysqldProcess,
    pub(super) port: u16,
    datadir: PathBuf,
}

impl PlainServer {
    /// Starts a server with an administrator named `user`, whose password is `app`.
    pub(super) async fn create(datadir: PathBuf, user: &str) -> anyhow::Result<Self> {
        let process = MysqldProcess::prepare(
            &mysql().await,
            &datadir,
            &datadir.with_extension("sock"),
            None,
        )
        .await;
        let server = Self::start(process, datadir).await;
        let create = format!("CREATE USER {user} IDENTIFIED BY 'app'");
        let grant = format!("GRANT ALL ON *.* TO {user} WITH GRANT OPTION");
        execute(server.socket(), &["SET sql_log_bin = 0", &create, &grant]).await?;
        Ok(server)
    }

    pub(super) async fn open(datadir: PathBuf) -> Self {
        let process = MysqldProcess::on_datadir(
            &mysql().await,
            &datadir,
            &datadir.with_extension("sock"),
            None,
        );
        Self::start(process, datadir).await
    }

    async fn start(mut process: MysqldProcess, datadir: PathBuf) -> Self {
        let port = free_ports(1)[0];
        let own = [
            format!("--port={port}"),
            format!("--server-id={port}"),
            format!("--innodb-buffer-pool-size={BUFFER_POOL}"),
        ];
        process.command().args(OPTIONS.split_whitespace()).args(own);
        process.start().await;
        Self {
            process,
            port,
            datadir,
        }
    }

    pub(super) async fn shut_down(&mut self) -> anyhow::Result<()> {
        execute(self.socket(), &["SHUTDOWN"]).await?;
        Ok(self.process.child().wait().map(drop)?)
    }

    pub(super) async fn start_again(&mut self) {
        self.process.start().await;
    }

    pub(super) fn socket(&self) -> &Path {
        &self.process.socket
    }

    /// Returns the options with which MySQL's clients and mydumper log in.
    pub(super) fn login(&self) -> String {
        format!("-S {} -u app", self.socket().display())
    }

    pub(super) async fn replicate_from(&self, source: &Self) -> anyhow::Result<()> {
        let change = format!(
            "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {}, SOURCE_USER = 'app', \
             SOURCE_PASSWORD = 'app', SOURCE_AUTO_POSITION = 1, GET_SOURCE_PUBLIC_KEY = 1",
            source.port
        );
        execute(
            self.socket(),
            &["RESET REPLICA ALL", &change, "START REPLICA"],
        )
        .await
    }
}

impl Drop for PlainServer {
    fn drop(&mut self) {
        let child = self.process.child();
        let _ = (child.kill(), child.wait());
        let _ = std::fs::remove_dir_all(&self.datadir);
    }
}
