//! Runs `OPTIMIZE TABLE` as what InnoDB makes of it: a rebuild, here an online one, followed by `ANALYZE TABLE`.
//!
//! `ANALYZE TABLE` needs the same privileges and has the same columns, so the server checks the former and supplies the
//! latter. A table that is not rebuilt online gets the plain statement, under every policy.

use quorate_mysql_wire::{ServerError, put_lenenc};

use super::authorization::AlterAuthorization;
use super::change::{PendingSchemaChange, interruption_error};
use super::checks::{is_table_shared, optimize_rebuilds, resolve_alteration};
use super::{AlterOutcome, SchemaChanges, client_query, quoted_name};
use crate::OnlineAlterStepResult;
use crate::packets::frames::packet;
use crate::packets::internal_query::read_payload;
use crate::packets::protocol::COM_QUERY;
use crate::packets::response::{ExpectedPacket, error_code, lenenc_bytes};
use crate::session::error::Interrupt;
use crate::session::relay::SessionRelay;
use crate::sql::alter::AlterStatement;

const SYNTAX_ERROR: u16 = 1064;
/// The error for a table that cannot be changed online, under the policy `online`.
const NOT_ONLINE: u16 = 1846;
const OPERATION: &[u8] = b"\x08optimize";
const NOTE: &[u8] =
    b"\x04note\x41Table does not support optimize, doing recreate + analyze instead";
const ERROR: &[u8] = b"\x05error";
const FAILED: &[u8] = b"\x06status\x10Operation failed";
/// The marker, the code and the SQL state before the message of an error packet.
const ERROR_HEADER_BYTES: usize = 9;
/// A row of the binary protocol has this header and bitmap of `NULL`s before its four strings.
const BINARY_ROW_START: [u8; 2] = [0, 0];

/// The payloads of a response in the text protocol.
#[derive(Default)]
pub(super) struct MaintenanceResult {
    columns: Vec<Vec<u8>>,
    rows: Vec<Vec<u8>>,
    /// The end of the rows, or an error.
    last: Vec<u8>,
}

impl MaintenanceResult {
    async fn of_statement(relay: &mut SessionRelay<'_>, sql: &str) -> Result<Self, Interrupt> {
        let command = packet(0, &client_query(relay, sql.as_bytes()));
        let capabilities = relay.state().status.capabilities();
        relay.server.write(&command).await?;
        let (mut result, mut expected) = (Self::default(), ExpectedPacket::Result);
        loop {
            let (lost, next) = (relay.server_lost(), read_payload(&mut relay.server.io));
            let payload = relay.client.wait_for(lost, next).await?;
            let is_row = expected == ExpectedPacket::Rows;
            expected = expected.after_packet(&payload, payload.len() as u32, capabilities);
            match (expected.is_response_complete(), is_row) {
                (true, _) => break result.last = payload,
                (false, true) => result.rows.push(payload),
                (false, false) => result.columns.push(payload),
            }
        }
        if !result.has_failed() {
            relay.state_mut().status.on_transaction_ended();
        }
        relay.state_mut().commits.mark_missed_commit();
        Ok(result)
    }

    fn has_failed(&self) -> bool {
        error_code(&self.last).is_some()
    }

    /// Turns the result of `ANALYZE TABLE` for one table into that of `OPTIMIZE TABLE`, whose rebuild has succeeded unless
    /// there is the error packet `failure`.
    fn into_optimized(mut self, failure: Option<&[u8]>) -> Self {
        let mut rows = Vec::new();
        for row in &self.rows {
            let Some((_, rest)) = lenenc_bytes(row) else {
                return self;
            };
            let Some((b"analyze", message)) = lenenc_bytes(rest) else {
                return self;
            };
            let table = &row[..row.len() - rest.len()];
            if rows.is_empty() {
                rows.push([table, OPERATION, NOTE].concat());
            }
            if let Some(failure) = failure {
                let mut error = [table, OPERATION, ERROR].concat();
                let text = failure.get(ERROR_HEADER_BYTES..).unwrap_or_default();
                put_lenenc(&mut error, text.len() as u64);
                error.extend(text);
                rows.extend([error, [table, OPERATION, FAILED].concat()]);
                break;
            }
            rows.push([table, OPERATION, message].concat());
        }
        self.rows = rows;
        self
    }
}

impl SchemaChanges<'_> {
    /// Optimizes `tables` in their order. After the loss of a server, it continues with the pending one.
    pub(super) async fn optimize(
        &mut self,
        relay: &mut SessionRelay<'_>,
        tables: &[AlterStatement<'_>],
    ) -> Result<AlterOutcome, Interrupt> {
        if self.pending.is_none() {
            self.optimized.clear();
            match (self.check_optimize(relay, tables).await?, tables) {
                (None, [table]) if self.ticket_issuer().is_some() => {
                    let outcome = self.rebuild_online(relay, table).await?;
                    return Ok(outcome.into_authorization());
                }
                (outcome, _) if self.ticket_issuer().is_some() => {
                    let outcome = outcome.unwrap_or(AlterOutcome::PassThrough);
                    return Ok(outcome.into_authorization());
                }
                (Some(outcome), _) => return Ok(outcome),
                (None, _) => {}
            }
        }
        for table in tables.iter().skip(self.optimized.len()) {
            let outcome = match self.pending.take() {
                Some(change) => self.finish_change(relay, change, None).await?,
                None => self.rebuild_online(relay, table).await?,
            };
            // Like MySQL, report a failed rebuild in the table's rows, and continue with the next table.
            let (is_plain, failure) = match outcome {
                AlterOutcome::Response(response) => match error_code(&response) {
                    None => (false, None),
                    Some(NOT_ONLINE) => (true, None),
                    Some(ServerError::INTERRUPTED) => return Ok(AlterOutcome::Response(response)),
                    Some(_) => (false, Some(response)),
                },
                _ => (true, None),
            };
            // The server reports the interruption of an earlier table only in a row.
            if relay.tracker.identity.command.cancellation().is_some() {
                return Ok(AlterOutcome::Response(interruption_error().to_payload()));
            }
            let verb = if is_plain { "OPTIMIZE" } else { "ANALYZE" };
            let sql = format!("{verb} TABLE {}", table.sql);
            let result = MaintenanceResult::of_statement(relay, &sql).await?;
            if result.has_failed() {
                return Ok(AlterOutcome::Response(result.last));
            }
            self.optimized
                .push(result.into_optimized(failure.as_deref()));
        }
        let is_text = relay.state().command.stored().first() == Some(&COM_QUERY);
        let row_start: &[u8] = if is_text { &[] } else { &BINARY_ROW_START };
        let (mut packets, mut last) = (Vec::new(), Vec::new());
        for result in self.optimized.drain(..) {
            if packets.is_empty() {
                packets = result.columns;
            }
            packets.extend(result.rows.iter().map(|row| [row_start, row].concat()));
            last = result.last;
        }
        Ok(AlterOutcome::ResultSet(packets, last))
    }

    /// Returns `None` if a table is large and the client may optimize all of them. That commits its transaction.
    async fn check_optimize(
        &self,
        relay: &mut SessionRelay<'_>,
        tables: &[AlterStatement<'_>],
    ) -> Result<Option<AlterOutcome>, Interrupt> {
        let mut has_large_table = false;
        for table in tables {
            has_large_table = has_large_table || self.plan_rebuild(relay, table).await?.is_some();
        }
        if !has_large_table || !optimize_rebuilds(relay).await? {
            return Ok(Some(AlterOutcome::PassThrough));
        }
        let names: Vec<_> = tables.iter().map(|table| table.sql).collect();
        let sql = format!("ANALYZE LOCAL TABLE {}", names.join(","));
        let result = MaintenanceResult::of_statement(relay, &sql).await?;
        Ok(match error_code(&result.last) {
            None if !result.rows.is_empty() => None,
            // Any other error may be that of the implicit commit, which a second statement would hide.
            None | Some(SYNTAX_ERROR) => Some(AlterOutcome::PassThrough),
            Some(_) => Some(AlterOutcome::Response(result.last)),
        })
    }

    /// Returns the change that rebuilds `table`, and whether it can start at once, unless the table is small.
    async fn plan_rebuild(
        &self,
        relay: &mut SessionRelay<'_>,
        table: &AlterStatement<'_>,
    ) -> Result<Option<(Box<PendingSchemaChange>, bool)>, Interrupt> {
        let changes = self.table_changes();
        let (settings, text) = (changes.relevant_settings(), table.sql.as_bytes());
        let Some(alteration) = resolve_alteration(relay, settings, table, text).await? else {
            return Ok(None);
        };
        let change = Box::new(PendingSchemaChange::new(changes, alteration));
        Ok(match change.check_size(changes).await {
            Some(OnlineAlterStepResult::PassThrough(_)) => None,
            result => Some((change, result == Some(OnlineAlterStepResult::NextStep))),
        })
    }

    async fn rebuild_online(
        &mut self,
        relay: &mut SessionRelay<'_>,
        table: &AlterStatement<'_>,
    ) -> Result<AlterOutcome, Interrupt> {
        let Some((mut change, can_start)) = self.plan_rebuild(relay, table).await? else {
            return Ok(AlterOutcome::PassThrough);
        };
        match is_table_shared(relay, &quoted_name(&change.alteration)).await? {
            Ok(true) => {}
            Ok(false) => return Ok(AlterOutcome::PassThrough),
            Err(error) => return Ok(AlterOutcome::Response(error)),
        }
        if !can_start && let Some(outcome) = self.wait_for_turn(relay, &mut change).await? {
            return Ok(outcome);
        }
        let text = format!("OPTIMIZE TABLE {}", table.sql);
        self.start_change(relay, change, text.as_bytes(), None)
            .await
    }
}

impl AlterOutcome {
    /// Returns the response for a standalone proxy, whose own session executes any plain statement.
    fn into_authorization(self) -> Self {
        match self {
            Self::Response(response) => Self::Response(response),
            _ => Self::Response(AlterAuthorization::Plain(String::new()).into_payload()),
        }
    }
}
