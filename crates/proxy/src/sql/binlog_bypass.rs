//! Finds the statements with which a session could change the server without writing the binlog.
//!
//! Such a change never reaches the Raft log, so it exists on one server only. A dump of a server with
//! GTIDs begins with both of them: `SET sql_log_bin = 0` and `SET GLOBAL gtid_purged`.

use std::ops::Range;

use quorate_sql::{StatementKind, split_at_commas};

use crate::sql::names::unquoted_name;
use crate::sql::syntax::contains_ignore_case;
use crate::sql::{SqlDialect, SqlToken, SqlTokenizer};

const SQL_LOG_BIN: &str = "sql_log_bin";
const GTID_PURGED: &str = "gtid_purged";

/// A command's effect on binary logging, as far as its text shows. Among several statements,
/// the later variant prevails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BinlogBypass {
    #[default]
    None,
    /// The command runs statements that its text does not show.
    Hidden,
    /// The command sets `sql_log_bin` to anything but a literal that turns it on.
    DisablesBinlog,
    SetsGtidPurged,
}

impl BinlogBypass {
    /// Classifies a single statement.
    pub(crate) fn of_statement(kind: StatementKind, text: &[u8], dialect: SqlDialect) -> Self {
        let tokens = || SqlTokenizer::with_dialect(text, dialect);
        let starts_with = |word| tokens().next().is_some_and(|first| first.is_word(word));
        match kind {
            StatementKind::Call => Self::Hidden,
            StatementKind::Other if starts_with("get") => Self::None,
            // `PREPARE` has its statement in a string, and a version comment can hide any keyword.
            StatementKind::Prepare | StatementKind::Other => Self::of_raw_text(text),
            StatementKind::Set if tokens().any(|token| token == SqlToken::ConditionalComment) => {
                Self::of_raw_text(text)
            }
            StatementKind::Set => {
                let assignments: Vec<_> = tokens().skip(1).collect();
                let each = split_at_commas(&assignments).map(Self::of_assignment);
                each.max().unwrap_or_default()
            }
            _ => Self::None,
        }
    }

    /// Classifies the `SET` statements anywhere in a command that defines a stored program.
    pub(crate) fn of_program(text: &[u8], dialect: SqlDialect) -> Self {
        let tokens: Vec<_> = SqlTokenizer::with_dialect(text, dialect).collect();
        let statements = tokens.split(|token| *token == SqlToken::Symbol(b';'));
        let lists =
            statements.flat_map(|tokens| tokens.split(|token| token.is_word("set")).skip(1));
        let each = lists.flat_map(|list| split_at_commas(list).map(Self::of_assignment));
        each.max().unwrap_or_default()
    }

    fn of_assignment(tokens: &[SqlToken<'_>]) -> Self {
        let Some(at) = tokens.iter().position(is_operator) else {
            return Self::None;
        };
        let (target, value) = (&tokens[..at], &tokens[at + 1..]);
        if is_system_variable(target, GTID_PURGED) {
            Self::SetsGtidPurged
        } else if is_system_variable(target, SQL_LOG_BIN) && !is_on(value) {
            Self::DisablesBinlog
        } else {
            Self::None
        }
    }

    /// Classifies text that cannot be tokenized. Strings and comments count too.
    pub(crate) fn of_raw_text(text: &[u8]) -> Self {
        if !contains_ignore_case(text, b"set") {
            return Self::Hidden;
        }
        let is_on = |value: &[u8]| {
            let word = value.split(|byte| !byte.is_ascii_alphanumeric()).next();
            word.is_some_and(|word| word == b"1" || word.eq_ignore_ascii_case(b"on"))
        };
        if assigned_values(text, GTID_PURGED).next().is_some() {
            Self::SetsGtidPurged
        } else if !assigned_values(text, SQL_LOG_BIN).all(is_on) {
            Self::DisablesBinlog
        } else {
            Self::Hidden
        }
    }
}

/// Returns the value that a single `SET` statement assigns to `sql_log_bin`, if that is one token,
/// and its position.
pub(crate) fn sql_log_bin_value(
    text: &[u8],
    dialect: SqlDialect,
) -> Option<(Range<usize>, SqlToken<'_>)> {
    let (spans, mut tokens): (Vec<_>, Vec<_>) = SqlTokenizer::with_dialect(text, dialect)
        .with_spans()
        .unzip();
    tokens.pop_if(|last| *last == SqlToken::Symbol(b';'));
    let (first, assignments) = tokens.split_first()?;
    if !first.is_word("set") || assignments.contains(&SqlToken::Symbol(b';')) {
        return None;
    }
    let mut end = 0;
    split_at_commas(assignments).find_map(|assignment| {
        // Each assignment follows `SET` or a comma.
        end += 1 + assignment.len();
        let [
            target @ ..,
            SqlToken::Symbol(b'=') | SqlToken::Assign,
            value,
        ] = assignment
        else {
            return None;
        };
        let is_target = !target.iter().any(is_operator) && is_system_variable(target, SQL_LOG_BIN);
        Some((spans.get(end - 1)?.clone(), *value)).filter(|_| is_target)
    })
}

fn is_operator(token: &SqlToken<'_>) -> bool {
    matches!(token, SqlToken::Symbol(b'=') | SqlToken::Assign)
}

/// Returns whether the tokens before an assignment's operator name this system variable, in any
/// scope.
fn is_system_variable(target: &[SqlToken<'_>], name: &str) -> bool {
    let last_part = match target {
        [SqlToken::Variable(user_variable)] if !user_variable.starts_with(b"@") => None,
        [.., SqlToken::Variable(text)] => {
            let mut parts = text.rsplit(|byte| matches!(byte, b'@' | b'.' | b'`' | b'"'));
            parts.find(|part| !part.is_empty())
        }
        [.., last] => unquoted_name(*last),
        [] => None,
    };
    last_part.is_some_and(|part| part.eq_ignore_ascii_case(name.as_bytes()))
}

fn is_on(value: &[SqlToken<'_>]) -> bool {
    match value {
        [SqlToken::Number(number)] => *number == b"1",
        [SqlToken::Quoted([_, text @ .., _])] => text.eq_ignore_ascii_case(b"on"),
        [word] => word.is_any(&["default", "on", "true"]),
        _ => false,
    }
}

/// Returns the text after each occurrence of `name =` or `name :=`.
fn assigned_values<'t>(text: &'t [u8], name: &'t str) -> impl Iterator<Item = &'t [u8]> {
    let windows = text.windows(name.len()).enumerate();
    let found = windows.filter(|(_, window)| window.eq_ignore_ascii_case(name.as_bytes()));
    found.filter_map(|(at, _)| {
        let rest = &text[at + name.len()..];
        let rest = rest.strip_prefix(b"`").unwrap_or(rest).trim_ascii_start();
        let value = rest.strip_prefix(b"=").or_else(|| rest.strip_prefix(b":="));
        value.map(<[u8]>::trim_ascii_start)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::analysis::StatementInfo;

    #[track_caller]
    fn assert_all(expected: BinlogBypass, texts: &[&str]) {
        for text in texts {
            let info = StatementInfo::analyze(text.as_bytes(), SqlDialect::DEFAULT);
            assert_eq!(info.binlog_bypass, expected, "{text}");
        }
    }

    #[test]
    fn finds_every_spelling_that_turns_the_binlog_off() {
        let texts = [
            "SET @@SESSION.SQL_LOG_BIN= 0",
            "set sql_log_bin:=off;",
            "SET LOCAL `sql_log_bin` = FALSE",
            "SET @@`sql_log_bin` = 0",
            "SET @@session.`sql_log_bin` = 0",
            "SET @@session . sql_log_bin = 0",
            "SET NAMES utf8mb4, @a = IF(1, 2, 3), @@sql_log_bin = @off",
            "SET sql_log_bin = 1 - 1",
            "/*!32316 SET SQL_LOG_BIN=0*/",
            "/*!80400 SET SQL_LOG_BIN=0*/",
            "SET @a = 1 /*!80400 , sql_log_bin = 0 */",
            "DO 0; SET sql_log_bin = 0; DELETE FROM t; SET sql_log_bin = 1",
            "CREATE FUNCTION f() RETURNS INT RETURN 1; SET sql_log_bin = 0; DELETE FROM t",
            "CREATE PROCEDURE p() BEGIN DO 0; END; SET sql_log_bin = 0; DELETE FROM t",
            "PREPARE s FROM 'SET sql_log_bin = ?'",
            "CREATE PROCEDURE p() SET sql_log_bin = 0",
            "CREATE PROCEDURE p() BEGIN SET sql_log_bin = 0; DELETE FROM t; END",
            "DROP PROCEDURE p; CREATE PROCEDURE p() BEGIN DO 0; SET @a = 1, @@sql_log_bin = 0; END",
            "/*!50106 CREATE*/ /*!50106 EVENT e ON SCHEDULE EVERY 1 DAY DO IF @a THEN SET SESSION sql_log_bin = OFF; END IF */",
            "ALTER EVENT e DO SET sql_log_bin = 0",
        ];
        assert_all(BinlogBypass::DisablesBinlog, &texts);
    }

    #[test]
    fn finds_every_spelling_that_sets_gtid_purged() {
        let texts = [
            "SET @@GLOBAL.GTID_PURGED=/*!80000 '+'*/ 'a:1'",
            "SET GLOBAL max_connections = 5, `gtid_purged` = 'a:1'",
            "SET sql_log_bin = 0; SET GLOBAL gtid_purged = 'a:1'",
            "PREPARE s FROM 'SET GLOBAL gtid_purged := ?'",
        ];
        assert_all(BinlogBypass::SetsGtidPurged, &texts);
    }

    #[test]
    fn ignores_reads_and_other_uses_of_the_names() {
        let texts = [
            "SET sql_log_bin = 1",
            "SET @@SESSION.sql_log_bin = ON;",
            "SET sql_log_bin = 'on', autocommit = 0",
            "SET @MYSQLDUMP_TEMP_LOG_BIN = @@SESSION.SQL_LOG_BIN",
            "SET @sql_log_bin = 0, @gtid_purged = @@gtid_purged = ''",
            "SET @text = 'SET sql_log_bin = 0'",
            "UPDATE settings SET sql_log_bin = 0, gtid_purged = ''",
            "INSERT INTO t VALUES ('x; SET sql_log_bin = 0')",
            "GET DIAGNOSTICS @n = NUMBER",
            "CREATE PROCEDURE p() SET @off = @@sql_log_bin = 0, sql_log_bin = 1",
        ];
        assert_all(BinlogBypass::None, &texts);
    }

    #[test]
    fn finds_the_value_only_in_a_single_statement() {
        for (text, expected) in [
            ("SET sql_log_bin = @saved;", Some("@saved")),
            (
                "/*!40101 SET @a = IF(1, 2, 3), @@SQL_LOG_BIN:=@b, @c = 1 */",
                Some("@b"),
            ),
            ("SET sql_log_bin = @a - 1", None),
            ("SET @a = @@sql_log_bin = @b", None),
            ("SET @a = 0; SET sql_log_bin = @a", None),
        ] {
            let found = sql_log_bin_value(text.as_bytes(), SqlDialect::DEFAULT);
            assert_eq!(found.map(|(span, _)| &text[span]), expected, "{text}");
        }
    }

    #[test]
    fn programs_and_dynamic_sql_hide_their_effect() {
        let texts = [
            "CALL p()",
            "EXECUTE s",
            "DO 0; CALL p()",
            "PREPARE s FROM 'SELECT @@gtid_purged'",
            "CREATE PROCEDURE p() BEGIN DO 0; IF @@sql_log_bin = 0 THEN SET @a = 1; END IF; END",
        ];
        assert_all(BinlogBypass::Hidden, &texts);
    }
}
