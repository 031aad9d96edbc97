//! A stock mysqld that acts as the source or the replica in this test.

use std::path::Path;

use quorate_mysql_wire::{ConnectOptions, Connection};
use quorate_mysqld::MysqlInstallation;
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_tests::MysqldProcess;
use tempfile::TempDir;

/// A stock mysqld in a temporary directory that listens only on a Unix socket. Dropping this value
/// kills the server.
pub struct StockServer {
    process: MysqldProcess,
    dir: TempDir,
}

impl StockServer {
    pub async fn start(installation: &MysqlInstallation, id: u32, extra_options: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let [datadir, socket] = ["data", "s"].map(|name| dir.path().join(name));
        let mut process = MysqldProcess::prepare(installation, &datadir, &socket, None).await;
        process
            .command()
            .arg(format!("--server-id={id}"))
            .args(["--skip-networking", "--mysqlx=OFF", "--gtid-mode=ON"])
            .args(["--enforce-gtid-consistency=ON", "--log-bin=binlog"])
            .args(["--innodb-buffer-pool-size=64M", "--max-allowed-packet=256M"])
            .args(["--secure-file-priv=", "--performance-schema=OFF"])
            .args(extra_options);
        process.start().await;
        Self { process, dir }
    }

    pub async fn connect(&self) -> Connection {
        let socket = Endpoint::Unix(self.process.socket.clone());
        let io = TokioNet
            .connect(&socket)
            .await
            .expect("failed to connect to mysqld");
        let options = ConnectOptions {
            user: "root".to_owned(),
            secure_transport: true,
            ..ConnectOptions::default()
        };
        Connection::connect(io, &options)
            .await
            .expect("failed to log in")
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn error_log(&self) -> String {
        self.process.error_log()
    }
}
