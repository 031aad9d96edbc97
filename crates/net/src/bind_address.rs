//! Outgoing TCP connections from a chosen source address.

use std::io::{Error, ErrorKind, Result};
use std::net::{IpAddr, SocketAddr};

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::TcpSocket;

/// The source address of an outgoing connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BindAddress {
    /// An address of this machine. All of 127.0.0.0/8 qualifies.
    Local(IpAddr),
    /// Any address, bound with `IP_TRANSPARENT`. This needs `CAP_NET_RAW`, and a routing rule that
    /// delivers the replies locally. Without the rule, the connection attempt never completes.
    Transparent(IpAddr),
}

impl BindAddress {
    #[must_use]
    pub fn ip(self) -> IpAddr {
        match self {
            Self::Local(ip) | Self::Transparent(ip) => ip,
        }
    }

    /// Creates a socket that is bound to this address.
    pub(crate) fn bind(self) -> Result<TcpSocket> {
        let socket = match self.ip() {
            IpAddr::V4(_) => TcpSocket::new_v4()?,
            IpAddr::V6(_) => TcpSocket::new_v6()?,
        };
        // Linux applies both options to IPv6 sockets too. The first leaves the choice of the port
        // to `connect`. A port that `bind` chooses stays reserved during TIME_WAIT, so a few hundred
        // connections per second would use up the machine's ephemeral ports.
        setsockopt(&socket, sockopt::IpBindAddressNoPort, &true)?;
        if matches!(self, Self::Transparent(_)) {
            setsockopt(&socket, sockopt::IpTransparent, &true)?;
        }
        socket.bind(SocketAddr::new(self.ip(), 0))?;
        Ok(socket)
    }

    /// Checks that a connected socket really has this address. Linux binds to a wildcard, broadcast
    /// or multicast address without an error, and then connects from an address of its own choice.
    pub(crate) fn verify(self, actual: SocketAddr) -> Result<()> {
        match actual.ip() == self.ip() {
            true => Ok(()),
            false => Err(Error::from(ErrorKind::AddrNotAvailable)),
        }
    }
}

/// Returns the addresses of this machine's network interfaces, or none if they cannot be listed.
pub(crate) fn interface_addresses() -> Vec<IpAddr> {
    let interfaces = getifaddrs().into_iter().flatten();
    let addresses = interfaces.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        v4.or(address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
    });
    addresses.collect()
}
