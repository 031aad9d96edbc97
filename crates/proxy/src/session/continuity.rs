//! Tracks whether the server knows the history that the client's next command builds on.

use crate::packets::protocol::{
    COM_CHANGE_USER, COM_PING, COM_QUERY, COM_QUIT, COM_RESET_CONNECTION, COM_STMT_CLOSE,
    COM_STMT_EXECUTE,
};
use crate::sql::analysis::{StatementCommitBehavior, StatementInfo, StatementKind};

/// The difference between the session as the client knows it and the session on the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Continuity {
    Intact,
    /// The server does not know the client's previous statement, as after a migration.
    StatementLost,
    /// The client's transaction was rolled back with its server, and the client has not yet
    /// received the rollback error.
    RollbackUnreported,
    /// The client received the rollback error, but had already sent further commands.
    RollbackReported,
}

impl Continuity {
    /// Returns whether the client may still consider a transaction open that was rolled back.
    pub(super) fn is_transaction_lost(self) -> bool {
        matches!(self, Self::RollbackUnreported | Self::RollbackReported)
    }

    /// Returns whether a command would continue a transaction that was rolled back.
    pub(super) fn must_reject(self, payload: &[u8], info: &StatementInfo) -> bool {
        let ends_transaction = payload == [COM_RESET_CONNECTION]
            || info.commit_effect == StatementCommitBehavior::Rollback
            || info.kind == StatementKind::Begin && self == Self::RollbackReported;
        self.is_transaction_lost() && !is_stateless(payload) && !ends_transaction
    }

    /// Records that the server no longer knows the client's previous statement.
    pub(super) fn lose_statement(&mut self) {
        if *self == Self::Intact {
            *self = Self::StatementLost;
        }
    }

    /// Records that a command was not rejected, and is about to be sent. Other commands than these
    /// keep the previous statement's warnings or its row count.
    pub(super) fn on_sending(&mut self, payload: &[u8]) {
        if let [
            COM_QUERY | COM_STMT_EXECUTE | COM_RESET_CONNECTION | COM_CHANGE_USER,
            ..,
        ] = payload
        {
            *self = Self::Intact;
        }
    }
}

/// Returns whether a command does the same inside and outside a transaction.
fn is_stateless(payload: &[u8]) -> bool {
    matches!(payload, [COM_PING | COM_STMT_CLOSE | COM_QUIT, ..])
}
