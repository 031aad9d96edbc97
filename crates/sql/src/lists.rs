//! Splits commands into statements, and lists into items.

use std::ops::Range;

use crate::dialect::SqlDialect;
use crate::lexer::SqlTokenizer;
use crate::token::SqlToken;

/// Splits a command into its non-empty statements. Text without a semicolon is returned as one
/// statement. The body of a stored program is split too, because only a parser can find its end.
#[must_use]
pub fn split_statements(text: &[u8], dialect: SqlDialect) -> Vec<&[u8]> {
    statements(text, dialect).collect()
}

/// Like [`split_statements`], one statement at a time.
pub fn statements(text: &[u8], dialect: SqlDialect) -> impl Iterator<Item = &[u8]> {
    // Fast path: nearly every command is a single statement, and needs no tokenizing here.
    let mut whole = Some(text).filter(|text| !text.contains(&b';'));
    let tokens = || SqlTokenizer::with_dialect(text, dialect).with_spans();
    let (mut tokens, mut begin) = (whole.is_none().then(tokens), 0);
    std::iter::from_fn(move || {
        let Some(tokens) = &mut tokens else {
            return whole.take();
        };
        let mut is_empty = true;
        for (span, token) in tokens {
            if token != SqlToken::Symbol(b';') {
                is_empty = false;
                continue;
            }
            let start = std::mem::replace(&mut begin, span.end);
            if !is_empty {
                return Some(&text[start..span.start]);
            }
        }
        (!is_empty).then(|| &text[begin..])
    })
}

/// Splits text at the commas that are outside parentheses. Each item extends from its first token
/// to its last.
#[must_use]
pub fn split_list(text: &str, dialect: SqlDialect) -> Vec<&str> {
    let text_of = |item: Option<Range<usize>>| item.and_then(|item| text.get(item)).unwrap_or("");
    let mut items = Vec::new();
    let mut item: Option<Range<usize>> = None;
    let mut depth = 0;
    for (span, token) in SqlTokenizer::with_dialect(text.as_bytes(), dialect).with_spans() {
        depth += token.depth_change();
        if depth == 0 && token == SqlToken::Symbol(b',') {
            items.push(text_of(item.take()));
        } else {
            item = Some(item.map_or(span.start, |item| item.start)..span.end);
        }
    }
    items.push(text_of(item));
    items
}

/// Splits tokens at the commas that are outside parentheses. An empty list has no items.
pub fn split_at_commas<'a, 't>(
    tokens: &'a [SqlToken<'t>],
) -> impl Iterator<Item = &'a [SqlToken<'t>]> {
    let mut depth = 0;
    let parts = tokens.split(move |token| {
        depth += token.depth_change();
        depth == 0 && *token == SqlToken::Symbol(b',')
    });
    parts.filter(|_| !tokens.is_empty())
}

/// Splits tokens that start with `(` into the tokens inside the parentheses and those after them.
#[must_use]
pub fn split_parenthesized<'a, 't>(
    tokens: &'a [SqlToken<'t>],
) -> Option<(&'a [SqlToken<'t>], &'a [SqlToken<'t>])> {
    let mut depth = 0;
    let end = tokens.iter().position(|token| {
        depth += token.depth_change();
        depth == 0
    })?;
    (end > 0).then(|| (&tokens[1..end], &tokens[end + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_statements_outside_quotes_and_comments() {
        let text = b"a ';' /* ; */;; b -- ;\n; # c";
        let expected: [&[u8]; 2] = [b"a ';' /* ; */", b" b -- ;\n"];
        assert_eq!(split_statements(text, SqlDialect::DEFAULT), expected);
    }

    #[test]
    fn splits_list_outside_quotes_and_parentheses() {
        let text = r"f(a, `b)`) /* , */, 'c\',' d,, `r,`@`%` ";
        let expected = ["f(a, `b)`)", r"'c\',' d", "", "`r,`@`%`"];
        assert_eq!(split_list(text, SqlDialect::DEFAULT), expected);
    }
}
