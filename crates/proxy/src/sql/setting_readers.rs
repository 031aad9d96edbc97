//! The tables whose expressions depend on a session setting, and the objects through which a statement reaches them.

use std::collections::BTreeMap;

use quorate_sql::{DdlTarget, ExpressionSetting, StatementKind};
use quorate_wire::v1::SettingReader;

use crate::sql::names::{SqlObjectNameSet, defined_names, mentions_any, unquoted_name};
use crate::sql::{SqlDialect, SqlToken, SqlTokenizer};

/// The names, without schemas, for each setting that has any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingReaders(BTreeMap<ExpressionSetting, SqlObjectNameSet>);

impl SettingReaders {
    #[must_use]
    pub fn has_any(&self, setting: ExpressionSetting) -> bool {
        self.0.contains_key(&setting)
    }

    #[must_use]
    pub fn may_contain(&self, setting: ExpressionSetting, name: &[u8]) -> bool {
        self.0
            .get(&setting)
            .is_some_and(|names| names.may_contain(name))
    }

    pub(crate) fn are_mentioned(
        &self,
        setting: ExpressionSetting,
        text: &[u8],
        dialect: SqlDialect,
    ) -> bool {
        self.0
            .get(&setting)
            .is_some_and(|names| mentions_any(text, dialect, names))
    }

    /// Returns the settings whose readers a DDL statement for a table or an index may change.
    #[must_use]
    pub fn affected_by(&self, ddl: &[u8]) -> Vec<ExpressionSetting> {
        let tokens = || SqlTokenizer::new(ddl, true);
        let starts_expression = |(token, next): (SqlToken<'_>, _)| {
            let may_precede =
                matches!(token, SqlToken::Symbol(b'(' | b',')) || token.is_any(&["as", "check"]);
            may_precede && next == SqlToken::Symbol(b'(')
        };
        // A new type can make an existing expression depend on the zone.
        let changes_type = tokens().any(|token| token.is_any(&["modify", "change"]));
        let has_expression = changes_type || tokens().pairs().any(starts_expression);
        let is_affected = |setting: &ExpressionSetting| {
            has_expression && tokens().any(|token| setting.may_affect(token))
                || self.are_mentioned(*setting, ddl, SqlDialect::DEFAULT)
        };
        ExpressionSetting::ALL
            .into_iter()
            .filter(is_affected)
            .collect()
    }

    /// Adds the tables that a DDL statement names, until they are listed.
    pub(super) fn add_pending_tables(&mut self, ddl: &[u8]) {
        for setting in self.affected_by(ddl) {
            self.extend(table_names(ddl).map(|name| (setting, name)));
        }
    }

    /// Adds the stored program that a DDL statement defines, until it is listed.
    pub(super) fn add_pending_program(&mut self, ddl: &[u8]) {
        for setting in ExpressionSetting::ALL {
            if self.are_mentioned(setting, ddl, SqlDialect::DEFAULT) {
                self.extend(defined_names(ddl).into_iter().map(|name| (setting, name)));
            }
        }
    }

    #[must_use]
    pub fn to_wire(&self) -> Vec<SettingReader> {
        let reader = |setting: ExpressionSetting, name: Vec<u8>| SettingReader {
            setting: setting.name().to_owned(),
            name: name.into(),
        };
        let each = self
            .0
            .iter()
            .map(|(setting, names)| (*setting, names.to_list()));
        each.flat_map(|(setting, names)| names.into_iter().map(move |name| reader(setting, name)))
            .collect()
    }

    #[must_use]
    pub fn from_wire(readers: &[SettingReader]) -> Self {
        let known = readers
            .iter()
            .filter_map(|it| Some((ExpressionSetting::from_name(&it.setting)?, &it.name)));
        known.collect()
    }

    fn extend(&mut self, readers: impl IntoIterator<Item = (ExpressionSetting, impl AsRef<[u8]>)>) {
        for (setting, name) in readers {
            self.0.entry(setting).or_default().add(name.as_ref());
        }
    }
}

impl<N: AsRef<[u8]>> FromIterator<(ExpressionSetting, N)> for SettingReaders {
    fn from_iter<I: IntoIterator<Item = (ExpressionSetting, N)>>(readers: I) -> Self {
        let mut all = Self::default();
        all.extend(readers);
        all
    }
}

/// Returns the names of the tables that a DDL statement defines, renames or references, and possibly some other words.
fn table_names(ddl: &[u8]) -> impl Iterator<Item = &[u8]> {
    let kind = StatementKind::of(SqlTokenizer::new(ddl, true));
    let is_index = matches!(kind, StatementKind::Create(target) if target != DdlTarget::Table);
    SqlTokenizer::new(ddl, true)
        .pairs()
        .filter_map(move |(before, name)| {
            let precedes_table =
                before.is_any(&["table", "exists", "rename", "to", "as", "references"])
                    || before == SqlToken::Symbol(b'.')
                    || is_index && before.is_word("on");
            unquoted_name(name).filter(|_| {
                precedes_table
                    && !name.is_any(&[
                        "if", "select", "to", "as", "table", "column", "index", "key",
                    ])
            })
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_ddl_adds_the_tables_that_may_depend_on_a_setting() {
        let mut readers = SettingReaders::default();
        for ddl in [
            "CREATE TABLE plain (id INT, ts TIMESTAMP DEFAULT (NOW()), KEY (id))",
            "CREATE TABLE IF NOT EXISTS app.`ratio` (a INT, g DECIMAL AS (a / 3) STORED)",
            "CREATE UNIQUE INDEX i ON indexed (a, (DATE(ts)))",
            "ALTER TABLE indexed ADD FOREIGN KEY (r) REFERENCES parent (id) ON DELETE CASCADE",
            "RENAME TABLE plain TO other, ratio TO moved",
        ] {
            readers.add_pending_tables(ddl.as_bytes());
        }
        let is_reader = |setting, name: &str| readers.may_contain(setting, name.as_bytes());
        assert!(
            ["ratio", "indexed", "parent", "moved"]
                .iter()
                .all(|name| is_reader(ExpressionSetting::TimeZone, name))
        );
        assert!(
            is_reader(ExpressionSetting::DivPrecision, "moved")
                && !is_reader(ExpressionSetting::DivPrecision, "indexed")
        );
        assert!(
            !is_reader(ExpressionSetting::TimeZone, "delete")
                && !readers.has_any(ExpressionSetting::TimeNames)
        );
        assert!(
            readers
                .affected_by(b"CREATE TABLE unrelated (id INT, KEY (id))")
                .is_empty()
        );
        assert_eq!(SettingReaders::from_wire(&readers.to_wire()), readers);
    }
}
