//! Logs in to another server on behalf of a client, and replays the session's settings there.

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

/// The reason why a backend session could not be opened.
#[derive(Debug)]
pub(super) enum Failure {
    /// The server denied the login. Another cached password may work.
    Denied(String),
    /// A temporary failure. Another attempt may succeed.
    Lost(String),
    /// A permanent failure, such as a session setting that the server rejects.
    Refused(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Lost(error.to_string())
    }
}

/// Opens a session on the server that replaces `lost`, and replays the session's settings. Retries
/// temporary failures until the wait timeout expires.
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
    let mut password = passwords.next().ok_or("this node has not cached the account's password")?;
    let deadline = Instant::now() + proxy.parts.settings.wait_max;
    loop {
        let way = port.next(proxy, peer, lost).await?;
        match begin(proxy, account, &password, way, state).await {
            Ok(server) => return Ok(server),
            Err(Failure::Denied(why)) => password = passwords.next().ok_or(why)?,
            Err(Failure::Lost(why)) if Instant::now() < deadline => {
                tracing::debug!(why = %why, "failed to open a session on the new server, will retry");
                sleep(RETRY).await;
            }
            Err(Failure::Lost(why) | Failure::Refused(why)) => return Err(why),
        }
    }
}

/// Opens a backend session with the given state. The password is verified before the login, because
/// a failed login could lock the account.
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
    begun.unwrap_or_else(|_| Err(Failure::Lost("timed out logging in to the new server".to_owned())))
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
    // Log in from a separate task, which completes even if this future is dropped: mysqld counts an
    // abandoned login as a failed one.
    let login = tokio::spawn(async move {
        let login = log_in_again(gate, &client, password, tls);
        timeout(STEP_MAX, login).await
    });
    let Ok(Ok(login)) = login.await else {
        return Err(Failure::Lost("timed out logging in to the new server".to_owned()));
    };
    let (stream, greeting) = login.map_err(|error| match &error {
        _ if error.is_retryable() => Failure::Lost(chain(&error)),
        ConnectError::Server(_) => Failure::Denied(chain(&error)),
        _ => Failure::Refused(chain(&error)),
    })?;
    first.into_iter().for_each(FirstLogin::succeeded);
    way.gate = stream.into_io().0;
    if !say_all(&mut way.gate, &state.to_say_again()).await? {
        let why = "the new server rejected one of the session's settings";
        return Err(Failure::Refused(why.to_owned()));
    }
    Ok(Server::new(way, greeting.connection_id))
}

/// Sends commands that each have a single-packet response. They are pipelined, because every round
/// trip adds to the pause that the client sees. Returns `false` if the server rejects any of them.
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
    /// Returns the TLS configuration for connecting to a mysqld through its gate.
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
    /// Logs in to the server that a new session would be routed to, for a client whose login was
    /// interrupted.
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

    /// Tries to open a session on a test node that has no real mysqld, and returns the failure.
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
        // Only this attempt reaches the server.
        let tried = failure(&cluster, "web", RIGHT).await;
        assert!(matches!(tried, Failure::Refused(_)), "{tried:?}");
    }
}
