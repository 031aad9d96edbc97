//! Passes over the restored rows, in batches.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use anyhow::bail;
use quorate_client::output::progress::{ProgressMeter, ProgressTotal, ProgressUnit};
use quorate_mysql_wire::Row;

use super::RestoreRowsReport;
use super::batch::{BatchOutcome, BatchWriter};
use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::zone_dependence::CheckedRows;

const BATCH_ROWS: usize = 200;
const BATCH_BYTES: usize = 256 << 10;

/// The work that a pass does for each batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PassAction {
    /// Compares the rows, and checks the time zone for those that would be written.
    Check,
    /// Checks the time zone for all rows, because the live table was dropped.
    CheckAll,
    Write,
}

#[derive(Default)]
struct PassTotals {
    report: RestoreRowsReport,
    /// A hash of the key of each row whose unique value another row has.
    blocked: BTreeSet<u64>,
    /// The server's error for one of the blocked rows.
    conflict: String,
}

pub(super) struct RowPasses<'a> {
    /// The session that streams the restored rows.
    pub(super) reader: CopyConnection,
    /// A second session on the restored data.
    pub(super) checker: CopyConnection,
    pub(super) writer: BatchWriter<'a>,
}

impl RowPasses<'_> {
    /// Counts the rows without writing any. Fails if the time zone would change them.
    pub(super) async fn check(&mut self, table_exists: bool) -> anyhow::Result<RestoreRowsReport> {
        let action = match table_exists {
            true => PassAction::Check,
            false => PassAction::CheckAll,
        };
        Ok(self.run(action, "", None).await?.report)
    }

    /// Restores the rows. After `SET position = position - 1`, a row gets its unique value back only once its neighbour
    /// has given it up, so further passes go through the blocked rows by these values, in both directions, while that helps.
    pub(super) async fn write(&mut self) -> anyhow::Result<RestoreRowsReport> {
        let mut last = self.run(PassAction::Write, "", None).await?;
        let mut report = std::mem::take(&mut last.report);
        let (mut direction, mut idle_passes) = ("DESC", 0);
        while !last.blocked.is_empty() {
            if idle_passes == 2 {
                bail!(
                    "stopped after writing {} rows: {} rows were not reverted, because other rows have their unique \
                     values now ({}). Give those rows unused values, and repeat the command",
                    report.written_rows,
                    last.blocked.len(),
                    last.conflict
                );
            }
            let order = self.writer.columns.order_by_unique_values(direction);
            // A sort fails unless its buffer holds several rows. The server allocates only what it needs.
            self.reader.set("sort_buffer_size=1073741824").await?;
            let blocked = std::mem::take(&mut last.blocked);
            last = self.run(PassAction::Write, &order, Some(&blocked)).await?;
            report.written_rows += last.report.written_rows;
            idle_passes = if last.blocked == blocked {
                idle_passes + 1
            } else {
                0
            };
            direction = if direction == "ASC" { "DESC" } else { "ASC" };
        }
        Ok(report)
    }

    fn key_hash(&self, row: &Row) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.writer.columns.key_condition(row).hash(&mut hasher);
        hasher.finish()
    }

    /// With `only`, skips all other rows, which the application may have changed since they were restored.
    async fn run(
        &mut self,
        action: PassAction,
        order: &str,
        only: Option<&BTreeSet<u64>>,
    ) -> anyhow::Result<PassTotals> {
        let (read, options) = ("read the rows", self.writer.options);
        let condition = options.condition.as_deref().unwrap_or("TRUE");
        let select = self.writer.columns.select_restored();
        self.reader.set_time_zone(options.condition_zone()).await?;
        let sql = format!("{select} WHERE ({condition}\n) {order}");
        self.reader.begin_rows(read, &sql).await?;
        let (mut totals, mut progress) = (
            PassTotals::default(),
            ProgressMeter::new(ProgressUnit::Rows),
        );
        let mut next = self.reader.next_row(read).await?;
        while next.is_some() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            // A large row is a batch of its own, so that it may fill a packet.
            while let Some(row) = next.take_if(|row| {
                bytes += row
                    .0
                    .iter()
                    .flatten()
                    .map(|value| value.len())
                    .sum::<usize>();
                batch.is_empty() || batch.len() < BATCH_ROWS && bytes <= BATCH_BYTES
            }) {
                batch.push(row);
                next = self.reader.next_row(read).await?;
            }
            batch.retain(|row| only.is_none_or(|only| only.contains(&self.key_hash(row))));
            let processed = self.process(action, &batch, &mut totals).await;
            processed.map_err(|error| match totals.report.written_rows {
                0 => error,
                rows => error.context(format!("stopped after writing {rows} rows")),
            })?;
            progress.update(
                totals.report.restored_rows,
                ProgressTotal::Unknown,
                |amount| format!("compared {amount}"),
            );
        }
        Ok(totals)
    }

    async fn process(
        &mut self,
        action: PassAction,
        batch: &[Row],
        totals: &mut PassTotals,
    ) -> anyhow::Result<()> {
        let outcome = match action {
            PassAction::CheckAll => BatchOutcome::default(),
            _ => {
                self.writer
                    .apply(batch, action == PassAction::Write)
                    .await?
            }
        };
        let affected = outcome
            .affected
            .unwrap_or_else(|| (0..batch.len()).collect());
        let (report, columns) = (&mut totals.report, self.writer.columns);
        if action != PassAction::Write && !affected.is_empty() {
            let keys = affected.iter().map(|at| columns.key_condition(&batch[*at]));
            let filter = format!("WHERE {}", keys.collect::<Vec<_>>().join(" OR "));
            let table = (&columns.layout.name, &columns.layout.zone_dependence);
            let verified =
                self.writer
                    .zone
                    .verify(&mut self.checker, table, CheckedRows::Batch(&filter));
            let note = verified
                .await?
                .filter(|note| !report.warnings.contains(note));
            report.warnings.extend(note);
        }
        report.restored_rows += batch.len() as u64;
        report.affected_rows += affected.len() as u64;
        report.skipped_rows += outcome.skipped_rows;
        report.written_rows += outcome.written.len() as u64;
        for (at, conflict) in outcome.blocked {
            totals.blocked.insert(self.key_hash(&batch[at]));
            totals.conflict = conflict;
        }
        Ok(())
    }
}
