//! Answers the questions about a session's transaction that also depend on its last command.

use std::sync::Arc;

use super::SessionState;
use super::lost_transaction::{LostTransactionResponse, RefusalScope};
use crate::packets::error_packet::PDO_COMMIT;
use crate::packets::protocol::{COM_QUERY, COM_STMT_EXECUTE, COM_STMT_PREPARE};
use crate::sql::analysis::StatementInfo;
use crate::sql::transaction::{StatementCommitBehavior, TransactionEffect, TransactionRole};

impl SessionState {
    /// Returns the role of the last command.
    pub(crate) fn last_role(&self) -> TransactionRole {
        self.command.info().transaction.role
    }

    /// Returns the response to a command that continues a lost transaction, or `None` if it goes to the server.
    pub(crate) fn refusal(&self, role: TransactionRole) -> Option<LostTransactionResponse> {
        self.status.refusal(match role {
            // This ping is no health check, and must not keep the client from ending its transaction.
            TransactionRole::Ping if self.login.pings_before_statements => {
                TransactionRole::StatementReset
            }
            role => role,
        })
    }

    pub(crate) fn is_pdo_commit(&self) -> bool {
        self.last_text() == Some(PDO_COMMIT)
    }

    /// Returns whether `KILL QUERY` fails a command. Transaction control is too quick for that on a plain server.
    pub(crate) fn is_cancellable(&self, payload: &[u8]) -> bool {
        matches!(payload, [COM_QUERY | COM_STMT_EXECUTE, ..])
            && self.analyze(payload).transaction.may_work()
    }

    /// Returns whether the command in flight is a read, or any statement of PHP's mysqli, that is outside any
    /// transaction and has not been retried. If it committed nothing, a framework may send it again on a new connection.
    pub(crate) fn is_resendable(&self) -> bool {
        let info = self.command.info();
        let is_query = info.kind.is_query()
            && info.transaction.commit == StatementCommitBehavior::Transactional;
        (is_query || info.is_read_only || self.login.is_mysqli)
            && self.status.autocommits()
            && self.status.is_between_transactions()
            && !self.command.is_retry()
    }

    /// Returns whether the last command can commit anything.
    pub(crate) fn may_commit(&self) -> bool {
        let info = self.command.info();
        let is_in_transaction = !self.status.autocommits() && !self.status.is_stale();
        match info.transaction.commit {
            _ if !matches!(self.command.code(), Some(COM_QUERY | COM_STMT_EXECUTE)) => false,
            StatementCommitBehavior::Transactional => {
                !(is_in_transaction || info.is_read_only && self.changed_only_rows())
            }
            StatementCommitBehavior::Rollback => false,
            StatementCommitBehavior::Commit | StatementCommitBehavior::Unknown => true,
        }
    }

    /// Returns the command in flight if it begins a transaction that its text describes completely.
    /// After `SET TRANSACTION`, or within another transaction, it may inherit an isolation level.
    pub(crate) fn plain_begin(&self) -> Option<&'static str> {
        let may_inherit = self.status.in_transaction()
            || self.status.is_stale()
            || self.pins.transient().is_some();
        self.command
            .info()
            .transaction
            .plain_begin
            .filter(|_| !may_inherit)
    }

    /// Returns whether the client expects a transaction to be open after the command in flight,
    /// unless that ends it. The server reports one only in the response to its first statement.
    pub(crate) fn expects_open_transaction(&self) -> bool {
        let info = self.command.info();
        !self.status.autocommits()
            || self.status.awaits_rollback()
            || !info.defines_routine && info.transaction.leaves_autocommit()
    }

    /// Returns whether the command in flight may have opened a transaction of which only the client knows.
    pub(crate) fn may_hide_transaction(&self) -> bool {
        self.command.info().transaction.hides_statements
            && self.command.code() != Some(COM_STMT_PREPARE)
            && !self.expects_open_transaction()
    }

    /// Returns the commands that may belong to the transaction of the command in flight, if that fails.
    /// `has_pipelined` is whether the client has sent a further command before it could know of the error.
    pub(crate) fn refusal_scope(
        &self,
        requires_rollback: bool,
        has_pipelined: bool,
    ) -> RefusalScope {
        let is_open = self.expects_open_transaction();
        let may_be_open = is_open
            || self.status.is_transaction_lost()
            || self.command.info().transaction.commit == StatementCommitBehavior::Unknown;
        if is_open && requires_rollback {
            RefusalScope::Transaction
        } else if may_be_open && has_pipelined {
            RefusalScope::Pipeline
        } else {
            RefusalScope::Nothing
        }
    }

    /// Makes the next command count as one without any effect, because no server gets it.
    pub(crate) fn skip_next_command(&mut self, payload: &[u8]) {
        self.next_info = Some(Arc::new(StatementInfo {
            transaction: self.analyze(payload).transaction.unexecuted(),
            ..StatementInfo::default()
        }));
    }

    /// Pins or unpins the session for the state that the server keeps while its flags show no transaction. Call this
    /// with the status after a successful command.
    pub(super) fn update_transaction_pins(&mut self, effect: TransactionEffect) {
        use StatementCommitBehavior::{Commit, Rollback};
        let (status, pins) = (&self.status, &mut self.pins);
        if effect.sets_access_mode {
            pins.on_transaction_options();
        }
        match status.in_transaction() {
            true => pins.on_transaction(),
            false => pins.on_no_transaction(effect.sets_autocommit),
        }
        // With `autocommit=0`, the server keeps savepoints from the start of a transaction, but reports the transaction
        // only once it has used a table.
        let is_unreported = !status.autocommits() && !status.in_transaction();
        if effect.may_set_savepoint || matches!(effect.commit, Commit | Rollback) || !is_unreported
        {
            pins.set_has_savepoint(effect.may_set_savepoint && is_unreported);
        }
    }
}
