//! Splits SQL text into tokens by the rules of MySQL's lexer.

use std::ops::Range;

use crate::dialect::{ClientCharset, ServerVersion, SqlDialect};
use crate::quoting::{dollar_quoted_len, dollar_tag, quoted_len};
use crate::token::{SqlToken, contains_ignore_case};

/// Iterator over the tokens of SQL text.
///
/// It skips whitespace, comments and optimizer hints, and yields the contents of the version
/// comments that the server executes.
#[derive(Clone, Debug)]
pub struct SqlTokenizer<'t> {
    text: &'t [u8],
    dialect: SqlDialect,
    /// The position of the last token.
    span: Range<usize>,
    /// The last token, as long as nothing has been skipped after it.
    adjacent: Option<SqlToken<'t>>,
    /// Whether the tokenizer is inside a version comment that the server executes.
    in_version_comment: bool,
}

/// What a server does with a version comment.
enum VersionComment {
    /// It executes the text after the opening, which has this length.
    Executed(usize),
    Skipped,
    DependsOnVersion,
}

impl<'t> SqlTokenizer<'t> {
    /// Creates a tokenizer for a session of which only `NO_BACKSLASH_ESCAPES` is known. Otherwise
    /// it assumes [`SqlDialect::DEFAULT`]; [`Self::is_unambiguous`] tells whether that matters.
    #[inline]
    #[must_use]
    pub fn new(text: &'t [u8], backslash_escapes: bool) -> Self {
        let dialect = SqlDialect {
            backslash_escapes,
            ..SqlDialect::DEFAULT
        };
        Self::with_dialect(text, dialect)
    }

    #[inline]
    #[must_use]
    pub fn with_dialect(text: &'t [u8], dialect: SqlDialect) -> Self {
        Self {
            text,
            dialect,
            span: 0..0,
            adjacent: None,
            in_version_comment: false,
        }
    }

    /// Returns whether every supported server splits the UTF-8 text into the same tokens, with or
    /// without `ANSI_QUOTES`.
    #[must_use]
    pub fn is_unambiguous(mut self) -> bool {
        let text = self.rest();
        // Optimizer hints are parsed by a different lexer. With `ANSI_QUOTES`, a backslash between
        // double quotes is not an escape.
        !text
            .iter()
            .any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace())
            && !contains_ignore_case(text, b"/*+")
            && self.all(|token| match token {
                SqlToken::Quoted([b'"', rest @ ..]) | SqlToken::Variable([b'"', rest @ ..]) => {
                    !rest.contains(&b'\\')
                }
                SqlToken::Word(word) => dollar_tag(word, ClientCharset::Utf8).is_none(),
                token => token != SqlToken::ConditionalComment,
            })
            && !self.in_version_comment
    }

    /// Returns the position in the text of the last token returned.
    #[must_use]
    pub fn span(&self) -> Range<usize> {
        self.span.clone()
    }

    /// Returns the text after the last token returned.
    #[inline]
    #[must_use]
    pub fn rest(&self) -> &'t [u8] {
        &self.text[self.span.end..]
    }

    /// Returns whether the last token returned is inside a version comment that the server executes.
    #[must_use]
    pub fn is_in_version_comment(&self) -> bool {
        self.in_version_comment
    }

    /// Returns the remaining tokens with their positions in the text.
    pub fn with_spans(mut self) -> impl Iterator<Item = (Range<usize>, SqlToken<'t>)> {
        std::iter::from_fn(move || self.next().map(|token| (self.span(), token)))
    }

    /// Returns each remaining token together with the one that follows it.
    pub fn pairs(mut self) -> impl Iterator<Item = (SqlToken<'t>, SqlToken<'t>)> {
        let mut previous = self.next();
        self.filter_map(move |token| Some((previous.replace(token)?, token)))
    }

    /// Returns the token at the start of `rest`, which is not empty, and its length.
    fn scan_token(&self, rest: &'t [u8]) -> (SqlToken<'t>, usize) {
        let charset = self.dialect.charset;
        // In `a.1` and `a.1e1`, the part after the dot is a name.
        let follows_word = matches!(self.adjacent, Some(SqlToken::Word(_)));
        let follows_dot = matches!(self.adjacent, Some(SqlToken::Symbol(b'.')));
        let quoted = |len: Option<usize>| {
            let len = len.unwrap_or(rest.len());
            (SqlToken::Quoted(&rest[..len]), len)
        };
        let word = || {
            let len = word_len(rest, charset);
            (SqlToken::Word(&rest[..len]), len)
        };
        let number = || match number_len(rest, charset) {
            Some(len) => (SqlToken::Number(&rest[..len]), len),
            None => word(),
        };
        match *rest {
            [b'\'' | b'"' | b'`', ..] => quoted(quoted_len(rest, self.dialect)),
            [b'@', ..] => {
                let len = 1 + variable_name_len(&rest[1..], self.dialect);
                (SqlToken::Variable(&rest[1..len]), len)
            }
            [b':', b'=', ..] => (SqlToken::Assign, 2),
            [b'0'..=b'9', ..] if !follows_dot => number(),
            [b'.', b'0'..=b'9', ..] if !follows_word => number(),
            [b'$', ..] if !follows_dot && self.dialect.version.has_dollar_quotes() => {
                match dollar_tag(rest, charset) {
                    Some(tag) => quoted(dollar_quoted_len(rest, tag, charset)),
                    None => word(),
                }
            }
            [first, ..] if charset.is_identifier_byte(first) => word(),
            _ => (SqlToken::Symbol(rest[0]), 1),
        }
    }

    /// Decides what the server does with the comment that starts `rest` with `/*!`.
    fn classify_version_comment(&self, rest: &[u8]) -> VersionComment {
        const OPENING: usize = "/*!".len();
        let after = &rest[OPENING..];
        let is_followed_by_space = after
            .get(6)
            .is_some_and(|byte| self.dialect.charset.is_space(*byte));
        let digits = match (digits_len(after), self.dialect.version) {
            // Fewer than five digits are not a version, but part of the statement.
            (0..=4, _) => return VersionComment::Executed(OPENING),
            (_, ServerVersion::Exact(server)) if server < ServerVersion::MYSQL_8_1 => 5,
            (6, _) if is_followed_by_space => 6,
            _ => 5,
        };
        let required = after[..digits]
            .iter()
            .fold(0_u32, |number, digit| number * 10 + u32::from(digit - b'0'));
        match self.dialect.version {
            ServerVersion::AnySupported if digits == 6 || required > ServerVersion::OLDEST => {
                VersionComment::DependsOnVersion
            }
            ServerVersion::Exact(server) if required > server => VersionComment::Skipped,
            _ => VersionComment::Executed(OPENING + digits),
        }
    }
}

impl<'t> Iterator for SqlTokenizer<'t> {
    type Item = SqlToken<'t>;

    fn next(&mut self) -> Option<SqlToken<'t>> {
        let charset = self.dialect.charset;
        let (token, len) = loop {
            let rest = self.rest();
            let skipped = match *rest {
                [] => return None,
                // The server rejects the control characters that are not whitespace.
                [first, ..] if first <= b' ' || charset.is_space(first) => 1,
                [b'#', ..] | [b'-', b'-'] => line_comment_len(rest),
                [b'-', b'-', next, ..] if next.is_ascii_control() || charset.is_space(next) => {
                    line_comment_len(rest)
                }
                [b'/', b'*', b'!', ..] => match self.classify_version_comment(rest) {
                    VersionComment::Executed(opening) => {
                        self.in_version_comment = true;
                        opening
                    }
                    VersionComment::Skipped => skipped_version_comment_len(rest),
                    VersionComment::DependsOnVersion => {
                        break (SqlToken::ConditionalComment, block_comment_len(rest));
                    }
                },
                // An optimizer hint also ends at the first `*/`, even inside quotes.
                [b'/', b'*', ..] => block_comment_len(rest),
                [b'*', b'/', ..] if self.in_version_comment => {
                    self.in_version_comment = false;
                    2
                }
                _ => break self.scan_token(rest),
            };
            self.span.end += skipped;
            self.adjacent = None;
        };
        self.span = self.span.end..self.span.end + len;
        self.adjacent = Some(token);
        Some(token)
    }
}

fn line_comment_len(text: &[u8]) -> usize {
    let end = text.iter().position(|byte| matches!(byte, b'\n' | 0));
    end.unwrap_or(text.len())
}

/// Returns the length of the comment that starts `text` with `/*`. Such comments do not nest.
fn block_comment_len(text: &[u8]) -> usize {
    let end = text[2..].windows(2).position(|two| two == b"*/");
    end.map_or(text.len(), |end| end + 4)
}

/// Returns the length of a version comment that is not executed. It may contain plain comments.
fn skipped_version_comment_len(text: &[u8]) -> usize {
    let mut at = 2;
    loop {
        at += match text[at..] {
            [] => return at,
            [b'*', b'/', ..] => return at + 2,
            [b'/', b'*', ..] => block_comment_len(&text[at..]),
            _ => 1,
        };
    }
}

fn word_len(text: &[u8], charset: ClientCharset) -> usize {
    let mut at = 0;
    loop {
        at += match text.get(at) {
            Some(&byte) if !charset.is_identifier_byte(byte) => return at,
            Some(byte) if byte.is_ascii() => 1,
            Some(_) => charset.char_len(&text[at..]),
            None => return at,
        };
    }
}

/// Returns the length of a variable's name, given the text after the first `@`.
fn variable_name_len(text: &[u8], dialect: SqlDialect) -> usize {
    if let [b'\'' | b'"' | b'`', ..] = text {
        return quoted_len(text, dialect).unwrap_or(text.len());
    }
    let start = usize::from(text.starts_with(b"@"));
    // The server reads these names byte by byte, in every character set.
    let is_part = |byte: &&u8| **byte == b'.' || dialect.charset.is_identifier_byte(**byte);
    start + text[start..].iter().take_while(is_part).count()
}

/// Returns the length of the number at the start of `text`, or `None` if its digits start an
/// identifier, as in `1st` or `0xyz`.
///
/// A fraction or an exponent always makes a number, so a keyword may follow it without a space.
fn number_len(text: &[u8], charset: ClientCharset) -> Option<usize> {
    let ends_word = |len: usize| {
        let next = text.get(len);
        next.is_none_or(|byte| !charset.is_identifier_byte(*byte))
    };
    if let [b'0', radix @ (b'x' | b'b'), digits @ ..] = text {
        let radix = if *radix == b'x' { 16 } else { 2 };
        let is_digit = |byte: &&u8| char::from(**byte).is_digit(radix);
        let len = 2 + digits.iter().take_while(is_digit).count();
        return (len > 2 && ends_word(len)).then_some(len);
    }
    let integer = digits_len(text);
    let mut len = integer;
    if text.get(len) == Some(&b'.') {
        len += 1 + digits_len(&text[len + 1..]);
    }
    let exponent = match text[len..] {
        [b'e' | b'E', b'0'..=b'9', ..] => 1,
        [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => 2,
        _ => return (len > integer || ends_word(len)).then_some(len),
    };
    Some(len + exponent + digits_len(&text[len + exponent..]))
}

fn digits_len(text: &[u8]) -> usize {
    text.iter().take_while(|byte| byte.is_ascii_digit()).count()
}

#[cfg(test)]
mod tests;
