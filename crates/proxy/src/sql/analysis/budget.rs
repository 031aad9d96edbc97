//! Limits the memory for the analysis of one command.
//!
//! Queries and DML are scanned as a stream, however long they are. The tokens of other statements are stored, and so is
//! a summary of each statement.

use quorate_sql::StatementKind;

use crate::sql::{SqlDialect, SqlToken, SqlTokenizer};

const MAX_STATEMENTS: usize = 10_000;
/// The maximum number of stored tokens.
pub(super) const MAX_TOKENS: usize = 100_000;

pub(super) fn is_exceeded(text: &[u8], dialect: SqlDialect) -> bool {
    use StatementKind::{Delete, Insert, Replace, Update};
    if text.len() <= MAX_STATEMENTS {
        return false;
    }
    let (mut tokens, mut stored) = (SqlTokenizer::with_dialect(text, dialect), 0);
    let has_semicolon = text.contains(&b';');
    for _ in 0..MAX_STATEMENTS {
        let kind = StatementKind::of(tokens.clone());
        let is_streamed = kind.is_query() || matches!(kind, Delete | Insert | Replace | Update);
        // The usual long command is not tokenized twice.
        if is_streamed && !has_semicolon {
            return false;
        }
        let statement = tokens
            .by_ref()
            .take_while(|token| *token != SqlToken::Symbol(b';'));
        match is_streamed {
            true => statement.for_each(drop),
            false => stored += statement.take(MAX_TOKENS + 1).count(),
        }
        if stored > MAX_TOKENS {
            return true;
        } else if tokens.clone().next().is_none() {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::analysis::{SessionStateEffect, StatementInfo};
    use crate::sql::binlog_bypass::BinlogBypass;
    use crate::sql::pin_reason::SessionPinReason;

    #[test]
    fn only_many_statements_or_stored_tokens_pin_the_session() {
        let rows =
            "INSERT INTO t VALUES ".to_owned() + &"(1, ';'), ".repeat(MAX_TOKENS) + "(2, '');";
        for (text, expected) in [
            (rows, false),
            ("DO 1;".repeat(MAX_STATEMENTS), false),
            ("DO 1;".repeat(MAX_STATEMENTS + 1), true),
            (
                format!("SET {}@b = 1", "@a = 1, ".repeat(MAX_TOKENS / 2)),
                true,
            ),
            (
                format!("SET {}@b = 1;", "@a = 1, ".repeat(100)).repeat(1000),
                true,
            ),
            (
                format!("DO 0; SET @a = '{}'", "x".repeat(10 * MAX_TOKENS)),
                false,
            ),
        ] {
            assert_eq!(
                is_exceeded(text.as_bytes(), SqlDialect::DEFAULT),
                expected,
                "{text:.40}"
            );
        }
        let text = "DO 1;".repeat(10 * MAX_STATEMENTS) + "SET sql_log_bin = 0";
        let info = StatementInfo::analyze(text.as_bytes(), SqlDialect::DEFAULT);
        assert_eq!(
            info.effect,
            SessionStateEffect::Pin(SessionPinReason::LongStatement)
        );
        assert_eq!(info.binlog_bypass, BinlogBypass::DisablesBinlog);
    }
}
