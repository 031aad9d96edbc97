//! Finds the tables whose generated columns, functional indexes or `CHECK` constraints depend on a session setting.
//!
//! The expressions are searched here, because MySQL's own `REGEXP_LIKE` gives up on a long one.

use std::sync::LazyLock;

use quorate_mysql_wire::Row;
use quorate_sql::ExpressionSetting;
use regex::Regex;

use crate::session::admin::{AdminSession, AdminSessionError};

/// The query for the rows of [`Expression`]. An expression shows unusual names in another encoding, so it may read any
/// column that has one. `DISTINCT` makes the server index the derived tables, without which the joins take quadratic time.
const EXPRESSIONS: &str = "SELECT tbl AS dependent_table, expr, type, MAX(is_instant), MAX(NOT is_instant) \
    FROM (SELECT TABLE_SCHEMA db, TABLE_NAME tbl, CONVERT(GENERATION_EXPRESSION USING utf8mb4) expr, \
    DATA_TYPE type FROM information_schema.COLUMNS WHERE GENERATION_EXPRESSION <> '' \
    UNION ALL SELECT TABLE_SCHEMA, TABLE_NAME, CONVERT(EXPRESSION USING utf8mb4), '' \
    FROM information_schema.STATISTICS WHERE EXPRESSION IS NOT NULL \
    UNION ALL SELECT TABLE_SCHEMA, TABLE_NAME, CONVERT(CHECK_CLAUSE USING utf8mb4), '' \
    FROM information_schema.CHECK_CONSTRAINTS JOIN (SELECT DISTINCT TABLE_SCHEMA, TABLE_NAME, CONSTRAINT_SCHEMA, \
    CONSTRAINT_NAME FROM information_schema.TABLE_CONSTRAINTS WHERE CONSTRAINT_TYPE = 'CHECK') t \
    USING (CONSTRAINT_SCHEMA, CONSTRAINT_NAME)) e \
    LEFT JOIN (SELECT DISTINCT TABLE_SCHEMA c_db, TABLE_NAME c_tbl, COLUMN_NAME name, DATA_TYPE = 'timestamp' is_instant \
    FROM information_schema.COLUMNS WHERE DATA_TYPE REGEXP 'timestamp|char|text|json') c ON c_db = db AND c_tbl = tbl \
    AND (LOCATE(CONCAT('`', name, '`'), expr) OR name REGEXP '[^a-z0-9_]') GROUP BY tbl, expr, type";
/// Lists each child with the parent whose changes InnoDB applies to it.
const CASCADES: &str = "SELECT DISTINCT TABLE_NAME, REFERENCED_TABLE_NAME FROM information_schema.REFERENTIAL_CONSTRAINTS \
    WHERE UPDATE_RULE IN ('CASCADE', 'SET NULL') OR DELETE_RULE IN ('CASCADE', 'SET NULL')";

/// Matches the conversions of an operand to a time.
static TEMPORAL: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = " (as|returning) (date|time|year)| interval |\
        (^|[^_a-z])(date|time|day|week|month|year|quarter|hour|minute|second|extract|to_days|to_seconds)[a-z_]*[(]";
    Regex::new(pattern).expect("the pattern is a constant")
});

/// An expression as the server prints it, with function names in lowercase.
struct Expression {
    table: String,
    text: String,
    /// The type of the generated column, or empty.
    data_type: String,
    reads_timestamp: bool,
    reads_text: bool,
}

impl Expression {
    fn from_row(row: &Row) -> Option<Self> {
        let is_set = |at| row.text(at).as_deref() == Some("1");
        Some(Self {
            table: row.text(0)?.to_lowercase(),
            text: row.text(1).unwrap_or_default(),
            data_type: row.text(2).unwrap_or_default(),
            reads_timestamp: is_set(3),
            reads_text: is_set(4),
        })
    }

    fn depends_on(&self, setting: ExpressionSetting) -> bool {
        let has = |parts: &[&str]| parts.iter().any(|part| self.text.contains(part));
        match setting {
            ExpressionSetting::TimeZone => {
                let is_temporal = matches!(&*self.data_type, "date" | "datetime" | "time" | "year");
                self.reads_timestamp
                    || self.data_type == "timestamp"
                    || has(&["unixtime(", "unix_timestamp("])
                    // Text with an offset is converted to local time.
                    || self.reads_text && (is_temporal || TEMPORAL.is_match(&self.text))
            }
            ExpressionSetting::DivPrecision => has(&[" / "]),
            ExpressionSetting::EncryptionMode => has(&["aes_encrypt(", "aes_decrypt("]),
            ExpressionSetting::TimeNames => {
                has(&["dayname(", "monthname("])
                    || has(&["date_format(", "unixtime("]) && has(&["%a", "%b", "%M", "%W"])
            }
        }
    }
}

/// The lowercase names, without schemas, of the tables that depend on settings.
#[derive(Debug, Default)]
pub(super) struct DependentTables {
    pub(super) by_setting: Vec<(ExpressionSetting, String)>,
    /// Pairs of a child and a parent. A replica repeats a cascade itself, so a write to the parent evaluates the child's
    /// expressions.
    pub(super) cascades: Vec<(String, String)>,
}

impl AdminSession {
    pub(super) async fn dependent_tables(&mut self) -> Result<DependentTables, AdminSessionError> {
        let action = "list the tables that depend on session settings";
        let expressions: Vec<_> = self
            .collect_rows(action, EXPRESSIONS, Expression::from_row)
            .await?;
        let mut tables = DependentTables::default();
        for setting in ExpressionSetting::ALL {
            let dependent = expressions.iter().filter(|it| it.depends_on(setting));
            tables
                .by_setting
                .extend(dependent.map(|it| (setting, it.table.clone())));
        }
        if !tables.by_setting.is_empty() {
            let pair = |row: &Row| Some((row.text(0)?.to_lowercase(), row.text(1)?.to_lowercase()));
            tables.cascades = self.collect_rows(action, CASCADES, pair).await?;
        }
        Ok(tables)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_depends_on_the_zone_only_where_it_becomes_a_time() {
        for (text, data_type, expected) in [
            (
                "json_unquote(json_extract(`j`,'$.update_date'))",
                "int",
                false,
            ),
            ("json_unquote(json_extract(`j`,'$.at'))", "datetime", true),
            ("cast(`s` as datetime)", "", true),
            ("(hour(`s`) < 3)", "", true),
        ] {
            let expression = Expression {
                table: String::new(),
                text: text.to_owned(),
                data_type: data_type.to_owned(),
                reads_timestamp: false,
                reads_text: true,
            };
            assert_eq!(
                expression.depends_on(ExpressionSetting::TimeZone),
                expected,
                "{text}"
            );
        }
    }
}
