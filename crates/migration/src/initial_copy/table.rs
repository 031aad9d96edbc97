//! Builds the `SELECT` and `INSERT` statements that copy the rows of one table without changing any
//! value.

use std::io::BufRead;

use chrono::DateTime;
use quorate_mysql_wire::Row;
use quorate_mysqld::comma_list;
use quorate_sql::quote_name;

use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::definitions::SchemaObjectName;
use crate::initial_copy::error::InitialCopyError;
use crate::initial_copy::json;
use crate::initial_copy::zone_dependence::ZoneDependence;

/// The kind of SQL literal that represents a column's values in an `INSERT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InsertLiteralKind {
    Number,
    /// A binary string, which the target stores unchanged in the column's character set.
    Bytes,
    Json,
    /// A time with an offset, from which MySQL stores the same instant in every zone and also in a repeated hour. The
    /// selected value is the number of seconds since the Unix epoch.
    Instant,
}

/// The statements that insert rows by way of a temporary table.
///
/// An in-place `ALTER TABLE` can leave a `DOUBLE(M,D)` or `FLOAT(M,D)` column with values that have more digits than its
/// type allows. MySQL rounds such a value if it is a literal, but copies it unchanged from another column.
pub(crate) struct StagingTable {
    pub(crate) create: String,
    pub(crate) insert_prefix: String,
    pub(crate) move_rows: String,
    pub(crate) drop: String,
}

/// The column layout of a table, which determines how its rows are read from the source and
/// inserted into the target.
///
/// A selected row contains, in this order: the values to insert, the labels of `ENUM` and `SET`
/// columns, the stored generated columns, and (on the source only) the `JSON_REPLACE` arguments for
/// each JSON column.
#[derive(Debug)]
pub(crate) struct TableColumnLayout {
    pub(crate) name: SchemaObjectName,
    pub(crate) zone_dependence: ZoneDependence,
    names: Vec<String>,
    literal_kinds: Vec<InsertLiteralKind>,
    values: Vec<String>,
    labels: Vec<String>,
    generated: Vec<String>,
    json_columns: Vec<String>,
    /// For each `FLOAT(M,D)` or `DOUBLE(M,D)` column, its definition without the digits.
    unrounded_columns: Vec<String>,
    /// For each stored column, the expressions that represent its value in a row's checksum.
    checksum_parts: Vec<String>,
}

impl TableColumnLayout {
    /// Reads the table's layout from the target, which has the definition as of the snapshot even
    /// if the source has changed since. It covers the columns for whose name `is_wanted` returns true.
    pub(crate) async fn describe(
        target: &mut CopyConnection,
        name: SchemaObjectName,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Self, InitialCopyError> {
        let action = "list the table's columns";
        let columns = format!("SHOW FULL COLUMNS FROM {}", name.quoted());
        let mut table = Self {
            zone_dependence: ZoneDependence::read(target, &name).await?,
            name,
            names: Vec::new(),
            literal_kinds: Vec::new(),
            values: Vec::new(),
            labels: Vec::new(),
            generated: Vec::new(),
            json_columns: Vec::new(),
            unrounded_columns: Vec::new(),
            checksum_parts: Vec::new(),
        };
        for [name, full_type, _, _, _, _, extra] in target.query_rows(action, &columns).await? {
            if !is_wanted(&name) {
                continue;
            }
            let kind = full_type.split(['(', ' ']).next().unwrap_or_default();
            let mut column = format!("{}.{}", quote_name(&table.name.name), quote_name(&name));
            if kind == "timestamp" {
                column = format!("UNIX_TIMESTAMP({column})");
            }
            if extra.contains("STORED GENERATED") {
                table.checksum_parts.push(checksum_part(&column, kind));
                table.generated.push(column);
            } else if !extra.contains("VIRTUAL GENERATED") {
                if let ("float" | "double", Some((_, sign))) = (kind, full_type.split_once(')')) {
                    let definition = format!("{} {kind}{sign}", quote_name(&name));
                    table.unrounded_columns.push(definition);
                }
                table.names.push(quote_name(&name));
                table.add_column(column, kind);
            }
        }
        Ok(table)
    }

    fn add_column(&mut self, column: String, kind: &str) {
        let (literal_kind, value) = match kind {
            _ if is_exact_number(kind) => (InsertLiteralKind::Number, column),
            // A FLOAT is printed with only six digits, but a product with all of them. Sending it
            // as a string preserves the sign of a zero.
            "float" | "double" => (InsertLiteralKind::Bytes, format!("{column} * 1e0")),
            "timestamp" => (InsertLiteralKind::Instant, column),
            "bit" => (
                InsertLiteralKind::Number,
                format!("CAST({column} AS UNSIGNED)"),
            ),
            "enum" | "set" => {
                self.labels.push(column.clone());
                (
                    InsertLiteralKind::Number,
                    format!("CAST({column} AS UNSIGNED)"),
                )
            }
            "json" => {
                // The text of a document does not show the types of its values.
                let types = json::fixup_expression(&column, false);
                self.checksum_parts.push(checksum_part(&types, kind));
                self.json_columns.push(column.clone());
                (InsertLiteralKind::Json, column)
            }
            _ => (InsertLiteralKind::Bytes, column),
        };
        self.literal_kinds.push(literal_kind);
        self.checksum_parts.push(checksum_part(&value, kind));
        self.values.push(value);
    }

    /// Returns a query for the number of rows and a 64-bit checksum of their values, which does not
    /// depend on their order. A `WHERE` clause may be appended.
    pub(crate) fn select_checksum(&self) -> String {
        let parts = self.checksum_parts.iter();
        let parts: String = parts.map(|part| format!(", {part}, ','")).collect();
        // A result longer than `max_allowed_packet` is NULL, and must not match anything.
        let hash = format!("SHA2(IFNULL(CONCAT(''{parts}), RAND()), 256)");
        format!(
            "SELECT COUNT(*), SUM(CAST(CONV(LEFT({hash}, 16), 16, 10) AS UNSIGNED)) FROM {}",
            self.name.quoted()
        )
    }

    /// Returns a query for the rows, with the expression `extra` as a further, last column.
    pub(crate) fn select_on_source(&self, same_json_parser: bool, extra: Option<String>) -> String {
        let json_columns = self.json_columns.iter();
        let fixups = json_columns.map(|column| json::fixup_expression(column, same_json_parser));
        self.select(&fixups.chain(extra).collect::<Vec<_>>())
    }

    pub(crate) fn select_on_target(&self) -> String {
        self.select(&[])
    }

    fn select(&self, fixups: &[String]) -> String {
        let list = self.values.iter().chain(&self.labels);
        let list = list.chain(&self.generated).chain(fixups);
        let list: Vec<_> = list.map(String::as_str).collect();
        let list = match list.is_empty() {
            true => "NULL".to_owned(),
            false => list.join(", "),
        };
        format!("SELECT {list} FROM {}", self.name.quoted())
    }

    pub(crate) fn insert_prefix(&self) -> String {
        let (table, columns) = (self.name.quoted(), self.names.join(", "));
        format!("INSERT INTO {table} ({columns}) VALUES ")
    }

    /// Returns `None` if the table has no column whose values an `INSERT` rounds.
    pub(crate) fn staging_table(&self) -> Option<StagingTable> {
        let (table, columns) = (self.name.quoted(), self.names.join(", "));
        let staging = format!("{}.quorate_staged_rows", quote_name(&self.name.schema));
        // As text, an `ENUM` or `SET` would lose an empty label.
        let parts = self.names.iter().zip(&self.values).zip(&self.literal_kinds);
        let values = comma_list(parts.map(|((name, value), kind)| match kind {
            InsertLiteralKind::Number => value.clone(),
            // A copied `TIMESTAMP` column would pass through local time.
            InsertLiteralKind::Instant => format!(
                "IF({value} = 0, '0000-00-00', CONCAT(TIMESTAMP '1970-01-01 00:00:00' + INTERVAL {value} SECOND, '+00:00'))"
            ),
            InsertLiteralKind::Bytes | InsertLiteralKind::Json => name.clone(),
        }));
        (!self.unrounded_columns.is_empty()).then(|| StagingTable {
            create: format!(
                "CREATE TEMPORARY TABLE {staging} ({}) SELECT {columns} FROM {table} LIMIT 0",
                self.unrounded_columns.join(", ")
            ),
            insert_prefix: format!("INSERT INTO {staging} ({columns}) VALUES "),
            move_rows: format!(
                "INSERT INTO {table} ({columns}) SELECT {values} FROM {staging} {}",
                quote_name(&self.name.name)
            ),
            drop: format!("DROP TEMPORARY TABLE {staging}"),
        })
    }

    /// Splits a selected row into the values that must be copied exactly, the generated columns
    /// that the target computes, and the `JSON_REPLACE` arguments.
    pub(crate) fn split_row<'a>(&self, row: &'a Row) -> [&'a [Option<bytes::Bytes>]; 3] {
        let split = |values: &'a [_], at: usize| values.split_at(at.min(values.len()));
        let (copied, rest) = split(&row.0, self.values.len() + self.labels.len());
        let (generated, fixups) = split(rest, self.generated.len());
        [copied, generated, fixups]
    }

    /// Appends a source row to `out` as a parenthesized list of SQL literals.
    pub(crate) fn write_row(&self, row: &Row, out: &mut Vec<u8>) {
        out.push(b'(');
        for at in 0..self.literal_kinds.len() {
            if at > 0 {
                out.push(b',');
            }
            self.write_value(row, at, out);
        }
        out.push(b')');
    }

    /// Appends the SQL literal for a source row's value in the insertable column with the index `at`.
    pub(crate) fn write_value(&self, row: &Row, at: usize, out: &mut Vec<u8>) {
        let (value, literal_kind) = (row.get(at), self.literal_kinds[at]);
        let earlier_json = self.literal_kinds[..at]
            .iter()
            .filter(|kind| **kind == InsertLiteralKind::Json);
        let fixup = match literal_kind {
            InsertLiteralKind::Json => self.split_row(row)[2]
                .get(earlier_json.count())
                .and_then(Option::as_ref),
            _ => None,
        };
        match (value, literal_kind, fixup) {
            (None, ..) => out.extend_from_slice(b"NULL"),
            (Some(value), InsertLiteralKind::Number, _) => out.extend_from_slice(value),
            (Some(value), InsertLiteralKind::Bytes, _) => write_string(b"_binary'", value, out),
            (Some(value), InsertLiteralKind::Instant, _) => write_instant(value, out),
            (Some(value), InsertLiteralKind::Json, None) => write_string(b"_utf8mb4'", value, out),
            (Some(value), InsertLiteralKind::Json, Some(fixup)) => {
                write_string(b"JSON_REPLACE(_utf8mb4'", value, out);
                out.extend_from_slice(fixup);
                out.push(b')');
            }
        }
    }
}

fn is_exact_number(kind: &str) -> bool {
    matches!(
        kind,
        "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal" | "year"
    )
}

/// Returns an expression that is short, is never NULL, and differs for different values of type
/// `kind`.
fn checksum_part(value: &str, kind: &str) -> String {
    const SHORT_TYPES: [&str; 13] = [
        "binary",
        "bit",
        "char",
        "date",
        "datetime",
        "double",
        "enum",
        "float",
        "set",
        "time",
        "timestamp",
        "varbinary",
        "varchar",
    ];
    match is_exact_number(kind) || SHORT_TYPES.contains(&kind) {
        true => format!("IFNULL(HEX(CAST({value} AS BINARY)), 'NULL')"),
        false => format!("IFNULL(SHA2({value}, 256), '')"),
    }
}

fn write_instant(seconds: &[u8], out: &mut Vec<u8>) {
    let seconds = String::from_utf8_lossy(seconds);
    let (whole, fraction) = seconds.split_at(seconds.find('.').unwrap_or(seconds.len()));
    let whole = whole.parse().ok().filter(|whole| *whole != 0);
    let text = match whole.and_then(|whole| DateTime::from_timestamp(whole, 0)) {
        Some(at) => format!("{}{fraction}+00:00", at.naive_utc()),
        None => "0000-00-00 00:00:00".to_owned(),
    };
    write_string(b"'", text.as_bytes(), out);
}

fn write_string(prefix: &[u8], value: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(prefix);
    if value.contains(&b'\\') {
        let mut escaped = Vec::with_capacity(value.len() + value.len() / 8);
        write_doubling(b'\\', value, &mut escaped);
        write_doubling(b'\'', &escaped, out);
    } else {
        write_doubling(b'\'', value, out);
    }
    out.push(b'\'');
}

/// Appends `value` to `out`, doubling every occurrence of `special`. Uses `read_until`, because the
/// standard library's byte search is fast even in unoptimized builds.
fn write_doubling(special: u8, mut value: &[u8], out: &mut Vec<u8>) {
    while !value.is_empty() {
        let read = value.read_until(special, out);
        read.expect("reading a slice cannot fail");
        if out.last() == Some(&special) {
            out.push(special);
        }
    }
}
