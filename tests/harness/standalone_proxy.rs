//! Runs `quorate proxy` for a cluster with [`crate::ClusterOptions::proxies`].

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use mysql_async::OptsBuilder;
use quorate_config::Config;
use quorate_types::NodeId;
use rustix::process::{Pid, kill_process};

use crate::layout::ClusterLayout;
use crate::node_process::{find_metric, memory_kib, wait_until_stopped};
use crate::released::is_released;
use crate::{
    Cluster, Machines, NodeProcess, Signal, SqlClient, SqlError, TcpRelay, eventually, free_ports,
    generate_certs, http_get, run_quorate, start_relay,
};

const TIMEOUT: Duration = Duration::from_secs(30);
/// The generated files, in the cluster's directory.
const FILES: &str = "certs/proxy-app";

/// A proxy's process, which is killed when dropped.
pub struct ProxyProcess {
    pub read_write: u16,
    pub read_only: u16,
    pub split: u16,
    pub reporting: u16,
    pub http: u16,
    /// The read-write socket.
    pub socket: PathBuf,
    pub config_file: PathBuf,
    /// The links to the nodes, if the cluster has relays. The proxy bypasses one that fails twice in a row.
    pub relays: BTreeMap<NodeId, TcpRelay>,
    log_file: PathBuf,
    command: Command,
    child: Child,
    _state_dir: tempfile::TempDir,
}

impl ClusterLayout<'_> {
    pub(crate) fn add_proxy_port(self, node: &NodeProcess) {
        let (certs, ca) = (self.certs_dir(), self.dir.join(FILES).join("proxy-ca.pem"));
        if !certs.exists() {
            generate_certs(&certs, self.binary, 1);
        }
        if !ca.exists() {
            run_quorate(
                self.binary,
                &[
                    "add-proxy",
                    "app",
                    "--nodes=127.0.0.1:1",
                    "--out",
                    &certs.display().to_string(),
                ],
            );
        }
        node.add_listener("proxies", free_ports(1)[0]);
        let config = std::fs::read_to_string(node.config()).expect("read the config file");
        std::fs::write(
            node.config(),
            config.replacen("[tls]\n", &format!("[tls]\nproxy_ca = {ca:?}\n"), 1),
        )
        .expect("write the config file");
    }
}

impl NodeProcess {
    #[must_use]
    pub fn proxy_port(&self) -> u16 {
        let config = Config::load(&self.config()).expect("load the config file");
        config
            .listen
            .proxies
            .and_then(|address| address.port())
            .expect("the node has no port for proxies")
    }
}

impl Cluster {
    /// Returns the path of a file that `quorate add-proxy` has generated.
    #[must_use]
    pub fn proxy_file(&self, name: &str) -> PathBuf {
        self.dir.join(FILES).join(name)
    }

    /// Starts a proxy that lists all nodes, and waits until it is ready.
    pub async fn start_proxy(&self) -> ProxyProcess {
        self.start_proxy_of(&self.binary).await
    }

    /// Starts a proxy whose config file lists only `nodes`.
    pub async fn spawn_proxy(&self, nodes: &[NodeId]) -> ProxyProcess {
        self.spawn_proxy_with(&self.binary, nodes, Default::default(), None)
            .await
    }

    /// Starts a proxy of another version.
    pub async fn spawn_proxy_of(&self, binary: &str) -> ProxyProcess {
        self.spawn_proxy_with(binary, &self.ids(), Default::default(), None)
            .await
    }

    /// Starts a proxy of another version, and waits until it is ready.
    pub async fn start_proxy_of(&self, binary: &str) -> ProxyProcess {
        let proxy = self.spawn_proxy_of(binary).await;
        proxy.wait_until_ready().await;
        proxy
    }

    /// `more_ports` has further read-write, read-only and split ports. `identity` replaces the certificate and the key.
    pub(crate) async fn spawn_proxy_with(
        &self,
        binary: &str,
        nodes: &[NodeId],
        more_ports: [Vec<u16>; 3],
        identity: Option<(PathBuf, PathBuf)>,
    ) -> ProxyProcess {
        let [read_write, read_only, split, reporting, http] = free_ports(5)[..] else {
            panic!("expected five ports")
        };
        let [more_writes, more_reads, more_split] = more_ports.map(|ports| {
            let addresses = ports.iter().map(|port| format!("'127.0.0.1:{port}'"));
            addresses.collect::<Vec<_>>().join(", ")
        });
        let (cert, key) = identity.unwrap_or(("proxy.pem".into(), "proxy-key.pem".into()));
        let (options, state_dir) = (
            &self.options,
            tempfile::tempdir().expect("create a directory"),
        );
        let (dir, socket) = (state_dir.path(), state_dir.path().join("rw.sock"));
        let ca = if options.certs || options.machines {
            "ca = 'ca.pem'"
        } else {
            ""
        };
        let mut config = format!(
            "{ca}\ncert = {cert:?}\nkey = {key:?}\ndir = {dir:?}\n[listen]\n\
             read_write = ['127.0.0.1:{read_write}', {socket:?}, {more_writes}]\n\
             read_only = ['127.0.0.1:{read_only}', {more_reads}]\n\
             read_write_split = ['127.0.0.1:{split}', {more_split}]\n\
             http = '127.0.0.1:{http}'\n"
        );
        if !is_released(binary) {
            config += &format!("reporting = '127.0.0.1:{reporting}'\n");
        }
        config += "[nodes]\n";
        let mut relays = BTreeMap::new();
        for &id in nodes {
            let (mut host, mut port) = ("127.0.0.1".to_owned(), self.node(id).proxy_port());
            if options.machines {
                host = Machines::host_name(id);
            } else if options.relays {
                port = relays.entry(id).or_insert(start_relay(port).await).port;
            }
            config += &format!("{id} = '{host}:{port}'\n");
        }
        let config_file = self.proxy_file(&format!("{read_write}.toml"));
        std::fs::write(&config_file, config).expect("write the config file");
        let log_file = self.dir.join(format!("proxy-{read_write}.log"));
        let log = std::fs::File::create(&log_file).expect("create the log");
        let mut command = Command::new(binary);
        command
            .args(["proxy", "--config"])
            .arg(&config_file)
            .stdout(log.try_clone().expect("clone the handle"))
            .stderr(log);
        let child = command.spawn().expect("start the proxy");
        ProxyProcess {
            read_write,
            read_only,
            split,
            reporting,
            http,
            socket,
            config_file,
            relays,
            log_file,
            command,
            child,
            _state_dir: state_dir,
        }
    }
}

impl ProxyProcess {
    pub async fn wait_until_ready(&self) {
        let mut reply = None;
        let is_ready = eventually(TIMEOUT, async || {
            reply = http_get(self.http, "/ready", None).await;
            reply.as_deref() == Some("ok\n")
        });
        assert!(is_ready.await, "the proxy is not ready: {reply:?}");
    }

    pub async fn connect(&self) -> SqlClient {
        SqlClient::connect(self.read_write)
            .await
            .expect("connect to the proxy")
    }

    /// # Errors
    /// If the login fails.
    pub async fn connect_to_socket(
        &self,
        user: &str,
        password: &str,
    ) -> Result<SqlClient, SqlError> {
        SqlClient::open(
            OptsBuilder::default()
                .socket(self.socket.to_str())
                .user(Some(user))
                .pass(Some(password)),
        )
        .await
    }

    pub async fn metric(&self, name: &str) -> Option<f64> {
        find_metric(&http_get(self.http, "/metrics", None).await?, name)
    }

    #[must_use]
    pub fn memory_kib(&self, name: &str) -> u64 {
        memory_kib(self.child.id(), name)
    }

    #[must_use]
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log_file).expect("read the proxy's log")
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("signal the proxy");
        if signal == Signal::STOP {
            wait_until_stopped(self.pid());
        }
    }

    /// Waits for a successful exit, which the caller has requested.
    pub async fn wait_for_exit(&mut self) {
        let has_succeeded =
            async || matches!(self.child.try_wait(), Ok(Some(status)) if status.success());
        assert!(
            eventually(TIMEOUT, has_succeeded).await,
            "the proxy did not stop cleanly"
        );
    }

    /// Waits for a successful exit, which the caller has requested, and starts the proxy again.
    pub async fn restart_after_exit(&mut self) {
        self.wait_for_exit().await;
        self.child = self.command.spawn().expect("start the proxy");
        self.wait_until_ready().await;
    }
}

impl Drop for ProxyProcess {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait());
    }
}
