//! Selects the tables that need a consistency check after DDL, because each server computed their
//! content independently. Also reads full-text stopword settings, which a row checksum does not
//! cover.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::session::admin::{AdminSession, AdminSessionError, SYSTEM_SCHEMAS, comma_list, quote};
use crate::session::verify::{BaseTable, TableName};

/// Criteria for the tables whose content may differ between servers after DDL. DDL selects tables
/// by creation time or schema and not by name, because they may have been renamed. Times are Unix
/// seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PossiblyDivergedTables {
    /// Selects every table whose definition was created at or after this time.
    pub rows_since_s: Option<u32>,
    /// Selects the tables with stored generated columns or full-text indexes whose definition was
    /// created at or after this time.
    pub definitions_since_s: Option<u32>,
    /// Selects all tables in these schemas. An empty name stands for every schema.
    pub schemas: BTreeSet<String>,
    /// Selects these tables, each as `schema.table`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub tables: BTreeSet<String>,
    /// Selects the server's definitions, such as those of its views and accounts.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub catalog: bool,
}

impl PossiblyDivergedTables {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Selects every table and definition.
    #[must_use]
    pub fn everything() -> Self {
        Self {
            schemas: [String::new()].into(),
            catalog: true,
            ..Self::default()
        }
    }

    /// Widens these criteria to also select the tables of `other`.
    pub fn merge(&mut self, other: &Self) {
        let earliest = |one: Option<u32>, other: Option<u32>| one.into_iter().chain(other).min();
        self.rows_since_s = earliest(self.rows_since_s, other.rows_since_s);
        self.definitions_since_s = earliest(self.definitions_since_s, other.definitions_since_s);
        self.schemas.extend(other.schemas.iter().cloned());
        self.tables.extend(other.tables.iter().cloned());
        self.catalog |= other.catalog;
    }

    fn condition(&self) -> String {
        let since = |second: u32| format!("t.CREATE_TIME >= FROM_UNIXTIME({second})");
        let mut conditions = Vec::new();
        conditions.extend(self.rows_since_s.map(since));
        if let Some(second) = self.definitions_since_s {
            conditions.push(format!(
                "{} AND (EXISTS (SELECT 1 FROM information_schema.COLUMNS c WHERE \
                 c.TABLE_SCHEMA = t.TABLE_SCHEMA AND c.TABLE_NAME = t.TABLE_NAME AND \
                 c.EXTRA LIKE '%STORED GENERATED%') OR EXISTS (SELECT 1 FROM \
                 information_schema.STATISTICS s WHERE s.TABLE_SCHEMA = t.TABLE_SCHEMA AND \
                 s.TABLE_NAME = t.TABLE_NAME AND s.INDEX_TYPE = 'FULLTEXT'))",
                since(second)
            ));
        }
        if self.schemas.contains("") {
            conditions.push("TRUE".to_owned());
        } else if !self.schemas.is_empty() {
            let names = comma_list(self.schemas.iter().map(|name| quote(name)));
            conditions.push(format!("t.TABLE_SCHEMA IN ({names})"));
        }
        if !self.tables.is_empty() {
            let names = comma_list(self.tables.iter().map(|name| quote(name)));
            conditions.push(format!(
                "CONCAT(t.TABLE_SCHEMA, '.', t.TABLE_NAME) IN ({names})"
            ));
        }
        match conditions.is_empty() {
            true => "FALSE".to_owned(),
            false => conditions.join(" OR "),
        }
    }
}

impl AdminSession {
    /// Lists the InnoDB tables that match `list_suspect_tables`. The server must already have executed the DDL
    /// that made them suspect.
    pub async fn list_suspect_tables(
        &mut self,
        suspects: &PossiblyDivergedTables,
    ) -> Result<Vec<BaseTable>, AdminSessionError> {
        let action = "list the tables to check after DDL";
        // Use UTC, because daylight saving time would make one hour ambiguous.
        self.run(action, "SET SESSION time_zone='+00:00'").await?;
        let sql = format!(
            "SELECT t.TABLE_SCHEMA, t.TABLE_NAME, t.ENGINE FROM information_schema.TABLES t \
             WHERE t.TABLE_TYPE = 'BASE TABLE' AND t.ENGINE = 'InnoDB' AND t.TABLE_SCHEMA NOT IN \
             {SYSTEM_SCHEMAS} AND ({}) ORDER BY 1, 2",
            suspects.condition()
        );
        self.collect_rows(action, &sql, BaseTable::from_row).await
    }

    /// Returns the stopword configuration of a table's full-text indexes, or `None` if it has no
    /// such index or the configuration cannot be determined. The session that creates the first
    /// index fixes this configuration, and the binlog does not record it.
    pub async fn stopword_config(
        &mut self,
        table: &TableName,
    ) -> Result<Option<String>, AdminSessionError> {
        let action = "read the full-text stopword configuration of a table";
        let sql = format!(
            "SELECT COUNT(*) FROM information_schema.STATISTICS WHERE {} AND INDEX_TYPE = 'FULLTEXT'",
            table.condition()
        );
        let indexes = self.run(action, &sql).await?.scalar();
        if indexes.is_none_or(|indexes| indexes == "0") {
            return Ok(None);
        }
        let pattern = innodb_name_pattern(table);
        // Reading `INNODB_TABLES` opens every table, so avoid it if the pattern matches only one name.
        let sql = match table.schema.is_ascii() && table.table.is_ascii() {
            true => format!("SELECT {}", quote(pattern.trim_matches(['^', '$']))),
            false => format!(
                "SELECT NAME FROM information_schema.INNODB_TABLES WHERE REGEXP_LIKE(NAME, {}, 'c')",
                quote(&pattern)
            ),
        };
        let names = self.run(action, &sql).await?;
        let Some(name) = names.scalar().filter(|_| names.rows.len() == 1) else {
            return Ok(None);
        };
        // The only way to read it is through a global variable. If another session changes that
        // variable in the meantime, the result is unreliable.
        let read_aux_table = "SELECT @@GLOBAL.innodb_ft_aux_table";
        let previous = self
            .run(action, read_aux_table)
            .await?
            .scalar()
            .unwrap_or_default();
        let sql = format!("SET GLOBAL innodb_ft_aux_table = {}", quote(&name));
        self.run(action, &sql).await?;
        let sql = "SELECT GROUP_CONCAT(`KEY`, ' ', VALUE ORDER BY `KEY` SEPARATOR ', ') FROM \
                   information_schema.INNODB_FT_CONFIG WHERE `KEY` LIKE '%stopword%'";
        let config = self.run(action, sql).await?.scalar();
        let selected = self.run(action, read_aux_table).await?.scalar();
        if selected.as_ref() != Some(&name) {
            return Ok(None);
        }
        let previous = match previous.is_empty() {
            true => "DEFAULT".to_owned(),
            false => quote(&previous),
        };
        let sql = format!("SET GLOBAL innodb_ft_aux_table = {previous}");
        // Ignore a rejection, because the previously selected table may have been dropped.
        match self.run(action, &sql).await {
            Err(error) if !error.session_is_usable() => Err(error),
            _ => Ok(config),
        }
    }
}

/// Returns a regular expression for InnoDB's internal name of a table. It has to be a pattern,
/// because only the server knows how non-ASCII characters are encoded there.
fn innodb_name_pattern(table: &TableName) -> String {
    let encode_char = |ch: char| match ch {
        'a'..='z' | 'A'..='Z' | '0'..='9' | '_' => ch.to_string(),
        _ if ch.is_ascii() => format!("@{:04x}", u32::from(ch)),
        _ => "@([0-9a-z]{2}|[0-9a-f]{4})".to_owned(),
    };
    let pattern = |name: &str| name.chars().map(encode_char).collect::<String>();
    format!("^{}/{}$", pattern(&table.schema), pattern(&table.table))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builds_condition_from_criteria() {
        let mut suspects = PossiblyDivergedTables::default();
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
    fn innodb_name_pattern_encodes_special_characters() {
        let table = TableName::new("app", "Gr\u{f6} 1");
        let encoded = "@([0-9a-z]{2}|[0-9a-f]{4})";
        assert_eq!(
            innodb_name_pattern(&table),
            format!("^app/Gr{encoded}@00201$")
        );
    }
}
