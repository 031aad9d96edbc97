//! The owner of a session's transaction: the server's status flags, whether they are still current, whether the
//! transaction is still empty, and whether it was lost with its server.

use tokio::time::Instant;

use super::lost_transaction::{LostTransaction, LostTransactionResponse, RefusalScope};
use crate::packets::frames::query;
use crate::packets::protocol::{
    CLIENT_QUERY_ATTRIBUTES, SERVER_SESSION_STATE_CHANGED, SERVER_STATUS_AUTOCOMMIT,
    SERVER_STATUS_IN_TRANS, SERVER_STATUS_IN_TRANS_READONLY, SERVER_STATUS_NO_BACKSLASH_ESCAPES,
};
use crate::sql::transaction::TransactionRole;

/// The part of the session state that is unknown after an error. An error packet reports neither
/// whether a transaction is open nor what changed before the error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Staleness {
    #[default]
    Current,
    /// The failed statements can only have changed rows and the transaction status.
    Transaction,
    /// A failed statement may have changed other session state too.
    AnyState,
}

/// The protocol state that the client and the server have agreed on. The flags never show a lost transaction, because the
/// current server does not have it.
#[derive(Clone, Debug, Default)]
pub(crate) struct SessionStatus {
    /// The capability flags that the client requested at login.
    capabilities: u32,
    /// The server status flags of the last OK or EOF packet.
    flags: u16,
    staleness: Staleness,
    /// The `BEGIN` of the open transaction, while the client has seen nothing else of it.
    empty_transaction: Option<&'static str>,
    lost: LostTransaction,
}

impl SessionStatus {
    pub(crate) fn capabilities(&self) -> u32 {
        self.capabilities
    }

    /// Returns whether queries carry query attributes before their SQL text.
    pub(crate) fn has_attributes(&self) -> bool {
        self.capabilities & CLIENT_QUERY_ATTRIBUTES != 0
    }

    /// Builds the `COM_QUERY` payload for this SQL text.
    pub(crate) fn query_payload(&self, sql: impl AsRef<[u8]>) -> Vec<u8> {
        query(sql, self.has_attributes())
    }

    /// Returns whether a backslash is an escape character in string literals.
    pub(crate) fn backslash_escapes(&self) -> bool {
        self.flags & SERVER_STATUS_NO_BACKSLASH_ESCAPES == 0
    }

    pub(crate) fn in_transaction(&self) -> bool {
        self.flags & SERVER_STATUS_IN_TRANS != 0
    }

    /// Returns whether the next statement commits by itself: no transaction is open, and the
    /// statement would not open one.
    pub(crate) fn autocommits(&self) -> bool {
        self.flags & SERVER_STATUS_AUTOCOMMIT != 0 && !self.in_transaction()
    }

    /// Returns the statement that recreates the open transaction, if that is empty. It then has no snapshot, lock or
    /// change, and can begin again on another server.
    pub(crate) fn empty_transaction(&self) -> Option<&'static str> {
        self.empty_transaction
    }

    /// Returns whether a transaction is open that no other server can continue.
    pub(crate) fn has_results(&self) -> bool {
        self.in_transaction() && self.empty_transaction.is_none()
    }

    /// Returns whether certainly no transaction is open, and the client has no lost one to end.
    pub(crate) fn is_between_transactions(&self) -> bool {
        !self.in_transaction() && !self.is_stale() && !self.may_refuse()
    }

    /// Returns whether the client may consider a transaction open that no server has.
    pub(crate) fn is_transaction_lost(&self) -> bool {
        self.lost.is_open()
    }

    /// Returns whether the client has yet to end a lost transaction, whichever commands it has sent so far.
    pub(super) fn awaits_rollback(&self) -> bool {
        matches!(
            self.lost,
            LostTransaction::Unreported | LostTransaction::Reported(_)
        )
    }

    /// Returns whether [`Self::refusal`] has a response for any command.
    pub(crate) fn may_refuse(&self) -> bool {
        self.lost != LostTransaction::None
    }

    /// Returns the response to a command that continues a lost transaction, or `None` if it goes to the server.
    pub(crate) fn refusal(&self, role: TransactionRole) -> Option<LostTransactionResponse> {
        self.may_refuse()
            .then(|| self.lost.response(role, Instant::now()))?
    }

    /// Returns the flags for the proxy's own OK packet, which show a lost transaction as open.
    pub(crate) fn flags_for_client(&self) -> u16 {
        match self.lost.is_open() {
            true => self.flags | SERVER_STATUS_IN_TRANS,
            false => self.flags,
        }
    }

    /// Returns the last status flags, without those for an open transaction and for reported state
    /// changes.
    pub(crate) fn flags_after_rollback(&self) -> u16 {
        const CLEARED: u16 =
            SERVER_STATUS_IN_TRANS | SERVER_STATUS_IN_TRANS_READONLY | SERVER_SESSION_STATE_CHANGED;
        self.flags & !CLEARED
    }

    /// Records that the transaction has ended, although the server did not report it.
    pub(crate) fn on_transaction_ended(&mut self) {
        self.set_flags(self.flags_after_rollback());
    }

    /// Records that the client's transaction no longer exists, and that the client has yet to learn of it.
    pub(crate) fn on_transaction_lost(&mut self) {
        self.on_transaction_ended();
        self.lost = LostTransaction::Unreported;
    }

    /// Records that a command gets an error because its transaction no longer exists.
    pub(crate) fn on_rolled_back(&mut self, role: TransactionRole, scope: RefusalScope) {
        self.on_transaction_ended();
        self.lost.on_error(role, scope, Instant::now());
    }

    /// Records that a server gets a command for which there was no [`Self::refusal`].
    pub(crate) fn on_sending(&mut self, role: TransactionRole) {
        self.lost.on_sending(role);
    }

    /// Ends the refusal of pipelined commands, unless the client has sent another one.
    pub(crate) fn end_refused_pipeline(&mut self, has_pipelined: impl FnOnce() -> bool) {
        if self.lost == LostTransaction::Pipelined && !has_pipelined() {
            self.lost = LostTransaction::None;
        }
    }

    /// Records the statement that recreates the open transaction, or that it has more than a `BEGIN`.
    pub(super) fn set_empty_transaction(&mut self, begin: Option<&'static str>) {
        self.empty_transaction = begin.filter(|_| self.in_transaction());
    }

    /// Panics if the transaction is in two states at once.
    pub(crate) fn assert_invariants(&self) {
        assert!(!(self.lost.is_open() && self.in_transaction()), "{self:?}");
        assert!(
            self.empty_transaction.is_none() || self.in_transaction(),
            "{self:?}"
        );
    }

    /// Returns whether the server has yet to report what happened before its last error.
    pub(crate) fn is_stale(&self) -> bool {
        self.staleness != Staleness::Current
    }

    pub(super) fn may_hide_changes(&self) -> bool {
        self.staleness == Staleness::AnyState
    }

    /// Records that no report is outstanding.
    pub(super) fn mark_current(&mut self) {
        self.staleness = Staleness::Current;
    }

    pub(super) fn set_capabilities(&mut self, capabilities: u32) {
        self.capabilities = capabilities;
    }

    pub(super) fn set_flags(&mut self, flags: u16) {
        self.flags = flags;
        self.set_empty_transaction(self.empty_transaction);
    }

    /// Records the failure of a statement that can only have changed rows.
    pub(super) fn on_row_error(&mut self) {
        if self.autocommits() || self.lost.is_open() {
            return;
        }
        if self.staleness == Staleness::Current {
            self.staleness = Staleness::Transaction;
        }
        // The statement may have started or ended a transaction. Assume that one is open: reporting
        // a rollback to the client is correct in both cases.
        self.flags |= SERVER_STATUS_IN_TRANS;
    }

    /// Records the failure of a statement that may have changed any session state.
    pub(super) fn on_other_error(&mut self) {
        self.staleness = Staleness::AnyState;
    }

    pub(super) fn reset(&mut self) {
        self.set_flags(0);
        self.mark_current();
    }
}
