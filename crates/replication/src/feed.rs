//! The feed: a MySQL replication source that serves the accepted transactions of the Raft log.
//!
//! A consumer is any replication client, such as the local mysqld, an external replica or a CDC
//! tool. Each consumer is served by its own task with its own cursor. The task reads only from
//! [`CommittedLog`], and holds one batch of log entries at a time.
//!
//! Some consumers look up table definitions or take their initial snapshot at the address of their
//! source. When a statement is not about replication, the feed therefore forwards it and the rest
//! of the connection to the local mysqld. The [`visibility`] module keeps the results of such
//! queries consistent with the event stream.
//!
//! A consumer must give its position as a GTID set. A dump by file and position is refused, except
//! from the very beginning ([`START_FILE`], position 4), because the feed generates positions for
//! each consumer and they mean nothing to another node's feed.

mod dump;
mod local_replica;
mod pace;
mod query;
mod session;
mod sink;
mod virtual_file;
mod visibility;
mod workarounds;

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use quorate_mysql_wire::sanitize_scramble;
use quorate_net::{ClusterTls, Listener};
use quorate_types::{ClusterId, Gtid, GtidSet, Secret, Uuid, WriterSettings};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::contract::CommittedLog;
use crate::metrics::FeedMetrics;
use visibility::TransactionVisibilityTracker;

pub use dump::PURGED_SQLSTATE;
pub use local_replica::LocalReplica;
pub use pace::LocalFeedPace;
pub use virtual_file::START_FILE;
pub use visibility::FeedServer;
pub use workarounds::{ApplierWorkarounds, RowEventWorkaround, parse_failed_gtid};

/// A callback that returns the password of a feed account, or `None` if the account does not exist.
pub type PasswordLookup = Arc<dyn Fn(&str) -> Option<Secret> + Send + Sync>;

/// A callback that returns the value of a global variable of the local mysqld, or `None` if it is
/// unknown.
pub type ServerVariableLookup = Arc<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// Configuration of the feed: the server identity that it presents to consumers, authentication and
/// event rewriting.
#[derive(Clone)]
pub struct BinlogServerOptions {
    /// The MySQL version that the feed reports, which is the cluster's. Consumers use it to decide
    /// which features they may request.
    pub server_version: String,
    /// The `server_uuid` that the feed reports. It is the same on all nodes and differs from that
    /// of every mysqld. See [`feed_identity`].
    pub server_uuid: Uuid,
    pub server_id: u32,
    /// If set, consumers must connect with TLS, because the client certificate may be what
    /// authenticates them.
    pub tls: Option<ClusterTls>,
    pub accounts: PasswordLookup,
    /// Returns the current Unix time in seconds, which replicas use to compute their replication
    /// lag.
    pub unix_seconds: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// Returns the GTIDs of inert transactions, which change no data, such as a manual `FLUSH` on a
    /// replica. A consumer may have executed these although they are not accepted.
    pub inert_gtids: Arc<dyn Fn() -> GtidSet + Send + Sync>,
    /// Maximum number of transactions that a consumer may apply in parallel. It equals the number
    /// of applier workers on the cluster's replicas (see [`quorate_binlog::limit_parallelism`]).
    pub parallel_max: u32,
    /// Seed for generating authentication salts. It is random, except in the simulation.
    pub seed: u64,
    /// Rewrites for transactions on which the applier of the local mysqld has failed.
    pub workarounds: ApplierWorkarounds,
}

impl std::fmt::Debug for BinlogServerOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BinlogServerOptions")
            .field("server_version", &self.server_version)
            .field("server_uuid", &self.server_uuid)
            .field("server_id", &self.server_id)
            .field("tls", &self.tls.is_some())
            .finish_non_exhaustive()
    }
}

/// Derives the `server_uuid` and `server_id` that all feeds of a cluster share, so that a replica
/// can switch to another node's feed transparently.
///
/// Neither can collide with a real server: the UUID has version 8, which mysqld never generates,
/// and the id has its highest bit set, which the configuration never assigns to a server.
#[must_use]
pub fn feed_identity(cluster: ClusterId) -> (Uuid, u32) {
    let mut uuid = [0; 16];
    // The hash is implemented here because the output of a library's generator may change between
    // releases.
    let mix = |salt: u64| {
        let mut x = cluster.0 ^ salt;
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    };
    uuid[..8].copy_from_slice(&mix(0x9e37_79b9_7f4a_7c15).to_be_bytes());
    uuid[8..].copy_from_slice(&mix(0x3c6e_f372_fe94_f82a).to_be_bytes());
    uuid[6] = uuid[6] & 0x0f | 0x80;
    uuid[8] = uuid[8] & 0x3f | 0x80;
    let server_id = mix(0xdaa6_6d2c_7ddf_743f) as u32 | 1 << 31;
    (Uuid(uuid), server_id)
}

/// A MySQL replication source that serves accepted transactions to authenticated consumers.
pub struct Feed<L> {
    log: L,
    options: Arc<BinlogServerOptions>,
    metrics: Arc<FeedMetrics>,
    server_variable: ServerVariableLookup,
    visibility: Option<Arc<TransactionVisibilityTracker>>,
    special_consumers: Option<SpecialReplicationAccounts>,
    removed: Option<watch::Receiver<bool>>,
}

/// The feed accounts that get special treatment. The local mysqld and binlog exports receive
/// transactions without waiting for the local mysqld to execute them.
#[derive(Clone)]
pub struct SpecialReplicationAccounts {
    /// The user name with which the local mysqld connects to the feed.
    pub server_user: &'static str,
    /// The user name with which binlog exports connect to the feed.
    pub export_user: &'static str,
    pub before_transaction: BeforeTransactionFn,
    pub local_replica: Arc<dyn LocalReplica>,
    pub local_pace: LocalFeedPace,
    /// The user name of a following cluster, and a callback that lists this cluster's server UUIDs.
    /// Like a MySQL source, the feed allows this consumer to have extra GTIDs of other UUIDs, for
    /// example from a local `FLUSH`.
    pub follower: (&'static str, ServerUuidsFn),
}

/// A callback that returns the `server_uuid` of every mysqld in the cluster.
type ServerUuidsFn = Arc<dyn Fn() -> Vec<Uuid> + Send + Sync>;

/// A callback that runs before the feed sends a transaction to the local mysqld. It may return a
/// future that the feed awaits first. Its arguments are the transaction's GTID, all GTIDs that
/// mysqld has already received, the transaction's events, which are empty if the transaction is
/// stored in fragments, and its settings.
pub type BeforeTransactionFn = Arc<
    dyn Fn(Gtid, &GtidSet, &[u8], Option<&WriterSettings>) -> Option<BoxFuture<'static, ()>>
        + Send
        + Sync,
>;

impl<L: CommittedLog> Feed<L> {
    #[must_use]
    pub fn new(log: L, options: BinlogServerOptions, metrics: Arc<FeedMetrics>) -> Self {
        Self {
            log,
            options: Arc::new(options),
            metrics,
            server_variable: Arc::new(|_| None),
            visibility: None,
            special_consumers: None,
            removed: None,
        }
    }

    /// Sets the callback for variables of the local mysqld, such as `binlog_row_image`, that
    /// consumers query to interpret events.
    #[must_use]
    pub fn with_server_variables(self, server_variable: ServerVariableLookup) -> Self {
        Self {
            server_variable,
            ..self
        }
    }

    /// Connects the feed to the local mysqld. Statements that the feed does not support are
    /// forwarded to it, and external consumers normally receive a transaction only after it has
    /// executed that transaction.
    #[must_use]
    pub fn with_server(
        self,
        server: Arc<dyn FeedServer>,
        special_consumers: SpecialReplicationAccounts,
    ) -> Self {
        Self {
            visibility: Some(TransactionVisibilityTracker::new(
                server,
                &self.log.accepted(),
            )),
            special_consumers: Some(special_consumers),
            ..self
        }
    }

    /// Makes the feed send consumers an error while `removed` is true. A node that was removed from
    /// its cluster receives no more transactions, so its consumers would otherwise wait forever.
    #[must_use]
    pub fn with_removal(self, removed: watch::Receiver<bool>) -> Self {
        Self {
            removed: Some(removed),
            ..self
        }
    }

    /// Serves consumers until the listener closes. Dropping the future closes all consumer
    /// connections.
    pub async fn run(self, mut listener: Listener) {
        let mut random = StdRng::seed_from_u64(self.options.seed);
        let mut sessions = JoinSet::new();
        let mut next_id: u32 = 1;
        loop {
            tokio::select! {
                            biased;
                            Some(_) = sessions.join_next() => {}
                            incoming = listener.incoming.next() => match incoming {
                                None => return,
                                Some(Err(error)) => {
                                    tracing::warn!(%error, "failed to accept a feed connection");
                                }
                                Some(Ok(io)) => {
                                    let session = session::BinlogServerSession {
                                        connection_id: next_id,
                                        log: self.log.clone(),
                                        options: Arc::clone(&self.options),
                                        metrics: Arc::clone(&self.metrics),
                                        server_variable: Arc::clone(&self.server_variable),
                                        visibility: self.visibility.clone(),
                                        special_consumers: self.special_consumers.clone(),
                                        removed: self.removed.clone(),
                                        before_transaction: None,
            local_pace: None,
                                        local_replica: None,
                                        server_uuids: None,
                                        // A feed without internal accounts serves a restore, whose only
                                        // consumer is the restored server.
                                        is_local_server: self.special_consumers.is_none(),
                                    };
                                    // Use a fresh salt for each login. An attacker who could predict it could
                                    // prepare the response.
                                    let mut salt = [0; 20];
                                    random.fill_bytes(&mut salt);
                                    sessions.spawn(session.serve(io, sanitize_scramble(salt)));
                                    next_id = next_id.wrapping_add(1).max(1);
                                }
                            }
                        }
        }
    }
}

#[cfg(test)]
mod tests;
