//! Matches the patterns of `LIKE`, which accounts and grants use too.

/// Returns whether `text` matches a SQL `LIKE` pattern. It compares bytes, so case matters.
#[must_use]
pub fn matches_like(text: &str, pattern: &str) -> bool {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let (mut at, mut like) = (0, 0);
    // The backtracking point to use if the pattern after the last `%` does not match.
    let mut retry = None;
    while at < text.len() {
        match pattern.get(like) {
            Some(b'%') => {
                retry = Some((like, at));
                like += 1;
            }
            Some(b'\\') if pattern.get(like + 1) == Some(&text[at]) => {
                at += 1;
                like += 2;
            }
            Some(ch) if *ch == b'_' || *ch == text[at] => {
                at += 1;
                like += 1;
            }
            _ => match retry {
                Some((percent, from)) => {
                    retry = Some((percent, from + 1));
                    at = from + 1;
                    like = percent + 1;
                }
                None => return false,
            },
        }
    }
    pattern[like..].iter().all(|ch| *ch == b'%')
}
