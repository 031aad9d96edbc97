//! The user's side of a run: the account, the schema, the setup commands and the program.

use std::ffi::{OsStr, OsString};
use std::io::IsTerminal;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_config::Secrets;
use quorate_mysql_wire::ConnectOptions;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::demo::cleanup::Cleanup;
use crate::demo::cluster::DemoCluster;
use crate::demo::{NodePorts, PortKind, own_binary};

const USER: &str = "tester";
const DATABASE: &str = "app";
/// How long an interrupted program may take to exit.
const STOP_GRACE: Duration = Duration::from_secs(2);

/// The program's account. It has all privileges, because test frameworks create their own databases.
pub(super) struct TestAccount {
    pub(super) login: ConnectOptions,
    /// The variables with the account and the cluster's address.
    environment: Vec<(&'static str, OsString)>,
    cleanup: Rc<Cleanup>,
}

impl TestAccount {
    pub(super) async fn create(cluster: &DemoCluster, primary: u16) -> anyhow::Result<Self> {
        let secret = Secrets::generate()?.control;
        let (password, port) = (secret.expose(), cluster.balancer.port.to_string());
        let statements = [
            format!("CREATE DATABASE {DATABASE}"),
            format!("CREATE USER {USER} IDENTIFIED BY '{password}'"),
            format!("GRANT ALL ON *.* TO {USER} WITH GRANT OPTION"),
        ];
        cluster
            .execute_as_root(primary, &statements)
            .await
            .context("failed to create the program's account")?;
        let login = cluster.login(USER, password, DATABASE);
        cluster.balancer.share_password(&login).await?;
        let address =
            |id: &u16| NodePorts::for_node(cluster.base_port, *id).address(PortKind::Grpc);
        let nodes: Vec<_> = cluster.ids.iter().map(address).collect();
        let url = format!("mysql://{USER}:{password}@127.0.0.1:{port}/{DATABASE}");
        let (marker, run_id) = cluster.cleanup.marker();
        let texts = [
            ("DATABASE_URL", url.as_str()),
            ("MYSQL_HOST", "127.0.0.1"),
            ("MYSQL_PORT", &port),
            ("MYSQL_TCP_PORT", &port),
            ("MYSQL_USER", USER),
            ("MYSQL_PASSWORD", password),
            ("MYSQL_PWD", password),
            ("MYSQL_DATABASE", DATABASE),
            ("QUORATE_ADDR", &nodes.join(",")),
            (marker, &run_id),
        ];
        let mut environment = Vec::from(texts.map(|(name, text)| (name, text.into())));
        environment.push(("MYSQL_SSL_CA", cluster.dir.path().join("ca.pem").into()));
        Ok(Self {
            login,
            environment,
            cleanup: cluster.cleanup.clone(),
        })
    }

    fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command
            .envs(self.environment.iter().cloned())
            .env_remove("QUORATE_CERTS");
        command
    }

    pub(super) async fn load_schema(
        &self,
        cluster: &DemoCluster,
        mysqld: Option<&Path>,
        file: &Path,
    ) -> anyhow::Result<()> {
        // This bypasses the balancer, whose first connection goes to the primary's node and is meant for the program.
        let port = NodePorts::for_node(cluster.base_port, 1).number(PortKind::ReadWrite);
        let status = self
            .command(own_binary()?)
            .arg("load")
            .arg(std::path::absolute(file)?)
            .args(["--", "--no-defaults", "--default-character-set=utf8mb4"])
            .args(["-h127.0.0.1", "-P", &port.to_string(), "-u", USER, DATABASE])
            .envs(mysqld.map(|path| ("QUORATE_MYSQLD", path)))
            .status()
            .await?;
        ensure!(status.success(), "failed to load {}", file.display());
        Ok(())
    }

    /// The processes that the command leaves in the background, such as a web server, run until the end.
    pub(super) async fn run_setup(&self, command: &str) -> anyhow::Result<()> {
        let mut shell = self.start_program(&["sh", "-c", command].map(OsString::from))?;
        let status = shell.wait().await?;
        self.cleanup.update(|plan| plan.program_group = None);
        ensure!(
            status.success(),
            "the setup command `{command}` failed ({status})"
        );
        Ok(())
    }

    pub(super) fn start_program(&self, words: &[OsString]) -> anyhow::Result<Program> {
        let (name, arguments) = words.split_first().context("no program was given")?;
        let mut command = self.command(name);
        command.args(arguments).process_group(0);
        // Reading the terminal would suspend a process group in the background.
        if std::io::stdin().is_terminal() {
            command.stdin(Stdio::null());
        }
        let child = command
            .spawn()
            .with_context(|| format!("failed to start {}", name.display()))?;
        let group = child.id().and_then(|id| id.try_into().ok());
        self.cleanup.update(|plan| plan.program_group = group);
        Ok(Program {
            child,
            group: group.and_then(Pid::from_raw),
            cleanup: self.cleanup.clone(),
        })
    }
}

pub(super) struct Program {
    child: Child,
    group: Option<Pid>,
    cleanup: Rc<Cleanup>,
}

impl Program {
    pub(super) async fn wait(&mut self) -> std::io::Result<ExitStatus> {
        self.child.wait().await
    }

    /// Ends the program, and whatever it has left running in the background.
    pub(super) async fn stop(&mut self) {
        if let Some(group) = self.group.take() {
            let _ = kill_process_group(group, Signal::TERM);
            let _ = timeout(STOP_GRACE, self.child.wait()).await;
            let _ = kill_process_group(group, Signal::KILL);
            self.cleanup.update(|plan| plan.program_group = None);
        }
    }
}
