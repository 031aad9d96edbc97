//! Migrates a session after its server is lost, and moves a read-only session from the primary back
//! to a replica.
//!
//! The client keeps its connection to the proxy. An open transaction begins again if it is still
//! empty, and is lost otherwise. If a commit received no response, the Raft log shows whether it was
//! accepted.

mod cancelled;
mod outcome;
mod rebuilt_response;
mod retry;
#[cfg(test)]
mod testing;

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{OptionFuture, join};
use quorate_types::LogIndex;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::crash_check::ServerLoss;
use super::error::{CloseReason, LoginFailure, MigrationError};
use super::refusal::send_ok;
use super::relay::SessionRelay;
use super::relogin::Relogin;
use super::route::{CommandStage, PendingCommand};
use crate::LoggedCommit;
use crate::backend::BackendPrimaryOrReplica;
use crate::backend::find_read_backend::{ReadBackendPreference, find_read_backend};
use crate::backend::port_kind::{PortKind, is_primary_alive};
use crate::backend::proxy::Proxy;
use crate::backend::route::RoutingState;
use crate::login::authenticate::ClientAccount;
use cancelled::wait_for_cancellation;
use outcome::{PlannedResponse, plan_response, respond_from_log};

/// Delay before an idle session migrates, so that sessions with waiting clients log in to the new
/// primary first.
const IDLE_MIGRATION_DELAY: Duration = Duration::from_secs(1);
/// The time in which a node begins a switchover after `offline_mode` has closed its server's sessions.
const CLOSE_CHECK_DELAY: Duration = Duration::from_millis(300);
/// How long a read-only session stays on the primary before it may move back to a replica. A
/// replica that has just returned is usually busy at first.
const REPLICA_RETURN_DELAY: Duration = Duration::from_secs(5);

/// Moves one session from server to server.
pub(super) struct Migration<'a> {
    proxy: &'a Proxy,
    port: &'a PortKind,
    relogin: Relogin<'a>,
    /// When the session last tried to move back to a replica.
    replica_searched_at: Option<Instant>,
}

impl<'a> Migration<'a> {
    pub(super) fn new(proxy: &'a Proxy, port: &'a PortKind, account: &'a ClientAccount) -> Self {
        Self {
            proxy,
            port,
            relogin: Relogin::new(proxy, port, account),
            replica_searched_at: None,
        }
    }

    /// Connects to the next server, restores the session state there, and responds to any command
    /// that was in flight. If that command is to be retried instead, it becomes `pending`.
    pub(super) async fn migrate(
        &self,
        relay: &mut SessionRelay<'_>,
        pending: &mut Option<PendingCommand>,
    ) -> Result<(), CloseReason> {
        relay.tracker.has_left_stale_replica = self
            .port
            .freshness()
            .is_some_and(|freshness| freshness.has_timed_out());
        let is_retry = pending.as_ref().is_some_and(PendingCommand::is_retry);
        let response = plan_response(&mut relay.tracker, is_retry);
        let response = response.map_err(|obstacle| self.explain(obstacle))?;
        let is_idle = matches!(response, PlannedResponse::Nothing)
            && pending.is_none()
            && !relay.client.has_buffered_input();
        // A replica that the proxy has left because of its lag may catch up during the delay below.
        // It must not look as if it had closed the session.
        let is_evicted = match relay.server.served_by {
            BackendPrimaryOrReplica::Replica(node) => {
                is_idle && !self.proxy.route.borrow().serves_reads(node)
            }
            BackendPrimaryOrReplica::Primary(_) => false,
        };
        let permits = &self.proxy.migration.idle_migration_permits;
        let delay = self.delay_idle_migration(relay.server.served_by);
        let _permit = match is_idle {
            true => tokio::select! {
                biased;
                permit = delay.then(|()| permits.acquire()) => permit.ok(),
                input = relay.client.wait_for_input() => input.map(|()| None)?,
            },
            false => None,
        };
        // All idle sessions wait above at the same time, so they must not allocate this future yet.
        Box::pin(self.reconnect(relay, pending, response, is_evicted)).await
    }

    /// Names the freshness requirement instead of `obstacle`, if that has made a read-only session leave its replica.
    fn explain(&self, obstacle: MigrationError) -> CloseReason {
        let freshness = self.port.read_only_freshness();
        match freshness.and_then(|freshness| freshness.close_reason()) {
            Some(cause) => {
                let text = format!("Quorate: {cause}. Reconnect to try again.");
                CloseReason::WithError(self.port.server_lost_error().0, text)
            }
            None => obstacle.into(),
        }
    }

    /// Ends early if the primary has closed the session, as after `KILL` or `wait_timeout`, so that a pool soon
    /// learns of that.
    async fn delay_idle_migration(&self, lost: BackendPrimaryOrReplica) {
        let wait_for_close = async {
            sleep(CLOSE_CHECK_DELAY).await;
            let permit = self.proxy.migration.idle_migration_permits.acquire().await;
            if !Box::pin(is_primary_alive(self.proxy, lost)).await {
                drop(permit);
                std::future::pending().await
            }
        };
        // The delay ends for all sessions at once, so it is polled first. Otherwise each session that waits for a
        // permit would still get one, and begin a connection to the old primary only to abandon it.
        tokio::select! {
            biased;
            () = sleep(IDLE_MIGRATION_DELAY) => {}
            () = wait_for_close => {}
        }
    }

    async fn reconnect(
        &self,
        relay: &mut SessionRelay<'_>,
        pending: &mut Option<PendingCommand>,
        response: PlannedResponse,
        is_evicted: bool,
    ) -> Result<(), CloseReason> {
        let (lost, connection) = (relay.server.served_by, relay.server.connection_id);
        let (state, sent_after) = (&relay.tracker.state, relay.tracker.sent_after);
        let peer = relay.client.peer();
        let credential = self.relogin.credential().map_err(MigrationError::Login)?;
        let needs_log = matches!(response, PlannedResponse::FromLog(_));
        let migration = async {
            let server = self
                .relogin
                .connect(peer, (!is_evicted).then_some(lost), &credential, state)
                .await?;
            let accepted = match needs_log {
                true => self.accepted_commits(lost, connection, sent_after).await,
                false => None,
            };
            Ok::<_, MigrationError>((server, accepted))
        };
        let is_retryable = needs_log && retry::retryable_command(state).is_some();
        let may_be_cause = is_retryable && !retry::cannot_crash_server(state);
        let loss = OptionFuture::from(
            may_be_cause
                .then(|| ServerLoss::examine(self.proxy, lost.node(), &mut relay.server.io)),
        );
        let expects_command = pending.is_none() && relay.tracker.framing.is_between_commands();
        let (client, waiting) = (&mut relay.client, &mut relay.waiting);
        let client_closed = async {
            if expects_command && client.wait_for_input().await.is_ok() {
                waiting.delay(client.buffered_input(), state);
            }
            client.wait_for_close().await
        };
        let (migrated, loss) = tokio::select! {
            biased;
            reason = client_closed => return Err(reason),
            both = join(migration, loss) => both,
        };
        let (server, accepted) = migrated?;
        let writer = relay.server.ticketed();
        relay.switch_server(server);
        match response {
            PlannedResponse::Nothing if expects_command && relay.client.has_buffered_input() => {
                let packet = relay.client.read_packet().await?;
                *pending = Some(PendingCommand::new(packet, CommandStage::New));
            }
            PlannedResponse::Nothing => {}
            PlannedResponse::Ok(sequence) => send_ok(relay, sequence).await?,
            PlannedResponse::FromLog(sequence) => {
                if accepted.is_some() {
                    wait_for_cancellation(relay, lost, connection).await?;
                }
                let sent_at = relay.tracker.sent_at;
                let may_retry =
                    loss.is_none_or(|loss| loss.allows_retry(self.proxy, connection, sent_at));
                if let Some(packet) =
                    respond_from_log(relay, sequence, accepted, may_retry, writer).await?
                {
                    *pending = Some(PendingCommand::new(packet, CommandStage::Retry));
                }
            }
        }
        if let Some(command) = pending {
            relay.delay(command);
        }
        relay.tracker.on_migrated();
        restart_empty_transaction(relay).await
    }

    /// Returns the final list of a lost connection's accepted transactions after a log index, or
    /// `None` if it is unknown.
    async fn accepted_commits(
        &self,
        lost: BackendPrimaryOrReplica,
        connection: u32,
        after: LogIndex,
    ) -> Option<Vec<LoggedCommit>> {
        let BackendPrimaryOrReplica::Primary(epoch) = lost else {
            // A replica commits nothing for its clients.
            return Some(Vec::new());
        };
        let outcomes = &self.proxy.parts.outcomes;
        let lookup = outcomes.accepted_commits(epoch, connection, after);
        if self.port.is_writable() {
            return lookup.await;
        }
        // The lookup waits for the end of the epoch, but a read-only session can leave a primary whose epoch continues.
        let limit = self.proxy.parts.settings.connection_wait;
        timeout(limit, lookup).await.ok().flatten()
    }

    /// Waits until a read-only session that fell back to the primary may search for a replica
    /// again. The returned permit limits how many search at once. Never resolves for other
    /// sessions. Cancellation safe.
    pub(super) async fn wait_for_replica(
        &self,
        served_by: BackendPrimaryOrReplica,
        connected_at: Instant,
    ) -> SemaphorePermit<'a> {
        let proxy: &'a Proxy = self.proxy;
        if !self.port.is_writable() && matches!(served_by, BackendPrimaryOrReplica::Primary(_)) {
            let since = connected_at.max(self.replica_searched_at.unwrap_or(connected_at));
            sleep_until(since + REPLICA_RETURN_DELAY).await;
            let has_replica = RoutingState::has_replica_for_applications;
            if proxy.route.subscribe().wait_for(has_replica).await.is_ok()
                && let Ok(permit) = proxy.migration.idle_migration_permits.acquire().await
            {
                return permit;
            }
        }
        std::future::pending().await
    }

    /// Moves a read-only session from the primary to a replica. The session stays if no replica is
    /// available, or if it is busy or pinned.
    pub(super) async fn move_to_replica(&mut self, relay: &mut SessionRelay<'_>) {
        self.replica_searched_at = Some(Instant::now());
        let (state, peer) = (&relay.tracker.state, relay.client.peer());
        let is_idle = relay.tracker.framing.is_between_commands() && !state.status.in_transaction();
        if !is_idle || state.migration_blocker().is_some() || state.connection_id.was_read() {
            return;
        }
        let (freshness, search) = (self.port.freshness(), ReadBackendPreference::ReplicasOnly);
        let Ok(backend) = find_read_backend(self.proxy, peer, freshness, search).await else {
            return;
        };
        let Ok(credential) = self.relogin.credential() else {
            return;
        };
        let opened = self.relogin.open(backend, &credential, state).await;
        if let Ok(server) = opened {
            relay.switch_server(server);
            relay.tracker.on_migrated();
        }
    }
}

/// Begins the session's transaction again on its new server, if it has one that is still empty.
async fn restart_empty_transaction(relay: &mut SessionRelay<'_>) -> Result<(), CloseReason> {
    let Some(begin) = relay.state().status.empty_transaction() else {
        return Ok(());
    };
    relay.tracker.skip_freshness_waits(true);
    let lost = relay.server_lost();
    let is_accepted = tokio::select! {
        biased;
        result = relay.server.set(begin) => result.ok(),
        () = lost => None,
    };
    match is_accepted {
        Some(true) => {}
        Some(false) => return Err(MigrationError::Login(LoginFailure::SettingRejected).into()),
        // No statement can reach this server now, and the next step migrates the session again.
        None => relay.server.abandon(),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::future::join_all;
    use parking_lot::Mutex;
    use quorate_types::NodeId;

    use super::*;
    use crate::backend::proxy::ProxySettings;
    use crate::testing::{TestCluster, account, epoch, gate_port};

    #[tokio::test(start_paused = true)]
    async fn idle_sessions_do_not_flood_a_slow_gate() {
        let cluster = TestCluster::start(2, ProxySettings::default()).await;
        cluster.make_primary(2, 1);
        let accepted = Arc::<Mutex<Vec<_>>>::default();
        let unanswered = Arc::clone(&accepted);
        let slow_gate = move |io| {
            unanswered.lock().push(io);
            async {}
        };
        cluster.net.serve(&gate_port(NodeId(2)), slow_gate).await;
        let (port, account) = (PortKind::ReadWrite, account(0, 0));
        let migration = Migration::new(&cluster.node(1).proxy, &port, &account);
        let lost = BackendPrimaryOrReplica::Primary(epoch(1));
        join_all((0..20).map(|_| migration.delay_idle_migration(lost))).await;
        sleep(IDLE_MIGRATION_DELAY).await;
        assert_eq!(accepted.lock().len(), 2);
    }
}
