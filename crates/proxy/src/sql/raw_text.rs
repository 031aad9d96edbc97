//! Conservative checks for SQL text that cannot be tokenized, because its start is not available:
//! the continuation packets of a command, and a query that follows query attributes.
//!
//! The checks also match inside strings and comments, so only a negative result is certain.

/// More than the length of any text that the checks search for.
pub(crate) const MAX_MATCH_BYTES: usize = 32;

/// A name, split before its first `_` or `@`. Those bytes are rare in data, so the search is fast.
type SplitName = (&'static [u8], &'static [u8]);

const STATE_NAMES: [SplitName; 5] = [
    (b"connection", b"_id"),
    (b"get", b"_lock"),
    (b"last", b"_insert_id"),
    (b"pseudo", b"_thread_id"),
    (b"sql", b"_calc_found_rows"),
];
const HISTORY_NAMES: [SplitName; 8] = [
    (b"", b"@@identity"),
    (b"connection", b"_id"),
    (b"error", b"_count"),
    (b"found", b"_rows"),
    (b"last", b"_insert_id"),
    (b"pseudo", b"_thread_id"),
    (b"row", b"_count"),
    (b"warning", b"_count"),
];

/// Returns whether this part of a DML statement may change the session's state, or start another
/// statement.
pub(crate) fn may_change_state(text: &[u8]) -> bool {
    text.contains(&b';') || text.windows(2).any(|two| two == b":=") || mentions(text, &STATE_NAMES)
}

/// Returns whether the text may refer to earlier statements or to the connection id.
pub(crate) fn may_read_history(text: &[u8]) -> bool {
    mentions(text, &HISTORY_NAMES)
}

/// Returns whether the text may contain `XA PREPARE`, `XA COMMIT` or `XA ROLLBACK`.
pub(crate) fn may_finish_xa(text: &[u8]) -> bool {
    // Keywords can directly follow a comment's version number or the value of a query attribute.
    let ends_with = |word: &[u8], keyword: &str| {
        let start = word.len().checked_sub(keyword.len());
        start.is_some_and(|start| word[start..].eq_ignore_ascii_case(keyword.as_bytes()))
    };
    let mut words = text.split(|byte| !byte.is_ascii_alphabetic());
    let verbs = ["commit", "prepare", "rollback"];
    words.any(|word| ends_with(word, "xa"))
        && words.any(|word| verbs.iter().any(|verb| ends_with(word, verb)))
}

fn mentions(text: &[u8], names: &[SplitName]) -> bool {
    let is_at = |at: usize, (front, back): &SplitName| {
        let start = at.checked_sub(front.len());
        let found = start.and_then(|start| text.get(start..at + back.len()));
        found.is_some_and(|found| {
            let (before, after) = found.split_at(front.len());
            before.eq_ignore_ascii_case(front) && after.eq_ignore_ascii_case(back)
        })
    };
    let mut anchors = (0..text.len()).filter(|at| matches!(text[*at], b'_' | b'@'));
    anchors.any(|at| names.iter().any(|name| is_at(at, name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_names_at_any_position() {
        for (text, changes_state, reads_history) in [
            ("_lock', 'a@b.example', 'row_', 'get_", false, false),
            ("GET_LOCK", true, false),
            ("'), (@a:=1)", true, false),
            ("'); DO 1", true, false),
            ("x', Last_Insert_Id(5))", true, true),
            ("x', ROW_COUNT())", false, true),
            ("x', CONNECTION_ID())", true, true),
            ("@@IDENTITY", false, true),
        ] {
            assert_eq!(may_change_state(text.as_bytes()), changes_state, "{text}");
            assert_eq!(may_read_history(text.as_bytes()), reads_history, "{text}");
        }
    }
}
