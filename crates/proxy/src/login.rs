//! The beginning of a session, for those who read it: who the client is, and TLS, which ends here.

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

/// What a port does with the beginning of a session. By default nothing: bytes pass as they come.
#[derive(Clone, Debug, Default)]
pub struct Reception {
    /// Ends the clients' TLS. None: mysqld does, each with a certificate of its own.
    pub tls: Option<PortTls>,
    /// Balancers, whose connections begin with a PROXY header.
    pub balancers: Vec<Network>,
    /// Sessions go on at another server when the primary changes. It takes [`Self::tls`].
    pub keeps_sessions: bool,
}

/// A client that answered the greeting. mysqld has not got the answer yet.
pub(crate) struct Greeted {
    /// mysqld's, before it was changed for the client.
    pub(crate) greeting: Vec<u8>,
    /// The client's answer, with the address of its machine.
    pub(crate) login: Vec<u8>,
    /// The client's TLS ended here.
    pub(crate) has_tls: bool,
    /// What the client asked for by itself, once more is asked for.
    pub(crate) asked: u32,
}

impl Greeted {
    /// Asks the server for more than the client did.
    pub(crate) fn ask_for(&mut self, more: u32) -> Result<()> {
        self.asked = capabilities(&self.login)?;
        let asked = (self.asked | more).to_le_bytes();
        self.login[HEADER_BYTES..][..4].copy_from_slice(&asked);
        Ok(())
    }

    /// The answer as it is for those who look into the session: nothing is hidden from here on.
    pub(crate) fn in_the_open(&self) -> Vec<u8> {
        let mut login = self.login.clone();
        if let (true, Ok(asked)) = (self.has_tls, capabilities(&login)) {
            login[HEADER_BYTES..][..4].copy_from_slice(&(asked & !CLIENT_SSL).to_le_bytes());
        }
        login
    }
}

impl Reception {
    /// Whether the session's beginning is looked into.
    fn concerns(&self, client: &BoxIo) -> bool {
        self.tls.is_some() || is_within(&self.balancers, client.peer())
    }

    /// Passes greeting and login on. Afterwards both streams are in plain text, unless mysqld ends the
    /// client's TLS. Gives an end if there is no session.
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

    /// The port's part in a login.
    pub(crate) fn between(&self) -> Between<'_> {
        Between {
            tls: self.tls.as_ref().map(Certificate::Port),
            balancers: Some(&self.balancers),
        }
    }
}

/// The certificate with which a client's TLS ends between it and mysqld.
#[derive(Clone, Copy)]
pub(crate) enum Certificate<'b> {
    Port(&'b PortTls),
    /// mysqld's own.
    Mysqld(&'b dyn ServerSessions),
}

impl Certificate<'_> {
    /// Ends the client's TLS, and begins another towards mysqld, which takes a password in plain text only so. Of a
    /// server that was lost meanwhile nothing more is heard.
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
                    tracing::warn!(%error, "clients cannot read from the primary with TLS");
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

/// Who stands between a client and mysqld, and reads their login.
pub(crate) struct Between<'b> {
    /// None: mysqld ends the client's TLS.
    pub(crate) tls: Option<Certificate<'b>>,
    /// None where a port has received the client already.
    pub(crate) balancers: Option<&'b [Network]>,
}

impl Between<'_> {
    /// Passes the server's greeting on, and takes the client's answer. Gives an end if there is none. A session that may go
    /// on at another server is shown the port's `own_id`, and asks for [`ASKED_BY_PORT`] too: the server gives that if the
    /// answer asks for it as well.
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
            // It asked for TLS only: its whole answer to the greeting follows in it. mysqld goes by what is asked here.
            let asked = capabilities(&login)? | own_id.map_or(0, |_| ASKED_BY_PORT);
            login[HEADER_BYTES..][..4].copy_from_slice(&asked.to_le_bytes());
            if !poll_fn(|cx| watch.poll_pass(cx)).await {
                return Ok(Err(End::Barred));
            }
            // If that fails, the server is lost, which the next step finds.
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

    /// The address of the client's machine, which a balancer tells in front of the client's first bytes.
    async fn address_of(&self, client: &mut BoxIo) -> Result<Option<IpAddr>> {
        let (peer, Some(balancers)) = (client.peer(), self.balancers) else {
            return Ok(None);
        };
        if !is_within(balancers, peer) {
            return Ok(peer);
        }
        let header = timeout(STEP_MAX, proxy_header::read(client)).await?;
        header.inspect_err(|error| {
            tracing::warn!(%error, balancer = ?peer, "a connection begins without a PROXY header");
        })
    }
}

/// The first packet of a server; none if it was lost before.
pub(crate) async fn greeting_of(server: &mut BoxIo) -> Option<Vec<u8>> {
    let greeting = timeout(STEP_MAX, read_frame(server)).await;
    greeting.ok()?.ok()?
}

fn is_within(networks: &[Network], peer: Option<IpAddr>) -> bool {
    peer.is_some_and(|peer| networks.iter().any(|network| network.contains(peer)))
}

/// A stream out of its place, where nothing can be said until it is back.
fn take(io: &mut BoxIo) -> BoxIo {
    std::mem::replace(io, BoxIo::new(empty()))
}

#[cfg(test)]
mod tests;
