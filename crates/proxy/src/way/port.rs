//! Chooses a session's first and next server, depending on the port that its client connected to.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_net::BoxIo;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::fresh::session::Terms;
use crate::gate::protocol::Purpose;
use crate::metrics::PortMetrics;
use crate::packets::frames::{HEADER_BYTES, STEP_MAX, read_login};
use crate::packets::greeting::PROTOCOL;
use crate::packets::last_word::{PRIMARY_LOST, REPLICA_LOST};
use crate::way::find_primary::find_primary;
use crate::way::find_reader::{Search, find_reader};
use crate::way::proxy::Proxy;
use crate::way::route::Route;
use crate::way::{ServedBy, Way};

/// Delay after a failed attempt to reach a server. Usually the primary is about to change again.
pub(crate) const RETRY: Duration = Duration::from_millis(50);
/// How long a read-only session stays on the primary before it may move back to a replica. A
/// replica that has just returned is usually busy at first.
const RETURNS_AFTER: Duration = Duration::from_secs(5);
/// The reason reported to a client whose session was closed by `KILL` or `wait_timeout`.
const ENDED: &str = "the server closed the session";

/// The kind of application port that a client connected to.
pub(crate) enum Port {
    ReadWrite,
    /// The read/write split port, which sends reads to replicas. Holds the session's freshness
    /// requirement, like `ReadOnly`.
    Split(Option<Arc<Terms>>),
    /// The read-only port. Holds the session's freshness requirement, if the node supports fresh
    /// reads.
    ReadOnly(Option<Arc<Terms>>),
}

impl Port {
    pub(crate) fn terms(&self) -> Option<&Arc<Terms>> {
        match self {
            Self::ReadWrite => None,
            Self::Split(terms) | Self::ReadOnly(terms) => terms.as_ref(),
        }
    }

    /// Returns the metric label and the client error message for a session that lost its server.
    pub(crate) fn lost(&self) -> (&'static str, &'static str) {
        match self {
            Self::ReadWrite | Self::Split(_) => ("primary_changed", PRIMARY_LOST),
            Self::ReadOnly(_) => ("replica_unfit", REPLICA_LOST),
        }
    }

    /// Connects to a server for a new session whose client is at `peer`.
    pub(crate) async fn first(&self, proxy: &Proxy, peer: Option<IpAddr>) -> Result<Way, String> {
        match self {
            Self::ReadWrite | Self::Split(_) => find_primary(proxy).await,
            Self::ReadOnly(terms) => {
                find_reader(proxy, peer, terms.as_ref(), Search::Patient).await
            }
        }
    }

    /// Connects to the next server for a session that lost its connection to `lost`. Fails if that
    /// server is still available, because it then closed the session deliberately.
    pub(crate) async fn next(
        &self,
        proxy: &Proxy,
        peer: Option<IpAddr>,
        lost: ServedBy,
    ) -> Result<Way, String> {
        let Self::ReadOnly(terms) = self else {
            return next_primary(proxy, lost).await;
        };
        let late = terms.as_ref().map_or(Ok(None), |terms| terms.take_late())?;
        if let Some(late) = late {
            // The client has already waited for a replica, so prefer the primary.
            let found = find_reader(proxy, peer, terms.as_ref(), Search::ForNewData).await;
            return found.map_err(|_| late);
        }
        if serves_still(proxy, lost).await {
            return Err(ENDED.to_owned());
        }
        self.first(proxy, peer).await
    }
}

impl Proxy {
    pub(crate) fn metrics_of(&self, port: &Port) -> &PortMetrics {
        match port {
            Port::ReadWrite => &self.read_write,
            Port::ReadOnly(_) => &self.read_only,
            Port::Split(_) => &self.split,
        }
    }
}

/// Waits until a read-only session that fell back to the primary may search for a replica again.
/// The returned permit limits how many search at once. Never resolves for other sessions.
pub(crate) async fn may_return<'p>(
    proxy: &'p Proxy,
    port: &Port,
    (served_by, since): (ServedBy, Instant),
) -> SemaphorePermit<'p> {
    if let (Port::ReadOnly(_), ServedBy::Epoch(_)) = (port, served_by) {
        sleep_until(since + RETURNS_AFTER).await;
        let has_replica = |route: &Route| !route.fit.is_empty();
        if proxy.route.subscribe().wait_for(has_replica).await.is_ok()
            && let Ok(turn) = proxy.carrier.idle_moves.acquire().await
        {
            return turn;
        }
    }
    std::future::pending().await
}

/// Connects to the primary of an epoch later than `lost`. Fails if the old primary is still
/// serving.
async fn next_primary(proxy: &Proxy, lost: ServedBy) -> Result<Way, String> {
    let deadline = Instant::now() + proxy.parts.settings.wait_max;
    loop {
        let way = find_primary(proxy).await?;
        if way.served_by > lost {
            return Ok(way);
        }
        // If the server died, its epoch ends shortly afterwards, so keep trying unless it still
        // sends a greeting.
        if Instant::now() >= deadline || greets(way.gate).await {
            return Err(ENDED.to_owned());
        }
        sleep(RETRY).await;
    }
}

/// Returns whether the server sends a greeting, which shows that it accepts new sessions.
async fn greets(mut server: BoxIo) -> bool {
    let greeting = timeout(STEP_MAX, read_login(&mut server)).await;
    matches!(greeting, Ok(Ok(Some(greeting))) if greeting.get(HEADER_BYTES) == Some(&PROTOCOL))
}

/// Returns whether a read-only session's server is still available in the same role, which means
/// that the server itself closed the session.
async fn serves_still(proxy: &Proxy, lost: ServedBy) -> bool {
    let route = proxy.route.borrow().clone();
    let node = match lost {
        ServedBy::Replica(node) => Some(node).filter(|node| route.fit.contains(node)),
        ServedBy::Epoch(epoch) => route.primary.filter(|_| route.epoch == Some(epoch)),
    };
    let Some(node) = node else {
        return false;
    };
    match proxy
        .open_gate(node, Purpose::ReadOnly, Duration::ZERO)
        .await
    {
        Ok((_, Some(epoch))) => lost == ServedBy::Epoch(epoch),
        Ok((_, None)) => lost == ServedBy::Replica(node),
        Err(_) => false,
    }
}
