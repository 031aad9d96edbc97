//! A minimal SQL tokenizer. It implements enough of MySQL's lexer to distinguish keywords from the
//! contents of strings, quoted identifiers and comments.

/// A token of an SQL statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SqlToken<'t> {
    /// A keyword, an unquoted identifier or a number.
    Word(&'t [u8]),
    /// The text after the first `@` of a variable: a user variable's name, or a second `@` and a
    /// system variable's name.
    Variable(&'t [u8]),
    /// A string or a quoted identifier, including its quotes.
    Quoted(&'t [u8]),
    /// The assignment operator `:=`.
    Assign,
    /// A conditional comment (`/*!NNNNN … */`) that is not known to be executed by every supported
    /// server version.
    ConditionalComment,
    Symbol(u8),
}

impl SqlToken<'_> {
    #[inline]
    #[must_use]
    pub fn is_word(&self, word: &str) -> bool {
        matches!(self, Self::Word(text) if text.eq_ignore_ascii_case(word.as_bytes()))
    }

    #[inline]
    #[must_use]
    pub fn is_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.is_word(word))
    }

    /// Returns the token as an unquoted identifier, or `None` if it cannot be an identifier.
    #[must_use]
    pub fn identifier(&self) -> Option<Vec<u8>> {
        match self {
            Self::Word(name) => Some(name.to_vec()),
            Self::Quoted([quote @ (b'`' | b'"'), inner @ .., _]) => {
                let mut is_second = false;
                // A quote inside an identifier is doubled.
                let unescaped = inner.iter().filter(|byte| {
                    is_second = *byte == quote && !is_second;
                    !is_second
                });
                Some(unescaped.copied().collect())
            }
            _ => None,
        }
    }

    /// Returns whether the token is one of the named system variables, in any scope.
    #[must_use]
    pub fn is_system_variable(&self, names: &[&str]) -> bool {
        let Self::Variable([b'@', name @ ..]) = self else {
            return false;
        };
        let name = name.rsplit(|byte| *byte == b'.').next();
        name.is_some_and(|name| Self::Word(name).is_any(names))
    }
}

/// Iterator over the tokens of an SQL statement. It skips whitespace and plain comments.
#[derive(Clone, Debug)]
pub struct SqlTokenizer<'t> {
    rest: &'t [u8],
    /// Whether a backslash escapes the next character in a string (`NO_BACKSLASH_ESCAPES` is off).
    backslash_escapes: bool,
    /// Whether the tokenizer is inside a conditional comment that every supported server executes.
    in_conditional_comment: bool,
}

impl<'t> SqlTokenizer<'t> {
    #[must_use]
    pub fn new(text: &'t [u8], backslash_escapes: bool) -> Self {
        Self {
            rest: text,
            backslash_escapes,
            in_conditional_comment: false,
        }
    }

    /// Returns whether every supported server splits the UTF-8 text into the same tokens, with or
    /// without `ANSI_QUOTES`.
    #[must_use]
    pub fn is_unambiguous(mut self) -> bool {
        let text = self.rest;
        // Optimizer hints are parsed by a different lexer. With `ANSI_QUOTES`, a backslash between
        // double quotes is not an escape.
        !text
            .iter()
            .any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace())
            && !text.windows(3).any(|begin| begin == b"/*+")
            && self.all(|token| match token {
                SqlToken::Quoted([b'"', rest @ ..]) | SqlToken::Variable([b'"', rest @ ..]) => {
                    !rest.contains(&b'\\')
                }
                token => token != SqlToken::ConditionalComment,
            })
            && !self.in_conditional_comment
    }

    /// Returns the text after the last token returned.
    #[must_use]
    pub fn rest(&self) -> &'t [u8] {
        self.rest
    }

    /// Returns the number of bytes after the last token returned.
    #[must_use]
    pub fn remaining_len(&self) -> usize {
        self.rest.len()
    }

    /// Consumes and returns up to `count` bytes.
    fn take(&mut self, count: usize) -> &'t [u8] {
        let (taken, rest) = self.rest.split_at(count.min(self.rest.len()));
        self.rest = rest;
        taken
    }

    fn skip_past(&mut self, end: &[u8]) {
        let found = self.rest.windows(end.len()).position(|part| part == end);
        self.take(found.map_or(self.rest.len(), |at| at + end.len()));
    }

    fn take_quoted(&mut self, quote: u8) -> &'t [u8] {
        let mut at = 1;
        while let Some(byte) = self.rest.get(at) {
            if *byte == b'\\' && self.backslash_escapes && quote != b'`' {
                at += 1;
            } else if *byte == quote {
                // A doubled quote is a literal quote character.
                if self.rest.get(at + 1) != Some(&quote) {
                    break;
                }
                at += 1;
            }
            at += 1;
        }
        self.take(at + 1)
    }

    fn take_word(&mut self, extra_chars: &[u8]) -> &'t [u8] {
        let is_part = |byte: &u8| is_identifier_byte(*byte) || extra_chars.contains(byte);
        self.take(self.rest.iter().take_while(|byte| is_part(byte)).count())
    }

    fn take_variable(&mut self) -> &'t [u8] {
        self.take(1);
        match self.rest.first() {
            Some(quote @ (b'\'' | b'"' | b'`')) => self.take_quoted(*quote),
            _ => self.take_word(b"@."),
        }
    }
}

impl<'t> Iterator for SqlTokenizer<'t> {
    type Item = SqlToken<'t>;

    fn next(&mut self) -> Option<SqlToken<'t>> {
        loop {
            let (first, rest) = self.rest.split_first()?;
            return Some(match (*first, rest.first()) {
                (0..=b' ', _) => {
                    self.take(1);
                    continue;
                }
                (b'#', _) | (b'-', Some(b'-')) if *first == b'#' || starts_dash_comment(rest) => {
                    self.skip_past(b"\n");
                    continue;
                }
                (b'/', Some(b'*')) => {
                    let version = rest.strip_prefix(b"*!").map(parse_comment_version);
                    if let Some((digits, Some(0..=OLDEST_SERVER_VERSION))) = version {
                        self.take(3 + digits);
                        self.in_conditional_comment = true;
                        continue;
                    }
                    self.take(2);
                    self.skip_past(b"*/");
                    if version.is_none() {
                        continue;
                    }
                    SqlToken::ConditionalComment
                }
                (b'*', Some(b'/')) if self.in_conditional_comment => {
                    self.take(2);
                    self.in_conditional_comment = false;
                    continue;
                }
                (quote @ (b'\'' | b'"' | b'`'), _) => SqlToken::Quoted(self.take_quoted(quote)),
                (b'@', _) => SqlToken::Variable(self.take_variable()),
                (b':', Some(b'=')) => {
                    self.take(2);
                    SqlToken::Assign
                }
                (letter, _) if is_identifier_byte(letter) => SqlToken::Word(self.take_word(b"")),
                (symbol, _) => {
                    self.take(1);
                    SqlToken::Symbol(symbol)
                }
            });
        }
    }
}

/// The oldest supported MySQL version, as written in a conditional comment. Every supported server
/// executes comments up to this version.
const OLDEST_SERVER_VERSION: u32 = 80030;

/// Parses the version after `/*!`. Returns the number of digits and the version: 0 without digits,
/// and `None` unless there are zero or five digits.
fn parse_comment_version(text: &[u8]) -> (usize, Option<u32>) {
    let digits = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let version = match digits {
        0 => Some(0),
        5 => str::from_utf8(&text[..5])
            .ok()
            .and_then(|text| text.parse().ok()),
        _ => None,
    };
    (digits, version)
}

fn is_identifier_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)
}

/// Returns whether `--` starts a comment, which requires a space, a control character or the end of
/// the text after it. `rest` starts at the second dash.
fn starts_dash_comment(rest: &[u8]) -> bool {
    rest.get(1)
        .is_none_or(|byte| *byte == b' ' || byte.is_ascii_control())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokenize(text: &str) -> Vec<SqlToken<'_>> {
        SqlTokenizer::new(text.as_bytes(), true).collect()
    }

    #[test]
    fn finds_words_outside_strings_and_comments() {
        use SqlToken::{Assign, ConditionalComment, Quoted, Symbol, Variable, Word};
        assert_eq!(
            tokenize(
                "/* a */ SELECT-- b\n'c\\' ''d', `e``f`#g\n, @h := @@session.i, @'j k' /*!40001 l */ m /*!99999 n */"
            ),
            [
                Word(b"SELECT"),
                Quoted(b"'c\\' ''d'"),
                Symbol(b','),
                Quoted(b"`e``f`"),
                Symbol(b','),
                Variable(b"h"),
                Assign,
                Variable(b"@session.i"),
                Symbol(b','),
                Variable(b"'j k'"),
                Word(b"l"),
                Word(b"m"),
                ConditionalComment,
            ]
        );
        assert_eq!(
            tokenize("1--1"),
            [Word(b"1"), Symbol(b'-'), Symbol(b'-'), Word(b"1")]
        );
    }

    #[test]
    fn backslash_is_literal_without_escapes() {
        let text = br"'a\' b";
        assert_eq!(SqlTokenizer::new(text, false).count(), 2);
        assert_eq!(SqlTokenizer::new(text, true).count(), 1);
    }

    #[test]
    fn detects_ambiguous_tokenization() {
        let is_unambiguous = |text: &str| SqlTokenizer::new(text.as_bytes(), true).is_unambiguous();
        assert!(is_unambiguous("a 'b\\'' \"c\" /*!50100 d */ -- e\r\n\tf"));
        for text in [
            r#""a\" b""#,
            r#"@"a\" b""#,
            "a --\x7f'\n",
            "UPDATE /*+ '*/' */",
            "/*!99999 a */",
            "/*!50100 a",
        ] {
            assert!(!is_unambiguous(text), "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn terminates_on_arbitrary_bytes(text in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..64)) {
            let tokens = SqlTokenizer::new(&text, true).count();
            proptest::prop_assert!(tokens <= text.len());
        }
    }
}
