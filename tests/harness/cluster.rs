//! Creates, starts and stops a test cluster. Other modules add more methods to [`Cluster`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_mysqld::{default_cache, machine_lock, prepare_seed};
use quorate_types::NodeId;

use crate::layout::Layout;
use crate::machine::{Stolen, eventually};
use crate::node_process::{NodeProcess, Ports, Signal};
use crate::options::Options;
use crate::ports::free_ports;
use crate::reaper::Reaper;
use crate::relay::Links;
use crate::sql::{Sql, SqlError};
use crate::undisturbed::{say, show_panics};

/// A test cluster of `quorate` processes, each with its mysqld, connected through TCP relays.
pub struct Cluster {
    pub nodes: BTreeMap<NodeId, NodeProcess>,
    pub links: Links,
    pub dir: PathBuf,
    /// The nodes that the test expects to be non-voting learners.
    pub learners: BTreeSet<NodeId>,
    program: String,
    options: Options,
    pub(crate) stolen: Stolen,
    // Must be the last field: dropping it releases the machine-wide lock, and the next test may
    // only start after all processes have exited.
    _reaper: Option<Reaper>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            say(&self.last_words());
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
    pub async fn start(story: &str, program: &str, options: Options) -> Self {
        let mut cluster = Self::lay_out(story, program, options).await;
        cluster.start_all().await;
        cluster.make_app().await;
        cluster
    }

    /// Returns the directory that contains a test's logs and data.
    #[must_use]
    pub fn story_folder(story: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../target/stories")
            .join(story)
    }

    /// Creates the directories and config files of a new cluster without starting any node.
    ///
    /// # Panics
    /// If MySQL is unavailable or the directories cannot be created.
    pub async fn lay_out(story: &str, program: &str, options: Options) -> Self {
        show_panics();
        // Only one cluster runs on a machine at a time, because clusters would disturb each other's
        // timing.
        let machine = machine_lock().await.expect("failed to acquire the machine-wide test lock");
        // The first run downloads MySQL and initializes the seed data directory. Do that now, so
        // that it does not count towards the nodes' startup time.
        let installation = crate::tools::mysql().await;
        let seed = prepare_seed(&installation, &default_cache()).await;
        seed.expect("failed to prepare the seed data directory");
        let dir = fresh_folder(&Self::story_folder(story));
        let reaper = Reaper::watch(&dir, machine);
        Self::lay_out_in(dir, program, options, Some(reaper)).await
    }

    /// Prepares a second cluster in a subdirectory of this one. The second cluster must be dropped
    /// first.
    pub async fn lay_out_another(&self, name: &str, options: Options) -> Self {
        let dir = fresh_folder(&self.dir.join(name));
        Self::lay_out_in(dir, &self.program, options, None).await
    }

    async fn lay_out_in(
        dir: PathBuf,
        program: &str,
        options: Options,
        reaper: Option<Reaper>,
    ) -> Self {
        let ids = (1..=options.nodes).map(NodeId);
        let ports: BTreeMap<NodeId, Ports> = ids.map(|id| (id, Ports::free())).collect();
        let links = match options.relays {
            true => Links::start(&ports).await,
            false => Links::default(),
        };
        let layout = Layout {
            dir: &dir,
            program,
            options: &options,
        };
        layout.make_secrets();
        let ids = ports.keys();
        let nodes = ids.map(|id| (*id, layout.make_node(*id, &ports, &links)));
        Self {
            nodes: nodes.collect(),
            links,
            _reaper: reaper,
            dir,
            learners: BTreeSet::new(),
            program: program.to_owned(),
            options,
            stolen: Stolen::from_now(),
        }
    }

    /// Starts all nodes, bootstrapping the cluster on the first one, and waits until there is a
    /// primary and every node is healthy.
    ///
    /// # Panics
    /// If the cluster does not become healthy. The output gives the reason and the location of the
    /// logs.
    pub async fn start_all(&mut self) {
        let first = *self.nodes.keys().next().expect("the cluster has no nodes");
        for (id, node) in &mut self.nodes {
            node.start(*id == first);
        }
        self.wait_until_whole(self.options.patience).await;
    }

    /// Creates the `app` database and user, for a cluster that was prepared and started in separate
    /// steps. Retries on errors, because the primary may change on a busy machine.
    ///
    /// # Panics
    /// If the cluster does not accept writes.
    pub async fn make_app(&self) {
        let mut last = None;
        let made = eventually(Duration::from_secs(30), async || {
            last = self.try_to_make_app().await.err();
            last.is_none()
        });
        assert!(made.await, "failed to create the app database and user: {last:?}");
    }

    async fn try_to_make_app(&self) -> Result<(), SqlError> {
        let primary = self.primary().await;
        let primary = primary.ok_or_else(|| SqlError::Unknown("no primary".to_owned()))?;
        let mut sql = Sql::socket(&self.nodes[&primary].socket()).await?;
        for statement in [
            "CREATE DATABASE IF NOT EXISTS app",
            "CREATE USER IF NOT EXISTS app@'%' IDENTIFIED BY 'app'",
            "GRANT ALL ON app.* TO app@'%'",
        ] {
            let bound = Duration::from_secs(20);
            sql.run_within(statement, bound).await?;
        }
        Ok(())
    }

    /// Logs in to every server as `app` once, so that the server caches the password. Without TLS,
    /// sysbench's client library can only log in to a cached account.
    ///
    /// # Panics
    /// If a server keeps rejecting the login.
    pub async fn remember_app(&self) {
        for node in self.nodes.values() {
            // The account reaches the replicas with a delay.
            let bound = Duration::from_secs(20);
            let took = eventually(bound, async || Sql::port(node.ports.mysql).await.is_ok()).await;
            assert!(took, "failed to log in as app to the server of node {}", node.id);
        }
    }

    fn layout(&self) -> Layout<'_> {
        Layout {
            dir: &self.dir,
            program: &self.program,
            options: &self.options,
        }
    }

    fn ports(&self) -> BTreeMap<NodeId, Ports> {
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
        let known = ports.insert(id, Ports::free());
        assert!(known.is_none(), "node {id} already exists");
        let mut node = self.layout().make_node(id, &ports, &self.links);
        node.start(false);
        self.nodes.insert(id, node);
    }

    /// Kills the sidecar of a node that [`Self::add_node`] created, and restarts it with new gRPC
    /// and gate ports. The other nodes are not notified.
    ///
    /// # Panics
    /// If the node's config file cannot be written.
    pub fn move_node(&mut self, id: NodeId) {
        // Choose the new ports while the node still runs, so that they differ from its current
        // ones.
        let fresh = free_ports(2);
        let node = self.node_mut(id);
        node.kill();
        (node.ports.grpc, node.ports.gate) = (fresh[0], fresh[1]);
        let ports = self.ports();
        self.layout().configure(self.node(id), &ports, &self.links);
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
        let gone = eventually(Duration::from_secs(10), async || {
            node.mysqld_pid().is_none()
        })
        .await;
        assert!(gone, "timed out waiting for the mysqld of node {id} to exit");
    }

    #[must_use]
    pub fn node(&self, id: NodeId) -> &NodeProcess {
        &self.nodes[&id]
    }

    /// # Panics
    /// If there is no such node.
    pub fn node_mut(&mut self, id: NodeId) -> &mut NodeProcess {
        self.nodes.get_mut(&id).expect("the cluster has no node with this ID")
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
    pub async fn connect(&self, node: NodeId) -> Sql {
        let session = Sql::port(self.node(node).ports.read_write).await;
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

    /// Runs a `quorate` command with `--addr` set to the node `at`, and returns its standard
    /// output.
    ///
    /// # Errors
    /// If the command fails. The error is its standard error output.
    ///
    /// # Panics
    /// If the command cannot be started or takes more than a minute.
    pub async fn ask(&self, at: NodeId, words: &[&str]) -> Result<String, String> {
        let output = tokio::process::Command::new(&self.program)
            .args(words)
            .arg("--addr")
            .arg(format!("127.0.0.1:{}", self.node(at).ports.grpc))
            .stdin(std::process::Stdio::null())
            .kill_on_drop(true)
            .output();
        let output = tokio::time::timeout(Duration::from_secs(60), output).await;
        let output = output.expect("the command timed out").expect("failed to run quorate");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match output.status.success() {
            true => Ok(text(&output.stdout)),
            false => Err(text(&output.stderr)),
        }
    }

    /// Returns the diagnostics for a failed test: the CPU steal time, and each node's state and
    /// last log lines.
    fn last_words(&self) -> String {
        let mut text = format!(
            "{}: CPU steal time during the test was {:.1} %\n",
            self.dir.display(),
            self.stolen.share() * 100.0
        );
        for node in self.nodes.values() {
            text += &node.last_words();
        }
        text
    }

    /// Sends SIGTERM to every running node and waits for the nodes to exit.
    pub async fn end_nodes(&mut self) {
        for node in self.nodes.values() {
            if node.pid().is_some() {
                node.signal(Signal::TERM);
            }
        }
        for node in self.nodes.values_mut() {
            node.exited(Duration::from_secs(30)).await;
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
fn fresh_folder(dir: &Path) -> PathBuf {
    if dir.exists() {
        std::fs::remove_dir_all(dir).expect("failed to remove the previous run's directory");
    }
    std::fs::create_dir_all(dir).expect("failed to create the test directory");
    dir.canonicalize().expect("failed to resolve the test directory")
}
