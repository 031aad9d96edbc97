//! SQL text utilities: finds keywords in the statements that `SHOW` prints, and writes literals
//! that mean the same in every `sql_mode`.

use quorate_sql::{ServerVersion, SqlDialect, SqlTokenizer};

/// The dialect in which `SHOW` prints. It uses double quotes only for identifiers.
pub(crate) const SHOW_DIALECT: SqlDialect = SqlDialect {
    ansi_quotes: true,
    version: ServerVersion::TextFromServer,
    ..SqlDialect::DEFAULT
};

/// Returns the offset of the first occurrence of `needle` that starts outside parentheses, and
/// either with a token or in the whitespace and comments between tokens.
pub(crate) fn find_top_level(statement: &[u8], needle: &str) -> Option<usize> {
    let is_match = |at: &usize| statement[*at..].starts_with(needle.as_bytes());
    let (mut gap_start, mut depth) = (0, 0);
    for (span, token) in SqlTokenizer::with_dialect(statement, SHOW_DIALECT).with_spans() {
        if depth == 0
            && let Some(at) = (gap_start..=span.start).find(is_match)
        {
            return Some(at);
        }
        depth += token.depth_change();
        gap_start = span.end;
    }
    (gap_start..statement.len()).find(|at| depth == 0 && is_match(at))
}

/// Splits `statement` around the first occurrence of `needle` that is outside quotes and
/// parentheses.
pub(crate) fn split_top_level<'a>(statement: &'a str, needle: &str) -> Option<(&'a str, &'a str)> {
    let at = find_top_level(statement.as_bytes(), needle)?;
    Some((&statement[..at], &statement[at + needle.len()..]))
}

/// Splits a comma-separated list into trimmed items, ignoring commas inside quotes and parentheses.
pub(crate) fn split_list(list: &str) -> Vec<String> {
    let items = quorate_sql::split_list(list, SHOW_DIALECT);
    items.into_iter().map(str::to_owned).collect()
}

/// Formats `bytes` as a hexadecimal SQL literal with a character set introducer.
pub(crate) fn hex_literal(character_set: &str, bytes: impl AsRef<[u8]>) -> String {
    format!("_{character_set} X'{}'", hex::encode(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignores_keywords_in_quotes_and_parentheses() {
        let statement = r#"`a`` ON ` "b ON " 'c\' ON ' (d ON e) ON `f\` ON g"#;
        let (before, after) = split_top_level(statement, " ON ").unwrap();
        assert!(before.ends_with("(d ON e)"));
        assert_eq!(split_top_level(after, " ON "), Some((r"`f\`", "g")));
        assert_eq!(split_top_level("`open ON ", " ON "), None);
    }

    #[test]
    fn finds_comments_and_ignores_their_quotes() {
        assert_eq!(find_top_level(b"X'61' /* a */", "/* a */"), Some(6));
        assert_eq!(find_top_level(b"/* ' ( */ a DO b", " DO "), Some(11));
        assert_eq!(find_top_level(b"/*!80016 a (b) */", "("), Some(11));
    }

    #[test]
    fn keeps_column_list_as_one_item() {
        let items = split_list("SELECT (`a`, `b)`), CREATE VIEW,`r,`@`%`");
        assert_eq!(items, ["SELECT (`a`, `b)`)", "CREATE VIEW", "`r,`@`%`"]);
    }
}
