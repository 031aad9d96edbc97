//! Keeps the feed's event stream consistent with SQL queries at the same address (protocol 5).
//!
//! A consumer learns from the feed which GTIDs exist or that a table has changed, and may then
//! query the local mysqld through the feed's address. That query must see everything that the feed
//! has published, that is, sent or reported to a consumer. So the feed publishes a transaction only
//! after the local mysqld has executed it. If mysqld lags for too long, the feed runs ahead of it,
//! and refuses new SQL sessions until mysqld has caught up.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_mysql_wire::{Connection, ServerError};
use quorate_types::{Gtid, GtidSet};
use tokio::time::{Instant, sleep};

/// Access to the local mysqld, to which the feed forwards SQL queries. Implementations must query
/// the server each time and never assume its state.
pub trait FeedServer: Send + Sync + 'static {
    /// Opens a new session for a consumer's SQL queries. Returns `None` if the server is
    /// unreachable.
    fn log_in(&self) -> BoxFuture<'_, Option<Connection>>;

    /// Returns the server's `gtid_executed`, after waiting briefly for it to include `wanted`.
    /// Returns `None` if the server is unavailable.
    fn shows(&self, wanted: GtidSet) -> BoxFuture<'_, Option<GtidSet>>;

    /// Waits briefly until the primary has executed all currently accepted transactions. Giving up
    /// is safe: if the primary is unreachable, the next primary executes all of them before it
    /// serves clients.
    fn primary_shows(&self) -> BoxFuture<'_, ()>;
}

/// How long consumers wait for the local mysqld to execute the next transaction, for example while
/// it restarts or its applier waits for a lock. After that the outage may be long, so consumers
/// that only read events continue without mysqld.
const PATIENCE: Duration = Duration::from_secs(30);
/// Interval at which the local mysqld is polled while the feed runs ahead of it.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// Delay between attempts to query a local mysqld that is unavailable.
const AWAY: Duration = Duration::from_millis(100);
/// How long a new SQL session waits for the local mysqld to execute all published transactions.
const READER_WAIT: Duration = Duration::from_secs(10);

/// Tracks which transactions the feed has published to consumers, and which of them the local
/// mysqld has executed. All consumers of a feed share one tracker.
pub(super) struct Told {
    server: Arc<dyn FeedServer>,
    state: Mutex<State>,
    /// Held while querying the local mysqld, so that one query serves all waiting consumers.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    /// The GTIDs that any consumer may have received or seen in a query result.
    told: GtidSet,
    /// The `gtid_executed` of the local mysqld at the last query.
    shown: GtidSet,
    /// The number of consumer SQL sessions that are open on the local mysqld.
    readers: usize,
    /// A transaction that the local mysqld has not executed yet, and the time at which consumers
    /// began to wait for it.
    awaited: Option<(Gtid, Instant)>,
    /// Until this time, transactions are published without waiting for the local mysqld, provided
    /// that no SQL session is open.
    ahead_until: Option<Instant>,
}

impl Told {
    /// Creates a tracker that treats all of `accepted` as published, because the node may have
    /// published it before a restart.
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

    /// Returns whether the transaction may be sent to a consumer now, and if so records it as
    /// published.
    pub(super) fn may_tell(&self, gtid: Gtid) -> bool {
        let state = &mut *self.state();
        let ahead = state.readers == 0 && state.ahead_until.is_some_and(|end| Instant::now() < end);
        let may = ahead || state.shown.contains(gtid);
        if may {
            state.told.insert(gtid);
        }
        may
    }

    /// Waits until the transaction may be sent to a consumer, and records it as published.
    ///
    /// # Errors
    /// Fails if the local mysqld does not execute the transaction within [`PATIENCE`] while a
    /// consumer has a SQL session open.
    pub(super) async fn tell(&self, gtid: Gtid) -> Result<(), ServerError> {
        let begun = Instant::now();
        while !self.may_tell(gtid) {
            let turn = self.turn.lock().await;
            // The query of the previous lock holder may have covered this transaction too.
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

    /// Records the `gtid_executed` of the local mysqld, and lets the feed run ahead if mysqld has
    /// lagged for too long. Returns true if only open SQL sessions prevent the feed from running
    /// ahead.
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
                %gtid,
                timeout = ?PATIENCE,
                "local mysqld did not execute a transaction in time; feed consumers continue without it, \
                 but cannot run SQL queries until it catches up"
            );
        }
        state.ahead_until = is_late.then(|| now + ASK_AGAIN);
        is_late && state.readers > 0
    }

    /// Returns the GTID set to report to a consumer as `gtid_executed`. Later queries on the local
    /// mysqld or on the primary see at least these transactions.
    pub(super) async fn position(&self, accepted: impl Fn() -> Arc<GtidSet>) -> Arc<GtidSet> {
        let shown = self.server.shows(GtidSet::new()).await;
        let position = {
            let (accepted, state) = (accepted(), &mut *self.state());
            let position = match shown {
                Some(shown) => shown.intersection(&accepted),
                // No SQL session is open, and any later one first waits for mysqld to execute this
                // set.
                None if state.readers == 0 => GtidSet::clone(&accepted),
                // mysqld is going down. Open SQL sessions are known to see only the published set.
                None => state.told.clone(),
            };
            state.told.union(&position);
            position
        };
        self.server.primary_shows().await;
        Arc::new(position)
    }

    /// Records the GTIDs that a consumer had when it connected as published. It may have received
    /// them from another node's feed.
    pub(super) fn came_with(&self, executed: &GtidSet) {
        self.state().told.union(executed);
    }

    /// Opens a SQL session on the local mysqld that sees all published transactions. This stays
    /// true for as long as the returned guard is held.
    ///
    /// # Errors
    /// Fails if the local mysqld is unavailable or does not catch up in time.
    pub(super) async fn reader(self: &Arc<Self>) -> Result<(Connection, Reading), ServerError> {
        let mut server = self.server.log_in().await.ok_or_else(away)?;
        let end = Instant::now() + READER_WAIT;
        // Wait once before taking the guard. Otherwise a server that lags far behind would block
        // all consumers.
        let told = self.state().told.clone();
        until_shown(&mut server, &told, end).await?;
        let (reading, told) = self.read();
        until_shown(&mut server, &told, end).await?;
        Ok((server, reading))
    }

    /// Registers a SQL session, after which only transactions that the local mysqld has executed
    /// are published. Returns the guard and the GTIDs published so far.
    fn read(self: &Arc<Self>) -> (Reading, GtidSet) {
        let mut state = self.state();
        state.readers += 1;
        // The cached set may come from a different mysqld process than the one this session is
        // connected to.
        state.shown = GtidSet::new();
        (Reading(Arc::clone(self)), state.told.clone())
    }
}

/// A guard that is held while a consumer has a SQL session on the local mysqld. It prevents the
/// feed from running ahead of that server.
pub(super) struct Reading(Arc<Told>);

impl Drop for Reading {
    fn drop(&mut self) {
        self.0.state().readers -= 1;
    }
}

/// Waits until mysqld has executed the published GTIDs, or fails at the deadline. The query runs in
/// the consumer's own session, because another session might be connected to a different mysqld
/// process.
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
            "This node's MySQL server has not yet executed all transactions that its feed has \
             sent; try again or connect to another node",
        )),
    }
}

pub(super) fn away() -> ServerError {
    try_again(
        "This node's MySQL server is unavailable for queries (see the node's log for the cause); \
         try again or connect to another node",
    )
}

/// Builds a retryable error (1205) for a local mysqld that is lagging or unavailable.
fn try_again(text: &str) -> ServerError {
    ServerError::new(ServerError::LOCK_WAIT_TIMEOUT, "HY000", text)
}

/// Builds the error for a dump that a lagging local mysqld has blocked for too long. It avoids
/// error 1236, after which a replica stops reconnecting.
fn held_up() -> ServerError {
    let text = format!(
        "This node's MySQL server has not executed the next transaction for {} s, and the feed \
         cannot run ahead of it while consumers have SQL sessions open; try again or connect to \
         the feed of another node",
        PATIENCE.as_secs()
    );
    ServerError::new(ServerError::SERVER_SHUTDOWN, "08S01", text)
}
