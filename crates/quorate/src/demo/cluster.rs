//! A running demo cluster: starts it, and breaks and heals its nodes.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_config::Config;
use quorate_mysql_wire::{ClientTls, ConnectOptions, Connection};
use quorate_mysqld::MysqlInstallation;
use quorate_net::{ApplicationPortTls, Endpoint, Net, TokioNet};
use quorate_types::Secret;
use rustix::process::Signal;
use tokio::time::{Instant, sleep, timeout};

use super::balancer::Balancer;
use super::cleanup::Cleanup;
use super::dir::DemoDir;
use super::network::DemoNetwork;
use super::nodes::DemoNodes;
use super::report::{self, NodeStatuses, StartupProgress};
use super::{DemoArgs, POLL_INTERVAL, scripts};
use crate::machine::demo_control::NodeFault;
use crate::machine::open_files;
use crate::machine::process::NodeProcesses;

/// How long the cluster may take to become healthy. Initializing or cloning a data directory takes a while on a slow
/// machine.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(180);

pub(super) struct DemoCluster {
    pub(super) dir: DemoDir,
    pub(super) base_port: u16,
    pub(super) ids: Vec<u16>,
    /// Whether `./mysql` has a client to run.
    pub(super) has_client: bool,
    pub(super) balancer: Balancer,
    pub(super) tls: ApplicationPortTls,
    network: DemoNetwork,
    pub(super) nodes: DemoNodes,
    /// Declared last, so that it is dropped after the nodes.
    pub(super) cleanup: Rc<Cleanup>,
}

impl DemoCluster {
    /// Writes the files of all nodes, and starts their processes.
    pub(super) async fn start(
        args: &DemoArgs,
        dir: DemoDir,
        mysql: &MysqlInstallation,
        balancer: Balancer,
        cleanup: Cleanup,
    ) -> anyhow::Result<Self> {
        let (ids, base_port, is_new) = (args.ids(), args.base_port, dir.is_new());
        open_files::raise_limit();
        let network = DemoNetwork::start(base_port, &ids).await?;
        dir.write_configs(base_port, &ids, args.mysqld.as_deref(), &network)?;
        if args.proxy {
            balancer.use_proxy(super::proxy::start(&dir, base_port, &ids).await?);
        }
        let file = |name| dir.path().join(name);
        let tls =
            ApplicationPortTls::load(&file("applications.pem"), &file("applications-key.pem"))?;
        let has_client = scripts::write(dir.path(), balancer.port, mysql)?;
        println!("Starting {} nodes in {}", ids.len(), dir.path().display());
        let mut nodes = DemoNodes::new(cleanup.marker());
        for id in &ids {
            nodes.start(&dir, *id, is_new && *id == ids[0])?;
        }
        Ok(Self {
            dir,
            base_port,
            ids,
            has_client,
            balancer,
            tls,
            network,
            nodes,
            cleanup: Rc::new(cleanup),
        })
    }

    /// Returns the options for a login with TLS.
    pub(super) fn login(&self, user: &str, password: &str, database: &str) -> ConnectOptions {
        let (config, server_name) = self.tls.backend_client_config();
        ConnectOptions {
            user: user.to_owned(),
            password: Secret::new(password.to_owned()),
            database: Some(database.to_owned()),
            tls: Some(ClientTls {
                config,
                server_name,
            }),
            ..ConnectOptions::default()
        }
    }

    pub(super) async fn statuses(&self) -> NodeStatuses {
        report::fetch_all(self.base_port, &self.ids).await
    }

    /// Waits until `find_primary` accepts the state of the nodes, and returns the primary.
    pub(super) async fn wait_until_healthy(
        &mut self,
        find_primary: fn(&NodeStatuses) -> Option<u16>,
        mut progress: Option<&mut StartupProgress>,
    ) -> anyhow::Result<u16> {
        let deadline = Instant::now() + HEALTH_TIMEOUT;
        loop {
            if let Some((id, status)) = self.nodes.poll_exited().first() {
                let log = self.dir.node_dir(*id).join("quorate.log");
                bail!("node {id} exited ({status}); see {}", log.display());
            }
            let statuses = self.statuses().await;
            if let Some(progress) = &mut progress {
                progress.show(&statuses);
            }
            if let Some(primary) = find_primary(&statuses)
                && self.balancer.is_ready()
            {
                return Ok(primary);
            }
            ensure!(
                Instant::now() < deadline,
                "the cluster did not become healthy within {HEALTH_TIMEOUT:?}; see the logs in {}",
                self.dir.path().display()
            );
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Creates an account with a database of the same name, unless they exist from an earlier run.
    pub(super) async fn create_account(
        &self,
        primary: u16,
        name: &str,
        password: &str,
    ) -> anyhow::Result<()> {
        let statements = [
            format!("CREATE DATABASE IF NOT EXISTS {name}"),
            format!("CREATE USER IF NOT EXISTS {name}@'%' IDENTIFIED BY '{password}'"),
            format!("GRANT ALL ON {name}.* TO {name}@'%'"),
        ];
        let created = self.execute_as_root(primary, &statements).await;
        created.with_context(|| format!("failed to create the database and the user `{name}`"))
    }

    pub(super) async fn execute_as_root(
        &self,
        primary: u16,
        statements: &[String],
    ) -> anyhow::Result<()> {
        let execute = async {
            let socket = Endpoint::Unix(self.dir.node_dir(primary).join("mysql.sock"));
            let options = ConnectOptions {
                user: "root".to_owned(),
                secure_transport: true,
                ..ConnectOptions::default()
            };
            let mut connection =
                Connection::connect(TokioNet.connect(&socket).await?, &options).await?;
            for statement in statements {
                connection.execute(statement).await?;
            }
            anyhow::Ok(connection.close().await?)
        };
        timeout(Duration::from_secs(30), execute)
            .await
            .context("timed out after 30 s waiting for a majority")?
    }

    /// Finds the processes of a node, which a user or a drill may have restarted.
    pub(super) fn processes(&self, id: u16) -> anyhow::Result<NodeProcesses> {
        let config = Config::load(&self.dir.node_dir(id).join("node.toml"))?;
        NodeProcesses::find(&config).with_context(|| format!("failed to find node {id}"))
    }

    fn ensure_exists(&self, id: u16) -> anyhow::Result<()> {
        ensure!(
            self.ids.contains(&id),
            "there is no node {id}: the demo has nodes 1 to {}",
            self.ids.len()
        );
        Ok(())
    }

    pub(super) fn inject(&mut self, fault: NodeFault, id: u16) -> anyhow::Result<()> {
        self.ensure_exists(id)?;
        match fault {
            NodeFault::Partition => self.network.set_partitioned(id, true),
            NodeFault::Freeze => self.processes(id)?.signal(Signal::STOP)?,
            NodeFault::Crash => {
                self.processes(id)?.signal(Signal::KILL)?;
                self.nodes.kill(id);
            }
        }
        self.balancer.set_fault(id, Some(fault));
        Ok(())
    }

    /// Ends all faults of a node, and starts it if it is not running. Returns whether it had a fault.
    pub(super) fn heal(&mut self, id: u16) -> anyhow::Result<bool> {
        self.ensure_exists(id)?;
        let is_running = self.resume(id);
        if !is_running {
            self.nodes.start(&self.dir, id, false)?;
        }
        Ok(self.balancer.set_fault(id, None).is_some() || !is_running)
    }

    /// Ends a partition and a freeze. Returns whether the node is running.
    fn resume(&mut self, id: u16) -> bool {
        self.network.set_partitioned(id, false);
        // The signal fails if the node has killed its frozen mysqld by then.
        self.processes(id)
            .map(|processes| drop(processes.signal(Signal::CONT)))
            .is_ok()
    }

    /// Shuts down the nodes that the demo has started, and reports the processes that remain.
    pub(super) async fn stop(mut self) {
        for id in self.ids.clone() {
            self.resume(id);
        }
        self.nodes.stop().await;
        // Kills the nodes that did not stop in time.
        drop(self.nodes);
        self.cleanup.update(|plan| plan.kills_processes = false);
        for id in &self.ids {
            if let Some(pid) = self.dir.running_node_pid(*id) {
                println!(
                    "  node {id} is still running, because the demo did not start it. To stop it: kill \
                 {pid}"
                );
            } else if let Some(pid) = self.dir.running_mysqld_pid(*id) {
                println!(
                    "  mysqld of node {id} is still running, because its node was killed. The next \
                 start will handle it. To stop it now: kill -9 {pid}"
                );
            }
        }
    }
}
