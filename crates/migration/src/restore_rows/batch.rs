//! Compares a batch of restored rows with the live table, and writes those that need it in one transaction.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use quorate_mysql_wire::Row;

use super::columns::RestoredColumns;
use super::{RestoreRowsOptions, RestoreRowsReport};
use crate::initial_copy::connection::CopyConnection;

const ER_DUP_ENTRY: u16 = 1062;
const ER_READ_ONLY: u16 = 1290;
const ER_NO_REFERENCED_ROW: u16 = 1452;

/// A restored row, and the live row with its key.
type RowPair<'r> = (&'r Row, Option<Row>);

pub(super) struct BatchWriter<'a> {
    pub(super) live: CopyConnection,
    pub(super) columns: RestoredColumns,
    pub(super) options: &'a RestoreRowsOptions,
}

impl BatchWriter<'_> {
    /// After an error, the caller must drop the connection, which rolls the batch back.
    pub(super) async fn apply(
        &mut self,
        batch: &[Row],
        report: &mut RestoreRowsReport,
    ) -> anyhow::Result<()> {
        let inserts = self.options.revert.is_empty();
        let filter = self
            .options
            .only_if
            .as_ref()
            .map(|condition| format!("AND ({condition}\n)"))
            .unwrap_or_default();
        let pairs = self
            .pair(&batch.iter().collect::<Vec<_>>(), &filter)
            .await?;
        let mut rows = self.differing(&pairs);
        if inserts {
            report.skipped_rows += rows.len() as u64;
            rows = pairs
                .iter()
                .filter(|(_, live)| live.is_none())
                .map(|(row, _)| *row)
                .collect();
        } else {
            report.skipped_rows += pairs.iter().filter(|(_, live)| live.is_none()).count() as u64;
        }
        report.affected_rows += rows.len() as u64;
        if rows.is_empty() || !self.options.yes {
            return Ok(());
        }

        self.live.run("begin a transaction", "BEGIN").await?;
        if inserts {
            self.write(self.columns.insert_statement(&rows)).await?;
        }
        // A trigger may have changed the inserted rows, and the application those to revert.
        let pairs = self.pair(&rows, &format!("{filter} FOR UPDATE")).await?;
        let to_update = self.differing(&pairs);
        for row in &to_update {
            self.write(self.columns.update_statement(row)).await?;
        }
        let written = if inserts { rows } else { to_update };
        for (row, live) in self.pair(&written, "").await? {
            let different = self
                .columns
                .differences(row, &live.context("a trigger changes the primary key")?)
                .join(",");
            let advice = if inserts {
                "name them in --may-differ"
            } else {
                "leave them out"
            };
            ensure!(
                different.is_empty(),
                "these columns do not keep their restored values: {different}. Drop the trigger that sets them, or {advice}"
            );
        }
        self.live.run("commit the rows", "COMMIT").await?;
        report.written_rows += written.len() as u64;
        Ok(())
    }

    async fn write(&mut self, sql: Vec<u8>) -> anyhow::Result<()> {
        match self.live.run("write the rows", sql).await {
            Err(error) if error.has_code(&[ER_DUP_ENTRY]) => Err(error)
                .context("a newer row has the same unique value; exclude the old one with --where"),
            Err(error) if error.has_code(&[ER_NO_REFERENCED_ROW]) => Err(error)
                .context("restore the parent rows first, or pass --skip-foreign-key-checks"),
            Err(error) if error.has_code(&[ER_READ_ONLY]) => {
                Err(error).context("--write must be a read-write port")
            }
            result => Ok(result.map(drop)?),
        }
    }

    /// Looks up `rows` in the live table, with `suffix` at the end of the query.
    async fn pair<'r>(
        &mut self,
        rows: &[&'r Row],
        suffix: &str,
    ) -> anyhow::Result<Vec<RowPair<'r>>> {
        let (action, mut found) = ("read the rows", BTreeMap::new());
        if !rows.is_empty() {
            let keys: Vec<_> = rows
                .iter()
                .map(|row| self.columns.key_condition(row))
                .collect();
            let sql = format!(
                "{} WHERE ({}) {suffix}",
                self.columns.layout.select_on_source(false),
                keys.join(" OR ")
            );
            self.live.begin_rows(action, &sql).await?;
            while let Some(row) = self.live.next_row(action).await? {
                found.insert(self.columns.key(&row), row);
            }
        }
        Ok(rows
            .iter()
            .map(|row| (*row, found.remove(&self.columns.key(row))))
            .collect())
    }

    fn differing<'r>(&self, pairs: &[RowPair<'r>]) -> Vec<&'r Row> {
        let differs = |(row, live): &&RowPair<'r>| {
            live.as_ref()
                .is_some_and(|live| !self.columns.differences(row, live).is_empty())
        };
        pairs.iter().filter(differs).map(|(row, _)| *row).collect()
    }
}
