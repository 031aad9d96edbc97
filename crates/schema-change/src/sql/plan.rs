//! Plans the copy into the shadow table: the value that each column receives, and the unique key
//! that matches rows between the two tables.

use quorate_binlog::{ChangeTrackedTable, KeyColumnValue};
use quorate_mysqld::TableName;
use quorate_types::GUARD_COLUMN;

use super::clauses::AlterClauses;
use super::conversion::conversion_expression;
use super::definition::{ColumnDefinition, TableDefinition};
use super::key::{KeyColumn, KeyText, NUMBER_COLUMN, find_shared_key, number_key};
use super::{AlterError, OnlineAlterRejectionReason, refuse};

/// The plan for copying rows from the original table into the shadow table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ShadowTableCopyPlan {
    /// The shadow table's columns to insert into, each with the SQL expression that is selected for
    /// it.
    pub(super) values: Vec<(String, String)>,
    /// The `CHAR` and `BINARY` columns that keep their type and collation, except for the length.
    pub(super) fixed_length: Vec<String>,
    pub(super) key: Vec<KeyColumn>,
    /// The name of the key's index in the original table. `new_index` is its name in the shadow
    /// table.
    pub(super) old_index: String,
    pub(super) new_index: String,
    pub(super) followed: ChangeTrackedTable,
    /// Set if the change numbers the rows of a table without a key. The numbers are then the key.
    pub(super) numbered: Option<NumberedColumn>,
}

/// The column that a change numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NumberedColumn {
    pub(super) column_type: String,
    /// The expression for its present values, or `NULL` for a new column.
    pub(super) source: String,
}

impl ShadowTableCopyPlan {
    pub(super) fn new(
        table: &TableName,
        old: &TableDefinition,
        new: &TableDefinition,
        clauses: &AlterClauses,
        started_s: u64,
        uses_copy_algorithm: bool,
    ) -> Result<Self, AlterError> {
        if let Some(column) = new.timestamp_in_expression() {
            return refuse(OnlineAlterRejectionReason::TimestampInExpression {
                column: column.name.clone(),
            });
        }
        let (mut values, mut numbered) = (Vec::new(), None);
        let (mut used, mut unconvertible) = (Vec::new(), Vec::new());
        for column in new
            .columns
            .iter()
            .filter(|column| column.name != GUARD_COLUMN)
        {
            let source = source_column(column, old, clauses)?;
            used.extend(source.map(|source| source.name.to_lowercase()));
            let is_numbered =
                column.is_auto_increment && !source.is_some_and(|source| source.is_auto_increment);
            if is_numbered && old.is_ordered_by_key() {
                return refuse(OnlineAlterRejectionReason::NewAutoIncrement {
                    column: column.name.clone(),
                });
            }
            if column.is_generated {
                continue;
            }
            let mut value = match source {
                Some(source) => conversion_expression(source, column, uses_copy_algorithm)
                    .unwrap_or_else(|| {
                        unconvertible.push(source.name.clone());
                        String::new()
                    }),
                None if is_numbered => "NULL".to_owned(),
                None => match new_column_value(column, started_s)? {
                    Some(value) => value,
                    None => continue,
                },
            };
            if is_numbered {
                numbered = Some((
                    column,
                    std::mem::replace(&mut value, NUMBER_COLUMN.to_owned()),
                ));
            }
            values.push((column.name.clone(), value));
        }
        if !unconvertible.is_empty() {
            return refuse(OnlineAlterRejectionReason::UnsafeConversion {
                columns: unconvertible,
            });
        }
        refuse_unexplained_columns(old, &used, clauses)?;
        let source_of =
            |column: &ColumnDefinition| source_column(column, old, clauses).ok().flatten();
        let (old_index, new_index, key) = match &numbered {
            Some((column, _)) => number_key(column)?,
            None => find_shared_key(old, new, &source_of)?,
        };
        Ok(Self {
            followed: tracked_table(table, old, &key),
            values,
            fixed_length: fixed_length_columns(old, new, clauses),
            key,
            old_index,
            new_index,
            numbered: numbered.map(|(column, source)| NumberedColumn {
                column_type: column.column_type.clone(),
                source,
            }),
        })
    }

    /// Returns the table from which the rows of `original` are copied. Numbered rows are in a temporary table.
    pub(super) fn source(&self, original: &TableName) -> TableName {
        match self.numbered {
            Some(_) => TableName::new(super::SHADOW_SCHEMA, "quorate_numbered_rows"),
            None => original.clone(),
        }
    }

    /// Converts a key from a binlog row event to text. Returns `None` if a value does not match the
    /// type of its column.
    pub(super) fn key_text(&self, key: &[KeyColumnValue]) -> Option<Vec<KeyText>> {
        let values = self.key.iter().zip(key);
        values
            .map(|(column, value)| column.kind.format_value(value))
            .collect()
    }
}

fn tracked_table(
    table: &TableName,
    old: &TableDefinition,
    key: &[KeyColumn],
) -> ChangeTrackedTable {
    let position = |key: &KeyColumn| old.columns.iter().position(|column| column.name == key.old);
    ChangeTrackedTable {
        schema: table.schema.clone(),
        name: table.table.clone(),
        column_count: old.columns.len(),
        key_columns: key.iter().filter_map(position).collect(),
    }
}

/// Returns the column of the original table that supplies the values for `column`, or `None` if
/// `column` is newly added.
pub(super) fn source_column<'d>(
    column: &ColumnDefinition,
    old: &'d TableDefinition,
    clauses: &AlterClauses,
) -> Result<Option<&'d ColumnDefinition>, AlterError> {
    let name = column.name.to_lowercase();
    let from = match clauses.renamed.get(&name) {
        Some(from) => from,
        None if clauses.added.contains(&name) => return Ok(None),
        None => &name,
    };
    match old.column(from) {
        None => refuse(OnlineAlterRejectionReason::UnknownSourceColumn {
            column: column.name.clone(),
        }),
        source => Ok(source),
    }
}

/// Refuses a change unless every column that is not `used` was dropped explicitly. Otherwise the
/// clauses were parsed incorrectly.
fn refuse_unexplained_columns(
    old: &TableDefinition,
    used: &[String],
    clauses: &AlterClauses,
) -> Result<(), AlterError> {
    for column in &old.columns {
        let name = column.name.to_lowercase();
        if !used.contains(&name) && !clauses.dropped.contains(&name) {
            return refuse(OnlineAlterRejectionReason::UnexplainedColumn {
                column: column.name.clone(),
            });
        }
    }
    Ok(())
}

fn fixed_length_columns(
    old: &TableDefinition,
    new: &TableDefinition,
    clauses: &AlterClauses,
) -> Vec<String> {
    let keeps_type = |column: &&ColumnDefinition| {
        let source = source_column(column, old, clauses).ok().flatten();
        matches!(&*column.data_type, "char" | "binary")
            && source.is_some_and(|source| {
                source.data_type == column.data_type && source.collation == column.collation
            })
    };
    let columns = new.columns.iter().filter(keeps_type);
    columns.map(|column| column.name.clone()).collect()
}

/// Returns the value to insert into a column that the change adds, or `None` to use its default.
fn new_column_value(
    column: &ColumnDefinition,
    started_s: u64,
) -> Result<Option<String>, AlterError> {
    if column.defaults_to_now {
        // Use the same time for all rows, as a single `ALTER TABLE` would.
        return Ok(Some(format!("FROM_UNIXTIME({started_s})")));
    }
    // MySQL rejects a new spatial column with `NOT NULL`, even if it has a default.
    if column.is_nullable || column.has_default && !column.is_spatial() {
        return Ok(None);
    }
    Ok(Some(implicit_value(column)?.to_owned()))
}

/// Returns the implicit default that `ALTER TABLE` stores in a new `NOT NULL` column without a
/// `DEFAULT` clause.
fn implicit_value(column: &ColumnDefinition) -> Result<&'static str, AlterError> {
    let value = match column.data_type.as_str() {
        _ if column.integer_bits().is_some() => "0",
        "decimal" | "float" | "double" | "bit" | "year" => "0",
        "char" | "varchar" | "binary" | "varbinary" | "set" => "''",
        "tinytext" | "text" | "mediumtext" | "longtext" => "''",
        "tinyblob" | "blob" | "mediumblob" | "longblob" => "''",
        "enum" => "1",
        "time" => "'00:00:00'",
        "json" => "'null'",
        _ => {
            return refuse(OnlineAlterRejectionReason::NoImplicitDefault {
                column: column.name.clone(),
            });
        }
    };
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::super::definition::UniqueIndex;
    use super::*;

    fn column(name: &str, column_type: &str) -> ColumnDefinition {
        let data_type = column_type.split([' ', '(']).next().unwrap_or_default();
        let length = column_type.split(['(', ')']).nth(1);
        ColumnDefinition {
            name: name.to_owned(),
            data_type: data_type.to_owned(),
            column_type: column_type.to_owned(),
            collation: data_type.contains("char").then(|| "utf8mb4_bin".to_owned()),
            charset: data_type.contains("char").then(|| "utf8mb4".to_owned()),
            length: length.and_then(|length| length.parse().ok()),
            ..ColumnDefinition::default()
        }
    }

    /// Builds a table definition whose first column is the primary key.
    fn table(columns: &[(&str, &str)]) -> TableDefinition {
        TableDefinition {
            columns: columns
                .iter()
                .map(|(name, kind)| column(name, kind))
                .collect(),
            keys: vec![UniqueIndex {
                name: "PRIMARY".to_owned(),
                columns: vec![columns[0].0.to_owned()],
                ..UniqueIndex::default()
            }],
            ..TableDefinition::default()
        }
    }

    fn plan(
        old: &TableDefinition,
        new: &TableDefinition,
        change: &str,
    ) -> Result<ShadowTableCopyPlan, AlterError> {
        let (name, clauses) = (
            TableName::new("app", "t"),
            AlterClauses::parse(change, true)?,
        );
        ShadowTableCopyPlan::new(&name, old, new, &clauses, 1_766_000_000, false)
    }

    fn values(plan: &ShadowTableCopyPlan) -> Vec<(&str, &str)> {
        let values = plan.values.iter();
        values.map(|(name, value)| (&**name, &**value)).collect()
    }

    #[test]
    fn refuses_set_with_empty_member() {
        for (column_type, is_allowed) in [("set('a','b')", true), ("set('a','')", false)] {
            let same = table(&[("id", "int"), ("s", column_type)]);
            let result = plan(&same, &same, "FORCE");
            assert_eq!(result.is_ok(), is_allowed, "{column_type}");
        }
    }

    #[test]
    fn refuses_new_spatial_column_that_forbids_null() {
        let old = table(&[("id", "int")]);
        for (column_type, is_allowed) in [("int", true), ("multipoint", false)] {
            let mut new = table(&[("id", "int"), ("c", column_type)]);
            new.columns[1].has_default = true;
            let result = plan(&old, &new, &format!("ADD c {column_type} NOT NULL"));
            assert_eq!(result.is_ok(), is_allowed, "{column_type}");
        }
    }

    #[test]
    fn maps_columns_like_plain_alter_table() {
        let old = table(&[("id", "int"), ("a", "int"), ("b", "text"), ("x", "int")]);
        let mut new = table(&[
            ("id", "bigint"),
            ("b", "int"),
            ("c", "text"),
            ("x", "text"),
            ("t", "datetime"),
        ]);
        new.columns[4].has_default = true;
        new.columns[4].defaults_to_now = true;
        let change = "MODIFY id BIGINT, RENAME COLUMN a TO b, CHANGE b c TEXT, DROP x, ADD x TEXT NOT NULL, \
                      ADD t DATETIME DEFAULT NOW()";
        let result = plan(&old, &new, change).unwrap();
        let expected = [
            ("id", "`id`"),
            ("b", "`a`"),
            ("c", "`b`"),
            ("x", "''"),
            ("t", "FROM_UNIXTIME(1766000000)"),
        ];
        assert_eq!(values(&result), expected);
        assert_eq!(result.followed.key_columns, [0]);
    }

    #[test]
    fn requires_compatible_key_in_both_tables() {
        let is_accepted = |from: &str, to: &str| {
            let (old, new) = (table(&[("id", from)]), table(&[("id", to)]));
            plan(&old, &new, "FORCE").is_ok()
        };
        for (from, to) in [
            ("int", "bigint"),
            ("int unsigned", "bigint"),
            ("varchar(10)", "varchar(20)"),
            ("binary(16)", "binary(16)"),
            ("datetime(3)", "datetime(3)"),
            ("timestamp", "timestamp"),
        ] {
            assert!(is_accepted(from, to), "{from} {to}");
        }
        for (from, to) in [
            ("bigint", "int"),
            ("int unsigned", "int"),
            ("int", "int unsigned"),
            ("int", "varchar(20)"),
            ("varchar(20)", "varchar(10)"),
            ("varchar(10)", "char(10)"),
            ("binary(8)", "binary(16)"),
            ("timestamp", "datetime"),
        ] {
            assert!(!is_accepted(from, to), "{from} {to}");
        }
        let old = table(&[("id", "int"), ("a", "int")]);
        let other_key = table(&[("a", "int"), ("id", "int")]);
        assert!(plan(&old, &other_key, "DROP PRIMARY KEY, ADD PRIMARY KEY (a)").is_err());
        let mut computed = old.clone();
        computed.columns[0].is_generated = true;
        assert!(plan(&old, &computed, "FORCE").is_err());
        let no_key = table(&[("a", "int")]);
        assert!(plan(&old, &no_key, "DROP id, ADD PRIMARY KEY (a)").is_err());
    }

    #[test]
    fn prefers_key_without_timestamp() {
        let mut both = table(&[("at", "timestamp"), ("id", "int")]);
        both.keys.push(UniqueIndex {
            name: "id".to_owned(),
            columns: vec!["id".to_owned()],
            ..UniqueIndex::default()
        });
        assert_eq!(plan(&both, &both, "FORCE").unwrap().old_index, "id");
    }

    #[test]
    fn refuses_columns_that_cannot_be_filled() {
        let old = table(&[("id", "int")]);
        for kind in ["datetime", "geometry"] {
            let new = table(&[("id", "int"), ("a", kind)]);
            assert!(plan(&old, &new, "ADD a INT").is_err(), "{kind}");
        }
        let mut new = table(&[("id", "int"), ("a", "int")]);
        new.columns[1].is_auto_increment = true;
        assert!(plan(&old, &new, "ADD a INT AUTO_INCREMENT UNIQUE").is_err());
        // A column that no clause adds, and a column that disappears although no clause drops it.
        let with_b = table(&[("id", "int"), ("b", "int")]);
        assert!(plan(&old, &with_b, "ADD a INT").is_err());
        assert!(plan(&with_b, &old, "ADD INDEX (id)").is_err());
    }
}
