//! Keyword matching that the statement parsers share.

pub(crate) use quorate_sql::contains_ignore_case;

use crate::sql::SqlToken;

pub(super) fn is_one_of(token: Option<&SqlToken<'_>>, words: &[&str]) -> bool {
    token.is_some_and(|token| token.is_any(words))
}
