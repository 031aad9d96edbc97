//! Splits a dump into statements as the `mysql` client does. Only the current statement is in memory.

use std::io::{self, Read};
use std::ops::Range;

use quorate_sql::{ServerVersion, SqlDialect, SqlToken, SqlTokenizer};

const READ_BYTES_MIN: usize = 1 << 20;
/// The largest `max_allowed_packet`.
const STATEMENT_BYTES_MAX: usize = 1 << 30;
/// The client's own commands that matter here. They also end at the end of their line.
const LINE_COMMANDS: [&str; 14] = [
    "connect",
    "delimiter",
    "source",
    "use",
    "charset",
    "warnings",
    "nowarning",
    "tee",
    "notee",
    "pager",
    "nopager",
    "prompt",
    "status",
    "system",
];
/// The letters of the short forms of the first four.
const SHORT_COMMANDS: &[u8; 4] = b"rd.u";

/// A statement or a client command, with the comments before it and its terminator.
pub(super) struct DumpStatement<'d> {
    pub(super) text: &'d [u8],
    /// The part of `text` from the first token to the terminator.
    body: Range<usize>,
    /// The long name of a client command, and its argument.
    pub(super) command: Option<(&'static str, &'d [u8])>,
    /// Whether the dump ends before the terminator.
    pub(super) is_cut_off: bool,
    pub(super) dialect: SqlDialect,
}

impl<'d> DumpStatement<'d> {
    pub(super) fn comments(&self) -> &'d [u8] {
        &self.text[..self.body.start]
    }

    pub(super) fn tokens(&self) -> SqlTokenizer<'d> {
        SqlTokenizer::with_dialect(&self.text[..self.body.end], self.dialect)
    }
}

/// The settings that decide where a statement ends.
pub(super) struct DumpSyntax {
    pub(super) delimiter: Vec<u8>,
    pub(super) dialect: SqlDialect,
}

impl Default for DumpSyntax {
    fn default() -> Self {
        Self {
            delimiter: b";".to_vec(),
            dialect: SqlDialect {
                version: ServerVersion::TextFromServer,
                ..SqlDialect::DEFAULT
            },
        }
    }
}

/// The positions within a statement's text.
struct Bounds {
    body: Range<usize>,
    /// The end of the terminator, if the text has one.
    end: Option<usize>,
    command: Option<(&'static str, usize)>,
}

impl DumpSyntax {
    fn find_bounds(&self, text: &[u8]) -> Bounds {
        let mut start = None;
        for (span, token) in SqlTokenizer::with_dialect(text, self.dialect).with_spans() {
            let next = text.get(span.end);
            let short = SHORT_COMMANDS
                .iter()
                .position(|letter| token == SqlToken::Symbol(b'\\') && next == Some(letter));
            let long = || {
                LINE_COMMANDS
                    .iter()
                    .position(|name| start.is_none() && token.is_word(name))
            };
            if let Some(number) = short.or_else(long) {
                let argument = span.end + usize::from(short.is_some());
                return self.command_bounds(
                    text,
                    start.unwrap_or(span.start),
                    LINE_COMMANDS[number],
                    argument,
                );
            }
            let start = *start.get_or_insert(span.start);
            let terminator = match token {
                SqlToken::Quoted(_) | SqlToken::Variable([b'\'' | b'"' | b'`', ..]) => None,
                SqlToken::Symbol(b'\\') if matches!(next, Some(b'g' | b'G')) => {
                    Some(span.start..span.end + 1)
                }
                _ => self.find_delimiter(text, span),
            };
            if let Some(terminator) = terminator {
                return Bounds {
                    body: start..terminator.start,
                    end: Some(terminator.end),
                    command: None,
                };
            }
        }
        Bounds {
            body: start.unwrap_or(text.len())..text.len(),
            end: None,
            command: None,
        }
    }

    fn find_delimiter(&self, text: &[u8], mut starts: Range<usize>) -> Option<Range<usize>> {
        let at = starts.find(|at| {
            text[*at] == self.delimiter[0] && text[*at..].starts_with(&self.delimiter)
        })?;
        Some(at..at + self.delimiter.len())
    }

    fn command_bounds(
        &self,
        text: &[u8],
        start: usize,
        name: &'static str,
        argument: usize,
    ) -> Bounds {
        let line_end = (argument..text.len()).find(|at| text[*at] == b'\n');
        let delimiter = self.find_delimiter(text, argument..line_end.unwrap_or(text.len()));
        let terminator = delimiter
            .filter(|_| name != "delimiter")
            .or(line_end.map(|at| at..at + 1));
        Bounds {
            body: start
                ..terminator
                    .as_ref()
                    .map_or(text.len(), |terminator| terminator.start),
            end: terminator.map(|terminator| terminator.end),
            command: Some((name, argument)),
        }
    }
}

pub(super) struct StatementReader<R> {
    input: R,
    buffer: Vec<u8>,
    /// The start of the next statement in `buffer`.
    start: usize,
    is_at_end: bool,
}

impl<R: Read> StatementReader<R> {
    pub(super) fn new(input: R) -> Self {
        Self {
            input,
            buffer: Vec::new(),
            start: 0,
            is_at_end: false,
        }
    }

    pub(super) fn next(&mut self, syntax: &DumpSyntax) -> io::Result<Option<DumpStatement<'_>>> {
        let bounds = loop {
            let bounds = syntax.find_bounds(&self.buffer[self.start..]);
            if bounds.end.is_some() || self.is_at_end {
                break bounds;
            }
            self.read_more()?;
        };
        let rest = &self.buffer[self.start..];
        let text = &rest[..bounds.end.unwrap_or(rest.len())];
        self.start += text.len();
        Ok((!text.is_empty()).then(|| DumpStatement {
            text,
            command: bounds
                .command
                .map(|(name, argument)| (name, text[argument..bounds.body.end].trim_ascii())),
            is_cut_off: bounds.end.is_none() && bounds.command.is_none() && !bounds.body.is_empty(),
            body: bounds.body,
            dialect: syntax.dialect,
        }))
    }

    /// Doubles the unfinished statement at least, so that searching it again takes linear time in total.
    fn read_more(&mut self) -> io::Result<()> {
        self.buffer.drain(..std::mem::take(&mut self.start));
        if self.buffer.len() >= STATEMENT_BYTES_MAX {
            return Err(io::Error::other(
                "a statement exceeds MySQL's limit of 1 GiB: look for a missing quote",
            ));
        }
        let wanted = self.buffer.len().max(READ_BYTES_MIN);
        self.is_at_end = (&mut self.input)
            .take(wanted as u64)
            .read_to_end(&mut self.buffer)?
            < wanted;
        Ok(())
    }
}
