//! Classifies a statement by its first keywords.

use crate::lexer::SqlTokenizer;
use crate::token::SqlToken;

/// The kind of a statement. The rest of the statement is not checked, and may be invalid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StatementKind {
    Select,
    /// A query that starts with `TABLE`, `VALUES` or `WITH`. `WITH` can also start an `UPDATE` or a
    /// `DELETE`.
    Query,
    Show,
    /// `EXPLAIN`, `DESCRIBE` or `DESC`.
    Explain,
    Help,
    Do,
    Insert,
    Replace,
    Update,
    Delete,
    /// `LOAD DATA`, `LOAD XML` or `LOAD INDEX`.
    Load,
    /// `CALL`, which runs statements that are not visible in its text.
    Call,
    /// `KILL`, which refers to a session by its connection id.
    Kill,
    /// `BEGIN` or `START TRANSACTION`, which starts a new transaction even if one is open.
    Begin,
    Commit,
    /// `ROLLBACK`, including `ROLLBACK TO SAVEPOINT`.
    Rollback,
    /// `SAVEPOINT` or `RELEASE SAVEPOINT`.
    Savepoint,
    Xa,
    Set,
    Use,
    Create(DdlTarget),
    Alter(DdlTarget),
    Drop(DdlTarget),
    Rename,
    Truncate,
    /// `GRANT` or `REVOKE`.
    Grant,
    Analyze,
    Optimize,
    Repair,
    /// `CHECK TABLE` or `CHECKSUM TABLE`.
    Check,
    Flush,
    Purge,
    Lock,
    Unlock,
    /// `PREPARE`, `EXECUTE` or `DEALLOCATE PREPARE`.
    Prepare,
    Handler,
    /// Any other statement, and text that does not start with a keyword.
    #[default]
    Other,
}

/// The kind of object that the keyword after `CREATE`, `ALTER` or `DROP` names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DdlTarget {
    /// `TABLE`, without `TEMPORARY`.
    Table,
    Index,
    Schema,
    /// Any other keyword.
    Other,
    /// No keyword follows, for example because the text is truncated.
    Unknown,
}

impl StatementKind {
    /// Classifies a statement. Skips opening parentheses, in which some clients enclose a query.
    #[must_use]
    pub fn of(mut tokens: SqlTokenizer<'_>) -> Self {
        let first = tokens.find(|token| *token != SqlToken::Symbol(b'('));
        first.map_or(Self::Other, |first| Self::from_tokens(first, tokens.next()))
    }

    /// Classifies a statement by its first two tokens.
    #[must_use]
    pub fn from_tokens(first: SqlToken<'_>, second: Option<SqlToken<'_>>) -> Self {
        let mut buffer = [0_u8; "deallocate".len()];
        let keyword = match first {
            SqlToken::Word(word) if word.len() <= buffer.len() => {
                buffer[..word.len()].copy_from_slice(word);
                &mut buffer[..word.len()]
            }
            _ => return Self::Other,
        };
        keyword.make_ascii_lowercase();
        match &*keyword {
            b"select" => Self::Select,
            b"table" | b"values" | b"with" => Self::Query,
            b"show" => Self::Show,
            b"explain" | b"describe" | b"desc" => Self::Explain,
            b"help" => Self::Help,
            b"do" => Self::Do,
            b"insert" => Self::Insert,
            b"replace" => Self::Replace,
            b"update" => Self::Update,
            b"delete" => Self::Delete,
            b"load" => Self::Load,
            b"call" => Self::Call,
            b"kill" => Self::Kill,
            b"begin" => Self::Begin,
            b"start" if second.is_some_and(|second| second.is_word("transaction")) => Self::Begin,
            b"commit" => Self::Commit,
            b"rollback" => Self::Rollback,
            b"savepoint" | b"release" => Self::Savepoint,
            b"xa" => Self::Xa,
            b"set" => Self::Set,
            b"use" => Self::Use,
            b"create" => Self::Create(DdlTarget::from_token(second)),
            b"alter" => Self::Alter(DdlTarget::from_token(second)),
            b"drop" => Self::Drop(DdlTarget::from_token(second)),
            b"rename" => Self::Rename,
            b"truncate" => Self::Truncate,
            b"grant" | b"revoke" => Self::Grant,
            b"analyze" => Self::Analyze,
            b"optimize" => Self::Optimize,
            b"repair" => Self::Repair,
            b"check" | b"checksum" => Self::Check,
            b"flush" => Self::Flush,
            b"purge" => Self::Purge,
            b"lock" => Self::Lock,
            b"unlock" => Self::Unlock,
            b"prepare" | b"execute" | b"deallocate" => Self::Prepare,
            b"handler" => Self::Handler,
            _ => Self::Other,
        }
    }

    /// Returns whether the statement is a query, and so sets the value of `FOUND_ROWS()`.
    #[must_use]
    pub fn is_query(self) -> bool {
        matches!(self, Self::Select | Self::Query)
    }

    /// Returns whether the statement is an `ALTER TABLE`, or a `CREATE INDEX`, which the server
    /// executes as one.
    #[must_use]
    pub fn alters_table(self) -> bool {
        matches!(
            self,
            Self::Alter(DdlTarget::Table) | Self::Create(DdlTarget::Index)
        )
    }
}

impl DdlTarget {
    fn from_token(token: Option<SqlToken<'_>>) -> Self {
        match token {
            Some(word) if word.is_word("table") => Self::Table,
            Some(word) if word.is_any(&["index", "unique", "fulltext", "spatial"]) => Self::Index,
            Some(word) if word.is_any(&["database", "schema"]) => Self::Schema,
            Some(SqlToken::Word(_)) => Self::Other,
            _ => Self::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_by_first_keywords() {
        use StatementKind::{Alter, Begin, Create, Other, Prepare, Query, Select};
        for (text, expected) in [
            ("# a\n/* b */ ((sElEcT 1))", Select),
            ("WITH a AS (SELECT 1) TABLE a", Query),
            ("START -- a\n TRANSACTION", Begin),
            ("START REPLICA", Other),
            ("/*!40000 ALTER*/TABLE t", Alter(DdlTarget::Table)),
            ("ALTER /*!99999 TABLE */ t", Alter(DdlTarget::Unknown)),
            ("CREATE UNIQUE INDEX i", Create(DdlTarget::Index)),
            ("CREATE SCHEMA s", Create(DdlTarget::Schema)),
            ("CREATE TEMPORARY TABLE t", Create(DdlTarget::Other)),
            ("DEALLOCATE PREPARE s", Prepare),
            ("deallocated", Other),
            ("`select`", Other),
            ("/*!99999 SELECT */", Other),
            ("", Other),
        ] {
            let kind = StatementKind::of(SqlTokenizer::new(text.as_bytes(), true));
            assert_eq!(kind, expected, "{text}");
        }
    }
}
