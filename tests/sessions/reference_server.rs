//! The reference server: a standalone mysqld without Quorate, with the same version and settings as
//! the cluster's servers.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_mysqld::{MysqldSettings, default_cache, prepare_seed};
use quorate_tests::{SqlClient, eventually, free_ports, mysql};

pub(crate) struct ReferenceServer {
    process: Child,
    pub(crate) port: u16,
    pub(crate) socket: std::path::PathBuf,
}

impl ReferenceServer {
    /// Starts mysqld with a new data directory under `dir`, and waits until it accepts connections.
    pub(crate) async fn start(dir: &Path) -> Self {
        let installation = mysql().await;
        let datadir = dir.join("mysql");
        let seed = prepare_seed(&installation, &default_cache()).await;
        std::fs::create_dir_all(dir)
            .expect("failed to create the directory of the reference server");
        let result = seed
            .expect("failed to prepare the data directory template")
            .copy_to(&datadir);
        result.expect("failed to create the data directory of the reference server");
        let (port, socket) = (free_ports(1)[0], dir.join("mysql.sock"));
        let mut settings = MysqldSettings::new(99, port, socket.clone());
        settings.buffer_pool_bytes = 64 << 20;
        // A node makes these changes when it promotes the first primary.
        let promoted = [
            "super_read_only=OFF",
            "read_only=OFF",
            "character_set_server=utf8mb4",
        ];
        settings.extra = promoted.map(str::to_owned).into();
        let (program, args) = installation
            .mysqld
            .split_first()
            .expect("the mysqld command line is empty");
        let log =
            std::fs::File::create(dir.join("mysqld.log")).expect("failed to create mysqld.log");
        let process = Command::new(program)
            .args(args)
            .arg("--no-defaults")
            .args(&installation.options)
            .args(settings.argv(installation.version, &datadir))
            .arg("--user=root")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("failed to start the reference mysqld");
        let server = Self {
            process,
            port,
            socket,
        };
        let up = eventually(Duration::from_secs(60), async || {
            SqlClient::connect_root(&server.socket).await.is_ok()
        });
        assert!(
            up.await,
            "the reference mysqld did not start accepting connections"
        );
        server
    }
}

impl Drop for ReferenceServer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
