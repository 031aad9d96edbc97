//! Keeps the feed's event stream consistent with SQL queries at the same address (protocol 5).
//!
//! A consumer learns from the feed which GTIDs exist or that a table has changed, and may then
//! query the local mysqld through the feed's address. That query must see everything that the feed
//! has published, that is, sent or reported to a consumer. So the feed publishes a transaction only
//! after the local mysqld has executed it. If mysqld lags for too long, the feed runs ahead of it,
//! and refuses new SQL sessions until mysqld has caught up.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_mysql_wire::{Connection, ServerError};
use quorate_types::{Gtid, GtidSet};
use tokio::time::{Instant, sleep};

/// Access to the local mysqld, to which the feed forwards SQL queries. Implementations must query
/// the server each time and never assume its state.
pub trait FeedServer: Send + Sync + 'static {
    /// Counts a session against the server's connection limit until the result is dropped. Returns `None` at the limit.
    fn reserve_connection(&self) -> BoxFuture<'_, Option<Box<dyn Send + Sync>>>;

    /// Opens a new session for a consumer's SQL queries. Returns `None` if the server is
    /// unreachable.
    fn connect(&self) -> BoxFuture<'_, Option<Connection>>;

    /// Returns the server's `gtid_executed`, after waiting briefly for it to include `wanted`.
    /// Returns `None` if the server is unavailable.
    fn executed_gtids(&self, wanted: GtidSet) -> BoxFuture<'_, Option<GtidSet>>;

    /// Waits briefly until the primary has executed all currently accepted transactions. Giving up
    /// is safe: if the primary is unreachable, the next primary executes all of them before it
    /// serves clients.
    fn wait_for_primary(&self) -> BoxFuture<'_, ()>;
}

const ER_CON_COUNT_ERROR: u16 = 1040;
/// How long consumers wait for the local mysqld to execute the next transaction, for example while
/// it restarts or its applier waits for a lock. After that the outage may be long, so consumers
/// that only read events continue without mysqld.
const SERVER_LAG_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which the local mysqld is polled while the feed runs ahead of it.
const RUN_AHEAD_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay between attempts to query a local mysqld that is unavailable.
const UNAVAILABLE_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a new SQL session waits for the local mysqld to execute all published transactions.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// Tracks which transactions the feed has published to consumers, and which of them the local
/// mysqld has executed. All consumers of a feed share one tracker.
pub(super) struct TransactionVisibilityTracker {
    server: Arc<dyn FeedServer>,
    state: Mutex<TransactionVisibilityState>,
    /// Held while querying the local mysqld, so that one query serves all waiting consumers.
    query_lock: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct TransactionVisibilityState {
    /// The GTIDs that any consumer may have received or seen in a query result.
    published: GtidSet,
    /// The `gtid_executed` of the local mysqld at the last query.
    executed: GtidSet,
    /// The number of consumer SQL sessions that are open on the local mysqld.
    sql_sessions: usize,
    /// A transaction that the local mysqld has not executed yet, and the time at which consumers
    /// began to wait for it.
    awaited: Option<(Gtid, Instant)>,
    /// Until this time, transactions are published without waiting for the local mysqld, provided
    /// that no SQL session is open.
    run_ahead_until: Option<Instant>,
}

impl TransactionVisibilityTracker {
    /// Creates a tracker that treats all of `accepted` as published, because the node may have
    /// published it before a restart.
    pub(super) fn new(server: Arc<dyn FeedServer>, accepted: &GtidSet) -> Arc<Self> {
        let state = TransactionVisibilityState {
            published: accepted.clone(),
            ..TransactionVisibilityState::default()
        };
        Arc::new(Self {
            server,
            state: Mutex::new(state),
            query_lock: tokio::sync::Mutex::default(),
        })
    }

    /// Returns whether the transaction may be sent to a consumer now, and if so records it as
    /// published.
    pub(super) fn try_publish(&self, gtid: Gtid) -> bool {
        let state = &mut *self.state.lock();
        let runs_ahead = state.sql_sessions == 0
            && state
                .run_ahead_until
                .is_some_and(|deadline| Instant::now() < deadline);
        let is_allowed = runs_ahead || state.executed.contains(gtid);
        if is_allowed {
            state.published.insert(gtid);
        }
        is_allowed
    }

    /// Waits until the transaction may be sent to a consumer, and records it as published.
    ///
    /// # Errors
    /// Fails if the local mysqld does not execute the transaction within [`SERVER_LAG_TIMEOUT`] while a
    /// consumer has a SQL session open.
    pub(super) async fn publish(&self, gtid: Gtid) -> Result<(), ServerError> {
        let started = Instant::now();
        while !self.try_publish(gtid) {
            let query_guard = self.query_lock.lock().await;
            // The query of the previous lock holder may have covered this transaction too.
            if self.try_publish(gtid) {
                break;
            }
            let executed = self.server.executed_gtids(GtidSet::from_iter([gtid])).await;
            let is_unavailable = executed.is_none();
            let is_blocked = self.record_executed(gtid, executed.unwrap_or_default());
            drop(query_guard);
            if is_blocked && started.elapsed() >= SERVER_LAG_TIMEOUT {
                return Err(server_lag_error());
            }
            if is_unavailable {
                sleep(UNAVAILABLE_RETRY_DELAY).await;
            }
        }
        Ok(())
    }

    /// Records the `gtid_executed` of the local mysqld, and lets the feed run ahead if mysqld has
    /// lagged for too long. Returns true if only open SQL sessions prevent the feed from running
    /// ahead.
    fn record_executed(&self, gtid: Gtid, executed: GtidSet) -> bool {
        let (state, now) = (&mut *self.state.lock(), Instant::now());
        state.executed = executed;
        let still_awaited = state
            .awaited
            .filter(|(awaited, _)| !state.executed.contains(*awaited));
        let next = (!state.executed.contains(gtid)).then_some((gtid, now));
        state.awaited = still_awaited.or(next);
        let is_late = state
            .awaited
            .is_some_and(|(_, since)| now.duration_since(since) >= SERVER_LAG_TIMEOUT);
        if is_late && state.sql_sessions == 0 && state.run_ahead_until.is_none() {
            tracing::info!(
                %gtid,
                timeout = ?SERVER_LAG_TIMEOUT,
                "local mysqld did not execute a transaction in time; feed consumers continue \
                 without it, but cannot run SQL queries until it catches up"
            );
        }
        state.run_ahead_until = is_late.then(|| now + RUN_AHEAD_POLL_INTERVAL);
        is_late && state.sql_sessions > 0
    }

    /// Returns the GTID set to report to a consumer as `gtid_executed`. Later queries on the local
    /// mysqld or on the primary see at least these transactions.
    pub(super) async fn publish_gtid_executed(
        &self,
        accepted: impl Fn() -> Arc<GtidSet>,
    ) -> Arc<GtidSet> {
        let executed = self.server.executed_gtids(GtidSet::new()).await;
        let position = {
            let (accepted, state) = (accepted(), &mut *self.state.lock());
            let position = match executed {
                Some(executed) => executed.intersection(&accepted),
                // No SQL session is open, and any later one first waits for mysqld to execute this
                // set.
                None if state.sql_sessions == 0 => GtidSet::clone(&accepted),
                // mysqld is going down. Open SQL sessions are known to see only the published set.
                None => state.published.clone(),
            };
            state.published.union(&position);
            position
        };
        self.server.wait_for_primary().await;
        Arc::new(position)
    }

    /// Records the GTIDs that a consumer had when it connected as published. It may have received
    /// them from another node's feed.
    pub(super) fn record_consumer_gtids(&self, executed: &GtidSet) {
        self.state.lock().published.union(executed);
    }

    /// Opens a SQL session on the local mysqld that sees all published transactions. This stays
    /// true for as long as the returned guard is held.
    ///
    /// # Errors
    /// Fails if the local mysqld is full or unavailable, or does not catch up in time.
    pub(super) async fn open_sql_session(
        self: &Arc<Self>,
    ) -> Result<(Connection, SqlSessionGuard), ServerError> {
        let slot =
            self.server.reserve_connection().await.ok_or_else(|| {
                ServerError::new(ER_CON_COUNT_ERROR, "08004", "Too many connections")
            })?;
        let mut server = self
            .server
            .connect()
            .await
            .ok_or_else(server_unavailable_error)?;
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        // Wait once before taking the guard. Otherwise a server that lags far behind would block
        // all consumers.
        let published = self.state.lock().published.clone();
        wait_until_executed(&mut server, &published, deadline).await?;
        let (guard, published) = self.register_sql_session(slot);
        wait_until_executed(&mut server, &published, deadline).await?;
        Ok((server, guard))
    }

    /// Registers a SQL session, after which only transactions that the local mysqld has executed
    /// are published. Returns the guard and the GTIDs published so far.
    fn register_sql_session(
        self: &Arc<Self>,
        slot: Box<dyn Send + Sync>,
    ) -> (SqlSessionGuard, GtidSet) {
        let mut state = self.state.lock();
        state.sql_sessions += 1;
        // The cached set may come from a different mysqld process than the one this session is
        // connected to.
        state.executed = GtidSet::new();
        let guard = SqlSessionGuard {
            tracker: Arc::clone(self),
            _connection_slot: slot,
        };
        (guard, state.published.clone())
    }
}

/// A guard that is held while a consumer has a SQL session on the local mysqld. It prevents the
/// feed from running ahead of that server.
pub(super) struct SqlSessionGuard {
    tracker: Arc<TransactionVisibilityTracker>,
    _connection_slot: Box<dyn Send + Sync>,
}

impl Drop for SqlSessionGuard {
    fn drop(&mut self) {
        self.tracker.state.lock().sql_sessions -= 1;
    }
}

/// Waits until mysqld has executed the published GTIDs, or fails at the deadline. The query runs in
/// the consumer's own session, because another session might be connected to a different mysqld
/// process.
async fn wait_until_executed(
    server: &mut Connection,
    published: &GtidSet,
    deadline: Instant,
) -> Result<(), ServerError> {
    if published.is_empty() {
        return Ok(());
    }
    let remaining_s = deadline
        .saturating_duration_since(Instant::now())
        .as_secs_f64();
    let sql = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{published}', {remaining_s:.3})");
    let result = server
        .query(&sql)
        .await
        .map_err(|_| server_unavailable_error())?;
    match result.scalar().as_deref() {
        Some("0") => Ok(()),
        _ => Err(retryable_error(
            "This node's MySQL server has not yet executed all transactions that its feed has \
             sent; try again or connect to another node",
        )),
    }
}

pub(super) fn server_unavailable_error() -> ServerError {
    retryable_error(
        "This node's MySQL server is unavailable for queries (see the node's log for the cause); \
         try again or connect to another node",
    )
}

/// Builds a retryable error (1205) for a local mysqld that is lagging or unavailable.
fn retryable_error(text: &str) -> ServerError {
    ServerError::new(ServerError::LOCK_WAIT_TIMEOUT, "HY000", text)
}

/// Builds the error for a dump that a lagging local mysqld has blocked for too long. It avoids
/// error 1236, after which a replica stops reconnecting.
fn server_lag_error() -> ServerError {
    let text = format!(
        "This node's MySQL server has not executed the next transaction for {} s, and the feed \
         cannot run ahead of it while consumers have SQL sessions open; try again or connect to \
         the feed of another node",
        SERVER_LAG_TIMEOUT.as_secs()
    );
    ServerError::new(ServerError::SERVER_SHUTDOWN, "08S01", text)
}
