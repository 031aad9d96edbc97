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

/// A replica is fit now or it is not: its gate does not wait, we look at the next one.
const GATE_WAIT: Duration = Duration::ZERO;
/// How long a session that has a server may wait for another one.
const RETURN_MAX: Duration = Duration::from_millis(100);
/// When no node serves reads, until they are all asked again.
const RETRY: Duration = Duration::from_millis(50);

/// How a server for reads is looked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Search {
    /// As long as a connection may wait, among the replicas first.
    Patient,
    /// A replica was not new enough, so the primary comes first.
    ForNewData,
    /// For a session that the primary serves, and can go on serving.
    AmongReplicas,
    /// The same, for its reads alone. All replicas are equally near.
    ForReads,
}

/// A server for reads of a client that is at `peer`, or why there is none.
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
            true => ", and no primary either",
            false => " (the setting does not allow the primary)",
        };
        let seconds = longest.as_secs_f32();
        format!("no healthy replica within the lag bound in {seconds} s{primary}")
    })
}

/// Tries all that may serve now and were not tried, the best first.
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
            // A primary with a lease shows all that was acknowledged.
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
                    Err(why) => tracing::debug!(%node, why, "a replica is not new enough"),
                }
            }
            Err(error) => tracing::debug!(%error, "a gate did not open for reads"),
        }
    }
    None
}
