//! Finds a server for reads and connects to it: a healthy replica or, if allowed, the primary.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::NodeId;
use tokio::time::{sleep, timeout};

use crate::backend::BackendConnection;
use crate::backend::error::FindBackendError;
use crate::backend::proxy::Proxy;
use crate::backend::route::ranked_replicas;
use crate::fresh::FRESH_READ_TIMEOUT;
use crate::fresh::session::SessionReadFreshness;
use crate::gate::protocol::RequestedSessionKind;

/// How long a gate may wait before it replies. It is zero because trying the next replica is better
/// than waiting for an unhealthy one.
const GATE_WAIT: Duration = Duration::ZERO;
/// How long a session that already has a server may search for a replica.
const REPLICA_SEARCH_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a session may search for a reporting replica. No failover brings one back, and the
/// client must get the error before its own connect timeout.
const REPORTING_SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before trying all nodes again after none could serve reads.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The strategy for finding a server for reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadBackendPreference {
    /// Prefers replicas, and searches until the connection wait timeout.
    PreferReplica,
    /// Prefers the primary, because a replica was not recent enough.
    PreferPrimary,
    /// Searches briefly and only among replicas, for a session that can otherwise stay on the
    /// primary.
    ReplicasOnly,
    /// Like `ReplicasOnly`, for the reads of a split port session. The local replica is not
    /// preferred.
    SplitReads,
    /// Like `PreferReplica`, but only among reporting replicas, which no other strategy uses.
    Reporting,
}

/// Connects to a server for the reads of the client at `peer`. The error explains why none was
/// found.
pub(crate) async fn find_read_backend(
    proxy: &Proxy,
    peer: Option<IpAddr>,
    freshness: Option<&Arc<SessionReadFreshness>>,
    search: ReadBackendPreference,
) -> Result<BackendConnection, FindBackendError> {
    let settings = &proxy.parts.settings;
    let max_wait = match search {
        ReadBackendPreference::PreferReplica => settings.connection_wait,
        ReadBackendPreference::Reporting => settings.connection_wait.min(REPORTING_SEARCH_TIMEOUT),
        ReadBackendPreference::PreferPrimary => FRESH_READ_TIMEOUT,
        ReadBackendPreference::ReplicasOnly | ReadBackendPreference::SplitReads => {
            REPLICA_SEARCH_TIMEOUT
        }
    };
    let found = async {
        loop {
            if let Some(backend) =
                try_read_backends(proxy, peer, freshness, search, &mut BTreeSet::new()).await
            {
                return backend;
            }
            sleep(RETRY_DELAY).await;
        }
    };
    let found = timeout(max_wait, found).await;
    found.map_err(|_| match search {
        ReadBackendPreference::Reporting => FindBackendError::NoReportingReplica,
        _ => FindBackendError::NoReplica {
            max_wait,
            falls_back: settings.read_only_falls_back,
        },
    })
}

/// Connects to the server of `node`, however far it lags.
pub(crate) async fn connect_for_reads(
    proxy: &Proxy,
    node: NodeId,
    peer: Option<IpAddr>,
    freshness: Option<&Arc<SessionReadFreshness>>,
) -> Result<BackendConnection, FindBackendError> {
    let slot = proxy.read_balancer.reserve(peer, |_| Some(node));
    let gate = proxy.connect_to_gate(node, peer, RequestedSessionKind::ReadOnly, GATE_WAIT);
    Ok(
        match (gate.await.map_err(FindBackendError::Gate)?, freshness) {
            ((gate, Some(epoch)), _) => BackendConnection {
                slot,
                ..BackendConnection::primary(gate, epoch)
            },
            ((gate, None), Some(freshness)) => {
                freshness.set_skips_waits(true);
                BackendConnection::replica(freshness.wrap_connection(node, gate), node, slot)
            }
            ((gate, None), None) => BackendConnection::replica(gate, node, slot),
        },
    )
}

/// Tries each eligible server that is not in `tried` once, best first, and returns the first usable
/// connection.
pub(crate) async fn try_read_backends(
    proxy: &Proxy,
    peer: Option<IpAddr>,
    freshness: Option<&Arc<SessionReadFreshness>>,
    search: ReadBackendPreference,
    tried: &mut BTreeSet<NodeId>,
) -> Option<BackendConnection> {
    let settings = &proxy.parts.settings;
    let view = proxy.parts.role.view().borrow().clone();
    let allows_primary = matches!(
        search,
        ReadBackendPreference::PreferReplica | ReadBackendPreference::PreferPrimary
    );
    let falls_back = settings.read_only_falls_back
        && allows_primary
        && !proxy.switchover_pause.is_paused(&proxy.route.borrow());
    // Split reads prefer neither the local replica nor one that the client already uses.
    let (local, affinity, purpose) = match search {
        ReadBackendPreference::SplitReads => (None, None, RequestedSessionKind::SplitReads),
        _ => (Some(proxy.parts.node), peer, RequestedSessionKind::ReadOnly),
    };
    while let Some(slot) = proxy.read_balancer.reserve(affinity, |load| {
        let mut found = ranked_replicas(&view, local, settings.max_lag_transactions, load);
        found.retain(|node| {
            view.nodes[node].placement.is_reporting == (search == ReadBackendPreference::Reporting)
        });
        let primary = view.primary.filter(|_| falls_back);
        let first = primary.filter(|_| search == ReadBackendPreference::PreferPrimary);
        let mut found = first.into_iter().chain(found).chain(primary);
        found.find(|node| !tried.contains(node))
    }) {
        let node = slot.node;
        tried.insert(node);
        match proxy.connect_to_gate(node, peer, purpose, GATE_WAIT).await {
            Ok((_, Some(_))) if !allows_primary => {}
            // A primary that holds the lease has every acknowledged commit, so no freshness check
            // is needed.
            Ok((gate, Some(epoch))) => {
                let slot = Some(slot);
                return Some(BackendConnection {
                    slot,
                    ..BackendConnection::primary(gate, epoch)
                });
            }
            Ok((gate, None)) => {
                let Some(freshness) = freshness else {
                    return Some(BackendConnection::replica(gate, node, Some(slot)));
                };
                match freshness.check_replica(node).await {
                    Ok(()) => {
                        return Some(BackendConnection::replica(
                            freshness.wrap_connection(node, gate),
                            node,
                            Some(slot),
                        ));
                    }
                    Err(reason) => {
                        tracing::debug!(
                            %node,
                            reason = %reason,
                            "skipping replica that does not meet the session's read freshness"
                        )
                    }
                }
            }
            Err(error) => tracing::debug!(%error, "failed to connect to a gate for reads"),
        }
    }
    None
}
