//! The user's side of a run: the account, the schema, the program and its invariants.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_config::Secrets;
use quorate_types::Secret;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::demo::cluster::DemoCluster;
use crate::demo::{NodePorts, PortKind, own_binary};
use crate::machine::heartbeat::HeartbeatDatabase;

const USER: &str = "tester";
const DATABASE: &str = "app";
const INVARIANT_TIMEOUT: Duration = Duration::from_secs(300);
/// How long an interrupted program may take to exit.
const STOP_GRACE: Duration = Duration::from_secs(2);

/// The program's account. It has all privileges, because test frameworks create their own databases.
pub(super) struct TestAccount {
    password: Secret,
}

impl TestAccount {
    pub(super) async fn create(cluster: &DemoCluster, primary: u16) -> anyhow::Result<Self> {
        let password = Secrets::generate()?.control;
        let statements = [
            format!("CREATE DATABASE {DATABASE}"),
            format!("CREATE USER {USER} IDENTIFIED BY '{}'", password.expose()),
            format!("GRANT ALL ON *.* TO {USER} WITH GRANT OPTION"),
        ];
        cluster
            .execute_as_root(primary, &statements)
            .await
            .context("failed to create the program's account")?;
        Ok(Self { password })
    }

    pub(super) async fn load_schema(
        &self,
        cluster: &DemoCluster,
        mysqld: Option<&Path>,
        file: &Path,
    ) -> anyhow::Result<()> {
        // This bypasses the balancer, whose first connection goes to the primary's node and is meant for the program.
        let port = NodePorts::for_node(cluster.base_port, 1).number(PortKind::ReadWrite);
        let status = Command::new(own_binary()?)
            .arg("load")
            .arg(std::path::absolute(file)?)
            .args([
                "--",
                "--no-defaults",
                "--default-character-set=utf8mb4",
                "-h127.0.0.1",
                "-P",
                &port.to_string(),
                "-u",
                USER,
                DATABASE,
            ])
            .envs([cluster.cleanup.marker()])
            .env("MYSQL_PWD", self.password.expose())
            .envs(mysqld.map(|path| ("QUORATE_MYSQLD", path)))
            .status()
            .await?;
        ensure!(status.success(), "failed to load {}", file.display());
        Ok(())
    }

    pub(super) fn start_program(
        &self,
        cluster: &mut DemoCluster,
        words: &[OsString],
    ) -> anyhow::Result<Program> {
        let (name, arguments) = words.split_first().context("no program was given")?;
        let (port, password) = (cluster.balancer.port.to_string(), self.password.expose());
        let nodes = cluster
            .ids
            .iter()
            .map(|id| NodePorts::for_node(cluster.base_port, *id).address(PortKind::Grpc));
        let mut command = Command::new(name);
        command
            .args(arguments)
            .envs([cluster.cleanup.marker()])
            .env(
                "DATABASE_URL",
                format!("mysql://{USER}:{password}@127.0.0.1:{port}/{DATABASE}"),
            )
            .envs([
                ("MYSQL_HOST", "127.0.0.1"),
                ("MYSQL_PORT", &port),
                ("MYSQL_TCP_PORT", &port),
                ("MYSQL_USER", USER),
                ("MYSQL_PASSWORD", password),
                ("MYSQL_PWD", password),
                ("MYSQL_DATABASE", DATABASE),
            ])
            .env("MYSQL_SSL_CA", cluster.dir.path().join("ca.pem"))
            .env("QUORATE_ADDR", nodes.collect::<Vec<_>>().join(","))
            .env_remove("QUORATE_CERTS")
            .process_group(0);
        // Reading the terminal would suspend a process group in the background.
        if std::io::stdin().is_terminal() {
            command.stdin(Stdio::null());
        }
        let child = command
            .spawn()
            .with_context(|| format!("failed to start {}", name.display()))?;
        let group = child.id().and_then(|id| id.try_into().ok());
        cluster.cleanup.update(|plan| plan.program_group = group);
        Ok(Program {
            child,
            group: group.and_then(Pid::from_raw),
        })
    }

    /// Returns whether an invariant holds. Any result other than a truth value is an error.
    pub(super) async fn check_invariant(
        &self,
        cluster: &DemoCluster,
        query: &str,
    ) -> anyhow::Result<bool> {
        let endpoint = NodePorts::for_node(cluster.base_port, 1).endpoint(PortKind::ReadWrite);
        let mut connection =
            HeartbeatDatabase::new(endpoint, USER, self.password.clone(), DATABASE)
                .connect()
                .await?;
        let result = timeout(INVARIANT_TIMEOUT, connection.query(query))
            .await
            .context("the query timed out")??;
        let values: Vec<_> = result.rows.iter().map(|row| row.text(0)).collect();
        if result.columns.len() != 1
            || values
                .iter()
                .flatten()
                .any(|value| value != "0" && value != "1")
        {
            bail!(
                "the query must return one column with 1 or 0, as in SELECT COUNT(*) = 0 FROM duplicates"
            );
        }
        Ok(!values.is_empty() && values.iter().all(|value| value.as_deref() == Some("1")))
    }
}

pub(super) struct Program {
    child: Child,
    group: Option<Pid>,
}

impl Program {
    pub(super) async fn wait(&mut self) -> std::io::Result<ExitStatus> {
        self.child.wait().await
    }

    /// Ends the program, and whatever it has left running in the background.
    pub(super) async fn stop(&mut self, cluster: &mut DemoCluster) {
        if let Some(group) = self.group.take() {
            let _ = kill_process_group(group, Signal::TERM);
            let _ = timeout(STOP_GRACE, self.child.wait()).await;
            let _ = kill_process_group(group, Signal::KILL);
            cluster.cleanup.update(|plan| plan.program_group = None);
        }
    }
}
