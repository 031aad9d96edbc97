//! Functions that match keywords, parentheses and comma-separated lists, shared by the statement
//! parsers.

use crate::sql::SqlToken;

pub(super) fn is_one_of(token: Option<&SqlToken<'_>>, words: &[&str]) -> bool {
    token.is_some_and(|token| token.is_any(words))
}

/// Returns whether `text` contains `part`, ignoring ASCII case.
pub(crate) fn contains_ignore_case(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len())
        .any(|one| one.eq_ignore_ascii_case(part))
}

/// Returns the change in parenthesis depth that a token causes: 1, -1 or 0.
pub(super) fn depth_change(token: &SqlToken<'_>) -> i32 {
    i32::from(*token == SqlToken::Symbol(b'(')) - i32::from(*token == SqlToken::Symbol(b')'))
}

/// Splits tokens that start with `(` into the tokens inside the parentheses and those after them.
pub(super) fn split_parenthesized<'a, 't>(
    tokens: &'a [SqlToken<'t>],
) -> Option<(&'a [SqlToken<'t>], &'a [SqlToken<'t>])> {
    let mut depth = 0;
    let end = tokens.iter().position(|token| {
        depth += depth_change(token);
        depth == 0
    })?;
    (end > 0).then(|| (&tokens[1..end], &tokens[end + 1..]))
}

/// Splits tokens at the commas that are outside parentheses.
pub(super) fn split_at_commas<'a, 't>(
    tokens: &'a [SqlToken<'t>],
) -> impl Iterator<Item = &'a [SqlToken<'t>]> {
    let mut depth = 0;
    let parts = tokens.split(move |token| {
        depth += depth_change(token);
        depth == 0 && *token == SqlToken::Symbol(b',')
    });
    parts.filter(|_| !tokens.is_empty())
}
