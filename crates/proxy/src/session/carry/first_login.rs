//! The client's login on the first server of its session. If that server is lost during the login,
//! the proxy completes the login on another server.

use std::collections::BTreeSet;
use std::pin::pin;

use quorate_types::Secret;
use tokio::time::{Instant, sleep};

use super::relogin::begin;
use super::{Carried, Over, SESSION, Server};
use crate::login::attributes::with_attribute;
use crate::login::authenticate::{Account, Authenticated, Authentication, Unfinished};
use crate::login::greeting_of;
use crate::packets::as_asked::answer_as_asked;
use crate::packets::protocol::ASKED_BY_PORT;
use crate::pump::End;
use crate::session::state::SessionState;
use crate::way::ServedBy;
use crate::way::find_reader::{Search, look_once};
use crate::way::port::RETRY;

impl Carried<'_> {
    pub(super) async fn log_in(&mut self) -> Result<Account, Over> {
        let proxy = self.proxy;
        let carrier = &proxy.carrier;
        let id = carrier.new_id();
        let greeting = self.greeting().await?;
        let between = proxy.parts.reception.between();
        let greeted = between.greet(
            &mut self.client,
            &mut self.server.io,
            &mut self.followed,
            greeting,
            Some(id),
        );
        let mut greeted = greeted.await?.map_err(|_| Over::Quietly("client"))?;
        greeted.login = with_attribute(greeted.login, SESSION, &id.to_string());
        greeted.ask_for(ASKED_BY_PORT)?;
        let lost = pin!(proxy.served_no_more(self.server.served_by));
        let authentication = Authentication {
            client: &mut self.client,
            server: &mut self.server.io,
            watch: &mut self.followed,
            passwords: &carrier.passwords,
            is_one_of_many: matches!(self.server.served_by, ServedBy::Replica(_)),
            lost,
        };
        let (account, is_elsewhere) = match authentication.run(&greeted).await? {
            Authenticated::Session(account) => {
                self.server.connection = account.connection;
                (account, false)
            }
            Authenticated::Unfinished(login) => (self.finish(login).await?, true),
            Authenticated::KeptOut(login, error) => {
                (self.let_in_elsewhere(login, error).await?, true)
            }
            Authenticated::Over(End::ServerClosed) => return Err(Over::Quietly("server")),
            Authenticated::Over(_) => return Err(Over::Quietly("client")),
        };
        let login = &account.login;
        if let Some(bound) = &mut self.followed.bound
            && !account.is_known(&carrier.passwords)
        {
            bound.is_unproved(&login.user);
        }
        self.followed.state.begin(&account);
        if is_elsewhere {
            self.followed.state.moved();
        }
        if greeted.asked & ASKED_BY_PORT != ASKED_BY_PORT {
            let status = self.followed.state.status_after_rollback();
            answer_as_asked(&mut self.client, greeted.asked, status);
        }
        Ok(account)
    }

    /// Returns the server's greeting. If the server is lost first, tries other servers until the
    /// wait timeout expires.
    async fn greeting(&mut self) -> Result<Vec<u8>, Over> {
        let deadline = Instant::now() + self.proxy.parts.settings.wait_max;
        loop {
            let greeting = tokio::select! {
                biased;
                greeting = greeting_of(&mut self.server.io) => greeting,
                () = self.proxy.served_no_more(self.server.served_by) => None,
            };
            if let Some(greeting) = greeting {
                return Ok(greeting);
            }
            if Instant::now() >= deadline {
                return Err(self.followed.lost());
            }
            sleep(RETRY).await;
            let port = self.followed.port;
            let way = port.first(self.proxy, self.client.peer()).await;
            let (reason, _) = port.lost();
            let way =
                way.map_err(|why| Over::Told(reason, format!("Quorate: {why}. Reconnect to try again.")));
            self.server = Server::new(way?, 0);
        }
    }

    /// Completes an interrupted login on another server, with the password that the client has
    /// proved it knows.
    async fn finish(&mut self, mut login: Unfinished) -> Result<Account, Over> {
        self.find_password(&mut login).await?;
        let Some(password) = &login.password else {
            return Err(self.followed.lost());
        };
        let elsewhere = self.log_in_elsewhere(&login.account, password).await;
        elsewhere.map_err(|why| self.cannot(&why))?;
        if !password.expose().is_empty() {
            let known = &self.proxy.carrier.passwords;
            known.learn(&login.account.login.user, password.expose());
        }
        for packet in login.end() {
            self.tell(&packet).await?;
        }
        Ok(login.account)
    }

    /// Tries other servers for a read-only session that a replica rejected for a reason unrelated
    /// to the client. If no other server accepts the login, the client receives the replica's
    /// `error`.
    async fn let_in_elsewhere(
        &mut self,
        mut login: Unfinished,
        error: Vec<u8>,
    ) -> Result<Account, Over> {
        let (proxy, peer) = (self.proxy, self.client.peer());
        self.find_password(&mut login).await?;
        let mut tried = BTreeSet::new();
        if let ServedBy::Replica(node) = self.server.served_by {
            tried.insert(node);
        }
        let (terms, as_new) = (self.followed.port.terms(), SessionState::default());
        if let Some(password) = &login.password {
            while let Some(way) = look_once(proxy, peer, terms, Search::Patient, &mut tried).await {
                if let Ok(server) = begin(proxy, &login.account, password, way, &as_new).await {
                    self.server = server;
                    for packet in login.end() {
                        self.tell(&packet).await?;
                    }
                    return Ok(login.account);
                }
            }
        }
        self.tell(&login.refusal(error)).await?;
        Err(Over::Quietly("server"))
    }

    /// Finds the cached password that matches the client's authentication response, and stores it
    /// in `login`. If none matches, requests the password from the client.
    async fn find_password(&mut self, login: &mut Unfinished) -> Result<(), Over> {
        if login.password.is_none() {
            let (user, proof) = (&login.account.login.user, &login.account.proof);
            login.password = match proof.response.is_empty() {
                true => Some(Secret::default()),
                false => self.proxy.carrier.passwords.find(user, proof),
            };
        }
        if login.password.is_none() {
            login.ask(&mut self.client, &mut self.followed).await?;
        }
        Ok(())
    }
}
