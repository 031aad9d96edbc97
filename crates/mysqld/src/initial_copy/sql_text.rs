//! SQL text utilities: finds keywords in the statements that `SHOW` prints, and writes literals
//! that mean the same in every `sql_mode`.

/// Returns the offset of the first occurrence of `needle` that is outside quotes and parentheses.
pub(crate) fn find_top_level(statement: &[u8], needle: &str) -> Option<usize> {
    let (mut quote, mut depth, mut is_escaped) = (None, 0_usize, false);
    for (at, &byte) in statement.iter().enumerate() {
        match quote {
            _ if is_escaped => is_escaped = false,
            Some(b'\'') if byte == b'\\' => is_escaped = true,
            // A doubled quote needs no special case: it closes the string and opens it again.
            Some(open) => quote = (byte != open).then_some(open),
            None if depth == 0 && statement[at..].starts_with(needle.as_bytes()) => {
                return Some(at);
            }
            None => match byte {
                b'`' | b'"' | b'\'' => quote = Some(byte),
                b'(' => depth += 1,
                b')' => depth = depth.saturating_sub(1),
                _ => {}
            },
        }
    }
    None
}

/// Splits `statement` around the first occurrence of `needle` that is outside quotes and
/// parentheses.
pub(crate) fn split_top_level<'a>(statement: &'a str, needle: &str) -> Option<(&'a str, &'a str)> {
    let at = find_top_level(statement.as_bytes(), needle)?;
    Some((&statement[..at], &statement[at + needle.len()..]))
}

/// Splits a comma-separated list into trimmed items, ignoring commas inside quotes and parentheses.
pub(crate) fn split_list(mut list: &str) -> Vec<String> {
    let mut items = Vec::new();
    while let Some((item, rest)) = split_top_level(list, ",") {
        items.push(item.trim().to_owned());
        list = rest;
    }
    items.push(list.trim().to_owned());
    items
}

/// Formats `bytes` as a hexadecimal SQL literal with a character set introducer.
pub(crate) fn hex_literal(character_set: &str, bytes: impl AsRef<[u8]>) -> String {
    let digits = bytes.as_ref().iter().map(|byte| format!("{byte:02x}"));
    format!("_{character_set} X'{}'", digits.collect::<String>())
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
    fn keeps_column_list_as_one_item() {
        let items = split_list("SELECT (`a`, `b)`), CREATE VIEW,`r,`@`%`");
        assert_eq!(items, ["SELECT (`a`, `b)`)", "CREATE VIEW", "`r,`@`%`"]);
    }
}
