//! Limits the memory for the analysis of one command.
//!
//! Queries and DML are scanned as a stream, however long they are. The tokens of other statements are stored, and so is
//! a summary of each statement.

use quorate_sql::{StatementKind, statements};

use super::StatementInfo;
use crate::sql::binlog_bypass::BinlogBypass;
use crate::sql::cluster_hazard::ClusterHazard;
use crate::sql::pin_reason::SessionPinReason;
use crate::sql::{SqlDialect, SqlTokenizer};

const MAX_STATEMENTS: usize = 10_000;
/// The maximum number of stored tokens.
pub(super) const MAX_TOKENS: usize = 100_000;

/// Returns the kind of a statement whose tokens are stored.
fn stored_kind(statement: &[u8], dialect: SqlDialect) -> Option<StatementKind> {
    use StatementKind::{Delete, Insert, Replace, Update};
    let kind = StatementKind::of(SqlTokenizer::with_dialect(statement, dialect));
    (!kind.is_query() && !matches!(kind, Delete | Insert | Replace | Update)).then_some(kind)
}

pub(super) fn is_exceeded(text: &[u8], dialect: SqlDialect) -> bool {
    let mut stored = 0;
    let exceeds = |(index, statement): (usize, &[u8])| {
        if stored_kind(statement, dialect).is_some() {
            stored += SqlTokenizer::with_dialect(statement, dialect)
                .take(MAX_TOKENS + 1)
                .count();
        }
        index >= MAX_STATEMENTS || stored > MAX_TOKENS
    };
    text.len() > MAX_STATEMENTS && statements(text, dialect).enumerate().any(exceeds)
}

/// Describes a command that exceeds the limits. It pins its session, and only the guards look at its statements.
pub(super) fn summarize(text: &[u8], dialect: SqlDialect) -> StatementInfo {
    let mut info = StatementInfo::unknown_text(text, SessionPinReason::LongStatement);
    for statement in statements(text, dialect) {
        let Some(kind) = stored_kind(statement, dialect) else {
            continue;
        };
        info.effect = super::SessionStateEffect::Pin(SessionPinReason::LargeScript);
        info.has_kill |= kind == StatementKind::Kill;
        info.binlog_bypass = info.binlog_bypass.max(BinlogBypass::of_raw_text(statement));
        if statement.len() <= MAX_TOKENS {
            info.hazard = info
                .hazard
                .max(ClusterHazard::of_statement(kind, statement, dialect));
        }
    }
    info
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::analysis::SessionStateEffect;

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
    }

    #[test]
    fn guards_see_the_statements_of_a_large_script_but_not_its_rows() {
        let batch = "INSERT INTO t VALUES ('SET sql_log_bin = 0');".repeat(10 * MAX_STATEMENTS);
        let analyze = |last: &str| {
            StatementInfo::analyze(format!("{batch}{last}").as_bytes(), SqlDialect::DEFAULT)
        };
        let info = analyze("");
        assert_eq!(
            info.effect,
            SessionStateEffect::Pin(SessionPinReason::LongStatement)
        );
        assert_eq!(info.binlog_bypass, BinlogBypass::Hidden);
        assert_eq!(
            analyze("USE other").effect,
            SessionStateEffect::Pin(SessionPinReason::LargeScript)
        );
        assert_eq!(
            analyze("SET sql_log_bin = 0").binlog_bypass,
            BinlogBypass::DisablesBinlog
        );
        assert_eq!(
            analyze("RESET MASTER").hazard,
            Some(ClusterHazard::ResetsGtids)
        );
    }
}
