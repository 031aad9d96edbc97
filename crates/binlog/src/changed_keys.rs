//! Which rows of one table a transaction changed, by their keys, for somebody who copies them.

use std::collections::BTreeSet;
use std::io::Read;

use crate::body::Query;
use crate::event::cursor::Cursor;
use crate::event::{ChecksumAlgorithm, EventError, EventHeader, EventType};
use crate::origin::next_event;
use crate::payload::Payload;
use crate::row_image::{Column, RowsHead, TableMap};
use crate::statement::{
    Statement, Words, behind, definition, is_one_of, judge, without_lead, writes,
};
use crate::tokens::{Token, Tokens};

/// A compressed transaction is unpacked by so many bytes at a time.
const STEP: usize = 1 << 16;

/// A table whose changes are followed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FollowedTable {
    pub schema: String,
    pub name: String,
    /// How many it has.
    pub columns: usize,
    /// The places of those that make a key, from 0.
    pub key: Vec<usize>,
}

/// A value of a key's column.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyValue {
    /// The value has so many bits, and its sign if the column has one.
    Integer { value: i64, bits: u32 },
    /// They are in the column's character set, without what pads it.
    Bytes(Vec<u8>),
    /// A date, or a date and a time, as the server writes it.
    Time(String),
}

pub type Key = Vec<KeyValue>;

/// What a transaction does to another one, or to the table as a whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Beyond {
    /// Its rows count when this XA transaction is committed.
    Prepared(String),
    /// It commits this one.
    Commits(String),
    RollsBack(String),
    /// A statement that defines the table anew, or changed rows of its schema that no event has.
    Unfollowed(String),
}

/// Reads transactions, each with a reader of its own, in as many pieces as they come in.
///
/// Keys may repeat, and a row may have got its old values back.
pub struct ChangedKeys<'t> {
    table: &'t FollowedTable,
    algorithm: ChecksumAlgorithm,
    /// The beginning of an event whose rest is still to come.
    rest: Vec<u8>,
    /// It is the table's, once the transaction named it.
    map: Option<TableMap>,
    /// `BEGIN` or `XA START` has come.
    is_open: bool,
    /// The id of an XA transaction, as statements write it.
    xa: String,
    keys: BTreeSet<Key>,
    beyond: Option<Beyond>,
}

impl<'t> ChangedKeys<'t> {
    #[must_use]
    pub fn new(table: &'t FollowedTable, algorithm: ChecksumAlgorithm) -> Self {
        Self {
            table,
            algorithm,
            rest: Vec::new(),
            map: None,
            is_open: false,
            xa: String::new(),
            keys: BTreeSet::new(),
            beyond: None,
        }
    }

    /// Takes the next bytes.
    ///
    /// # Errors
    /// If an event is malformed, or its rows are of a kind whose keys cannot be read.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), EventError> {
        let mut all = std::mem::take(&mut self.rest);
        all.extend_from_slice(bytes);
        let read = self.events(&all, self.algorithm)?;
        all.drain(..read);
        self.rest = all;
        Ok(())
    }

    /// The keys that were found since this was called last.
    pub fn take(&mut self) -> BTreeSet<Key> {
        std::mem::take(&mut self.keys)
    }

    /// Ask this when the transaction was read to its end.
    #[must_use]
    pub fn beyond(self) -> Option<Beyond> {
        self.beyond
    }

    /// Reads the whole events at the beginning, and gives their length.
    fn events(&mut self, bytes: &[u8], algorithm: ChecksumAlgorithm) -> Result<usize, EventError> {
        let mut rest = bytes;
        while let Ok(header) = EventHeader::parse(rest) {
            if header.event_size as usize > rest.len() {
                break;
            }
            let (event_type, body) = next_event(&mut rest, algorithm)?;
            self.event(event_type, body)?;
        }
        Ok(bytes.len() - rest.len())
    }

    fn event(&mut self, event_type: EventType, body: &[u8]) -> Result<(), EventError> {
        match event_type {
            EventType::QUERY => self.statement(&Query::parse_body(body)?),
            EventType::EXECUTE_LOAD_QUERY => self.unfollowed(b"LOAD DATA"),
            EventType::TABLE_MAP => {
                let map = TableMap::parse(body)?;
                let is_ours = map.schema == self.table.schema.as_bytes()
                    && map.name == self.table.name.as_bytes();
                if is_ours && map.columns() != self.table.columns {
                    return Err(EventError::Malformed("number of columns"));
                }
                if is_ours || self.map.as_ref().is_some_and(|ours| ours.id == map.id) {
                    self.map = is_ours.then_some(map);
                }
            }
            // Else it is committed at once.
            EventType::XA_PREPARE if body.first() == Some(&0) => {
                self.beyond = Some(Beyond::Prepared(std::mem::take(&mut self.xa)));
            }
            EventType::TRANSACTION_PAYLOAD => self.payload(body)?,
            rows if rows.is_rows() => self.rows(rows, body)?,
            _ => {}
        }
        Ok(())
    }

    fn payload(&mut self, body: &[u8]) -> Result<(), EventError> {
        let unreadable = |_| EventError::Malformed("compressed transaction");
        let mut unpacked = Payload::parse(body)?.unpack().map_err(unreadable)?;
        let mut bytes = Vec::new();
        loop {
            let step = (&mut unpacked).take(STEP as u64).read_to_end(&mut bytes);
            if step.map_err(unreadable)? == 0 {
                break;
            }
            let read = self.events(&bytes, ChecksumAlgorithm::Off)?;
            bytes.drain(..read);
        }
        match bytes.is_empty() {
            true => Ok(()),
            false => Err(EventError::Short),
        }
    }

    fn statement(&mut self, query: &Query<'_>) {
        let text = query.text;
        if let Some(id) = behind(text, "XA START ") {
            (self.is_open, self.xa) = (true, text_of(id));
        } else if text == b"BEGIN" {
            self.is_open = true;
        } else if let Some(id) = behind(text, "XA COMMIT ") {
            self.beyond = Some(Beyond::Commits(text_of(id)));
        } else if let Some(id) = behind(text, "XA ROLLBACK ") {
            self.beyond = Some(Beyond::RollsBack(text_of(id)));
        } else if self.touches(query) {
            self.unfollowed(text);
        }
    }

    fn unfollowed(&mut self, text: &[u8]) {
        self.beyond = Some(Beyond::Unfollowed(text_of(text)));
    }

    /// In doubt it does.
    fn touches(&self, query: &Query<'_>) -> bool {
        let schemas = query.written_schemas();
        if schemas.is_some_and(|names| !names.contains(&&*self.table.schema)) {
            return false;
        }
        if self.is_open {
            return writes(query.text);
        }
        if judge(query.text) == Statement::Inert {
            return false;
        }
        let mut words = Words::new(without_lead(query.text));
        let first = words.next().unwrap_or_default();
        let is_schema = |word| is_one_of(word, &["DATABASE", "SCHEMA"]);
        if is_one_of(first, &["DROP"]) && words.next().is_some_and(is_schema) {
            return true;
        }
        let definition = definition(query.text);
        (is_one_of(first, &["TRUNCATE"]) || definition.defines || definition.renames)
            && may_name(query.text, &self.table.name)
            && may_be_about(query, self.table)
    }

    fn rows(&mut self, event_type: EventType, body: &[u8]) -> Result<(), EventError> {
        let mut cursor = Cursor::new(body);
        let is_ours = |map: &&TableMap| Cursor::new(body).uint(6) == Ok(map.id);
        let Some(map) = self.map.as_ref().filter(is_ours) else {
            return Ok(());
        };
        if !matches!(
            event_type,
            EventType::WRITE_ROWS
                | EventType::UPDATE_ROWS
                | EventType::PARTIAL_UPDATE_ROWS
                | EventType::DELETE_ROWS
        ) {
            let expected = EventType::UPDATE_ROWS;
            let found = event_type;
            return Err(EventError::Type { expected, found });
        }
        let head = RowsHead::parse(event_type, &mut cursor)?;
        if head.columns != map.columns() {
            return Err(EventError::Malformed("number of columns"));
        }
        while !cursor.is_empty() {
            let mut key = vec![None; self.table.key.len()];
            read_key(&self.table.key, map, &mut cursor, head.present, &mut key)?;
            self.keys.insert(whole(&key)?);
            if let Some(present) = head.present_after {
                map.skip_partial_json_bits(event_type, &mut cursor)?;
                // A column that is not there has not changed.
                read_key(&self.table.key, map, &mut cursor, present, &mut key)?;
                self.keys.insert(whole(&key)?);
            }
        }
        Ok(())
    }
}

fn read_key(
    places: &[usize],
    map: &TableMap,
    cursor: &mut Cursor<'_>,
    present: &[u8],
    key: &mut [Option<KeyValue>],
) -> Result<(), EventError> {
    map.each_value(cursor, present, |at, column, value| {
        if let Some(place) = places.iter().position(|place| *place == at) {
            key[place] = value.and_then(|value| column.key_value(value));
        }
    })
}

fn whole(key: &[Option<KeyValue>]) -> Result<Key, EventError> {
    let key: Option<Key> = key.iter().cloned().collect();
    key.ok_or(EventError::Malformed("key of a row"))
}

fn text_of(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Whether a statement may name the table. It is in the client's character set.
fn may_name(text: &[u8], name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    !name.bytes().all(is_plain)
        || text
            .windows(name.len())
            .any(|part| part.eq_ignore_ascii_case(name.as_bytes()))
}

/// Whether the name is that of this table there, and of none in another schema, a column or a pattern. In doubt it is.
fn may_be_about(query: &Query<'_>, table: &FollowedTable) -> bool {
    const BEFORE_A_TABLE: [&str; 3] = ["TABLE", "ON", "EXISTS"];
    let (text, tokens) = (query.text, Tokens::new(query.text, true));
    if !text.is_ascii()
        || !table.schema.is_ascii()
        || !table.name.is_ascii()
        || text.contains(&b'\\')
        || !tokens.clone().are_certain()
    {
        return true;
    }
    let tokens: Vec<_> = tokens.collect();
    let is = |token: &Token<'_>, name| token.name().is_some_and(|own| is_one_of(&own, &[name]));
    // These have columns and more among their words. The others have only lists of tables.
    let defines = tokens
        .first()
        .is_some_and(|first| first.is_any(&["ALTER", "CREATE"]));
    (0..tokens.len())
        .filter(|at| is(&tokens[*at], &table.name))
        .any(|at| {
            let (is_in_schema, before) = match &tokens[..at] {
                [before @ .., schema, Token::Symbol(b'.')] => (is(schema, &table.schema), before),
                before => (
                    query.schema.eq_ignore_ascii_case(table.schema.as_bytes()),
                    before,
                ),
            };
            let is_table = before
                .last()
                .is_some_and(|word| word.is_any(&BEFORE_A_TABLE));
            is_in_schema && (!defines || is_table)
        })
}

impl Column {
    /// Gives none unless keys can be followed by the column's type.
    fn key_value(self, value: &[u8]) -> Option<KeyValue> {
        const DATE: [u8; 2] = [10, 14];
        const DATETIME: u8 = 18;
        const STRINGS: [u8; 3] = [15, 253, 254];
        if let Some(bits) = self.integer_bits() {
            let value = self.integer(value)?;
            return Some(KeyValue::Integer { value, bits });
        }
        if DATE.contains(&self.kind) {
            let packed = Cursor::new(value).uint(3).ok()?;
            let (year, month, day) = (packed >> 9, packed >> 5 & 15, packed & 31);
            return Some(KeyValue::Time(format!("{year:04}-{month:02}-{day:02}")));
        }
        match self.kind {
            DATETIME => datetime(value, self.metadata).map(KeyValue::Time),
            // ENUM and SET are kinds of the last one.
            254 if matches!(self.metadata >> 8, 247 | 248) => None,
            kind if STRINGS.contains(&kind) => Some(KeyValue::Bytes(value.to_vec())),
            _ => None,
        }
    }
}

/// Five bytes, then those of the fraction, the highest first.
fn datetime(value: &[u8], digits: u16) -> Option<String> {
    const SIGN: u64 = 1 << 39;
    let (whole, fraction) = value.split_at_checked(5)?;
    let number = |bytes: &[u8]| {
        bytes
            .iter()
            .fold(0_u64, |all, byte| all << 8 | u64::from(*byte))
    };
    let packed = number(whole).checked_sub(SIGN)?;
    let (date, time) = (packed >> 17, packed & 0x1_ffff);
    let (months, day) = (date >> 5, date & 31);
    let (hour, minute, second) = (time >> 12, time >> 6 & 63, time & 63);
    let mut text = format!(
        "{:04}-{:02}-{day:02} {hour:02}:{minute:02}:{second:02}",
        months / 13,
        months % 13
    );
    if digits > 0 {
        let us = number(fraction) * 100_u64.pow(3_u32.checked_sub(fraction.len() as u32)?);
        let us = format!("{us:06}");
        text = format!("{text}.{}", us.get(..usize::from(digits))?);
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_is_about_a_table_where_that_stands_as_a_table() {
        let table = FollowedTable {
            schema: "app".to_owned(),
            name: "t".to_owned(),
            columns: 1,
            key: vec![0],
        };
        let is_about = |schema: &str, text: &str| {
            let head = [&[0; 8][..], &[schema.len() as u8], &[0; 4]].concat();
            let body = [&head, schema.as_bytes(), &[0], text.as_bytes()].concat();
            may_be_about(&Query::parse_body(&body).unwrap(), &table)
        };
        for (schema, text) in [
            ("app", "TRUNCATE t"),
            ("other", "truncate /* all */ table `APP` . \"T\""),
            (
                "app",
                "DROP TABLE IF EXISTS `a`,`t` /* generated by server */",
            ),
            ("", "RENAME TABLE app.a TO app.b, app.t TO app.a"),
            (
                "app",
                "ALTER TABLE other.p EXCHANGE PARTITION one WITH TABLE t",
            ),
            ("app", "/*!50100 ALTER TABLE t */ TRUNCATE PARTITION ALL"),
            ("app", "CREATE INDEX i ON t (a)"),
            ("app", "ALTER TABLE a COMMENT 'may hide \\' t'"),
        ] {
            assert!(is_about(schema, text), "{text}");
        }
        for (schema, text) in [
            ("app", "TRUNCATE other.t"),
            ("other", "TRUNCATE t"),
            ("app", "CREATE TABLE a LIKE t"),
            ("app", "CREATE TABLE a (t INT) COMMENT 'don''t'"),
            ("app", "ALTER TABLE tt ADD t INT"),
        ] {
            assert!(!is_about(schema, text), "{text}");
        }
    }
}
