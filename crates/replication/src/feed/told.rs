//! What consumers were told, and the server that answers at the same address (protocol 5).
//!
//! A consumer learns here how far the log is, or that a table changed, and then reads in the server. So the two
//! agree: nobody is told of a transaction that the server does not show yet, and where that cannot be waited for,
//! nobody reads in the server before it shows all that was told.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_mysql_wire::{Connection, ServerError};
use quorate_types::{Gtid, GtidSet};
use tokio::time::{Instant, sleep};

/// This node's server, as consumers find it at the feed's address. It is asked, never assumed.
pub trait FeedServer: Send + Sync + 'static {
    /// A new session, to read there; none if the server cannot be reached.
    fn log_in(&self) -> BoxFuture<'_, Option<Connection>>;

    /// All that the server shows: as soon as it shows `wanted`, or after a moment if it does not. None if there is
    /// no server that could be asked.
    fn shows(&self, wanted: GtidSet) -> BoxFuture<'_, Option<GtidSet>>;

    /// Returns when the primary shows what is accepted now. Not for long: if it does not answer, the next one will
    /// show all of that before it serves.
    fn primary_shows(&self) -> BoxFuture<'_, ()>;
}

/// For so long consumers wait for a server that does not show what comes next: one that is started again, or whose
/// applier waits for a lock. After that it may be long, and who follows only the events needs no server.
const PATIENCE: Duration = Duration::from_secs(30);
/// Then the server is asked again so often.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// Between two questions to a server that is not there.
const AWAY: Duration = Duration::from_millis(100);
/// How long a new session waits for the server to show what was told.
const READER_WAIT: Duration = Duration::from_secs(10);

/// What anybody was told at this address. One for all consumers of a feed.
pub(super) struct Told {
    server: Arc<dyn FeedServer>,
    state: Mutex<State>,
    /// Held by who asks the server: its answer serves all who wait.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    told: GtidSet,
    /// What the server showed when it was asked last.
    shown: GtidSet,
    /// Sessions that read in the server now.
    readers: usize,
    /// A transaction that the server does not show, and since when it is waited for.
    awaited: Option<(Gtid, Instant)>,
    /// Until then consumers are told without the server, unless somebody reads there.
    ahead_until: Option<Instant>,
}

impl Told {
    /// An earlier process may have told of everything that is `accepted`.
    pub(super) fn new(server: Arc<dyn FeedServer>, accepted: &GtidSet) -> Arc<Self> {
        let state = State {
            told: accepted.clone(),
            ..State::default()
        };
        Arc::new(Self {
            server,
            state: Mutex::new(state),
            turn: tokio::sync::Mutex::default(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a consumer may get this transaction now; it then counts as told.
    pub(super) fn may_tell(&self, gtid: Gtid) -> bool {
        let state = &mut *self.state();
        let ahead = state.readers == 0 && state.ahead_until.is_some_and(|end| Instant::now() < end);
        let may = ahead || state.shown.contains(gtid);
        if may {
            state.told.insert(gtid);
        }
        may
    }

    /// Waits until a consumer may get this transaction.
    ///
    /// # Errors
    /// If the server does not show it for long, and somebody reads there.
    pub(super) async fn tell(&self, gtid: Gtid) -> Result<(), ServerError> {
        let begun = Instant::now();
        while !self.may_tell(gtid) {
            let turn = self.turn.lock().await;
            // The one before may have asked for this one too.
            if self.may_tell(gtid) {
                break;
            }
            let shown = self.server.shows(GtidSet::from_iter([gtid])).await;
            let is_away = shown.is_none();
            let is_held = self.learn(gtid, shown.unwrap_or_default());
            drop(turn);
            if is_held && begun.elapsed() >= PATIENCE {
                return Err(held_up());
            }
            if is_away {
                sleep(AWAY).await;
            }
        }
        Ok(())
    }

    /// Takes in what the server shows now. Gives whether only its readers keep consumers from going on without it.
    fn learn(&self, gtid: Gtid, shown: GtidSet) -> bool {
        let (state, now) = (&mut *self.state(), Instant::now());
        state.shown = shown;
        let waits = state
            .awaited
            .filter(|(awaited, _)| !state.shown.contains(*awaited));
        let next = (!state.shown.contains(gtid)).then_some((gtid, now));
        state.awaited = waits.or(next);
        let is_late = state
            .awaited
            .is_some_and(|(_, since)| now.duration_since(since) >= PATIENCE);
        if is_late && state.readers == 0 && state.ahead_until.is_none() {
            tracing::info!(
                "mysqld has not executed {gtid} for {PATIENCE:?}: consumers of the feed get it all the same, and \
                 cannot read in mysqld until it has"
            );
        }
        state.ahead_until = is_late.then(|| now + ASK_AGAIN);
        is_late && state.readers > 0
    }

    /// Where the log is, for a consumer: what it reads afterwards, here or at the primary, is as new.
    pub(super) async fn position(&self, accepted: impl Fn() -> Arc<GtidSet>) -> Arc<GtidSet> {
        let shown = self.server.shows(GtidSet::new()).await;
        let position = {
            let (accepted, state) = (accepted(), &mut *self.state());
            let position = match shown {
                Some(shown) => shown.intersection(&accepted),
                // Who reads comes later, and waits for all of this.
                None if state.readers == 0 => GtidSet::clone(&accepted),
                // A server is ending. Whoever reads there was shown this much.
                None => state.told.clone(),
            };
            state.told.union(&position);
            position
        };
        self.server.primary_shows().await;
        Arc::new(position)
    }

    /// A consumer came with these transactions, from a feed of another node perhaps.
    pub(super) fn came_with(&self, executed: &GtidSet) {
        self.state().told.union(executed);
    }

    /// A session in the server that shows all that was told, and goes on doing so while the value lives.
    ///
    /// # Errors
    /// If there is no server, or it is behind.
    pub(super) async fn reader(self: &Arc<Self>) -> Result<(Connection, Reading), ServerError> {
        let mut server = self.server.log_in().await.ok_or_else(away)?;
        let end = Instant::now() + READER_WAIT;
        // First without a hold on anybody: a server that is far behind would stop all consumers.
        let told = self.state().told.clone();
        until_shown(&mut server, &told, end).await?;
        let (reading, told) = self.read();
        until_shown(&mut server, &told, end).await?;
        Ok((server, reading))
    }

    /// From here on nobody is told of what the server does not show. Gives what was told before.
    fn read(self: &Arc<Self>) -> (Reading, GtidSet) {
        let mut state = self.state();
        state.readers += 1;
        // It may be of another server than this session's.
        state.shown = GtidSet::new();
        (Reading(Arc::clone(self)), state.told.clone())
    }
}

/// While somebody reads in the server.
pub(super) struct Reading(Arc<Told>);

impl Drop for Reading {
    fn drop(&mut self) {
        self.0.state().readers -= 1;
    }
}

/// Asks by the session that is to read: no other one can speak for it.
async fn until_shown(
    server: &mut Connection,
    told: &GtidSet,
    end: Instant,
) -> Result<(), ServerError> {
    if told.is_empty() {
        return Ok(());
    }
    let left = end.saturating_duration_since(Instant::now()).as_secs_f64();
    let sql = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{told}', {left:.3})");
    let shown = server.query(&sql).await.map_err(|_| away())?;
    match shown.scalar().as_deref() {
        Some("0") => Ok(()),
        _ => Err(try_again(
            "This node's server has not executed yet what its feed has told: try again, or ask another node",
        )),
    }
}

pub(super) fn away() -> ServerError {
    try_again(
        "This node's server cannot be read now, its node's log says why: try again, or ask another node",
    )
}

/// The server is behind, and catches up.
fn try_again(text: &str) -> ServerError {
    ServerError::new(ServerError::LOCK_WAIT_TIMEOUT, "HY000", text)
}

/// No 1236, after which a replica does not come back.
fn held_up() -> ServerError {
    let text = format!(
        "For {} s this node's server has not executed what comes next, while sessions of the feed's consumers read \
         there: follow another node's feed, or try again",
        PATIENCE.as_secs()
    );
    ServerError::new(ServerError::SERVER_SHUTDOWN, "08S01", text)
}
