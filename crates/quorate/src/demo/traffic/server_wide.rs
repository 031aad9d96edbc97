//! Recognizes statements that affect a whole server, or the table and account with which a run checks the cluster.
//!
//! The program's account has all privileges. After such a statement, a failed check says nothing about the cluster.

use quorate_sql::{SqlToken, SqlTokenizer, contains_ignore_case};

/// A part of the names of the heartbeat table and its account.
const HEARTBEAT_NAME: &[u8] = b"quorate_drill";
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
    let names_heartbeats = |token: &SqlToken<'_>| matches!(token, SqlToken::Word(text) | SqlToken::Quoted(text) if contains_ignore_case(text, HEARTBEAT_NAME));
    let is_server_scope = |token: &SqlToken<'_>| match token {
        SqlToken::Variable([b'@', name @ ..]) => {
            let scope = name.split(|byte| *byte == b'.').next();
            scope.is_some_and(|scope| SqlToken::Word(scope).is_any(&SERVER_SCOPES))
        }
        _ => token.is_any(&SERVER_SCOPES),
    };
    tokens.iter().any(names_heartbeats)
        || match tokens {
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
            ("SELECT @@global.read_only", None),
            ("SET SESSION sql_mode = 'GLOBAL'", None),
            ("UPDATE t SET global = 1; DROP DATABASE app;", None),
            ("", None),
        ] {
            assert_eq!(find(query.as_bytes()).as_deref(), words, "{query}");
        }
    }
}
