//! Finds this machine's network address where its own host name resolves to loopback, as it does on Debian.

use std::future::ready;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::Endpoint;
use crate::peer_addresses::PeerAddressCache;

/// Implements [`crate::Net::as_seen_by`].
pub(crate) async fn as_seen_by(
    cache: &PeerAddressCache,
    to: &Endpoint,
    others: &[Endpoint],
) -> Option<Endpoint> {
    if to.is_local()
        || !resolve(cache, to)
            .await?
            .iter()
            .all(|it| it.ip().is_loopback())
    {
        return None;
    }
    let own = source_towards(cache, others).await?;
    Some(Endpoint::Tcp(SocketAddr::new(own, to.port()?).to_string()))
}

/// See [`crate::Net::source_towards`].
pub(crate) async fn source_towards(
    cache: &PeerAddressCache,
    others: &[Endpoint],
) -> Option<IpAddr> {
    let routes = others.iter().map(|other| source_for(cache, other));
    FuturesUnordered::from_iter(routes)
        .filter_map(ready)
        .next()
        .await
}

async fn resolve(cache: &PeerAddressCache, to: &Endpoint) -> Option<Vec<SocketAddr>> {
    let (host, port) = to.host().zip(to.port())?;
    match host.parse() {
        Ok(address) => Some(vec![SocketAddr::new(address, port)]),
        Err(_) => cache
            .connect(host, port, |found| ready(Ok(found)))
            .await
            .ok(),
    }
}

/// Returns the address from which this machine reaches `other`, unless that is on loopback.
async fn source_for(cache: &PeerAddressCache, other: &Endpoint) -> Option<IpAddr> {
    let remote = resolve(cache, other)
        .await?
        .into_iter()
        .filter(|it| !it.ip().is_loopback());
    // A node whose name has addresses of both families may listen only on IPv4.
    let remote = remote.min_by_key(SocketAddr::is_ipv6)?;
    let any = match remote {
        SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };
    // This only looks up the route, and sends nothing.
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(remote).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
