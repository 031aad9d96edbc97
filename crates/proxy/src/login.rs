//! Relays the MySQL handshake between a client and mysqld.
//!
//! While relaying, the proxy can terminate the client's TLS, read a load balancer's PROXY header,
//! and pass the client's IP address to mysqld. The submodules relay the authentication exchange and
//! cache the password, so that a session can later log in to another server.

mod administrator;
pub(crate) mod attributes;
pub(crate) mod authenticate;
mod password_key;
pub(crate) mod password_refusals;
pub(crate) mod passwords;
pub(crate) mod proxy_header;
pub(crate) mod rsa_key;
pub(crate) mod socket_tls;

use std::future::poll_fn;
use std::io::Result;
use std::net::IpAddr;

use quorate_mysql_wire::ClientTls;
use quorate_net::{ApplicationPortTls, BoxIo, IpNetwork};
use tokio::io::empty;
use tokio::time::timeout;

use crate::MysqldSessionControl;
use crate::login::attributes::{CLIENT_IP, with_attribute};
use crate::login::proxy_header::is_within;
use crate::packets::error_packet;
use crate::packets::frames::{
    HEADER_BYTES, LOGIN_STEP_TIMEOUT, capabilities, packet, read_frame, read_login_frame,
    take_compression_flags, write,
};
use crate::packets::greeting::{clear_compression_flags, set_session_id};
use crate::packets::protocol::{CLIENT_SSL, MIGRATION_CAPABILITIES};
use crate::packets::protocol_tracker::OPAQUE_CAPABILITIES;
use crate::pump::{ForwardingStopReason, PumpHooks};

/// How the proxy handles new client connections.
#[derive(Clone, Debug, Default)]
pub struct FrontendConfig {
    /// The certificate with which the proxy terminates client TLS. If `None`, each mysqld
    /// terminates TLS with its own certificate.
    pub tls: Option<ApplicationPortTls>,
    /// The networks of load balancers, whose connections start with a PROXY header.
    pub balancers: Vec<IpNetwork>,
    /// Whether sessions migrate to another server when the primary changes. Requires [`Self::tls`].
    pub keeps_sessions: bool,
    /// Whether every gate must apply the host part of accounts to the client's address. A PROXY
    /// header is then read before the proxy connects to a gate, and otherwise after the greeting.
    pub enforces_hosts: bool,
    /// Whether a standalone proxy does not ask for the password of a client that would refuse to send it.
    pub admits_without_migration: bool,
}

/// A client's handshake response that has been read but not yet forwarded to mysqld.
pub(crate) struct ClientHandshake {
    /// mysqld's original greeting packet, before it was modified for the client.
    pub(crate) greeting: Vec<u8>,
    /// The capabilities in the client's first packet, if they are valid. With TLS, mysqld ignores
    /// those in the handshake response.
    pub(crate) first_capabilities: Option<u32>,
    /// The client's handshake response packet, with the client's IP address added as a connection
    /// attribute.
    pub(crate) login: Vec<u8>,
    /// Whether the client's TLS was terminated here.
    pub(crate) has_tls: bool,
    /// Whether only the connection to mysqld has TLS. See [`socket_tls`].
    pub(crate) has_socket_tls: bool,
    /// The capabilities that the client itself requested. Only set by [`Self::add_capabilities`].
    pub(crate) client_capabilities: u32,
    /// The address from which the client connected.
    pub(crate) peer: Option<IpAddr>,
    /// The client's own address, unless it is on this machine. It differs from `peer` behind a load balancer.
    pub(crate) remote_address: Option<IpAddr>,
}

impl ClientHandshake {
    /// Returns whether TLS or compression hides the packets that follow.
    pub(crate) fn is_opaque(&self) -> bool {
        let flags = self.login[HEADER_BYTES..].first_chunk().copied();
        !self.has_tls && flags.map_or(0, u32::from_le_bytes) & OPAQUE_CAPABILITIES != 0
    }

    /// Adds capability flags to those that the client requested from the server.
    pub(crate) fn add_capabilities(&mut self, extra: u32) -> Result<()> {
        self.client_capabilities = capabilities(&self.login)?;
        let requested = (self.client_capabilities | extra).to_le_bytes();
        self.login[HEADER_BYTES..][..4].copy_from_slice(&requested);
        Ok(())
    }

    /// Switches only the connection to mysqld to TLS. If that fails, the next read reports the server as lost.
    pub(crate) async fn start_socket_tls(&mut self, tls: &ApplicationPortTls, server: &mut BoxIo) {
        const TLS_REQUEST_BYTES: usize = 32;
        self.has_socket_tls = true;
        let mut request = self.login_for_server().split_off(HEADER_BYTES);
        request.truncate(TLS_REQUEST_BYTES);
        let _ = write(server, &packet(1, &request)).await;
        if let Ok(Ok(io)) = timeout(LOGIN_STEP_TIMEOUT, tls.connect(take_stream(server))).await {
            *server = io;
        }
    }

    pub(crate) fn login_for_server(&self) -> Vec<u8> {
        let mut login = self.login.clone();
        if let (true, Ok(requested)) = (self.has_socket_tls, capabilities(&login)) {
            login[HEADER_BYTES..][..4].copy_from_slice(&(requested | CLIENT_SSL).to_le_bytes());
            // The packet follows the TLS request.
            login[HEADER_BYTES - 1] = 2;
        }
        login
    }

    /// Returns the handshake response as protocol trackers must see it: without `CLIENT_SSL` if TLS
    /// was terminated here, because the packets that follow are then readable.
    pub(crate) fn plaintext_login(&self) -> Vec<u8> {
        let mut login = self.login.clone();
        if let (true, Ok(requested)) = (self.has_tls, capabilities(&login)) {
            login[HEADER_BYTES..][..4].copy_from_slice(&(requested & !CLIENT_SSL).to_le_bytes());
        }
        login
    }
}

impl FrontendConfig {
    /// If host restrictions are enforced, replaces the peer of a load balancer's connection with the
    /// client in its PROXY header. A header without a client leaves the load balancer's address.
    pub(crate) async fn identify_client(&self, client: &mut BoxIo) -> Result<()> {
        if self.enforces_hosts
            && is_within(&self.balancers, client.peer())
            && let Some(address) = read_proxy_header(client).await?
        {
            client.set_peer(Some(address));
        }
        Ok(())
    }

    /// Returns the networks whose connections still have an unread PROXY header after
    /// [`Self::identify_client`].
    fn unread_balancers(&self) -> &[IpNetwork] {
        match self.enforces_hosts {
            true => &[],
            false => &self.balancers,
        }
    }

    /// Returns `peer` if it is the client's own address, and not that of a load balancer.
    pub(crate) fn known_client_address(&self, peer: Option<IpAddr>) -> Option<IpAddr> {
        peer.filter(|_| !is_within(self.unread_balancers(), peer))
    }

    /// Returns the TLS configuration for connecting to a mysqld through its gate.
    pub(crate) fn backend_tls(&self) -> Option<ClientTls> {
        let (config, server_name) = self.tls.as_ref()?.backend_client_config();
        Some(ClientTls {
            config,
            server_name,
        })
    }

    /// Returns a login relay with the proxy's certificate and load balancer networks.
    pub(crate) fn login_relay(&self, session_id: u32, machine: Option<IpAddr>) -> LoginRelay<'_> {
        LoginRelay {
            tls: self.tls.as_ref().map(TlsCertificateSource::Proxy),
            balancers: Some(self.unread_balancers()),
            session_id: self.keeps_sessions.then_some(session_id),
            machine,
        }
    }
}

/// The certificate used to terminate a client's TLS before it reaches mysqld.
#[derive(Clone, Copy)]
pub(crate) enum TlsCertificateSource<'b> {
    /// The certificate configured for the application ports.
    Proxy(&'b ApplicationPortTls),
    /// mysqld's own certificate, which the gate uses for read-only sessions on the primary.
    Mysqld(&'b dyn MysqldSessionControl),
}

impl TlsCertificateSource<'_> {
    /// Terminates the client's TLS and opens a second TLS connection to mysqld, which accepts a
    /// cleartext password only over TLS.
    ///
    /// If the handshake with mysqld fails, `server` is left as an empty stream, so the next read
    /// reports the server as lost.
    pub(crate) async fn terminate_tls(self, client: &mut BoxIo, server: &mut BoxIo) -> Result<()> {
        match self {
            Self::Proxy(tls) => {
                *client = timeout(LOGIN_STEP_TIMEOUT, tls.accept(take_stream(client))).await??;
                if let Ok(Ok(io)) =
                    timeout(LOGIN_STEP_TIMEOUT, tls.connect(take_stream(server))).await
                {
                    *server = io;
                }
            }
            Self::Mysqld(sessions) => {
                let tls = sessions.load_server_tls().await.inspect_err(|error| {
                    tracing::warn!(%error, "failed to load mysqld's certificate; TLS clients \
                         cannot open read-only sessions on the primary");
                })?;
                *client = BoxIo::new(
                    timeout(LOGIN_STEP_TIMEOUT, tls.accept(take_stream(client))).await??,
                );
                if let Ok(Ok(io)) =
                    timeout(LOGIN_STEP_TIMEOUT, tls.connect(take_stream(server))).await
                {
                    *server = BoxIo::new(io);
                }
            }
        }
        Ok(())
    }
}

/// Relays and inspects the handshake between a client and mysqld. Used by both the proxy and the
/// gate.
pub(crate) struct LoginRelay<'b> {
    /// The certificate for terminating the client's TLS. If `None`, mysqld terminates it.
    pub(crate) tls: Option<TlsCertificateSource<'b>>,
    /// The networks of load balancers. `None` at the gate, where a proxy has already handled the
    /// client's address.
    pub(crate) balancers: Option<&'b [IpNetwork]>,
    /// The ID that a session that can migrate gets instead of the server's connection ID.
    pub(crate) session_id: Option<u32>,
    /// The address that stands for a client on this machine, because loopback would tell an operator nothing.
    pub(crate) machine: Option<IpAddr>,
}

impl LoginRelay<'_> {
    /// Forwards the server's greeting and reads the client's handshake response. Returns an exit
    /// reason if the session closes first.
    pub(crate) async fn exchange_greeting(
        &self,
        client: &mut BoxIo,
        server: &mut BoxIo,
        hooks: &mut impl PumpHooks,
        greeting: Vec<u8>,
    ) -> Result<std::result::Result<ClientHandshake, ForwardingStopReason>> {
        let mut client_greeting = greeting.clone();
        if self.tls.is_some() {
            clear_compression_flags(&mut client_greeting);
        }
        if let Some(id) = self.session_id {
            set_session_id(&mut client_greeting, id);
        }
        write(client, &client_greeting).await?;
        hooks.on_sent_to_client(&client_greeting);
        let address = self.client_address(client).await?;
        let Some(mut login) = timeout(LOGIN_STEP_TIMEOUT, read_login_frame(client)).await?? else {
            return Ok(Err(ForwardingStopReason::ClientClosed));
        };
        // The error is sent after the TLS handshake, where the client expects it.
        let demands_compression = self.tls.is_some() && take_compression_flags(&mut login);
        let first_capabilities = capabilities(&login).ok();
        let mut has_tls = false;
        if let Some(tls) = self.tls
            && capabilities(&login)? & CLIENT_SSL != 0
        {
            // This packet is only the TLS request. The full handshake response follows inside TLS,
            // but mysqld uses the capabilities given here.
            let added = match tls {
                TlsCertificateSource::Proxy(_) => MIGRATION_CAPABILITIES,
                TlsCertificateSource::Mysqld(_) => 0,
            };
            let requested = capabilities(&login)? | added;
            login[HEADER_BYTES..][..4].copy_from_slice(&requested.to_le_bytes());
            if !poll_fn(|cx| hooks.poll_may_forward(cx)).await {
                return Ok(Err(ForwardingStopReason::Denied));
            }
            // If the write fails, the server is lost, which the next step detects.
            let _ = write(server, &login).await;
            tls.terminate_tls(client, server).await?;
            let Some(response) = timeout(LOGIN_STEP_TIMEOUT, read_login_frame(client)).await??
            else {
                return Ok(Err(ForwardingStopReason::ClientClosed));
            };
            login = response;
            has_tls = true;
        }
        if demands_compression {
            let sequence = login[HEADER_BYTES - 1].wrapping_add(1);
            write(client, &error_packet::compression_unsupported(sequence)).await?;
            return Ok(Err(ForwardingStopReason::ClientClosed));
        }
        hooks.on_client_login(&login);
        let remote_address = address.filter(|address| !address.is_loopback());
        if let Some(address) = remote_address.or(self.machine).or(address) {
            login = with_attribute(login, CLIENT_IP, &address.to_string());
        }
        Ok(Ok(ClientHandshake {
            greeting,
            first_capabilities,
            login,
            has_tls,
            has_socket_tls: false,
            client_capabilities: 0,
            peer: client.peer(),
            remote_address,
        }))
    }

    /// Returns the client's IP address. For a connection from a load balancer, reads it from the
    /// PROXY header.
    async fn client_address(&self, client: &mut BoxIo) -> Result<Option<IpAddr>> {
        let (peer, Some(balancers)) = (client.peer(), self.balancers) else {
            return Ok(None);
        };
        if !is_within(balancers, peer) {
            return Ok(peer);
        }
        Ok(read_proxy_header(client).await?.or(peer))
    }
}

/// Reads the PROXY header of a load balancer's connection, and logs a failure.
async fn read_proxy_header(client: &mut BoxIo) -> Result<Option<IpAddr>> {
    let balancer = client.peer();
    let header = timeout(LOGIN_STEP_TIMEOUT, proxy_header::read(client)).await;
    let header = header.unwrap_or_else(|elapsed| Err(elapsed.into()));
    header.inspect_err(|error| {
        tracing::warn!(%error, ?balancer, "failed to read PROXY header from load balancer");
    })
}

/// Reads the server's greeting packet. Returns `None` if the connection fails or times out first.
pub(crate) async fn read_greeting(server: &mut BoxIo) -> Option<Vec<u8>> {
    let greeting = timeout(LOGIN_STEP_TIMEOUT, read_frame(server)).await;
    greeting.ok()?.ok()?
}

/// Moves a stream out of its place, leaving an empty stream behind.
fn take_stream(io: &mut BoxIo) -> BoxIo {
    std::mem::replace(io, BoxIo::new(empty()))
}

#[cfg(test)]
mod tests;
