//! The replica connection of a session on the split port.
//!
//! This module chooses a replica, logs in, replays the settings of the primary session, and waits
//! until the replica's data is fresh enough for a read.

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

/// How long a read waits for the replica to catch up before the primary executes it instead.
const FRESH_MAX: Duration = Duration::from_millis(100);
/// Timeout for all the preparation of a read, including a login on another replica.
const READY_MAX: Duration = Duration::from_secs(1);
/// How long a session sends its reads to the primary after a replica failed or timed out.
const REST: Duration = Duration::from_secs(1);
/// Interval at which a session chooses its replica again, so that a replica that has recovered gets
/// its share of the reads.
const CHOSEN_FOR: Duration = Duration::from_secs(300);

/// Minimum interval between reloads of a replica's server-dependent view names. They are reloaded
/// when a query matches one, because the name may refer to a table by now.
const NAMES_HOLD: Duration = Duration::from_secs(1);

/// The state with which one client session reads from replicas.
pub(super) struct Reader {
    account: Account,
    /// The session's freshness requirement. `None` if this node cannot determine how current a
    /// replica is.
    terms: Option<Arc<Terms>>,
    /// The current replica session, while no command is running on it.
    pub(super) replica: Option<Replica>,
    /// Whether the session has read from any replica.
    has_read: bool,
    /// The time at which the primary connection was opened, and the settings fingerprint of that
    /// connection.
    pub(super) judged: (Instant, Judged),
    /// The time until which all reads go to the primary.
    rests_until: Option<Instant>,
    /// The session's last command, if a replica executed it.
    pub(super) last: Option<Vec<u8>>,
    /// The last query that a replica executed, which `FOUND_ROWS()` refers to.
    pub(super) found: Option<Vec<u8>>,
    /// When the primary last received a command. The server closes connections that are idle for
    /// too long.
    pub(super) primary_used_at: Instant,
}

/// A connection to a replica that mirrors the settings of the client's session on the primary.
pub(super) struct Replica {
    pub(super) io: BoxIo,
    pub(super) seat: Seat,
    since: Instant,
    /// When this replica was last chosen, or kept because no other was available.
    chosen_at: Instant,
    statements: Translation,
    /// The replica's views whose rows may differ from those on the primary, as loaded at
    /// `views_loaded_at`.
    names: Arc<LocalNames>,
    named_at: Instant,
    /// How many of the session's settings have been replayed on the replica.
    settings: u64,
    /// The session's observation count that this replica is known to have caught up with. `None` if
    /// the session may have seen newer data on another replica.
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

    /// Returns an error message if the client requested an invalid freshness level, in which case
    /// the session must be closed.
    pub(super) fn fault(&self) -> Option<String> {
        self.terms.as_ref()?.asked().err()
    }

    /// Returns the server-dependent view names of the current replica.
    pub(super) fn local_names(&self) -> Option<Arc<LocalNames>> {
        self.replica.as_ref().map(|replica| replica.names.clone())
    }

    /// Sends the session's reads to the primary for a while, because the replica connection failed.
    pub(super) fn failed(&mut self) {
        self.rests_until = Some(Instant::now() + REST);
    }

    /// Returns whether a query may read a view whose rows on the current replica may differ from
    /// those on the primary.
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

    /// Returns a replica session that has the session's settings and all the data that the client
    /// has seen. Returns `None` if no replica is ready in time.
    pub(super) async fn ready(&mut self, proxy: &Proxy, state: &SessionState) -> Option<Replica> {
        let now = Instant::now();
        if self.rests_until.is_some_and(|until| now < until) {
            return None;
        }
        let made = timeout(READY_MAX, self.make_ready(proxy, state)).await;
        let failure = match made {
            Ok(Ok(replica)) => return Some(replica),
            Ok(Err(failure)) => failure,
            Err(_) => Failure::Lost("timed out waiting for a replica".to_owned()),
        };
        let (rest, why) = match failure {
            Failure::Lost(why) => (REST, why),
            Failure::Denied(why) | Failure::Refused(why) => (DENIED_FOR, why),
        };
        tracing::debug!(why = %why, duration = ?rest, "no replica is ready, sending the session's reads to the primary");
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
        let unclear = || Failure::Lost("cannot check replica freshness because this node has just \
             started".to_owned());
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
            return Err(Failure::Refused("the replica rejected one of the session's settings".to_owned()));
        }
        let ready = match replica.judged.agrees_with(&self.judged.1) {
            true => replica.catch_up(state, terms).await?,
            false => Err("the session's settings require the primary or differ on the replica".to_owned()),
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

    /// Closes a prepared statement on the replica after the client has closed it.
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

    /// Opens a temporary connection with the client's account to every healthy replica.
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

/// Opens a session on the replica that has the fewest sessions.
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
            // Load the names after connecting to the gate: from then on, the replica's node closes
            // the connection before a new view is added.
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
Err(Failure::Lost(why)) => {
                tracing::debug!(node = %seat.node, why = %why, "failed to open a replica session");
            }
            Err(failure) => return Err(failure),
        }
    }
    Err(Failure::Lost("no healthy replica is available".to_owned()))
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
            let why = "a login with this account was denied recently";
            return Err(Failure::Lost(why.to_owned()));
        }
        let known = &proxy.carrier.passwords;
        // If any cached password is correct, it is the newest one.
        let password = known.candidates(user, &account.proof).pop();
        let unknown = || Failure::Lost("this node has not cached the account's password".to_owned());
        let begun = begin(proxy, account, &password.ok_or_else(unknown)?, way, state).await;
        if let Err(Failure::Denied(_)) = begun {
            denials.note(user);
        }
        begun
    }
    .boxed()
}

impl Replica {
    /// Replays the settings that the session has changed since the last read, and updates the
    /// fingerprint. Returns `false` if the replica rejects a setting.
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

    /// Waits until the replica has applied all the data that the client has seen, and meets the
    /// session's freshness level. The inner error explains why it did not catch up in time.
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
                    let why = format!("node {node} has not yet applied the session's last commit");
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

    /// Translates the statement id in a command for this replica. Returns `None` if preparing the
    /// statement now could give it a different meaning.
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
