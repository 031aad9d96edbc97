//! The production implementation of [`Net`], based on tokio's sockets and the kernel's boot clock.

#![expect(
    clippy::disallowed_types,
    reason = "only this module, `tcp_io` and `unix_io` may use tokio's sockets"
)]

use std::io::{Error, ErrorKind, Result};
use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::stream;
use tokio::net::{TcpListener, TcpStream, UnixListener};

use crate::bind_address::{BindAddress, interface_addresses};
use crate::local_user::is_other_user;
use crate::peer_addresses::PeerAddressCache;
use crate::tcp_io::TcpIo;
use crate::unix_io::UnixSocketIo;
use crate::{BoxIo, Endpoint, Listener, Net};

/// Length of the queue of connections that wait to be accepted. Connection pools can open a
/// thousand at once, and the library default is only 128.
const LISTEN_BACKLOG: i32 = 4096;
/// Delay after a failed `accept`. If the process is out of file descriptors, an immediate retry
/// would fail too.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

static PEER_ADDRESSES: LazyLock<PeerAddressCache> = LazyLock::new(PeerAddressCache::system);

/// The [`Net`] implementation that uses the operating system's sockets and boot clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct TokioNet;

impl Net for TokioNet {
    async fn connect(&self, endpoint: &Endpoint) -> Result<BoxIo> {
        match endpoint {
            Endpoint::Tcp(address) => {
                let stream = TcpStream::connect(address.as_str()).await?;
                Ok(BoxIo::new(TcpIo::new(stream)?))
            }
            Endpoint::Unix(path) => Ok(BoxIo::new(UnixSocketIo::connect(path).await?)),
        }
    }

    async fn connect_to_peer(&self, endpoint: &Endpoint) -> Result<BoxIo> {
        match endpoint {
            Endpoint::Tcp(_) => Ok(BoxIo::new(dial_peer(endpoint).await?)),
            Endpoint::Unix(_) => self.connect(endpoint).await,
        }
    }

    async fn connect_without_time_wait(&self, endpoint: &Endpoint) -> Result<BoxIo> {
        match endpoint {
            Endpoint::Tcp(_) => Ok(BoxIo::new(dial_peer(endpoint).await?.without_time_wait()?)),
            Endpoint::Unix(_) => self.connect(endpoint).await,
        }
    }

    async fn connect_from(&self, source: BindAddress, to: &Endpoint) -> Result<BoxIo> {
        let to = to.to_string().parse::<SocketAddr>();
        let to = to.map_err(|error| Error::new(ErrorKind::InvalidInput, error))?;
        let socket = source.bind()?;
        let stream = socket.connect(to).await?;
        source.verify(stream.local_addr()?)?;
        Ok(BoxIo::new(TcpIo::new(stream)?))
    }

    async fn as_seen_by(&self, to: &Endpoint, others: &[Endpoint]) -> Option<Endpoint> {
        crate::own_name::as_seen_by(&PEER_ADDRESSES, to, others).await
    }

    async fn source_towards(&self, others: &[Endpoint]) -> Option<IpAddr> {
        crate::own_name::source_towards(&PEER_ADDRESSES, others).await
    }

    fn interface_addresses(&self) -> Vec<IpAddr> {
        interface_addresses()
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Listener> {
        let bind_error = |error: Error| match error.kind() {
            ErrorKind::AddrInUse => Error::new(
                ErrorKind::AddrInUse,
                format!("failed to listen on {endpoint}: the address is in use by another process"),
            ),
            kind => Error::new(kind, format!("failed to listen on {endpoint}: {error}")),
        };
        match endpoint {
            Endpoint::Tcp(address) => {
                let listener = TcpListener::bind(address.as_str())
                    .await
                    .map_err(bind_error)?;
                rustix::net::listen(&listener, LISTEN_BACKLOG)?;
                let local = Endpoint::Tcp(listener.local_addr()?.to_string());
                let incoming = stream::unfold(listener, |listener| async move {
                    let accepted = accept_with_backoff(listener.accept()).await;
                    let next = accepted.and_then(|(stream, peer)| {
                        let mut io =
                            BoxIo::from_peer(TcpIo::new(stream)?, peer.ip().to_canonical());
                        io.caller.port = peer.port();
                        Ok(io)
                    });
                    Some((next, listener))
                });
                Ok(Listener {
                    local,
                    incoming: Box::pin(incoming),
                })
            }
            Endpoint::Unix(path) => {
                let listener = UnixListener::bind(path).map_err(bind_error)?;
                let incoming = stream::unfold(listener, |listener| async move {
                    let accepted = accept_with_backoff(listener.accept()).await;
                    let next = accepted.map(|(stream, _)| {
                        let user = stream.peer_cred().ok().map(|peer| peer.uid());
                        let mut io = BoxIo::new(stream);
                        io.caller.is_other_user = is_other_user(user);
                        io
                    });
                    Some((next, listener))
                });
                Ok(Listener {
                    local: endpoint.clone(),
                    incoming: Box::pin(incoming),
                })
            }
        }
    }

    fn boot_time(&self) -> Duration {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        Duration::new(now.tv_sec.cast_unsigned(), now.tv_nsec as u32)
    }
}

async fn dial_peer(endpoint: &Endpoint) -> Result<TcpIo> {
    let name = endpoint
        .host()
        .filter(|host| host.parse::<IpAddr>().is_err());
    let dial = |to: Vec<SocketAddr>| async move { TcpStream::connect(&to[..]).await };
    TcpIo::new(match name.zip(endpoint.port()) {
        Some((name, port)) => PEER_ADDRESSES.connect(name, port, dial).await?,
        None => TcpStream::connect(endpoint.to_string()).await?,
    })
}

/// Awaits `accept` and delays any error, so that an accept loop that retries immediately does not
/// spin.
async fn accept_with_backoff<T>(accept: impl Future<Output = Result<T>>) -> Result<T> {
    let accepted = accept.await;
    if accepted.is_err() {
        tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
    }
    accepted
}
