//! The rules for a transaction that was rolled back with its server: it stays lost until the client
//! ends it.
//!
//! The session on the next server has no transaction, so a statement that the client still means as
//! part of the old one would commit without the earlier ones. Frameworks do send such statements
//! after an error, from their queues and from the code around a nested block.

use std::time::Duration;

use quorate_types::Rule;
use tokio::time::Instant;

use crate::sql::transaction::TransactionRole;

/// How long after the first error statements are refused. A later one closes the session, so that a
/// pool replaces a connection that was returned without a rollback.
const REFUSAL_PERIOD: Duration = Duration::from_secs(2);

/// The client's knowledge of a transaction that no server has any more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum LostTransaction {
    #[default]
    None,
    /// The client has not received an error yet.
    Unreported,
    /// The client received the first error at this time, and has not ended the transaction.
    Reported(Instant),
    /// The client had sent further commands before it received the error. Only those are refused.
    Pipelined,
    /// The client's `COMMIT` has failed, which ends the transaction: some frameworks send no
    /// `ROLLBACK` then. Others repeat the `COMMIT` alone, which must not succeed.
    CommitFailed,
}

/// The proxy's own response to a command of a lost transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LostTransactionResponse {
    /// Error 1213.
    RolledBack,
    /// Error 1213, with the advice to roll back.
    RollbackRequired,
    /// OK, with the status flag of an open transaction. An error would replace the 1213 on its way
    /// to the application, and without the flag a driver would skip its `COMMIT` and report success.
    StillOpen,
    Close,
}

/// The commands after an error that may belong to the same transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RefusalScope {
    Nothing,
    Pipeline,
    Transaction,
}

impl LostTransaction {
    /// Returns whether the client may consider the transaction open.
    pub(super) fn is_open(self) -> bool {
        !matches!(self, Self::None | Self::CommitFailed)
    }

    /// Returns the response to a command, or `None` if the command goes to the server.
    pub(super) fn response(
        self,
        role: TransactionRole,
        now: Instant,
    ) -> Option<LostTransactionResponse> {
        use LostTransactionResponse::{Close, RollbackRequired, RolledBack, StillOpen};
        use TransactionRole::{
            Begin, Commit, Independent, Ping, Rollback, Savepoint, StatementReset, Work,
        };
        match (self, role) {
            (Self::None, _) | (_, Rollback | Independent) => None,
            (Self::Reported(_), Work) if !Rule::LostTransactionsAreRefused.holds() => None,
            (Self::CommitFailed, Commit) if !Rule::FailedCommitsStayFailed.holds() => None,
            (_, Commit) => Some(RolledBack),
            (Self::CommitFailed, _) => None,
            // The client knows of the rollback, so a reconnect cannot continue its transaction unnoticed.
            (Self::Reported(_), Ping) => Some(Close),
            (_, Ping | Savepoint | StatementReset) => Some(StillOpen),
            // `BEGIN` commits an open transaction.
            (Self::Unreported, Begin | Work) | (Self::Pipelined, Work) => Some(RolledBack),
            (_, Begin) => None,
            (Self::Reported(at), Work) if now < at + REFUSAL_PERIOD => Some(RollbackRequired),
            (Self::Reported(_), Work) => Some(Close),
        }
    }

    /// Records that a command gets error 1213.
    pub(super) fn on_error(&mut self, role: TransactionRole, scope: RefusalScope, now: Instant) {
        *self = match (*self, scope) {
            _ if role == TransactionRole::Commit => Self::CommitFailed,
            (Self::Reported(at), _) => Self::Reported(at),
            (_, RefusalScope::Transaction) => Self::Reported(now),
            (_, RefusalScope::Pipeline) => Self::Pipelined,
            (_, RefusalScope::Nothing) => Self::None,
        };
    }

    /// Records that a server gets a command for which there was no [`Self::response`].
    pub(super) fn on_sending(&mut self, role: TransactionRole) {
        use TransactionRole::{Begin, Rollback, Work};
        if matches!(role, Begin | Rollback | Work) {
            *self = Self::None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::LostTransactionResponse::{Close, RollbackRequired, RolledBack, StillOpen};
    use super::TransactionRole::{Begin, Commit, Independent, Ping, Rollback, Savepoint, Work};
    use super::*;

    /// Returns the responses to commands that arrive one second apart after a transaction was lost.
    fn run(roles: &[TransactionRole]) -> Vec<Option<LostTransactionResponse>> {
        let (mut state, mut now) = (LostTransaction::Unreported, Instant::now());
        let step = |role: &TransactionRole| {
            now += Duration::from_secs(1);
            let response = state.response(*role, now);
            match response {
                None => state.on_sending(*role),
                Some(StillOpen | Close) => {}
                Some(_) => state.on_error(*role, RefusalScope::Transaction, now),
            }
            response
        };
        roles.iter().map(step).collect()
    }

    /// Covers threats A50 and A51.
    #[test]
    fn no_work_or_commit_is_sent_before_the_client_ends_the_transaction() {
        const ROLES: [TransactionRole; 7] =
            [Begin, Commit, Independent, Ping, Rollback, Savepoint, Work];
        for number in 0..7_usize.pow(5) {
            let roles = [0, 1, 2, 3, 4].map(|digit| ROLES[number / 7_usize.pow(digit) % 7]);
            let (mut has_error, mut has_failed_commit) = (false, false);
            for (role, response) in roles.into_iter().zip(run(&roles)) {
                if role == Rollback
                    || role == Begin && has_error
                    || role == Work && has_failed_commit
                {
                    assert_eq!(response, None, "{roles:?}");
                    break;
                }
                if matches!(role, Begin | Commit | Work) {
                    assert!(!matches!(response, None | Some(StillOpen)), "{roles:?}");
                    has_error = true;
                    has_failed_commit |= role == Commit;
                }
            }
        }
    }

    #[test]
    fn only_late_work_or_a_ping_after_the_error_closes_the_session() {
        assert_eq!(run(&[Work, Ping]), [RolledBack, Close].map(Some));
        let expected = [StillOpen, StillOpen, RolledBack, RollbackRequired, Close];
        assert_eq!(
            run(&[Ping, Savepoint, Work, Work, Work]),
            expected.map(Some)
        );
        for end in [Begin, Commit, Rollback] {
            assert_eq!(
                run(&[Work, Savepoint, Savepoint, end, Work]).last(),
                Some(&None)
            );
        }
    }
}
