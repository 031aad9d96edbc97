//! Runs a client's `ALTER TABLE` on a large table as an online schema change (decision 9).
//!
//! The primary's node performs the change while the client waits for its result. The session's own
//! backend connection is used to check the client's privileges, and to read the settings that
//! determine the meaning of the statement.

mod authorization;
mod change;
mod checks;
mod delegated;
mod exchange;
mod info;
mod optimize;
mod quick;
mod session_copy;

use quorate_sql::{quote_name, split_statements};
use quorate_types::SchemaChangeSpec;

use super::definition_guard::check_plain_alter;
use super::error::{CloseReason, Interrupt, MigrationError};
use super::pre_steps::restore_lock_timeout;
use super::relay::SessionRelay;
use super::state::statement_id;
use crate::backend::port_kind::PortKind;
use crate::backend::proxy::Proxy;
use crate::login::authenticate::ClientAccount;
use crate::packets::frames::packet;
use crate::packets::internal_query::read_payload;
use crate::packets::protocol::{COM_PING, COM_QUERY};
use crate::packets::response::{ExpectedPacket, MAX_PAYLOAD_LENGTH, error_code, set_more_results};
use crate::sql::alter::AlterStatement;
use crate::{AlterTicketIssuer, OnlineAlterStepResult, OnlineSchemaChanges};
use authorization::AlterAuthorization;
use change::PendingSchemaChange;
use checks::{is_table_shared, may_split, resolve_alteration};
use exchange::prepare_exchange;
use info::{mark_online, mark_plain};
use optimize::MaintenanceResult;

/// Errors with which the server rejects `ALGORITHM=INSTANT`: the change does not support it, or the
/// table has reached a limit on row size, row versions or columns. If such a limit also applies to a
/// plain `ALTER TABLE`, the change of the shadow table reports it.
const NOT_INSTANT_ERRORS: [u16; 7] = [1118, 1845, 1846, 4092, 4093, 4157, 4158];
/// Name of a table that does not exist. DDL on it fails, but commits the open transaction first.
const MISSING_TABLE: &str = "`quorate_alter_none`.`none`";
/// Errors that report that a table does not exist, or that the client may not alter it.
const MISSING_TABLE_ERRORS: [u16; 4] = [1044, 1049, 1142, 1146];
const PARSE_ERROR: u16 = 1064;

/// The result of trying to run one statement as an online schema change.
enum AlterOutcome {
    /// No online schema change is used: the statement must be sent to the server unchanged.
    PassThrough,
    /// Like `PassThrough`, for a single `ALTER TABLE` or `CREATE INDEX`. Holds the reason for the client.
    Plain(String),
    /// The payload of the OK or error packet for the client.
    Response(Vec<u8>),
    /// The payloads of a result set for the client, and that of its last packet.
    ResultSet(Vec<Vec<u8>>, Vec<u8>),
}

impl AlterOutcome {
    fn plain(reason: &str) -> Self {
        Self::Plain(reason.to_owned())
    }
}

/// Runs the schema changes of one session.
pub(super) struct SchemaChanges<'a> {
    proxy: &'a Proxy,
    account: &'a ClientAccount,
    /// A change that was requested before the server was lost, and whose result the client is still
    /// waiting for.
    pending: Option<Box<PendingSchemaChange>>,
    /// The results for the tables that an `OPTIMIZE TABLE` has finished so far.
    optimized: Vec<MaintenanceResult>,
}

impl<'a> SchemaChanges<'a> {
    pub(super) fn new(proxy: &'a Proxy, account: &'a ClientAccount) -> Self {
        Self {
            proxy,
            account,
            pending: None,
            optimized: Vec::new(),
        }
    }

    /// Returns whether the command must be executed again after the migration, to get its result.
    pub(super) fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    fn table_changes(&self) -> &'a dyn OnlineSchemaChanges {
        let changes = self.proxy.parts.table_changes.as_deref();
        changes.expect("ALTER statements are intercepted only if online schema changes are enabled")
    }

    /// Returns the issuer if this session is a standalone proxy's request for a ticket.
    fn ticket_issuer(&self) -> Option<&'a dyn AlterTicketIssuer> {
        let issuer = self.proxy.alter_tickets.get()?;
        AlterAuthorization::is_requested_in(&self.account.login).then_some(&**issuer)
    }

    /// Executes a command that contains `ALTER TABLE`, `CREATE INDEX` or `OPTIMIZE TABLE`, either as an online schema
    /// change or directly on the server. `translated` is the packet for the current server.
    pub(super) async fn execute(
        &mut self,
        relay: &mut SessionRelay<'_>,
        payload: &[u8],
        translated: &[u8],
    ) -> Result<(), Interrupt> {
        let state = relay.state();
        let is_query = payload.first() == Some(&COM_QUERY);
        let is_text_valid =
            is_query || statement_id(payload).is_some_and(|id| state.has_same_meaning(id));
        let text = state.sql_text(payload);
        let text = text.filter(|_| is_text_valid || self.is_pending());
        let text = text.unwrap_or_default().to_vec();
        let mut parts = split_statements(&text, state.dialect());
        // The server rejects an empty statement between two others as a syntax error, so such a
        // command is sent unchanged.
        if !text.starts_with(&parts.join(&b';')) {
            parts.clear();
        }
        let outcome = match parts.as_slice() {
            _ if parts.len() == 1 || self.is_pending() => {
                let statement = parts.first().copied().unwrap_or_default();
                self.alter_one(relay, statement, translated).await?
            }
            [_, ..] if is_query => match may_split(relay, &parts).await? {
                true => return self.execute_each(relay, &parts).await,
                false => {
                    let refusal =
                        check_plain_alter(relay, &text, "the command has other statements").await?;
                    refusal.map_or(AlterOutcome::PassThrough, AlterOutcome::Response)
                }
            },
            _ => AlterOutcome::PassThrough,
        };
        match outcome {
            AlterOutcome::PassThrough => relay.server.write(translated).await?,
            AlterOutcome::Plain(reason) => {
                relay.server.write(translated).await?;
                let (lost, next) = (relay.server_lost(), read_payload(&mut relay.server.io));
                let response = relay.client.wait_for(lost, next).await?;
                let response = mark_plain(response, &reason);
                relay.send_to_client(&packet(1, &response)).await?;
            }
            AlterOutcome::Response(response) => {
                relay.send_to_client(&packet(1, &response)).await?;
                relay.state_mut().commits.mark_missed_commit();
            }
            AlterOutcome::ResultSet(payloads, last) => {
                let payloads = [payloads, vec![last]].concat();
                send_all(relay, &payloads, &mut 1).await?;
                relay.state_mut().commits.mark_missed_commit();
            }
        }
        Ok(())
    }

    /// Executes the statements of a multi-statement command, as schema migration tools send them,
    /// one at a time. The client receives their results as a single multi-result response.
    async fn execute_each(
        &mut self,
        relay: &mut SessionRelay<'_>,
        statements: &[&[u8]],
    ) -> Result<(), Interrupt> {
        let mut sequence = 1;
        for (index, text) in statements.iter().enumerate() {
            let command = packet(0, &client_query(relay, text));
            let outcome = async {
                restore_lock_timeout(relay).await?;
                self.alter_one(relay, text, &command).await
            };
            let last_packet = match outcome.await {
                Ok(AlterOutcome::PassThrough) => forward_result(relay, text, &mut sequence).await,
                Ok(AlterOutcome::Plain(reason)) => {
                    let response = forward_result(relay, text, &mut sequence).await;
                    response.map(|response| mark_plain(response, &reason))
                }
                Ok(AlterOutcome::Response(response)) => Ok(response),
                Ok(AlterOutcome::ResultSet(payloads, last)) => {
                    let sent = send_all(relay, &payloads, &mut sequence).await;
                    sent.map(|()| last)
                }
                Err(interrupt) => Err(interrupt),
            };
            let mut last_packet = match last_packet {
                // Neither the Raft log nor the next server can show what effects the earlier
                // statements had.
                Err(Interrupt::ServerLost) => {
                    return Err(MigrationError::MultiStatementInterrupted.into());
                }
                result => result?,
            };
            let is_last = index + 1 == statements.len() || error_code(&last_packet).is_some();
            if !is_last {
                set_more_results(&mut last_packet, relay.state().status.capabilities());
            }
            relay
                .send_to_client(&packet(sequence, &last_packet))
                .await?;
            sequence = sequence.wrapping_add(1);
            if is_last {
                break;
            }
        }
        relay.state_mut().commits.mark_missed_commit();
        Ok(())
    }

    /// Handles the statement `text`, which the packet `command` would execute on the current server.
    async fn alter_one(
        &mut self,
        relay: &mut SessionRelay<'_>,
        text: &[u8],
        command: &[u8],
    ) -> Result<AlterOutcome, Interrupt> {
        let outcome = self.alter_unless_plain(relay, text, command).await?;
        let AlterOutcome::Plain(reason) = &outcome else {
            return Ok(outcome);
        };
        let refusal = check_plain_alter(relay, text, reason).await?;
        Ok(refusal.map_or(outcome, AlterOutcome::Response))
    }

    async fn alter_unless_plain(
        &mut self,
        relay: &mut SessionRelay<'_>,
        text: &[u8],
        command: &[u8],
    ) -> Result<AlterOutcome, Interrupt> {
        let escapes = relay.state().status.backslash_escapes();
        if let Some(tables) = AlterStatement::parse_optimize(text, escapes) {
            return Box::pin(self.optimize(relay, &tables)).await;
        }
        if let Some(change) = self.pending.take() {
            return self.finish_change(relay, change, Some(command)).await;
        }
        let Some(statement) = AlterStatement::parse(text, escapes) else {
            return Ok(AlterOutcome::PassThrough);
        };
        let outcome = self.try_online(relay, &statement, text, command).await?;
        match (outcome, statement.exchanged_tables()) {
            (AlterOutcome::Plain(reason), _) if self.ticket_issuer().is_some() => Ok(
                AlterOutcome::Response(AlterAuthorization::Plain(reason).into_payload()),
            ),
            (AlterOutcome::Plain(reason), Some(tables)) => {
                let may_rebuild = self.table_changes().allows_plain_alter();
                prepare_exchange(relay, statement.sql, tables, reason, may_rebuild).await
            }
            (outcome, _) => Ok(outcome),
        }
    }

    async fn try_online(
        &mut self,
        relay: &mut SessionRelay<'_>,
        statement: &AlterStatement<'_>,
        text: &[u8],
        command: &[u8],
    ) -> Result<AlterOutcome, Interrupt> {
        let settings = self.table_changes().relevant_settings();
        let Some(alteration) = resolve_alteration(relay, settings, statement, text).await? else {
            return Ok(AlterOutcome::plain(
                "the session's character set or settings are not supported",
            ));
        };
        let name = quoted_name(&alteration);
        let mut change = Box::new(PendingSchemaChange::new(self.table_changes(), alteration));
        // Most tables are small. Check that first, so that their statements are not delayed.
        let size_check = change.check_size(self.table_changes()).await;
        if let Some(OnlineAlterStepResult::PassThrough(reason)) = &size_check {
            return Ok(AlterOutcome::plain(reason));
        }
        match is_table_shared(relay, &name).await? {
            Ok(true) => {}
            Ok(false) => {
                return Ok(AlterOutcome::plain(
                    "the table is temporary, or LOCK TABLES is in effect",
                ));
            }
            Err(error) => return Ok(AlterOutcome::Response(error)),
        }
        if size_check != Some(OnlineAlterStepResult::NextStep) {
            // An earlier change must finish first, and may need locks that this session's
            // transaction holds. DDL on a missing table commits the transaction, as the client's
            // statement would.
            let commit = statement.to_instant_sql(MISSING_TABLE);
            if let Some(outcome) = try_statement(relay, &commit, &MISSING_TABLE_ERRORS).await? {
                return Ok(outcome);
            }
            if let Some(outcome) = self.wait_for_turn(relay, &mut change).await? {
                return Ok(outcome);
            }
        }
        // The server checks the privileges and the table definition before it rejects
        // `ALGORITHM=INSTANT`.
        let instant = statement.to_instant_sql(&name);
        if let Some(outcome) = try_statement(relay, &instant, &NOT_INSTANT_ERRORS).await? {
            return Ok(outcome);
        }
        self.start_change(relay, change, text, Some(command)).await
    }

    /// Waits until an earlier change has finished. Returns `None` if this one can proceed.
    async fn wait_for_turn(
        &self,
        relay: &mut SessionRelay<'_>,
        change: &mut PendingSchemaChange,
    ) -> Result<Option<AlterOutcome>, Interrupt> {
        Ok(Some(
            match change.wait(self.table_changes(), relay).await? {
                OnlineAlterStepResult::NextStep => return Ok(None),
                OnlineAlterStepResult::Failed(error) => AlterOutcome::Response(error.to_payload()),
                OnlineAlterStepResult::PassThrough(reason) => AlterOutcome::Plain(reason),
                _ => AlterOutcome::PassThrough,
            },
        ))
    }

    /// Runs a change for which the server has checked the session's privileges. `OPTIMIZE TABLE` has no `command`.
    async fn start_change(
        &mut self,
        relay: &mut SessionRelay<'_>,
        mut change: Box<PendingSchemaChange>,
        text: &[u8],
        command: Option<&[u8]>,
    ) -> Result<AlterOutcome, Interrupt> {
        if let Some(issuer) = self.ticket_issuer() {
            let ticket = issuer.authorize(&change.ticket, &change.alteration);
            return Ok(AlterOutcome::Response(
                AlterAuthorization::Ticket(ticket).into_payload(),
            ));
        }
        if self.proxy.is_standalone() {
            let changes = self.table_changes();
            let allows_plain = command.is_none() || changes.allows_plain_alter();
            match delegated::authorize(relay, self.account, changes, text, allows_plain).await? {
                AlterAuthorization::Ticket(ticket) => change.ticket = ticket,
                AlterAuthorization::Plain(reason) => return Ok(AlterOutcome::Plain(reason)),
                AlterAuthorization::Final(response) => return Ok(AlterOutcome::Response(response)),
            }
        }
        change.mark_authorized();
        self.finish_change(relay, change, command).await
    }

    /// Waits until the schema change has finished, and returns the response for the client. The
    /// change becomes pending if the server is lost first. Without a `command`, a quick change is left to the caller.
    async fn finish_change(
        &mut self,
        relay: &mut SessionRelay<'_>,
        mut change: Box<PendingSchemaChange>,
        command: Option<&[u8]>,
    ) -> Result<AlterOutcome, Interrupt> {
        let mut result = change.wait(self.table_changes(), relay).await;
        if let Ok(OnlineAlterStepResult::Quick(estimate)) = result {
            let Some(command) = command else {
                return Ok(AlterOutcome::PassThrough);
            };
            // The change is not pending meanwhile, because the plain statement may have committed on a lost server.
            if let Some(response) = quick::try_plain(relay, command, estimate).await? {
                return Ok(AlterOutcome::Response(response));
            }
            result = match restore_lock_timeout(relay).await {
                Ok(()) => change.wait(self.table_changes(), relay).await,
                Err(interrupt) => Err(interrupt),
            };
        }
        let outcome = match result {
            Ok(OnlineAlterStepResult::PassThrough(reason)) => Ok(AlterOutcome::Plain(reason)),
            Ok(OnlineAlterStepResult::Failed(error)) => {
                Ok(AlterOutcome::Response(error.to_payload()))
            }
            // The OK packet of a ping has the session's status flags, so it can serve as the
            // response.
            Ok(OnlineAlterStepResult::Completed) => {
                let ping = relay.server.send_command(&[COM_PING]).await;
                ping.map(|ok| AlterOutcome::Response(mark_online(ok)))
                    .map_err(Interrupt::from)
            }
            Ok(_) => {
                Err(CloseReason::WithError("primary_changed", change.describe_outcome(None)).into())
            }
            Err(interrupt) => Err(interrupt),
        };
        self.pending = matches!(outcome, Err(Interrupt::ServerLost)).then_some(change);
        outcome
    }

    /// Cancels the pending schema change of a session that is being closed, and adds its outcome to
    /// the error for the client.
    ///
    /// A session that is closed with its server loses its locks, so its change is cancelled like
    /// any running statement. If the client disconnected instead, the change continues, as in
    /// MySQL.
    pub(super) async fn cancel(&mut self, reason: CloseReason, port: &PortKind) -> CloseReason {
        let (Some(mut change), Some(cause)) = (self.pending.take(), reason.cause(port, true))
        else {
            return reason;
        };
        let max_wait = self.proxy.parts.settings.connection_wait;
        let outcome = change.cancel(self.table_changes(), max_wait).await;
        // The outcome of the change replaces the advice to check an unanswered commit.
        CloseReason::WithError(reason.label(port), format!("{outcome} {cause}"))
    }
}

fn quoted_name(alteration: &SchemaChangeSpec) -> String {
    let SchemaChangeSpec { schema, table, .. } = alteration;
    format!("{}.{}", quote_name(schema), quote_name(table))
}

async fn send_all(
    relay: &mut SessionRelay<'_>,
    payloads: &[Vec<u8>],
    sequence: &mut u8,
) -> Result<(), Interrupt> {
    for payload in payloads {
        relay.send_to_client(&packet(*sequence, payload)).await?;
        *sequence = sequence.wrapping_add(1);
    }
    Ok(())
}

/// Builds the payload for a part or a variant of the command in flight.
fn client_query(relay: &SessionRelay<'_>, sql: &[u8]) -> Vec<u8> {
    let state = relay.state();
    state.replacement_query(state.command.stored(), sql)
}

/// Executes a variant of the client's statement. Returns `None` if it fails with one of
/// `expected_errors`, in which case the online schema change can proceed.
async fn try_statement(
    relay: &mut SessionRelay<'_>,
    sql: &str,
    expected_errors: &[u16],
) -> Result<Option<AlterOutcome>, Interrupt> {
    let (lost, query) = (relay.server_lost(), client_query(relay, sql.as_bytes()));
    let execution = relay.server.send_command(&query);
    let response = relay.client.wait_for(lost, execution).await?;
    Ok(match error_code(&response) {
        Some(PARSE_ERROR) => Some(AlterOutcome::plain(
            "the statement cannot be combined with ALGORITHM=INSTANT",
        )),
        Some(code) if expected_errors.contains(&code) => {
            // Like all DDL, the statement committed the open transaction, but an error packet does
            // not report that.
            relay.state_mut().status.on_transaction_ended();
            relay.state_mut().commits.mark_missed_commit();
            None
        }
        _ => Some(AlterOutcome::Response(mark_plain(
            response,
            "only metadata changes",
        ))),
    })
}

/// Executes a statement and forwards its response, except for the last packet, which is returned.
async fn forward_result(
    relay: &mut SessionRelay<'_>,
    text: &[u8],
    sequence: &mut u8,
) -> Result<Vec<u8>, Interrupt> {
    let command = packet(0, &client_query(relay, text));
    let capabilities = relay.state().status.capabilities();
    relay.server.write(&command).await?;
    let (mut expected, mut is_continued) = (ExpectedPacket::Result, false);
    loop {
        let (lost, next) = (relay.server_lost(), read_payload(&mut relay.server.io));
        let payload = relay.client.wait_for(lost, next).await?;
        let length = payload.len() as u32;
        if !is_continued {
            expected = expected.after_packet(&payload, length, capabilities);
        }
        is_continued = length == MAX_PAYLOAD_LENGTH;
        if expected.is_response_complete() {
            return Ok(payload);
        }
        relay.send_to_client(&packet(*sequence, &payload)).await?;
        *sequence = sequence.wrapping_add(1);
    }
}
