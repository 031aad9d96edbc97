//! A server without a node. Each call panics if the server does not do as it is told.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_mysqld::{Installation, default_cache, prepare_seed};
use quorate_types::GtidSet;

use crate::machine::eventually;
use crate::ports::free_ports;
use crate::sql::Sql;
use crate::tools::mysql;

/// A mysqld as a distribution runs it, with GTIDs, and no sidecar.
pub struct Alone {
    child: Child,
    installation: Installation,
    pub data: PathBuf,
    pub socket: PathBuf,
    pub port: u16,
    server_id: u32,
}

impl Alone {
    /// A new server.
    pub async fn plant(data: &Path, server_id: u32) -> Self {
        Self::plant_of(mysql().await, data, server_id).await
    }

    /// The same with another MySQL than that of the nodes.
    pub async fn plant_of(installation: Installation, data: &Path, server_id: u32) -> Self {
        let seed = prepare_seed(&installation, &default_cache()).await;
        seed.expect("a seed")
            .plant(data)
            .expect("a new data folder");
        let port = free_ports(1)[0];
        let socket = data.with_file_name(format!("alone-{server_id}.sock"));
        let child = Self::start(&installation, data, &socket, port, server_id).await;
        Self {
            child,
            installation,
            data: data.to_owned(),
            socket,
            port,
            server_id,
        }
    }

    async fn start(
        installation: &Installation,
        data: &Path,
        socket: &Path,
        port: u16,
        server_id: u32,
    ) -> Child {
        let (program, words) = installation.mysqld.split_first().expect("a program");
        let mut command = Command::new(program);
        command
            .args(words)
            .arg("--no-defaults")
            .args(&installation.options);
        command.arg("--user=root");
        let log = std::fs::File::create(socket.with_extension("log")).expect("a log");
        let child = command
            .arg(format!("--datadir={}", data.display()))
            .arg(format!("--socket={}", socket.display()))
            .arg(format!("--port={port}"))
            .arg(format!("--server-id={server_id}"))
            .args([
                "--bind-address=127.0.0.1",
                "--gtid-mode=ON",
                "--enforce-gtid-consistency=ON",
                "--log-bin=mysql-bin",
                "--skip-replica-start=ON",
                "--mysqlx=OFF",
                "--secure-file-priv=NULL",
                "--innodb-buffer-pool-size=32M",
            ])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("start mysqld");
        let up = eventually(Duration::from_secs(60), async || {
            Sql::socket(socket).await.is_ok()
        });
        assert!(up.await, "mysqld does not start");
        child
    }

    pub async fn start_again(&mut self) {
        self.child = Self::start(
            &self.installation,
            &self.data,
            &self.socket,
            self.port,
            self.server_id,
        )
        .await;
    }

    pub async fn run(&self, statement: &str) {
        let mut sql = Sql::socket(&self.socket).await.expect("root");
        sql.run(statement).await.expect(statement);
    }

    pub async fn executed(&self) -> GtidSet {
        let mut sql = Sql::socket(&self.socket).await.expect("root");
        let set = sql
            .value("SELECT @@GLOBAL.gtid_executed")
            .await
            .expect("its set");
        set.replace('\n', "").parse().expect("a set")
    }

    pub async fn follow(&self, port: u16, user: &str, password: &str) {
        self.run(&format!(
            "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {port}, \
             SOURCE_USER = '{user}', SOURCE_PASSWORD = '{password}', SOURCE_AUTO_POSITION = 1, \
             SOURCE_SSL = 0, GET_SOURCE_PUBLIC_KEY = 1"
        ))
        .await;
    }

    pub async fn wait_for(&self, set: GtidSet) {
        let has = eventually(Duration::from_secs(20), async || {
            self.executed().await.contains_set(&set)
        });
        assert!(has.await, "server {} does not follow", self.server_id);
    }

    /// Ends it, by a kill or as it should be.
    pub async fn end(&mut self, kill: bool) {
        if kill {
            self.child.kill().expect("kill mysqld");
        } else if self.child.try_wait().expect("look at mysqld").is_none() {
            let mut sql = Sql::socket(&self.socket).await.expect("root");
            sql.run("SHUTDOWN").await.expect("shut down");
        }
        self.child.wait().expect("mysqld ends");
    }
}

impl Drop for Alone {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
