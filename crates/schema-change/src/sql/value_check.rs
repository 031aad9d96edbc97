//! Decides, in SQL, whether a value in the shadow table can be the result of converting the original value.
//!
//! These rules deliberately share nothing with the expressions that copy the rows. They state what `ALTER TABLE`
//! guarantees in every SQL mode: a value that the new type can hold stays the same, and any other is rounded or
//! truncated as little as possible. They accept any replacement for a value that is invalid or out of range.

use quorate_sql::quote_name;

use super::definition::ColumnDefinition;

const NUMBER_PATTERN: &str = "^-?[0-9]{1,20}([.][0-9]{1,20})?$";
const DATE_PATTERN: &str =
    "^[0-9]{4}-[0-9]{2}-[0-9]{2}( [0-9]{2}:[0-9]{2}:[0-9]{2}([.][0-9]{1,6})?)?$";
const TIME_PATTERN: &str = "^-?[0-9]{2}:[0-5][0-9]:[0-5][0-9]([.][0-9]{1,6})?$";
/// Text that `ENUM` and `SET` may read as a number, or whose members `SET` may reorder or drop.
const NOT_A_LABEL_PATTERN: &str = "^[-+0-9[:space:]]*$|,";

/// A group of column types whose values are compared in the same way.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ValueKind {
    /// Integers and `DECIMAL`.
    Exact,
    Float,
    /// Character and binary strings.
    Text,
    /// `ENUM` and `SET`.
    Label,
    /// `DATE`, `DATETIME` and `TIMESTAMP`.
    Date,
    Time,
    Year,
    Bit,
    Json,
    Other,
}

impl ValueKind {
    fn of(column: &ColumnDefinition) -> Self {
        const STRING_SUFFIXES: [&str; 4] = ["char", "text", "binary", "blob"];
        match column.data_type.as_str() {
            name if name == "decimal" || column.integer_bits().is_some() => Self::Exact,
            name if STRING_SUFFIXES.iter().any(|end| name.ends_with(end)) => Self::Text,
            "float" | "double" => Self::Float,
            "enum" | "set" => Self::Label,
            "date" | "datetime" | "timestamp" => Self::Date,
            "time" => Self::Time,
            "year" => Self::Year,
            "bit" => Self::Bit,
            "json" => Self::Json,
            _ => Self::Other,
        }
    }
}

/// A column of the original table, and the column of the shadow table that receives its values.
pub(super) struct CopiedColumn<'c> {
    pub(super) old: &'c ColumnDefinition,
    pub(super) new: &'c ColumnDefinition,
    /// The SQL expression for the original value.
    pub(super) original: &'c str,
    /// The SQL expression for the value in the shadow table.
    pub(super) copied: &'c str,
    /// Whether the SQL mode lets every invalid date keep its value.
    pub(super) allows_invalid_dates: bool,
    /// Whether a plain `ALTER TABLE` would use `ALGORITHM=COPY`.
    pub(super) uses_copy_algorithm: bool,
}

impl CopiedColumn<'_> {
    /// Returns a condition that is true if the copied value is wrong.
    pub(super) fn is_wrong(&self) -> String {
        let (original, copied, is_right) = (self.original, self.copied, self.is_right());
        match self.new.is_nullable {
            true => format!("({original} IS NULL) <> ({copied} IS NULL) OR ({is_right}) IS FALSE"),
            // Outside strict mode, NULL becomes the type's implicit default.
            false => format!("{original} IS NOT NULL AND ({is_right}) IS FALSE"),
        }
    }

    /// Returns a condition on two values that are not NULL. It is NULL or true where no rule applies.
    fn is_right(&self) -> String {
        use ValueKind::{Bit, Date, Exact, Float, Json, Label, Other, Text, Time, Year};
        let (old, new, original, copied) = (self.old, self.new, self.original, self.copied);
        let is_same = old.column_type == new.column_type && old.collation == new.collation;
        let if_matches = |pattern: &str, rule: String| {
            format!("IF({}, {rule}, TRUE)", matches(original, pattern))
        };
        let same_time = || format!("{copied} = CAST({original} AS TIME({}))", argument(new, 0));
        match (ValueKind::of(old), ValueKind::of(new)) {
            (Exact | Text | Label, Label) => {
                self.has_same_label(is_same && !old.has_inexact_labels())
            }
            (Date, Date) if is_same && new.data_type == "timestamp" => {
                match self.uses_copy_algorithm {
                    // That algorithm keeps only the local time, which is ambiguous when daylight saving time ends.
                    true => format!("CONCAT({copied}) = CONCAT({original})"),
                    false => format!("UNIX_TIMESTAMP({copied}) = UNIX_TIMESTAMP({original})"),
                }
            }
            // An in-place change keeps invalid dates too, also in a stored generated column.
            (Date, Date) if is_same && self.uses_copy_algorithm && !self.allows_invalid_dates => {
                format!(
                    "{copied} = {original} OR {copied} + 0 = 0 AND ({}) IS NOT TRUE",
                    is_valid_date(original)
                )
            }
            (_, Text | Json | Other) if is_same => {
                format!("CAST({copied} AS BINARY) = CAST({original} AS BINARY)")
            }
            _ if is_same => format!("{copied} = {original}"),
            (Exact | Float, Exact | Float) => self.has_nearest_number(original),
            (Text, Exact | Float) => {
                if_matches(NUMBER_PATTERN, self.has_nearest_number(&latin1(original)))
            }
            (Exact | Float | Text | Label | Date | Time | Year | Json, Text) => {
                self.has_same_text()
            }
            (Date, Date) => self.has_nearest_date(),
            (Text, Date) => if_matches(DATE_PATTERN, self.has_nearest_date()),
            (Time, Time) => same_time(),
            (Text, Time) => if_matches(TIME_PATTERN, same_time()),
            (Bit, Bit) => format!(
                "{copied} = {original} OR {original} > {}",
                (1_u128 << argument(new, 0).min(64)) - 1
            ),
            (Text, Json) if old.charset.is_some() => {
                format!("IF(JSON_VALID({original}), {copied} = CAST({original} AS JSON), TRUE)")
            }
            _ => "TRUE".to_owned(),
        }
    }

    /// Returns the original value as a string in the new column's character set.
    fn original_text(&self) -> String {
        let charset = quote_name(self.new.charset.as_deref().unwrap_or("binary"));
        format!("CONVERT({} USING {charset})", self.original)
    }

    /// Compares the labels themselves, because `information_schema` may show different labels as the same.
    fn has_same_label(&self, is_same_type: bool) -> String {
        let (text, copied) = (self.original_text(), self.copied);
        let collation = quote_name(self.new.collation.as_deref().unwrap_or("binary"));
        let same = format!("CONCAT({copied}) = {text} COLLATE {collation}");
        match is_same_type {
            true => same,
            false => format!(
                "{same} OR CONCAT({copied}) = RTRIM({text}) COLLATE {collation} OR {copied} + 0 = 0 OR {}",
                matches(self.original, NOT_A_LABEL_PATTERN)
            ),
        }
    }

    fn has_same_text(&self) -> String {
        let (data_type, length) = (&*self.new.data_type, self.new.length.unwrap_or_default());
        let mut text = self.original_text();
        let mut or_too_long = String::new();
        if data_type.ends_with("text") {
            or_too_long = format!(" OR LENGTH({text}) > {length}");
        } else if data_type.ends_with("blob") || ValueKind::of(self.old) != ValueKind::Text {
            or_too_long = format!(" OR CHAR_LENGTH({text}) > {length}");
        } else {
            text = format!("LEFT({text}, {length})");
        }
        let expected = match data_type {
            "char" => format!("CAST(RTRIM({text}) AS BINARY)"),
            "binary" => format!("CAST({text} AS BINARY({length}))"),
            _ => format!("CAST({text} AS BINARY)"),
        };
        format!("CAST({} AS BINARY) = {expected}{or_too_long}", self.copied)
    }

    fn has_nearest_number(&self, original: &str) -> String {
        let (copied, scale) = (self.copied, argument(self.new, 1));
        let (min, max) = number_range(self.new);
        let is_exact = |column: &ColumnDefinition| ValueKind::of(column) == ValueKind::Exact;
        let nearest = if is_exact(self.old) && is_exact(self.new) {
            format!("{copied} = ROUND({original}, {scale})")
        } else {
            let rounding = match is_exact(self.new) || arguments(self.new).len() == 2 {
                true => format!("5.1e-{}", scale + 1),
                false => "1e-37".to_owned(),
            };
            let has_float = self.old.data_type == "float" || self.new.data_type == "float";
            let precision = if has_float { "1e-6" } else { "1e-14" };
            format!(
                "ABS({copied} - CAST({original} AS DOUBLE)) <= {rounding} + ABS({precision} * {copied})"
            )
        };
        format!("{nearest} OR {original} NOT BETWEEN {min} AND {max}")
    }

    fn has_nearest_date(&self) -> String {
        let (original, copied, digits) = (self.original, self.copied, argument(self.new, 0));
        let from_date = ValueKind::of(self.old) == ValueKind::Date;
        let unit_us: u64 = match &*self.new.data_type {
            "date" => 86_400_000_000,
            _ if from_date && argument(self.old, 0) <= digits => 1,
            _ => 10_u64.pow(6_u32.saturating_sub(digits)),
        };
        let nearest = format!("ABS(TIMESTAMPDIFF(MICROSECOND, {original}, {copied})) < {unit_us}");
        let (is_valid, text) = (is_valid_date(original), latin1(original));
        if self.new.data_type == "timestamp" {
            // A local time that daylight saving time skips becomes another local time for the same instant.
            return format!(
                "({nearest} OR ABS(UNIX_TIMESTAMP({original}) - UNIX_TIMESTAMP({copied})) * 1000000 < {unit_us}) \
                 IS TRUE OR ({is_valid} AND {text} BETWEEN '1970-01-03' AND '2038-01-17') IS NOT TRUE"
            );
        }
        // An invalid date stays as it is, or becomes zero. If the SQL mode allows it, only rounding can change it.
        let may_change = match self.allows_invalid_dates && from_date {
            true => matches(original, " 23:59:59[.]"),
            false => format!("{copied} + 0 = 0"),
        };
        format!(
            "IF({is_valid}, ({nearest}) IS TRUE, LEFT({copied}, 10) = LEFT({text}, 10) OR {may_change})"
        )
    }
}

/// Converts any value to a string that can be compared with ASCII text.
fn latin1(value: &str) -> String {
    format!("CONVERT({value} USING latin1)")
}

fn matches(value: &str, pattern: &str) -> String {
    format!("{} REGEXP '{pattern}'", latin1(value))
}

/// Returns a condition that is true for a date that exists, and that is not rounded out of the supported range.
fn is_valid_date(value: &str) -> String {
    format!(
        "{} BETWEEN '0001' AND '9999-12-31 23:59:59' AND CAST({value} AS DATE) = FROM_DAYS(TO_DAYS({value}))",
        latin1(value)
    )
}

/// Returns the numbers in the parentheses of a type such as `DECIMAL(9,2)`.
fn arguments(column: &ColumnDefinition) -> Vec<u32> {
    let list = column.column_type.split(['(', ')']).nth(1);
    let numbers = list.unwrap_or_default().split(',');
    numbers.filter_map(|number| number.parse().ok()).collect()
}

fn argument(column: &ColumnDefinition, at: usize) -> u32 {
    arguments(column).get(at).copied().unwrap_or(0)
}

/// Returns the smallest and the largest value of a numeric type, as SQL literals.
fn number_range(column: &ColumnDefinition) -> (String, String) {
    if let Some(bits) = column.integer_bits() {
        let min: i128 = match column.is_unsigned() {
            true => 0,
            false => -(1 << (bits - 1)),
        };
        return (min.to_string(), (min + (1 << bits) - 1).to_string());
    }
    let nines = |count: u32| "9".repeat(count as usize);
    let max = match arguments(column)[..] {
        // A `DECIMAL` literal has at most 65 digits.
        [digits, scale] if digits > 65 => format!("9e{}", digits.saturating_sub(scale + 1)),
        [digits, scale] => format!("0{}.{}", nines(digits.saturating_sub(scale)), nines(scale)),
        _ => "1.79e308".to_owned(),
    };
    let max = match column.data_type == "float" {
        true => format!("LEAST({max}, 3.4e38)"),
        false => max,
    };
    match column.is_unsigned() {
        true => ("0".to_owned(), max),
        false => (format!("-{max}"), max),
    }
}
