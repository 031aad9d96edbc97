//! Decides which statements of a read-only session the gate sends to the primary, and in what form.
//!
//! mysqld's grammar determines the kind of a statement from its first keywords. The gate does not
//! trust its own reading of those: it sends keywords from its list of allowed forms, followed by the
//! rest of the client's text. If it misreads the text, mysqld therefore still executes a statement of
//! the expected kind, or reports a syntax error (protocol 6).

use quorate_sql::{ClientCharset, SqlDialect, SqlToken, SqlTokenizer, contains_ignore_case};

/// What the gate must do before mysqld may execute a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GuardedKind {
    /// A statement that cannot write if the access mode is `READ ONLY` when it starts.
    Plain,
    /// A plain statement that probably reads a table, and so opens a transaction if `autocommit` is
    /// off.
    Query,
    /// A plain statement during which mysqld may request a file from the client.
    Load,
    /// `BEGIN`, or a `START TRANSACTION` that means the same.
    Begin,
    /// `CALL` or `EXECUTE`, which run statements that the gate does not see.
    Program,
    /// `CREATE` or `DROP TEMPORARY TABLE`, which the access mode `READ ONLY` forbids.
    TemporaryTable,
    /// A statement that reports on the previous one, so that the gate must not run its own in
    /// between. It can neither call a stored function nor change a table.
    Diagnostics,
}

use GuardedKind::{Begin, Diagnostics, Load, Plain, Program, Query, TemporaryTable};

/// The first keywords of allowed statements, of which the first match counts. `SET`, `FLUSH` and
/// `START TRANSACTION` have their own rules.
///
/// `ANALYZE TABLE` and the other `XA` statements are missing because they write to the binlog in any
/// access mode. `INSERT` and its like are here because they may change a temporary table.
const FORMS: &[(&str, GuardedKind)] = &[
    ("SELECT", Query),
    ("(", Query),
    ("WITH", Query),
    ("TABLE", Query),
    ("VALUES", Query),
    ("DO", Query),
    ("SHOW WARNINGS", Diagnostics),
    ("SHOW ERRORS", Diagnostics),
    ("SHOW COUNT", Diagnostics),
    ("GET", Diagnostics),
    ("CALL", Program),
    ("EXECUTE", Program),
    ("CREATE TEMPORARY TABLE", TemporaryTable),
    ("DROP TEMPORARY TABLE", TemporaryTable),
    ("DROP TEMPORARY TABLES", TemporaryTable),
    ("LOAD", Load),
    ("COMMIT", Plain),
    ("ROLLBACK", Plain),
    ("SAVEPOINT", Plain),
    ("RELEASE", Plain),
    ("SHOW", Plain),
    ("EXPLAIN", Plain),
    ("DESCRIBE", Plain),
    ("DESC", Plain),
    ("HELP", Plain),
    ("USE", Plain),
    ("KILL", Plain),
    ("INSERT", Plain),
    ("REPLACE", Plain),
    ("UPDATE", Plain),
    ("DELETE", Plain),
    ("PREPARE", Plain),
    ("DEALLOCATE", Plain),
    ("DROP PREPARE", Plain),
    ("LOCK", Plain),
    ("UNLOCK", Plain),
    ("HANDLER", Plain),
    ("CHECK", Plain),
    ("CHECKSUM", Plain),
    ("SIGNAL", Plain),
    ("RESIGNAL", Plain),
    ("XA RECOVER", Plain),
];

/// The complete texts of queries that report on the previous statement.
const DIAGNOSTIC_QUERIES: [&str; 5] = [
    "SELECT ROW_COUNT()",
    "SELECT @@warning_count",
    "SELECT @@error_count",
    "SELECT @@SESSION.warning_count",
    "SELECT @@SESSION.error_count",
];

/// A statement that a read-only session may execute on the primary.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ReadOnlySessionStatement {
    pub(crate) kind: GuardedKind,
    /// The text to send in place of the client's. It has no comments before or between its first
    /// keywords.
    pub(crate) text: Vec<u8>,
}

impl ReadOnlySessionStatement {
    /// Returns `None` if the text has none of the allowed forms.
    pub(crate) fn parse(text: &[u8], dialect: SqlDialect) -> Option<Self> {
        let trimmed = text.trim_ascii();
        let is_text = |query: &&str| trimmed.eq_ignore_ascii_case(query.as_bytes());
        if DIAGNOSTIC_QUERIES.iter().any(is_text) {
            let (kind, text) = (Diagnostics, trimmed.to_vec());
            return Some(Self { kind, text });
        }
        // Where the no-break space of `latin1` is not whitespace, it cannot be next to a keyword.
        let charset = ClientCharset::WithNoBreakSpace(0xa0);
        let tokens = SqlTokenizer::with_dialect(text, SqlDialect { charset, ..dialect });
        if tokens.clone().next().is_none() {
            // mysqld accepts a comment as a statement, but not an empty text.
            let comment = if trimmed.is_empty() { "" } else { "/**/" };
            return Some(Self::constant(Plain, comment));
        }
        if let Some(rest) = skip_words(&tokens, "SET") {
            return Self::parse_set(text, rest);
        }
        if let Some(rest) = skip_words(&tokens, "FLUSH") {
            return Self::parse_flush(&rest);
        }
        let begin = skip_words(&tokens, "BEGIN");
        if let Some(rest) = begin.or_else(|| skip_words(&tokens, "START TRANSACTION")) {
            return Self::parse_begin(rest);
        }
        FORMS.iter().find_map(|&(words, kind)| {
            let rest = skip_words(&tokens, words)?;
            let is_plain = kind == Query && words != "TABLE" && !reads_table(rest.clone());
            let kind = if is_plain { Plain } else { kind };
            Some(Self::join(kind, words, &rest, rest.rest()))
        })
    }

    fn constant(kind: GuardedKind, text: &str) -> Self {
        let text = text.as_bytes().to_vec();
        Self { kind, text }
    }

    /// Joins the gate's keywords and the rest of the client's text, which `tokens` has reached.
    fn join(kind: GuardedKind, words: &str, tokens: &SqlTokenizer<'_>, rest: &[u8]) -> Self {
        let opening = match tokens.is_in_version_comment() {
            true => "/*! ",
            false => "",
        };
        let text = [opening.as_bytes(), words.as_bytes(), rest].concat();
        Self { kind, text }
    }

    /// Allows a `SET`, unless it is `SET DEFAULT ROLE` or changes more than the session.
    ///
    /// mysqld does not check the access mode for `SET DEFAULT ROLE`, and crashes when it executes
    /// that statement in a read-only transaction. The client's text therefore resumes with the token
    /// that was checked here.
    fn parse_set(text: &[u8], mut tokens: SqlTokenizer<'_>) -> Option<Self> {
        if has_global_target(tokens.clone()) || contains_ignore_case(text, b"gtid_next") {
            return None;
        }
        let is_allowed = match tokens.next()? {
            // In some character sets, a byte that is not ASCII is whitespace.
            SqlToken::Word(word) => word.is_ascii() && !word.eq_ignore_ascii_case(b"default"),
            token => matches!(token, SqlToken::Variable(_) | SqlToken::Quoted(_)),
        };
        is_allowed.then(|| Self::join(Plain, "SET ", &tokens, &text[tokens.span().start..]))
    }

    /// Allows the `FLUSH` statements that dumps and measurements use, and keeps them out of the
    /// binlog.
    fn parse_flush(tokens: &SqlTokenizer<'_>) -> Option<Self> {
        let local = skip_words(tokens, "LOCAL");
        let local = local.or_else(|| skip_words(tokens, "NO_WRITE_TO_BINLOG"));
        ["TABLES", "TABLE", "STATUS"].into_iter().find_map(|word| {
            let rest = skip_words(local.as_ref().unwrap_or(tokens), word)?;
            let words = format!("FLUSH LOCAL {word}");
            Some(Self::join(Plain, &words, &rest, rest.rest()))
        })
    }

    /// Allows a transaction that is not `READ WRITE`. None of the client's text is sent.
    fn parse_begin(options: SqlTokenizer<'_>) -> Option<Self> {
        const ALLOWED: [&str; 6] = ["work", "read", "only", "with", "consistent", "snapshot"];
        let mut has_snapshot = false;
        for token in options {
            if !token.is_any(&ALLOWED) && !matches!(token, SqlToken::Symbol(b',' | b';')) {
                return None;
            }
            has_snapshot |= token.is_word("snapshot");
        }
        Some(match has_snapshot {
            true => Self::constant(Plain, "START TRANSACTION WITH CONSISTENT SNAPSHOT"),
            false => Self::constant(Begin, "BEGIN"),
        })
    }
}

/// Returns the tokens after these words, if the tokens start with them.
fn skip_words<'t>(tokens: &SqlTokenizer<'t>, words: &str) -> Option<SqlTokenizer<'t>> {
    let mut rest = tokens.clone();
    let is_match = words.split(' ').all(|word| match rest.next() {
        Some(SqlToken::Symbol(symbol)) => word.as_bytes() == [symbol],
        token => token.is_some_and(|token| token.is_word(word)),
    });
    is_match.then_some(rest)
}

/// Returns whether a query names a table that probably supports transactions.
fn reads_table(tokens: SqlTokenizer<'_>) -> bool {
    let mut pairs = tokens.pairs();
    pairs.any(|(word, next)| word.is_word("from") && !next.is_any(&["dual", "performance_schema"]))
}

/// Returns whether one of the assignments after `SET` has a scope beyond the session.
fn has_global_target(mut tokens: SqlTokenizer<'_>) -> bool {
    const SCOPES: [&str; 3] = ["global", "persist", "persist_only"];
    let (mut depth, mut is_target) = (0, true);
    tokens.any(|token| {
        let scope = match token {
            SqlToken::Variable([b'@', name @ ..]) => {
                SqlToken::Word(name.split(|byte| *byte == b'.').next().unwrap_or_default())
            }
            token => token,
        };
        let is_global = is_target && scope.is_any(&SCOPES);
        depth += token.depth_change();
        is_target = depth == 0 && token == SqlToken::Symbol(b',');
        is_global
    })
}

/// Removes the semicolons and whitespace at the end of a command, as mysqld does.
pub(crate) fn trim_terminators(text: &[u8]) -> &[u8] {
    let is_kept = |byte: &u8| !matches!(byte, b';' | b' ' | b'\t'..=b'\r');
    &text[..text.iter().rposition(is_kept).map_or(0, |last| last + 1)]
}

/// Splits a command at its first semicolon token, if it has one.
pub(crate) fn split_first_statement(text: &[u8], dialect: SqlDialect) -> (&[u8], Option<&[u8]>) {
    let mut tokens = SqlTokenizer::with_dialect(text, dialect);
    match tokens.any(|token| token == SqlToken::Symbol(b';')) {
        true => (&text[..tokens.span().start], Some(tokens.rest())),
        false => (text, None),
    }
}

/// Returns whether the end of this statement may depend on the session's character set or on
/// `ANSI_QUOTES`.
pub(crate) fn has_ambiguous_end(statement: &[u8]) -> bool {
    let depends_on_charset =
        |pair: &[u8]| matches!(pair, [0x80..=0xff, b'\\' | b'`'] | [b'-', 0x80..=0xff]);
    statement.contains(&b'"') && statement.contains(&b'\\')
        || statement.windows(2).any(depends_on_charset)
}

#[cfg(test)]
mod tests;
