//! Type conversions for the rows that are copied into the shadow table.
//!
//! For many pairs of column types, `INSERT … SELECT` converts values differently from
//! `ALTER TABLE`. A conversion is allowed only if a real server gives the same result for both (see
//! `tests/conversions.rs`).

use quorate_sql::quote_name;

use super::definition::ColumnDefinition;

/// A group of column types that follow the same conversion rules.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ColumnTypeFamily {
    Integer,
    Decimal,
    Float,
    /// Character and binary string types.
    Text,
    /// `ENUM` and `SET`.
    EnumOrSet,
    /// `DATE`, `DATETIME` and `TIMESTAMP`.
    Date,
    Time,
    Year,
    Json,
    Other,
}

impl ColumnTypeFamily {
    fn from_column(column: &ColumnDefinition) -> Self {
        const STRING_TYPE_SUFFIXES: [&str; 4] = ["char", "text", "binary", "blob"];
        match column.data_type.as_str() {
            _ if column.integer_bits().is_some() => Self::Integer,
            name if STRING_TYPE_SUFFIXES.iter().any(|text| name.ends_with(text)) => Self::Text,
            "decimal" => Self::Decimal,
            "float" | "double" => Self::Float,
            "enum" | "set" => Self::EnumOrSet,
            "date" | "datetime" | "timestamp" => Self::Date,
            "time" => Self::Time,
            "year" => Self::Year,
            "json" => Self::Json,
            _ => Self::Other,
        }
    }
}

/// Returns the SQL expression to select from column `old` so that an `INSERT` into column `new`
/// stores the same value as `ALTER TABLE` would. Returns `None` if no such expression is known.
pub(super) fn conversion_expression(
    old: &ColumnDefinition,
    new: &ColumnDefinition,
    uses_copy_algorithm: bool,
) -> Option<String> {
    use ColumnTypeFamily::{Date, Decimal, EnumOrSet, Float, Integer, Json, Text, Time, Year};
    let name = quote_name(&old.name);
    // `ALTER TABLE` replaces NULL with the current time here.
    if new.data_type == "timestamp" && old.is_nullable && !new.is_nullable {
        return None;
    }
    // `INSERT` copies a `SET` as text, which does not show an empty member.
    if old.data_type == "set" && old.has_empty_label() {
        return None;
    }
    match (
        ColumnTypeFamily::from_column(old),
        ColumnTypeFamily::from_column(new),
    ) {
        // `INSERT` does not adjust a value that exceeds the digits of a type such as `FLOAT(9,2)`.
        (Float, Float) if new.column_type.contains('(') && old.column_type != new.column_type => {
            None
        }
        // `ALGORITHM=COPY` validates every date, whereas `INSERT` may copy the bytes of a bare column.
        (Date, Date) if uses_copy_algorithm && old.column_type == new.column_type => {
            Some(format!("COALESCE({name})"))
        }
        _ if old.data_type == new.data_type => Some(name),
        // Convert to a string first. Otherwise `INSERT` writes all digits of a FLOAT, omits leading
        // zeros, and treats a number as the index of an ENUM or SET member.
        (Integer | Decimal | Float | Year, Text) | (Integer, EnumOrSet) => {
            Some(format!("CONCAT({name})"))
        }
        (Integer | Decimal | Float, Integer | Decimal | Float)
        | (Text | EnumOrSet | Date | Time | Json, Text)
        | (Text, Integer | Decimal | Float | EnumOrSet | Date | Time | Json)
        | (Date, Date) => Some(name),
        _ => None,
    }
}
