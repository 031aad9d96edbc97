//! Relays the MySQL handshake between a client and mysqld.
//!
//! While relaying, the proxy can terminate the client's TLS, read a load balancer's PROXY header,
//! and pass the client's IP address to mysqld. The submodules relay the authentication exchange and
//! cache the password, so that a session can later log in to another server.

pub(crate) mod attributes;
pub(crate) mod authenticate;
pub(crate) mod key;
pub(crate) mod passwords;
pub(crate) mod proxy_header;

use std::future::poll_fn;
use std::io::Result;
use std::net::IpAddr;

use quorate_net::{BoxIo, PortTls};
use tokio::io::empty;
use tokio::time::timeout;

use crate::ServerSessions;
use crate::login::attributes::{CLIENT_IP, with_attribute};
use crate::login::proxy_header::Network;
use crate::packets::frames::{HEADER_BYTES, STEP_MAX, capabilities, read_frame, read_login, write};
use crate::packets::greeting::{offer_no_compression, set_session_id};
use crate::packets::protocol::{ASKED_BY_PORT, CLIENT_SSL};
use crate::pump::{End, Watch};

/// How the proxy handles new client connections. By default it forwards all bytes without
/// inspecting them.
#[derive(Clone, Debug, Default)]
pub struct Reception {
    /// The certificate with which the proxy terminates client TLS. If `None`, each mysqld
    /// terminates TLS with its own certificate.
    pub tls: Option<PortTls>,
    /// The networks of load balancers, whose connections start with a PROXY header.
    pub balancers: Vec<Network>,
    /// Whether sessions migrate to another server when the primary changes. Requires [`Self::tls`].
    pub keeps_sessions: bool,
}

/// A client's handshake response that has been read but not yet forwarded to mysqld.
pub(crate) struct Greeted {
    /// mysqld's original greeting packet, before it was modified for the client.
    pub(crate) greeting: Vec<u8>,
    /// The client's handshake response packet, with the client's IP address added as a connection
    /// attribute.
    pub(crate) login: Vec<u8>,
    /// Whether the client's TLS was terminated here.
    pub(crate) has_tls: bool,
    /// The capabilities that the client itself requested. Only set by [`Self::ask_for`].
    pub(crate) asked: u32,
}

impl Greeted {
    /// Adds capability flags to those that the client requested from the server.
    pub(crate) fn ask_for(&mut self, more: u32) -> Result<()> {
        self.asked = capabilities(&self.login)?;
        let asked = (self.asked | more).to_le_bytes();
        self.login[HEADER_BYTES..][..4].copy_from_slice(&asked);
        Ok(())
    }

    /// Returns the handshake response as protocol trackers must see it: without `CLIENT_SSL` if TLS
    /// was terminated here, because the packets that follow are then readable.
    pub(crate) fn in_the_open(&self) -> Vec<u8> {
        let mut login = self.login.clone();
        if let (true, Ok(asked)) = (self.has_tls, capabilities(&login)) {
            login[HEADER_BYTES..][..4].copy_from_slice(&(asked & !CLIENT_SSL).to_le_bytes());
        }
        login
    }
}

impl Reception {
    /// Returns whether this client's handshake has to be inspected.
    fn concerns(&self, client: &BoxIo) -> bool {
        self.tls.is_some() || is_within(&self.balancers, client.peer())
    }

    /// Relays the greeting and the handshake response. Afterwards both streams yield plaintext,
    /// unless mysqld terminates the client's TLS. Returns an exit reason if the session closed
    /// during the handshake.
    pub(crate) async fn log_in(
        &self,
        client: &mut BoxIo,
        server: &mut BoxIo,
        watch: &mut impl Watch,
    ) -> Result<Option<End>> {
        if !self.concerns(client) {
            return Ok(None);
        }
        let Some(greeting) = greeting_of(server).await else {
            return Ok(Some(End::ServerClosed));
        };
        let between = self.between();
        let greeted = between.greet(client, server, watch, greeting, None);
        let greeted = match greeted.await? {
            Ok(greeted) => greeted,
            Err(end) => return Ok(Some(end)),
        };
        write(server, &greeted.login).await?;
        watch.passed_to_server(&greeted.in_the_open());
        Ok(None)
    }

    /// Returns a login relay with the proxy's certificate and load balancer networks.
    pub(crate) fn between(&self) -> Between<'_> {
        Between {
            tls: self.tls.as_ref().map(Certificate::Port),
            balancers: Some(&self.balancers),
        }
    }
}

/// The certificate used to terminate a client's TLS before it reaches mysqld.
#[derive(Clone, Copy)]
pub(crate) enum Certificate<'b> {
    /// The certificate configured for the application ports.
    Port(&'b PortTls),
    /// mysqld's own certificate, which the gate uses for read-only sessions on the primary.
    Mysqld(&'b dyn ServerSessions),
}

impl Certificate<'_> {
    /// Terminates the client's TLS and opens a second TLS connection to mysqld, which accepts a
    /// cleartext password only over TLS.
    ///
    /// If the handshake with mysqld fails, `server` is left as an empty stream, so the next read
    /// reports the server as lost.
    async fn take_over(self, client: &mut BoxIo, server: &mut BoxIo) -> Result<()> {
        match self {
            Self::Port(tls) => {
                *client = timeout(STEP_MAX, tls.accept(take(client))).await??;
                if let Ok(Ok(io)) = timeout(STEP_MAX, tls.connect(take(server))).await {
                    *server = io;
                }
            }
            Self::Mysqld(sessions) => {
                let tls = sessions.stand_in().inspect_err(|error| {
                    tracing::warn!(%error, "failed to load mysqld's certificate; TLS clients \
                         cannot open read-only sessions on the primary");
                })?;
                *client = BoxIo::new(timeout(STEP_MAX, tls.accept(take(client))).await??);
                if let Ok(Ok(io)) = timeout(STEP_MAX, tls.connect(take(server))).await {
                    *server = BoxIo::new(io);
                }
            }
        }
        Ok(())
    }
}

/// Relays and inspects the handshake between a client and mysqld. Used by both the proxy and the
/// gate.
pub(crate) struct Between<'b> {
    /// The certificate for terminating the client's TLS. If `None`, mysqld terminates it.
    pub(crate) tls: Option<Certificate<'b>>,
    /// The networks of load balancers. `None` at the gate, where a proxy has already handled the
    /// client's address.
    pub(crate) balancers: Option<&'b [Network]>,
}

impl Between<'_> {
    /// Forwards the server's greeting and reads the client's handshake response. Returns an exit
    /// reason if the session closes first.
    ///
    /// `proxy_session_id` is set for sessions that can migrate. The client sees it instead of the
    /// server's connection ID, and [`ASKED_BY_PORT`] is added to its TLS request. The server only
    /// enables those capabilities if the handshake response requests them too.
    pub(crate) async fn greet(
        &self,
        client: &mut BoxIo,
        server: &mut BoxIo,
        watch: &mut impl Watch,
        greeting: Vec<u8>,
        own_id: Option<u32>,
    ) -> Result<std::result::Result<Greeted, End>> {
        let mut shown = greeting.clone();
        if self.tls.is_some() {
            offer_no_compression(&mut shown);
        }
        if let Some(id) = own_id {
            set_session_id(&mut shown, id);
        }
        write(client, &shown).await?;
        watch.passed_to_client(&shown);
        let address = self.address_of(client).await?;
        let Some(mut login) = timeout(STEP_MAX, read_login(client)).await?? else {
            return Ok(Err(End::ClientClosed));
        };
        let mut has_tls = false;
        if let Some(tls) = self.tls
            && capabilities(&login)? & CLIENT_SSL != 0
        {
            // This packet is only the TLS request. The full handshake response follows inside TLS,
            // but mysqld uses the capabilities given here.
            let asked = capabilities(&login)? | own_id.map_or(0, |_| ASKED_BY_PORT);
            login[HEADER_BYTES..][..4].copy_from_slice(&asked.to_le_bytes());
            if !poll_fn(|cx| watch.poll_pass(cx)).await {
                return Ok(Err(End::Barred));
            }
            // If the write fails, the server is lost, which the next step detects.
            let _ = write(server, &login).await;
            tls.take_over(client, server).await?;
            let Some(answer) = timeout(STEP_MAX, read_login(client)).await?? else {
                return Ok(Err(End::ClientClosed));
            };
            login = answer;
            has_tls = true;
        }
        watch.logs_in(&login);
        if let Some(address) = address {
            login = with_attribute(login, CLIENT_IP, &address.to_string());
        }
        Ok(Ok(Greeted {
            greeting,
            login,
            has_tls,
            asked: 0,
        }))
    }

    /// Returns the client's IP address. For a connection from a load balancer, reads it from the
    /// PROXY header.
    async fn address_of(&self, client: &mut BoxIo) -> Result<Option<IpAddr>> {
        let (peer, Some(balancers)) = (client.peer(), self.balancers) else {
            return Ok(None);
        };
        if !is_within(balancers, peer) {
            return Ok(peer);
        }
        let header = timeout(STEP_MAX, proxy_header::read(client)).await?;
        header.inspect_err(|error| {
            tracing::warn!(%error, balancer = ?peer, "failed to read PROXY header from load balancer");
        })
    }
}

/// Reads the server's greeting packet. Returns `None` if the connection fails or times out first.
pub(crate) async fn greeting_of(server: &mut BoxIo) -> Option<Vec<u8>> {
    let greeting = timeout(STEP_MAX, read_frame(server)).await;
    greeting.ok()?.ok()?
}

fn is_within(networks: &[Network], peer: Option<IpAddr>) -> bool {
    peer.is_some_and(|peer| networks.iter().any(|network| network.contains(peer)))
}

/// Moves a stream out of its place, leaving an empty stream behind.
fn take(io: &mut BoxIo) -> BoxIo {
    std::mem::replace(io, BoxIo::new(empty()))
}

#[cfg(test)]
mod tests;
