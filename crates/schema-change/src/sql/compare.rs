//! Compares the rows of the shadow table with those of the original table.
//!
//! The tables are named in full, because no alias is usable under `LOCK TABLES`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_mysqld::{AdminSession, AdminSessionError};
use quorate_sql::quote_name;

use super::clauses::AlterClauses;
use super::definition::{ColumnDefinition, TableDefinition};
use super::foreign_keys::OrphanCheck;
use super::key::KeyText;
use super::key_range::KeyedTable;
use super::plan::source_column;
use super::value_check::CopiedColumn;

const COMPARE_ACTION: &str = "compare the shadow table with the original table";

/// The way in which the two tables differ for one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RowDifference {
    /// Only the original table has the row.
    Missing,
    /// Only the shadow table has the row.
    Extra,
    /// This column of the shadow table has a wrong value.
    Column(String),
    /// This stored generated column got another value when the copy computed it again.
    Recomputed(String),
    /// The row violates the new foreign key that this text describes.
    Orphan(String),
}

impl fmt::Display for RowDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => write!(f, "is missing"),
            Self::Extra => write!(f, "does not exist in the original table"),
            Self::Column(name) => write!(f, "has a wrong value in {}", quote_name(name)),
            Self::Recomputed(name) => write!(f, "gets another value in {}", quote_name(name)),
            Self::Orphan(constraint) => write!(f, "violates {constraint}"),
        }
    }
}

/// The rows that differ, by key.
pub type RowDifferences = BTreeMap<Vec<KeyText>, RowDifference>;

/// The queries that compare a shadow table with its original. Each reads both tables at one point in time, and takes
/// no row locks.
#[derive(Clone, Debug)]
pub struct ShadowTableComparison {
    original: KeyedTable,
    shadow: KeyedTable,
    /// For each checked column of the shadow table, the condition that its value is wrong, and the result in that case.
    columns: Vec<(String, RowDifference)>,
    pub(super) orphan_checks: Vec<OrphanCheck>,
}

impl ShadowTableComparison {
    pub(super) fn new(
        (original, old): (&KeyedTable, &TableDefinition),
        (shadow, new): (&KeyedTable, &TableDefinition),
        clauses: &AlterClauses,
        allows_invalid_dates: bool,
        uses_copy_algorithm: bool,
    ) -> Self {
        let mut columns = Vec::new();
        // An in-place change keeps the values of stored generated columns, but the copy computes them again.
        let is_checked = |column: &&ColumnDefinition| {
            !column.is_generated || column.is_stored_generated && !uses_copy_algorithm
        };
        for column in new.columns.iter().filter(is_checked) {
            let copied = format!("{}.{}", shadow.name, quote_name(&column.name));
            let is_wrong = match source_column(column, old, clauses) {
                Ok(Some(source)) => CopiedColumn {
                    old: source,
                    new: column,
                    original: &format!("{}.{}", original.name, quote_name(&source.name)),
                    copied: &copied,
                    allows_invalid_dates,
                    uses_copy_algorithm,
                }
                .is_wrong(),
                // An expression may give another value each time.
                Ok(None) if column.has_default_expression || column.defaults_to_now => continue,
                Ok(None) if column.has_default => format!("NOT ({copied} <=> DEFAULT({copied}))"),
                Ok(None) if column.is_nullable => format!("{copied} IS NOT NULL"),
                // An implicit default, or a column that the cutover drops.
                Ok(None) | Err(_) => continue,
            };
            let difference = match column.is_generated {
                true => RowDifference::Recomputed(column.name.clone()),
                false => RowDifference::Column(column.name.clone()),
            };
            columns.push((is_wrong, difference));
        }
        // A wrong value also changes the columns that are generated from it, and must be reported as the cause.
        columns.sort_by_key(|(_, difference)| matches!(difference, RowDifference::Recomputed(_)));
        Self {
            original: original.clone(),
            shadow: shadow.clone(),
            columns,
            orphan_checks: Vec::new(),
        }
    }

    /// Starts a transaction in which all queries read the same snapshot. Commits any open transaction.
    ///
    /// # Errors
    /// Fails if the server rejects a statement.
    pub async fn begin_snapshot(session: &mut AdminSession) -> Result<(), AdminSessionError> {
        for sql in [
            "COMMIT",
            "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ",
            "START TRANSACTION WITH CONSISTENT SNAPSHOT",
        ] {
            session.execute(COMPARE_ACTION, sql).await?;
        }
        Ok(())
    }

    /// Compares about `rows` rows of the original table, from after the key `after` or from the first row. Does not
    /// find extra rows. Also returns the key of the last row, or `None` at the end of the table.
    ///
    /// # Errors
    /// Fails if the server rejects a query.
    pub async fn compare_range(
        &self,
        session: &mut AdminSession,
        after: Option<&[KeyText]>,
        rows: u64,
    ) -> Result<(RowDifferences, Option<Vec<KeyText>>), AdminSessionError> {
        let range = self.original.next_range(session, after, rows).await?;
        let differences = self.compare_where(session, &range.condition).await?;
        Ok((differences, range.last_key))
    }

    /// Compares the rows with the given keys. A key in the result may be spelled differently than in `keys`, but a
    /// row always gets the same spelling.
    ///
    /// # Errors
    /// Fails if the server rejects a query.
    pub async fn compare_keys(
        &self,
        session: &mut AdminSession,
        keys: &BTreeSet<Vec<KeyText>>,
    ) -> Result<RowDifferences, AdminSessionError> {
        let mut differences = RowDifferences::new();
        for condition in self.original.conditions_for(keys) {
            let found = self.compare_where(session, &condition).await?;
            differences.extend(found);
        }
        for condition in self.shadow.conditions_for(keys) {
            let sql = format!(
                "SELECT /*+ {} */ {} FROM {} WHERE {condition} AND {}",
                self.shadow.hints(),
                self.shadow.key_select_list(),
                left_join(&self.shadow, &self.original),
                has_no_match(&self.original),
            );
            for row in session.run(COMPARE_ACTION, &sql).await?.rows {
                differences.insert(self.shadow.read_key(&row), RowDifference::Extra);
            }
        }
        Ok(differences)
    }

    /// Finds the rows of the original table that match `condition`, and are missing or wrong in the shadow table.
    async fn compare_where(
        &self,
        session: &mut AdminSession,
        condition: &str,
    ) -> Result<RowDifferences, AdminSessionError> {
        let mut cases = format!("WHEN {} THEN -1", has_no_match(&self.shadow));
        let columns = self.columns.iter();
        let columns = columns.map(|(is_wrong, difference)| (is_wrong, difference.clone()));
        let orphans = self.orphan_checks.iter();
        let orphans = orphans.map(|check| {
            (
                &check.condition,
                RowDifference::Orphan(check.constraint.clone()),
            )
        });
        let tests: Vec<_> = columns.chain(orphans).collect();
        for (at, (is_wrong, _)) in tests.iter().enumerate() {
            cases.push_str(&format!(" WHEN {is_wrong} THEN {at}"));
        }
        let sql = format!(
            "SELECT /*+ {} */ {}, CASE {cases} END AS quorate_difference{} FROM {} WHERE {condition} \
             HAVING quorate_difference IS NOT NULL",
            self.original.hints(),
            self.original.key_select_list(),
            self.original.uncovered,
            left_join(&self.original, &self.shadow),
        );
        let mut differences = RowDifferences::new();
        for row in session.run(COMPARE_ACTION, &sql).await?.rows {
            let at = row.text(self.original.columns.len());
            let at = at.and_then(|at| at.parse::<usize>().ok());
            let difference = match at.and_then(|at| tests.get(at)) {
                Some((_, difference)) => difference.clone(),
                None => RowDifference::Missing,
            };
            differences.insert(self.original.read_key(&row), difference);
        }
        Ok(differences)
    }

    /// Counts the rows of the original table and of the shadow table. The query has no condition on the key, so it
    /// also counts any row that all ranges miss.
    ///
    /// # Errors
    /// Fails if the server rejects the query.
    pub async fn count_rows(
        &self,
        session: &mut AdminSession,
    ) -> Result<(u64, u64), AdminSessionError> {
        let sql = format!(
            "SELECT (SELECT COUNT(*) FROM {}), (SELECT COUNT(*) FROM {})",
            self.original.name, self.shadow.name
        );
        let result = session.run(COMPARE_ACTION, &sql).await?;
        let count = |at: usize| result.rows.first()?.text(at)?.parse::<u64>().ok();
        count(0)
            .zip(count(1))
            .ok_or(AdminSessionError::UnexpectedResponse {
                action: COMPARE_ACTION,
            })
    }
}

fn left_join(left: &KeyedTable, right: &KeyedTable) -> String {
    let columns = left.columns.iter().zip(&right.columns);
    let equalities: Vec<_> = columns
        .map(|((left, _), (right, _))| format!("{right} = {left}"))
        .collect();
    let on = equalities.join(" AND ");
    format!("{} LEFT JOIN {} ON {on}", left.source(), right.source())
}

/// Returns the condition that a left join has found no row in `right`.
fn has_no_match(right: &KeyedTable) -> String {
    // In a `WHERE` clause, `IS NULL` also matches a zero date, and may match the last `AUTO_INCREMENT` value.
    let first = right.columns.first();
    format!(
        "{} <=> NULL",
        first.map_or("NULL", |(name, _)| name.as_str())
    )
}
