//! Chooses a session's first and next server, depending on the port that its client connected to.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_net::BoxIo;
use quorate_types::NodeId;
use tokio::time::{Instant, sleep, timeout};

use crate::backend::error::FindBackendError;
use crate::backend::find_primary::{connect_to_primary, find_primary};
use crate::backend::find_read_backend::{
    ReadBackendPreference, connect_for_reads, find_read_backend,
};
use crate::backend::proxy::Proxy;
use crate::backend::{BackendConnection, BackendPrimaryOrReplica};
use crate::fresh::session::SessionReadFreshness;
use crate::gate::protocol::{LOOPBACK, RequestedSessionKind};
use crate::metrics::PortMetrics;
use crate::packets::disconnect::{PRIMARY_LOST, REPLICA_LOST};
use crate::packets::frames::{HEADER_BYTES, LOGIN_STEP_TIMEOUT, read_login_frame};
use crate::packets::greeting::PROTOCOL_VERSION;

/// Delay after a failed attempt to reach a server. Usually the primary is about to change again.
pub(crate) const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// The kind of application port that a client connected to.
pub(crate) enum PortKind {
    ReadWrite,
    /// The read/write split port, which sends reads to replicas. Holds the session's freshness
    /// requirement, like `ReadOnly`.
    Split(Option<Arc<SessionReadFreshness>>),
    /// The read-only port. Holds the session's freshness requirement, if the node supports fresh
    /// reads.
    ReadOnly(Option<Arc<SessionReadFreshness>>),
    /// Like `ReadOnly`, but reaches only reporting replicas.
    Reporting(Option<Arc<SessionReadFreshness>>),
}

impl PortKind {
    pub(crate) fn is_writable(&self) -> bool {
        matches!(self, Self::ReadWrite | Self::Split(_))
    }

    /// Returns the strategy with which a session that only reads finds its server.
    pub(crate) fn read_preference(&self) -> ReadBackendPreference {
        match self {
            Self::Reporting(_) => ReadBackendPreference::Reporting,
            _ => ReadBackendPreference::PreferReplica,
        }
    }

    /// Returns the freshness requirement of a session that only reads.
    pub(crate) fn read_only_freshness(&self) -> Option<&Arc<SessionReadFreshness>> {
        self.freshness().filter(|_| !self.is_writable())
    }

    /// Returns whether this port may read from the server of `node`. Reports and applications never share one.
    pub(crate) fn may_read_from(&self, proxy: &Proxy, node: NodeId) -> bool {
        matches!(self, Self::Reporting(_)) == proxy.route.borrow().reporting.contains(&node)
    }

    pub(crate) fn metrics<'p>(&self, proxy: &'p Proxy) -> &'p PortMetrics {
        match self {
            Self::ReadWrite => &proxy.read_write,
            Self::ReadOnly(_) | Self::Reporting(_) => &proxy.read_only,
            Self::Split(_) => &proxy.split,
        }
    }

    pub(crate) fn freshness(&self) -> Option<&Arc<SessionReadFreshness>> {
        match self {
            Self::ReadWrite => None,
            Self::Split(freshness) | Self::ReadOnly(freshness) | Self::Reporting(freshness) => {
                freshness.as_ref()
            }
        }
    }

    /// Returns the metric label and the client error message for a session that lost its server.
    pub(crate) fn server_lost_error(&self) -> (&'static str, &'static str) {
        match self {
            Self::ReadWrite | Self::Split(_) => ("primary_changed", PRIMARY_LOST),
            Self::ReadOnly(_) | Self::Reporting(_) => ("replica_unfit", REPLICA_LOST),
        }
    }

    /// Connects to a server for a client that has just connected from `peer`. While a dump from that
    /// address has locked a server, the client is probably one of its workers, which might be unable
    /// to migrate there later.
    pub(crate) async fn connect_new_client(
        &self,
        proxy: &Proxy,
        peer: Option<IpAddr>,
    ) -> Result<BackendConnection, FindBackendError> {
        if !self.is_writable()
            && let Some(node) = proxy.lock_holders.server_locked_from(peer)
            && self.may_read_from(proxy, node)
            && let Ok(backend) = connect_for_reads(proxy, node, peer, self.freshness()).await
        {
            return Ok(backend);
        }
        self.connect_first(proxy, peer).await
    }

    /// Connects to a server for a new session whose client is at `peer`.
    pub(crate) async fn connect_first(
        &self,
        proxy: &Proxy,
        peer: Option<IpAddr>,
    ) -> Result<BackendConnection, FindBackendError> {
        match self {
            Self::ReadWrite | Self::Split(_) => {
                find_primary(proxy, peer, RequestedSessionKind::ReadWrite).await
            }
            Self::ReadOnly(freshness) | Self::Reporting(freshness) => {
                find_read_backend(proxy, peer, freshness.as_ref(), self.read_preference()).await
            }
        }
    }

    /// Connects to the next server for a session that lost its connection to `lost`. Fails if that
    /// server is still available, because it then closed the session deliberately.
    pub(crate) async fn connect_next(
        &self,
        proxy: &Proxy,
        peer: Option<IpAddr>,
        lost: BackendPrimaryOrReplica,
    ) -> Result<BackendConnection, FindBackendError> {
        let (Self::ReadOnly(freshness) | Self::Reporting(freshness)) = self else {
            return next_primary(proxy, peer, lost).await;
        };
        let timeout_error = freshness
            .as_ref()
            .map_or(Ok(None), |freshness| freshness.take_timeout_error())?;
        if let Some(timeout_error) = timeout_error {
            if matches!(self, Self::Reporting(_)) {
                return Err(timeout_error.into());
            }
            // The client has already waited for a replica, so prefer the primary.
            let found = find_read_backend(
                proxy,
                peer,
                freshness.as_ref(),
                ReadBackendPreference::PreferPrimary,
            )
            .await;
            return found.map_err(|_| timeout_error.into());
        }
        if is_still_serving(proxy, lost).await {
            return Err(FindBackendError::ClosedByServer);
        }
        self.connect_first(proxy, peer).await
    }
}

/// Connects to the primary of an epoch later than `lost`. Fails if the old primary is still
/// serving.
async fn next_primary(
    proxy: &Proxy,
    peer: Option<IpAddr>,
    lost: BackendPrimaryOrReplica,
) -> Result<BackendConnection, FindBackendError> {
    let deadline = Instant::now() + proxy.parts.settings.connection_wait;
    loop {
        let backend = find_primary(proxy, peer, RequestedSessionKind::Migration).await?;
        if backend.served_by > lost {
            return Ok(backend);
        }
        // If the server died, its epoch ends shortly afterwards, so keep trying unless it still
        // sends a greeting.
        if Instant::now() >= deadline || sends_greeting(backend.gate).await {
            return Err(FindBackendError::ClosedByServer);
        }
        sleep(RECONNECT_DELAY).await;
    }
}

/// Returns whether `lost` is still the primary and accepts new sessions, which means that it has
/// closed a session deliberately.
pub(crate) async fn is_primary_alive(proxy: &Proxy, lost: BackendPrimaryOrReplica) -> bool {
    let route = proxy.route.borrow().clone();
    let is_same_epoch = route.epoch.map(BackendPrimaryOrReplica::Primary) == Some(lost);
    let Some(primary) = route.primary.filter(|_| is_same_epoch) else {
        return false;
    };
    let purpose = RequestedSessionKind::ReadWrite;
    let gate = connect_to_primary(proxy, primary, Some(LOOPBACK), purpose, Duration::ZERO);
    match gate.await {
        Ok(backend) => sends_greeting(backend.gate).await,
        Err(_) => false,
    }
}

/// Returns whether the server sends a greeting, which shows that it accepts new sessions.
async fn sends_greeting(mut server: BoxIo) -> bool {
    let greeting = timeout(LOGIN_STEP_TIMEOUT, read_login_frame(&mut server)).await;
    matches!(greeting, Ok(Ok(Some(greeting))) if greeting.get(HEADER_BYTES) == Some(&PROTOCOL_VERSION))
}

/// Returns whether a read-only session's server is still available in the same role, which means
/// that the server itself closed the session.
async fn is_still_serving(proxy: &Proxy, lost: BackendPrimaryOrReplica) -> bool {
    let route = proxy.route.borrow().clone();
    let node = match lost {
        BackendPrimaryOrReplica::Replica(node) => {
            Some(node).filter(|node| route.serves_reads(*node))
        }
        BackendPrimaryOrReplica::Primary(epoch) => {
            route.primary.filter(|_| route.epoch == Some(epoch))
        }
    };
    let Some(node) = node else {
        return false;
    };
    match proxy
        .connect_to_gate(
            node,
            Some(LOOPBACK),
            RequestedSessionKind::ReadOnly,
            Duration::ZERO,
        )
        .await
    {
        Ok((_, Some(epoch))) => lost == BackendPrimaryOrReplica::Primary(epoch),
        Ok((_, None)) => lost == BackendPrimaryOrReplica::Replica(node),
        Err(_) => false,
    }
}
