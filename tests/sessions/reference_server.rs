//! The reference server: a standalone mysqld without Quorate, with the same version and settings as
//! the cluster's servers.

use std::path::Path;

use quorate_mysqld::MysqldSettings;
use quorate_tests::{MysqldProcess, free_ports, mysql};

pub(crate) struct ReferenceServer {
    _process: MysqldProcess,
    pub(crate) port: u16,
    pub(crate) socket: std::path::PathBuf,
}

impl ReferenceServer {
    /// Starts mysqld with a new data directory under `dir`, and waits until it accepts connections.
    pub(crate) async fn start(dir: &Path) -> Self {
        let (installation, datadir) = (mysql().await, dir.join("mysql"));
        std::fs::create_dir_all(dir)
            .expect("failed to create the directory of the reference server");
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
        let mut process = MysqldProcess::prepare(&installation, &datadir, &socket, None).await;
        process
            .command()
            .args(settings.argv(installation.version, &datadir));
        process.start().await;
        Self {
            _process: process,
            port,
            socket,
        }
    }
}
