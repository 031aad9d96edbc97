//! Functions that match keywords, parentheses and comma-separated lists, shared by the statement
//! parsers.

use crate::sql::Token;

pub(super) fn is_one_of(token: Option<&Token<'_>>, words: &[&str]) -> bool {
    token.is_some_and(|token| token.is_any(words))
}

/// Returns whether `text` contains `part`, ignoring ASCII case.
pub(crate) fn has_part(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len())
        .any(|one| one.eq_ignore_ascii_case(part))
}

/// Returns the change in parenthesis depth that a token causes: 1, -1 or 0.
pub(super) fn nesting(token: &Token<'_>) -> i32 {
    i32::from(*token == Token::Symbol(b'(')) - i32::from(*token == Token::Symbol(b')'))
}

/// Splits tokens that start with `(` into the tokens inside the parentheses and those after them.
pub(super) fn in_brackets<'a, 't>(
    tokens: &'a [Token<'t>],
) -> Option<(&'a [Token<'t>], &'a [Token<'t>])> {
    let mut depth = 0;
    let end = tokens.iter().position(|token| {
        depth += nesting(token);
        depth == 0
    })?;
    (end > 0).then(|| (&tokens[1..end], &tokens[end + 1..]))
}

/// Splits tokens at the commas that are outside parentheses.
pub(super) fn parts<'a, 't>(tokens: &'a [Token<'t>]) -> impl Iterator<Item = &'a [Token<'t>]> {
    let mut depth = 0;
    let parts = tokens.split(move |token| {
        depth += nesting(token);
        depth == 0 && *token == Token::Symbol(b',')
    });
    parts.filter(|_| !tokens.is_empty())
}
