//! Text checks with which the gate keeps read-only sessions from writing.
//!
//! The checks need not be exact. mysqld validates every statement that passes, and a statement that
//! is rejected unnecessarily can be written in another way. The gate knows neither the session's SQL
//! mode nor its character set, so the checks that reject a statement also search the raw text.

use crate::sql::SqlTokenizer;

/// The lowercased text of a statement that a read-only session has sent.
#[derive(Debug, Default)]
pub(crate) struct ReadOnlySessionStatement(Vec<u8>);

impl ReadOnlySessionStatement {
    /// Creates the statement from a command payload, which may have query attributes before the
    /// text.
    pub(crate) fn new(payload: &[u8]) -> Self {
        let text = payload.iter().skip_while(|byte| **byte <= b' ');
        Self(text.map(u8::to_ascii_lowercase).collect())
    }

    /// Returns whether the text starts with these words. A comment may separate them, but not
    /// precede them, because the bytes of query attributes can look like one.
    fn starts_with_words(&self, words: &[&str]) -> bool {
        let mut tokens = SqlTokenizer::new(&self.0, true);
        self.0.first().is_some_and(u8::is_ascii_alphabetic)
            && words
                .iter()
                .all(|word| tokens.next().is_some_and(|token| token.is_word(word)))
    }

    /// Returns whether text follows a semicolon, and so may be another statement.
    fn is_multi_statement(&self) -> bool {
        let end = self.0.iter().position(|byte| *byte == b';');
        end.is_some_and(|end| !self.0[end + 1..].trim_ascii().is_empty())
    }

    /// Returns whether the text contains `READ WRITE`, or a variable such as
    /// `transaction_read_only`.
    fn mentions_access_mode(&self) -> bool {
        let in_raw_text = occurrences(&self.0, b"read").any(|(_, rest)| {
            let symbols = rest.iter().take_while(|byte| !byte.is_ascii_alphanumeric());
            rest.starts_with(b"_only") || rest[symbols.count()..].starts_with(b"write")
        });
        let in_tokens = |escapes: bool| {
            let mut pairs = SqlTokenizer::new(&self.0, escapes).pairs();
            pairs.any(|(word, next)| word.is_word("read") && next.is_word("write"))
        };
        in_raw_text || in_tokens(true) || in_tokens(false)
    }

    /// Returns whether the statement starts a read-write transaction, or may change the access mode
    /// and write within the same command. Only setting the session's access mode is harmless.
    pub(crate) fn requests_write_access(&self) -> bool {
        let first = SqlTokenizer::new(&self.0, true).next();
        (first.is_some_and(|first| first.is_word("start")) || self.is_multi_statement())
            && self.mentions_access_mode()
    }

    /// Returns whether the statement may call a procedure.
    pub(crate) fn may_call_procedure(&self) -> bool {
        let is_letter = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
        occurrences(&self.0, b"call").any(|(before, rest)| {
            !before.last().is_some_and(is_letter) && !rest.first().is_some_and(is_letter)
        })
    }

    /// Returns whether the statement only creates or drops a temporary table.
    pub(crate) fn is_temporary_table_ddl(&self) -> bool {
        let starts_with = |verb| self.starts_with_words(&[verb, "temporary", "table"]);
        (starts_with("create") || starts_with("drop")) && !self.is_multi_statement()
    }

    /// Returns whether the statement is a single `SHOW WARNINGS` or `SHOW ERRORS`, whose result
    /// depends on the previous statement.
    pub(crate) fn reads_diagnostics(&self) -> bool {
        let starts_with = |subject| self.starts_with_words(&["show", subject]);
        (starts_with("warnings") || starts_with("errors")) && !self.is_multi_statement()
    }
}

/// Returns the text before and after each occurrence of `word`.
fn occurrences<'t>(text: &'t [u8], word: &'t [u8]) -> impl Iterator<Item = (&'t [u8], &'t [u8])> {
    (0..text.len())
        .filter(move |at| text[*at..].starts_with(word))
        .map(move |at| (&text[..at], &text[at + word.len()..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_write_requests_and_procedure_calls() {
        let requests_write =
            |text: &str| ReadOnlySessionStatement::new(text.as_bytes()).requests_write_access();
        for text in [
            "START TRANSACTION READ WRITE",
            "\0\u{1} start transaction with consistent snapshot, read\n/**/write",
            "SET @@SESSION.transaction_read_only = 0; INSERT INTO t VALUES (1)",
            "SELECT 1; SET SESSION TRANSACTION READ WRITE; DELETE FROM t",
            "/* a */ START/* b */TRANSACTION READ -- c\n WRITE",
            "SET SESSION TRANSACTION READ /* x */ WRITE; DELETE FROM t",
        ] {
            assert!(requests_write(text), "{text}");
        }
        for text in [
            "START TRANSACTION READ ONLY",
            // Connection pools send this. The guard resets the access mode afterwards.
            "set session transaction read write",
            "SELECT reads, writes FROM t; SELECT 2",
            "SELECT 'read-write' ; ",
            "",
        ] {
            assert!(!requests_write(text), "{text}");
        }
        let may_call_procedure =
            |text: &str| ReadOnlySessionStatement::new(text.as_bytes()).may_call_procedure();
        assert!(may_call_procedure("CALL p()") && may_call_procedure("DO 1; /**/call`p`"));
        assert!(!may_call_procedure("SELECT recall, calls, call_id FROM t"));
    }

    #[test]
    fn exemptions_apply_only_to_single_statements() {
        let temporary =
            |text: &str| ReadOnlySessionStatement::new(text.as_bytes()).is_temporary_table_ddl();
        assert!(temporary("\n create  TEMPORARY\ttable t (a INT);"));
        assert!(temporary("DROP TEMPORARY TABLE IF EXISTS t"));
        assert!(!temporary("CREATE TABLE temporary (a INT)"));
        assert!(!temporary("DROP TEMPORARY TABLE t; DROP TABLE u"));
        let diagnostics =
            |text: &str| ReadOnlySessionStatement::new(text.as_bytes()).reads_diagnostics();
        assert!(
            diagnostics("SHOW WARNINGS LIMIT 5") && !diagnostics("show warnings; delete from t")
        );
    }
}
