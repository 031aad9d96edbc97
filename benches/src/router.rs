//! Runs MySQL Router in front of a replication group.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};
use quorate_mysqld::{UnpackedPackageDir, default_cache, fetch_mysql_packages};
use quorate_tests::{SqlClient, free_ports};

use crate::mysql_replication::GROUP_NAME;
use crate::run::ReplicationSetupKind;
use crate::server::UnmanagedMysqldProcess;

const PACKAGE: &str = "mysql-router";

/// A Router process. Dropping it kills the process.
pub(crate) struct RouterProcess {
    child: Child,
    pub(crate) port: u16,
}

impl RouterProcess {
    /// Starts Router with its files in `dir`, and its certificate from `dir/certs`. Does not wait until it listens.
    pub(crate) async fn start(
        kind: ReplicationSetupKind,
        servers: &[UnmanagedMysqldProcess],
        dir: &Path,
        uses_tls: bool,
    ) -> anyhow::Result<Self> {
        let package = fetch_mysql_packages(PACKAGE, &[PACKAGE], &default_cache(), &|line| {
            println!("{line}")
        })
        .await?;
        servers[0]
            .execute(&[include_str!("../router/metadata.sql").to_owned()])
            .await?;
        // With a certificate whose key is not RSA, Router admits a client without TLS only if its password is cached.
        SqlClient::connect(servers[0].port).await?;
        let addresses: Vec<_> = servers
            .iter()
            .map(|server| format!("mysql://127.0.0.1:{}", server.port))
            .collect();
        let state = serde_json::json!({
            "version": "1.0.0",
            "metadata-cache": {"group-replication-id": GROUP_NAME, "cluster-metadata-servers": addresses},
        });
        std::fs::write(dir.join("state.json"), state.to_string())?;
        for (verb, args) in [
            ("init", &[][..]),
            ("set", &["router", "password", "router"]),
        ] {
            let output = command(&package, "mysqlrouter_keyring")
                .arg(verb)
                .arg(format!(
                    "--master-key-file={}/mysqlrouter.key",
                    dir.display()
                ))
                .arg(dir.join("keyring"))
                .args(args)
                .output()?;
            ensure!(
                output.status.success(),
                "failed to create Router's keyring: {output:?}"
            );
        }
        let (port, file) = (free_ports(1)[0], dir.join("mysqlrouter.conf"));
        let mut config = include_str!("../router/mysqlrouter.conf")
            .replace("{certs}", "{dir}/certs")
            .replace("{dir}", &dir.to_string_lossy())
            .replace("{root}", &package.root().to_string_lossy())
            .replace("{port}", &port.to_string())
            .replace(
                "{ssl_mode}",
                if uses_tls { "PREFERRED" } else { "DISABLED" },
            );
        if kind == ReplicationSetupKind::GrRouterTuned {
            config = config
                .replace("connect_timeout=5", "connect_timeout=1")
                .replace("read_timeout=30", "read_timeout=1");
        }
        std::fs::write(&file, config)?;
        let child = command(&package, "mysqlrouter")
            .arg("--config")
            .arg(file)
            .stdout(Stdio::null())
            .spawn();
        Ok(Self {
            child: child.context("failed to start MySQL Router")?,
            port,
        })
    }
}

/// Returns a command for one of Router's programs, which have their own libraries and look for themselves in `PATH`.
fn command(package: &UnpackedPackageDir, name: &str) -> Command {
    let mut argv = package.argv(&Path::new("usr/bin").join(name));
    if let Some(libraries) = argv
        .iter_mut()
        .skip_while(|arg| *arg != "--library-path")
        .nth(1)
    {
        libraries.push(":");
        libraries.push(package.root().join("usr/lib/mysql-router"));
    }
    let mut command = Command::new(&argv[0]);
    command
        .args(&argv[1..])
        .env("PATH", package.root().join("usr/bin"))
        .stdin(Stdio::null());
    command
}

impl Drop for RouterProcess {
    fn drop(&mut self) {
        // Ignore errors: the process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
