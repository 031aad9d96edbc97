//! Builds the `SELECT` and `INSERT` statements that copy the rows of one table without changing any
//! value.

use std::io::BufRead;

use quorate_mysql_wire::Row;

use crate::first_copy::definitions::Name;
use crate::first_copy::error::CopyError;
use crate::first_copy::json;
use crate::first_copy::link::Link;
use crate::first_copy::text::literal;
use crate::session::control::quote_name;

/// The kind of SQL literal that represents a column's values in an `INSERT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Number,
    /// A binary string, which the target stores unchanged in the column's character set.
    Bytes,
    Json,
}

/// The first column of the primary key, which is used to split a table into chunks.
#[derive(Debug)]
pub(crate) struct Key {
    pub(crate) column: String,
    /// The character set for literals of this column, or `None` if the column is numeric.
    character_set: Option<String>,
}

impl Key {
    pub(crate) fn literal(&self, value: &[u8]) -> String {
        match &self.character_set {
            Some(character_set) => literal(character_set, value),
            None => String::from_utf8_lossy(value).into_owned(),
        }
    }
}

/// The column layout of a table, which determines how its rows are read from the source and
/// inserted into the target.
///
/// A selected row contains, in this order: the values to insert, the labels of `ENUM` and `SET`
/// columns, the stored generated columns, and (on the source only) the `JSON_REPLACE` arguments for
/// each JSON column.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) name: Name,
    pub(crate) key: Option<Key>,
    names: Vec<String>,
    forms: Vec<Form>,
    values: Vec<String>,
    labels: Vec<String>,
    generated: Vec<String>,
    documents: Vec<String>,
}

impl Table {
    /// Reads the table's layout from the target, which has the definition as of the snapshot even
    /// if the source has changed since.
    pub(crate) async fn describe(target: &mut Link, name: Name) -> Result<Self, CopyError> {
        let what = "list the table's columns";
        let table = name.quoted();
        let keys = format!(
            "SHOW KEYS FROM {table} WHERE Key_name = 'PRIMARY' AND Sub_part IS NULL AND Seq_in_index = 1"
        );
        let key = target.run(what, keys).await?.named("Column_name");
        let columns = format!("SHOW FULL COLUMNS FROM {table}");
        let mut table = Self {
            name,
            key: None,
            names: Vec::new(),
            forms: Vec::new(),
            values: Vec::new(),
            labels: Vec::new(),
            generated: Vec::new(),
            documents: Vec::new(),
        };
        for [name, kind, collation, _, _, _, extra] in target.texts(what, &columns).await? {
            let kind = kind.split(['(', ' ']).next().unwrap_or_default();
            let column = format!("copied.{}", quote_name(&name));
            if extra.contains("STORED GENERATED") {
                table.generated.push(column);
            } else if !extra.contains("VIRTUAL GENERATED") {
                if key.as_ref() == Some(&name) {
                    table.key = key_of(&column, kind, &collation);
                }
                table.names.push(quote_name(&name));
                table.add(column, kind);
            }
        }
        Ok(table)
    }

    fn add(&mut self, column: String, kind: &str) {
        let (form, value) = match kind {
            _ if is_exact_number(kind) => (Form::Number, column),
            // A FLOAT is printed with only six digits, but a product with all of them. Sending it
            // as a string preserves the sign of a zero.
            "float" | "double" => (Form::Bytes, format!("{column} * 1e0")),
            "bit" => (Form::Number, format!("CAST({column} AS UNSIGNED)")),
            "enum" | "set" => {
                self.labels.push(column.clone());
                (Form::Number, format!("CAST({column} AS UNSIGNED)"))
            }
            "json" => {
                self.documents.push(column.clone());
                (Form::Json, column)
            }
            _ => (Form::Bytes, column),
        };
        self.forms.push(form);
        self.values.push(value);
    }

    /// Returns the table reference for a `FROM` clause, including the alias that the column
    /// expressions use.
    pub(crate) fn alias(&self) -> String {
        format!("{} copied", self.name.quoted())
    }

    pub(crate) fn select_on_source(&self, parse_alike: bool) -> String {
        let documents = self.documents.iter();
        let repairs = documents.map(|column| json::repairs(column, parse_alike));
        self.select(&repairs.collect::<Vec<_>>())
    }

    pub(crate) fn select_on_target(&self) -> String {
        self.select(&[])
    }

    fn select(&self, repairs: &[String]) -> String {
        let list = self.values.iter().chain(&self.labels);
        let list = list.chain(&self.generated).chain(repairs);
        let list: Vec<_> = list.map(String::as_str).collect();
        let list = match list.is_empty() {
            true => "NULL".to_owned(),
            false => list.join(", "),
        };
        format!("SELECT {list} FROM {}", self.alias())
    }

    pub(crate) fn insert(&self) -> String {
        let (table, columns) = (self.name.quoted(), self.names.join(", "));
        format!("INSERT INTO {table} ({columns}) VALUES ")
    }

    /// Splits a selected row into the values that must be copied exactly, the generated columns
    /// that the target computes, and the `JSON_REPLACE` arguments.
    pub(crate) fn sections<'a>(&self, row: &'a Row) -> [&'a [Option<bytes::Bytes>]; 3] {
        let split = |values: &'a [_], at: usize| values.split_at(at.min(values.len()));
        let (copied, rest) = split(&row.0, self.values.len() + self.labels.len());
        let (generated, repairs) = split(rest, self.generated.len());
        [copied, generated, repairs]
    }

    /// Appends a source row to `out` as a parenthesized list of SQL literals.
    pub(crate) fn write(&self, row: &Row, out: &mut Vec<u8>) {
        let mut repairs = self.sections(row)[2].iter();
        out.push(b'(');
        for (at, (form, value)) in self.forms.iter().zip(&row.0).enumerate() {
            if at > 0 {
                out.push(b',');
            }
            let repair = match form {
                Form::Json => repairs.next().and_then(Option::as_ref),
                _ => None,
            };
            match (value, form, repair) {
                (None, ..) => out.extend_from_slice(b"NULL"),
                (Some(value), Form::Number, _) => out.extend_from_slice(value),
                (Some(value), Form::Bytes, _) => write_string(b"_binary'", value, out),
                (Some(value), Form::Json, None) => write_string(b"_utf8mb4'", value, out),
                (Some(value), Form::Json, Some(repair)) => {
                    write_string(b"JSON_REPLACE(_utf8mb4'", value, out);
                    out.extend_from_slice(repair);
                    out.push(b')');
                }
            }
        }
        out.push(b')');
    }
}

fn is_exact_number(kind: &str) -> bool {
    matches!(
        kind,
        "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal" | "year"
    )
}

/// Returns the chunking key for a column, or `None` if its type is unsuitable. Comparisons with
/// literals of the type must follow the sort order of the index.
fn key_of(column: &str, kind: &str, collation: &str) -> Option<Key> {
    let character_set = match kind {
        "char" | "varchar" => Some(collation.split('_').next()?),
        "binary" | "varbinary" => Some("binary"),
        "date" | "datetime" | "timestamp" => Some("ascii"),
        _ if is_exact_number(kind) => None,
        _ => return None,
    };
    Some(Key {
        column: column.to_owned(),
        character_set: character_set.map(str::to_owned),
    })
}

fn write_string(opening: &[u8], value: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(opening);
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
