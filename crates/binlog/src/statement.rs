//! Keyword-based classification of the SQL statements in a binlog: whether a statement can be
//! rolled back, and how it affects tables.

use quorate_sql::{DdlTarget, SqlToken, SqlTokenizer, StatementKind, contains_ignore_case};

use crate::body::QueryEvent;

/// The kind of a logged statement, as far as it matters for rolling the statement back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoggedStatementKind {
    /// `FLUSH`, `ANALYZE`, `OPTIMIZE` or `REPAIR`, which change no rows.
    Inert,
    /// An XA statement other than `XA END`, such as `XA COMMIT` or `XA ROLLBACK`.
    Xa,
    /// `ALTER TABLE … DISCARD TABLESPACE` or `IMPORT TABLESPACE`.
    Tablespace,
    /// `CREATE TABLE … START TRANSACTION`, which is how MySQL logs `CREATE TABLE … SELECT`. Row
    /// events follow it.
    CreateSelect,
    /// `SAVEPOINT`, `ROLLBACK TO`, `RELEASE` or `XA END`, which change no data themselves.
    TransactionControl,
    Other,
}

/// Classifies a statement by its keywords. If in doubt, it chooses a kind that cannot be rolled
/// back.
pub(crate) fn classify_statement(query: &QueryEvent<'_>) -> LoggedStatementKind {
    let is_xa_end = || {
        query
            .tokens()
            .nth(1)
            .is_some_and(|word| word.is_word("END"))
    };
    match query.kind() {
        kind if is_maintenance(kind, query) && !has_stray_comment_end(query) => {
            LoggedStatementKind::Inert
        }
        StatementKind::Savepoint | StatementKind::Rollback => {
            LoggedStatementKind::TransactionControl
        }
        StatementKind::Xa if is_xa_end() => LoggedStatementKind::TransactionControl,
        StatementKind::Xa => LoggedStatementKind::Xa,
        StatementKind::Create(DdlTarget::Table) if starts_transaction(query) => {
            LoggedStatementKind::CreateSelect
        }
        StatementKind::Create(_) => LoggedStatementKind::Other,
        _ if may_move_tablespace(query) => LoggedStatementKind::Tablespace,
        _ => LoggedStatementKind::Other,
    }
}

/// Returns whether a statement that was logged without an xid changed no replicated data.
///
/// Every DDL statement that changes an InnoDB table or the data dictionary is atomic and has an xid. MySQL omits the
/// xid in two cases: the statement had nothing to do, or it involved another storage engine. Cluster servers have
/// other engines disabled, so only their log tables, whose rows are local to each server, can be the second case.
pub(crate) fn is_no_op_without_xid(query: &QueryEvent<'_>) -> bool {
    match query.kind() {
        StatementKind::Create(_) | StatementKind::Drop(_) => {
            query.tokens().any(|token| token.is_word("EXISTS"))
        }
        StatementKind::Alter(DdlTarget::Table) => !names_other_engine(query),
        kind => kind == StatementKind::Truncate,
    }
}

/// Returns whether the start of a truncated statement rules out `DISCARD TABLESPACE` and
/// `IMPORT TABLESPACE`.
pub(crate) fn head_rules_out_tablespace_move(head: &QueryEvent<'_>) -> bool {
    let text = without_leading_comments(head);
    match head.kind() {
        // Neither statement contains a parenthesis.
        StatementKind::Alter(_) => {
            head.tokens().any(|token| token == SqlToken::Symbol(b'(')) && !mentions_move(text)
        }
        _ => !text.is_empty(),
    }
}

/// Returns whether the statement may be `ALTER TABLE … DISCARD TABLESPACE` or `IMPORT TABLESPACE`.
fn may_move_tablespace(query: &QueryEvent<'_>) -> bool {
    let text = without_leading_comments(query);
    if !mentions_move(text) || !contains_ignore_case(text, b"TABLESPACE") {
        return false;
    }
    // The character set and the SQL mode can change where a quoted name ends.
    let is_unambiguous = SqlTokenizer::new(text, true).is_unambiguous();
    if !text.is_ascii() || text.contains(&b'\\') || !is_unambiguous {
        return true;
    }
    // Tokenize the complete statement, because `text` may start inside a version comment.
    query.tokens().pairs().any(|(token, next)| {
        token.is_any(&["DISCARD", "IMPORT"]) && next.is_any(&["TABLESPACE", "PARTITION"])
    })
}

fn mentions_move(text: &[u8]) -> bool {
    contains_ignore_case(text, b"DISCARD") || contains_ignore_case(text, b"IMPORT")
}

fn without_leading_comments<'a>(query: &QueryEvent<'a>) -> &'a [u8] {
    match query.tokens().with_spans().next() {
        Some((span, _)) => &query.text[span.start..],
        None => &[],
    }
}

/// Returns the rest of `text` if it starts with `head`, ignoring ASCII case.
pub(crate) fn strip_prefix_ignore_case<'a>(text: &'a [u8], head: &str) -> Option<&'a [u8]> {
    let (found, rest) = text.split_at_checked(head.len())?;
    found.eq_ignore_ascii_case(head.as_bytes()).then_some(rest)
}

/// Returns whether the statement is `FLUSH`, or analyzes, optimizes or repairs tables or partitions.
fn is_maintenance(kind: StatementKind, query: &QueryEvent<'_>) -> bool {
    match kind {
        StatementKind::Analyze
        | StatementKind::Optimize
        | StatementKind::Repair
        | StatementKind::Flush => true,
        StatementKind::Alter(DdlTarget::Table) => {
            // Skip `ALTER TABLE` and the table's name, which may be qualified with a schema.
            let is_qualified = query.tokens().nth(3) == Some(SqlToken::Symbol(b'.'));
            let clause = query.tokens().pairs().nth(if is_qualified { 5 } else { 3 });
            clause.is_some_and(|(verb, next)| {
                verb.is_any(&["ANALYZE", "OPTIMIZE", "REPAIR"]) && next.is_word("PARTITION")
            })
        }
        _ => false,
    }
}

/// Returns whether `*/` occurs outside a comment. The server executed the statement, so it must have
/// found the end of a nested comment elsewhere, and the first keyword may be part of that comment.
fn has_stray_comment_end(query: &QueryEvent<'_>) -> bool {
    let end = (SqlToken::Symbol(b'*'), SqlToken::Symbol(b'/'));
    query.tokens().pairs().any(|pair| pair == end)
}

/// Returns whether a `CREATE TABLE` has the option `START TRANSACTION`.
fn starts_transaction(query: &QueryEvent<'_>) -> bool {
    let mut pairs = query.tokens().pairs();
    // Text that the server generated may not be in the logged `sql_mode` and character set.
    query.text.ends_with(b" START TRANSACTION")
        || pairs.any(|(word, next)| word.is_word("START") && next.is_word("TRANSACTION"))
}

/// The effects that a standalone statement may have on tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DdlStatementFlags {
    /// The statement creates, alters, rebuilds or drops tables or their indexes.
    pub(crate) defines_tables: bool,
    /// The statement generates row values that are not in any row event: `AUTO_INCREMENT` values,
    /// or the results of an expression or a query.
    pub(crate) generates_values: bool,
    /// The statement renames tables.
    pub(crate) renames_tables: bool,
    /// The statement swaps rows between a table and a partition (`EXCHANGE PARTITION`).
    pub(crate) exchanges_partition: bool,
}

/// Determines from its keywords what a statement may do to tables. If in doubt, it reports an
/// effect; only the server knows what the statement really did.
pub(crate) fn ddl_effects(query: &QueryEvent<'_>) -> DdlStatementFlags {
    let kind = query.kind();
    let defines_tables = match kind {
        StatementKind::Create(target)
        | StatementKind::Alter(target)
        | StatementKind::Drop(target) => {
            matches!(
                target,
                DdlTarget::Table | DdlTarget::Index | DdlTarget::Unknown
            )
        }
        _ => kind == StatementKind::Optimize,
    };
    if !defines_tables && kind != StatementKind::Rename {
        return DdlStatementFlags::default();
    }
    let creates = matches!(kind, StatementKind::Create(_));
    let alters = matches!(kind, StatementKind::Alter(_));
    let has = |words: &[&str]| query.tokens().skip(2).any(|token| token.is_any(words));
    // Detects `CREATE TABLE … SELECT` with `binlog_format=STATEMENT`. `TABLE` and `VALUES` also
    // start a query.
    let selects = || has(&["SELECT", "TABLE", "VALUES"]);
    DdlStatementFlags {
        defines_tables,
        generates_values: alters && alter_generates_values(query.tokens()) || creates && selects(),
        renames_tables: kind == StatementKind::Rename || alters && has(&["RENAME"]),
        exchanges_partition: alters && has(&["EXCHANGE"]),
    }
}

/// Returns whether a statement inside a transaction may write rows that are not logged as row
/// events.
pub(crate) fn may_write_rows(query: &QueryEvent<'_>) -> bool {
    use StatementKind::{Begin, Commit, Create, Rollback, Savepoint, Xa};
    // The rows of a `CREATE TABLE … SELECT` follow as row events.
    !matches!(
        query.kind(),
        Begin | Commit | Rollback | Savepoint | Xa | Create(_) | StatementKind::Drop(_)
    )
}

fn alter_generates_values(tokens: SqlTokenizer<'_>) -> bool {
    let starts_expression = |(token, next): (SqlToken<'_>, _)| {
        token.is_any(&["DEFAULT", "AS"]) && next == SqlToken::Symbol(b'(')
    };
    quorate_sql::defines_auto_increment(tokens.clone()) || tokens.pairs().any(starts_expression)
}

/// Returns whether the keyword `ENGINE` is followed by the name of a storage engine other than
/// InnoDB.
fn names_other_engine(query: &QueryEvent<'_>) -> bool {
    const OTHER_ENGINES: [&str; 12] = [
        "MYISAM",
        "MEMORY",
        "HEAP",
        "CSV",
        "ARCHIVE",
        "MERGE",
        "MRG_MYISAM",
        "FEDERATED",
        "BLACKHOLE",
        "NDB",
        "NDBCLUSTER",
        "EXAMPLE",
    ];
    let is_other = |token: SqlToken<'_>| match token {
        SqlToken::Quoted([_, name @ .., _]) => SqlToken::Word(name).is_any(&OTHER_ENGINES),
        _ => token.is_any(&OTHER_ENGINES),
    };
    let tokens = query
        .tokens()
        .filter(|token| *token != SqlToken::Symbol(b'='));
    let mut pairs = tokens.clone().zip(tokens.skip(1));
    pairs.any(|(token, next)| token.is_word("ENGINE") && is_other(next))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body::NO_BACKSLASH_ESCAPES;

    fn query(text: &[u8]) -> QueryEvent<'_> {
        QueryEvent::for_text(text)
    }

    #[test]
    fn ignores_keywords_in_strings_and_comments() {
        let insert = query(b"INSERT INTO t VALUES ('START TRANSACTION')");
        assert_eq!(classify_statement(&insert), LoggedStatementKind::Other);
        assert!(!is_no_op_without_xid(&query(b"DROP SERVER 'exists'")));
        assert!(!ddl_effects(&query(b"ALTER TABLE t COMMENT 'rename'")).renames_tables);
    }

    #[test]
    fn finds_tablespace_move_that_starts_in_a_version_comment() {
        for text in [
            "/*!50000 ALTER TABLE t DISCARD */ TABLESPACE",
            "/*! ALTER TABLE t IMPORT*/PARTITION p TABLESPACE",
        ] {
            let kind = classify_statement(&query(text.as_bytes()));
            assert_eq!(kind, LoggedStatementKind::Tablespace, "{text}");
        }
    }

    #[test]
    fn finds_keywords_next_to_any_comment() {
        for text in [
            "/* see /sql/*.sql */ ALTER TABLE t ADD a SERIAL",
            "ALTER TABLE t ADD a INT DEFAULT -- why\n (RAND())",
            "ALTER TABLE t COMMENT '/*', ADD a SERIAL",
            "ALTER TABLE t ADD a INT /*!80400AUTO_INCREMENT*/",
        ] {
            assert!(
                ddl_effects(&query(text.as_bytes())).generates_values,
                "{text}"
            );
        }
    }

    #[test]
    fn reads_statement_in_logged_sql_mode_and_character_set() {
        const GBK: &[u8] = &[28, 0, 28, 0, 8, 0];
        let plain = query(b"ALTER TABLE t COMMENT '\x81\\', RENAME u");
        let (mut without_escapes, mut in_gbk) = (plain, plain);
        without_escapes.sql_mode = Some(NO_BACKSLASH_ESCAPES);
        in_gbk.charset = Some(GBK);
        let renames = [plain, without_escapes, in_gbk].map(|one| ddl_effects(&one).renames_tables);
        assert_eq!(renames, [false, true, true]);
    }
}
