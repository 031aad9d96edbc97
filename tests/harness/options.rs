//! Options for a test cluster.

use std::time::Duration;

use crate::entry_point::EntryPoint;

/// The size and configuration of a test cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    pub nodes: u64,
    /// Complete TOML tables to append to every node's config file.
    pub config: String,
    pub buffer_pool: String,
    /// Additional command-line options for every mysqld.
    pub mysqld_extra: Vec<String>,
    /// Additional lines for the `[mysqld]` section of every node's config file.
    pub mysqld_config: String,
    /// Whether the nodes use TLS, with certificates that `quorate certs` generates in `certs/`.
    /// Their feed and HTTP ports then listen on an address that Quorate treats as non-loopback.
    pub certs: bool,
    /// Whether the application ports have a certificate, as `quorate init` configures them, so that sessions migrate. If
    /// not, and `config` names none either, no session migrates.
    pub port_certificate: bool,
    /// Additional environment variables for every sidecar and the mysqld that it starts.
    pub environment: Vec<(String, String)>,
    /// The ID of a witness node, which votes but has no mysqld.
    pub witness: Option<u64>,
    /// Whether nodes connect to each other through relays. A relay adds a hop to every message, so
    /// benchmarks disable this. Network faults cannot be injected without relays.
    pub relays: bool,
    /// Whether each node has its own machine, and the configuration that `quorate init` writes.
    /// `certs` and `relays` then have no effect. This requires root.
    pub machines: bool,
    /// Whether the nodes have a port for standalone proxies.
    pub proxies: bool,
    /// A standalone proxy as the entry point implies `proxies`, and works with neither `certs` nor `machines`.
    pub entry: EntryPoint,
    /// The timeout for the cluster to become healthy after its first start.
    pub startup_timeout: Duration,
    /// The lines of the `[timing]` section of every node's config file. The default has longer
    /// election timeouts than production, so that a 250 ms pause of the virtual machine does not
    /// trigger an election.
    pub timing: String,
}

const RELAXED_TIMING: &str =
    "election_min_ms = 500\nelection_max_ms = 1000\nquorum_loss_probe_ms = 2000\n";

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            nodes: 3,
            config: String::new(),
            buffer_pool: "64M".to_owned(),
            mysqld_extra: Vec::new(),
            mysqld_config: String::new(),
            certs: false,
            port_certificate: true,
            environment: Vec::new(),
            witness: None,
            relays: true,
            machines: false,
            proxies: false,
            entry: EntryPoint::Nodes,
            startup_timeout: Duration::from_secs(90),
            timing: RELAXED_TIMING.to_owned(),
        }
    }
}

impl ClusterOptions {
    /// Returns options with Quorate's production election timeouts, for tests that measure failover
    /// time.
    #[must_use]
    pub fn with_production_timing() -> Self {
        Self {
            timing: String::new(),
            ..Self::default()
        }
    }

    /// Returns these options without a certificate for the application ports, so that no session migrates.
    #[must_use]
    pub fn pass_through(self) -> Self {
        Self {
            port_certificate: false,
            ..self
        }
    }

    /// Returns options for separate machines, with the production election timeouts.
    #[must_use]
    pub fn on_machines() -> Self {
        Self {
            machines: true,
            ..Self::with_production_timing()
        }
    }

    /// Returns options that limit clones to 4 MiB per second. Cloning an empty server then takes 18
    /// s.
    #[must_use]
    pub fn with_slow_clones() -> Self {
        let slow = [
            "--clone_max_data_bandwidth=4",
            "--clone_max_concurrency=1",
            "--clone_autotune_concurrency=OFF",
        ];
        Self {
            mysqld_extra: slow.map(str::to_owned).to_vec(),
            ..Self::default()
        }
    }
}
