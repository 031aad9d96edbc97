//! Finds a server for reads and connects to it: a healthy replica or, if allowed, the primary.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::NodeId;
use tokio::time::{sleep, timeout};

use crate::fresh::READ_WAIT_MAX;
use crate::fresh::session::Terms;
use crate::gate::protocol::Purpose;
use crate::way::Way;
use crate::way::proxy::Proxy;
use crate::way::route::replicas;

/// How long a gate may wait before it replies. It is zero because trying the next replica is better
/// than waiting for an unhealthy one.
const GATE_WAIT: Duration = Duration::ZERO;
/// How long a session that already has a server may search for a replica.
const RETURN_MAX: Duration = Duration::from_millis(100);
/// Delay before trying all nodes again after none could serve reads.
const RETRY: Duration = Duration::from_millis(50);

/// The strategy for finding a server for reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Search {
    /// Prefers replicas, and searches until the connection wait timeout.
    Patient,
    /// Prefers the primary, because a replica was not recent enough.
    ForNewData,
    /// Searches briefly and only among replicas, for a session that can otherwise stay on the
    /// primary.
    AmongReplicas,
    /// Like `AmongReplicas`, for the reads of a split port session. The local replica is not
    /// preferred.
    ForReads,
}

/// Connects to a server for the reads of the client at `peer`. The error explains why none was
/// found.
pub(crate) async fn find_reader(
    proxy: &Proxy,
    peer: Option<IpAddr>,
    terms: Option<&Arc<Terms>>,
    search: Search,
) -> Result<Way, String> {
    let settings = &proxy.parts.settings;
    let longest = match search {
        Search::Patient => settings.wait_max,
        Search::ForNewData => READ_WAIT_MAX,
        Search::AmongReplicas | Search::ForReads => RETURN_MAX,
    };
    let found = async {
        loop {
            if let Some(way) = look_once(proxy, peer, terms, search, &mut BTreeSet::new()).await {
                return way;
            }
            sleep(RETRY).await;
        }
    };
    timeout(longest, found).await.map_err(|_| {
        let primary = match settings.read_only_falls_back {
            true => ", and no primary is available either",
            false => " (`read_only.fall_back_to_primary` is disabled)",
        };
        let seconds = longest.as_secs_f32();
        format!("found no healthy replica within the replication lag limit after {seconds} s{primary}")
    })
}

/// Tries each eligible server that is not in `tried` once, best first, and returns the first usable
/// connection.
pub(crate) async fn look_once(
    proxy: &Proxy,
    peer: Option<IpAddr>,
    terms: Option<&Arc<Terms>>,
    search: Search,
    tried: &mut BTreeSet<NodeId>,
) -> Option<Way> {
    let settings = &proxy.parts.settings;
    let view = proxy.parts.role.view().borrow().clone();
    let takes_primary = matches!(search, Search::Patient | Search::ForNewData);
    let falls_back = settings.read_only_falls_back
        && takes_primary
        && !proxy.holding.holds(&proxy.route.borrow());
    let (local, purpose) = match search {
        Search::ForReads => (None, Purpose::Reads),
        _ => (Some(proxy.parts.node), Purpose::ReadOnly),
    };
    while let Some(seat) = proxy.readers.take(peer, |known| {
        let found = replicas(&view, local, settings.max_lag_transactions, known);
        let primary = view.primary.filter(|_| falls_back);
        let first = primary.filter(|_| search == Search::ForNewData);
        let mut found = first.into_iter().chain(found).chain(primary);
        found.find(|node| !tried.contains(node))
    }) {
        let node = seat.node;
        tried.insert(node);
        match proxy.open_gate(node, purpose, GATE_WAIT).await {
            Ok((_, Some(_))) if !takes_primary => {}
            // A primary that holds the lease has every acknowledged commit, so no freshness check
            // is needed.
            Ok((gate, Some(epoch))) => {
                let seat = Some(seat);
                return Some(Way {
                    seat,
                    ..Way::primary(gate, epoch)
                });
            }
            Ok((gate, None)) => {
                let Some(terms) = terms else {
                    return Some(Way::replica(gate, node, Some(seat)));
                };
                match terms.are_met_by(node).await {
                    Ok(()) => return Some(Way::replica(terms.guard(node, gate), node, Some(seat))),
                    Err(why) => tracing::debug!(%node, reason = %why, "skipping replica that does not meet the session's read freshness"),
                }
            }
            Err(error) => tracing::debug!(%error, "failed to connect to a gate for reads"),
        }
    }
    None
}
