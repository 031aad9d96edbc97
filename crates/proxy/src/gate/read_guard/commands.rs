//! Executes the commands of a read-only session on the primary, one statement at a time, and gives
//! the client the responses that it would get from a server of its own.

use std::collections::BTreeMap;
use std::convert::Infallible;

use quorate_sql::{ClientCharset, ServerVersion, SqlDialect, contains_ignore_case};

use super::access_mode::{
    AccessModeGuard, CommandFailure, DISABLE_MULTI_STATEMENTS, READ_ONLY_TRANSACTION,
    StatementSetup, may_write_error, prepared_id, try_prepare,
};
use super::relay::{PacketRelay, RelayResult, ResponseRules};
use crate::packets::protocol::CLIENT_MULTI_STATEMENTS;
use crate::packets::protocol::{
    CLIENT_DEPRECATE_EOF, CLIENT_QUERY_ATTRIBUTES, COM_BINLOG_DUMP, COM_BINLOG_DUMP_GTID,
    COM_CHANGE_USER, COM_DEBUG, COM_FIELD_LIST, COM_INIT_DB, COM_PING, COM_PROCESS_INFO,
    COM_PROCESS_KILL, COM_QUERY, COM_QUIT, COM_RESET_CONNECTION, COM_SET_OPTION, COM_STATISTICS,
    COM_STMT_CLOSE, COM_STMT_EXECUTE, COM_STMT_FETCH, COM_STMT_PREPARE, COM_STMT_RESET,
    COM_STMT_SEND_LONG_DATA, MIGRATION_CAPABILITIES, SERVER_STATUS_NO_BACKSLASH_ESCAPES,
};
use crate::packets::query_attributes::split_attributes;
use crate::packets::response::{
    add_session_track, error_code, lenenc_bytes, session_track_data, set_more_results, status_flags,
};
use crate::pump::{ForwardingStopReason, PumpHooks};
use crate::sql::read_only_check::{
    GuardedKind, ReadOnlySessionStatement, has_ambiguous_end, split_first_statement,
    trim_terminators,
};

const COM_REGISTER_REPLICA: u8 = 0x15;
const ER_PARSE_ERROR: u16 = 1064;
/// The error for a statement that would end an XA transaction.
const ER_XAER_RMFAIL: u16 = 1399;
/// The error for a temporary table in an XA transaction.
const ER_XA_TEMP_TABLE: u16 = 4091;

/// Returns one row of ASCII text, whatever the session's settings are.
const DIALECT_QUERY: &str = "SELECT CAST(@@SESSION.character_set_client AS BINARY), \
     CAST(@@SESSION.sql_mode AS BINARY) LIMIT 1";

/// A read-only session on the primary, as its client sees it.
pub(super) struct ReadOnlySession<'s, W> {
    relay: PacketRelay<'s, W>,
    guard: AccessModeGuard,
    /// The session's dialect, as far as the greeting and the status flags show it.
    dialect: SqlDialect,
    /// Whether the client has enabled several statements per command.
    allows_multi_statements: bool,
    /// The kinds of the statements that the client has prepared, by ID.
    prepared: BTreeMap<[u8; 4], GuardedKind>,
    /// The session tracking data for the changes that a failed statement made. mysqld reports them
    /// in its next OK packet, which may be for a statement of the gate.
    unreported_changes: Option<Vec<u8>>,
}

impl<'s, W: PumpHooks> ReadOnlySession<'s, W> {
    pub(super) fn new(
        relay: PacketRelay<'s, W>,
        guard: AccessModeGuard,
        version: ServerVersion,
    ) -> Self {
        Self {
            allows_multi_statements: relay.capabilities() & CLIENT_MULTI_STATEMENTS != 0,
            relay,
            guard,
            dialect: SqlDialect {
                version,
                ..SqlDialect::DEFAULT
            },
            prepared: BTreeMap::new(),
            unreported_changes: None,
        }
    }

    /// Completes the login that starts with this packet, and serves the session until it closes.
    pub(super) async fn run(mut self, login: &[u8]) -> ForwardingStopReason {
        let Err(reason) = self.serve(login).await;
        reason
    }

    async fn serve(&mut self, login: &[u8]) -> RelayResult<Infallible> {
        let last = self.relay.forward_login(login).await?;
        self.complete_login(last).await?;
        loop {
            let command = self.relay.read_command().await?;
            match self.dispatch(&command).await {
                Ok(()) => {}
                Err(CommandFailure::Rejected(error)) => self.relay.respond(&error).await?,
                Err(CommandFailure::Closed(reason)) => return Err(reason),
            }
        }
    }

    /// Sends the result of a login. mysqld closes the connection after an error.
    async fn complete_login(&mut self, last: Vec<u8>) -> RelayResult<()> {
        if error_code(&last).is_some() {
            self.relay.respond(&last).await?;
            return Err(ForwardingStopReason::ServerClosed);
        }
        self.complete(last, false).await.map(drop)
    }

    async fn dispatch(&mut self, command: &[u8]) -> Result<(), CommandFailure> {
        let (&code, body) = command
            .split_first()
            .ok_or_else(CommandFailure::may_write)?;
        let unchanged = ResponseRules::default();
        match code {
            COM_QUERY => self.query(body).await?,
            COM_STMT_PREPARE => self.prepare(body).await?,
            COM_STMT_EXECUTE => {
                // An unknown ID can belong to a statement that was prepared with `PREPARE`.
                let kind = body.first_chunk::<4>().and_then(|id| self.prepared.get(id));
                let kind = kind.copied().unwrap_or(GuardedKind::Program);
                self.run_statement(kind, b"", command, false).await?;
            }
            COM_STMT_CLOSE | COM_STMT_SEND_LONG_DATA => {
                if let (COM_STMT_CLOSE, Some(id)) = (code, body.first_chunk::<4>()) {
                    self.prepared.remove(id);
                }
                // These have no response, unless they are malformed. That error must not be taken
                // for the response to a later command.
                self.relay.send(command).await?;
                let response = self.relay.request(&[COM_PING]).await?;
                if error_code(&response).is_some() {
                    self.relay.respond(&response).await?;
                    return Err(ForwardingStopReason::ServerClosed.into());
                }
            }
            COM_SET_OPTION if matches!(body, [0 | 1, 0, ..]) => {
                self.allows_multi_statements = body[0] == 0;
                let response = self.relay.request(&DISABLE_MULTI_STATEMENTS).await?;
                self.relay.respond(&response).await?;
            }
            COM_PING | COM_INIT_DB | COM_RESET_CONNECTION | COM_CHANGE_USER => {
                if matches!(code, COM_RESET_CONNECTION | COM_CHANGE_USER) {
                    self.guard.reset();
                    self.prepared.clear();
                }
                let last = self.relay.forward(command, unchanged).await?;
                self.complete(last, false).await?;
            }
            // These execute no SQL. A cursor's rows were computed when it was opened.
            COM_STMT_FETCH | COM_STMT_RESET | COM_FIELD_LIST | COM_STATISTICS | COM_DEBUG
            | COM_PROCESS_INFO | COM_PROCESS_KILL | COM_REGISTER_REPLICA | COM_BINLOG_DUMP
            | COM_BINLOG_DUMP_GTID => {
                let last = self.relay.forward(command, unchanged).await?;
                self.relay.respond(&last).await?;
            }
            COM_QUIT => self.relay.send(command).await?,
            _ => return Err(CommandFailure::may_write()),
        }
        Ok(())
    }

    /// Executes the statements of a `COM_QUERY`, up to the first that fails.
    async fn query(&mut self, body: &[u8]) -> Result<(), CommandFailure> {
        let (attributes, text) = match self.relay.capabilities() & CLIENT_QUERY_ATTRIBUTES {
            0 => body.split_at(0),
            _ => split_attributes(body).ok_or_else(CommandFailure::may_write)?,
        };
        let mut remaining = Some(trim_terminators(text));
        while let Some(text) = remaining {
            let (first, rest) = self.split(text).await?;
            let ReadOnlySessionStatement { kind, text } = self.check(first).await?;
            let command = [&[COM_QUERY][..], attributes, &text[..]].concat();
            let succeeded = self
                .run_statement(kind, &text, &command, rest.is_some())
                .await?;
            remaining = rest.filter(|_| succeeded);
        }
        Ok(())
    }

    /// Returns the first statement of a text, and the text after it if there is any. A wrong split
    /// is harmless, because mysqld executes no more than one statement of each part.
    async fn split<'t>(&mut self, text: &'t [u8]) -> RelayResult<(&'t [u8], Option<&'t [u8]>)> {
        if !self.allows_multi_statements || !text.contains(&b';') {
            return Ok((text, None));
        }
        let parts = split_first_statement(text, self.dialect);
        if !has_ambiguous_end(parts.0) {
            return Ok(parts);
        }
        let command = self.relay.query_command(DIALECT_QUERY);
        let response = self.relay.exchange(&command).await?;
        let row = response.iter().rev().nth(1);
        let dialect = row.and_then(|row| parse_dialect(row, self.dialect));
        Ok(split_first_statement(text, dialect.unwrap_or(self.dialect)))
    }

    /// Returns the statement to send for a client's text, or the error with which to reject it.
    async fn check(&mut self, text: &[u8]) -> Result<ReadOnlySessionStatement, CommandFailure> {
        if let Some(statement) = ReadOnlySessionStatement::parse(text, self.dialect) {
            return Ok(statement);
        }
        // A mistyped keyword deserves a syntax error.
        self.guard.make_read_only(&mut self.relay).await?;
        match try_prepare(&mut self.relay, text).await {
            Err(CommandFailure::Rejected(error)) if error_code(&error) != Some(ER_PARSE_ERROR) => {}
            result => result?,
        }
        Err(CommandFailure::may_write())
    }

    async fn prepare(&mut self, text: &[u8]) -> Result<(), CommandFailure> {
        let ReadOnlySessionStatement { kind, text } = self.check(text).await?;
        self.guard.make_read_only(&mut self.relay).await?;
        let command = [&[COM_STMT_PREPARE][..], &text[..]].concat();
        let response = self.relay.exchange(&command).await?;
        if let Some(id) = prepared_id(&response) {
            // The names in a prepared statement can refer to other objects by the time that it is
            // executed, so it never gets the read-write mode.
            let kind = match kind {
                GuardedKind::TemporaryTable => GuardedKind::Plain,
                kind => kind,
            };
            self.prepared.insert(id, kind);
        }
        for payload in &response {
            self.relay.write_client(payload).await?;
        }
        Ok(())
    }

    /// Executes one statement with `command`, and forwards its response. `has_more` is whether the
    /// client's command has more statements. Returns whether the statement succeeded.
    async fn run_statement(
        &mut self,
        kind: GuardedKind,
        text: &[u8],
        command: &[u8],
        has_more: bool,
    ) -> Result<bool, CommandFailure> {
        let (mut last, has_own_txn) = loop {
            let has_own_txn = match self.guard.set_up(&mut self.relay, kind, text).await? {
                StatementSetup::Ready => false,
                StatementSetup::InOwnTransaction => true,
                StatementSetup::Replaced(ok) => break (ok, false),
            };
            let rules = ResponseRules {
                hidden_flags: if has_own_txn {
                    READ_ONLY_TRANSACTION
                } else {
                    0
                },
                allows_upload: kind == GuardedKind::Load,
            };
            let sequence = self.relay.client_sequence();
            let last = self.relay.forward(command, rules).await?;
            // The client does not know that its transaction is an XA transaction. mysqld rejects a
            // statement that would end it, such as `COMMIT`, before doing anything else.
            let ends_txn = matches!(kind, GuardedKind::Plain | GuardedKind::Begin)
                && self.guard.in_xa()
                && error_code(&last) == Some(ER_XAER_RMFAIL)
                && self.relay.client_sequence() == sequence;
            if !ends_txn {
                break (last, has_own_txn);
            }
            self.guard.end_xa(&mut self.relay).await?;
        };
        let is_xa_error = matches!(error_code(&last), Some(ER_XAER_RMFAIL | ER_XA_TEMP_TABLE));
        if is_xa_error && self.guard.in_xa() {
            last = may_write_error();
        }
        let succeeded = self.complete(last, has_more).await?;
        if has_own_txn {
            // An idle session must not keep the transaction's locks.
            self.guard.end_xa(&mut self.relay).await?;
        }
        Ok(succeeded)
    }

    /// Sends the OK, EOF or error packet that ends a response. Returns whether it reports success.
    async fn complete(&mut self, mut last: Vec<u8>, has_more: bool) -> RelayResult<bool> {
        let capabilities = self.relay.capabilities();
        if error_code(&last).is_some() {
            self.relay.respond(&last).await?;
            if capabilities & MIGRATION_CAPABILITIES == MIGRATION_CAPABILITIES {
                let response = self.relay.request(&[COM_PING]).await?;
                if let Some(changes) = session_track_data(&response) {
                    self.unreported_changes = Some(changes.to_vec());
                }
            }
            return Ok(false);
        }
        let status = status_flags(&last, capabilities & CLIENT_DEPRECATE_EOF == 0);
        self.dialect.backslash_escapes = status & SERVER_STATUS_NO_BACKSLASH_ESCAPES == 0;
        if let Some(changes) = self.unreported_changes.take() {
            add_session_track(&mut last, &changes);
        }
        if has_more {
            set_more_results(&mut last, capabilities);
        }
        self.relay.respond(&last).await?;
        Ok(true)
    }
}

/// Completes a dialect from the row that [`DIALECT_QUERY`] returns.
fn parse_dialect(row: &[u8], known: SqlDialect) -> Option<SqlDialect> {
    let (charset, rest) = lenenc_bytes(row)?;
    let (sql_mode, _) = lenenc_bytes(rest)?;
    Some(SqlDialect {
        ansi_quotes: contains_ignore_case(sql_mode, b"ANSI_QUOTES"),
        charset: match charset {
            b"big5" => ClientCharset::Big5,
            b"gbk" | b"gb18030" => ClientCharset::Gbk,
            b"sjis" | b"cp932" => ClientCharset::ShiftJis,
            b"latin1" => ClientCharset::WithNoBreakSpace(0xa0),
            _ => ClientCharset::Utf8,
        },
        ..known
    })
}
