//! Words, brackets and lists, as several readers of statements look for them.

use crate::sql::Token;

pub(super) fn is_one_of(token: Option<&Token<'_>>, words: &[&str]) -> bool {
    token.is_some_and(|token| token.is_any(words))
}

/// Whether these letters stand anywhere in a text, small or as capitals.
pub(crate) fn has_part(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len())
        .any(|one| one.eq_ignore_ascii_case(part))
}

/// How a token changes the number of open brackets.
pub(super) fn nesting(token: &Token<'_>) -> i32 {
    i32::from(*token == Token::Symbol(b'(')) - i32::from(*token == Token::Symbol(b')'))
}

/// What is between a bracket, which comes first, and its end; and what follows.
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

/// What is between commas outside of brackets.
pub(super) fn parts<'a, 't>(tokens: &'a [Token<'t>]) -> impl Iterator<Item = &'a [Token<'t>]> {
    let mut depth = 0;
    let parts = tokens.split(move |token| {
        depth += nesting(token);
        depth == 0 && *token == Token::Symbol(b',')
    });
    parts.filter(|_| !tokens.is_empty())
}
