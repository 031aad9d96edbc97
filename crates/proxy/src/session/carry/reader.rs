//! The second server of a session whose reads go to replicas: how it is found, and made what the first one is.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_net::BoxIo;
use tokio::time::{Instant, timeout};

use super::Server;
use super::relogin::{Failure, begin, say_all};
use super::same_session::Judged;
use super::statements::Translation;
use crate::LocalNames;
use crate::fresh::Freshness;
use crate::fresh::session::Terms;
use crate::gate::protocol::Purpose;
use crate::login::authenticate::Account;
use crate::packets::ask::ask;
use crate::packets::frames::{HEADER_BYTES, write};
use crate::packets::protocol::{COM_RESET_CONNECTION, COM_STMT_CLOSE};
use crate::session::state::{SessionState, statement_id};
use crate::way::Way;
use crate::way::carrier::DENIED_FOR;
use crate::way::find_reader::{Search, look_once};
use crate::way::proxy::Proxy;
use crate::way::readers::Seat;

/// A read waits so long for a replica that is new enough. Then the primary answers it.
const FRESH_MAX: Duration = Duration::from_millis(100);
/// The same for all that comes before a read, a login at another replica among it.
const READY_MAX: Duration = Duration::from_secs(1);
/// After that was too long, the primary has the session's reads for a while.
const REST: Duration = Duration::from_secs(1);
/// Then a session chooses anew, so that a replica that came back gets its part of the reads.
const CHOSEN_FOR: Duration = Duration::from_secs(300);

/// Names that stood for a view of one server are looked at again, since they may be those of tables by now.
const NAMES_HOLD: Duration = Duration::from_secs(1);

/// A session's way to replicas.
pub(super) struct Reader {
    account: Account,
    /// None: nothing can tell what a replica shows.
    terms: Option<Arc<Terms>>,
    /// The one at hand, as its last command left it.
    pub(super) replica: Option<Replica>,
    /// It has read from one.
    has_read: bool,
    /// What the primary says of its session, and since when that has been open.
    pub(super) judged: (Instant, Judged),
    rests_until: Option<Instant>,
    /// The session's last command, if the replica executed it.
    pub(super) last: Option<Vec<u8>>,
    /// The last read that a replica executed, for `FOUND_ROWS()`.
    pub(super) found: Option<Vec<u8>>,
    /// When the primary had a command. It ends sessions that are idle for too long.
    pub(super) primary_used_at: Instant,
}

/// A session at a replica that follows the one at the primary.
pub(super) struct Replica {
    pub(super) io: BoxIo,
    pub(super) seat: Seat,
    since: Instant,
    /// That it is still the one to read from was seen last.
    chosen_at: Instant,
    statements: Translation,
    /// What does not mean the same there, and when that was asked.
    names: Arc<LocalNames>,
    named_at: Instant,
    /// How much of the session's state it has.
    settings: u64,
    /// How much of what the session was told of it has shown. None: another one may have shown more.
    told: Option<u64>,
    judged: Judged,
}

impl Reader {
    pub(super) fn new(account: &Account, terms: Option<Arc<Terms>>) -> Self {
        Self {
            account: account.clone(),
            terms,
            replica: None,
            has_read: false,
            judged: (Instant::now(), Judged::default()),
            rests_until: None,
            last: None,
            found: None,
            primary_used_at: Instant::now(),
        }
    }

    /// Why the session cannot go on, if it asks for what there is not.
    pub(super) fn fault(&self) -> Option<String> {
        self.terms.as_ref()?.asked().err()
    }

    /// Gives the names of the replica at hand.
    pub(super) fn local_names(&self) -> Option<Arc<LocalNames>> {
        self.replica.as_ref().map(|replica| replica.names.clone())
    }

    /// A replica gave no answer that could be passed on.
    pub(super) fn failed(&mut self) {
        self.rests_until = Some(Instant::now() + REST);
    }

    /// Whether the replica at hand has a name in this text that does not mean the same at the primary.
    pub(super) async fn names_locally(&mut self, text: &[u8], escapes: bool) -> bool {
        let (Some(replica), Some(terms)) = (&mut self.replica, &self.terms) else {
            return false;
        };
        if replica.names.may_be_in(text, escapes) && replica.named_at.elapsed() > NAMES_HOLD {
            let asked = timeout(READY_MAX, terms.local_names(replica.seat.node)).await;
            if let Ok(Ok(names)) = asked {
                replica.names = names;
            }
            replica.named_at = Instant::now();
        }
        replica.names.may_be_in(text, escapes)
    }

    /// A replica with all that the session has said and was told of. None if there is none soon.
    pub(super) async fn ready(&mut self, proxy: &Proxy, state: &SessionState) -> Option<Replica> {
        let now = Instant::now();
        if self.rests_until.is_some_and(|until| now < until) {
            return None;
        }
        let made = timeout(READY_MAX, self.make_ready(proxy, state)).await;
        let failure = match made {
            Ok(Ok(replica)) => return Some(replica),
            Ok(Err(failure)) => failure,
            Err(_) => Failure::Lost("no replica answers in time".to_owned()),
        };
        let (rest, why) = match failure {
            Failure::Lost(why) => (REST, why),
            Failure::Denied(why) | Failure::Refused(why) => (DENIED_FOR, why),
        };
        tracing::debug!(why, "the primary answers a session's reads for {rest:?}");
        self.rests_until = Some(Instant::now() + rest);
        None
    }

    async fn make_ready(
        &mut self,
        proxy: &Proxy,
        state: &SessionState,
    ) -> Result<Replica, Failure> {
        let is_fit = |replica: &Replica| {
            let route = proxy.route.borrow();
            route.fit.contains(&replica.seat.node) && state.knows_all_after(replica.settings)
        };
        let unclear = || Failure::Lost("this node has just started".to_owned());
        let terms = self.terms.as_ref().ok_or_else(unclear)?;
        let mut replica = match self.replica.take().filter(is_fit) {
            Some(replica) if replica.chosen_at.elapsed() < CHOSEN_FOR => replica,
            kept => match (open(proxy, &self.account, state, terms).await, kept) {
                (Err(_), Some(mut replica)) => {
                    replica.chosen_at = Instant::now();
                    replica
                }
                (opened, _) => {
                    let mut opened = opened?;
                    opened.told.take_if(|_| self.has_read);
                    opened
                }
            },
        };
        if !replica.follow(state).await? {
            return Err(Failure::Refused("a replica refused a setting".to_owned()));
        }
        let ready = match replica.judged.agrees_with(&self.judged.1) {
            true => replica.catch_up(state, terms).await?,
            false => Err("the session belongs to its server".to_owned()),
        };
        match ready {
            Ok(()) => {
                self.has_read = true;
                Ok(replica)
            }
            Err(why) => {
                self.replica = Some(replica);
                Err(Failure::Lost(why))
            }
        }
    }

    /// The client has closed a prepared statement.
    pub(super) async fn close(&mut self, state: &SessionState, command: &[u8]) {
        let Some(mut replica) = self.replica.take() else {
            return;
        };
        debug_assert_eq!(command.get(HEADER_BYTES), Some(&COM_STMT_CLOSE));
        let own = replica.translate(state, command).await;
        let closed = match own {
            Ok(Some(own)) => write(&mut replica.io, &own).await.is_ok(),
            own => own.is_ok(),
        };
        self.replica = closed.then_some(replica);
    }

    /// Sessions of the account at every replica, each to be used once.
    pub(super) async fn everywhere(&self, proxy: &Proxy) -> Vec<BoxIo> {
        let fit = proxy.route.borrow().fit.clone();
        let as_new = SessionState::default();
        let mut found = Vec::new();
        for node in fit {
            let session = async {
                let gate = proxy.open_gate(node, Purpose::ReadOnly, Duration::ZERO);
                let Ok((gate, None)) = gate.await else {
                    return None;
                };
                let way = Way::replica(gate, node, None);
                log_in(proxy, &self.account, way, &as_new).await.ok()
            };
            if let Ok(Some(server)) = timeout(READY_MAX, session).await {
                found.push(server.io);
            }
        }
        found
    }
}

/// A session at the replica that has the fewest.
async fn open(
    proxy: &Proxy,
    account: &Account,
    state: &SessionState,
    terms: &Terms,
) -> Result<Replica, Failure> {
    let mut tried = BTreeSet::new();
    while let Some(mut way) = look_once(proxy, None, None, Search::ForReads, &mut tried).await {
        let Some(seat) = way.seat.take() else {
            continue;
        };
        let opened = async {
            // Asked when the gate is open: from then on the session ends before there are more.
            let names = terms.local_names(seat.node).await.map_err(Failure::Lost)?;
            Ok((log_in(proxy, account, way, state).await?, names))
        };
        match opened.await {
            Ok((server, names)) => {
                let now = Instant::now();
                return Ok(Replica {
                    io: server.io,
                    seat,
                    since: now,
                    chosen_at: now,
                    statements: Translation::of_another(),
                    names,
                    named_at: now,
                    settings: state.settings(),
                    told: Some(0),
                    judged: Judged::default(),
                });
            }
            Err(Failure::Lost(why)) => tracing::debug!(node = %seat.node, why, "no session"),
            Err(failure) => return Err(failure),
        }
    }
    Err(Failure::Lost("no replica is fit".to_owned()))
}

fn log_in<'a>(
    proxy: &'a Proxy,
    account: &'a Account,
    way: Way,
    state: &'a SessionState,
) -> BoxFuture<'a, Result<Server, Failure>> {
    async move {
        let user = &account.login.user;
        let denials = &proxy.carrier.denials;
        if denials.is_recent(user) {
            let why = "the account was refused a moment ago";
            return Err(Failure::Lost(why.to_owned()));
        }
        let known = &proxy.carrier.passwords;
        // The newest one is right, if any.
        let password = known.candidates(user, &account.proof).pop();
        let unknown = || Failure::Lost("the account's password is not known here".to_owned());
        let begun = begin(proxy, account, &password.ok_or_else(unknown)?, way, state).await;
        if let Err(Failure::Denied(_)) = begun {
            denials.note(user);
        }
        begun
    }
    .boxed()
}

impl Replica {
    /// Says what the session has said since. False if the server does not take it.
    async fn follow(&mut self, state: &SessionState) -> io::Result<bool> {
        if self.settings != state.settings() {
            let new: Vec<_> = state.said_after(self.settings).collect();
            if !say_all(&mut self.io, &new).await? {
                return Ok(false);
            }
            if new.contains(&&[COM_RESET_CONNECTION][..]) {
                self.statements = Translation::of_another();
            }
            self.settings = state.settings();
        }
        if let Some(question) = self.judged.question(state) {
            let answer = ask(&mut self.io, &question, state.capabilities()).await?;
            self.judged = Judged::by(state, answer);
        }
        Ok(true)
    }

    /// Waits until the server shows all that the session was told of, and all else that it asks for. Tells why it does
    /// not.
    async fn catch_up(
        &mut self,
        state: &SessionState,
        terms: &Terms,
    ) -> io::Result<Result<(), String>> {
        const ALL: Freshness = Freshness::Within(Duration::ZERO);
        let (node, since) = (self.seat.node, self.since);
        let told = state.told();
        let asked = match terms.asked() {
            Ok(asked) => asked,
            Err(why) => return Ok(Err(why)),
        };
        let own = told.last.filter(|_| self.told.is_some());
        let asked = match own {
            _ if self.told == Some(told.count) => asked,
            None => ALL,
            Some(gtid) => {
                let seconds = FRESH_MAX.as_secs_f64();
                let sql = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{gtid}', {seconds})");
                let waited: Option<u64> =
                    ask(&mut self.io, &state.query(&sql), state.capabilities()).await?;
                if waited != Some(0) {
                    let why = format!("node {node} lags behind the session's commits");
                    return Ok(Err(why));
                }
                asked
            }
        };
        let shown = terms.wait(node, since, asked, FRESH_MAX).await;
        if shown.is_ok() {
            self.told = Some(told.count);
        }
        Ok(shown)
    }

    /// The command as this server understands it. None if it would mean something else here.
    pub(super) async fn translate(
        &mut self,
        state: &SessionState,
        command: &[u8],
    ) -> io::Result<Option<Vec<u8>>> {
        let id = statement_id(&command[HEADER_BYTES..]);
        if id.is_some_and(|id| !self.statements.knows(id) && !state.means_the_same(id)) {
            return Ok(None);
        }
        self.statements
            .translate(&mut self.io, state, command)
            .await
    }
}
