//! Finds the `ONE PHASE` clause of `XA COMMIT`.
//!
//! MySQL accepts that clause for a transaction that is already prepared and detached, but then
//! commits it without writing to the binlog. The commit would never reach the Raft log.

use std::ops::Range;

use crate::sql::{SqlDialect, SqlToken, SqlTokenizer};

/// Returns the positions of the two keywords, if `text` is `XA COMMIT … ONE PHASE`.
pub(crate) fn one_phase_clause(text: &[u8], dialect: SqlDialect) -> Option<[Range<usize>; 2]> {
    let mut tokens = SqlTokenizer::with_dialect(text, dialect).with_spans();
    if !tokens.next()?.1.is_word("xa") || !tokens.next()?.1.is_word("commit") {
        return None;
    }
    let (one, _) = tokens.find(|(_, token)| token.is_word("one"))?;
    let (phase, _) = tokens.next().filter(|(_, token)| token.is_word("phase"))?;
    let is_last = tokens.all(|(_, token)| token == SqlToken::Symbol(b';'));
    is_last.then_some([one, phase])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_only_the_final_clause_of_a_commit() {
        let find = |text: &str| one_phase_clause(text.as_bytes(), SqlDialect::DEFAULT);
        assert_eq!(find("XA COMMIT 'a' one/**/PHASE;"), Some([14..17, 21..26]));
        assert_eq!(find("XA COMMIT 'one phase'"), None);
        assert_eq!(find("XA COMMIT 'a' ONE PHASE ONE PHASE"), None);
        assert_eq!(find("XA ROLLBACK 'a' ONE PHASE"), None);
    }
}
