//! A standalone mysqld that no Quorate node manages. Every method panics if the operation fails.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_mysqld::MysqlInstallation;
use quorate_types::GtidSet;

use crate::external_tools::mysql;
use crate::mysqld_process::MysqldProcess;
use crate::polling::eventually;
use crate::ports::free_ports;
use crate::sql::SqlClient;

/// A stock mysqld with GTIDs enabled and no sidecar. Dropping this value kills the server.
pub struct StandaloneServer {
    process: MysqldProcess,
    pub datadir: PathBuf,
    pub socket: PathBuf,
    pub port: u16,
    server_id: u32,
}

impl StandaloneServer {
    /// Creates a new data directory at `datadir` and starts a server on it, with the nodes' MySQL
    /// version.
    pub async fn create(datadir: &Path, server_id: u32) -> Self {
        Self::create_with(mysql().await, datadir, server_id).await
    }

    /// Creates a new data directory at `datadir` and starts a server on it, with the given MySQL
    /// installation.
    pub async fn create_with(
        installation: MysqlInstallation,
        datadir: &Path,
        server_id: u32,
    ) -> Self {
        let port = free_ports(1)[0];
        let socket = datadir.with_file_name(format!("alone-{server_id}.sock"));
        let mut process = MysqldProcess::prepare(&installation, datadir, &socket, None).await;
        process
            .command()
            .arg(format!("--port={port}"))
            .arg(format!("--server-id={server_id}"))
            .args([
                "--bind-address=127.0.0.1",
                "--character-set-server=utf8mb4",
                "--gtid-mode=ON",
                "--enforce-gtid-consistency=ON",
                "--log-bin=mysql-bin",
                "--skip-replica-start=ON",
                "--mysqlx=OFF",
                "--secure-file-priv=NULL",
                "--innodb-buffer-pool-size=32M",
            ]);
        process.start().await;
        Self {
            process,
            datadir: datadir.to_owned(),
            socket,
            port,
            server_id,
        }
    }

    /// Starts the stopped server again, with the same data directory and port.
    pub async fn restart(&mut self) {
        self.process.start().await;
    }

    /// Executes a statement as root, in a new session.
    pub async fn run(&self, statement: &str) {
        let mut sql = SqlClient::connect_root(&self.socket)
            .await
            .expect("failed to connect as root");
        sql.run(statement).await.expect(statement);
    }

    pub async fn gtid_executed(&self) -> GtidSet {
        let mut sql = SqlClient::connect_root(&self.socket)
            .await
            .expect("failed to connect as root");
        let set = sql
            .value("SELECT @@GLOBAL.gtid_executed")
            .await
            .expect("failed to read gtid_executed");
        set.replace('\n', "")
            .parse()
            .expect("gtid_executed is not a valid GTID set")
    }

    /// Configures replication from a loopback port, but does not start it.
    pub async fn set_replication_source(&self, port: u16, user: &str, password: &str) {
        self.run(&format!(
            "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {port}, \
             SOURCE_USER = '{user}', SOURCE_PASSWORD = '{password}', SOURCE_AUTO_POSITION = 1, \
             SOURCE_SSL = 0, GET_SOURCE_PUBLIC_KEY = 1"
        ))
        .await;
    }

    /// Waits until `gtid_executed` contains `set`.
    pub async fn wait_for_gtids(&self, set: GtidSet) {
        let caught_up = eventually(Duration::from_secs(20), async || {
            self.gtid_executed().await.contains_set(&set)
        });
        assert!(
            caught_up.await,
            "timed out waiting for server {} to execute the expected GTIDs",
            self.server_id
        );
    }

    /// Stops the server and waits for it to exit: with SIGKILL if `kill` is set, otherwise with
    /// `SHUTDOWN`.
    pub async fn stop(&mut self, kill: bool) {
        if kill {
            self.process.child().kill().expect("failed to kill mysqld");
        } else if self
            .process
            .child()
            .try_wait()
            .expect("failed to poll mysqld")
            .is_none()
        {
            let mut sql = SqlClient::connect_root(&self.socket)
                .await
                .expect("failed to connect as root");
            sql.run("SHUTDOWN")
                .await
                .expect("failed to shut down mysqld");
        }
        self.process
            .child()
            .wait()
            .expect("failed to wait for mysqld");
    }
}
