//! The state that all migratable sessions of a proxy share: cached passwords, session IDs and
//! limits on logins.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_types::{Epoch, NodeId};
use quorate_wire::v1::LastExitReply;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::CancelledStatements;
use crate::backend::pinned::PinnedSessions;
use crate::login::password_refusals::PasswordRefusals;
use crate::login::passwords::PasswordCache;
use crate::session_directory::SessionDirectory;

/// The lowest connection ID that the proxy assigns. Lower IDs are treated as mysqld's own.
pub(crate) const FIRST_PROXY_SESSION_ID: u32 = 1 << 31;
const SESSION_NUMBER_MASK: u32 = 0xff_ffff;

/// How many idle sessions may migrate at the same time. The limit gives priority to sessions whose
/// clients are waiting.
const MAX_IDLE_MIGRATIONS: usize = 2;

/// The state shared by all migratable sessions of one node's proxy.
pub(crate) struct SharedSessionMigrationState {
    pub(crate) passwords: PasswordCache,
    pub(crate) password_refusals: PasswordRefusals,
    /// Set once a server has refused a client on a socket because of `require_secure_transport`.
    pub(crate) needs_socket_tls: AtomicBool,
    pub(crate) pinned: PinnedSessions,
    pub(crate) directory: SessionDirectory,
    pub(crate) rejected_accounts: RecentLoginFailures,
    pub(crate) idle_migration_permits: Semaphore,
    pub(crate) first_logins: AuthCacheWarmupLimiter,
    /// The last epoch whose primary was asked for its cancelled statements, and the reply. Locked during the request.
    pub(crate) demotion: tokio::sync::Mutex<Option<(Epoch, CancelledStatements)>>,
    /// The last node that was asked why its server has exited, the time of the reply, and the reply. Locked during the
    /// request.
    pub(crate) last_exit: tokio::sync::Mutex<Option<(NodeId, Instant, Option<LastExitReply>)>>,
    node: NodeId,
    pub(super) last_id: AtomicU32,
}

fn first_session_id(node: NodeId) -> u32 {
    FIRST_PROXY_SESSION_ID | (node.0 as u32 & 0x7f) << 24
}

/// Returns whether the proxy of `node`, which may be [`crate::STANDALONE`], assigns this session ID.
#[must_use]
pub fn assigns_session_id(node: NodeId, id: u32) -> bool {
    id & !SESSION_NUMBER_MASK == first_session_id(node)
}

impl SharedSessionMigrationState {
    pub(crate) fn new(node: NodeId, keeps_passwords: bool) -> Self {
        Self {
            passwords: PasswordCache::new(keeps_passwords),
            password_refusals: PasswordRefusals::default(),
            needs_socket_tls: AtomicBool::new(false),
            pinned: PinnedSessions::default(),
            directory: SessionDirectory::default(),
            rejected_accounts: RecentLoginFailures::default(),
            idle_migration_permits: Semaphore::new(MAX_IDLE_MIGRATIONS),
            first_logins: AuthCacheWarmupLimiter::default(),
            demotion: tokio::sync::Mutex::default(),
            last_exit: tokio::sync::Mutex::default(),
            node,
            last_id: AtomicU32::new(0),
        }
    }

    /// Allocates a connection ID that a session keeps across migrations. It includes the node ID,
    /// to be unique within the cluster.
    pub(crate) fn new_session_id(&self) -> u32 {
        let number = self.last_id.fetch_add(1, Ordering::Relaxed) & SESSION_NUMBER_MASK;
        first_session_id(self.node) | number
    }
}

/// Lets one session per account log in to a new primary before the others.
///
/// A promotion empties the server's authentication cache. Until one login has succeeded, each login
/// costs the server thousands of hash rounds.
#[derive(Debug, Default)]
pub(crate) struct AuthCacheWarmupLimiter(Mutex<BTreeMap<(Epoch, String), Arc<Semaphore>>>);

impl AuthCacheWarmupLimiter {
    /// Waits while another session is making the account's first login in this epoch. Returns a
    /// permit if this session has to make it, or `None` if one has already succeeded.
    pub(crate) async fn acquire(&self, epoch: Epoch, user: &str) -> Option<AuthCacheWarmupPermit> {
        let first = {
            let mut all = self.0.lock();
            all.retain(|(entry_epoch, _), _| *entry_epoch >= epoch);
            let first = all.entry((epoch, user.to_owned()));
            first.or_insert_with(|| Arc::new(Semaphore::new(1))).clone()
        };
        first.acquire_owned().await.ok().map(AuthCacheWarmupPermit)
    }
}

/// The exclusive right to make an account's first login to a new primary. Dropping it lets the next
/// session try.
#[derive(Debug)]
pub(crate) struct AuthCacheWarmupPermit(OwnedSemaphorePermit);

impl AuthCacheWarmupPermit {
    /// Reports that the login succeeded, which releases all waiting sessions.
    pub(crate) fn mark_succeeded(self) {
        self.0.semaphore().close();
    }
}

/// How long to avoid logging in to replicas with an account that one of them rejected, since a
/// retry would fail the same way.
pub(crate) const REJECTED_LOGIN_BACKOFF: Duration = Duration::from_secs(300);

/// The accounts that replicas recently rejected. Servers lock accounts after repeated failures, so
/// one session's failure stops the others from trying.
#[derive(Debug, Default)]
pub(crate) struct RecentLoginFailures(Mutex<BTreeMap<String, Instant>>);

impl RecentLoginFailures {
    pub(crate) fn is_recent(&self, user: &str) -> bool {
        let rejected_at = self.0.lock().get(user).copied();
        rejected_at.is_some_and(|at| at.elapsed() < REJECTED_LOGIN_BACKOFF)
    }

    pub(crate) fn record(&self, user: &str) {
        let mut all = self.0.lock();
        all.retain(|_, at| at.elapsed() < REJECTED_LOGIN_BACKOFF);
        all.insert(user.to_owned(), Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::testing::epoch;

    #[tokio::test]
    async fn serializes_logins_until_first_success() {
        let logins = AuthCacheWarmupLimiter::default();
        let acquire = |number, user| logins.acquire(epoch(number), user).now_or_never();
        let failed_attempt = acquire(1, "web").flatten().unwrap();
        assert!(acquire(1, "web").is_none() && acquire(1, "batch").is_some());
        drop(failed_attempt);
        acquire(1, "web").flatten().unwrap().mark_succeeded();
        assert!(matches!(acquire(1, "web"), Some(None)));
        assert!(matches!(acquire(2, "web"), Some(Some(_))));
    }
}
