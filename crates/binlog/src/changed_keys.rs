//! Extracts the keys of the rows that a transaction changed in one table. An online schema change
//! uses them to copy those rows to the shadow table again.

use std::collections::BTreeSet;
use std::io::Read;

use quorate_sql::{DdlTarget, SqlToken, SqlTokenizer, StatementKind, contains_ignore_case};

use crate::body::QueryEvent;
use crate::event::cursor::Cursor;
use crate::event::{ChecksumAlgorithm, EventError, EventHeader, EventType};
use crate::key_value::KeyColumnValue;
use crate::origin::next_event;
use crate::payload::TransactionPayload;
use crate::row_image::{RowEventHeader, TableMap};
use crate::statement::{
    LoggedStatementKind, classify_statement, ddl_effects, may_write_rows, strip_prefix_ignore_case,
};

/// Number of bytes of a compressed transaction that are decompressed at a time.
const DECOMPRESS_CHUNK_BYTES: usize = 1 << 16;

/// A table whose row changes are tracked in the binlog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeTrackedTable {
    pub schema: String,
    pub name: String,
    /// Number of columns in the table.
    pub column_count: usize,
    /// Zero-based indexes of the columns that form the row key.
    pub key_columns: Vec<usize>,
}

/// The values of a row's key columns, in the order of [`ChangeTrackedTable::key_columns`].
pub type RowKeyValues = Vec<KeyColumnValue>;

/// An effect of a transaction that changed row keys cannot express: an XA state change, or an
/// untracked change of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum XaOrUntrackedStatement {
    /// The transaction prepares the XA transaction with this id. Its row changes take effect only
    /// when that XA transaction commits.
    XaPrepare(String),
    /// The transaction commits the prepared XA transaction with this id.
    XaCommit(String),
    /// The transaction rolls back the prepared XA transaction with this id.
    XaRollback(String),
    /// Text of a statement that may have redefined the table, or changed rows in its schema without
    /// logging row events.
    UntrackedStatement(String),
}

/// The numbers of rows that a transaction changed in one table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChangedRowCounts {
    pub inserted: u64,
    pub updated: u64,
    pub deleted: u64,
}

/// Collects the keys of the rows that one transaction changed in a table. The transaction may
/// arrive in chunks of any size.
///
/// Use a new scanner for each transaction. A key may be reported more than once, and its row may
/// have been changed back to its old values.
pub struct ChangedKeyScanner<'t> {
    table: &'t ChangeTrackedTable,
    /// Whether the key columns are those that a foreign key references (see [`Self::for_parent`]).
    is_parent: bool,
    /// Set if rows are only counted, which works with any definition of the table.
    counts: Option<ChangedRowCounts>,
    algorithm: ChecksumAlgorithm,
    /// Buffered start of an incomplete event.
    pending: Vec<u8>,
    /// Table map of the tracked table, once the transaction has logged one.
    table_map: Option<TableMap>,
    /// Whether `BEGIN` or `XA START` has been read.
    in_transaction: bool,
    /// Id of the XA transaction, as written in its `XA START` statement.
    xa_id: String,
    keys: BTreeSet<RowKeyValues>,
    side_effect: Option<XaOrUntrackedStatement>,
    /// The connection id in the transaction's statements.
    connection_id: Option<u32>,
    /// The schemas that the transaction's table maps and statements name as written.
    written_schemas: BTreeSet<Vec<u8>>,
}

impl<'t> ChangedKeyScanner<'t> {
    #[must_use]
    pub fn new(table: &'t ChangeTrackedTable, algorithm: ChecksumAlgorithm) -> Self {
        Self {
            table,
            is_parent: false,
            counts: None,
            algorithm,
            pending: Vec::new(),
            table_map: None,
            in_transaction: false,
            xa_id: String::new(),
            keys: BTreeSet::new(),
            side_effect: None,
            connection_id: None,
            written_schemas: BTreeSet::new(),
        }
    }

    /// Returns a scanner for the parent of a foreign key, whose key columns are the referenced ones. It reports only
    /// the values that can affect child rows: those of deleted rows, and the old and new ones of an update that changes
    /// them. Values with a `NULL` are left out, because no row references them.
    #[must_use]
    pub fn for_parent(table: &'t ChangeTrackedTable, algorithm: ChecksumAlgorithm) -> Self {
        Self {
            is_parent: true,
            ..Self::new(table, algorithm)
        }
    }

    /// Returns a scanner that counts the changed rows instead of collecting their keys. It uses only the table's name.
    #[must_use]
    pub fn counting(table: &'t ChangeTrackedTable, algorithm: ChecksumAlgorithm) -> Self {
        Self {
            counts: Some(ChangedRowCounts::default()),
            ..Self::new(table, algorithm)
        }
    }

    #[must_use]
    pub fn counts(&self) -> ChangedRowCounts {
        self.counts.unwrap_or_default()
    }

    /// Scans the next bytes of the transaction.
    ///
    /// # Errors
    /// If an event is malformed, or the key cannot be decoded from its rows.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), EventError> {
        let mut all = std::mem::take(&mut self.pending);
        all.extend_from_slice(bytes);
        let read = self.scan_events(&all, self.algorithm)?;
        all.drain(..read);
        self.pending = all;
        Ok(())
    }

    /// Returns the keys found since the last call.
    pub fn take_keys(&mut self) -> BTreeSet<RowKeyValues> {
        std::mem::take(&mut self.keys)
    }

    /// Returns the connection id of the transaction's session, if the transaction wrote to `schema`.
    #[must_use]
    pub fn writer_of(&self, schema: &str) -> Option<u32> {
        let is_written = self.written_schemas.contains(schema.as_bytes());
        self.connection_id.filter(|_| is_written)
    }

    /// Returns the transaction's XA state change or untracked statement, if any. Call this after
    /// the last chunk.
    #[must_use]
    pub fn into_side_effect(self) -> Option<XaOrUntrackedStatement> {
        self.side_effect
    }

    /// Scans the complete events at the start of `bytes`, and returns their total length.
    fn scan_events(
        &mut self,
        bytes: &[u8],
        algorithm: ChecksumAlgorithm,
    ) -> Result<usize, EventError> {
        let mut rest = bytes;
        while let Ok(header) = EventHeader::parse(rest) {
            if header.event_size as usize > rest.len() {
                break;
            }
            let (event_type, body) = next_event(&mut rest, algorithm)?;
            self.scan_event(event_type, body)?;
        }
        Ok(bytes.len() - rest.len())
    }

    fn scan_event(&mut self, event_type: EventType, body: &[u8]) -> Result<(), EventError> {
        match event_type {
            EventType::QUERY => {
                self.connection_id = Some(Cursor::new(body).u32()?);
                self.scan_statement(&QueryEvent::parse_body(body)?);
            }
            EventType::EXECUTE_LOAD_QUERY => self.record_untracked(b"LOAD DATA"),
            EventType::TABLE_MAP => {
                let map = TableMap::parse(body)?;
                self.written_schemas.insert(map.schema.clone());
                let is_tracked = map.schema == self.table.schema.as_bytes()
                    && map.name == self.table.name.as_bytes();
                if is_tracked
                    && self.counts.is_none()
                    && map.column_count() != self.table.column_count
                {
                    return Err(EventError::Malformed("column count"));
                }
                if is_tracked
                    || self
                        .table_map
                        .as_ref()
                        .is_some_and(|tracked| tracked.id == map.id)
                {
                    self.table_map = is_tracked.then_some(map);
                }
            }
            // A nonzero first byte means a one-phase commit, which takes effect immediately.
            EventType::XA_PREPARE if body.first() == Some(&0) => {
                self.side_effect = Some(XaOrUntrackedStatement::XaPrepare(std::mem::take(
                    &mut self.xa_id,
                )));
            }
            EventType::TRANSACTION_PAYLOAD => self.scan_payload(body)?,
            rows if rows.is_rows() => self.scan_rows(rows, body)?,
            _ => {}
        }
        Ok(())
    }

    fn scan_payload(&mut self, body: &[u8]) -> Result<(), EventError> {
        let unreadable = |_| EventError::Malformed("compressed transaction");
        let mut decompressed = TransactionPayload::parse(body)?
            .decompress()
            .map_err(unreadable)?;
        let mut bytes = Vec::new();
        loop {
            let step = (&mut decompressed)
                .take(DECOMPRESS_CHUNK_BYTES as u64)
                .read_to_end(&mut bytes);
            if step.map_err(unreadable)? == 0 {
                break;
            }
            let read = self.scan_events(&bytes, ChecksumAlgorithm::Off)?;
            bytes.drain(..read);
        }
        match bytes.is_empty() {
            true => Ok(()),
            false => Err(EventError::Truncated),
        }
    }

    fn scan_statement(&mut self, query: &QueryEvent<'_>) {
        let text = query.text;
        for schema in query.written_schemas().unwrap_or_default() {
            self.written_schemas.insert(schema.as_bytes().to_vec());
        }
        if let Some(id) = strip_prefix_ignore_case(text, "XA START ") {
            (self.in_transaction, self.xa_id) = (true, lossy_string(id));
        } else if text == b"BEGIN" {
            self.in_transaction = true;
        } else if let Some(id) = strip_prefix_ignore_case(text, "XA COMMIT ") {
            self.side_effect = Some(XaOrUntrackedStatement::XaCommit(lossy_string(id)));
        } else if let Some(id) = strip_prefix_ignore_case(text, "XA ROLLBACK ") {
            self.side_effect = Some(XaOrUntrackedStatement::XaRollback(lossy_string(id)));
        } else if self.may_change_table(query) {
            self.record_untracked(text);
        }
    }

    fn record_untracked(&mut self, text: &[u8]) {
        self.side_effect = Some(XaOrUntrackedStatement::UntrackedStatement(lossy_string(
            text,
        )));
    }

    /// Returns whether the statement may change the tracked table. Returns true if in doubt.
    fn may_change_table(&self, query: &QueryEvent<'_>) -> bool {
        let schemas = query.written_schemas();
        if schemas.is_some_and(|names| !names.contains(&&*self.table.schema)) {
            return false;
        }
        if self.in_transaction {
            return may_write_rows(query);
        }
        if classify_statement(query) == LoggedStatementKind::Inert {
            return false;
        }
        let kind = query.kind();
        if kind == StatementKind::Drop(DdlTarget::Schema) {
            return true;
        }
        let definition = ddl_effects(query);
        (kind == StatementKind::Truncate || definition.defines_tables || definition.renames_tables)
            && may_contain_name(query, &self.table.name)
            && may_refer_to_table(query, self.table)
    }

    fn scan_rows(&mut self, event_type: EventType, body: &[u8]) -> Result<(), EventError> {
        let mut cursor = Cursor::new(body);
        let is_tracked = |map: &&TableMap| Cursor::new(body).uint(6) == Ok(map.id);
        let Some(map) = self.table_map.as_ref().filter(is_tracked) else {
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
            return Err(EventError::UnexpectedType { expected, found });
        }
        let head = RowEventHeader::parse(event_type, &mut cursor)?;
        if head.column_count != map.column_count() {
            return Err(EventError::Malformed("column count"));
        }
        let columns = &self.table.key_columns;
        while !cursor.is_empty() {
            let mut before = vec![LoggedValue::Unknown; columns.len()];
            read_key(columns, map, &mut cursor, head.present, &mut before)?;
            // A column that is absent from the after image keeps its value.
            let mut after = before.clone();
            if let Some(present) = head.present_after {
                map.skip_partial_json_bits(event_type, &mut cursor)?;
                read_key(columns, map, &mut cursor, present, &mut after)?;
            }
            if let Some(counts) = &mut self.counts {
                *match event_type {
                    EventType::WRITE_ROWS => &mut counts.inserted,
                    EventType::DELETE_ROWS => &mut counts.deleted,
                    _ => &mut counts.updated,
                } += 1;
                continue;
            }
            if self.is_parent && event_type != EventType::DELETE_ROWS && before == after {
                continue;
            }
            let after = (after != before).then_some(after);
            for key in std::iter::once(before).chain(after) {
                if !(self.is_parent && key.contains(&LoggedValue::Null)) {
                    self.keys.insert(complete_key(key)?);
                }
            }
        }
        Ok(())
    }
}

/// The value of a key column in a row image.
#[derive(Clone, PartialEq)]
enum LoggedValue {
    /// The column is missing from the image, or its type is not supported.
    Unknown,
    Null,
    Known(KeyColumnValue),
}

fn read_key(
    key_columns: &[usize],
    map: &TableMap,
    cursor: &mut Cursor<'_>,
    present: &[u8],
    key: &mut [LoggedValue],
) -> Result<(), EventError> {
    map.for_each_value(cursor, present, |at, column, value| {
        if let Some(place) = key_columns.iter().position(|place| *place == at) {
            key[place] = value.map_or(LoggedValue::Null, |value| {
                KeyColumnValue::decode(column, value)
                    .map_or(LoggedValue::Unknown, LoggedValue::Known)
            });
        }
    })
}

fn complete_key(key: Vec<LoggedValue>) -> Result<RowKeyValues, EventError> {
    let values = key.into_iter().map(|value| match value {
        LoggedValue::Known(value) => Ok(value),
        LoggedValue::Unknown | LoggedValue::Null => Err(EventError::Malformed("row key")),
    });
    values.collect()
}

fn lossy_string(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Maps each character to one lowercase character, as `lower_case_table_names` does. Names are stored in `utf8mb3`, which
/// replaces longer characters with `?`.
fn fold_case(text: &str) -> String {
    let fold = |letter: char| match letter.len_utf8() {
        4 => '?',
        _ => letter.to_lowercase().next().unwrap_or(letter),
    };
    text.chars().map(fold).collect()
}

/// Returns whether the statement text may contain the table name. Unless the client's character set
/// is UTF-8, a name with characters other than ASCII letters, digits and `_` always counts as a match.
fn may_contain_name(query: &QueryEvent<'_>, name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    match query.utf8_text() {
        // A quote in a name may be doubled.
        Some(text) => name.contains(['`', '"']) || fold_case(text).contains(&fold_case(name)),
        None => !name.bytes().all(is_plain) || contains_ignore_case(query.text, name.as_bytes()),
    }
}

/// Returns whether the statement uses the name to refer to this table, rather than to a table in
/// another schema, a column or the template of `CREATE TABLE … LIKE`. Returns true if in doubt.
fn may_refer_to_table(query: &QueryEvent<'_>, table: &ChangeTrackedTable) -> bool {
    const TABLE_NAME_KEYWORDS: [&str; 3] = ["TABLE", "ON", "EXISTS"];
    let (text, tokens) = (query.text, SqlTokenizer::new(query.text, true));
    let is_ascii = text.is_ascii() && table.schema.is_ascii() && table.name.is_ascii();
    if !is_ascii && query.utf8_text().is_none()
        || text.contains(&b'\\')
        || !tokens.clone().is_unambiguous()
    {
        return true;
    }
    let tokens: Vec<_> = tokens.collect();
    let is_same = |found: &[u8], name: &str| fold_case(&lossy_string(found)) == fold_case(name);
    let is = |token: &SqlToken<'_>, name: &str| {
        let identifier = token.identifier();
        identifier.is_some_and(|identifier| is_same(&identifier, name))
    };
    // `ALTER` and `CREATE` also contain column names and other identifiers. The other statements
    // contain only table names.
    let defines = matches!(
        query.kind(),
        StatementKind::Alter(_) | StatementKind::Create(_)
    );
    (0..tokens.len())
        .filter(|at| is(&tokens[*at], &table.name))
        .any(|at| {
            let (is_in_schema, before) = match &tokens[..at] {
                [before @ .., schema, SqlToken::Symbol(b'.')] => {
                    (is(schema, &table.schema), before)
                }
                before => (is_same(query.schema, &table.schema), before),
            };
            let is_table = before
                .last()
                .is_some_and(|word| word.is_any(&TABLE_NAME_KEYWORDS));
            is_in_schema && (!defines || is_table)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_non_ascii_names_only_in_utf8() {
        const LATIN1: u8 = 8;
        const UTF8MB4: u8 = 255;
        let table = ChangeTrackedTable {
            schema: "läden".to_owned(),
            name: "ä日本".to_owned(),
            column_count: 1,
            key_columns: vec![0],
        };
        let may_change = |collation: u8, text: &str| {
            let charset = [collation, 0, 0, 0, 0, 0];
            let mut query = QueryEvent::for_text(text.as_bytes());
            (query.schema, query.charset) = (table.schema.as_bytes(), Some(&charset[..]));
            ChangedKeyScanner::new(&table, ChecksumAlgorithm::Off).may_change_table(&query)
        };
        for text in [
            "TRUNCATE ä日本",
            "DROP TABLE `a`,`Ä日本` /* generated by server */",
            "ALTER TABLE LÄDEN.`ä日本` COMMENT 'ü'",
        ] {
            assert!(may_change(UTF8MB4, text), "{text}");
        }
        for text in [
            "TRUNCATE other",
            "TRUNCATE büro.ä日本",
            "CREATE TABLE ä日本_twin LIKE ä日本",
            r"ALTER TABLE other COMMENT 'ü\\'",
        ] {
            assert!(!may_change(UTF8MB4, text), "{text}");
            assert!(may_change(LATIN1, text), "{text}");
        }
        assert_eq!(fold_case("T😀"), fold_case("t?"));
    }

    #[test]
    fn matches_name_only_where_it_denotes_table() {
        let table = ChangeTrackedTable {
            schema: "app".to_owned(),
            name: "t".to_owned(),
            column_count: 1,
            key_columns: vec![0],
        };
        let refers_to_table = |schema: &str, text: &str| {
            let head = [&[0; 8][..], &[schema.len() as u8], &[0; 4]].concat();
            let body = [&head, schema.as_bytes(), &[0], text.as_bytes()].concat();
            may_refer_to_table(&QueryEvent::parse_body(&body).unwrap(), &table)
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
            assert!(refers_to_table(schema, text), "{text}");
        }
        for (schema, text) in [
            ("app", "TRUNCATE other.t"),
            ("other", "TRUNCATE t"),
            ("app", "CREATE TABLE a LIKE t"),
            ("app", "CREATE TABLE a (t INT) COMMENT 'don''t'"),
            ("app", "ALTER TABLE tt ADD t INT"),
        ] {
            assert!(!refers_to_table(schema, text), "{text}");
        }
    }
}
