//! Creates, starts and stops a test cluster. Other modules add more methods to [`Cluster`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_mysqld::{default_cache, prepare_seed};
use quorate_types::NodeId;

use crate::entry_point::EntryPoint;
use crate::layout::ClusterLayout;
use crate::machines::Machines;
use crate::node_process::{NodePorts, NodeProcess, Signal};
use crate::options::ClusterOptions;
use crate::panic_hook::{install_panic_hook, print_uncaptured};
use crate::polling::{CpuStealMonitor, eventually};
use crate::ports::free_ports;
use crate::reaper::OrphanReaper;
use crate::relay::PeerLinks;
use crate::slot::{lock_slot_and_dir, shares_the_machine};
use crate::sql::{SqlClient, SqlError};
use crate::standalone_proxy::ProxyProcess;

/// A test cluster of `quorate` processes, each with its mysqld, connected through TCP relays.
pub struct Cluster {
    pub nodes: BTreeMap<NodeId, NodeProcess>,
    pub links: PeerLinks,
    pub dir: PathBuf,
    /// The nodes that the test expects to be non-voting learners.
    pub learners: BTreeSet<NodeId>,
    /// The proxy that has the application ports, with [`EntryPoint::StandaloneProxy`].
    pub entry_proxy: Option<Box<ProxyProcess>>,
    pub(crate) binary: String,
    pub(crate) options: ClusterOptions,
    pub(crate) cpu_steal: CpuStealMonitor,
    // Must be the last field: dropping it releases the cluster's locks, and the next test may
    // only start after all processes have exited.
    _reaper: Option<OrphanReaper>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            print_uncaptured(&self.failure_report());
        }
    }
}

impl Cluster {
    /// Starts a new cluster, waits until it has a primary and every node is healthy, and creates
    /// the `app` database and user.
    ///
    /// # Panics
    /// If the cluster does not become healthy. The output gives the reason and the location of the
    /// logs.
    pub async fn start(test_name: &str, binary: &str, options: ClusterOptions) -> Self {
        let mut cluster = Self::prepare(test_name, binary, options).await;
        cluster.start_all().await;
        cluster.create_app_account().await;
        cluster.wait_for_common_character_set().await;
        cluster
    }

    /// If MySQL's build defaults to utf8mb3, the first primary sets utf8mb4. Like any shared
    /// setting, that takes up to two seconds to reach the replicas.
    pub(crate) async fn wait_for_common_character_set(&self) {
        let is_common = eventually(Duration::from_secs(30), async || {
            let mut names = BTreeSet::new();
            for socket in self.sockets() {
                let Ok(mut sql) = SqlClient::connect_root(&socket).await else {
                    return false;
                };
                let Ok(name) = sql.value("SELECT @@character_set_server").await else {
                    return false;
                };
                names.insert(name);
            }
            names.len() == 1
        });
        assert!(is_common.await, "the servers' character sets differ");
    }

    /// Returns the directory that contains a test's logs and data.
    #[must_use]
    pub fn test_dir(test_name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../target/stories")
            .join(test_name)
    }

    /// Creates the directories and config files of a new cluster without starting any node.
    ///
    /// # Panics
    /// If MySQL is unavailable or the directories cannot be created.
    pub async fn prepare(test_name: &str, binary: &str, options: ClusterOptions) -> Self {
        install_panic_hook();
        assert!(
            options.timing.contains("election_max_ms") || !shares_the_machine(),
            "another cluster would disturb the default timing; add the test to the group `alone` in .config/nextest.toml"
        );
        let dir = Self::test_dir(test_name);
        let locks = lock_slot_and_dir(&dir).await;
        let locks = locks.expect("failed to acquire the test's locks");
        // The first run downloads MySQL and initializes the seed data directory. Do that now, so
        // that it does not count towards the nodes' startup time.
        let installation = crate::external_tools::mysql().await;
        let seed = prepare_seed(&installation, &default_cache()).await;
        seed.expect("failed to prepare the seed data directory");
        let dir = recreate_dir(&dir);
        let reaper = OrphanReaper::start(&dir, locks);
        Self::prepare_in(dir, binary, options, Some(reaper)).await
    }

    /// Prepares a second cluster in a subdirectory of this one. The second cluster must be dropped
    /// first.
    pub async fn prepare_second(&self, name: &str, options: ClusterOptions) -> Self {
        let dir = recreate_dir(&self.dir.join(name));
        Self::prepare_in(dir, &self.binary, options, None).await
    }

    async fn prepare_in(
        dir: PathBuf,
        binary: &str,
        options: ClusterOptions,
        reaper: Option<OrphanReaper>,
    ) -> Self {
        let ids = (1..=options.nodes).map(NodeId);
        let layout = ClusterLayout {
            dir: &dir,
            binary,
            options: &options,
        };
        let (nodes, links) = if options.machines {
            let machines = Machines::create(ids).await;
            (
                layout.init_nodes(&machines),
                PeerLinks::on_machines(machines),
            )
        } else {
            let ports: BTreeMap<_, _> = ids.map(|id| (id, NodePorts::free())).collect();
            let links = match options.relays {
                true => PeerLinks::start(&ports).await,
                false => PeerLinks::default(),
            };
            layout.generate_secrets();
            let ids = ports.keys();
            let nodes = ids.map(|id| (*id, layout.create_node(*id, &ports, &links)));
            (nodes.collect(), links)
        };
        Self {
            nodes,
            links,
            _reaper: reaper,
            dir,
            learners: BTreeSet::new(),
            entry_proxy: None,
            binary: binary.to_owned(),
            options,
            cpu_steal: CpuStealMonitor::start(),
        }
    }

    /// Starts all nodes, bootstrapping the cluster on the first one, and waits until there is a
    /// primary and every node is healthy.
    ///
    /// # Panics
    /// If the cluster does not become healthy. The output gives the reason and the location of the
    /// logs.
    pub async fn start_all(&mut self) {
        if self.options.entry == EntryPoint::StandaloneProxy && self.entry_proxy.is_none() {
            Box::pin(self.start_entry_proxy()).await;
        }
        let first = *self.nodes.keys().next().expect("the cluster has no nodes");
        for (id, node) in &mut self.nodes {
            node.start(*id == first);
        }
        self.wait_until_healthy(self.options.startup_timeout).await;
        if let Some(proxy) = &self.entry_proxy {
            proxy.wait_until_ready().await;
        }
    }

    /// Creates the `app` database and user, for a cluster that was prepared and started in separate
    /// steps. Retries on errors, because the primary may change on a busy machine.
    ///
    /// # Panics
    /// If the cluster does not accept writes.
    pub async fn create_app_account(&self) {
        let mut last_error = None;
        let created = eventually(Duration::from_secs(30), async || {
            last_error = self.try_create_app_account().await.err();
            last_error.is_none()
        });
        assert!(
            created.await,
            "failed to create the app database and user: {last_error:?}"
        );
    }

    async fn try_create_app_account(&self) -> Result<(), SqlError> {
        let primary = self.primary().await;
        let primary = primary.ok_or_else(|| SqlError::Unknown("no primary".to_owned()))?;
        let mut sql = SqlClient::connect_root(&self.nodes[&primary].socket()).await?;
        for statement in [
            "CREATE DATABASE IF NOT EXISTS app",
            "CREATE USER IF NOT EXISTS app@'%' IDENTIFIED BY 'app'",
            "GRANT ALL ON app.* TO app@'%'",
        ] {
            let timeout = Duration::from_secs(20);
            sql.run_within(statement, timeout).await?;
        }
        Ok(())
    }

    /// Logs in to every server as `app` once, so that the server caches the password. Without TLS,
    /// sysbench's client library can only log in to a cached account.
    ///
    /// # Panics
    /// If a server keeps rejecting the login.
    pub async fn cache_app_password(&self) {
        for node in self.nodes.values() {
            // The account reaches the replicas with a delay.
            let timeout = Duration::from_secs(20);
            let logged_in = eventually(timeout, async || {
                SqlClient::connect(node.ports.mysql).await.is_ok()
            })
            .await;
            assert!(
                logged_in,
                "failed to log in as app to the server of node {}",
                node.id
            );
        }
    }

    fn layout(&self) -> ClusterLayout<'_> {
        ClusterLayout {
            dir: &self.dir,
            binary: &self.binary,
            options: &self.options,
        }
    }

    fn ports(&self) -> BTreeMap<NodeId, NodePorts> {
        let nodes = self.nodes.iter();
        nodes.map(|(id, node)| (*id, node.ports)).collect()
    }

    /// Creates and starts a node that the other nodes' config files do not list. Its connections
    /// bypass the relays.
    ///
    /// # Panics
    /// If the node already exists or cannot be started.
    pub fn add_node(&mut self, id: NodeId) {
        let mut ports = self.ports();
        let previous = ports.insert(id, NodePorts::free());
        assert!(previous.is_none(), "node {id} already exists");
        let mut node = self.layout().create_node(id, &ports, &self.links);
        node.start(false);
        self.nodes.insert(id, node);
    }

    /// Kills the sidecar of a node that [`Self::add_node`] created, and restarts it with new gRPC
    /// and gate ports. The other nodes are not notified.
    ///
    /// # Panics
    /// If the node's config file cannot be written.
    pub fn change_peer_ports(&mut self, id: NodeId) {
        // Choose the new ports while the node still runs, so that they differ from its current
        // ones.
        let new_ports = free_ports(2);
        let node = self.node_mut(id);
        node.kill();
        (node.ports.grpc, node.ports.gate) = (new_ports[0], new_ports[1]);
        let ports = self.ports();
        self.layout()
            .write_config(self.node(id), &ports, &self.links);
        self.node_mut(id).start(false);
    }

    /// Kills a node's sidecar and mysqld, if they are running, and waits until both have exited.
    ///
    /// # Panics
    /// If mysqld does not exit in time.
    pub async fn kill_node(&mut self, id: NodeId) {
        let node = self.node_mut(id);
        node.kill();
        node.try_signal_mysqld(Signal::KILL);
        let exited = eventually(Duration::from_secs(10), async || {
            node.mysqld_pid().is_none()
        })
        .await;
        assert!(
            exited,
            "timed out waiting for the mysqld of node {id} to exit"
        );
    }

    #[must_use]
    pub fn node(&self, id: NodeId) -> &NodeProcess {
        &self.nodes[&id]
    }

    /// # Panics
    /// If there is no such node.
    pub fn node_mut(&mut self, id: NodeId) -> &mut NodeProcess {
        self.nodes
            .get_mut(&id)
            .expect("the cluster has no node with this ID")
    }

    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// Returns the IDs of all nodes except `id`.
    #[must_use]
    pub fn others(&self, id: NodeId) -> Vec<NodeId> {
        let mut others = self.ids();
        others.retain(|other| *other != id);
        others
    }

    /// Returns the Unix socket paths of all servers. A witness has no server and is skipped.
    #[must_use]
    pub fn sockets(&self) -> Vec<PathBuf> {
        let witness = self.options.witness.map(NodeId);
        let servers = self.nodes.values().filter(|node| Some(node.id) != witness);
        servers.map(NodeProcess::socket).collect()
    }

    /// Opens an application session at the read-write port of `node`.
    ///
    /// # Panics
    /// If the connection or the login fails.
    pub async fn connect(&self, node: NodeId) -> SqlClient {
        let session = SqlClient::connect(self.node(node).ports.read_write).await;
        session.expect("failed to connect to the read-write port")
    }

    #[must_use]
    pub fn read_write_ports(&self) -> Vec<u16> {
        let nodes = self.nodes.values();
        nodes.map(|node| node.ports.read_write).collect()
    }

    #[must_use]
    pub fn read_only_ports(&self) -> Vec<u16> {
        let nodes = self.nodes.values();
        nodes.map(|node| node.ports.read_only).collect()
    }

    /// Runs a `quorate` command with `--addr` set to the node `node_id`, and returns its standard
    /// output.
    ///
    /// # Errors
    /// If the command fails. The error is its standard error output.
    ///
    /// # Panics
    /// If the command cannot be started or takes more than a minute.
    pub async fn run_command(&self, node_id: NodeId, args: &[&str]) -> Result<String, String> {
        let output = tokio::process::Command::new(&self.binary)
            .args(args)
            .args(self.address_args(node_id))
            .stdin(std::process::Stdio::null())
            .kill_on_drop(true)
            .output();
        let output = tokio::time::timeout(Duration::from_secs(60), output).await;
        let output = output
            .expect("the command timed out")
            .expect("failed to run quorate");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match output.status.success() {
            true => Ok(text(&output.stdout)),
            false => Err(text(&output.stderr)),
        }
    }

    fn address_args(&self, node: NodeId) -> Vec<String> {
        let mut args = vec![match self.options.machines {
            true => format!("--addr={}:7013", Machines::host_name(node)),
            false => format!("--addr=127.0.0.1:{}", self.node(node).ports.grpc),
        }];
        if self.options.machines || self.options.certs {
            args.push(format!("--certs={}", self.layout().certs_dir().display()));
        }
        args
    }

    /// Returns the diagnostics for a failed test: the CPU steal time, and each node's state and
    /// last log lines.
    fn failure_report(&self) -> String {
        let mut text = format!(
            "{}: CPU steal time during the test was {:.1} %\n",
            self.dir.display(),
            self.cpu_steal.fraction() * 100.0
        );
        for node in self.nodes.values() {
            text += &node.failure_report();
        }
        text
    }

    /// Sends SIGTERM to every running node and waits for the nodes to exit.
    pub async fn shut_down_nodes(&mut self) {
        for node in self.nodes.values() {
            if node.pid().is_some() {
                node.signal(Signal::TERM);
            }
        }
        for node in self.nodes.values_mut() {
            node.wait_for_exit(Duration::from_secs(30)).await;
        }
    }

    /// Kills all remaining processes, which is faster than a clean shutdown, and deletes the
    /// cluster's directory. Call this only when the test has passed.
    pub fn stop(mut self) {
        self.nodes.clear();
        // The directories of all tests together would take 30 GB.
        if let Err(error) = std::fs::remove_dir_all(&self.dir) {
            println!("failed to remove {}: {error}", self.dir.display());
        }
    }
}

/// Creates an empty directory, replacing the one from the previous run, and returns its canonical
/// path.
fn recreate_dir(dir: &Path) -> PathBuf {
    if dir.exists() {
        std::fs::remove_dir_all(dir).expect("failed to remove the previous run's directory");
    }
    std::fs::create_dir_all(dir).expect("failed to create the test directory");
    dir.canonicalize()
        .expect("failed to resolve the test directory")
}
