//! Recognizes statements that affect a whole server, or the table and account with which a run checks the cluster.
//!
//! The program's account has all privileges. After such a statement, a failed check says nothing about the cluster.

use quorate_sql::{SqlToken, SqlTokenizer, contains_ignore_case};

/// A part of the names of the heartbeat table and its account.
const HEARTBEAT_NAME: &[u8] = b"quorate_drill";
const NODE_ACCOUNT_PREFIX: &[u8] = b"quorate";
const SERVER_WIDE_VERBS: [&str; 10] = [
    "CHANGE",
    "CLONE",
    "FLUSH",
    "INSTALL",
    "KILL",
    "RESET",
    "RESTART",
    "SHUTDOWN",
    "STOP",
    "UNINSTALL",
];
const SERVER_SCOPES: [&str; 3] = ["GLOBAL", "PERSIST", "PERSIST_ONLY"];
const SHOWN_WORDS_MAX: usize = 3;

/// Returns the first words of such a statement in `query`. They include no literal, which could be a password.
pub(super) fn find(query: &[u8]) -> Option<String> {
    let tokens: Vec<_> = SqlTokenizer::new(query, true).collect();
    let mut statements = tokens.split(|token| *token == SqlToken::Symbol(b';'));
    let words = statements.find(|tokens| is_server_wide(tokens))?;
    let words = words.iter().map_while(|token| match token {
        SqlToken::Word(word) => Some(String::from_utf8_lossy(word).into_owned()),
        SqlToken::Variable(name) => Some(format!("@{}", String::from_utf8_lossy(name))),
        _ => None,
    });
    Some(words.take(SHOWN_WORDS_MAX).collect::<Vec<_>>().join(" "))
}

fn is_server_wide(tokens: &[SqlToken<'_>]) -> bool {
    let names = |part: &[u8]| {
        tokens.iter().any(|token| match token {
            SqlToken::Word(text) | SqlToken::Quoted(text) => contains_ignore_case(text, part),
            _ => false,
        })
    };
    let is_server_scope = |token: &SqlToken<'_>| match token {
        SqlToken::Variable([b'@', name @ ..]) => {
            let scope = name.split(|byte| *byte == b'.').next();
            scope.is_some_and(|scope| SqlToken::Word(scope).is_any(&SERVER_SCOPES))
        }
        _ => token.is_any(&SERVER_SCOPES),
    };
    // The statement may be in the body of a stored program.
    let sets_global = |pair: &[SqlToken<'_>]| pair[0].is_word("SET") && is_server_scope(&pair[1]);
    names(HEARTBEAT_NAME)
        || tokens.windows(2).any(sets_global)
        || match tokens {
            [_, second, ..] if second.is_any(&["USER", "PASSWORD"]) => names(NODE_ACCOUNT_PREFIX),
            [first, rest @ ..] if first.is_word("SET") => rest.iter().any(is_server_scope),
            // The text of a prepared statement may be in a variable.
            [first, ..] if first.is_word("PREPARE") => true,
            [_, second, ..] if second.is_word("INSTANCE") => true,
            [first, ..] => first.is_any(&SERVER_WIDE_VERBS),
            [] => false,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_statements_that_can_disturb_the_checks() {
        for (query, words) in [
            ("set global read_only = 1", Some("set global read_only")),
            ("DO 1; SET @a = 1, @@PERSIST.x = 2", Some("SET @a")),
            ("FLUSH TABLES WITH READ LOCK", Some("FLUSH TABLES WITH")),
            ("LOCK INSTANCE FOR BACKUP", Some("LOCK INSTANCE FOR")),
            ("TRUNCATE mysql.`quorate_drill`", Some("TRUNCATE mysql")),
            (
                "ALTER USER 'mysql.quorate_drill' IDENTIFIED BY 'secret'",
                Some("ALTER USER"),
            ),
            (
                "ALTER USER quorate ACCOUNT LOCK",
                Some("ALTER USER quorate"),
            ),
            (
                "CREATE PROCEDURE p() SET GLOBAL a = 1",
                Some("CREATE PROCEDURE p"),
            ),
            ("CREATE USER clerk", None),
            ("SELECT @@global.read_only", None),
            ("SET SESSION sql_mode = 'GLOBAL'", None),
            ("UPDATE t SET a = 1, global = 1; DROP DATABASE app;", None),
            ("", None),
        ] {
            assert_eq!(find(query.as_bytes()).as_deref(), words, "{query}");
        }
    }
}
