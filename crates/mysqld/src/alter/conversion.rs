//! An `INSERT … SELECT` converts values otherwise than `ALTER TABLE` for many pairs of types. Only those are copied for
//! which a server gives the same (`tests/conversions.rs`).

use super::definition::Column;
use crate::session::control::quote_name;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Family {
    Integer,
    Decimal,
    Float,
    /// Also binary ones.
    Text,
    /// `ENUM` and `SET`.
    Choice,
    /// With or without a time.
    Date,
    Time,
    Year,
    Json,
    Other,
}

impl Family {
    fn of(column: &Column) -> Self {
        const TEXTS: [&str; 4] = ["char", "text", "binary", "blob"];
        match column.data_type.as_str() {
            _ if column.integer_bits().is_some() => Self::Integer,
            name if TEXTS.iter().any(|text| name.ends_with(text)) => Self::Text,
            "decimal" => Self::Decimal,
            "float" | "double" => Self::Float,
            "enum" | "set" => Self::Choice,
            "date" | "datetime" | "timestamp" => Self::Date,
            "time" => Self::Time,
            "year" => Self::Year,
            "json" => Self::Json,
            _ => Self::Other,
        }
    }
}

/// The old value, in a form of which an `INSERT` makes what `ALTER TABLE` would. None if no such form is known.
pub(super) fn converted(old: &Column, new: &Column) -> Option<String> {
    use Family::{Choice, Date, Decimal, Float, Integer, Json, Text, Time, Year};
    let name = quote_name(&old.name);
    // `ALTER TABLE` puts the present time in the place of NULL.
    if new.data_type == "timestamp" && old.is_nullable && !new.is_nullable {
        return None;
    }
    match (Family::of(old), Family::of(new)) {
        // An `INSERT` leaves a value beyond the digits of `FLOAT(9,2)` as it is.
        (Float, Float) if new.column_type.contains('(') && old.column_type != new.column_type => {
            None
        }
        _ if old.data_type == new.data_type => Some(name),
        // An `INSERT` writes all digits of a FLOAT and no zeros in front, and takes a number for the place of a choice.
        (Integer | Decimal | Float | Year, Text) | (Integer, Choice) => {
            Some(format!("CONCAT({name})"))
        }
        (Integer | Decimal | Float, Integer | Decimal | Float)
        | (Text | Choice | Date | Time | Json, Text)
        | (Text, Integer | Decimal | Float | Choice | Date | Time | Json)
        | (Date, Date) => Some(name),
        _ => None,
    }
}
