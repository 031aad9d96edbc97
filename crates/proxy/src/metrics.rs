//! Prometheus metrics of the application ports and the gate.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The gauge of open sessions. Its `port` label is `read_write`, `read_only`, `read_write_split` or
/// `gate`.
const SESSIONS: &str = "quorate_proxy_sessions";
/// The counter of bytes forwarded from clients to servers, labelled by `port`.
const BYTES_TO_SERVER: &str = "quorate_proxy_to_server_bytes";
/// The counter of bytes forwarded from servers to clients, labelled by `port`.
const BYTES_TO_CLIENT: &str = "quorate_proxy_to_client_bytes";
/// The counter of rejected connections, labelled by `port` and `reason`. The gate's reasons are
/// `handshake`, `not_serving`, `wrong_cluster`, `wrong_node`, `not_a_member`, `server_down` and
/// `too_many_connections`. The
/// application ports use `no_primary`, `no_replica` and `shutdown`.
const REFUSALS: &str = "quorate_proxy_refusals";
/// The counter of closed sessions, labelled by `port` and `reason`: `client`, `server`, `fenced`,
/// `node_unreachable`, `primary_changed`, `replica_unfit` or `shutdown`.
const CLOSES: &str = "quorate_proxy_closes";

/// The counter of sessions that migrated to another server, labelled by `port`.
const MIGRATIONS: &str = "quorate_proxy_moves";
/// The counter of statements on the split port that were eligible to run on a replica. Its `server`
/// label is `replica`, or `primary` if no replica was healthy, recent enough and able to run the
/// statement.
const READS: &str = "quorate_proxy_reads";

/// The `port` label of the read/write split port.
pub(crate) const SPLIT_PORT: &str = "read_write_split";

type SingleLabel = [(&'static str, &'static str); 1];
type PortAndReasonLabels = [(&'static str, &'static str); 2];

/// The Prometheus metrics of a node's application ports and gate.
#[derive(Clone, Debug, Default)]
pub struct ProxyMetrics {
    sessions: Family<SingleLabel, Gauge>,
    to_server: Family<SingleLabel, Counter>,
    to_client: Family<SingleLabel, Counter>,
    refusals: Family<PortAndReasonLabels, Counter>,
    closes: Family<PortAndReasonLabels, Counter>,
    migrations: Family<SingleLabel, Counter>,
    reads: Family<SingleLabel, Counter>,
}

impl ProxyMetrics {
    #[must_use]
    pub fn new(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register(
            SESSIONS,
            "Number of open client sessions",
            metrics.sessions.clone(),
        );
        let help = "Bytes forwarded from clients to MySQL servers";
        registry.register(BYTES_TO_SERVER, help, metrics.to_server.clone());
        let help = "Bytes forwarded from MySQL servers to clients";
        registry.register(BYTES_TO_CLIENT, help, metrics.to_client.clone());
        let help = "Connections rejected by the proxy or the gate, by reason";
        registry.register(REFUSALS, help, metrics.refusals.clone());
        registry.register(
            CLOSES,
            "Client sessions closed, by reason",
            metrics.closes.clone(),
        );
        let help = "Client sessions migrated to another MySQL server";
        registry.register(MIGRATIONS, help, metrics.migrations.clone());
        let help = "Statements on the read/write split port that were eligible for a replica, by \
             the server that ran them";
        registry.register(READS, help, metrics.reads.clone());
        metrics
    }

    /// Counts clients that were refused because all connections were in use. The series exists from the first call,
    /// also with a count of zero.
    pub fn record_connection_limit(&self, refused: u64) {
        let labels = [("port", "gate"), ("reason", "too_many_connections")];
        self.refusals.get_or_create(&labels).inc_by(refused);
    }

    pub(crate) fn record_read(&self, server: &'static str) {
        self.reads.get_or_create(&[("server", server)]).inc();
    }

    pub(crate) fn port(&self, name: &'static str) -> PortMetrics {
        let by_port = [("port", name)];
        // Export this counter from the start: monitoring cannot detect the first increase of a
        // series that did not exist.
        let fenced = [("port", name), ("reason", "fenced")];
        drop(self.closes.get_or_create(&fenced));
        PortMetrics {
            name,
            sessions: self.sessions.get_or_create_owned(&by_port),
            to_server: self.to_server.get_or_create_owned(&by_port),
            to_client: self.to_client.get_or_create_owned(&by_port),
            all: self.clone(),
        }
    }
}

/// The metrics of one port. They are looked up once, so that counting each chunk takes no lock.
#[derive(Clone, Debug)]
pub(crate) struct PortMetrics {
    name: &'static str,
    sessions: Gauge,
    pub(crate) to_server: Counter,
    pub(crate) to_client: Counter,
    all: ProxyMetrics,
}

impl PortMetrics {
    /// Counts a session as open until the returned guard is dropped.
    pub(crate) fn track_session(&self) -> OpenSessionGuard {
        self.sessions.inc();
        OpenSessionGuard(self.sessions.clone())
    }

    #[cfg(test)]
    pub(crate) fn open_sessions(&self) -> u64 {
        u64::try_from(self.sessions.get()).unwrap_or(0)
    }

    pub(crate) fn record_refusal(&self, reason: &'static str) {
        let labels = [("port", self.name), ("reason", reason)];
        self.all.refusals.get_or_create(&labels).inc();
    }

    pub(crate) fn record_close(&self, reason: &'static str) {
        let labels = [("port", self.name), ("reason", reason)];
        self.all.closes.get_or_create(&labels).inc();
    }

    pub(crate) fn record_migration(&self) {
        self.all
            .migrations
            .get_or_create(&[("port", self.name)])
            .inc();
    }

    #[cfg(test)]
    pub(crate) fn closes(&self, reason: &'static str) -> u64 {
        let labels = [("port", self.name), ("reason", reason)];
        self.all.closes.get_or_create(&labels).get()
    }
}

/// A guard that decrements the gauge of open sessions when dropped.
pub(crate) struct OpenSessionGuard(Gauge);

impl Drop for OpenSessionGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}
