//! The same session at another server.

use std::io::{self, ErrorKind};
use std::net::IpAddr;

use quorate_mysql_wire::{ClientTls, ConnectError, log_in_again};
use quorate_net::BoxIo;
use quorate_types::{Secret, chain};
use tokio::time::{Instant, sleep, timeout};

use super::{Carried, Server};
use crate::NoLogin;
use crate::login::authenticate::Account;
use crate::packets::frames::{HEADER_BYTES, STEP_MAX, packet, read_frame, write};
use crate::packets::protocol::HEADER_ERR;
use crate::session::state::SessionState;
use crate::way::carrier::FirstLogin;
use crate::way::port::{Port, RETRY};
use crate::way::proxy::Proxy;
use crate::way::{ServedBy, Way};

/// Why a session did not begin.
#[derive(Debug)]
pub(super) enum Failure {
    /// Another password may be right.
    Denied(String),
    /// Another attempt may succeed.
    Lost(String),
    Refused(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Lost(error.to_string())
    }
}

/// A session at the next server, with everything that the lost one had said.
pub(super) async fn next_session(
    proxy: &Proxy,
    account: &Account,
    (port, peer): (&Port, Option<IpAddr>),
    lost: ServedBy,
    state: &SessionState,
) -> Result<Server, String> {
    let user = &account.login.user;
    let known = &proxy.carrier.passwords;
    let mut passwords = known.candidates(user, &account.proof).into_iter();
    let mut password = passwords.next().ok_or("its password is not known here")?;
    let deadline = Instant::now() + proxy.parts.settings.wait_max;
    loop {
        let way = port.next(proxy, peer, lost).await?;
        match begin(proxy, account, &password, way, state).await {
            Ok(server) => return Ok(server),
            Err(Failure::Denied(why)) => password = passwords.next().ok_or(why)?,
            Err(Failure::Lost(why)) if Instant::now() < deadline => {
                tracing::debug!(why, "a session did not begin at the new server");
                sleep(RETRY).await;
            }
            Err(Failure::Lost(why) | Failure::Refused(why)) => return Err(why),
        }
    }
}

pub(super) async fn begin(
    proxy: &Proxy,
    account: &Account,
    password: &Secret,
    way: Way,
    state: &SessionState,
) -> Result<Server, Failure> {
    let begin = async {
        let accounts = &proxy.parts.accounts;
        let asked = accounts.lets_in(way.served_by.node(), &account.login.user, password);
        asked.await.map_err(|no| match no {
            NoLogin::Refused(why) => Failure::Denied(why),
            NoLogin::Unclear(why) => Failure::Lost(why),
        })?;
        log_in(proxy, account, password, way, state).await
    };
    let begun = timeout(STEP_MAX, begin).await;
    begun.unwrap_or_else(|_| Err(Failure::Lost("the new server does not answer".to_owned())))
}

async fn log_in(
    proxy: &Proxy,
    account: &Account,
    password: &Secret,
    mut way: Way,
    state: &SessionState,
) -> Result<Server, Failure> {
    let tls = account.has_tls.then(|| proxy.towards_server()).flatten();
    let (gate, client, password) = (way.gate, account.login.clone(), password.clone());
    let first = match way.served_by {
        ServedBy::Epoch(epoch) => proxy.carrier.first_logins.turn(epoch, &client.user).await,
        ServedBy::Replica(_) => None,
    };
    // Nobody may have to wait for it any more, but mysqld counts a login that is given up as a failed one.
    let login = tokio::spawn(async move {
        let login = log_in_again(gate, &client, password, tls);
        timeout(STEP_MAX, login).await
    });
    let Ok(Ok(login)) = login.await else {
        return Err(Failure::Lost("the new server does not answer".to_owned()));
    };
    let (stream, greeting) = login.map_err(|error| match &error {
        _ if error.is_retryable() => Failure::Lost(chain(&error)),
        ConnectError::Server(_) => Failure::Denied(chain(&error)),
        _ => Failure::Refused(chain(&error)),
    })?;
    first.into_iter().for_each(FirstLogin::succeeded);
    way.gate = stream.into_io().0;
    if !say_all(&mut way.gate, &state.to_say_again()).await? {
        let why = "the new server refused one of its settings";
        return Err(Failure::Refused(why.to_owned()));
    }
    Ok(Server::new(way, greeting.connection_id))
}

/// Says commands that have one packet for an answer, all at once: each way there and back is a part of the
/// pause that a client notices. False if one is refused.
pub(super) async fn say_all(io: &mut BoxIo, commands: &[impl AsRef<[u8]>]) -> io::Result<bool> {
    let all = commands.iter().flat_map(|one| packet(0, one.as_ref()));
    let all: Vec<u8> = all.collect();
    let (mut answers, mut server) = tokio::io::split(io);
    let listen = async {
        let mut are_taken = true;
        for _ in commands {
            let answer = read_frame(&mut answers).await?;
            let answer = answer.ok_or(ErrorKind::UnexpectedEof)?;
            are_taken &= answer.get(HEADER_BYTES) != Some(&HEADER_ERR);
        }
        Ok(are_taken)
    };
    let ((), are_taken) = tokio::try_join!(write(&mut server, &all), listen)?;
    Ok(are_taken)
}

impl Proxy {
    /// TLS to a server behind a gate.
    pub(crate) fn towards_server(&self) -> Option<ClientTls> {
        let tls = self.parts.reception.tls.as_ref()?;
        let (config, server_name) = tls.towards_servers();
        Some(ClientTls {
            config,
            server_name,
        })
    }
}

impl Carried<'_> {
    /// Logs in at a server that a new session would get, for a client whose login is not over.
    pub(super) async fn log_in_elsewhere(
        &mut self,
        account: &Account,
        password: &Secret,
    ) -> Result<(), String> {
        let deadline = Instant::now() + self.proxy.parts.settings.wait_max;
        let port = self.followed.port;
        let as_new = SessionState::default();
        loop {
            let way = port.first(self.proxy, self.client.peer()).await?;
            match begin(self.proxy, account, password, way, &as_new).await {
                Ok(server) => {
                    self.server = server;
                    return Ok(());
                }
                Err(Failure::Lost(_)) if Instant::now() < deadline => sleep(RETRY).await,
                Err(Failure::Lost(why) | Failure::Denied(why) | Failure::Refused(why)) => {
                    return Err(why);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::NodeId;

    use super::*;
    use crate::gate::protocol::Purpose;
    use crate::testing::{RIGHT, TestCluster, UNKNOWN, account};
    use crate::way::proxy::ProxySettings;

    /// Why a user's session does not begin at a server that is none.
    async fn failure(cluster: &TestCluster, user: &str, password: &str) -> Failure {
        let proxy = &cluster.node(1).proxy;
        let mut account = account(0, 0);
        account.login.user = user.to_owned();
        let gate = proxy.open_gate(NodeId(2), Purpose::ReadOnly, STEP_MAX);
        let (gate, _) = gate.await.unwrap();
        let way = Way::replica(gate, NodeId(2), None);
        let (password, state) = (Secret::new(password.to_owned()), SessionState::default());
        let begun = begin(proxy, &account, &password, way, &state).await;
        begun.err().unwrap()
    }

    #[tokio::test]
    async fn nobody_shows_a_server_a_password_that_it_may_refuse() {
        let cluster = TestCluster::start(2, ProxySettings::default()).await;
        cluster.make_replica(2, 0, 0);
        let refused = failure(&cluster, "web", "wrong").await;
        assert!(matches!(refused, Failure::Denied(why) if why == "another password"));
        let unclear = failure(&cluster, UNKNOWN, RIGHT).await;
        assert!(matches!(unclear, Failure::Lost(why) if why == "no answer"));
        // Only this one goes there.
        let tried = failure(&cluster, "web", RIGHT).await;
        assert!(matches!(tried, Failure::Refused(_)), "{tried:?}");
    }
}
