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

/// Nodes of the program under test, each with its mysqld, linked through relays.
pub struct Cluster {
    pub nodes: BTreeMap<NodeId, NodeProcess>,
    pub links: Links,
    pub dir: PathBuf,
    /// Nodes that are meant to have no vote.
    pub learners: BTreeSet<NodeId>,
    program: String,
    options: Options,
    pub(crate) stolen: Stolen,
    // Last: the next story starts when all processes are gone.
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
    /// Starts a new cluster, waits until it serves and every node is a healthy member, and makes
    /// the database and user `app`.
    ///
    /// # Panics
    /// If it does not come up, with the reason and where the logs are.
    pub async fn start(story: &str, program: &str, options: Options) -> Self {
        let mut cluster = Self::lay_out(story, program, options).await;
        cluster.start_all().await;
        cluster.make_app().await;
        cluster
    }

    /// Where a story's logs and data are.
    #[must_use]
    pub fn story_folder(story: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../target/stories")
            .join(story)
    }

    /// Makes the folders and configurations of a new cluster, and starts nothing.
    ///
    /// # Panics
    /// If there is no MySQL, or the folders cannot be made.
    pub async fn lay_out(story: &str, program: &str, options: Options) -> Self {
        show_panics();
        // One cluster at a time on a machine: their timings would be each other's noise.
        let machine = machine_lock().await.expect("lock the machine");
        // A first run fetches MySQL and makes the seed: that is no part of how long nodes take.
        let installation = crate::tools::mysql().await;
        let seed = prepare_seed(&installation, &default_cache()).await;
        seed.expect("a seed data folder");
        let dir = fresh_folder(&Self::story_folder(story));
        let reaper = Reaper::watch(&dir, machine);
        Self::lay_out_in(dir, program, options, Some(reaper)).await
    }

    /// Lays out a second cluster, in a folder of this one. It must be dropped first.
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

    /// Starts the nodes, the first one as the founder, and waits until the cluster serves and every
    /// node is a healthy member.
    ///
    /// # Panics
    /// If it does not come up, with the reason and where the logs are.
    pub async fn start_all(&mut self) {
        let first = *self.nodes.keys().next().expect("a cluster has nodes");
        for (id, node) in &mut self.nodes {
            node.start(*id == first);
        }
        self.wait_until_whole(self.options.patience).await;
    }

    /// Makes the database and user `app`, of a cluster that was laid out first. On a loaded machine the
    /// primary may change meanwhile: then again.
    ///
    /// # Panics
    /// If the cluster does not serve.
    pub async fn make_app(&self) {
        let mut last = None;
        let made = eventually(Duration::from_secs(30), async || {
            last = self.try_to_make_app().await.err();
            last.is_none()
        });
        assert!(made.await, "the cluster takes no writes: {last:?}");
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

    /// Logs `app` in to every server once. Its password is in their memory then, as sysbench's
    /// client library needs it: without TLS that can log in only so.
    ///
    /// # Panics
    /// If a server does not take the login.
    pub async fn remember_app(&self) {
        for node in self.nodes.values() {
            // A replica has the account a little later.
            let bound = Duration::from_secs(20);
            let took = eventually(bound, async || Sql::port(node.ports.mysql).await.is_ok()).await;
            assert!(took, "node {}'s server does not take app's login", node.id);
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

    /// Lays out a node that the configurations of the others do not name, and starts it. Its links
    /// go through no relay.
    ///
    /// # Panics
    /// If there is such a node already, or it cannot be started.
    pub fn add_node(&mut self, id: NodeId) {
        let mut ports = self.ports();
        let known = ports.insert(id, Ports::free());
        assert!(known.is_none(), "node {id} is there");
        let mut node = self.layout().make_node(id, &ports, &self.links);
        node.start(false);
        self.nodes.insert(id, node);
    }

    /// Stops a node that was added, by kill -9 of its sidecar, and starts it with its ports for other
    /// nodes moved. Nobody is told.
    ///
    /// # Panics
    /// If its configuration cannot be changed.
    pub fn move_node(&mut self, id: NodeId) {
        // While it runs: its own ports are not free.
        let fresh = free_ports(2);
        let node = self.node_mut(id);
        node.kill();
        (node.ports.grpc, node.ports.gate) = (fresh[0], fresh[1]);
        let ports = self.ports();
        self.layout().configure(self.node(id), &ports, &self.links);
        self.node_mut(id).start(false);
    }

    /// Kills sidecar and server, those that run, and returns when they are gone.
    ///
    /// # Panics
    /// If it is there after ten seconds.
    pub async fn kill_node(&mut self, id: NodeId) {
        let node = self.node_mut(id);
        node.kill();
        node.try_signal_mysqld(Signal::KILL);
        let gone = eventually(Duration::from_secs(10), async || {
            node.mysqld_pid().is_none()
        })
        .await;
        assert!(gone, "mysqld of node {id} does not end");
    }

    #[must_use]
    pub fn node(&self, id: NodeId) -> &NodeProcess {
        &self.nodes[&id]
    }

    /// # Panics
    /// If there is no such node.
    pub fn node_mut(&mut self, id: NodeId) -> &mut NodeProcess {
        self.nodes.get_mut(&id).expect("a node of the cluster")
    }

    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    #[must_use]
    pub fn others(&self, id: NodeId) -> Vec<NodeId> {
        let mut others = self.ids();
        others.retain(|other| *other != id);
        others
    }

    /// Of all servers: a witness has none.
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
        session.expect("connect to the read-write port")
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

    /// Runs a command of the program under test that asks a node; what it printed, if it succeeded.
    ///
    /// # Errors
    /// What it printed as its error.
    ///
    /// # Panics
    /// If it cannot be run, or takes a minute.
    pub async fn ask(&self, at: NodeId, words: &[&str]) -> Result<String, String> {
        let output = tokio::process::Command::new(&self.program)
            .args(words)
            .arg("--addr")
            .arg(format!("127.0.0.1:{}", self.node(at).ports.grpc))
            .stdin(std::process::Stdio::null())
            .kill_on_drop(true)
            .output();
        let output = tokio::time::timeout(Duration::from_secs(60), output).await;
        let output = output.expect("it answers").expect("it was started");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match output.status.success() {
            true => Ok(text(&output.stdout)),
            false => Err(text(&output.stderr)),
        }
    }

    /// Shown with a failure: how much of the machine its host took, and the ends of the logs.
    fn last_words(&self) -> String {
        let mut text = format!(
            "{}: the machine's host took {:.1} % of it\n",
            self.dir.display(),
            self.stolen.share() * 100.0
        );
        for node in self.nodes.values() {
            text += &node.last_words();
        }
        text
    }

    /// Ends every node in good order.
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

    /// Kills what still runs, which is sooner done than an orderly stop, and removes the folder: nobody
    /// needs to look at it.
    pub fn stop(mut self) {
        self.nodes.clear();
        // All stories together would leave 30 GB.
        if let Err(error) = std::fs::remove_dir_all(&self.dir) {
            println!("{} stays: {error}", self.dir.display());
        }
    }
}

/// An empty folder in the place of the last run's.
fn fresh_folder(dir: &Path) -> PathBuf {
    if dir.exists() {
        std::fs::remove_dir_all(dir).expect("remove the last run's folder");
    }
    std::fs::create_dir_all(dir).expect("make the story's folder");
    dir.canonicalize().expect("the folder exists")
}
