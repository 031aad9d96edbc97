//! The tokens of SQL text, and how they are compared with keywords and names.

/// A token of an SQL statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SqlToken<'t> {
    /// A keyword or an unquoted identifier. The prefix of a literal, as in `X'1f'`, `N'a'` or
    /// `_latin1'a'`, is a word too.
    Word(&'t [u8]),
    /// An unsigned number, such as `15`, `.5`, `1.5e-3`, `0x1f` or `0b10`.
    Number(&'t [u8]),
    /// The text after the first `@` of a variable: a user variable's name, or a second `@` and a
    /// system variable's name. A system variable's name in backticks is a separate token.
    Variable(&'t [u8]),
    /// A string or a quoted identifier, including its quotes. Without a closing quote, it extends
    /// to the end of the text.
    Quoted(&'t [u8]),
    /// The assignment operator `:=`.
    Assign,
    /// A version comment (`/*!NNNNN … */`) that the server may or may not execute, because its
    /// version is unknown.
    ConditionalComment,
    /// Any other byte. An operator such as `<=` is a sequence of symbols.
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

    /// Returns the change in parenthesis depth that the token causes: 1, -1 or 0.
    #[inline]
    #[must_use]
    pub fn depth_change(&self) -> i32 {
        i32::from(*self == Self::Symbol(b'(')) - i32::from(*self == Self::Symbol(b')'))
    }
}

/// Returns whether `part`, which must not be empty, occurs anywhere in the raw text, ignoring ASCII
/// case. This includes comments and strings, so a negative result holds in every dialect.
#[must_use]
pub fn contains_ignore_case(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len())
        .any(|one| one.eq_ignore_ascii_case(part))
}
