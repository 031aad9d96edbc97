//! Validates a config file and converts it into a [`Config`], collecting every problem with its
//! position in the file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_net::Endpoint;
use quorate_types::NodeId;
use serde::Deserialize;
use toml::de::{DeTable, DeValue};

use super::hooks::make_absolute;
use super::problem::line_column;
use super::{
    ApplicationPortsConfig, Config, ConfigProblem, FlowControlConfig, HooksConfig, ListenConfig,
    LogConfig, MysqldConfig, PeerAddressOverride, PeerConfig, PlacementConfig, ReadOnlyConfig,
    RepairConfig, RetentionConfig, TimingConfig, TlsConfig, VerifyConfig,
};

/// Upper limit for `flow_control.delay_max_ms`, the time by which a commit may be delayed.
const MAX_COMMIT_DELAY: Duration = Duration::from_secs(1);

/// The config file as deserialized, before addresses are parsed and values are validated against
/// each other.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawConfig {
    node: u64,
    dir: PathBuf,
    cluster_name: Option<String>,
    secrets: PathBuf,
    #[serde(default)]
    witness: bool,
    #[serde(default)]
    learner: bool,
    #[serde(default)]
    auto_bootstrap: bool,
    #[serde(default)]
    join_only: bool,
    listen: ListenConfig<String>,
    mysqld: Option<MysqldConfig>,
    #[serde(default)]
    peers: BTreeMap<String, PeerConfig<String>>,
    tls: Option<TlsConfig>,
    #[serde(default)]
    applications: ApplicationPortsConfig<String>,
    #[serde(default)]
    timing: TimingConfig,
    #[serde(default)]
    placement: PlacementConfig,
    #[serde(default)]
    read_only: ReadOnlyConfig,
    #[serde(default)]
    flow_control: FlowControlConfig,
    #[serde(default)]
    repair: RepairConfig,
    #[serde(default)]
    retention: RetentionConfig,
    #[serde(default)]
    verify: VerifyConfig,
    #[serde(default)]
    hooks: HooksConfig<String>,
    #[serde(default)]
    log: LogConfig,
}

impl RawConfig {
    /// Applies what `placement.reporting` implies.
    fn configure_reporting(&mut self) {
        const RETRIES: &str = "replica_transaction_retries";
        if let Some(mysqld) = self.mysqld.as_mut().filter(|_| self.placement.reporting) {
            self.learner = true;
            // The applier would otherwise stop after ten timeouts of its wait for a report's row lock.
            mysqld.extra.insert(0, format!("--{RETRIES}={}", u32::MAX));
            mysqld.may_differ.push(RETRIES.to_owned());
        }
    }
}

fn resolve_paths(mysqld: &mut MysqldConfig, base_dir: &Path) {
    for path in [&mut mysqld.binary, &mut mysqld.keyring]
        .into_iter()
        .flatten()
    {
        *path = base_dir.join(&*path);
    }
    for command in [&mut mysqld.start, &mut mysqld.stop, &mut mysqld.kill] {
        make_absolute(command, base_dir);
    }
}

/// Validator that collects the problems in a config file and looks up the position of each
/// offending key.
struct ConfigValidator<'a> {
    text: &'a str,
    tree: DeTable<'a>,
    problems: Vec<ConfigProblem>,
}

pub(super) fn parse(text: &str, base_dir: &Path) -> Result<Config, Vec<ConfigProblem>> {
    let (raw, problems) = super::read::deserialize_leniently::<RawConfig>(text);
    let Some(raw) = raw else {
        return Err(problems);
    };
    let (tree, _) = DeTable::parse_recoverable(text);
    let mut validator = ConfigValidator {
        text,
        tree: tree.into_inner(),
        problems,
    };
    validator.check_proxy_port(&raw);
    let config = validator.build_config(raw, base_dir);
    match config {
        Some(config) if validator.problems.is_empty() => Ok(config),
        _ => Err(validator.problems),
    }
}

impl ConfigValidator<'_> {
    /// Records a problem with the config key `key`.
    fn report(&mut self, key: &str, message: impl Into<String>) {
        let at = self
            .offset(key)
            .map(|offset| line_column(self.text, offset));
        self.problems.push(ConfigProblem {
            position: at,
            key: key.to_owned(),
            message: message.into(),
        });
    }

    /// Returns the byte offset of `key` in the file or, if the key is absent, that of the nearest
    /// enclosing table.
    fn offset(&self, key: &str) -> Option<usize> {
        let mut table = &self.tree;
        let mut offset = None;
        for part in key.split('.') {
            let Some((name, value)) = table.get_key_value(part) else {
                break;
            };
            offset = Some(name.span().start);
            match value.get_ref() {
                DeValue::Table(inner) => table = inner,
                _ => break,
            }
        }
        offset
    }

    /// Validates the values that need no parsed addresses or resolved paths.
    fn check_values(&mut self, raw: &RawConfig) {
        self.check_timing(&raw.timing);
        if raw.verify.table_max.is_zero() {
            self.report("verify.table_max_s", "must be greater than 0");
        }
        if !(1..=100).contains(&raw.verify.max_duty_percent) {
            self.report("verify.max_duty_percent", "must be between 1 and 100");
        }
        if !(1..=100).contains(&raw.verify.duty_percent) {
            self.report("verify.duty_percent", "must be between 1 and 100");
        }
        if raw.flow_control.delay_max > Some(MAX_COMMIT_DELAY) {
            self.report(
                "flow_control.delay_max_ms",
                "must be at most 1000: with longer delays, clients may assume that the primary is down",
            );
        }
        let problems = [raw.retention.problems(), raw.applications.problems()];
        for (key, message) in problems.concat() {
            self.report(key, message);
        }
        let applications = &raw.applications;
        let keeps_sessions = applications.cert.is_some() && applications.migrate_sessions;
        if raw.listen.read_write_split.is_some() && !keeps_sessions {
            self.report(
                "listen.read_write_split",
                "requires `applications.cert` and `applications.key`, and \
                 `applications.migrate_sessions` must not be false: the port has to parse client \
                 statements and log in to replicas",
            );
        }
        for (key, message) in raw.hooks.problems() {
            self.report(key, message);
        }
        if raw.log.cache_bytes < 1 << 20 {
            self.report(
                "log.cache_bytes",
                "must be at least 1 MiB (two log entries)",
            );
        }
        if let Err(error) = raw.log.parsed_filter() {
            self.report("log.filter", format!("is not a valid log filter: {error}"));
        }
    }

    fn check_node_id(&mut self, raw: &RawConfig) {
        if raw.node == 0 {
            self.report("node", "is 0, but node ids start at 1");
        }
        if raw.witness && raw.placement.reporting {
            self.report("placement.reporting", "is not allowed on a witness");
        }
        let mut peer_ids = raw.peers.keys().filter_map(|id| id.parse::<u64>().ok());
        if raw.auto_bootstrap && (raw.witness || raw.learner) && peer_ids.all(|id| id >= raw.node) {
            self.report(
                "auto_bootstrap",
                "requires that the node with the lowest id is neither a witness nor a learner",
            );
        }
    }

    fn check_proxy_port(&mut self, raw: &RawConfig) {
        if raw.listen.proxies.is_some()
            && raw.tls.as_ref().is_some_and(|tls| tls.proxy_ca.is_none())
        {
            self.report(
                "listen.proxies",
                "requires tls.proxy_ca, which `quorate add-proxy` generates",
            );
        }
    }

    fn build_config(&mut self, mut raw: RawConfig, base_dir: &Path) -> Option<Config> {
        raw.configure_reporting();
        self.check_node_id(&raw);
        let listen = self.parse_listen(&raw.listen);
        let mut peers = self.parse_peers(&raw.peers);
        let own = peers.remove(&NodeId(raw.node));
        match (&raw.mysqld, raw.witness) {
            (Some(mysqld), false) => self.check_mysqld(mysqld, listen.as_ref()),
            (None, false) => self.report("mysqld", "is missing: only a witness may omit it"),
            (Some(_), true) => self.report("mysqld", "is not allowed on a witness"),
            (None, true) => {}
        }
        self.check_values(&raw);
        if raw.tls.is_none() {
            self.require_loopback(listen.as_ref(), &peers);
        }
        let dir = base_dir.join(raw.dir);
        let mut mysqld = raw.mysqld.unwrap_or_default();
        let (key, socket) = match mysqld.socket.as_os_str().is_empty() {
            true => ("dir", dir.join("mysql.sock")),
            false => ("mysqld.socket", base_dir.join(&mysqld.socket)),
        };
        mysqld.socket = socket;
        if mysqld.socket.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
            self.report(
                key,
                format!(
                    "results in the socket path `{}`, which exceeds the limit of \
                     {SOCKET_PATH_BYTES_MAX} bytes for Unix sockets: choose a shorter path",
                    mysqld.socket.display()
                ),
            );
        }
        resolve_paths(&mut mysqld, base_dir);
        let listen = listen?;
        Some(Config {
            source: None,
            node: NodeId(raw.node),
            cluster_name: raw.cluster_name,
            secrets: base_dir.join(raw.secrets),
            witness: raw.witness,
            learner: raw.learner,
            auto_bootstrap: raw.auto_bootstrap && !raw.join_only,
            join_only: raw.join_only,
            advertised: advertised_addresses(&listen, own),
            listen,
            mysqld,
            peers,
            tls: raw.tls.map(|tls| TlsConfig {
                ca: base_dir.join(tls.ca),
                cert: base_dir.join(tls.cert),
                key: base_dir.join(tls.key),
                proxy_ca: tls.proxy_ca.map(|file| base_dir.join(file)),
            }),
            applications: raw.applications.resolve(base_dir),
            timing: raw.timing,
            placement: raw.placement,
            read_only: raw.read_only,
            flow_control: raw.flow_control,
            repair: raw.repair,
            retention: raw.retention,
            verify: raw.verify,
            hooks: raw.hooks.resolve(base_dir),
            log: LogConfig {
                file: raw.log.file.map(|file| base_dir.join(file)),
                ..raw.log
            },
            dir,
        })
    }

    fn parse_endpoint(&mut self, key: &str, text: &str) -> Option<Endpoint> {
        match text.parse() {
            Ok(Endpoint::Unix(_)) => {
                self.report(key, format!("is `{text}`, but must be HOST:PORT"));
                None
            }
            Ok(endpoint) => Some(endpoint),
            Err(_) => {
                let example = "for example 127.0.0.1:7003";
                self.report(
                    key,
                    format!("is `{text}`, but must be HOST:PORT, {example}"),
                );
                None
            }
        }
    }

    fn parse_listen(&mut self, raw: &ListenConfig<String>) -> Option<ListenConfig> {
        let mut taken: BTreeMap<&str, &str> = BTreeMap::new();
        for (name, address) in raw.addresses() {
            // With port 0 the system picks a free port, so two such addresses do not conflict.
            if address.ends_with(":0") {
                continue;
            }
            if let Some(other) = taken.insert(address, name) {
                let message = format!("is `{address}`, which `listen.{other}` already uses");
                self.report(&format!("listen.{name}"), message);
            }
        }
        // Parse all addresses before returning early, so that every invalid one is reported.
        let mut parse =
            |name: &str, address: &String| self.parse_endpoint(&format!("listen.{name}"), address);
        let (read_write, read_only) = (
            parse("read_write", &raw.read_write),
            parse("read_only", &raw.read_only),
        );
        let (feed, grpc) = (parse("feed", &raw.feed), parse("grpc", &raw.grpc));
        let (http, gate) = (parse("http", &raw.http), parse("gate", &raw.gate));
        let split = raw.read_write_split.as_ref();
        let split = split.map(|split| parse("read_write_split", split));
        let health = raw.health.as_ref().map(|health| parse("health", health));
        let proxies = raw
            .proxies
            .as_ref()
            .map(|proxies| parse("proxies", proxies));
        Some(ListenConfig {
            proxies: match proxies {
                Some(proxies) => Some(proxies?),
                None => None,
            },
            read_write: read_write?,
            read_only: read_only?,
            feed: feed?,
            grpc: grpc?,
            http: http?,
            gate: gate?,
            read_write_split: match split {
                Some(split) => Some(split?),
                None => None,
            },
            health: match health {
                Some(health) => Some(health?),
                None => None,
            },
        })
    }

    fn parse_peers(
        &mut self,
        raw: &BTreeMap<String, PeerConfig<String>>,
    ) -> BTreeMap<NodeId, PeerConfig> {
        let mut peers = BTreeMap::new();
        for (id, peer) in raw {
            let key = format!("peers.{id}");
            let number = match id.parse::<u64>() {
                Ok(number) if number > 0 => number,
                _ => {
                    self.report(&key, "must be named after a node id, as in [peers.2]");
                    continue;
                }
            };
            let grpc = self.parse_endpoint(&format!("{key}.grpc"), &peer.grpc);
            let gate = self.parse_endpoint(&format!("{key}.gate"), &peer.gate);
            let mut parse_dial = |name: &str, text: &Option<String>| {
                self.parse_endpoint(&format!("{key}.dial.{name}"), text.as_ref()?)
            };
            let dial = peer.dial.as_ref().map(|dial| PeerAddressOverride {
                grpc: parse_dial("grpc", &dial.grpc),
                gate: parse_dial("gate", &dial.gate),
            });
            if let (Some(grpc), Some(gate)) = (grpc, gate) {
                peers.insert(NodeId(number), PeerConfig { grpc, gate, dial });
            }
        }
        peers
    }

    fn check_mysqld(&mut self, mysqld: &MysqldConfig, listen: Option<&ListenConfig>) {
        if mysqld.port == 0 {
            self.report(
                "mysqld.port",
                "is 0, but the other nodes must know the port: set a fixed port",
            );
        }
        for (name, endpoint) in listen.iter().flat_map(|listen| listen.addresses()) {
            if endpoint.port() == Some(mysqld.port) && mysqld.port != 0 {
                let message = format!("is {}, which `listen.{name}` already uses", mysqld.port);
                self.report("mysqld.port", message);
            }
        }
        // This is the range that MySQL allows.
        if mysqld
            .replica_parallel_workers
            .is_some_and(|workers| !(1..=1024).contains(&workers))
        {
            self.report(
                "mysqld.replica_parallel_workers",
                "must be between 1 and 1024",
            );
        }
        if let Some(Err(error)) = mysqld
            .initial_version
            .as_deref()
            .map(quorate_mysqld::Version::parse)
        {
            self.report("mysqld.initial_version", format!("is invalid: {error}"));
        }
        self.check_service_manager(mysqld);
        for option in &mysqld.extra {
            if !option.starts_with("--") {
                let message = format!("contains `{option}`, but options must start with `--`");
                self.report("mysqld.extra", message);
                continue;
            }
            if quorate_mysqld::conflicts_with_quorate(option) {
                let advice = advice_for_reserved(option);
                let message =
                    format!("contains `{option}`, but Quorate manages this option{advice}");
                self.report("mysqld.extra", message);
            }
        }
    }

    fn check_service_manager(&mut self, mysqld: &MysqldConfig) {
        let commands = [
            ("mysqld.start", &mysqld.start),
            ("mysqld.stop", &mysqld.stop),
            ("mysqld.kill", &mysqld.kill),
        ];
        for (key, command) in commands {
            match command.as_ref().map(|args| args.first()) {
                Some(None) => self.report(key, "must name an executable and its arguments"),
                Some(Some(_)) if mysqld.start.is_none() => {
                    self.report(key, "requires `mysqld.start`, which is not set");
                }
                _ => {}
            }
        }
    }

    fn check_timing(&mut self, timing: &TimingConfig) {
        if timing.heartbeat.is_zero() {
            self.report("timing.heartbeat_ms", "must be greater than 0");
        }
        if timing.election_min < timing.heartbeat * 2 {
            let message = format!(
                "is {}, but must be at least twice heartbeat_ms ({}): otherwise one late heartbeat \
                 would start an election",
                timing.election_min.as_millis(),
                timing.heartbeat.as_millis()
            );
            self.report("timing.election_min_ms", message);
        }
        if timing.election_max <= timing.election_min {
            let message = format!(
                "is {}, but must be greater than election_min_ms ({}): otherwise nodes would start \
                 elections at the same time",
                timing.election_max.as_millis(),
                timing.election_min.as_millis()
            );
            self.report("timing.election_max_ms", message);
        }
        // The lease lasts as long as the maximum election timeout, and openraft requires that both
        // have elapsed.
        if timing.quorum_loss_probe < timing.election_max * 2 {
            let message = format!(
                "is {}, but must be at least twice election_max_ms ({}): otherwise a leader could \
                 give up before its followers time out",
                timing.quorum_loss_probe.as_millis(),
                timing.election_max.as_millis()
            );
            self.report("timing.quorum_loss_probe_ms", message);
        }
        if timing.probe_timeout < timing.probe_interval {
            let message = "must be at least probe_interval_ms: otherwise probes would overlap";
            self.report("timing.probe_timeout_ms", message);
        }
        let minimums = [
            ("probe_interval_ms", timing.probe_interval, 10),
            ("demote_bound_ms", timing.demote_bound, 1000),
        ];
        for (name, value, min) in minimums {
            if value < Duration::from_millis(min) {
                let message = format!("is {}, but must be at least {min}", value.as_millis());
                self.report(&format!("timing.{name}"), message);
            }
        }
    }

    /// Checks that internal listeners and peers use loopback addresses, because peers cannot be
    /// authenticated without TLS. The application ports may be public, since MySQL's own TLS and
    /// authentication protect them. So may the health port, which reveals only whether the node is
    /// healthy.
    fn require_loopback(
        &mut self,
        listen: Option<&ListenConfig>,
        peers: &BTreeMap<NodeId, PeerConfig>,
    ) {
        let reason = "but only loopback addresses are allowed without a [tls] section (`quorate \
             certs` generates the certificates)";
        for (name, endpoint) in listen.iter().flat_map(|listen| listen.addresses()) {
            let may_be_public =
                ["read_write", "read_only", "read_write_split", "health"].contains(&name);
            if !may_be_public && !endpoint.is_local() {
                self.report(
                    &format!("listen.{name}"),
                    format!("is `{endpoint}`, {reason}"),
                );
            }
        }
        for (id, peer) in peers {
            for (name, endpoint) in [("grpc", &peer.grpc), ("gate", &peer.gate)] {
                if !endpoint.is_local() {
                    let key = format!("peers.{id}.{name}");
                    self.report(&key, format!("is `{endpoint}`, {reason}"));
                }
            }
        }
    }
}

/// Returns the end of the message about a reserved mysqld option. Applications that reach mysqld's own port or socket
/// bypass the node, so the advice must not lead there.
fn advice_for_reserved(option: &str) -> &'static str {
    match quorate_mysqld::variable_name(option).as_str() {
        "innodb_buffer_pool_size" => ": set `mysqld.buffer_pool` instead",
        "replica_parallel_workers" => ": set `mysqld.replica_parallel_workers` instead",
        "port" | "bind_address" => ": set the applications' address in `listen.read_write` instead",
        "socket" => {
            ": remove it. For applications to keep this socket, list it under `read_write` in the config file of a \
             standalone proxy"
        }
        "datadir" => ": remove it, and move the data to the subdirectory `mysql` of `dir`",
        _ => ", because replication or durability depends on it: remove it",
    }
}

/// Returns the addresses to advertise to other nodes. They cannot connect to a wildcard listen
/// address, so this node's own `[peers]` entry replaces it.
fn advertised_addresses(listen: &ListenConfig, own: Option<PeerConfig>) -> PeerConfig {
    let usable = |listens: &Endpoint, named: Option<Endpoint>| match named {
        Some(named) if !listens.is_advertisable() => named,
        _ => listens.clone(),
    };
    let (grpc, gate) = own.map(|own| (own.grpc, own.gate)).unzip();
    PeerConfig {
        grpc: usable(&listen.grpc, grpc),
        gate: usable(&listen.gate, gate),
        dial: None,
    }
}

/// Maximum length of a Unix socket path. The kernel allows 108 bytes, including the terminating
/// NUL.
const SOCKET_PATH_BYTES_MAX: usize = 107;
