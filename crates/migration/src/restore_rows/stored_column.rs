//! The definition of one stored column, and how a value of it selects a row.

use quorate_sql::quote_name;

use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::definitions::SchemaObjectName;
use crate::initial_copy::sql_text::hex_literal;

/// No change of a zone's offset repeats more than this much local time.
const REPEATED_SECONDS_MAX: u32 = 3 * 3600;

pub(super) struct StoredColumn {
    pub(super) name: String,
    pub(super) full_type: String,
    /// Empty unless the column holds text.
    pub(super) collation: String,
    pub(super) is_key: bool,
    pub(super) is_generated: bool,
    /// Whether an `INSERT` that omits the column has no value for it.
    pub(super) is_required: bool,
}

pub(super) fn contains_name(names: &[String], name: &str) -> bool {
    let mut names = names.iter();
    names.any(|other| other.trim().to_lowercase() == name.to_lowercase())
}

impl StoredColumn {
    pub(super) async fn list(
        conn: &mut CopyConnection,
        table: &SchemaObjectName,
    ) -> anyhow::Result<Vec<Self>> {
        let (action, table) = ("list the columns", table.quoted());
        let rows = conn
            .query_rows(action, &format!("SHOW FULL COLUMNS FROM {table}"))
            .await?;
        let required = format!(
            "SHOW COLUMNS FROM {table} WHERE `Null` = 'NO' AND `Default` IS NULL AND Extra IN ('', 'INVISIBLE')"
        );
        let required = conn.query_names(action, &required).await?;
        let stored =
            rows.into_iter()
                .filter_map(|[name, full_type, collation, _, key, _, extra]| {
                    (!extra.contains("VIRTUAL GENERATED")).then(|| Self {
                        is_required: required.contains(&name),
                        name,
                        full_type,
                        collation,
                        is_key: key == "PRI",
                        is_generated: extra.contains("STORED GENERATED"),
                    })
                });
        Ok(stored.collect())
    }

    pub(super) fn kind(&self) -> &str {
        self.full_type.split(['(', ' ']).next().unwrap_or_default()
    }

    fn character_set(&self) -> &str {
        self.collation.split('_').next().unwrap_or_default()
    }

    /// Returns a name that is the same for all types that differ only in their capacity.
    fn family(&self) -> &str {
        match self.kind() {
            "tinyint" | "smallint" | "mediumint" | "int" | "bigint"
                if !self.full_type.contains("zerofill") =>
            {
                "integer"
            }
            "char" | "varchar" | "tinytext" | "text" | "mediumtext" | "longtext" => "text",
            "varbinary" | "tinyblob" | "blob" | "mediumblob" | "longblob" => "blob",
            // The scale is part of a value's text.
            "decimal" => self.full_type.trim_start_matches(|char| char != ','),
            _ => &self.full_type,
        }
    }

    /// Returns whether this column's values, which are copied as bytes, mean the same in `live`. They may still not fit.
    pub(super) fn is_compatible_with(&self, live: &Self) -> bool {
        // An `ENUM` or `SET` is copied by number.
        let has_more_labels = matches!(self.kind(), "enum" | "set")
            && live.full_type.starts_with(&format!(
                "{},",
                self.full_type.strip_suffix(')').unwrap_or_default()
            ));
        // Every utf8mb3 string is the same in utf8mb4.
        let widened = self.collation.replace("utf8mb3", "utf8mb4");
        // The collation of a key decides which rows match.
        let is_same_text = match self.is_key {
            true => [&self.collation, &widened].contains(&&live.collation),
            false => [&self.collation, &widened]
                .iter()
                .any(|it| it.split('_').next() == Some(live.character_set())),
        };
        (self.family() == live.family() || has_more_labels)
            && is_same_text
            && self.is_generated == live.is_generated
    }

    /// Returns the condition that this column has the selected `value`. It means the same in every time zone.
    pub(super) fn condition(&self, value: &[u8]) -> String {
        let (name, text) = (quote_name(&self.name), String::from_utf8_lossy(value));
        let literal = match self.kind() {
            "timestamp" => return instant_condition(&name, &text),
            _ if self.family() == "text" => hex_literal(self.character_set(), value),
            "date" | "datetime" | "time" => hex_literal("ascii", value),
            kind if kind.ends_with("binary") || kind.ends_with("blob") => {
                hex_literal("binary", value)
            }
            _ => text.into_owned(),
        };
        format!("{name} = {literal}")
    }
}

/// MySQL searches an index by local time, which two instants can share. Near a change of the offset, the condition
/// therefore searches a range.
fn instant_condition(column: &str, seconds: &str) -> String {
    if seconds.bytes().all(|byte| matches!(byte, b'0' | b'.')) {
        return format!("{column} = 0");
    }
    let local = |shift: &str| format!("FROM_UNIXTIME(GREATEST({seconds} {shift}, 0))");
    let margin = format!(
        "IF(TIMESTAMPDIFF(SECOND, {}, {}) = 2 * {REPEATED_SECONDS_MAX}, 0, {REPEATED_SECONDS_MAX})",
        local(&format!("- {REPEATED_SECONDS_MAX}")),
        local(&format!("+ {REPEATED_SECONDS_MAX}"))
    );
    format!(
        "{column} BETWEEN {} AND {} AND UNIX_TIMESTAMP({column}) = {seconds}",
        local(&format!("- {margin}")),
        local(&format!("+ {margin}"))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_types_with_the_same_bytes_are_compatible() {
        let column = |definition: &str| {
            let (full_type, collation) = definition.split_once('/').unwrap_or((definition, ""));
            StoredColumn {
                name: "a".to_owned(),
                full_type: full_type.to_owned(),
                collation: collation.to_owned(),
                is_key: full_type.starts_with("char"),
                is_generated: false,
                is_required: false,
            }
        };
        for (restored, live, expected) in [
            ("int", "bigint unsigned", true),
            ("varchar(9)/utf8mb3", "text/utf8mb4", true),
            ("text/latin1", "text/utf8mb4", false),
            ("text/utf8mb4_bin", "text/utf8mb4_general_ci", true),
            ("char(9)/utf8mb4_bin", "char(9)/utf8mb4_general_ci", false),
            ("decimal(5,2)", "decimal(9,2)", true),
            ("decimal(5,2)", "decimal(9,3)", false),
            ("enum('a','b')", "enum('a','b','c')", true),
            ("enum('a','b')", "enum('b','a','c')", false),
            ("enum('a')", "enum('a''s','a')", false),
            ("timestamp", "datetime", false),
            ("int", "varchar(9)/latin1", false),
        ] {
            let is_compatible = column(restored).is_compatible_with(&column(live));
            assert_eq!(is_compatible, expected, "{restored} as {live}");
        }
    }
}
