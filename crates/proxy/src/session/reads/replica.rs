//! The replica connection of a session on the split port: keeps its settings and its data as recent
//! as those that the client knows, and forwards its responses.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use quorate_types::{NodeId, ReadFreshness};
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, timeout};

use super::keepalive::PrimaryKeepalive;
use crate::ServerDependentViewNames;
use crate::backend::proxy::Proxy;
use crate::fresh::session::SessionReadFreshness;
use crate::packets::frames::HEADER_BYTES;
use crate::packets::protocol::COM_RESET_CONNECTION;
use crate::packets::protocol_tracker::PacketObserver;
use crate::packets::response::{ExpectedPacket, error_code};
use crate::session::crash_check::ServerLoss;
use crate::session::error::{CloseReason, ReplicaReadError};
use crate::session::fingerprint::SettingsFingerprint;
use crate::session::relay::SessionRelay;
use crate::session::replay::{ReplayTarget, replay_settings};
use crate::session::server::BackendSession;
use crate::session::state::{SessionState, statement_id};
use crate::session::statement_ids::{StatementIdMap, is_connection_error};
use crate::sql::SqlDialect;

/// Maximum number of bytes of a replica's response to buffer while it may still turn out to be an
/// error, after which the primary would execute the read.
const BUFFERED_RESPONSE_BYTES: usize = 16 << 10;
/// How long a read waits for the replica to catch up before the primary executes it instead.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(100);
/// Timeout for all the preparation of a read, including a login on another replica.
pub(super) const READY_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum interval between reloads of a replica's server-dependent view names. They are reloaded
/// when a query matches one, because the name may refer to a table by now.
const VIEW_RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The result of offering a read to a replica.
pub(super) enum ReplicaReadOutcome {
    Forwarded,
    /// No replica was ready, or it cannot prepare this statement.
    Declined,
    /// The replica returned an error, which was not forwarded to the client.
    Failed,
    /// The connection was lost before this read.
    Unavailable,
    /// The connection was lost during this read, which may be retried.
    Interrupted,
}

/// A connection to a replica that mirrors the settings of the client's session on the primary.
pub(super) struct ReplicaSession {
    server: BackendSession,
    /// The replica's views whose rows may differ from those on the primary, as loaded at
    /// `views_loaded_at`.
    local_views: Arc<ServerDependentViewNames>,
    views_loaded_at: Instant,
    /// How many of the session's settings have been replayed on the replica.
    settings_count: u64,
    /// The session's observation count that this replica is known to have caught up with. `None` if
    /// the session may have seen newer data on another replica.
    caught_up_to: Option<u64>,
}

impl ReplicaSession {
    /// Wraps a new session that has the settings of `state`. `has_read` is whether the client has
    /// read from another replica.
    pub(super) fn new(
        server: BackendSession,
        local_views: Arc<ServerDependentViewNames>,
        state: &SessionState,
        has_read: bool,
    ) -> Self {
        Self {
            server,
            local_views,
            views_loaded_at: Instant::now(),
            settings_count: state.settings.count(),
            caught_up_to: (!has_read).then_some(0),
        }
    }

    pub(super) fn node(&self) -> NodeId {
        self.server.served_by.node()
    }

    pub(super) fn local_views(&self) -> Arc<ServerDependentViewNames> {
        self.local_views.clone()
    }

    /// Returns whether the replica is healthy, and can still be given the session's settings.
    pub(super) fn is_usable(&self, proxy: &Proxy, state: &SessionState) -> bool {
        let is_healthy = proxy.route.borrow().healthy_replicas.contains(&self.node());
        is_healthy && state.settings.can_replay_from(self.settings_count)
    }

    /// Returns whether a query may read a view whose rows on this replica may differ from those on
    /// the primary.
    pub(super) async fn may_read_local_view(
        &mut self,
        text: &[u8],
        dialect: SqlDialect,
        freshness: &SessionReadFreshness,
    ) -> bool {
        if self.local_views.may_be_read_by(text, dialect)
            && self.views_loaded_at.elapsed() > VIEW_RELOAD_INTERVAL
        {
            let loaded = timeout(READY_TIMEOUT, freshness.local_views(self.node())).await;
            if let Ok(Ok(local_views)) = loaded {
                self.local_views = local_views;
            }
            self.views_loaded_at = Instant::now();
        }
        self.local_views.may_be_read_by(text, dialect)
    }

    /// Replays the settings that the session has changed since the last read, and returns their
    /// fingerprint on this replica.
    pub(super) async fn replay_settings(
        &mut self,
        state: &SessionState,
    ) -> Result<Option<SettingsFingerprint>, ReplicaReadError> {
        if self.settings_count != state.settings.count() {
            let new = state.settings.commands_after(self.settings_count);
            replay_settings(&mut self.server, state, &new, ReplayTarget::Replica).await?;
            if new.contains(&vec![COM_RESET_CONNECTION]) {
                self.server.statement_ids = StatementIdMap::default();
            }
            self.settings_count = state.settings.count();
        }
        if self.server.fingerprint(state).is_none() {
            self.server.read_fingerprint(state).await?;
        }
        Ok(self.server.fingerprint(state))
    }

    /// Waits until the replica has applied all the data that the client has seen, and meets the
    /// session's freshness level. The inner error explains why it did not catch up in time.
    pub(super) async fn catch_up(
        &mut self,
        state: &SessionState,
        freshness: &SessionReadFreshness,
    ) -> io::Result<Result<(), ReplicaReadError>> {
        let (node, connected_at) = (self.node(), self.server.connected_at);
        let observed = state.commits.observed();
        let requested = match freshness.requested() {
            Ok(requested) => requested,
            Err(error) => return Ok(Err(error.into())),
        };
        let last_commit = observed.last_commit.filter(|_| self.caught_up_to.is_some());
        let requested = match last_commit {
            _ if self.caught_up_to == Some(observed.count) => requested,
            None => ReadFreshness::LINEARIZABLE,
            Some(gtid) => {
                let seconds = CATCH_UP_TIMEOUT.as_secs_f64();
                let sql = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{gtid}', {seconds})");
                let waited: Option<u64> = self.server.query_value(&sql).await?;
                if waited != Some(0) {
                    return Ok(Err(ReplicaReadError::CommitNotApplied { node }));
                }
                requested
            }
        };
        let result = freshness
            .wait(node, connected_at, requested, CATCH_UP_TIMEOUT)
            .await;
        if result.is_ok() {
            self.caught_up_to = Some(observed.count);
        }
        Ok(result.map_err(ReplicaReadError::Freshness))
    }

    /// Returns the value of `FOUND_ROWS()`, and whether the last statement had warnings. The first
    /// query keeps that value.
    pub(super) async fn read_last_results(&mut self) -> io::Result<Option<(u64, bool)>> {
        let warning = self.server.query_row("SHOW WARNINGS LIMIT 1").await?;
        let sql = "SELECT CAST(FOUND_ROWS() AS BINARY) LIMIT 1";
        let count: Option<u64> = self.server.query_value(sql).await?;
        Ok(count.zip(warning.ok().map(|row| !row.is_empty())))
    }

    /// Sends a command with this replica's statement id. Returns `false` if it was not sent,
    /// because the replica cannot prepare the statement with the same meaning. The connection
    /// remains usable for other statements then.
    pub(super) async fn send(&mut self, state: &SessionState, command: &[u8]) -> io::Result<bool> {
        if let Some(id) = statement_id(&command[HEADER_BYTES..])
            && !self.server.statement_ids.contains(id)
            && !state.has_same_meaning(id)
        {
            return Ok(false);
        }
        let translated = match self.server.translate(state, command).await {
            Ok(Some(translated)) => translated,
            Err(error) if is_connection_error(&error) => return Err(error),
            Ok(None) | Err(_) => return Ok(false),
        };
        self.server.write(&translated).await.map(|()| true)
    }

    /// Executes a read and forwards its response to the client, unless the response starts with an
    /// error that the primary might not return.
    pub(super) async fn execute(
        &mut self,
        relay: &mut SessionRelay<'_>,
        keepalive: &mut PrimaryKeepalive,
        command: &[u8],
    ) -> Result<ReplicaReadOutcome, CloseReason> {
        let (proxy, metrics, node) = (relay.proxy, relay.tracker.metrics, self.node());
        // The only unsolicited packet that a server sends is the error with which it closes the
        // connection.
        if self.server.io.read(&mut [0]).now_or_never().is_some() {
            return Ok(ReplicaReadOutcome::Unavailable);
        }
        match self.send(relay.state(), command).await {
            Ok(true) => {}
            Ok(false) => return Ok(ReplicaReadOutcome::Declined),
            Err(_) => return Ok(ReplicaReadOutcome::Unavailable),
        }
        let (sent_at, mut framing) = (Instant::now(), relay.tracker.framing.clone());
        framing.client_sent(command);
        let mut buffered = Vec::with_capacity(BUFFERED_RESPONSE_BYTES);
        let mut probe = ReplicaResponseInspector::default();
        while !probe.has_started && buffered.len() < BUFFERED_RESPONSE_BYTES {
            let offset = buffered.len();
            let read = self.read_response(proxy, &mut buffered);
            if keepalive.during(proxy, &mut relay.server, read).await == 0 {
                let loss = ServerLoss::examine(proxy, node, &mut self.server.io).await;
                return match loss.allows_retry(proxy, self.server.connection_id, sent_at) {
                    true => Ok(ReplicaReadOutcome::Interrupted),
                    false => Err(CloseReason::REPLICA_READ_LOST),
                };
            }
            framing.observe_server_bytes(&buffered[offset..], &mut probe);
            if probe.has_failed {
                return Ok(ReplicaReadOutcome::Failed);
            }
        }
        metrics.to_server.inc_by(command.len() as u64);
        relay.tracker.framing = framing;
        loop {
            let write = relay.client.write(&buffered);
            keepalive.during(proxy, &mut relay.server, write).await?;
            metrics.to_client.inc_by(buffered.len() as u64);
            if relay.tracker.framing.is_between_commands() {
                return Ok(ReplicaReadOutcome::Forwarded);
            }
            buffered.clear();
            let read = self.read_response(proxy, &mut buffered);
            if keepalive.during(proxy, &mut relay.server, read).await == 0 {
                return Err(CloseReason::REPLICA_READ_LOST);
            }
            relay.tracker.framing.server_sent(&buffered);
        }
    }

    /// Reads more of the response, and returns the number of bytes. Returns 0 if the connection
    /// ends or the replica becomes unhealthy.
    async fn read_response(&mut self, proxy: &Proxy, buffered: &mut Vec<u8>) -> usize {
        let served_by = self.server.served_by;
        tokio::select! {
            biased;
            () = proxy.wait_until_backend_lost(served_by) => 0,
            count = self.server.io.read_buf(buffered) => count.unwrap_or(0),
        }
    }
}

/// Inspects the start of a replica's response to decide whether it can be forwarded to the client.
#[derive(Default)]
struct ReplicaResponseInspector {
    has_started: bool,
    has_failed: bool,
}

impl PacketObserver for ReplicaResponseInspector {
    fn on_response(&mut self, head: &[u8], before: ExpectedPacket, after: ExpectedPacket) {
        /// Errors that the client must receive: the query was killed, or exceeded the session's
        /// maximum execution time.
        const FORWARDED_ERRORS: [u16; 2] = [1317, 3024];
        self.has_failed |= error_code(head).is_some_and(|code| !FORWARDED_ERRORS.contains(&code));
        self.has_started |= after.is_response_complete() || before == ExpectedPacket::Rows;
    }
}
