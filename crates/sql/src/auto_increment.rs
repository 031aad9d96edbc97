//! Recognizes the definition of an `AUTO_INCREMENT` column.

use crate::token::SqlToken;

/// Returns whether DDL has the column attribute `AUTO_INCREMENT` or its alias `SERIAL`. The table option does not count.
#[must_use]
pub fn defines_auto_increment<'t>(tokens: impl Iterator<Item = SqlToken<'t>>) -> bool {
    let (mut tokens, mut before) = (tokens.peekable(), [SqlToken::Symbol(b' '); 4]);
    while let Some(token) = tokens.next() {
        let next = tokens.peek();
        let is_option = matches!(next, Some(SqlToken::Symbol(b'=') | SqlToken::Number(_)));
        let is_alias = || expects_type(before) || next.is_some_and(|next| next.is_word("default"));
        if token.is_word("auto_increment") && !is_option || token.is_word("serial") && is_alias() {
            return true;
        }
        before = [before[1], before[2], before[3], token];
    }
    false
}

/// Returns whether a column's type follows these tokens. Elsewhere, `serial` is a name.
fn expects_type([first, second, third, name]: [SqlToken<'_>; 4]) -> bool {
    const KEYWORDS: [&str; 12] = [
        "add",
        "alter",
        "change",
        "column",
        "constraint",
        "drop",
        "fulltext",
        "index",
        "key",
        "modify",
        "rename",
        "unique",
    ];
    let is_name =
        matches!(name, SqlToken::Word(_) | SqlToken::Quoted(_)) && !name.is_any(&KEYWORDS);
    let begins_definition = |token: SqlToken<'_>| {
        token.is_any(&["add", "modify"]) || matches!(token, SqlToken::Symbol(b'(' | b','))
    };
    let follows_old_name =
        second.is_word("change") || first.is_word("change") && second.is_word("column");
    is_name
        && if third.is_word("column") {
            begins_definition(second)
        } else {
            begins_definition(third) || follows_old_name
        }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lexer::SqlTokenizer;

    #[test]
    fn tells_the_attribute_from_the_option_and_from_names() {
        for (clauses, expected) in [
            ("ADD id INT AUTO_INCREMENT PRIMARY KEY", true),
            ("ADD COLUMN `id` SERIAL", true),
            ("ADD (a INT, id serial)", true),
            ("CHANGE COLUMN a id SERIAL", true),
            ("CHANGE a id SERIAL", true),
            ("MODIFY id INT SERIAL DEFAULT VALUE", true),
            ("AUTO_INCREMENT = 5, AUTO_INCREMENT 6", false),
            (
                "ADD PRIMARY KEY (serial), ADD INDEX serial (a, serial), DROP serial",
                false,
            ),
            (
                "MODIFY serial TEXT AFTER serial, ADD COLUMN serial INT",
                false,
            ),
            (
                "CHANGE a serial INT, CHANGE COLUMN b serial INT, RENAME COLUMN c TO serial",
                false,
            ),
        ] {
            assert_eq!(
                defines_auto_increment(SqlTokenizer::new(clauses.as_bytes(), true)),
                expected,
                "{clauses}"
            );
        }
    }
}
