//! The accepted transactions as a MySQL replication source.
//!
//! Every consumer is a task with a cursor of its own. What it is sent comes from
//! [`CommittedLog`] alone; of the log it holds one read's worth of entries at a time.
//!
//! Consumers of some kinds look up the definitions of tables at the address of their source, or take their first
//! copy there. So what is no question about replication is left to this node's server, with the rest of that
//! connection, and what consumers are told agrees with what they find there ([`told`]).
//!
//! A consumer says by its GTID set where it is. A dump from a file and position is refused, but for
//! the one from the very beginning ([`START_FILE`], position 4): positions here are made up for each
//! consumer, and mean nothing to another node's feed.

mod dump;
mod query;
mod session;
mod sink;
mod told;
mod variables;
mod virtual_file;
mod workarounds;

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use quorate_mysql_wire::clean_scramble;
use quorate_net::{Listener, Tls};
use quorate_types::{ClusterId, Gtid, GtidSet, Secret, Uuid};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::contract::CommittedLog;
use crate::metrics::FeedMetrics;
use told::Told;

pub use dump::PURGED_STATE;
pub use told::FeedServer;
pub use virtual_file::START_FILE;
pub use workarounds::{ApplierWorkarounds, Workaround, failed_transaction};

/// The password of an account; none if there is no such account.
pub type Accounts = Arc<dyn Fn(&str) -> Option<Secret> + Send + Sync>;

/// A global variable of this node's server, if it is known.
pub type ServerVariable = Arc<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// How the feed presents itself.
#[derive(Clone)]
pub struct FeedOptions {
    /// The cluster's: consumers judge by it what they may ask for.
    pub server_version: String,
    /// The same on every node's feed, and no server's: see [`stable_identity`].
    pub server_uuid: Uuid,
    pub server_id: u32,
    /// If given, consumers must use it: it may be what tells friend from foe.
    pub tls: Option<Tls>,
    pub accounts: Accounts,
    /// Seconds since 1970, by which replicas tell how far they are behind.
    pub unix_seconds: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// Transactions beyond the accepted set that a consumer may have all the same, since they
    /// change nothing: FLUSH by hand on a replica, for one.
    pub inert: Arc<dyn Fn() -> GtidSet + Send + Sync>,
    /// How many transactions a consumer may apply beside each other: the workers of our own
    /// replicas (see [`quorate_binlog::limit_parallel`]).
    pub parallel_max: u32,
    /// The salts of logins are drawn by it: it is random, but in a simulation.
    pub seed: u64,
    /// Rewrites for transactions on which the applier of the feed's own server has failed.
    pub workarounds: ApplierWorkarounds,
}

impl std::fmt::Debug for FeedOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FeedOptions")
            .field("server_version", &self.server_version)
            .field("server_uuid", &self.server_uuid)
            .field("server_id", &self.server_id)
            .field("tls", &self.tls.is_some())
            .finish_non_exhaustive()
    }
}

/// The server uuid and server id of a cluster's feeds. A replica may go from one node's feed to
/// another's without noticing.
///
/// The uuid is of version 8, which no server draws; the id has its highest bit set, which the
/// configuration gives to no server.
#[must_use]
pub fn stable_identity(cluster: ClusterId) -> (Uuid, u32) {
    let mut uuid = [0; 16];
    // Written out, since what a crate's generator gives may change with its release.
    let spread = |salt: u64| {
        let mut x = cluster.0 ^ salt;
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    };
    uuid[..8].copy_from_slice(&spread(0x9e37_79b9_7f4a_7c15).to_be_bytes());
    uuid[8..].copy_from_slice(&spread(0x3c6e_f372_fe94_f82a).to_be_bytes());
    uuid[6] = uuid[6] & 0x0f | 0x80;
    uuid[8] = uuid[8] & 0x3f | 0x80;
    let server_id = spread(0xdaa6_6d2c_7ddf_743f) as u32 | 1 << 31;
    (Uuid(uuid), server_id)
}

/// Serves accepted transactions to whoever has an account.
pub struct Feed<L> {
    log: L,
    options: Arc<FeedOptions>,
    metrics: Arc<FeedMetrics>,
    server_variable: ServerVariable,
    told: Option<Arc<Told>>,
    own: Option<OwnReaders>,
    removed: Option<watch::Receiver<bool>>,
}

/// The node's own readers of its feed, which get transactions before its server shows them.
#[derive(Clone)]
pub struct OwnReaders {
    /// The node's server logs in as this user.
    pub server: &'static str,
    /// Exports of the log do so as this one.
    pub export: &'static str,
    pub before_transaction: BeforeTransaction,
    /// As whom a follower logs in. It is judged as a MySQL source would: it may have transactions of other servers than
    /// these, such as a FLUSH of its own.
    pub follower: (&'static str, Servers),
}

/// The uuids of the cluster's servers.
type Servers = Arc<dyn Fn() -> Vec<Uuid> + Send + Sync>;

/// Asked before the node's server gets a transaction, with all that it has got: what it has to wait for, if anything.
/// The last argument has the transaction's events; it is empty for a transaction that is stored in fragments.
pub type BeforeTransaction =
    Arc<dyn Fn(Gtid, &GtidSet, &[u8]) -> Option<BoxFuture<'static, ()>> + Send + Sync>;

impl<L: CommittedLog> Feed<L> {
    #[must_use]
    pub fn new(log: L, options: FeedOptions, metrics: Arc<FeedMetrics>) -> Self {
        Self {
            log,
            options: Arc::new(options),
            metrics,
            server_variable: Arc::new(|_| None),
            told: None,
            own: None,
            removed: None,
        }
    }

    /// Answers by these when consumers ask how the servers log.
    #[must_use]
    pub fn with_server_variables(self, server_variable: ServerVariable) -> Self {
        Self {
            server_variable,
            ..self
        }
    }

    /// Has what the feed does not know answered by this node's server, and tells of nothing that it does not show.
    #[must_use]
    pub fn with_server(self, server: Arc<dyn FeedServer>, own: OwnReaders) -> Self {
        Self {
            told: Some(Told::new(server, &self.log.accepted())),
            own: Some(own),
            ..self
        }
    }

    /// Gives consumers an error while `removed` is true. A node that was removed from its cluster receives no more
    /// transactions, and its consumers would wait forever.
    #[must_use]
    pub fn with_removal(self, removed: watch::Receiver<bool>) -> Self {
        Self {
            removed: Some(removed),
            ..self
        }
    }

    /// Serves until the listener ends. Dropping it closes every consumer's connection.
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
                        tracing::warn!(%error, "the feed could not accept a connection");
                    }
                    Some(Ok(io)) => {
                        let session = session::Session {
                            connection_id: next_id,
                            log: self.log.clone(),
                            options: Arc::clone(&self.options),
                            metrics: Arc::clone(&self.metrics),
                            server_variable: Arc::clone(&self.server_variable),
                            told: self.told.clone(),
                            own: self.own.clone(),
                            removed: self.removed.clone(),
                            before_transaction: None,
                            servers: None,
                            // The feed of a restore has only one consumer.
                            is_own_server: self.own.is_none(),
                        };
                        // A salt for each login: whoever guesses the next one could have its answer ready.
                        let mut salt = [0; 20];
                        random.fill_bytes(&mut salt);
                        sessions.spawn(session.serve(io, clean_scramble(salt)));
                        next_id = next_id.wrapping_add(1).max(1);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
