//! Removes the literals from a statement, before it reaches a status or a log.

use crate::{SqlToken, SqlTokenizer};

/// Longer numbers are hidden. Shorter ones are mostly the lengths of types.
const SHOWN_DIGITS_MAX: usize = 3;

/// Returns the statement without comments, and with `?` in place of strings and long numbers.
#[must_use]
pub fn without_literals(sql: &str) -> String {
    let (mut shown, mut end) = (Vec::new(), 0);
    for (span, token) in SqlTokenizer::new(sql.as_bytes(), true).with_spans() {
        if span.start > end && end > 0 {
            shown.push(b' ');
        }
        end = span.end;
        match token {
            SqlToken::Quoted([b'`', ..]) => shown.extend(&sql.as_bytes()[span]),
            // Where this string ends depends on the SQL mode.
            SqlToken::Quoted(text) if text.contains(&b'\\') => {
                shown.extend("? …".as_bytes());
                break;
            }
            SqlToken::Number(digits) if digits.len() > SHOWN_DIGITS_MAX => shown.push(b'?'),
            SqlToken::Quoted(_) | SqlToken::ConditionalComment => shown.push(b'?'),
            _ => shown.extend(&sql.as_bytes()[span]),
        }
    }
    String::from_utf8_lossy(&shown).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_names_and_types() {
        let sql = "ADD `é` CHAR(20) DEFAULT 'x' /* x */ COMMENT \"x\", ADD n INT DEFAULT 4711";
        assert_eq!(
            without_literals(sql),
            "ADD `é` CHAR(20) DEFAULT ? COMMENT ?, ADD n INT DEFAULT ?"
        );
        assert_eq!(without_literals(r"ADD e ENUM('\', 'x')"), "ADD e ENUM(? …");
    }
}
