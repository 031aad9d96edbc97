//! Classifies a command by what it does to the session's transaction, as far as its text shows that.

use quorate_sql::{StatementKind, contains_ignore_case};

use crate::sql::{SqlDialect, SqlToken, SqlTokenizer};

/// The statements that begin a transaction without taking a snapshot.
const PLAIN_BEGINS: [&str; 4] = [
    "BEGIN",
    "START TRANSACTION",
    "START TRANSACTION READ ONLY",
    "START TRANSACTION READ WRITE",
];

/// The part that a command plays in a transaction, as its client means it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TransactionRole {
    /// Starts a new transaction.
    Begin,
    /// Commits, and leaves no transaction open.
    Commit,
    /// Discards the whole transaction.
    Rollback,
    /// Sets, releases or rolls back to a savepoint, as a framework does around a nested block.
    Savepoint,
    /// `COM_PING`, with which a client also tests whether it has to reconnect.
    Ping,
    /// `COM_STMT_RESET`, which only returns the status flags on a new server.
    StatementReset,
    /// A protocol command that does the same inside and outside a transaction.
    Independent,
    /// Any other command.
    #[default]
    Work,
}

/// Whether a statement can commit, which limits its possible outcomes if the response is lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum StatementCommitBehavior {
    /// A query or DML statement. Inside an open transaction it cannot commit, and shares that
    /// transaction's outcome.
    Transactional,
    Commit,
    Rollback,
    /// The statement may commit implicitly.
    #[default]
    Unknown,
}

/// Everything that the proxy derives about transactions from a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TransactionEffect {
    pub(crate) role: TransactionRole,
    pub(crate) commit: StatementCommitBehavior,
    /// The equivalent text, if the command only begins a transaction and takes no snapshot.
    pub(crate) plain_begin: Option<&'static str>,
    /// Whether a transaction is open afterwards, if the command begins or ends one.
    is_open_after: Option<bool>,
    pub(crate) sets_autocommit: bool,
    pub(crate) sets_access_mode: bool,
    pub(crate) may_set_savepoint: bool,
    /// Whether the command runs statements that its text does not show, which may open a transaction.
    pub(crate) hides_statements: bool,
    has_several_statements: bool,
}

impl TransactionEffect {
    /// Describes a protocol command.
    pub(crate) fn of_role(role: TransactionRole) -> Self {
        Self {
            role,
            ..Self::default()
        }
    }

    pub(super) fn of_statement(kind: StatementKind, text: &[u8], dialect: SqlDialect) -> Self {
        use StatementKind::{
            Begin, Call, Commit, Delete, Do, Explain, Help, Insert, Query, Replace, Rollback,
            Savepoint, Select, Set, Show, Update, Xa,
        };
        let mut effect = Self::default();
        match kind {
            Select | Query | Show | Explain | Help | Do | Insert | Replace | Update | Delete => {
                effect.commit = StatementCommitBehavior::Transactional;
            }
            Set => effect.sets_autocommit = contains_ignore_case(text, b"autocommit"),
            Call => (effect.may_set_savepoint, effect.hides_statements) = (true, true),
            StatementKind::Prepare => effect.hides_statements = true,
            Begin | Commit | Rollback | Savepoint | Xa => {
                /// The length of `ROLLBACK WORK AND NO CHAIN NO RELEASE`, and one more.
                const MAX_TOKENS: usize = 8;
                let tokens = SqlTokenizer::with_dialect(text, dialect).take(MAX_TOKENS);
                let tokens: Vec<_> = tokens.filter(|token| !token.is_word("work")).collect();
                effect.add_control(kind, &tokens);
                effect.sets_access_mode = kind == Begin && contains_ignore_case(text, b"read");
            }
            _ => {}
        }
        effect
    }

    /// Applies a statement of transaction control, given its first tokens except for `WORK`.
    fn add_control(&mut self, kind: StatementKind, tokens: &[SqlToken<'_>]) {
        use StatementCommitBehavior as Behavior;
        let has_at =
            |at: usize, word: &str| tokens.get(at).is_some_and(|token| token.is_word(word));
        let is_option = |token: &SqlToken<'_>| token.is_any(&["and", "chain", "no", "release"]);
        let (chains, is_plain) = (has_at(2, "chain"), tokens.len() == 1);
        match kind {
            StatementKind::Xa if !has_at(1, "start") && !has_at(1, "begin") => {}
            StatementKind::Begin | StatementKind::Xa => {
                (self.role, self.is_open_after) = (TransactionRole::Begin, Some(true));
                self.plain_begin = PLAIN_BEGINS.into_iter().find(|begin| {
                    let words = || begin.split(' ').enumerate();
                    words().count() == tokens.len() && words().all(|(at, word)| has_at(at, word))
                });
            }
            StatementKind::Commit if chains => self.is_open_after = Some(true),
            StatementKind::Commit => {
                (self.role, self.is_open_after) = (TransactionRole::Commit, Some(false));
                self.commit = if is_plain {
                    Behavior::Commit
                } else {
                    Behavior::Unknown
                };
            }
            StatementKind::Rollback if has_at(1, "to") => {
                (self.role, self.commit) = (TransactionRole::Savepoint, Behavior::Transactional);
            }
            StatementKind::Rollback if tokens.iter().skip(1).all(is_option) => {
                (self.role, self.is_open_after) = (TransactionRole::Rollback, Some(chains));
                self.commit = if is_plain {
                    Behavior::Rollback
                } else {
                    Behavior::Unknown
                };
            }
            StatementKind::Savepoint => {
                (self.commit, self.may_set_savepoint) = (Behavior::Transactional, true);
                self.role = TransactionRole::Savepoint;
            }
            _ => {}
        }
    }

    /// Adds the next statement of a multi-statement command. Several statements count as work, unless the first one
    /// leaves the current transaction behind.
    pub(super) fn then(self, next: Self) -> Self {
        use TransactionRole::{Begin, Rollback, Work};
        Self {
            role: if matches!(self.role, Begin | Rollback) {
                self.role
            } else {
                Work
            },
            commit: StatementCommitBehavior::Unknown,
            plain_begin: None,
            is_open_after: next.is_open_after.or(self.is_open_after),
            sets_autocommit: self.sets_autocommit || next.sets_autocommit,
            sets_access_mode: self.sets_access_mode || next.sets_access_mode,
            may_set_savepoint: self.may_set_savepoint || next.may_set_savepoint,
            hides_statements: self.hides_statements || next.hides_statements,
            has_several_statements: true,
        }
    }

    /// Returns whether the command may do more than begin or end a transaction or a nested block.
    pub(crate) fn may_work(self) -> bool {
        self.role == TransactionRole::Work || self.has_several_statements
    }

    /// Returns the effect of the command if no server gets it. Only the client's intent remains.
    pub(crate) fn unexecuted(self) -> Self {
        Self {
            commit: StatementCommitBehavior::Transactional,
            plain_begin: None,
            sets_access_mode: false,
            may_set_savepoint: false,
            hides_statements: false,
            ..self
        }
    }

    /// Returns whether the statements after a command that starts in autocommit mode may belong to a transaction.
    pub(crate) fn leaves_autocommit(self) -> bool {
        self.is_open_after == Some(true) || self.sets_autocommit
    }
}

#[cfg(test)]
mod tests {
    use super::TransactionRole::{Begin, Commit, Rollback, Savepoint, Work};
    use super::*;
    use crate::sql::analysis::StatementInfo;

    #[test]
    fn classifies_every_spelling() {
        for (text, role, is_open) in [
            ("/* trace */ begin work;", Begin, true),
            ("START TRANSACTION READ ONLY", Begin, true),
            ("XA START 'a'", Begin, true),
            ("BEGIN; DELETE FROM t", Begin, true),
            ("BEGIN; DELETE FROM t; COMMIT", Begin, false),
            ("COMMIT ", Commit, false),
            ("COMMIT WORK NO RELEASE;", Commit, false),
            ("COMMIT WORK AND CHAIN", Work, true),
            ("COMMIT AND NO CHAIN /* chain */", Commit, false),
            ("COMMIT; DELETE FROM t", Work, false),
            ("rollback", Rollback, false),
            ("ROLLBACK AND CHAIN", Rollback, true),
            ("ROLLBACK; SET autocommit = 0", Rollback, true),
            ("ROLLBACK a", Work, false),
            ("DELETE FROM t; ROLLBACK", Work, false),
            ("ROLLBACK WORK TO a", Savepoint, false),
            ("RELEASE SAVEPOINT `a`", Savepoint, false),
            ("ROLLBACK TO a; DELETE FROM t", Work, false),
            ("SAVEPOINT a", Savepoint, false),
            ("CREATE TABLE t (a INT)", Work, false),
            ("", Work, false),
        ] {
            let effect = StatementInfo::analyze(text.as_bytes(), SqlDialect::DEFAULT).transaction;
            assert_eq!(
                (effect.role, effect.leaves_autocommit()),
                (role, is_open),
                "{text}"
            );
            let has_work = role == Work || text.contains("; ");
            assert_eq!(effect.may_work(), has_work, "{text}");
        }
    }
}
