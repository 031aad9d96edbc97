//! Text checks with which the gate keeps read-only sessions from writing.
//!
//! The checks need not be exact. mysqld validates every statement that passes, and a statement that
//! is rejected unnecessarily can be written in another way.

/// The lowercased text of a statement that a read-only session has sent.
#[derive(Debug, Default)]
pub(crate) struct Statement(Vec<u8>);

impl Statement {
    /// Creates the statement from a command payload, which may have query attributes before the
    /// text.
    pub(crate) fn new(payload: &[u8]) -> Self {
        let text = payload.iter().skip_while(|byte| **byte <= b' ');
        Self(text.map(u8::to_ascii_lowercase).collect())
    }

    fn begins(&self, words: &[&str]) -> bool {
        let mut own = self.0.split(u8::is_ascii_whitespace);
        let mut own = own.by_ref().filter(|word| !word.is_empty());
        words.iter().all(|word| own.next() == Some(word.as_bytes()))
    }

    /// Returns whether text follows a semicolon, and so may be another statement.
    fn has_several(&self) -> bool {
        let end = self.0.iter().position(|byte| *byte == b';');
        end.is_some_and(|end| !self.0[end + 1..].trim_ascii().is_empty())
    }

    /// Returns whether the text contains `READ WRITE`, or a variable such as
    /// `transaction_read_only`.
    fn names_access_mode(&self) -> bool {
        places(&self.0, b"read").any(|(_, rest)| {
            let symbols = rest.iter().take_while(|byte| !byte.is_ascii_alphanumeric());
            rest.starts_with(b"_only") || rest[symbols.count()..].starts_with(b"write")
        })
    }

    /// Returns whether the statement starts a read-write transaction, or may change the access mode
    /// and write within the same command. Only setting the session's access mode is harmless.
    pub(crate) fn asks_to_write(&self) -> bool {
        (self.begins(&["start"]) || self.has_several()) && self.names_access_mode()
    }

    /// Returns whether the statement may call a procedure.
    pub(crate) fn calls(&self) -> bool {
        let is_letter = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
        places(&self.0, b"call").any(|(before, rest)| {
            !before.last().is_some_and(is_letter) && !rest.first().is_some_and(is_letter)
        })
    }

    /// Returns whether the statement only creates or drops a temporary table.
    pub(crate) fn is_of_temporary_table(&self) -> bool {
        let is_one = |verb| self.begins(&[verb, "temporary", "table"]);
        (is_one("create") || is_one("drop")) && !self.has_several()
    }

    /// Returns whether the statement is a single `SHOW WARNINGS` or `SHOW ERRORS`, whose result
    /// depends on the previous statement.
    pub(crate) fn asks_about_the_last(&self) -> bool {
        let is_one = |about| self.begins(&["show", about]);
        (is_one("warnings") || is_one("errors")) && !self.has_several()
    }
}

/// Returns the text before and after each occurrence of `word`.
fn places<'t>(text: &'t [u8], word: &'t [u8]) -> impl Iterator<Item = (&'t [u8], &'t [u8])> {
    (0..text.len())
        .filter(move |at| text[*at..].starts_with(word))
        .map(move |at| (&text[..at], &text[at + word.len()..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_could_write_in_a_read_only_session_is_recognised() {
        let asks = |text: &str| Statement::new(text.as_bytes()).asks_to_write();
        for text in [
            "START TRANSACTION READ WRITE",
            "\0\u{1} start transaction with consistent snapshot, read\n/**/write",
            "SET @@SESSION.transaction_read_only = 0; INSERT INTO t VALUES (1)",
            "SELECT 1; SET SESSION TRANSACTION READ WRITE; DELETE FROM t",
        ] {
            assert!(asks(text), "{text}");
        }
        for text in [
            "START TRANSACTION READ ONLY",
            // Connection pools send this. The guard resets the access mode afterwards.
            "set session transaction read write",
            "SELECT reads, writes FROM t; SELECT 2",
            "SELECT 'read-write' ; ",
            "",
        ] {
            assert!(!asks(text), "{text}");
        }
        let calls = |text: &str| Statement::new(text.as_bytes()).calls();
        assert!(calls("CALL p()") && calls("DO 1; /**/call`p`"));
        assert!(!calls("SELECT recall, calls, call_id FROM t"));
    }

    #[test]
    fn only_a_lone_statement_is_of_a_temporary_table_or_about_the_last() {
        let temporary = |text: &str| Statement::new(text.as_bytes()).is_of_temporary_table();
        assert!(temporary("\n create  TEMPORARY\ttable t (a INT);"));
        assert!(temporary("DROP TEMPORARY TABLE IF EXISTS t"));
        assert!(!temporary("CREATE TABLE temporary (a INT)"));
        assert!(!temporary("DROP TEMPORARY TABLE t; DROP TABLE u"));
        let about = |text: &str| Statement::new(text.as_bytes()).asks_about_the_last();
        assert!(about("SHOW WARNINGS LIMIT 5") && !about("show warnings; delete from t"));
    }
}
