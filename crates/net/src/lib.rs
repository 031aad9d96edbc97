//! Networking, TLS and the boot clock for all other Quorate crates.
//!
//! Code opens sockets and reads the lease clock only through the [`Net`] trait. Production uses
//! [`TokioNet`], and the simulation supplies its own implementation. The crate also provides mutual
//! TLS between nodes ([`ClusterTls`]), TLS for the application ports ([`ApplicationPortTls`]) and
//! TLS for connections to an external MySQL source.
//!
//! # Invariants
//! - Code that the simulation runs opens sockets and reads clocks only through this crate.
//! - With [`ClusterTls`], both peers prove that they hold a certificate signed by the cluster CA before
//!   any application data is read.
//! - Every TCP connection of [`TokioNet`] has `TCP_NODELAY` set, so a semi-sync ACK is sent
//!   immediately, in one write.

mod any_certificate;
mod bind_address;
mod caller;
mod certificate;
mod endpoint;
mod io;
mod ip_network;
mod local_user;
mod own_name;
mod peer_addresses;
mod pending;
mod pending_slot;
mod port_tls;
mod relay;
mod source_tls;
mod tcp_io;
mod tls;
mod tls_interceptor;
mod tokio_net;
mod unix_io;

pub use bind_address::BindAddress;
pub use caller::CallerIdentity;
pub use certificate::{PeerCertificate, node_server_name};
pub use endpoint::{Endpoint, ParseEndpointError};
pub use io::{AsyncStream, BoxIo};
pub use ip_network::{IpNetwork, ParseIpNetworkError};
pub use local_user::identify_local_user;
pub use pending::limit_pending;
pub use pending_slot::PendingSlot;
pub use port_tls::ApplicationPortTls;
pub use relay::{TcpRelay, TrafficMode};
pub use source_tls::{SourceTlsError, source_tls_config};
pub use tls::{
    ClusterTls, InsecureListenerError, TlsError, certificate_expiry, certificate_has_key,
    certificate_problems, port_certificate_problems, require_tls_or_loopback,
};
pub use tls_interceptor::TlsInterceptor;
pub use tokio_net::TokioNet;

use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::time::Duration;

use futures_util::Stream;

/// A stream of accepted connections. An error either concerns a single connection or is returned
/// after a delay, so the caller may poll again immediately without spinning.
pub type IncomingConnections = Pin<Box<dyn Stream<Item = std::io::Result<BoxIo>> + Send>>;

/// A bound listening socket. Dropping `incoming` releases the port.
pub struct Listener {
    /// The bound address. If port 0 was requested, this contains the port that the system chose.
    pub local: Endpoint,
    pub incoming: IncomingConnections,
}

/// Access to a machine's network and boot clock, either real or simulated.
pub trait Net: Clone + Send + Sync + 'static {
    /// Opens a connection to an endpoint. There is no timeout, so the caller must apply one.
    fn connect(&self, to: &Endpoint) -> impl Future<Output = std::io::Result<BoxIo>> + Send;

    /// Like [`Self::connect`], but uses the last known address of a host name instead of waiting
    /// for a name server. That address may be outdated, so the caller must verify the peer's
    /// identity, and try again after a failure.
    fn connect_to_peer(
        &self,
        to: &Endpoint,
    ) -> impl Future<Output = std::io::Result<BoxIo>> + Send {
        self.connect(to)
    }

    /// Like [`Self::connect_to_peer`], for one of very many short connections. Closing it frees its source port at once.
    ///
    /// A shutdown may not reach the peer, so the protocol must mark the end of its data, as TLS does. Dropping the
    /// connection may discard what the peer has not received yet.
    fn connect_without_time_wait(
        &self,
        to: &Endpoint,
    ) -> impl Future<Output = std::io::Result<BoxIo>> + Send {
        self.connect_to_peer(to)
    }

    /// Like [`Self::connect`], but from the given source address. Fails unless the server sees
    /// exactly that address. The host of `to` must be an IP address of the same family.
    fn connect_from(
        &self,
        _source: BindAddress,
        _to: &Endpoint,
    ) -> impl Future<Output = std::io::Result<BoxIo>> + Send {
        std::future::ready(Err(std::io::ErrorKind::Unsupported.into()))
    }

    /// If the host name of `to` resolves to loopback, returns its port at the address from which this machine reaches one of
    /// `others`. The caller must apply a timeout.
    fn as_seen_by(
        &self,
        _to: &Endpoint,
        _others: &[Endpoint],
    ) -> impl Future<Output = Option<Endpoint>> + Send {
        std::future::ready(None)
    }

    /// Returns the address from which this machine reaches one of `others`, unless they are all on loopback. The caller must
    /// apply a timeout.
    fn source_towards(&self, _others: &[Endpoint]) -> impl Future<Output = Option<IpAddr>> + Send {
        std::future::ready(None)
    }

    /// Returns the addresses of the machine's network interfaces, primary addresses first.
    fn interface_addresses(&self) -> Vec<IpAddr> {
        Vec::new()
    }

    /// Binds a listening socket immediately, so that a port conflict is reported by this call and
    /// not later.
    fn listen(&self, at: &Endpoint) -> impl Future<Output = std::io::Result<Listener>> + Send;

    /// Returns the time since the machine booted, including time spent suspended
    /// (`CLOCK_BOOTTIME`).
    ///
    /// Leases are measured with this clock. The monotonic clock stops while a machine is suspended,
    /// so a resumed leader would otherwise rely on an expired lease (protocol 4.3, A16).
    fn boot_time(&self) -> Duration;
}
