//! The node's TOML config file, and the secrets file with the passwords of Quorate's own accounts.
//!
//! [`Config::load`] parses the file, validates it as a whole and reports all problems at once, each
//! with its position. The node and the commands can therefore rely on a
//! loaded [`Config`] being valid: it has no port that must not be exposed to the network, and no timeouts with which
//! no leader can be elected.

mod applications;
mod check;
mod flow_control;
mod hooks;
mod placement;
mod problem;
mod read;
mod recorded_peers;
mod retention;
mod secrets;
mod source;
#[cfg(test)]
pub(crate) mod tests;
mod units;

pub use applications::{AlterTablePolicy, ApplicationPortsConfig, HostRestrictions};
pub use flow_control::FlowControlConfig;
pub use hooks::HooksConfig;
pub use placement::PlacementConfig;
pub use problem::{ConfigLoadError, ConfigProblem};
pub use retention::RetentionConfig;
pub use secrets::{Secrets, SecretsError};

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_mysqld::ServiceManager;
use quorate_net::Endpoint;
use quorate_types::{NodeId, ReadFreshness};
use serde::Deserialize;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::ParseError;

pub use self::source::ConfigSource;

/// The validated configuration of one node. All paths are absolute: relative paths are resolved
/// against the directory of the config file.
#[derive(Clone, Debug)]
pub struct Config {
    /// The file that this was loaded from, if any.
    pub source: Option<ConfigSource>,
    /// This node's id, starting at 1. It must never change for a given node directory.
    pub node: NodeId,
    /// The node directory, which contains `raft/`, `mysql/`, `quorate.pid`, `mysqld.pid` and the
    /// logs.
    pub dir: PathBuf,
    /// A display name for the cluster. The cluster is identified by the random id generated at
    /// bootstrap, not by this name. Default: none.
    pub cluster_name: Option<String>,
    /// Path of the file with the passwords of Quorate's own MySQL accounts. Its content must be the
    /// same on all nodes.
    pub secrets: PathBuf,
    /// Whether this node is a witness, which votes in Raft but runs no mysqld. Default: false.
    pub witness: bool,
    /// Whether this node joins as a non-voting learner until it is promoted. Only used when the
    /// node first joins; afterwards the Raft log records whether it votes. Default: false.
    pub learner: bool,
    /// Whether the node with the lowest id bootstraps a cluster once all others have confirmed that
    /// they are empty. Default: false.
    pub auto_bootstrap: bool,
    /// Whether this node never bootstraps a cluster, because it was added to an existing one. Default: false.
    pub join_only: bool,
    pub listen: ListenConfig,
    pub mysqld: MysqldConfig,
    /// The addresses of the other nodes, by node id. An entry for this node itself is excluded.
    pub peers: BTreeMap<NodeId, PeerConfig>,
    /// The addresses that this node advertises to the others: its listen addresses or, if those are
    /// wildcard addresses, its own entry in `[peers]`.
    pub advertised: PeerConfig,
    /// Certificates for TLS between nodes. Without them, all listeners except the application ports
    /// and the health port must be on loopback.
    pub tls: Option<TlsConfig>,
    pub applications: ApplicationPortsConfig,
    pub timing: TimingConfig,
    pub placement: PlacementConfig,
    pub read_only: ReadOnlyConfig,
    pub flow_control: FlowControlConfig,
    pub repair: RepairConfig,
    pub retention: RetentionConfig,
    pub verify: VerifyConfig,
    pub hooks: HooksConfig,
    pub log: LogConfig,
}

/// The `[listen]` section: the addresses on which this node listens. `A` is `String` until the file
/// has been validated.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListenConfig<A = Endpoint> {
    /// The read-write port for applications, which forwards connections to the current primary.
    pub read_write: A,
    /// The read-only port for applications, which forwards connections to a replica.
    pub read_only: A,
    /// The read/write split port, which sends reads to replicas and all other statements to the
    /// primary. Default: none.
    pub read_write_split: Option<A>,
    /// The address of the feed, a MySQL replication source for the local mysqld and for other
    /// binlog consumers.
    pub feed: A,
    /// The address of the gRPC server, for Raft traffic and admin requests.
    pub grpc: A,
    /// The address of the HTTP server, for the dashboard, metrics, health checks and status.
    pub http: A,
    /// The address of the gate, the members-only port through which other nodes connect to the
    /// local mysqld.
    pub gate: A,
    /// The address of the health check port for load balancers, which needs no authentication.
    /// Default: none.
    pub health: Option<A>,
    /// The address for standalone proxies. Default: none.
    pub proxies: Option<A>,
}

impl<A> ListenConfig<A> {
    /// Returns every configured listen address with its key in the config file.
    pub fn addresses(&self) -> Vec<(&'static str, &A)> {
        let mut addresses = vec![
            ("read_write", &self.read_write),
            ("read_only", &self.read_only),
            ("feed", &self.feed),
            ("grpc", &self.grpc),
            ("http", &self.http),
            ("gate", &self.gate),
        ];
        let split = self.read_write_split.as_ref();
        addresses.extend(split.map(|split| ("read_write_split", split)));
        addresses.extend(self.health.as_ref().map(|health| ("health", health)));
        addresses.extend(self.proxies.as_ref().map(|proxies| ("proxies", proxies)));
        addresses
    }
}

/// The `[mysqld]` section: settings of the MySQL server that this node manages.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MysqldConfig {
    /// Path of the mysqld binary. Default: the first one found in `QUORATE_MYSQLD`, `PATH` or the
    /// cache directory.
    pub binary: Option<PathBuf>,
    /// The file in which mysqld keeps the master keys for encrypted tables. Default: no keyring.
    pub keyring: Option<PathBuf>,
    /// A version of the MySQL series that the node uses while neither its data nor a peer shows one. Default: any.
    pub initial_version: Option<String>,
    /// mysqld's system time zone until the cluster has one, as a value of `TZ`. Default: the machine's.
    pub initial_time_zone: Option<String>,
    /// The TCP port on which mysqld listens, on the loopback interface.
    pub port: u16,
    /// Path of mysqld's Unix socket. Default: `mysql.sock` in `dir`, filled in by [`Config::load`].
    #[serde(default)]
    pub socket: PathBuf,
    /// `innodb_buffer_pool_size` in bytes. The file accepts suffixes, as in `1G`. Default: `128M`.
    #[serde(default = "default_buffer_pool", deserialize_with = "units::bytes")]
    pub buffer_pool: u64,
    /// Number of parallel applier threads while the server is a replica. Default:
    /// [`quorate_mysqld::default_parallel_workers`].
    pub replica_parallel_workers: Option<u32>,
    /// Whether scheduled events, which a replica keeps disabled, are enabled on each new primary.
    /// Default: true.
    #[serde(default = "default_enable_events")]
    pub enable_events: bool,
    /// Additional mysqld options, each in the form `--name=value`. Options that Quorate manages
    /// are rejected, except `sync_binlog` and `innodb_flush_log_at_trx_commit`, which may make the
    /// server sync its own commits too. See [`quorate_mysqld::conflicts_with_quorate`].
    #[serde(default)]
    pub extra: Vec<String>,
    /// The mysqld variables that are meant to differ from those of the other nodes.
    #[serde(default)]
    pub may_differ: Vec<String>,
    /// The command (executable and arguments) that makes a service manager run `quorate mysqld`
    /// with this config file. Default: none, and the node starts mysqld itself.
    pub start: Option<Vec<String>>,
    /// The command that makes the service manager shut mysqld down cleanly. Default: none, and the
    /// node sends SIGTERM.
    pub stop: Option<Vec<String>>,
    /// The command that makes the service manager kill mysqld, run in addition to sending SIGKILL.
    /// Default: none.
    pub kill: Option<Vec<String>>,
}

impl MysqldConfig {
    /// Returns the number of parallel applier threads that mysqld uses as a replica.
    #[must_use]
    pub fn parallel_workers(&self) -> u32 {
        let workers = self.replica_parallel_workers;
        workers.unwrap_or_else(quorate_mysqld::default_parallel_workers)
    }
}

fn default_buffer_pool() -> u64 {
    128 << 20
}

fn default_enable_events() -> bool {
    true
}

/// A `[peers.N]` section: the addresses of another node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PeerConfig<A = Endpoint> {
    /// The peer's `listen.grpc` address, as reachable from this node.
    pub grpc: A,
    /// The peer's `listen.gate` address, as reachable from this node.
    pub gate: A,
    /// Alternative addresses to connect to, for example those of a relay. Default: `grpc` and
    /// `gate`.
    pub dial: Option<PeerAddressOverride<A>>,
}

/// Addresses to connect to instead of a peer's own addresses.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PeerAddressOverride<A = Endpoint> {
    pub grpc: Option<A>,
    pub gate: Option<A>,
}

impl PeerConfig {
    /// Returns the address to connect to for Raft traffic and admin requests.
    #[must_use]
    pub fn dial_grpc(&self) -> &Endpoint {
        let dial = self.dial.as_ref().and_then(|dial| dial.grpc.as_ref());
        dial.unwrap_or(&self.grpc)
    }

    /// Returns the address to connect to for the peer's gate.
    #[must_use]
    pub fn dial_gate(&self) -> &Endpoint {
        let dial = self.dial.as_ref().and_then(|dial| dial.gate.as_ref());
        dial.unwrap_or(&self.gate)
    }
}

/// The `[tls]` section: the PEM files for TLS between nodes. `quorate certs` generates them.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    /// The certificate of the CA that signed the nodes' certificates. A peer without a certificate
    /// from this CA is rejected.
    pub ca: PathBuf,
    /// This node's certificate, issued for the name `node-N.quorate`.
    pub cert: PathBuf,
    /// The private key of this node's certificate.
    pub key: PathBuf,
    /// The certificate of the CA that signed those of the standalone proxies. Only `listen.proxies` trusts it.
    pub proxy_ca: Option<PathBuf>,
}

/// The `[timing]` section: timeouts and intervals. In the file, each key has the suffix `_ms` and a
/// value in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TimingConfig {
    /// Interval between the Raft leader's heartbeats. Default: 50.
    #[serde(rename = "heartbeat_ms", deserialize_with = "units::milliseconds")]
    pub heartbeat: Duration,
    /// Minimum election timeout: how long a follower waits for a heartbeat before it starts an
    /// election. Default: 150.
    #[serde(rename = "election_min_ms", deserialize_with = "units::milliseconds")]
    pub election_min: Duration,
    /// Maximum election timeout, which is also the duration of the leader's lease. Default: 300.
    #[serde(rename = "election_max_ms", deserialize_with = "units::milliseconds")]
    pub election_max: Duration,
    /// How long a Raft leader may go without responses from a quorum before it lets another node be
    /// elected. Default: 600.
    #[serde(
        rename = "quorum_loss_probe_ms",
        deserialize_with = "units::milliseconds"
    )]
    pub quorum_loss_probe: Duration,
    /// Interval between liveness probes of mysqld. Default: 100.
    #[serde(rename = "probe_interval_ms", deserialize_with = "units::milliseconds")]
    pub probe_interval: Duration,
    /// How long mysqld may take to respond to a liveness probe before it is considered hung.
    /// Default: 1000.
    #[serde(rename = "probe_timeout_ms", deserialize_with = "units::milliseconds")]
    pub probe_timeout: Duration,
    /// How long a new client connection waits for a primary to become available. Default: 10000.
    #[serde(
        rename = "connection_wait_ms",
        deserialize_with = "units::milliseconds"
    )]
    pub connection_wait: Duration,
    /// How long a node continues to serve reads without hearing from a Raft leader. Default: 10000.
    #[serde(rename = "ro_stale_max_ms", deserialize_with = "units::milliseconds")]
    pub ro_stale_max: Duration,
    /// How long `super_read_only=ON` may take before mysqld is killed and repaired. Default: 2000.
    #[serde(rename = "demote_bound_ms", deserialize_with = "units::milliseconds")]
    pub demote_bound: Duration,
    /// How long a switchover waits for running transactions to finish. Default: 500.
    #[serde(
        rename = "switchover_drain_ms",
        deserialize_with = "units::milliseconds"
    )]
    pub switchover_drain: Duration,
    /// How long a node that shuts down keeps accepting clients, so that a load balancer can notice
    /// its failed health checks. Default: 4000.
    #[serde(
        rename = "shutdown_notice_ms",
        deserialize_with = "units::milliseconds"
    )]
    pub shutdown_notice: Duration,
    /// How long a node that shuts down waits for open transactions, after the notice. Default:
    /// 10000.
    #[serde(rename = "shutdown_drain_ms", deserialize_with = "units::milliseconds")]
    pub shutdown_drain: Duration,
}

impl Default for TimingConfig {
    fn default() -> Self {
        let ms = Duration::from_millis;
        Self {
            heartbeat: ms(50),
            election_min: ms(150),
            election_max: ms(300),
            quorum_loss_probe: ms(600),
            probe_interval: ms(100),
            probe_timeout: ms(1000),
            connection_wait: ms(10_000),
            ro_stale_max: ms(10_000),
            demote_bound: ms(2000),
            switchover_drain: ms(500),
            shutdown_notice: ms(4000),
            shutdown_drain: ms(10_000),
        }
    }
}

/// The `[read_only]` section: lag limits and read consistency of the read-only port.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ReadOnlyConfig {
    /// Maximum replication lag in transactions. A replica that is further behind serves no reads.
    /// Default: 1000.
    pub max_lag_transactions: u64,
    /// Maximum replication lag in seconds, or 0 for no limit. A replica that is further behind
    /// serves no reads. Default: 30.
    #[serde(rename = "max_lag_s", deserialize_with = "units::seconds")]
    pub max_lag: Duration,
    /// Whether the primary serves reads when no replica can. Default: true.
    pub fall_back_to_primary: bool,
    /// The consistency level of reads on a replica: `none`, `session`, `node`, `linearizable`, or a
    /// maximum staleness such as `500ms`. Default: `linearizable`, but only at the login of a session whose commands the
    /// proxy does not parse.
    #[serde(deserialize_with = "freshness")]
    pub freshness: Option<ReadFreshness>,
}

fn freshness<'de, D: serde::Deserializer<'de>>(
    input: D,
) -> Result<Option<ReadFreshness>, D::Error> {
    let text = String::deserialize(input)?;
    text.parse().map(Some).map_err(serde::de::Error::custom)
}

impl Default for ReadOnlyConfig {
    fn default() -> Self {
        Self {
            max_lag_transactions: 1000,
            max_lag: Duration::from_secs(30),
            fall_back_to_primary: true,
            freshness: None,
        }
    }
}

/// The `[repair]` section: how to handle a server that discarding transactions cannot repair, and
/// how long to keep discarded transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RepairConfig {
    /// The action to take when a server's data contains changes that the cluster never accepted.
    /// Default: `clone`.
    pub errant: ErrantPolicy,
    /// How many days to keep copies of the transactions that a repair discarded from the binlog.
    /// Default: 30.
    #[serde(deserialize_with = "crate::units::days")]
    pub keep_discarded_days: u32,
}

impl Default for RepairConfig {
    fn default() -> Self {
        Self {
            errant: ErrantPolicy::default(),
            keep_discarded_days: 30,
        }
    }
}

/// The action to take when a server has errant transactions, which the cluster never accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ErrantPolicy {
    /// Replace the server's data with a clone of another server.
    #[default]
    Clone,
    /// Take the server out of service and leave its data unchanged, for an operator to inspect.
    Stop,
}

/// The `[verify]` section: settings of the background consistency check, which compares tables
/// between servers.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct VerifyConfig {
    /// The minimum time between the starts of two passes over all tables, in seconds. 0 disables
    /// the check. Default: 60.
    #[serde(rename = "every_s", deserialize_with = "units::seconds")]
    pub every: Duration,
    /// Time limit for reading one key range on the local mysqld, in seconds. During the read, InnoDB
    /// must keep old row versions for the snapshot. Default: 3600.
    #[serde(rename = "table_max_s", deserialize_with = "units::seconds")]
    pub table_max: Duration,
    /// The percentage of time during which the consistency check runs, from 1 to 100. Default: 1.
    pub duty_percent: u32,
    /// The limit up to which that percentage doubles with each day without a complete pass. Default: 8.
    pub max_duty_percent: u32,
    /// Whether to clone a replica whose data differs from the primary's. Default: true.
    pub repair: bool,
    /// How long to keep the previous data directory of a repaired server, in days. Default: 7.
    #[serde(deserialize_with = "crate::units::days")]
    pub keep_data_days: u32,
    /// The tables and definitions that no check compares, by their names in the status. Default: none.
    pub unsafe_ignore: Vec<String>,
}

impl VerifyConfig {
    /// Returns whether the checks skip the table or definition with this name.
    #[must_use]
    pub fn ignores(&self, name: &str) -> bool {
        self.unsafe_ignore.iter().any(|ignored| ignored == name)
    }
}

impl Default for VerifyConfig {
    fn default() -> Self {
        Self {
            every: Duration::from_secs(60),
            table_max: Duration::from_secs(3600),
            duty_percent: 1,
            max_duty_percent: 8,
            repair: true,
            keep_data_days: 7,
            unsafe_ignore: Vec::new(),
        }
    }
}

/// The `[log]` section: settings for the node's log messages and for the Raft log's memory cache.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogConfig {
    /// The filter for log messages, as `level` or `target=level,…`. Default:
    /// `info,openraft=error,rustls=error`.
    pub filter: String,
    /// The file for log messages. Default: none, which means standard error.
    pub file: Option<PathBuf>,
    /// Size in bytes of the page cache of sled, the Raft log's storage engine. Default: 16777216
    /// (16 MiB).
    #[serde(deserialize_with = "crate::units::bytes")]
    pub cache_bytes: u64,
}

impl LogConfig {
    pub fn parsed_filter(&self) -> Result<EnvFilter, ParseError> {
        EnvFilter::builder().parse(&self.filter)
    }
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            filter: "info,openraft=error,rustls=error".to_owned(),
            file: None,
            cache_bytes: 16 << 20,
        }
    }
}

impl Config {
    /// Reads and validates a config file. A validation error lists all problems in the file.
    pub fn load(file: &Path) -> Result<Self, ConfigLoadError> {
        let read_error = |source| ConfigLoadError::Read {
            file: file.to_owned(),
            source,
        };
        let text = std::fs::read_to_string(file).map_err(read_error)?;
        let base_dir = absolute_parent_dir(file).map_err(read_error)?;
        let mut config =
            Self::parse(&text, &base_dir).map_err(|problems| ConfigLoadError::Invalid {
                file: file.to_owned(),
                findings: problems,
            })?;
        config.source = Some(ConfigSource::new(
            std::path::absolute(file).map_err(read_error)?,
            &text,
        ));
        Ok(config)
    }

    /// Parses and validates the text of a config file. Relative paths are resolved against
    /// `base_dir`, which must be absolute.
    pub fn parse(text: &str, base_dir: &Path) -> Result<Self, Vec<ConfigProblem>> {
        check::parse(text, base_dir)
    }

    #[must_use]
    pub fn raft_dir(&self) -> PathBuf {
        self.dir.join("raft")
    }

    /// Returns the file that keeps space for the Raft log on a full disk.
    #[must_use]
    pub fn reserve_file(&self) -> PathBuf {
        self.dir.join("reserve")
    }

    #[must_use]
    pub fn mysql_dir(&self) -> PathBuf {
        self.dir.join("mysql")
    }

    /// Returns whether an application port listens on an IPv6 address. mysqld then also listens on
    /// `::1`, so that it can see IPv6 addresses of clients.
    #[must_use]
    pub fn serves_ipv6_clients(&self) -> bool {
        let listen = &self.listen;
        let ports = [&listen.read_write, &listen.read_only].into_iter();
        let mut hosts = ports.chain(&listen.read_write_split).map(Endpoint::host);
        hosts.any(|host| host.is_some_and(|host| host.contains(':')))
    }

    /// Returns the address of the local mysqld for display, or an empty string for a witness.
    #[must_use]
    pub fn mysql_address(&self) -> String {
        match self.witness {
            true => String::new(),
            false => format!("127.0.0.1:{}", self.mysqld.port),
        }
    }

    /// Returns the read-write port for applications. In place of a wildcard, it has the host by which the peers know this
    /// node, which the generated certificate names.
    #[must_use]
    pub fn read_write_address(&self) -> String {
        let (listen, peer) = (&self.listen.read_write, self.advertised.gate.to_string());
        match (listen.port(), peer.rsplit_once(':')) {
            (Some(port), Some((host, _))) if !listen.is_advertisable() => format!("{host}:{port}"),
            _ => listen.to_string(),
        }
    }

    /// Returns the path of the file that holds the node's process id while it runs.
    #[must_use]
    pub fn pid_file(&self) -> PathBuf {
        self.dir.join("quorate.pid")
    }

    /// Returns the path of the file in which the node passes mysqld's command line to a service
    /// manager. See [`quorate_mysqld::ServiceManager`].
    #[must_use]
    pub fn mysqld_start_request_file(&self) -> PathBuf {
        self.dir.join("mysqld.order")
    }

    /// Returns the service manager commands that control mysqld, or `None` if the node starts
    /// mysqld itself.
    #[must_use]
    pub fn service_manager(&self) -> Option<ServiceManager> {
        Some(ServiceManager {
            start: self.mysqld.start.clone()?,
            stop: self.mysqld.stop.clone(),
            kill: self.mysqld.kill.clone(),
            request_file: self.mysqld_start_request_file(),
        })
    }

    #[must_use]
    pub fn mysqld_pid_file(&self) -> PathBuf {
        self.dir.join("mysqld.pid")
    }
}

/// Returns the absolute path of the directory that contains `file`. Paths must be absolute because
/// mysqld has a different working directory, its data directory.
fn absolute_parent_dir(file: &Path) -> std::io::Result<PathBuf> {
    match file.parent() {
        Some(parent) if parent.is_absolute() => Ok(parent.to_owned()),
        Some(parent) => Path::new(".").join(parent).canonicalize(),
        None => Err(std::io::ErrorKind::IsADirectory.into()),
    }
}
