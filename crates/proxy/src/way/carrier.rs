//! The state that all migratable sessions of a proxy share: cached passwords, session IDs and
//! limits on logins.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_types::{Epoch, NodeId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::locked::locked;
use crate::login::passwords::Passwords;
use crate::way::bound::BoundSessions;

/// The lowest connection ID that the proxy assigns. Lower IDs are treated as mysqld's own.
pub(crate) const IDS_OF_PORTS: u32 = 1 << 31;

/// How many idle sessions may migrate at the same time. The limit gives priority to sessions whose
/// clients are waiting.
const IDLE_MOVES: usize = 2;

/// The state shared by all migratable sessions of one node's proxy.
pub(crate) struct Carrier {
    pub(crate) passwords: Passwords,
    pub(crate) bound: BoundSessions,
    pub(crate) denials: Denials,
    pub(crate) idle_moves: Semaphore,
    pub(crate) first_logins: FirstLogins,
    node: NodeId,
    last_id: AtomicU32,
}

impl Carrier {
    pub(crate) fn new(node: NodeId) -> Self {
        Self {
            passwords: Passwords::default(),
            bound: BoundSessions::default(),
            denials: Denials::default(),
            idle_moves: Semaphore::new(IDLE_MOVES),
            first_logins: FirstLogins::default(),
            node,
            last_id: AtomicU32::new(0),
        }
    }

    /// Allocates a connection ID that a session keeps across migrations. It includes the node ID,
    /// to be unique within the cluster.
    pub(crate) fn new_id(&self) -> u32 {
        let node = (self.node.0 as u32 & 0x7f) << 24;
        let number = self.last_id.fetch_add(1, Ordering::Relaxed) & 0xff_ffff;
        IDS_OF_PORTS | node | number
    }
}

/// Lets one session per account log in to a new primary before the others.
///
/// A promotion empties the server's authentication cache. Until one login has succeeded, each login
/// costs the server thousands of hash rounds.
#[derive(Debug, Default)]
pub(crate) struct FirstLogins(Mutex<BTreeMap<(Epoch, String), Arc<Semaphore>>>);

impl FirstLogins {
    /// Waits while another session is making the account's first login in this epoch. Returns a
    /// permit if this session has to make it, or `None` if one has already succeeded.
    pub(crate) async fn turn(&self, epoch: Epoch, user: &str) -> Option<FirstLogin> {
        let first = {
            let mut all = locked(&self.0);
            all.retain(|(known, _), _| *known >= epoch);
            let first = all.entry((epoch, user.to_owned()));
            first.or_insert_with(|| Arc::new(Semaphore::new(1))).clone()
        };
        first.acquire_owned().await.ok().map(FirstLogin)
    }
}

/// The exclusive right to make an account's first login to a new primary. Dropping it lets the next
/// session try.
#[derive(Debug)]
pub(crate) struct FirstLogin(OwnedSemaphorePermit);

impl FirstLogin {
    /// Reports that the login succeeded, which releases all waiting sessions.
    pub(crate) fn succeeded(self) {
        self.0.semaphore().close();
    }
}

/// How long to avoid logging in to replicas with an account that one of them rejected, since a
/// retry would fail the same way.
pub(crate) const DENIED_FOR: Duration = Duration::from_secs(300);

/// The accounts that replicas recently rejected. Servers lock accounts after repeated failures, so
/// one session's failure stops the others from trying.
#[derive(Debug, Default)]
pub(crate) struct Denials(Mutex<BTreeMap<String, Instant>>);

impl Denials {
    pub(crate) fn is_recent(&self, user: &str) -> bool {
        let denied_at = locked(&self.0).get(user).copied();
        denied_at.is_some_and(|at| at.elapsed() < DENIED_FOR)
    }

    pub(crate) fn note(&self, user: &str) {
        let mut all = locked(&self.0);
        all.retain(|_, at| at.elapsed() < DENIED_FOR);
        all.insert(user.to_owned(), Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::testing::epoch;

    #[tokio::test]
    async fn the_sessions_of_an_account_wait_until_one_has_logged_in() {
        let logins = FirstLogins::default();
        let turn = |number, user| logins.turn(epoch(number), user).now_or_never();
        let fails = turn(1, "web").flatten().unwrap();
        assert!(turn(1, "web").is_none() && turn(1, "batch").is_some());
        drop(fails);
        turn(1, "web").flatten().unwrap().succeeded();
        assert!(matches!(turn(1, "web"), Some(None)));
        assert!(matches!(turn(2, "web"), Some(Some(_))));
    }
}
