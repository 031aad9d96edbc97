//! The main loop of a client session, which survives a failover or switchover by migrating to
//! another server, unless it is pinned. Without session migration, every session is pinned.
//!
//! A command takes this path:
//!
//! 1. The pump asks [`route::route`] about it. Most commands are forwarded at once, and their bytes
//!    never leave the pump's buffers.
//! 2. Any other command becomes *pending*. [`ClientSession::step`] performs the action that the
//!    same function returns, and repeats that until the command is sent or has its response.
//! 3. If the server is lost, [`ClientSession::recover`] migrates the session. A pending command
//!    continues on the next server. The Raft log decides the outcome of a command that was sent.
//!
//! Before each step, [`SessionDrain::check`] decides whether the session leaves for a shutdown.
//!
//! Only the waits in [`ClientSession::forward`] race with the pump. Every other step runs to
//! completion, unless the server that it talks to is abandoned or the session is closed.

mod auto_increment;
mod binlog_dump;
mod binlog_guard;
mod change_user;
mod client;
mod closing;
mod continuity;
mod crash_check;
mod definition_guard;
mod drain;
mod error;
mod fingerprint;
mod first_login;
mod kill;
mod migration;
mod opaque;
mod pause;
mod pre_steps;
mod reads;
mod refusal;
mod relay;
mod relogin;
mod replay;
mod route;
mod schema_change;
#[cfg(test)]
mod search;
mod server;
mod setting_guard;
mod snapshot;
mod state;
mod statement_ids;
mod table_definition;
mod tracker;
mod waiting_command;

use futures_util::future::join;
use quorate_net::BoxIo;

use crate::Cancellation;
use crate::backend::BackendConnection;
use crate::backend::drain::{DrainStage, SHUTDOWN_LABEL};
use crate::backend::port_kind::{PortKind, is_primary_alive};
use crate::backend::proxy::Proxy;
use crate::login::authenticate::ClientAccount;
use crate::packets::disconnect::LOGIN_LOST;
use crate::packets::error_packet;
use crate::packets::frames::HEADER_BYTES;
use crate::packets::protocol::COM_BINLOG_DUMP;
use crate::pump::ForwardingStopReason;
use crate::rare_event::rare_event;
pub(crate) use drain::refusal_message;
use drain::{Departure, SessionActivity, SessionDrain};
use error::{CloseReason, Interrupt, MigrationError};
use first_login::FirstLogin;
use migration::Migration;
use reads::ReadRouter;
use refusal::{reject_unsent, report_cancellation, respond_in_lost_transaction};
use relay::SessionRelay;
use relogin::Relogin;
use route::{Action, CommandStage, Delivery, PendingCommand, PreStep};
use schema_change::SchemaChanges;
use state::setting_use::SettingRisk;

const NO_BINLOG_DUMP: &str = "Quorate: this proxy serves no binlog. Connect to the feed of a node, or to its read-write port";
const NO_BINLOG_POSITION: &str = "Quorate: a binlog position is valid on one server only, and the primary can change. \
    Request the binlog by GTIDs, as gh-ost does with --gtid";

/// Serves one client connection until it is closed. `may_reserve` allows it a connection for administrators.
pub(crate) async fn serve_session(
    proxy: &Proxy,
    client: BoxIo,
    backend: BackendConnection,
    port: PortKind,
    may_reserve: bool,
) {
    if let Some(freshness) = port.read_only_freshness() {
        freshness.mark_has_read();
    }
    let metrics = port.metrics(proxy);
    let open_session = metrics.track_session();
    let mut relay = SessionRelay::new(proxy, &port, client, backend);
    // The futures of rare steps are boxed, so that they take no memory in an idle session.
    let login = tokio::select! {
        biased;
        login = Box::pin(first_login::log_in(&mut relay, may_reserve)) => login,
        reason = wait_for_login_deadline(proxy) => Err(reason),
    };
    let reason = match login {
        Ok(FirstLogin::Complete(account)) => ClientSession::new(&mut relay, &account).run().await,
        Ok(FirstLogin::Opaque(login)) => Box::pin(opaque::forward(&mut relay, &login)).await,
        Err(CloseReason::ServerLost) => {
            CloseReason::WithError(port.server_lost_error().0, LOGIN_LOST.to_owned())
        }
        Err(reason) => reason,
    };
    drop(open_session);
    metrics.record_close(reason.label(&port));
    closing::close(relay, reason).await;
}

/// Waits until a node that shuts down gives up its unfinished logins.
async fn wait_for_login_deadline(proxy: &Proxy) -> CloseReason {
    proxy.drain.wait_for_login_deadline().await;
    CloseReason::WithError(SHUTDOWN_LABEL, refusal_message(proxy.parts.node))
}

/// Reads the session's settings while no command is pending.
async fn read_settings(relay: &mut SessionRelay<'_>) -> Result<(), Interrupt> {
    relay.tracker.skip_freshness_waits(true);
    pre_steps::run(PreStep::ReadSettings, relay).await
}

/// The components of a session whose client has logged in.
struct ClientSession<'s, 'p> {
    relay: &'s mut SessionRelay<'p>,
    account: &'s ClientAccount,
    pending: Option<PendingCommand>,
    migration: Migration<'s>,
    /// Set only on the split port.
    reads: Option<ReadRouter<'s>>,
    schema_changes: SchemaChanges<'s>,
    drain: SessionDrain<'p>,
}

impl<'s, 'p> ClientSession<'s, 'p> {
    fn new(relay: &'s mut SessionRelay<'p>, account: &'s ClientAccount) -> Self {
        let (proxy, port) = (relay.proxy, relay.port);
        Self {
            relay,
            account,
            pending: None,
            migration: Migration::new(proxy, port, account),
            reads: matches!(port, PortKind::Split(_))
                .then(|| ReadRouter::new(proxy, port, account)),
            schema_changes: SchemaChanges::new(proxy, account),
            drain: SessionDrain::new(proxy, port),
        }
    }

    async fn run(&mut self) -> CloseReason {
        let mut result = Box::pin(self.finish_login()).await;
        let reason = loop {
            match result {
                Ok(()) => {}
                Err(Interrupt::ServerLost) => {
                    if let Err(reason) = Box::pin(self.recover()).await {
                        break reason;
                    }
                }
                Err(Interrupt::Close(reason)) => break reason,
            }
            if cfg!(debug_assertions) {
                self.assert_invariants();
            }
            result = self.step().await;
        };
        Box::pin(self.schema_changes.cancel(reason, self.relay.port)).await
    }

    /// Panics if the transaction or the pending command is in a state that no step may leave behind.
    fn assert_invariants(&self) {
        let tracker = &self.relay.tracker;
        tracker.state.status.assert_invariants();
        if let Some(command) = &self.pending {
            assert_eq!(command.is_retry(), !tracker.framing.is_between_commands());
        }
    }

    /// Looks up the session's account and reads its settings, both before its first command. They
    /// use different connections, and so run at the same time.
    async fn finish_login(&mut self) -> Result<(), Interrupt> {
        let relay = &mut *self.relay;
        let proxy = relay.proxy;
        // A switchover would cancel the lookup.
        relay.tracker.pause.set_busy(true);
        let relogin = Relogin::new(proxy, relay.port, self.account);
        let lookup = relogin.record_account(relay.server.served_by);
        let settings = async {
            match relay.tracker.must_read_settings() {
                true => read_settings(relay).await,
                false => Ok(()),
            }
        };
        let result = tokio::select! {
            biased;
            ((), result) = join(lookup, settings) => result,
            reason = wait_for_login_deadline(proxy) => return Err(reason.into()),
        };
        relay.tracker.on_account_recorded(self.account);
        relay.tracker.update_activity();
        result
    }

    /// Performs the next action for the pending command, or forwards bytes if there is none.
    async fn step(&mut self) -> Result<(), Interrupt> {
        self.drain.check(self.relay)?;
        let Some(command) = self.pending.take() else {
            self.relay.waiting.end();
            return self.forward().await;
        };
        self.relay.waiting.begin();
        let action = self.relay.tracker.route(&command.packet, command.stage);
        if action != Action::WaitForSwitchover
            && let Some(cancellation) = self.cancellation(&command).await
        {
            return Box::pin(report_cancellation(self.relay, &command, cancellation)).await;
        }
        self.perform(action, command).await
    }

    /// Returns whether a user has cancelled the pending command.
    async fn cancellation(&mut self, command: &PendingCommand) -> Option<Cancellation> {
        let cancellation = self.relay.waiting.cancellation().await?;
        let is_cancellable = self
            .relay
            .state()
            .is_cancellable(&command.packet[HEADER_BYTES..]);
        // An online schema change that has begun continues without its session.
        (is_cancellable && !self.schema_changes.is_pending()).then_some(cancellation)
    }

    async fn perform(
        &mut self,
        action: Action,
        mut command: PendingCommand,
    ) -> Result<(), Interrupt> {
        let result = match action {
            Action::RouteRead => return self.route_read(command.packet).await,
            Action::WaitForSwitchover => {
                self.relay.delay(&mut command);
                self.wait_for_switchover().await
            }
            Action::Respond(response) => {
                return respond_in_lost_transaction(self.relay, &command.packet, response).await;
            }
            Action::RejectWrite => {
                return reject_unsent(self.relay, &command.packet, error_packet::read_only_port)
                    .await;
            }
            Action::RejectBinlogBypass => {
                let (relay, packet) = (&mut *self.relay, &mut command.packet);
                match Box::pin(binlog_guard::logged_equivalent(relay, self.account, packet))
                    .await
                    .transpose()
                {
                    Some(result) => result.map(|equivalent| *packet = equivalent),
                    None => return Box::pin(binlog_guard::refuse(relay, packet)).await,
                }
            }
            Action::RejectHazard(hazard) => {
                let cause = hazard.explanation();
                let text = format!("Quorate: this statement is refused, because {cause}");
                return Box::pin(binlog_guard::reject(self.relay, &command.packet, &text)).await;
            }
            Action::CheckBinlog => {
                match Box::pin(binlog_guard::check(self.relay, &command.packet)).await {
                    Ok(false) => return Ok(()),
                    result => result.map(drop),
                }
            }
            Action::CheckSetting(risk) => {
                match Box::pin(setting_guard::check(self.relay, &command.packet, risk)).await {
                    Ok(false) => return Ok(()),
                    Ok(true) if risk == SettingRisk::ZoneChange => {
                        return self.send(command, Delivery::Plain).await;
                    }
                    result => result.map(drop),
                }
            }
            Action::Close(missing) => return Err(MigrationError::MissingState(missing).into()),
            Action::RunFirst(step) => pre_steps::run(step, self.relay).await,
            Action::Send(Delivery::Coordinated) => {
                match Box::pin(snapshot::prepare(self.relay, self.account, &command.packet)).await {
                    Ok(Ok(())) => return self.send(command, Delivery::Coordinated).await,
                    Ok(Err(error)) => {
                        let error =
                            |sequence| error_packet::not_routed(sequence, &error.to_string());
                        return reject_unsent(self.relay, &command.packet, error).await;
                    }
                    Err(interrupt) => Err(interrupt),
                }
            }
            Action::Send(Delivery::Kill(kill)) => {
                let (relay, unsent) = (&mut *self.relay, &mut self.pending);
                return Box::pin(kill::execute(relay, self.account, command, kill, unsent)).await;
            }
            Action::Send(delivery) => return self.send(command, delivery).await,
            // A pending command is always complete, and has already left the pump's buffer.
            Action::Forward | Action::Reassemble => {
                return self.send(command, Delivery::Plain).await;
            }
        };
        // The command was not sent, so it stays pending even if the server was lost.
        self.pending = Some(command);
        result
    }

    /// Forwards bytes until a command is intercepted, the server is lost, the switchover state
    /// changes, a node shuts down, or the session may move back to a replica.
    async fn forward(&mut self) -> Result<(), Interrupt> {
        let relay = &mut *self.relay;
        let status = &mut relay.tracker.state.status;
        status.end_refused_pipeline(|| relay.client.has_pipelined());
        // Subscribe before the check, so that no pause request is missed.
        let pause_changed = relay.tracker.pause.next_change();
        if relay.tracker.needs_state_refresh() {
            pre_steps::run(PreStep::RefreshState, relay).await?;
            relay.tracker.continuity.lose_statement();
            relay.tracker.update_activity();
        }
        if relay.tracker.must_read_settings() {
            return read_settings(relay).await;
        }
        // A pause wakes only the sessions that need a refresh, because there may be thousands.
        let is_stale = relay.tracker.state.status.is_stale();
        let needs_query = relay.tracker.wait_until_query_needed();
        let lost = relay.server_lost();
        let (served_by, connected_at) = (relay.server.served_by, relay.server.connected_at);
        let reads = self.reads.as_mut();
        let replica = reads.and_then(|reads| reads.leave_stopping_replica(relay.proxy));
        let drain_check = self.drain.next_check(served_by, replica);
        let stop = tokio::select! {
            biased;
            () = rare_event(lost) => return Err(Interrupt::ServerLost),
            () = needs_query => return Ok(()),
            _permit = self.migration.wait_for_replica(served_by, connected_at) => {
                Box::pin(self.migration.move_to_replica(relay)).await;
                return Ok(());
            }
            () = rare_event(pause_changed), if is_stale => return Ok(()),
            () = rare_event(drain_check) => return Ok(()),
            stop = relay.pump() => stop,
        };
        match stop {
            ForwardingStopReason::ServerClosed => Err(Interrupt::ServerLost),
            ForwardingStopReason::ClientClosed | ForwardingStopReason::Denied => {
                Err(CloseReason::CLIENT_CLOSED.into())
            }
            ForwardingStopReason::Intercepted => {
                let packet = relay.client.read_packet().await?;
                self.pending = Some(PendingCommand::new(packet, CommandStage::New));
                Ok(())
            }
        }
    }

    /// Offers a command to the replicas. It becomes pending again if the primary must execute it.
    async fn route_read(&mut self, packet: Vec<u8>) -> Result<(), Interrupt> {
        self.pending = match &mut self.reads {
            Some(reads) => Box::pin(reads.offer(self.relay, packet)).await?,
            None => Some(PendingCommand::new(packet, CommandStage::LeftToPrimary)),
        };
        Ok(())
    }

    async fn wait_for_switchover(&mut self) -> Result<(), Interrupt> {
        let (proxy, lost) = (self.relay.proxy, self.relay.server_lost());
        let resumed = async {
            let route = proxy.route.subscribe();
            proxy.switchover_pause.wait_until_resumed(route).await;
            Ok(())
        };
        Box::pin(self.relay.client.wait_for(lost, resumed)).await
    }

    /// Sends a command to the server, and forwards any part of the response that the pump cannot.
    async fn send(&mut self, command: PendingCommand, delivery: Delivery) -> Result<(), Interrupt> {
        let relay = &mut *self.relay;
        if delivery == Delivery::CheckedDefinition {
            match Box::pin(definition_guard::check(relay, &command.packet)).await {
                Ok(true) => {}
                result => {
                    self.pending = result.is_err().then_some(command);
                    return result.map(drop);
                }
            }
        }
        if delivery == Delivery::BinlogDump && relay.proxy.is_standalone() {
            let error = |sequence| error_packet::not_routed(sequence, NO_BINLOG_DUMP);
            return reject_unsent(relay, &command.packet, error).await;
        }
        let payload = &command.packet[HEADER_BYTES..];
        if payload.first() == Some(&COM_BINLOG_DUMP) && relay.proxy.parts.frontend.keeps_sessions {
            let error = |sequence| error_packet::not_routed(sequence, NO_BINLOG_POSITION);
            return reject_unsent(relay, &command.packet, error).await;
        }
        let translated = relay.prepare_to_send(&command, delivery, &mut self.pending);
        let translated = translated.await?;
        // From here on the command is in flight. If the server is lost, the Raft log determines its
        // outcome, unless an online schema change is waiting for its result.
        if let (Delivery::SchemaChange, Some(translated)) = (delivery, translated.as_deref()) {
            relay.record(&command);
            let result = Box::pin(self.schema_changes.execute(relay, payload, translated)).await;
            if self.schema_changes.is_pending() {
                self.pending = Some(PendingCommand::new(command.packet, CommandStage::Retry));
            }
            return result;
        }
        relay
            .send_to_server(&command, translated.as_deref(), &mut self.pending)
            .await?;
        match delivery {
            Delivery::RenumberedPrepare => relay.forward_prepare_response().await,
            Delivery::ChangeUser => Box::pin(change_user::relay_authentication(relay)).await,
            Delivery::TableDefinition => {
                let sent = translated.as_deref().unwrap_or(&command.packet);
                Box::pin(table_definition::forward_definition(relay, sent)).await
            }
            Delivery::BinlogDump => {
                let proxy = relay.proxy;
                tokio::select! {
                    biased;
                    () = proxy.drain.wait_for(DrainStage::Notice) => {
                        Err(drain::close_reason(Departure::Silent).into())
                    }
                    result = Box::pin(relay.forward_binlog_dump()) => result,
                }
            }
            Delivery::Plain
            | Delivery::CheckedDefinition
            | Delivery::Coordinated
            | Delivery::Kill(_)
            | Delivery::OnePhaseCommit
            | Delivery::SchemaChange => Ok(()),
        }
    }

    /// Continues the session on another server after its backend connection was lost.
    async fn recover(&mut self) -> Result<(), CloseReason> {
        match &mut self.pending {
            Some(command) => self.relay.delay(command),
            None => self.relay.waiting.end(),
        }
        let (proxy, lost) = (self.relay.proxy, self.relay.server.served_by);
        if self.relay.port.is_writable()
            && self.relay.state().may_bypass_binlog
            && is_primary_alive(proxy, lost).await
        {
            let is_idle = self.relay.tracker.framing.is_between_commands();
            return Err(binlog_guard::closed_by_server(is_idle));
        }
        if let Some(reads) = &mut self.reads {
            Box::pin(reads.serve_without_primary(self.relay, &mut self.pending)).await?;
        }
        let activity = drain::activity(self.relay);
        let is_idle = matches!(activity, SessionActivity::Idle | SessionActivity::Pinned);
        let stopped = self.drain.explain_loss(self.relay.server.served_by);
        // Between commands, a migration sends nothing to the client, so it can be dropped.
        let migrated = tokio::select! {
            biased;
            reason = self.drain.cancel_migration(activity) => Err(reason),
            migrated = self.migration.migrate(self.relay, &mut self.pending) => migrated,
        };
        match (migrated, stopped) {
            (Err(CloseReason::NotMigrated(obstacle)), Some(text)) if is_idle => {
                let text = format!("{text} The session could not be migrated: {obstacle}.");
                Err(CloseReason::NotExecuted(text))
            }
            (migrated, _) => migrated,
        }
    }
}
