//! Read/write splitting: on the split port, each read is offered to a replica before the primary.
//!
//! If a replica cannot return the same result as the primary, the primary executes the read
//! instead, and the client notices no difference.

mod keepalive;
mod replica;
mod selection;

use std::time::Duration;

use quorate_types::NodeId;

use super::error::{CloseReason, MigrationError, PreparedStatementError};
use super::pre_steps;
use super::relay::{FULL_PACKET_BYTES, SessionRelay};
use super::route::{CommandStage, PendingCommand, PreStep};
use super::state::setting_use;
use super::state::{FoundRowsSource, SessionState, found_rows_query};
use crate::backend::BackendPrimaryOrReplica;
use crate::backend::drain::DrainStage;
use crate::backend::port_kind::PortKind;
use crate::backend::proxy::Proxy;
use crate::backend::route::RoutingState;
use crate::gate::protocol::{LOOPBACK, RequestedSessionKind};
use crate::login::authenticate::ClientAccount;
use crate::packets::frames::HEADER_BYTES;
use crate::packets::protocol::{
    COM_CHANGE_USER, COM_QUERY, COM_RESET_CONNECTION, COM_STMT_CLOSE, COM_STMT_EXECUTE,
};
use crate::sql::split::{RouteTarget, route_statement};
use crate::sql::syntax::contains_ignore_case;
use crate::sql::transaction::TransactionRole;
use keepalive::PrimaryKeepalive;
use replica::{ReplicaReadOutcome, ReplicaSession};
use selection::ReplicaSelection;

/// Maximum length of a statement that may go to a replica. Longer statements are mostly data, and
/// are not parsed.
const MAX_READ_SQL_BYTES: usize = 64 << 10;

/// Sends the reads of one session to a replica.
pub(super) struct ReadRouter<'a> {
    replicas: ReplicaSelection<'a>,
    /// Set if a replica executed the session's last statement. Holds the primary's count of
    /// responses at that time: a later command such as `COM_PING` changes part of the diagnostics.
    last_read_at: Option<u64>,
    keepalive: PrimaryKeepalive,
}

impl<'a> ReadRouter<'a> {
    pub(super) fn new(proxy: &'a Proxy, port: &'a PortKind, account: &'a ClientAccount) -> Self {
        Self {
            replicas: ReplicaSelection::new(proxy, port, account),
            last_read_at: None,
            keepalive: PrimaryKeepalive::new(),
        }
    }

    /// Executes a command on a replica if possible. Returns the command if the primary must execute
    /// it instead.
    pub(super) async fn offer(
        &mut self,
        relay: &mut SessionRelay<'_>,
        mut command: Vec<u8>,
    ) -> Result<Option<PendingCommand>, CloseReason> {
        // The client may have requested an invalid freshness level.
        if let Some(Err(error)) = relay.port.freshness().map(|level| level.requested()) {
            let text = format!("Quorate: {error}. Reconnect to continue.");
            return Err(CloseReason::WithError("client", text));
        }
        let target = target_of(&command[HEADER_BYTES..], relay.state());
        let mut outcome = ReplicaReadOutcome::Declined;
        if target != RouteTarget::Primary {
            let has_attributes = relay.state().status.has_attributes();
            let prepared = &mut relay.tracker.state.prepared;
            let typed = prepared.with_param_types(command, has_attributes);
            let too_long = PreparedStatementError::ParameterTooLong;
            command = typed.ok_or(MigrationError::Prepared(too_long))?;
            if self.replica_for(relay, target, &command).await.is_some()
                && let Some(replica) = self.replicas.current()
            {
                outcome = replica
                    .execute(relay, &mut self.keepalive, &command)
                    .await?;
            }
        }
        let proxy = relay.proxy;
        match outcome {
            ReplicaReadOutcome::Forwarded => {
                proxy.parts.metrics.record_read("replica");
                self.on_replica_response(relay, target, &command);
                return Ok(None);
            }
            ReplicaReadOutcome::Declined => {}
            ReplicaReadOutcome::Failed => proxy.parts.metrics.record_read("primary"),
            ReplicaReadOutcome::Unavailable | ReplicaReadOutcome::Interrupted => {
                self.replicas.back_off();
                proxy.parts.metrics.record_read("primary");
            }
        }
        self.prepare_for_primary(relay, &command).await;
        let stage = match outcome {
            ReplicaReadOutcome::Interrupted => CommandStage::LeftByLostReplica,
            _ => CommandStage::LeftToPrimary,
        };
        Ok(Some(PendingCommand::new(command, stage)))
    }

    /// Closes the replica connection if its node shuts down or is unhealthy, because a restarted server would reuse its
    /// id. Returns the node of the replica connection that remains.
    pub(super) fn leave_stopping_replica(&mut self, proxy: &Proxy) -> Option<NodeId> {
        let node = self.replicas.current()?.node();
        if !proxy.route.borrow().serves_reads(node) {
            self.replicas.disconnect();
            return None;
        }
        Some(node)
    }

    /// Keeps serving reads from replicas while there is no primary. Returns when a new primary is
    /// known, or when a command needs the primary. That command is then `pending`.
    pub(super) async fn serve_without_primary(
        &mut self,
        relay: &mut SessionRelay<'_>,
        pending: &mut Option<PendingCommand>,
    ) -> Result<(), CloseReason> {
        let (mut route, lost) = (relay.proxy.route.subscribe(), relay.server.served_by);
        let is_replaced = |route: &RoutingState| {
            route.primary.is_some()
                && route.epoch.map(BackendPrimaryOrReplica::Primary) > Some(lost)
        };
        // A command that is being retried counts as in flight too.
        if !relay.tracker.framing.is_between_commands() || is_serving(relay.proxy, lost).await {
            return Ok(());
        }
        let is_for_replicas =
            |command: &PendingCommand| command.stage != CommandStage::LeftByLostReplica;
        while !is_replaced(&route.borrow_and_update())
            && pending.as_ref().is_none_or(is_for_replicas)
        {
            let command = match pending.take() {
                Some(command) => command.packet,
                None => {
                    tokio::select! {
                        biased;
                        _ = route.wait_for(is_replaced) => return Ok(()),
                        () = relay.proxy.drain.wait_for(DrainStage::Notice) => return Ok(()),
                        input = relay.client.wait_for_input() => input?,
                    }
                    relay.client.read_packet().await?
                }
            };
            relay.waiting.delay(&command, &relay.tracker.state);
            if let Some(mut command) = self.offer(relay, command).await? {
                command.on_delay();
                *pending = Some(command);
                break;
            }
            relay.waiting.end();
        }
        Ok(())
    }

    /// Returns a replica session on which this read gives the same result as on the primary.
    async fn replica_for(
        &mut self,
        relay: &mut SessionRelay<'_>,
        target: RouteTarget,
        command: &[u8],
    ) -> Option<&mut ReplicaSession> {
        if command.len() >= FULL_PACKET_BYTES || relay.state().status.is_transaction_lost() {
            return None;
        }
        if target == RouteTarget::PreviousServer {
            let was_last_command = self.last_read_at == Some(relay.state().response_count);
            return self.replicas.current().filter(|_| was_last_command);
        }
        let (state, payload) = (relay.state(), &command[HEADER_BYTES..]);
        if !state.may_read_from_replica() || setting_use::may_refuse(payload, state) {
            return None;
        }
        let lost = relay.server_lost();
        let (primary, state) = (&mut relay.server, &mut relay.tracker.state);
        if primary.fingerprint(state).is_none() {
            state.found_rows.invalidate();
            if unless_lost(lost, primary.read_fingerprint(state))
                .await
                .is_none()
            {
                primary.abandon();
            }
        }
        let text = state.sql_text(&command[HEADER_BYTES..])?;
        let fingerprint = primary.fingerprint(state);
        self.replicas.ready_for(text, state, fingerprint).await
    }

    /// Remembers a read that a replica has executed.
    fn on_replica_response(
        &mut self,
        relay: &mut SessionRelay<'_>,
        target: RouteTarget,
        command: &[u8],
    ) {
        let state = relay.state_mut();
        state.status.on_sending(TransactionRole::Work);
        if target == RouteTarget::Replica || is_query(command, state) {
            state.found_rows = FoundRowsSource::Replica;
        }
        self.last_read_at = Some(state.response_count);
    }

    /// Applies a command to the replicas where it concerns them too, and gives the primary the
    /// results of earlier replica reads that the command refers to.
    async fn prepare_for_primary(&mut self, relay: &mut SessionRelay<'_>, command: &[u8]) {
        let payload = &command[HEADER_BYTES..];
        match payload.first().copied() {
            Some(COM_STMT_CLOSE) => {
                return self.replicas.close_statement(relay.state(), command).await;
            }
            // The command resets the session, so the replica session must be reopened too.
            Some(COM_CHANGE_USER) => self.replicas.disconnect(),
            Some(COM_QUERY | COM_STMT_EXECUTE | COM_RESET_CONNECTION) => {}
            _ => return,
        }
        self.keepalive.on_used();
        let (state, last_read_at) = (relay.state(), self.last_read_at.take());
        let info = state.analyze(payload);
        if state.found_rows.must_copy_for(&info) || last_read_at.is_some() && info.reads_diagnostics
        {
            let was_last_command = last_read_at == Some(state.response_count);
            let has_warnings = self.copy_found_rows(relay).await;
            if !was_last_command || has_warnings != Some(false) {
                relay.tracker.continuity.lose_statement();
            }
        }
    }

    /// Copies the value of `FOUND_ROWS()` from the replica to the primary. Returns whether the
    /// replica's last statement had warnings, which cannot be copied, or `None` after a failure.
    async fn copy_found_rows(&mut self, relay: &mut SessionRelay<'_>) -> Option<bool> {
        if relay.state().found_rows != FoundRowsSource::Replica {
            return None;
        }
        // Reading the value overwrites it on the replica.
        relay.state_mut().found_rows = FoundRowsSource::Unknown;
        let (count, has_warnings) = self.replicas.read_last_results().await?;
        set_found_rows(relay, count).await?;
        relay.state_mut().found_rows = FoundRowsSource::CurrentServer;
        Some(has_warnings)
    }
}

/// Chooses the server for a command, based only on its SQL text and whether it opens a cursor.
fn target_of(payload: &[u8], state: &SessionState) -> RouteTarget {
    const CURSOR: u8 = 7;
    let opens_cursor = payload.first() == Some(&COM_STMT_EXECUTE)
        && payload.get(5).is_none_or(|flags| flags & CURSOR != 0);
    // A hint can enable this setting, which makes a read depend on the session's last insert.
    let may_read_insert_id = |text: &[u8]| contains_ignore_case(text, b"sql_auto_is_null");
    match state.sql_text(payload) {
        Some(text)
            if !opens_cursor && text.len() <= MAX_READ_SQL_BYTES && !may_read_insert_id(text) =>
        {
            route_statement(text, state.dialect())
        }
        _ => RouteTarget::Primary,
    }
}

fn is_query(command: &[u8], state: &SessionState) -> bool {
    state.analyze(&command[HEADER_BYTES..]).kind.is_query()
}

/// Sets the value of `FOUND_ROWS()` on the primary, which then has the diagnostics of a query
/// without warnings. The replica's query is not repeated, because the data may have changed.
async fn set_found_rows(relay: &mut SessionRelay<'_>, count: u64) -> Option<()> {
    let sql = found_rows_query(count)?;
    // The query would consume the changes that the server has yet to report after an error.
    if relay.state().status.is_stale() {
        pre_steps::run(PreStep::RefreshState, relay).await.ok()?;
    }
    let result = unless_lost(relay.server_lost(), relay.server.query_row(&sql)).await;
    if result.is_none() {
        relay.server.abandon();
    }
    result?.ok().map(drop)
}

/// Runs an exchange with the primary until that server is lost. After `None`, the caller must abandon
/// the connection, and the next command then detects the loss.
async fn unless_lost<T>(
    lost: impl Future<Output = ()>,
    exchange: impl Future<Output = std::io::Result<T>>,
) -> Option<T> {
    tokio::select! {
        biased;
        () = lost => None,
        result = exchange => result.ok(),
    }
}

/// Returns whether the session's primary is still serving, which means that it closed only this
/// connection.
async fn is_serving(proxy: &Proxy, lost: BackendPrimaryOrReplica) -> bool {
    let route = proxy.route.borrow().clone();
    let is_same_epoch = route.epoch.map(BackendPrimaryOrReplica::Primary) == Some(lost);
    let Some(primary) = route.primary.filter(|_| is_same_epoch) else {
        return false;
    };
    let purpose = RequestedSessionKind::ReadWrite;
    let gate = proxy.connect_to_gate(primary, Some(LOOPBACK), purpose, Duration::ZERO);
    gate.await.is_ok()
}
