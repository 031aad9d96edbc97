//! Proposes smaller versions of a case that failed.

use std::ops::Range;

use crate::case::{Case, Column, Table};

/// Returns cases that each lack some part of `case`, the most promising ones first.
pub(crate) fn smaller_cases(case: &Case) -> Vec<Case> {
    let mut all = Candidates {
        case,
        smaller: Vec::new(),
    };
    if !case.script.is_empty() {
        all.remove_from(|it| &mut it.script);
        all.smaller.retain(|it| !it.script.is_empty());
        return all.smaller;
    }
    all.edit(|it| it.writes = None);
    all.edit(|it| it.kill_after_ms = None);
    all.edit(|it| it.later.clear());
    all.edit(|it| it.table.constraints.clear());
    all.remove_from(|it| &mut it.changes);
    all.remove_columns();
    all.remove_from(|it| &mut it.table.options);
    all.edit(|it| it.table.partitioning = None);
    all.remove_from(|it| &mut it.children);
    for parent in &case.parents {
        all.edit(|it| {
            it.parents.retain(|other| other != parent);
            it.table
                .constraints
                .retain(|sql| !sql.contains(&parent.name));
        });
    }
    all.edit(|it| it.rows = it.rows.min(1));
    all.edit(|it| it.rows = it.rows.min(4));
    all.remove_from(|it| &mut it.alter_settings);
    all.remove_from(|it| &mut it.create_settings);
    all.remove_from(|it| &mut it.earlier);
    all.remove_from(|it| &mut it.schema_options);
    all.remove_from(|it| &mut it.table.constraints);
    all.edit(|it| "utf8mb4".clone_into(&mut it.charset));
    all.edit(|it| it.uses_command = false);
    all.edit(|it| simplify_key(&mut it.table));
    for index in 0..case.table.columns.len() {
        all.remove_from(|it| &mut it.table.columns[index].attributes);
    }
    all.remove_from(|it| &mut it.later);
    all.edit(|it| it.rows /= 2);
    for index in 0..case.table.columns.len() {
        all.remove_from(|it| &mut it.table.columns[index].values);
    }
    all.smaller
}

struct Candidates<'a> {
    case: &'a Case,
    smaller: Vec<Case>,
}

impl Candidates<'_> {
    fn edit(&mut self, change: impl FnOnce(&mut Case)) {
        /// Limits the memory for a table with hundreds of columns.
        const CANDIDATES_MAX: usize = 400;
        if self.smaller.len() < CANDIDATES_MAX {
            let mut case = self.case.clone();
            change(&mut case);
            if case != *self.case {
                self.smaller.push(case);
            }
        }
    }

    fn remove_from<T>(&mut self, list: impl Fn(&mut Case) -> &mut Vec<T>) {
        for range in ranges(list(&mut self.case.clone()).len()) {
            self.edit(|case| drop(list(case).drain(range)));
        }
    }

    /// Removes columns that the change does not mention, with everything that depends on them.
    fn remove_columns(&mut self) {
        let (table, alter) = (&self.case.table, self.case.alter_sql());
        let names = table.columns.iter().map(|column| &column.name);
        let names: Vec<_> = names.filter(|name| !alter.contains(*name)).collect();
        for range in ranges(names.len()) {
            let mut removed: Vec<_> = names[range].iter().map(|name| (*name).clone()).collect();
            let mentions =
                |sql: &str, names: &[String]| names.iter().any(|name| sql.contains(name));
            let dependents = table
                .columns
                .iter()
                .filter(|it| mentions(&it.data_type, &removed));
            removed.extend(dependents.map(|it| it.name.clone()).collect::<Vec<_>>());
            self.edit(|case| {
                case.table.columns.retain(|it| !removed.contains(&it.name));
                case.table
                    .constraints
                    .retain(|sql| !mentions(sql, &removed));
                case.later.retain(|sql| !mentions(sql, &removed));
            });
        }
    }
}

/// Replaces the key with a single integer column.
fn simplify_key(table: &mut Table) {
    let name = table.key_columns[0].name.clone();
    table.key = Some(format!("PRIMARY KEY ({name})"));
    table.key_columns = vec![Column::integer(&name)];
}

/// Returns the parts of a list to remove: all of it, then its halves, and so on down to each item.
fn ranges(length: usize) -> Vec<Range<usize>> {
    let (mut ranges, mut size) = (Vec::new(), length);
    while size > 0 {
        ranges.extend(
            (0..length)
                .step_by(size)
                .map(|start| start..length.min(start + size)),
        );
        size /= 2;
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generator::generate;

    #[test]
    fn shrinks_to_the_part_that_fails() {
        let fails = |case: &Case| case.table.partitioning.is_some();
        let mut case = (0..)
            .map(|number| generate(1, number, false))
            .find(fails)
            .unwrap();
        while let Some(smaller) = smaller_cases(&case).into_iter().find(fails) {
            case = smaller;
        }
        assert!(case.table.columns.is_empty() && case.changes.is_empty() && case.rows == 0);
    }
}
