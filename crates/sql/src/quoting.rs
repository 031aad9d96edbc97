//! Writes and reads string literals and quoted identifiers.

use crate::dialect::{ClientCharset, SqlDialect};

/// Quotes `text` as an SQL string literal. Requires a `sql_mode` without `NO_BACKSLASH_ESCAPES`.
#[must_use]
pub fn quote(text: &str) -> String {
    let escaped = text.replace('\\', r"\\").replace('\'', r"\'");
    format!("'{}'", escaped.replace('\0', r"\0"))
}

/// Quotes `name` as an SQL identifier.
#[must_use]
pub fn quote_name(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Returns the value of a `SqlToken::Quoted`, or `None` if its closing quote is missing.
#[must_use]
pub fn unquote(quoted: &[u8], dialect: SqlDialect) -> Option<Vec<u8>> {
    if let Some(tag) = dollar_tag(quoted, dialect.charset) {
        let len = dollar_quoted_len(quoted, tag, dialect.charset)?;
        return Some(quoted[tag.len()..len - tag.len()].to_vec());
    }
    let (quote, len) = (*quoted.first()?, quoted_len(quoted, dialect)?);
    let mut rest = &quoted[1..len - 1];
    let mut value = Vec::with_capacity(rest.len());
    loop {
        let consumed = match *rest {
            [] => return Some(value),
            [b'\\', escaped, ..] if dialect.has_escapes_in(quote) => {
                match escaped {
                    b'0' => value.push(0),
                    b'b' => value.push(0x08),
                    b'n' => value.push(b'\n'),
                    b'r' => value.push(b'\r'),
                    b't' => value.push(b'\t'),
                    b'Z' => value.push(0x1a),
                    // These keep their backslash, which `LIKE` needs.
                    b'%' | b'_' => value.extend([b'\\', escaped]),
                    _ => value.push(escaped),
                }
                2
            }
            [first, _, ..] if first == quote => {
                value.push(quote);
                2
            }
            _ => {
                let len = dialect.charset.char_len(rest);
                value.extend_from_slice(&rest[..len]);
                len
            }
        };
        rest = &rest[consumed..];
    }
}

/// Returns the length of the string or identifier whose opening quote starts `text`, or `None` if
/// it is not closed.
pub(crate) fn quoted_len(text: &[u8], dialect: SqlDialect) -> Option<usize> {
    let quote = *text.first()?;
    let has_escapes = dialect.has_escapes_in(quote);
    let mut at = 1;
    loop {
        if !dialect.charset.can_hide_ascii() {
            at += memchr::memchr2(quote, b'\\', text.get(at..)?)?;
        }
        at += match *text.get(at)? {
            // Like the server, skip one byte even if it starts a multibyte character.
            b'\\' if has_escapes => 2,
            // A doubled quote is a literal quote character.
            byte if byte == quote && text.get(at + 1) == Some(&quote) => 2,
            byte if byte == quote => return Some(at + 1),
            0x80.. => dialect.charset.char_len(&text[at..]),
            _ => 1,
        };
    }
}

/// Returns the delimiter `$$` or `$tag$` if `text` starts with one.
pub(crate) fn dollar_tag(text: &[u8], charset: ClientCharset) -> Option<&[u8]> {
    if !text.starts_with(b"$") {
        return None;
    }
    let mut at = 1;
    loop {
        match *text.get(at)? {
            b'$' => return Some(&text[..=at]),
            byte if charset.is_identifier_byte(byte) => at += charset.char_len(&text[at..]),
            _ => return None,
        }
    }
}

/// Returns the length of the dollar-quoted string that starts `text` with `tag`, or `None` if it is
/// not closed.
pub(crate) fn dollar_quoted_len(text: &[u8], tag: &[u8], charset: ClientCharset) -> Option<usize> {
    let mut at = tag.len();
    loop {
        let rest = text.get(at..).filter(|rest| !rest.is_empty())?;
        at += match rest.iter().zip(tag).take_while(|(a, b)| a == b).count() {
            0 => charset.char_len(rest),
            matched if matched == tag.len() => return Some(at + matched),
            // The server does not reconsider the byte that ends a partial match, so `$$a$` does not
            // close `$a$`.
            matched => matched + 1,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quote_escapes_special_characters() {
        assert_eq!(quote(r"a'b\c"), r"'a\'b\\c'");
        assert_eq!(quote("\0"), r"'\0'");
        assert_eq!(quote_name("a`b"), "`a``b`");
    }

    #[test]
    fn unquote_resolves_escapes() {
        for (quoted, expected) in [
            (r"'a''b\'\n\Z\q\%\\'", Some("a'b'\n\x1aq\\%\\")),
            (r#""a""b''""#, Some("a\"b''")),
            (r"`a``\n`", Some(r"a`\n")),
            ("$js$ '$$ $js$", Some(" '$$ ")),
            ("''", Some("")),
            (r"'a\'", None),
            ("$$a$", None),
            ("", None),
        ] {
            let value = unquote(quoted.as_bytes(), SqlDialect::DEFAULT);
            assert_eq!(value.as_deref(), expected.map(str::as_bytes), "{quoted}");
        }
    }
}
