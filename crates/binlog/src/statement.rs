//! What a logged statement does to the binlog's tail: may it be cut?

use crate::tokens::{Token, Tokens};

/// What the text of a statement that stands alone tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Statement {
    /// FLUSH, ANALYZE, OPTIMIZE, REPAIR: changes no rows.
    Inert,
    /// `XA COMMIT`, `XA ROLLBACK`.
    Xa,
    /// DISCARD or IMPORT TABLESPACE.
    Tablespace,
    /// `CREATE TABLE … START TRANSACTION`: the rows of its SELECT follow it.
    CreateSelect,
    /// `SAVEPOINT`, `ROLLBACK TO`, `RELEASE`, `XA END`: changes nothing by itself.
    Bracket,
    Other,
}

/// Judges by the words of the text, in favour of the answers that forbid a cut.
pub(crate) fn judge(text: &[u8]) -> Statement {
    let text = without_lead(text);
    let first = Words::new(text).next().unwrap_or_default();
    let is = |word: &str| first.eq_ignore_ascii_case(word.as_bytes());
    if maintains(first) || is("FLUSH") || is("ALTER") && maintains_partitions(text) {
        return Statement::Inert;
    }
    if is("SAVEPOINT") || is("ROLLBACK") || is("RELEASE") {
        return Statement::Bracket;
    }
    if is("XA") {
        let second = Words::new(text).nth(1).unwrap_or_default();
        return match second.eq_ignore_ascii_case(b"END") {
            true => Statement::Bracket,
            false => Statement::Xa,
        };
    }
    scan(text)
}

/// Whether a statement that was logged without an xid changed nothing that is replicated.
///
/// Every DDL statement that changes an InnoDB table or the data dictionary is atomic and has an xid. MySQL omits the
/// xid in two cases: the statement had nothing to do, or it involved another storage engine. Cluster servers have
/// other engines disabled, so only their log tables, whose rows are local to each server, can be the second case.
pub(crate) fn is_no_op_without_xid(text: &[u8]) -> bool {
    let text = without_lead(text);
    let mut words = Words::new(text);
    let first = words.next().unwrap_or_default();
    if is_one_of(first, &["CREATE", "DROP"]) {
        return words.any(|word| is_one_of(word, &["EXISTS"]));
    }
    is_one_of(first, &["TRUNCATE"]) || is_alter_table(text) && !names_other_engine(text)
}

/// Whether the beginning of a long statement rules out `DISCARD TABLESPACE` and `IMPORT TABLESPACE`.
pub(crate) fn head_rules_out_tablespace_move(head: &[u8]) -> bool {
    let head = without_lead(head);
    match Words::new(head).next() {
        // Neither statement contains a parenthesis.
        Some(first) if is_one_of(first, &["ALTER"]) => {
            Tokens::new(head, true).any(|token| token == Token::Symbol(b'('))
                && !mentions_move(head)
        }
        first => first.is_some(),
    }
}

/// Whether the statement may be `ALTER TABLE … DISCARD TABLESPACE` or `IMPORT TABLESPACE`.
fn may_move_tablespace(text: &[u8]) -> bool {
    if behind(text, "CREATE").is_some() || !mentions_move(text) || !mentions(text, "TABLESPACE") {
        return false;
    }
    // The character set and the SQL mode can change where a quoted name ends.
    let tokens = || Tokens::new(text, true);
    if !text.is_ascii() || text.contains(&b'\\') || !tokens().are_certain() {
        return true;
    }
    let mut pairs = tokens().zip(tokens().skip(1));
    pairs.any(|(token, next)| {
        token.is_any(&["DISCARD", "IMPORT"]) && next.is_any(&["TABLESPACE", "PARTITION"])
    })
}

fn mentions_move(text: &[u8]) -> bool {
    mentions(text, "DISCARD") || mentions(text, "IMPORT")
}

/// Searches the raw text, including comments and quotes.
fn mentions(text: &[u8], word: &str) -> bool {
    let mut windows = text.windows(word.len());
    windows.any(|window| window.eq_ignore_ascii_case(word.as_bytes()))
}

fn is_alter_table(text: &[u8]) -> bool {
    let mut tokens = Tokens::new(text, true);
    let mut next_is = |word| tokens.next().is_some_and(|token| token.is_word(word));
    next_is("ALTER") && next_is("TABLE")
}

/// Gives the rest of a text that begins with `head`, in whatever case.
pub(crate) fn behind<'a>(text: &'a [u8], head: &str) -> Option<&'a [u8]> {
    let (found, rest) = text.split_at_checked(head.len())?;
    found.eq_ignore_ascii_case(head.as_bytes()).then_some(rest)
}

pub(crate) fn is_one_of(word: &[u8], names: &[&str]) -> bool {
    let mut names = names.iter();
    names.any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

fn maintains(word: &[u8]) -> bool {
    is_one_of(word, &["ANALYZE", "OPTIMIZE", "REPAIR"])
}

/// `ALTER TABLE … ANALYZE PARTITION …`, and the same with OPTIMIZE or REPAIR.
fn maintains_partitions(text: &[u8]) -> bool {
    let mut words = Words::new(text);
    let is = |word: Option<&[u8]>, name| word.is_some_and(|word| is_one_of(word, &[name]));
    if !is(words.nth(1), "TABLE") {
        return false;
    }
    words.skip_table();
    words.next().is_some_and(maintains) && is(words.next(), "PARTITION")
}

/// The statement without what may stand before it: blanks and comments of each kind, and the beginning
/// of a conditional comment. In the binlog only those are still conditional that this server executed:
/// it makes plain ones of the others.
pub(crate) fn without_lead(mut text: &[u8]) -> &[u8] {
    loop {
        text = text.trim_ascii_start();
        let dashes = text.strip_prefix(b"--");
        let to_line_end = text.starts_with(b"#")
            || dashes.is_some_and(|rest| rest.first().is_none_or(|byte| *byte <= b' '));
        if to_line_end {
            let end = text.iter().position(|byte| *byte == b'\n');
            text = end.map_or(&[], |end| &text[end..]);
        } else if let Some(executed) = text.strip_prefix(b"/*!") {
            let digits = executed.iter().take_while(|byte| byte.is_ascii_digit());
            text = &executed[digits.count()..];
        } else if let Some(rest) = text.strip_prefix(b"*/") {
            text = rest;
        } else if let Some(comment) = text.strip_prefix(b"/*") {
            let end = comment.windows(2).position(|two| two == b"*/");
            let (inside, rest) = comment.split_at(end.unwrap_or(comment.len()));
            // With a comment within it, the server may have seen the end elsewhere.
            let nested = inside.windows(2).any(|two| two == b"/*");
            text = match rest.get(2..) {
                Some(rest) if !nested => rest,
                _ => &[],
            };
        } else {
            return text;
        }
    }
}

/// What a statement that stands alone may do to tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Definition {
    /// It defines tables anew, or their indexes.
    pub(crate) defines: bool,
    /// It gives rows values that no event has: new numbers, those of an expression, or of a query.
    pub(crate) makes_values: bool,
    /// Tables get other names, or rows another table.
    pub(crate) renames: bool,
    pub(crate) exchanges: bool,
}

/// Judges by the words of the text, in favour of more: what it did is for the server to tell. They are read in
/// any character set, as all that clients may use have ASCII's letters.
pub(crate) fn definition(text: &[u8]) -> Definition {
    const DEFINED: [&str; 5] = ["TABLE", "INDEX", "UNIQUE", "FULLTEXT", "SPATIAL"];
    let mut words = Words::new(without_lead(text));
    let first = words.next().unwrap_or_default();
    let is = |word: &str| first.eq_ignore_ascii_case(word.as_bytes());
    let mut ahead = Words::new(words.rest);
    let second = ahead.next().unwrap_or_default();
    // Behind a sign a conditional comment begins.
    let of_table = is_one_of(second, &DEFINED) || !second.first().is_some_and(is_word);
    let defines = is("OPTIMIZE") || of_table && (is("ALTER") || is("CREATE") || is("DROP"));
    if !defines && !is("RENAME") {
        return Definition::default();
    }
    let has = |name| Words::new(ahead.rest).any(|word| is_one_of(word, &[name]));
    // `CREATE TABLE … SELECT` with `binlog_format=STATEMENT`; TABLE and VALUES are queries as well.
    let selects = || ["SELECT", "TABLE", "VALUES"].into_iter().any(has);
    Definition {
        defines,
        makes_values: is("ALTER") && makes_values(Words::new(ahead.rest))
            || is("CREATE") && selects(),
        renames: is("RENAME") || is("ALTER") && has("RENAME"),
        exchanges: is("ALTER") && has("EXCHANGE"),
    }
}

/// Whether a statement within a transaction wrote rows that no event has.
pub(crate) fn writes(text: &[u8]) -> bool {
    const OTHERS: [&str; 8] = [
        "BEGIN",
        "COMMIT",
        "ROLLBACK",
        "SAVEPOINT",
        "RELEASE",
        "XA",
        // The rows of a `CREATE TABLE … SELECT` follow it.
        "CREATE",
        "DROP",
    ];
    let first = Words::new(without_lead(text)).next().unwrap_or_default();
    !is_one_of(first, &OTHERS)
}

fn makes_values(mut words: Words<'_>) -> bool {
    while let Some(word) = words.next() {
        let is = |other: &str| word.eq_ignore_ascii_case(other.as_bytes());
        let next = || Words::new(words.rest).next().unwrap_or_default();
        let found = if is("AUTO_INCREMENT") {
            // Else it is the table's next number.
            !matches!(next().first(), Some(b'=' | b'0'..=b'9'))
        } else if is("DEFAULT") || is("AS") {
            next() == b"("
        } else {
            is("SERIAL")
        };
        if found {
            return true;
        }
    }
    false
}

fn scan(text: &[u8]) -> Statement {
    let mut pairs = Words::new(text).zip(Words::new(text).skip(1));
    if may_move_tablespace(text) {
        Statement::Tablespace
    } else if pairs
        .any(|(word, next)| is_one_of(word, &["START"]) && is_one_of(next, &["TRANSACTION"]))
    {
        Statement::CreateSelect
    } else {
        Statement::Other
    }
}

/// Whether the word ENGINE is followed by the name of a storage engine other than InnoDB.
fn names_other_engine(text: &[u8]) -> bool {
    const OTHERS: [&str; 12] = [
        "MYISAM",
        "MEMORY",
        "HEAP",
        "CSV",
        "ARCHIVE",
        "MERGE",
        "MRG_MYISAM",
        "FEDERATED",
        "BLACKHOLE",
        "NDB",
        "NDBCLUSTER",
        "EXAMPLE",
    ];
    let is_punctuation = |word: &&[u8]| matches!(word, [b'=' | b'\'' | b'"' | b'`']);
    let words = || Words::new(text).filter(|word| !is_punctuation(word));
    let mut pairs = words().zip(words().skip(1));
    pairs.any(|(word, next)| is_one_of(word, &["ENGINE"]) && is_one_of(next, &OTHERS))
}

fn is_word(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || *byte == b'_' || *byte >= 0x80
}

/// The words and signs of a statement, plain comments left out, quotes not looked at.
pub(crate) struct Words<'a> {
    rest: &'a [u8],
}

impl<'a> Words<'a> {
    pub(crate) fn new(text: &'a [u8]) -> Self {
        Self { rest: text }
    }

    /// A name, which may be quoted: then anything may be in it.
    fn skip_name(&mut self) {
        self.skip_blanks();
        match self.rest.split_first() {
            Some((quote @ (b'`' | b'"'), rest)) => {
                // A quote in the name is doubled: that is two names, one behind the other.
                let end = rest.iter().position(|byte| byte == quote);
                self.rest = end.map_or(&[], |end| &rest[end + 1..]);
                if self.rest.first() == Some(quote) {
                    self.skip_name();
                }
            }
            _ => {
                let is_name = |byte: &u8| is_word(byte) || *byte == b'$';
                let len = self.rest.iter().take_while(|byte| is_name(byte)).count();
                self.rest = &self.rest[len..];
            }
        }
    }

    /// A table's name, with its schema's before it or not.
    fn skip_table(&mut self) {
        self.skip_name();
        self.skip_blanks();
        if let Some(rest) = self.rest.strip_prefix(b".") {
            self.rest = rest;
            self.skip_name();
        }
    }

    fn skip_blanks(&mut self) {
        loop {
            self.rest = self.rest.trim_ascii_start();
            let plain_comment = self.rest.starts_with(b"/*")
                && !matches!(self.rest.get(2), Some(b'!' | b'+' | b'M'));
            if !plain_comment {
                return;
            }
            let end = self.rest[2..].windows(2).position(|two| two == b"*/");
            self.rest = end.map_or(&[], |end| &self.rest[end + 4..]);
        }
    }
}

impl<'a> Iterator for Words<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        self.skip_blanks();
        let len = self.rest.iter().take_while(|byte| is_word(byte)).count();
        if self.rest.is_empty() {
            return None;
        }
        let (word, rest) = self.rest.split_at(len.max(1));
        self.rest = rest;
        Some(word)
    }
}
