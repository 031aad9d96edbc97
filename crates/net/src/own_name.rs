//! Finds this machine's network address where its own host name resolves to loopback, as it does on Debian.

use std::future::ready;
use std::io::Result;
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
) -> Result<Endpoint> {
    let Some(port) = to.port().filter(|_| !to.is_local()) else {
        return Ok(to.clone());
    };
    if !resolve(cache, to)
        .await?
        .iter()
        .all(|it| it.ip().is_loopback())
    {
        return Ok(to.clone());
    }
    let routes = others.iter().map(|other| source_for(cache, other));
    let (mut routes, mut result) = (FuturesUnordered::from_iter(routes), Ok(to.clone()));
    while let Some(source) = routes.next().await {
        match source {
            Ok(Some(own)) => return Ok(Endpoint::Tcp(SocketAddr::new(own, port).to_string())),
            Ok(None) => {}
            // The network may not be up yet.
            Err(error) => result = Err(error),
        }
    }
    result
}

async fn resolve(cache: &PeerAddressCache, to: &Endpoint) -> Result<Vec<SocketAddr>> {
    let Some((host, port)) = to.host().zip(to.port()) else {
        return Ok(Vec::new());
    };
    match host.parse() {
        Ok(address) => Ok(vec![SocketAddr::new(address, port)]),
        Err(_) => cache.connect(host, port, |found| ready(Ok(found))).await,
    }
}

/// Returns the address from which this machine reaches `other`, unless that is on loopback.
async fn source_for(cache: &PeerAddressCache, other: &Endpoint) -> Result<Option<IpAddr>> {
    let remote = resolve(cache, other)
        .await?
        .into_iter()
        .filter(|it| !it.ip().is_loopback());
    // A node whose name has addresses of both families may listen only on IPv4.
    let Some(remote) = remote.min_by_key(SocketAddr::is_ipv6) else {
        return Ok(None);
    };
    let any = match remote {
        SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };
    // This only looks up the route, and sends nothing.
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(remote)?;
    Ok(Some(socket.local_addr()?.ip()))
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::sync::Arc;

    use super::*;

    #[tokio::test]
    async fn keeps_other_addresses_and_waits_for_the_network() {
        let cache = PeerAddressCache::new(Arc::new(|host| match host {
            "own" | "alias" => Ok(vec![SocketAddr::from(([127, 0, 1, 1], 0))]),
            "remote" => Ok(vec![SocketAddr::from(([192, 0, 2, 1], 0))]),
            _ => Err(ErrorKind::NotFound.into()),
        }));
        for (to, other, is_kept) in [
            ("own:1", "alias:2", true),
            ("own:1", "127.0.0.1:2", true),
            ("remote:1", "unknown:2", true),
            ("127.0.0.1:1", "unknown:2", true),
            ("own:1", "unknown:2", false),
        ] {
            let to: Endpoint = to.parse().unwrap();
            let result = as_seen_by(&cache, &to, &[other.parse().unwrap()]).await;
            assert_eq!(result.ok(), is_kept.then_some(to), "{other}");
        }
    }
}
