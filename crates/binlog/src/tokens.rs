//! A minimal SQL tokenizer. It implements enough of MySQL's lexer to distinguish keywords from the
//! contents of strings, quoted identifiers and comments.

/// A token of an SQL statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token<'t> {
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
    Executed,
    Symbol(u8),
}

impl Token<'_> {
    #[inline]
    #[must_use]
    pub fn is_word(&self, word: &str) -> bool {
        matches!(self, Self::Word(own) if own.eq_ignore_ascii_case(word.as_bytes()))
    }

    #[inline]
    #[must_use]
    pub fn is_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.is_word(word))
    }

    /// Returns the token as an unquoted identifier, or `None` if it cannot be an identifier.
    #[must_use]
    pub fn name(&self) -> Option<Vec<u8>> {
        match self {
            Self::Word(name) => Some(name.to_vec()),
            Self::Quoted([quote @ (b'`' | b'"'), inner @ .., _]) => {
                let mut is_second = false;
                // A quote inside an identifier is doubled.
                let once = inner.iter().filter(|byte| {
                    is_second = *byte == quote && !is_second;
                    !is_second
                });
                Some(once.copied().collect())
            }
            _ => None,
        }
    }

    /// Returns whether the token is one of the named system variables, in any scope.
    #[must_use]
    pub fn is_of_server(&self, names: &[&str]) -> bool {
        let Self::Variable([b'@', name @ ..]) = self else {
            return false;
        };
        let name = name.rsplit(|byte| *byte == b'.').next();
        name.is_some_and(|name| Self::Word(name).is_any(names))
    }
}

/// Iterator over the tokens of an SQL statement. It skips whitespace and plain comments.
#[derive(Clone, Debug)]
pub struct Tokens<'t> {
    rest: &'t [u8],
    /// Whether a backslash escapes the next character in a string (`NO_BACKSLASH_ESCAPES` is off).
    escapes: bool,
    /// Whether the tokenizer is inside a conditional comment that every supported server executes.
    in_executed: bool,
}

impl<'t> Tokens<'t> {
    #[must_use]
    pub fn new(text: &'t [u8], escapes: bool) -> Self {
        Self {
            rest: text,
            escapes,
            in_executed: false,
        }
    }

    /// Returns whether every supported server splits the UTF-8 text into the same tokens, with or
    /// without `ANSI_QUOTES`.
    #[must_use]
    pub fn are_certain(mut self) -> bool {
        let text = self.rest;
        // Optimizer hints are parsed by a different lexer. With `ANSI_QUOTES`, a backslash between
        // double quotes is not an escape.
        !text
            .iter()
            .any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace())
            && !text.windows(3).any(|begin| begin == b"/*+")
            && self.all(|token| match token {
                Token::Quoted([b'"', rest @ ..]) | Token::Variable([b'"', rest @ ..]) => {
                    !rest.contains(&b'\\')
                }
                token => token != Token::Executed,
            })
            && !self.in_executed
    }

    /// Returns the text after the last token returned.
    #[must_use]
    pub fn rest(&self) -> &'t [u8] {
        self.rest
    }

    /// Returns the number of bytes after the last token returned.
    #[must_use]
    pub fn left(&self) -> usize {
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

    fn quoted(&mut self, quote: u8) -> &'t [u8] {
        let mut at = 1;
        while let Some(byte) = self.rest.get(at) {
            if *byte == b'\\' && self.escapes && quote != b'`' {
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

    fn word(&mut self, also: &[u8]) -> &'t [u8] {
        let is_part = |byte: &u8| is_letter(*byte) || also.contains(byte);
        self.take(self.rest.iter().take_while(|byte| is_part(byte)).count())
    }

    fn variable(&mut self) -> &'t [u8] {
        self.take(1);
        match self.rest.first() {
            Some(quote @ (b'\'' | b'"' | b'`')) => self.quoted(*quote),
            _ => self.word(b"@."),
        }
    }
}

impl<'t> Iterator for Tokens<'t> {
    type Item = Token<'t>;

    fn next(&mut self) -> Option<Token<'t>> {
        loop {
            let (first, rest) = self.rest.split_first()?;
            return Some(match (*first, rest.first()) {
                (0..=b' ', _) => {
                    self.take(1);
                    continue;
                }
                (b'#', _) | (b'-', Some(b'-')) if *first == b'#' || begins_comment(rest) => {
                    self.skip_past(b"\n");
                    continue;
                }
                (b'/', Some(b'*')) => {
                    let version = rest.strip_prefix(b"*!").map(version_of);
                    if let Some((digits, Some(0..=OLDEST_SERVER))) = version {
                        self.take(3 + digits);
                        self.in_executed = true;
                        continue;
                    }
                    self.take(2);
                    self.skip_past(b"*/");
                    if version.is_none() {
                        continue;
                    }
                    Token::Executed
                }
                (b'*', Some(b'/')) if self.in_executed => {
                    self.take(2);
                    self.in_executed = false;
                    continue;
                }
                (quote @ (b'\'' | b'"' | b'`'), _) => Token::Quoted(self.quoted(quote)),
                (b'@', _) => Token::Variable(self.variable()),
                (b':', Some(b'=')) => {
                    self.take(2);
                    Token::Assign
                }
                (letter, _) if is_letter(letter) => Token::Word(self.word(b"")),
                (symbol, _) => {
                    self.take(1);
                    Token::Symbol(symbol)
                }
            });
        }
    }
}

/// The oldest supported MySQL version, as written in a conditional comment. Every supported server
/// executes comments up to this version.
const OLDEST_SERVER: u32 = 80030;

/// Parses the version after `/*!`. Returns the number of digits and the version: 0 without digits,
/// and `None` unless there are zero or five digits.
fn version_of(text: &[u8]) -> (usize, Option<u32>) {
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

fn is_letter(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)
}

/// Returns whether `--` starts a comment, which requires a space, a control character or the end of
/// the text after it. `rest` starts at the second dash.
fn begins_comment(rest: &[u8]) -> bool {
    rest.get(1)
        .is_none_or(|byte| *byte == b' ' || byte.is_ascii_control())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(text: &str) -> Vec<Token<'_>> {
        Tokens::new(text.as_bytes(), true).collect()
    }

    #[test]
    fn words_are_found_outside_of_strings_and_comments() {
        use Token::{Assign, Executed, Quoted, Symbol, Variable, Word};
        assert_eq!(
            of(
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
                Executed,
            ]
        );
        assert_eq!(
            of("1--1"),
            [Word(b"1"), Symbol(b'-'), Symbol(b'-'), Word(b"1")]
        );
    }

    #[test]
    fn a_backslash_is_a_letter_where_the_session_says_so() {
        let text = br"'a\' b";
        assert_eq!(Tokens::new(text, false).count(), 2);
        assert_eq!(Tokens::new(text, true).count(), 1);
    }

    #[test]
    fn a_text_that_a_server_may_cut_otherwise_is_not_certain() {
        let is_certain = |text: &str| Tokens::new(text.as_bytes(), true).are_certain();
        assert!(is_certain("a 'b\\'' \"c\" /*!50100 d */ -- e\r\n\tf"));
        for text in [
            r#""a\" b""#,
            r#"@"a\" b""#,
            "a --\x7f'\n",
            "UPDATE /*+ '*/' */",
            "/*!99999 a */",
            "/*!50100 a",
        ] {
            assert!(!is_certain(text), "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_bytes_have_an_end(text in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..64)) {
            let tokens = Tokens::new(&text, true).count();
            proptest::prop_assert!(tokens <= text.len());
        }
    }
}
