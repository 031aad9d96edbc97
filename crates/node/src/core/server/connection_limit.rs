//! Limits the client connections that the gate and the feed open to mysqld.
//!
//! Some of `max_connections` is reserved for the node. Otherwise the node could not monitor or promote a server that is
//! full of client sessions. Administrators get a few of these, and a new primary briefly keeps room for the sessions of
//! the previous one. That can delay a new client, but only a full server refuses one.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_proxy::ConnectionClass;
use quorate_types::{ClusterView, NodeId, Role};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::connection_counter::{ConnectionCounter, ConnectionSlot, ConnectionUsage};
use crate::core::server::variables::ServerVariables;

/// The number of connections reserved for the node. It normally uses twelve, and temporarily more for
/// a failover, a clone, a backup or a consistency check.
pub(crate) const RESERVED_CONNECTIONS: usize = 20;
/// One in this many reserved connections is available to administrators.
const ADMINISTRATOR_SHARE: usize = 5;
/// How long a new primary keeps room for migrating sessions. Idle sessions start after a second. Some never arrive,
/// such as those of a failed node, whose clients then need the same room to reconnect.
const RESERVATION_DURATION: Duration = Duration::from_millis(2500);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A primary closes its connections before it reports another role, so its count is remembered for this long.
const PEAK_MEMORY: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(crate) struct ConnectionLimiter {
    variables: ServerVariables,
    clients: ConnectionCounter,
    administrators: ConnectionCounter,
    expected: Arc<Mutex<ExpectedSessions>>,
}

/// The sessions of the previous primary that may still migrate to this server.
#[derive(Debug, Default)]
struct ExpectedSessions {
    count: usize,
    reported_at: Option<Instant>,
    /// When this server, as the primary, was first asked for a connection, or last had no room for an expected
    /// session.
    reserved_at: Option<Instant>,
}

impl ExpectedSessions {
    fn remaining(&mut self) -> usize {
        if self.reserved_at.get_or_insert_with(Instant::now).elapsed() >= RESERVATION_DURATION {
            self.count = 0;
        }
        self.count
    }
}

impl ConnectionLimiter {
    pub(crate) fn new(variables: ServerVariables) -> Self {
        Self {
            variables,
            clients: ConnectionCounter::default(),
            administrators: ConnectionCounter::default(),
            expected: Arc::default(),
        }
    }

    /// Returns how many connections clients may use, and how many are reserved. If `max_connections` is small, at most
    /// half of it is reserved.
    fn limits(&self) -> Option<(usize, usize)> {
        let total: usize = self.variables.get("max_connections")?.parse().ok()?;
        let reserved = RESERVED_CONNECTIONS.min(total / 2);
        Some((total - reserved, reserved))
    }

    pub(crate) fn usage(&self) -> ConnectionUsage {
        ConnectionUsage {
            counter: self.clients.clone(),
            max: self.limits().map(|(clients, _)| clients),
        }
    }

    /// Follows the number of connections of the primary, whose sessions would migrate to the server of node `own`.
    pub(crate) async fn follow_primary(
        self,
        own: NodeId,
        mut views: watch::Receiver<Arc<ClusterView>>,
    ) {
        let record = |count: Option<usize>| {
            if let Some(count) = count {
                self.on_primary_report(count);
            }
        };
        loop {
            let view = views.borrow_and_update().clone();
            let other = view.primary.filter(|primary| *primary != own);
            let report = other.and_then(|primary| view.nodes.get(&primary));
            let report = report.filter(|report| report.role == Role::Primary);
            let count = report.map(|report| report.service.connections as usize);
            record(count);
            // A peak must expire even if the view stays the same.
            if let Ok(Err(_closed)) = timeout(PEAK_MEMORY, views.changed()).await {
                return;
            }
            // The count held until now, which is when its memory begins.
            record(count);
        }
    }

    fn on_primary_report(&self, count: usize) {
        let mut expected = self.expected.lock();
        let is_recent = expected
            .reported_at
            .is_some_and(|at| at.elapsed() < PEAK_MEMORY);
        if count >= expected.count || !is_recent {
            (expected.count, expected.reported_at) = (count, Some(Instant::now()));
        }
        expected.reserved_at = None;
    }

    pub(crate) async fn reserve(&self, class: ConnectionClass) -> Option<ConnectionSlot> {
        let (limit, reserved) = self.limits().unwrap_or((usize::MAX, 0));
        match class {
            ConnectionClass::Reader => {}
            ConnectionClass::Administrator => {
                return self
                    .administrators
                    .try_acquire(reserved.div_ceil(ADMINISTRATOR_SHARE));
            }
            ConnectionClass::Migrating => {
                let (slot, mut expected) = (self.clients.try_acquire(limit), self.expected.lock());
                let remaining = expected.remaining();
                if slot.is_some() {
                    expected.count = remaining.saturating_sub(1);
                } else {
                    // The session tries again, so new clients wait while the next free connection is kept for it.
                    expected.count = remaining.max(1);
                    expected.reserved_at = Some(Instant::now());
                }
                return slot;
            }
            ConnectionClass::New => {
                // An outdated report of the previous primary would otherwise prolong the wait.
                let deadline = Instant::now() + RESERVATION_DURATION;
                while Instant::now() < deadline {
                    let (open, kept) = (self.clients.open(), self.expected.lock().remaining());
                    if open.saturating_add(kept) < limit || open >= limit {
                        break;
                    }
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
        self.clients.try_acquire(limit)
    }
}

#[cfg(test)]
mod tests {
    use ConnectionClass::{Administrator, Migrating, New};
    use futures_util::FutureExt;

    use super::*;
    use crate::testing::{cluster, node};

    fn limiter(max_connections: &str) -> ConnectionLimiter {
        let variables = ServerVariables::default();
        let setting = ("max_connections".to_owned(), max_connections.to_owned());
        variables.store(Arc::new([setting].into()));
        ConnectionLimiter::new(variables)
    }

    #[tokio::test]
    async fn only_administrators_get_reserved_connections() {
        assert_eq!(limiter("1000").usage().max, Some(980));
        let limiter = limiter("2");
        let first = limiter.reserve(New).await.unwrap();
        assert!(limiter.reserve(New).await.is_none());
        let _administrator = limiter.reserve(Administrator).await.unwrap();
        assert!(limiter.reserve(Administrator).await.is_none());
        drop(first);
        assert!(limiter.reserve(New).await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn peak_is_remembered_from_when_it_ended() {
        let view = |connections| {
            let mut primary = node(Role::Primary, true);
            primary.service.connections = connections;
            let mut view = cluster([primary]);
            view.primary = Some(NodeId(1));
            Arc::new(view)
        };
        let (limiter, (views, receiver)) = (limiter("100"), watch::channel(view(40)));
        tokio::spawn(limiter.clone().follow_primary(NodeId(2), receiver));
        sleep(PEAK_MEMORY * 9 / 10).await;
        views.send(view(0)).unwrap();
        sleep(PEAK_MEMORY / 2).await;
        views.send(view(1)).unwrap();
        sleep(POLL_INTERVAL).await;
        assert_eq!(limiter.expected.lock().count, 40);
        sleep(PEAK_MEMORY).await;
        assert_eq!(limiter.expected.lock().count, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn migrating_sessions_get_the_last_connections() {
        let limiter = limiter("6");
        limiter.on_primary_report(2);
        limiter.on_primary_report(0);
        let _spare = limiter.reserve(New).now_or_never().flatten().unwrap();
        let migrate = async {
            sleep(Duration::from_secs(1)).await;
            [
                limiter.reserve(Migrating).await,
                limiter.reserve(Migrating).await,
            ]
        };
        let (newcomer, migrated) = tokio::join!(limiter.reserve(New), migrate);
        assert!(newcomer.is_none() && migrated.iter().all(Option::is_some));
    }

    #[tokio::test(start_paused = true)]
    async fn late_session_gets_the_next_free_connection() {
        let limiter = limiter("2");
        limiter.on_primary_report(1);
        let newcomer = limiter.reserve(New).await.unwrap();
        assert!(limiter.reserve(Migrating).await.is_none());
        drop(newcomer);
        assert!(limiter.reserve(New).now_or_never().is_none());
        drop(limiter.reserve(Migrating).await.unwrap());
        assert!(limiter.reserve(New).now_or_never().flatten().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn clients_of_a_failed_node_reconnect_while_other_sessions_still_migrate() {
        let (limiter, started) = (limiter("80"), Instant::now());
        limiter.on_primary_report(60);
        let open = async |class, count, interval| {
            let mut slots = Vec::new();
            for _ in 0..count {
                slots.push(limiter.reserve(class).await.unwrap());
                sleep(interval).await;
            }
            (slots, started.elapsed())
        };
        let ((_reconnected, reconnected_after), (_migrated, migrated_after)) = tokio::join!(
            open(New, 20, Duration::ZERO),
            open(Migrating, 40, Duration::from_millis(200))
        );
        assert_eq!(reconnected_after, RESERVATION_DURATION);
        assert!(migrated_after > reconnected_after);
        assert!(limiter.reserve(New).await.is_none());
    }
}
