//! Selects the tables that need a consistency check after DDL, because each server computed their
//! content independently. Also reads full-text stopword settings, which a row checksum does not
//! cover.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::session::control::{ControlError, SYSTEM_SCHEMAS, Session, commas, quote};
use crate::session::verify::{BaseTable, TableName};

/// Criteria for the tables whose content may differ between servers after DDL. Tables are selected
/// by creation time or schema and not by name, because they may have been renamed. Times are Unix
/// seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Suspects {
    /// Selects every table whose definition was created at or after this time.
    pub rows_since_s: Option<u32>,
    /// Selects the tables with stored generated columns or full-text indexes whose definition was
    /// created at or after this time.
    pub definitions_since_s: Option<u32>,
    /// Selects all tables in these schemas. An empty name stands for every schema.
    pub schemas: BTreeSet<String>,
}

impl Suspects {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Widens these criteria to also select the tables of `other`.
    pub fn merge(&mut self, other: &Self) {
        let earliest = |one: Option<u32>, other: Option<u32>| one.into_iter().chain(other).min();
        self.rows_since_s = earliest(self.rows_since_s, other.rows_since_s);
        self.definitions_since_s = earliest(self.definitions_since_s, other.definitions_since_s);
        self.schemas.extend(other.schemas.iter().cloned());
    }

    fn condition(&self) -> String {
        let since = |second: u32| format!("t.CREATE_TIME >= FROM_UNIXTIME({second})");
        let mut any = Vec::new();
        any.extend(self.rows_since_s.map(since));
        if let Some(second) = self.definitions_since_s {
            any.push(format!(
                "{} AND (EXISTS (SELECT 1 FROM information_schema.COLUMNS c WHERE \
                 c.TABLE_SCHEMA = t.TABLE_SCHEMA AND c.TABLE_NAME = t.TABLE_NAME AND \
                 c.EXTRA LIKE '%STORED GENERATED%') OR EXISTS (SELECT 1 FROM \
                 information_schema.STATISTICS s WHERE s.TABLE_SCHEMA = t.TABLE_SCHEMA AND \
                 s.TABLE_NAME = t.TABLE_NAME AND s.INDEX_TYPE = 'FULLTEXT'))",
                since(second)
            ));
        }
        if self.schemas.contains("") {
            any.push("TRUE".to_owned());
        } else if !self.schemas.is_empty() {
            let names = commas(self.schemas.iter().map(|name| quote(name)));
            any.push(format!("t.TABLE_SCHEMA IN ({names})"));
        }
        match any.is_empty() {
            true => "FALSE".to_owned(),
            false => any.join(" OR "),
        }
    }
}

impl Session {
    /// Lists the InnoDB tables that match `suspects`. The server must already have executed the DDL
    /// that made them suspect.
    pub async fn suspects(&mut self, suspects: &Suspects) -> Result<Vec<BaseTable>, ControlError> {
        let what = "list the tables to check after DDL";
        // Use UTC, because daylight saving time would make one hour ambiguous.
        self.run(what, "SET SESSION time_zone='+00:00'").await?;
        let sql = format!(
            "SELECT t.TABLE_SCHEMA, t.TABLE_NAME, t.ENGINE FROM information_schema.TABLES t \
             WHERE t.TABLE_TYPE = 'BASE TABLE' AND t.ENGINE = 'InnoDB' AND t.TABLE_SCHEMA NOT IN \
             {SYSTEM_SCHEMAS} AND ({}) ORDER BY 1, 2",
            suspects.condition()
        );
        self.list(what, &sql, BaseTable::of_row).await
    }

    /// Returns the stopword configuration of a table's full-text indexes, or `None` if it has no
    /// such index or the configuration cannot be determined. The session that creates the first
    /// index fixes this configuration, and the binlog does not record it.
    pub async fn stop_words(&mut self, table: &TableName) -> Result<Option<String>, ControlError> {
        let what = "read the full-text stopword configuration of a table";
        let sql = format!(
            "SELECT COUNT(*) FROM information_schema.STATISTICS WHERE {} AND INDEX_TYPE = 'FULLTEXT'",
            table.condition()
        );
        let indexes = self.run(what, &sql).await?.scalar();
        if indexes.is_none_or(|indexes| indexes == "0") {
            return Ok(None);
        }
        let sql = format!(
            "SELECT NAME FROM information_schema.INNODB_TABLES WHERE REGEXP_LIKE(NAME, {}, 'c')",
            quote(&engine_name(table))
        );
        let names = self.run(what, &sql).await?;
        let Some(name) = names.scalar().filter(|_| names.rows.len() == 1) else {
            return Ok(None);
        };
        // The only way to read it is through a global variable. If another session changes that
        // variable in the meantime, the result is unreliable.
        let of = "SELECT @@GLOBAL.innodb_ft_aux_table";
        let before = self.run(what, of).await?.scalar().unwrap_or_default();
        let sql = format!("SET GLOBAL innodb_ft_aux_table = {}", quote(&name));
        self.run(what, &sql).await?;
        let sql = "SELECT GROUP_CONCAT(`KEY`, ' ', VALUE ORDER BY `KEY` SEPARATOR ', ') FROM \
                   information_schema.INNODB_FT_CONFIG WHERE `KEY` LIKE '%stopword%'";
        let said = self.run(what, sql).await?.scalar();
        let asked = self.run(what, of).await?.scalar();
        if asked.as_ref() != Some(&name) {
            return Ok(None);
        }
        let before = match before.is_empty() {
            true => "DEFAULT".to_owned(),
            false => quote(&before),
        };
        let sql = format!("SET GLOBAL innodb_ft_aux_table = {before}");
        // Ignore a rejection, because the previously selected table may have been dropped.
        match self.run(what, &sql).await {
            Err(error) if !error.session_is_usable() => Err(error),
            _ => Ok(said),
        }
    }
}

/// Returns a regular expression for InnoDB's internal name of a table. It has to be a pattern,
/// because only the server knows how non-ASCII characters are encoded there.
fn engine_name(table: &TableName) -> String {
    let of_letter = |letter: char| match letter {
        'a'..='z' | 'A'..='Z' | '0'..='9' | '_' => letter.to_string(),
        _ if letter.is_ascii() => format!("@{:04x}", u32::from(letter)),
        _ => "@([0-9a-z]{2}|[0-9a-f]{4})".to_owned(),
    };
    let pattern = |name: &str| name.chars().map(of_letter).collect::<String>();
    format!("^{}/{}$", pattern(&table.schema), pattern(&table.table))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_suspect_without_a_reason() {
        let mut suspects = Suspects::default();
        assert_eq!(suspects.condition(), "FALSE");
        suspects.rows_since_s = Some(7);
        suspects.schemas.insert("a'b".to_owned());
        assert_eq!(
            suspects.condition(),
            "t.CREATE_TIME >= FROM_UNIXTIME(7) OR t.TABLE_SCHEMA IN ('a\\'b')"
        );
        suspects.schemas.insert(String::new());
        assert!(suspects.condition().ends_with(" OR TRUE"));
    }

    #[test]
    fn a_table_is_found_by_the_name_that_the_engine_has_for_it() {
        let table = TableName::new("app", "Gr\u{f6} 1");
        let letter = "@([0-9a-z]{2}|[0-9a-f]{4})";
        assert_eq!(engine_name(&table), format!("^app/Gr{letter}@00201$"));
    }
}
