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

/// The largest of mysqld's own ids that a port's id is never mistaken for.
pub(crate) const IDS_OF_PORTS: u32 = 1 << 31;

/// Idle sessions log in at a new primary so many at a time: those whose clients wait come first.
const IDLE_MOVES: usize = 2;

/// What the carried sessions of a node share.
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

    /// A session keeps it at all servers. None of the cluster's other sessions has it.
    pub(crate) fn new_id(&self) -> u32 {
        let node = (self.node.0 as u32 & 0x7f) << 24;
        let number = self.last_id.fetch_add(1, Ordering::Relaxed) & 0xff_ffff;
        IDS_OF_PORTS | node | number
    }
}

/// A promotion has the server forget the passwords that it saw. Each login costs it thousands of hashes until one has
/// succeeded, so one session of each account goes first.
#[derive(Debug, Default)]
pub(crate) struct FirstLogins(Mutex<BTreeMap<(Epoch, String), Arc<Semaphore>>>);

impl FirstLogins {
    /// Waits while another session is the first. If this one is, the others wait until the result is dropped.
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

#[derive(Debug)]
pub(crate) struct FirstLogin(OwnedSemaphorePermit);

impl FirstLogin {
    /// Nobody waits any more.
    pub(crate) fn succeeded(self) {
        self.0.semaphore().close();
    }
}

/// So long a replica is not asked again, since another attempt would end alike.
pub(crate) const DENIED_FOR: Duration = Duration::from_secs(300);

/// Accounts that replicas refused. Servers lock those that fail too often, so one session tries for all.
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
