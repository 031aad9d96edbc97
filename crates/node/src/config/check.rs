//! Validates a config file and converts it into a [`Config`], collecting every problem with its
//! position in the file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_net::Endpoint;
use quorate_types::NodeId;
use serde::Deserialize;
use toml::de::{DeTable, DeValue};

use super::finding::line_column;
use super::{
    Applications, Config, Dial, Finding, FlowControl, Hooks, Listen, Log, Mysqld, Peer, ReadOnly,
    Repair, Retention, Timing, Tls, Verify,
};

/// Upper limit for `flow_control.delay_max_ms`, the time by which a commit may be delayed.
const HELD_BACK_MAX: Duration = Duration::from_secs(1);

/// The config file as deserialized, before addresses are parsed and values are validated against
/// each other.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Raw {
    node: u64,
    dir: PathBuf,
    cluster_name: Option<String>,
    secrets: PathBuf,
    #[serde(default)]
    witness: bool,
    #[serde(default)]
    learner: bool,
    listen: Listen<String>,
    mysqld: Option<Mysqld>,
    #[serde(default)]
    peers: BTreeMap<String, Peer<String>>,
    tls: Option<Tls>,
    #[serde(default)]
    applications: Applications<String>,
    #[serde(default)]
    timing: Timing,
    #[serde(default)]
    read_only: ReadOnly,
    #[serde(default)]
    flow_control: FlowControl,
    #[serde(default)]
    repair: Repair,
    #[serde(default)]
    retention: Retention,
    #[serde(default)]
    verify: Verify,
    #[serde(default)]
    hooks: Hooks<String>,
    #[serde(default)]
    log: Log,
}

/// Validator that collects the problems in a config file and looks up the position of each
/// offending key.
struct Check<'a> {
    text: &'a str,
    tree: DeTable<'a>,
    findings: Vec<Finding>,
}

pub(super) fn parse(text: &str, folder: &Path) -> Result<Config, Vec<Finding>> {
    let (raw, findings) = super::read::read::<Raw>(text);
    let Some(raw) = raw else {
        return Err(findings);
    };
    let (tree, _) = DeTable::parse_recoverable(text);
    let mut check = Check {
        text,
        tree: tree.into_inner(),
        findings,
    };
    let config = check.config(raw, folder);
    match config {
        Some(config) if check.findings.is_empty() => Ok(config),
        _ => Err(check.findings),
    }
}

/// Resolves the executable of `command` against `folder`. A name without a slash is left unchanged,
/// to be looked up in `PATH`.
pub(super) fn make_absolute(command: &mut Option<Vec<String>>, folder: &Path) {
    let program = command.as_mut().and_then(|words| words.first_mut());
    if let Some(program) = program.filter(|program| program.contains('/'))
        && let Some(path) = folder.join(&program).to_str()
    {
        *program = path.to_owned();
    }
}

impl Check<'_> {
    /// Records a problem with the config key `key`.
    fn find(&mut self, key: &str, message: impl Into<String>) {
        let at = self
            .offset(key)
            .map(|offset| line_column(self.text, offset));
        self.findings.push(Finding {
            at,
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
    fn values(&mut self, raw: &Raw) {
        self.timing(&raw.timing);
        if raw.verify.table_max.is_zero() {
            self.find("verify.table_max_s", "must be greater than 0");
        }
        if !(1..=100).contains(&raw.verify.duty_percent) {
            self.find("verify.duty_percent", "must be between 1 and 100");
        }
        if raw.flow_control.delay_max > Some(HELD_BACK_MAX) {
            self.find(
                "flow_control.delay_max_ms",
                "must be at most 1000: with longer delays, clients may assume that the primary is down",
            );
        }
        let found = [raw.retention.findings(), raw.applications.findings()];
        for (key, message) in found.concat() {
            self.find(key, message);
        }
        let applications = &raw.applications;
        let keeps_sessions = applications.cert.is_some() && applications.migrate_sessions;
        if raw.listen.read_write_split.is_some() && !keeps_sessions {
            self.find(
                "listen.read_write_split",
                "requires `applications.cert` and `applications.key`, and \
                 `applications.migrate_sessions` must not be false: the port has to parse client \
                 statements and log in to replicas",
            );
        }
        for (key, message) in raw.hooks.findings() {
            self.find(key, message);
        }
        if raw.log.cache_bytes < 1 << 20 {
            self.find("log.cache_bytes", "must be at least 1 MiB (two log entries)");
        }
        if let Err(error) = raw.log.parsed_filter() {
            self.find("log.filter", format!("is not a valid log filter: {error}"));
        }
    }

    fn config(&mut self, raw: Raw, folder: &Path) -> Option<Config> {
        if raw.node == 0 {
            self.find("node", "is 0, but node ids start at 1");
        }
        let listen = self.listen(&raw.listen);
        let mut peers = self.peers(&raw.peers);
        let own = peers.remove(&NodeId(raw.node));
        match (&raw.mysqld, raw.witness) {
            (Some(mysqld), false) => self.mysqld(mysqld, listen.as_ref()),
            (None, false) => self.find("mysqld", "is missing: only a witness may omit it"),
            (Some(_), true) => self.find("mysqld", "is not allowed on a witness"),
            (None, true) => {}
        }
        self.values(&raw);
        if raw.tls.is_none() {
            self.loopback(listen.as_ref(), &peers);
        }
        let dir = folder.join(raw.dir);
        let mut mysqld = raw.mysqld.unwrap_or_default();
        let (key, socket) = match mysqld.socket.as_os_str().is_empty() {
            true => ("dir", dir.join("mysql.sock")),
            false => ("mysqld.socket", folder.join(&mysqld.socket)),
        };
        mysqld.socket = socket;
        if mysqld.socket.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
            self.find(
                key,
                format!(
                    "results in the socket path `{}`, which exceeds the limit of \
                     {SOCKET_PATH_BYTES_MAX} bytes for Unix sockets: choose a shorter path",
                    mysqld.socket.display()
                ),
            );
        }
        mysqld.binary = mysqld.binary.map(|program| folder.join(program));
        for command in [&mut mysqld.start, &mut mysqld.stop, &mut mysqld.kill] {
            make_absolute(command, folder);
        }
        let listen = listen?;
        Some(Config {
            node: NodeId(raw.node),
            cluster_name: raw.cluster_name,
            secrets: folder.join(raw.secrets),
            witness: raw.witness,
            learner: raw.learner,
            reached_at: reached_at(&listen, own),
            listen,
            mysqld,
            peers,
            tls: raw.tls.map(|tls| Tls {
                ca: folder.join(tls.ca),
                cert: folder.join(tls.cert),
                key: folder.join(tls.key),
            }),
            applications: raw.applications.checked(folder),
            timing: raw.timing,
            read_only: raw.read_only,
            flow_control: raw.flow_control,
            repair: raw.repair,
            retention: raw.retention,
            verify: raw.verify,
            hooks: raw.hooks.checked(folder),
            log: Log {
                file: raw.log.file.map(|file| folder.join(file)),
                ..raw.log
            },
            dir,
        })
    }

    fn endpoint(&mut self, key: &str, text: &str) -> Option<Endpoint> {
        match text.parse() {
            Ok(Endpoint::Unix(_)) => {
                self.find(key, format!("is `{text}`, but must be HOST:PORT"));
                None
            }
            Ok(endpoint) => Some(endpoint),
            Err(_) => {
                let example = "for example 127.0.0.1:7003";
                self.find(
                    key,
                    format!("is `{text}`, but must be HOST:PORT, {example}"),
                );
                None
            }
        }
    }

    fn listen(&mut self, raw: &Listen<String>) -> Option<Listen> {
        let mut taken: BTreeMap<&str, &str> = BTreeMap::new();
        for (name, address) in raw.each() {
            // With port 0 the system picks a free port, so two such addresses do not conflict.
            if address.ends_with(":0") {
                continue;
            }
            if let Some(other) = taken.insert(address, name) {
                let message = format!("is `{address}`, which `listen.{other}` already uses");
                self.find(&format!("listen.{name}"), message);
            }
        }
        // Parse all addresses before returning early, so that every invalid one is reported.
        let mut parse =
            |name: &str, address: &String| self.endpoint(&format!("listen.{name}"), address);
        let (read_write, read_only) = (
            parse("read_write", &raw.read_write),
            parse("read_only", &raw.read_only),
        );
        let (feed, grpc) = (parse("feed", &raw.feed), parse("grpc", &raw.grpc));
        let (http, gate) = (parse("http", &raw.http), parse("gate", &raw.gate));
        let split = raw.read_write_split.as_ref();
        let split = split.map(|split| parse("read_write_split", split));
        let health = raw.health.as_ref().map(|health| parse("health", health));
        Some(Listen {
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

    fn peers(&mut self, raw: &BTreeMap<String, Peer<String>>) -> BTreeMap<NodeId, Peer> {
        let mut peers = BTreeMap::new();
        for (id, peer) in raw {
            let key = format!("peers.{id}");
            let number = match id.parse::<u64>() {
                Ok(number) if number > 0 => number,
                _ => {
                    self.find(&key, "must be named after a node id, as in [peers.2]");
                    continue;
                }
            };
            let grpc = self.endpoint(&format!("{key}.grpc"), &peer.grpc);
            let gate = self.endpoint(&format!("{key}.gate"), &peer.gate);
            let mut dialled = |name: &str, text: &Option<String>| {
                self.endpoint(&format!("{key}.dial.{name}"), text.as_ref()?)
            };
            let dial = peer.dial.as_ref().map(|dial| Dial {
                grpc: dialled("grpc", &dial.grpc),
                gate: dialled("gate", &dial.gate),
            });
            if let (Some(grpc), Some(gate)) = (grpc, gate) {
                peers.insert(NodeId(number), Peer { grpc, gate, dial });
            }
        }
        peers
    }

    fn mysqld(&mut self, mysqld: &Mysqld, listen: Option<&Listen>) {
        if mysqld.port == 0 {
            self.find(
                "mysqld.port",
                "is 0, but the other nodes must know the port: set a fixed port",
            );
        }
        for (name, endpoint) in listen.iter().flat_map(|listen| listen.each()) {
            if endpoint.port() == Some(mysqld.port) && mysqld.port != 0 {
                let message = format!("is {}, which `listen.{name}` already uses", mysqld.port);
                self.find("mysqld.port", message);
            }
        }
        // This is the range that MySQL allows.
        if mysqld
            .replica_parallel_workers
            .is_some_and(|workers| !(1..=1024).contains(&workers))
        {
            self.find("mysqld.replica_parallel_workers", "must be between 1 and 1024");
        }
        self.service_manager(mysqld);
        for option in &mysqld.extra {
            if !option.starts_with("--") {
                let message = format!("contains `{option}`, but options must start with `--`");
                self.find("mysqld.extra", message);
                continue;
            }
            if quorate_mysqld::is_owned(option) {
                let message = format!(
                    "contains `{option}`, but Quorate manages this option, because replication or \
                     durability depends on it: remove it"
                );
                self.find("mysqld.extra", message);
            }
        }
    }

    fn service_manager(&mut self, mysqld: &Mysqld) {
        let commands = [
            ("mysqld.start", &mysqld.start),
            ("mysqld.stop", &mysqld.stop),
            ("mysqld.kill", &mysqld.kill),
        ];
        for (key, command) in commands {
            match command.as_ref().map(|words| words.first()) {
                Some(None) => self.find(key, "must name an executable and its arguments"),
                Some(Some(_)) if mysqld.start.is_none() => {
                    self.find(
                        key,
                        "requires `mysqld.start`, which is not set",
                    );
                }
                _ => {}
            }
        }
    }

    fn timing(&mut self, timing: &Timing) {
        if timing.heartbeat.is_zero() {
            self.find("timing.heartbeat_ms", "must be greater than 0");
        }
        if timing.election_min < timing.heartbeat * 2 {
            let message = format!(
                "is {}, but must be at least twice heartbeat_ms ({}): otherwise one late heartbeat \
                 would start an election",
                timing.election_min.as_millis(),
                timing.heartbeat.as_millis()
            );
            self.find("timing.election_min_ms", message);
        }
        if timing.election_max <= timing.election_min {
            let message = format!(
                "is {}, but must be greater than election_min_ms ({}): otherwise nodes would start \
                 elections at the same time",
                timing.election_max.as_millis(),
                timing.election_min.as_millis()
            );
            self.find("timing.election_max_ms", message);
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
            self.find("timing.quorum_loss_probe_ms", message);
        }
        if timing.probe_timeout < timing.probe_interval {
            let message = "must be at least probe_interval_ms: otherwise probes would overlap";
            self.find("timing.probe_timeout_ms", message);
        }
        let at_least = [
            ("probe_interval_ms", timing.probe_interval, 10),
            ("demote_bound_ms", timing.demote_bound, 1000),
        ];
        for (name, value, least) in at_least {
            if value < Duration::from_millis(least) {
                let message = format!("is {}, but must be at least {least}", value.as_millis());
                self.find(&format!("timing.{name}"), message);
            }
        }
    }

    /// Checks that internal listeners and peers use loopback addresses, because peers cannot be
    /// authenticated without TLS. The application ports may be public, since MySQL's own TLS and
    /// authentication protect them. So may the health port, which reveals only whether the node is
    /// healthy.
    fn loopback(&mut self, listen: Option<&Listen>, peers: &BTreeMap<NodeId, Peer>) {
        let why = "but only loopback addresses are allowed without a [tls] section (`quorate \
             certs` generates the certificates)";
        for (name, endpoint) in listen.iter().flat_map(|listen| listen.each()) {
            let is_open = ["read_write", "read_only", "read_write_split", "health"].contains(&name);
            if !is_open && !endpoint.is_local() {
                self.find(&format!("listen.{name}"), format!("is `{endpoint}`, {why}"));
            }
        }
        for (id, peer) in peers {
            for (name, endpoint) in [("grpc", &peer.grpc), ("gate", &peer.gate)] {
                if !endpoint.is_local() {
                    let key = format!("peers.{id}.{name}");
                    self.find(&key, format!("is `{endpoint}`, {why}"));
                }
            }
        }
    }
}

/// Returns the addresses to advertise to other nodes. They cannot connect to a wildcard listen
/// address, so this node's own `[peers]` entry replaces it.
fn reached_at(listen: &Listen, own: Option<Peer>) -> Peer {
    let usable = |listens: &Endpoint, named: Option<Endpoint>| match named {
        Some(named) if !listens.is_reachable() => named,
        _ => listens.clone(),
    };
    let (grpc, gate) = own.map(|own| (own.grpc, own.gate)).unzip();
    Peer {
        grpc: usable(&listen.grpc, grpc),
        gate: usable(&listen.gate, gate),
        dial: None,
    }
}

/// Maximum length of a Unix socket path. The kernel allows 108 bytes, including the terminating
/// NUL.
const SOCKET_PATH_BYTES_MAX: usize = 107;
