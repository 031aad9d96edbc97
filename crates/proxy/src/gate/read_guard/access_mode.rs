//! Puts a session on the primary in a state in which its next statement cannot write.
//!
//! A single statement cannot write if the access mode is `READ ONLY` when it starts. A stored
//! procedure could commit, change the mode and then write, except in an XA transaction, which only a
//! statement with its XID can end. An open transaction cannot become an XA transaction, so the
//! client's own transactions are started as such.

use super::relay::{PacketRelay, RelayResult};
use crate::packets::error_packet;
use crate::packets::frames::HEADER_BYTES;
use crate::packets::protocol::{
    COM_SET_OPTION, COM_STMT_CLOSE, COM_STMT_PREPARE, HEADER_EOF, HEADER_OK,
    SERVER_STATUS_AUTOCOMMIT, SERVER_STATUS_IN_TRANS, SERVER_STATUS_IN_TRANS_READONLY,
};
use crate::packets::response::status_flags;
use crate::pump::{ForwardingStopReason, PumpHooks};
use crate::sql::read_only_check::GuardedKind;

/// The status flags of an open read-only transaction.
pub(super) const READ_ONLY_TRANSACTION: u16 =
    SERVER_STATUS_IN_TRANS | SERVER_STATUS_IN_TRANS_READONLY;
/// The command after which mysqld rejects a text with several statements as a syntax error.
pub(super) const DISABLE_MULTI_STATEMENTS: [u8; 3] = [COM_SET_OPTION, 1, 0];

/// Sets the session's access mode, and that of its next transaction. Fails if the session has
/// chosen a GTID, which even an empty transaction would add to `gtid_executed`.
const SET_READ_ONLY: &str =
    "SET SESSION transaction_read_only = IF(@@SESSION.gtid_next = 'AUTOMATIC', 1, 2)";
/// Makes only the next transaction read-write, unless the session logs statements. Its temporary
/// tables would then be in the binlog.
const SET_NEXT_READ_WRITE: &str =
    "SET @@transaction_read_only = IF(@@SESSION.binlog_format = 'ROW', 0, 1)";
/// These have the same effect with any `completion_type`.
const COMMIT: &str = "COMMIT AND NO CHAIN NO RELEASE";
const ROLLBACK: &str = "ROLLBACK AND NO CHAIN NO RELEASE";

/// The reason why a client's command is not executed any further.
pub(super) enum CommandFailure {
    /// The client gets the error with this payload, and the session continues.
    Rejected(Vec<u8>),
    Closed(ForwardingStopReason),
}

impl CommandFailure {
    pub(super) fn may_write() -> Self {
        Self::Rejected(may_write_error())
    }
}

impl From<ForwardingStopReason> for CommandFailure {
    fn from(reason: ForwardingStopReason) -> Self {
        Self::Closed(reason)
    }
}

/// Returns the payload of the error for a statement that may write.
pub(super) fn may_write_error() -> Vec<u8> {
    error_packet::read_only_port(0).split_off(HEADER_BYTES)
}

/// The step that the caller takes for a statement after [`AccessModeGuard::set_up`].
pub(super) enum StatementSetup {
    /// Send the statement.
    Ready,
    /// Send the statement, and then end the XA transaction that was started only for it.
    InOwnTransaction,
    /// An XA transaction was started in place of the statement. Respond with this OK packet.
    Replaced(Vec<u8>),
}

/// The state that the gate's own commands have given a session on the server.
#[derive(Default)]
pub(super) struct AccessModeGuard {
    /// The XID of the gate's XA transactions, as an SQL literal.
    xid: String,
    /// Whether mysqld has confirmed [`DISABLE_MULTI_STATEMENTS`].
    is_single_statement: bool,
    /// Whether the gate has started an XA transaction and not ended it.
    in_xa: bool,
    /// Whether the session may have temporary tables, which an XA transaction cannot use.
    has_temporary_tables: bool,
    /// Whether a statement on a temporary table may have left a read-write transaction open.
    must_commit: bool,
}

impl AccessModeGuard {
    /// `nonce` must be unique to the session and unpredictable, so that no stored procedure
    /// contains the XID. Dynamic SQL cannot execute XA statements.
    pub(super) fn new(nonce: &[u8]) -> Self {
        Self {
            xid: format!("X'{}'", hex::encode([b"quorate", nonce].concat())),
            ..Self::default()
        }
    }

    /// Forgets everything about a session that is about to be reset.
    pub(super) fn reset(&mut self) {
        let xid = std::mem::take(&mut self.xid);
        *self = Self {
            xid,
            ..Self::default()
        };
    }

    pub(super) fn in_xa(&self) -> bool {
        self.in_xa
    }

    /// Prepares the session for a statement of this kind. Nothing else may be sent before that
    /// statement. `text` is needed only for temporary tables.
    pub(super) async fn set_up(
        &mut self,
        relay: &mut PacketRelay<'_, impl PumpHooks>,
        kind: GuardedKind,
        text: &[u8],
    ) -> Result<StatementSetup, CommandFailure> {
        if kind == GuardedKind::Diagnostics {
            self.disable_multi_statements(relay).await?;
            return Ok(StatementSetup::Ready);
        }
        let status = self.make_read_only(relay).await?;
        let is_idle = status & SERVER_STATUS_IN_TRANS == 0;
        let autocommits = status & SERVER_STATUS_AUTOCOMMIT != 0;
        let may_use_xa = is_idle && !self.has_temporary_tables;
        match kind {
            GuardedKind::Program if !self.in_xa => {
                // This fails in an ordinary transaction, and under `LOCK TABLES`.
                if self.start_xa(relay).await?.is_none() {
                    return Err(CommandFailure::may_write());
                }
                if autocommits {
                    return Ok(StatementSetup::InOwnTransaction);
                }
            }
            GuardedKind::Begin if may_use_xa => {
                if let Some(ok) = self.start_xa(relay).await? {
                    return Ok(StatementSetup::Replaced(ok));
                }
            }
            GuardedKind::Query if may_use_xa && !autocommits => {
                self.start_xa(relay).await?;
            }
            GuardedKind::TemporaryTable if is_idle => {
                // The statement's query may call a function that writes. mysqld opens the tables
                // of all such functions to prepare it, which fails in the current access mode.
                try_prepare(relay, text).await?;
                execute(relay, SET_NEXT_READ_WRITE).await?;
                (self.has_temporary_tables, self.must_commit) = (true, !autocommits);
            }
            _ => {}
        }
        Ok(StatementSetup::Ready)
    }

    /// Makes sure that the session accepts only single statements, and that its open transaction or
    /// else its next one is read-only. Returns the session's status flags.
    pub(super) async fn make_read_only(
        &mut self,
        relay: &mut PacketRelay<'_, impl PumpHooks>,
    ) -> Result<u16, CommandFailure> {
        self.disable_multi_statements(relay).await?;
        if std::mem::take(&mut self.must_commit) {
            execute(relay, COMMIT).await?;
        }
        let mut status = execute(relay, SET_READ_ONLY).await?;
        if self.in_xa && status & READ_ONLY_TRANSACTION != READ_ONLY_TRANSACTION {
            // A deadlock has rolled the transaction back.
            self.end_xa(relay).await?;
            status = execute(relay, SET_READ_ONLY).await?;
        }
        if status & READ_ONLY_TRANSACTION == SERVER_STATUS_IN_TRANS {
            // No statement of the client can open a read-write transaction, but `init_connect` can.
            execute(relay, ROLLBACK).await?;
            return Err(CommandFailure::may_write());
        }
        Ok(status)
    }

    async fn disable_multi_statements(
        &mut self,
        relay: &mut PacketRelay<'_, impl PumpHooks>,
    ) -> Result<(), CommandFailure> {
        if !self.is_single_statement {
            let response = relay.request(&DISABLE_MULTI_STATEMENTS).await?;
            if response.first() != Some(&HEADER_EOF) {
                return Err(CommandFailure::Rejected(response));
            }
            self.is_single_statement = true;
        }
        Ok(())
    }

    /// Starts a read-only XA transaction. Returns the OK packet, or `None` if mysqld refuses.
    async fn start_xa(
        &mut self,
        relay: &mut PacketRelay<'_, impl PumpHooks>,
    ) -> RelayResult<Option<Vec<u8>>> {
        let sql = format!("XA START {}", self.xid);
        let response = relay.execute(&sql).await?;
        if !is_ok(&response) {
            return Ok(None);
        }
        if status_flags(&response, false) & READ_ONLY_TRANSACTION != READ_ONLY_TRANSACTION {
            return Err(ForwardingStopReason::ServerClosed);
        }
        self.in_xa = true;
        Ok(Some(response))
    }

    /// Ends the XA transaction. It is never prepared, so it leaves nothing in the binlog.
    pub(super) async fn end_xa(
        &mut self,
        relay: &mut PacketRelay<'_, impl PumpHooks>,
    ) -> RelayResult<()> {
        let sql = format!("XA END {}", self.xid);
        let ended = relay.execute(&sql).await?;
        // A rollback waits for another session's `FLUSH TABLES WITH READ LOCK`, so it is used only
        // if the transaction cannot commit.
        let sql = match is_ok(&ended) {
            true => format!("XA COMMIT {} ONE PHASE", self.xid),
            false => format!("XA ROLLBACK {}", self.xid),
        };
        let response = relay.execute(&sql).await?;
        self.in_xa = false;
        match is_ok(&response) {
            true => Ok(()),
            false => Err(ForwardingStopReason::ServerClosed),
        }
    }
}

/// Has mysqld parse a statement and open its tables, without executing it.
pub(super) async fn try_prepare(
    relay: &mut PacketRelay<'_, impl PumpHooks>,
    text: &[u8],
) -> Result<(), CommandFailure> {
    let command = [&[COM_STMT_PREPARE][..], text].concat();
    let mut response = relay.exchange(&command).await?;
    let Some(id) = prepared_id(&response) else {
        return Err(CommandFailure::Rejected(response.pop().unwrap_or_default()));
    };
    let close = [&[COM_STMT_CLOSE][..], &id[..]].concat();
    Ok(relay.send(&close).await?)
}

/// Returns the statement ID in the response to `COM_STMT_PREPARE`, or `None` if it is an error.
pub(super) fn prepared_id(response: &[Vec<u8>]) -> Option<[u8; 4]> {
    let rest = response.first()?.strip_prefix(&[HEADER_OK])?;
    rest.first_chunk().copied()
}

fn is_ok(response: &[u8]) -> bool {
    response.first() == Some(&HEADER_OK)
}

/// Executes a statement without which the client's must not run. Returns the status flags.
async fn execute(
    relay: &mut PacketRelay<'_, impl PumpHooks>,
    sql: &str,
) -> Result<u16, CommandFailure> {
    let response = relay.execute(sql).await?;
    match is_ok(&response) {
        true => Ok(status_flags(&response, false)),
        false => Err(CommandFailure::Rejected(response)),
    }
}
