//! Chooses the unique key that matches rows between the original table and the shadow table, and writes its values as
//! SQL.

use quorate_binlog::KeyColumnValue;
use quorate_mysqld::hex;
use quorate_sql::{SqlToken, SqlTokenizer, quote, quote_name};

use super::definition::{ColumnDefinition, TableDefinition};
use super::{AlterError, NoCommonUniqueKeyError, OnlineAlterRejectionReason, refuse};

/// The name of the column with the new numbers of rows, and of its index.
pub(super) const NUMBER_COLUMN: &str = "quorate_number";
/// The largest `SET` whose values are listed to express a range.
const ENUMERATED_SET_MEMBERS_MAX: u64 = 12;
/// The largest `SET` whose values the server compares exactly with a number.
const COMPARABLE_SET_MEMBERS_MAX: u64 = 52;

/// The value of a key column as text: a decimal number, hexadecimal digits, or a date and time. It
/// must be turned into SQL only with [`KeyColumnType::literal`].
pub type KeyText = String;

/// The type of a key column, which determines how its values are written as SQL literals.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeyColumnType {
    Integer {
        unsigned: bool,
    },
    /// An `ENUM` or `SET`, whose values are numbered from 0 to `max`. The server uses an index on these types only
    /// for equality, so a range is written as a list.
    Enumerated {
        max: u64,
    },
    Decimal,
    Float,
    Text {
        charset: String,
    },
    /// A binary string. `BINARY` values are zero-padded to `bytes`, which is 0 for `VARBINARY`.
    Binary {
        bytes: usize,
    },
    Time,
    /// A `TIMESTAMP` in UTC. A local time is ambiguous in the hour in which daylight saving time ends.
    Timestamp,
}

/// A key column, with its name in the original table (`old`) and in the shadow table (`new`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyColumn {
    pub(super) old: String,
    pub(super) new: String,
    pub(super) kind: KeyColumnType,
    /// Whether the original table's index sorts the column in descending order.
    pub(super) is_descending: bool,
    /// Whether the index of either table holds only a prefix of the column.
    pub(super) is_prefix: bool,
    /// Whether the column is descending, a prefix, or of a type that older releases cannot use in a key.
    pub(super) is_extended: bool,
}

/// The index name in the original table, the index name in the shadow table, and the key columns.
type SharedKey = (String, String, Vec<KeyColumn>);

/// Finds a unique key that both tables have, and whose values identify the same rows in both.
/// `source_of` returns the column of `old` that supplies the values of a column of `new`.
pub(super) fn find_shared_key<'d>(
    old: &TableDefinition,
    new: &TableDefinition,
    source_of: &impl Fn(&ColumnDefinition) -> Option<&'d ColumnDefinition>,
) -> Result<SharedKey, AlterError> {
    let mut reason = NoCommonUniqueKeyError::NoUniqueKey;
    // A `TIMESTAMP` key restricts the change, so another key on complete columns is better.
    let mut indexes: Vec<_> = old.keys.iter().collect();
    indexes.sort_by_key(|index| {
        let mut columns = index.columns.iter().filter_map(|name| old.column(name));
        let has_timestamp = columns.any(|column| column.data_type == "timestamp");
        (!index.prefixes.is_empty(), has_timestamp)
    });
    for index in indexes {
        let columns = index.columns.iter().map(|name| {
            let is_copy_of_column = |column: &&ColumnDefinition| {
                source_of(column).is_some_and(|source| source.name == *name)
            };
            Some((
                old.column(name)?,
                new.columns.iter().find(is_copy_of_column)?,
            ))
        });
        let Some(columns) = columns.collect::<Option<Vec<_>>>() else {
            reason = NoCommonUniqueKeyError::ColumnDropped {
                index: index.name.clone(),
            };
            continue;
        };
        let has_all = |other: &[String]| {
            other.len() == columns.len() && columns.iter().all(|(_, new)| other.contains(&new.name))
        };
        let Some(other) = new.keys.iter().find(|other| has_all(&other.columns)) else {
            reason = NoCommonUniqueKeyError::KeyRemoved {
                index: index.name.clone(),
            };
            continue;
        };
        let key = columns.iter().enumerate().map(|(at, &(from, to))| {
            let is_descending = index.descending.contains(&from.name);
            let is_prefix =
                index.prefixes.contains(&from.name) || other.prefixes.contains(&to.name);
            let kind = key_column_type(from, to, at == 0)?;
            if is_prefix && has_case_or_accent_levels(from) {
                return Err(NoCommonUniqueKeyError::UnorderedPrefix {
                    column: from.name.clone(),
                });
            }
            if kind == KeyColumnType::Timestamp && copy_depends_on_time_zone(new, source_of) {
                return Err(NoCommonUniqueKeyError::TimeZoneDependent {
                    column: from.name.clone(),
                });
            }
            Ok(KeyColumn {
                old: from.name.clone(),
                new: to.name.clone(),
                kind,
                is_descending,
                is_prefix,
                is_extended: is_descending || is_prefix || !is_basic_key_type(from),
            })
        });
        match key.collect::<Result<Vec<_>, _>>() {
            Ok(key) => return Ok((index.name.clone(), other.name.clone(), key)),
            Err(error) => reason = error,
        }
    }
    refuse(OnlineAlterRejectionReason::NoSharedKey(reason))
}

/// Returns the key of a copy that numbers the rows in `column`. Only the numbered rows have its index.
pub(super) fn number_key(column: &ColumnDefinition) -> Result<SharedKey, AlterError> {
    let key = KeyColumn {
        old: NUMBER_COLUMN.to_owned(),
        new: column.name.clone(),
        kind: key_column_type(column, column, true)
            .map_err(OnlineAlterRejectionReason::NoSharedKey)?,
        is_descending: false,
        is_prefix: false,
        is_extended: true,
    };
    Ok((NUMBER_COLUMN.to_owned(), String::new(), vec![key]))
}

fn is_basic_key_type(column: &ColumnDefinition) -> bool {
    const TYPES: [&str; 6] = ["char", "varchar", "binary", "varbinary", "date", "datetime"];
    column.integer_bits().is_some() || TYPES.contains(&column.data_type.as_str())
}

/// Returns whether the collation compares case or accents only after all letters. It then sorts prefixes in another
/// order than complete values, and a range of the index misses rows.
fn has_case_or_accent_levels(column: &ColumnDefinition) -> bool {
    let collation = column.collation.as_deref().unwrap_or_default();
    collation.contains("_as_") || collation.ends_with("_cs")
}

/// Returns whether any value in the shadow table may depend on the time zone of the session that copies it.
fn copy_depends_on_time_zone<'d>(
    new: &TableDefinition,
    source_of: &impl Fn(&ColumnDefinition) -> Option<&'d ColumnDefinition>,
) -> bool {
    let is_timestamp = |column: &ColumnDefinition| column.data_type == "timestamp";
    let mut columns = new.columns.iter();
    columns.any(|column| match source_of(column) {
        Some(source) => is_timestamp(source) != is_timestamp(column),
        None if column.defaults_to_now => !is_timestamp(column),
        None => column.has_default_expression,
    })
}

/// Refuses a `TIMESTAMP` key if the shadow table, whose `CREATE TABLE` statement is `create_table`, has a `CHECK`
/// constraint on a `TIMESTAMP`. The copy would evaluate the constraint in UTC.
pub(super) fn refuse_time_zone_dependent_checks(
    key: &[KeyColumn],
    new: &TableDefinition,
    create_table: &str,
) -> Result<(), AlterError> {
    let is_checked = |column: &ColumnDefinition| {
        let name = quote_name(&column.name);
        let mut lines = create_table.lines();
        column.data_type == "timestamp"
            && lines.any(|line| line.contains(" CHECK (") && line.contains(&name))
    };
    let mut key = key.iter();
    match key.find(|column| column.kind == KeyColumnType::Timestamp) {
        Some(column) if new.columns.iter().any(is_checked) => {
            let column = column.old.clone();
            let reason = NoCommonUniqueKeyError::TimeZoneDependent { column };
            refuse(OnlineAlterRejectionReason::NoSharedKey(reason))
        }
        _ => Ok(()),
    }
}

/// Returns the type of a key column, if the change keeps its values and the way they are compared.
pub(super) fn key_column_type(
    old: &ColumnDefinition,
    new: &ColumnDefinition,
    is_first: bool,
) -> Result<KeyColumnType, NoCommonUniqueKeyError> {
    let column = old.name.clone();
    if new.is_generated || old.is_generated {
        // The same row could get a different key value in the shadow table.
        return Err(NoCommonUniqueKeyError::GeneratedColumn { column });
    }
    let is_same = old.column_type == new.column_type;
    let grows = old.data_type == new.data_type
        && old.collation == new.collation
        && old.length <= new.length;
    // Labels keep their numbers if others are appended.
    let keeps_labels = old.collation == new.collation
        && new
            .column_type
            .starts_with(old.column_type.trim_end_matches(')'))
        && label_count(old) <= label_count(new)
        && !new.has_empty_label()
        && !old.has_inexact_labels();
    let unsigned_integer = KeyColumnType::Integer { unsigned: true };
    let (kind, is_compatible) = match (old.integer_bits(), old.data_type.as_str()) {
        (Some(bits), _) => {
            let unsigned = old.is_unsigned();
            let holds_all = |new_bits: u32| match (unsigned, new.is_unsigned()) {
                (true, false) => new_bits > bits,
                (false, true) => false,
                _ => new_bits >= bits,
            };
            let fits = new.integer_bits().is_some_and(holds_all);
            (KeyColumnType::Integer { unsigned }, fits)
        }
        (_, name) if name.ends_with("char") || name.ends_with("text") => {
            let charset = old.charset.clone().unwrap_or_default();
            (KeyColumnType::Text { charset }, grows)
        }
        (_, name) if name == "varbinary" || name.ends_with("blob") => {
            (KeyColumnType::Binary { bytes: 0 }, grows)
        }
        (_, "binary") => {
            let bytes = old.length.unwrap_or_default() as usize;
            (KeyColumnType::Binary { bytes }, is_same)
        }
        (_, "date" | "datetime" | "time") => (KeyColumnType::Time, is_same),
        (_, "timestamp") => (KeyColumnType::Timestamp, is_same),
        (_, "bit" | "year") => (unsigned_integer, is_same),
        (_, "decimal") => (KeyColumnType::Decimal, is_same),
        (_, "float" | "double") => (KeyColumnType::Float, is_same),
        (_, "enum") => {
            let max = label_count(old);
            (KeyColumnType::Enumerated { max }, keeps_labels)
        }
        (_, "set") if label_count(old) <= ENUMERATED_SET_MEMBERS_MAX => {
            let max = (1 << label_count(old)) - 1;
            (KeyColumnType::Enumerated { max }, keeps_labels)
        }
        // The earlier key columns limit the range that the server scans.
        (_, "set") if !is_first && label_count(old) <= COMPARABLE_SET_MEMBERS_MAX => {
            (unsigned_integer, keeps_labels)
        }
        (_, other) => {
            let data_type = other.to_owned();
            return Err(NoCommonUniqueKeyError::UnsupportedType { column, data_type });
        }
    };
    match is_compatible {
        true => Ok(kind),
        false => Err(NoCommonUniqueKeyError::IncompatibleType { column }),
    }
}

/// Returns the number of labels of an `ENUM` or `SET` column.
fn label_count(column: &ColumnDefinition) -> u64 {
    let tokens = SqlTokenizer::new(column.column_type.as_bytes(), true);
    let commas = tokens.filter(|token| *token == SqlToken::Symbol(b','));
    commas.count() as u64 + 1
}

impl KeyColumnType {
    /// Converts a value from a binlog row event to text. Returns `None` if it has another type.
    pub(super) fn format_value(&self, value: &KeyColumnValue) -> Option<KeyText> {
        Some(match (self, value) {
            (Self::Integer { unsigned: false }, KeyColumnValue::Integer { value, .. }) => {
                value.to_string()
            }
            (
                Self::Integer { unsigned: true } | Self::Enumerated { .. },
                KeyColumnValue::Integer { value, bits },
            ) => (*value as u64 & u64::MAX >> (64 - bits)).to_string(),
            (Self::Text { .. }, KeyColumnValue::Bytes(bytes)) => hex(bytes),
            (Self::Binary { bytes: padded_len }, KeyColumnValue::Bytes(bytes)) => {
                let mut bytes = bytes.clone();
                bytes.resize(bytes.len().max(*padded_len), 0);
                hex(&bytes)
            }
            (Self::Decimal | Self::Float, KeyColumnValue::Number(text))
            | (Self::Time | Self::Timestamp, KeyColumnValue::Time(text)) => text.clone(),
            _ => return None,
        })
    }

    /// Returns the SQL expression that reads the quoted `column` as a [`KeyText`].
    pub(super) fn select(&self, column: &str) -> String {
        match self {
            Self::Text { .. } | Self::Binary { .. } => format!("HEX({column})"),
            Self::Integer { unsigned: true } | Self::Enumerated { .. } => {
                format!("CAST({column} AS UNSIGNED)")
            }
            // The server prints a `FLOAT` with too few digits to identify its value.
            Self::Float => format!("CAST({column} AS DOUBLE)"),
            Self::Integer { .. } | Self::Decimal | Self::Time | Self::Timestamp => {
                column.to_owned()
            }
        }
    }

    /// Formats `text` as an SQL literal. The result is a single value whatever `text` contains,
    /// which prevents SQL injection.
    pub(super) fn literal(&self, text: &str) -> String {
        let number = || text.parse::<f64>().ok().filter(|number| number.is_finite());
        let literal = match self {
            Self::Integer { .. } | Self::Enumerated { .. } => {
                text.parse::<i128>().ok().map(|digits| digits.to_string())
            }
            Self::Decimal => number().map(|_| text.to_owned()),
            Self::Float => number().map(|number| format!("{number:e}")),
            Self::Text { charset } => Some(format!(
                "_{} X{}",
                sanitize(charset),
                quote(&sanitize(text))
            )),
            Self::Binary { .. } => Some(format!("X{}", quote(&sanitize(text)))),
            Self::Time | Self::Timestamp => Some(quote(text)),
        };
        literal.unwrap_or_else(|| "NULL".to_owned())
    }
}

/// Removes all characters except ASCII letters, digits and underscores.
fn sanitize(text: &str) -> String {
    text.replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_labels_only_if_others_are_appended() {
        let column = |column_type: &str| ColumnDefinition {
            data_type: "enum".to_owned(),
            column_type: column_type.to_owned(),
            ..ColumnDefinition::default()
        };
        let old = column("enum('a,b','it''s')");
        let kind = |new: &str| key_column_type(&old, &column(new), true).ok();
        let appended = kind("enum('a,b','it''s','c')");
        assert_eq!(appended, Some(KeyColumnType::Enumerated { max: 2 }));
        assert_eq!(kind("enum('it''s','a,b')"), None);
        assert_eq!(kind("enum('a,b','it''s','')"), None);
    }

    #[test]
    fn formats_event_keys_as_safe_literals() {
        let integer = |unsigned| KeyColumnType::Integer { unsigned };
        let text = KeyColumnType::Text {
            charset: "latin1".to_owned(),
        };
        let minus_one = KeyColumnValue::Integer {
            value: -1,
            bits: 16,
        };
        let bytes = KeyColumnValue::Bytes(vec![0xe4, b'\'']);
        let time = "2026-01-02 03:04:05";
        for (kind, value, expected) in [
            (integer(false), &minus_one, "-1"),
            (integer(true), &minus_one, "65535"),
            (text, &bytes, "_latin1 X'E427'"),
            (KeyColumnType::Binary { bytes: 0 }, &bytes, "X'E427'"),
            (KeyColumnType::Binary { bytes: 4 }, &bytes, "X'E4270000'"),
            (
                KeyColumnType::Time,
                &KeyColumnValue::Time(time.to_owned()),
                "'2026-01-02 03:04:05'",
            ),
        ] {
            assert_eq!(kind.literal(&kind.format_value(value).unwrap()), expected);
        }
        assert_eq!(integer(false).format_value(&bytes), None);
        // A tampered progress row must not allow SQL injection.
        assert_eq!(integer(false).literal("1 OR 1"), "NULL");
        assert_eq!(KeyColumnType::Decimal.literal("1 OR 1"), "NULL");
        assert_eq!(KeyColumnType::Float.literal("inf"), "NULL");
        assert_eq!(KeyColumnType::Time.literal("' OR '"), r"'\' OR \''");
    }
}
