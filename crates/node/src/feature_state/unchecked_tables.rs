//! The tables that the background consistency check could not compare, for the primary's status message.

use std::collections::BTreeMap;

use quorate_mysqld::TableName;

const REMEMBERED_MAX: usize = 1000;
const NAMED_MAX: usize = 5;

/// The tables of which the last pass skipped a part, each with the cause.
#[derive(Debug, Default)]
pub(crate) struct UncheckedTables(BTreeMap<TableName, String>);

impl UncheckedTables {
    pub(crate) fn insert(&mut self, table: TableName, cause: String) {
        if self.0.len() < REMEMBERED_MAX {
            self.0.insert(table, cause);
        }
    }

    pub(crate) fn remove(&mut self, table: &TableName) {
        self.0.remove(table);
    }

    /// Forgets the tables that are not in the sorted list `existing`.
    pub(crate) fn retain(&mut self, existing: &[TableName]) {
        self.0
            .retain(|table, _| existing.binary_search(table).is_ok());
    }

    pub(crate) fn message(&self) -> Option<String> {
        let named = self.0.iter().take(NAMED_MAX);
        let mut parts: Vec<_> = named
            .map(|(table, cause)| format!("{table} ({cause})"))
            .collect();
        if self.0.len() > NAMED_MAX {
            parts.push(format!("and {} more tables", self.0.len() - NAMED_MAX));
        }
        let tables = parts.join(", ");
        (!tables.is_empty()).then(|| format!("the consistency check could not compare {tables}"))
    }
}
