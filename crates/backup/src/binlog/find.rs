//! `quorate binlog find`: searches the archive for the transactions that changed a table.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use chrono::{DateTime, TimeDelta, Utc};
use quorate_binlog::{
    ChangeTrackedTable, ChangedKeyScanner, ChangedRowCounts, XaOrUntrackedStatement,
};
use quorate_client::output::json::OutputArgs;
use quorate_client::output::progress::{ProgressMeter, ProgressTotal, ProgressUnit};
use quorate_client::output::table::format_table;
use quorate_client::output::time::{format_time, now};
use quorate_client::table_name::TableName;
use quorate_types::parse_duration;
use serde::Serialize;

use crate::store::BackupStore;
use crate::store::archive::{ArchiveCatalog, ArchiveWatermark};
use crate::store::restore_target::RestoreTarget;
use crate::store::scan::{BinlogTransactionRange, scan_past_corruption};

const READ_BYTES: usize = 1 << 20;
const STATEMENT_CHARS_MAX: usize = 80;
const XA_NOTE: &str = "XA PREPARE, which may have been rolled back";

/// Find the archived transactions that changed a table, such as a DELETE by mistake.
///
/// If there are more than --limit, lists statements such as DROP TABLE, and the transactions that deleted or updated the
/// most rows. Rows that a foreign key cascade changed are not counted. Pass a GTID to `quorate restore --before`.
#[derive(Debug, clap::Args)]
pub struct FindArgs {
    /// The directory that `quorate archive` writes to, or one cluster's subdirectory of it.
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
    /// The table to search for.
    #[arg(long, value_name = "DATABASE.TABLE")]
    table: TableName,
    /// The start of the period: an age such as 2h, or a time such as "2026-12-21 10:30".
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = parse_time)]
    since: DateTime<Utc>,
    /// The end of the period, in the same form [default: the end of the archive].
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<DateTime<Utc>>,
    /// The number of transactions to list.
    #[arg(long, value_name = "N", default_value_t = 20)]
    limit: usize,
    #[command(flatten)]
    output: OutputArgs,
}

fn parse_time(text: &str) -> anyhow::Result<DateTime<Utc>> {
    if let Some(age) = parse_duration(text) {
        return now()
            .checked_sub_signed(TimeDelta::from_std(age)?)
            .context("too long ago");
    }
    match RestoreTarget::parse(text) {
        Ok((RestoreTarget::Time(at), _)) => Ok(at),
        _ => bail!("expected an age such as 2h, or a time such as \"2026-12-21 10:30 UTC\""),
    }
}

#[derive(Serialize)]
struct FoundTransaction {
    gtid: String,
    committed_at: DateTime<Utc>,
    inserted: u64,
    updated: u64,
    deleted: u64,
    statement: Option<String>,
}

#[derive(Serialize)]
struct FindReport {
    transactions: Vec<FoundTransaction>,
    total: u64,
    archive_complete_until: Option<DateTime<Utc>>,
}

impl FindReport {
    fn format(&self) -> String {
        let rows = self.transactions.iter().map(|found| {
            let counts = [
                (found.deleted, "deleted"),
                (found.updated, "updated"),
                (found.inserted, "inserted"),
            ];
            let changes = counts
                .iter()
                .filter(|(count, _)| *count > 0)
                .map(|(count, verb)| format!("{count} {verb}"));
            let statement = found
                .statement
                .iter()
                .map(|text| text.replace(char::is_control, " "));
            [
                format_time(found.committed_at),
                found.gtid.clone(),
                changes.chain(statement).collect::<Vec<_>>().join(", "),
            ]
        });
        let mut text = match self.total {
            0 => "No transaction changed this table in the period. Its name is case-sensitive.\n"
                .to_owned(),
            _ => format_table(["TIME", "GTID", "CHANGE"], rows),
        };
        if self.total > self.transactions.len() as u64 {
            text += &format!(
                "These are the largest of {}. For others, use --since, --until or --limit.\n",
                self.total
            );
        }
        text.extend(
            self.archive_complete_until
                .map(|at| format!("The archive reaches {}.\n", format_time(at))),
        );
        text
    }
}

/// The most destructive transactions so far, in bounded memory.
#[derive(Default)]
struct LargestTransactions {
    /// The key is whether it is a statement, its deleted and updated rows, and its number in the order of the archive.
    ranked: BTreeMap<(bool, u64, u64), FoundTransaction>,
    total: u64,
}

pub fn find(args: &FindArgs) -> anyhow::Result<()> {
    let (store, _read_lock) = BackupStore::open_locked(|| BackupStore::find_one(&args.from), None)?;
    ensure!(
        store.archive.is_dir(),
        "{} has no archive",
        store.dir.display()
    );
    let watermark = ArchiveWatermark::read(&store.archive);
    let mut files = ArchiveCatalog::read_live(&store.archive)?.files;
    files.retain(|file| {
        file.latest >= args.since
            && args
                .until
                .is_none_or(|until| file.earliest(&store.archive) <= until)
    });
    let (mut progress, mut read) = (ProgressMeter::new(ProgressUnit::Bytes), 0);
    let total = ProgressTotal::Exact(files.iter().map(|file| file.bytes).sum());
    let mut largest = LargestTransactions::default();
    for file in &files {
        let path = file.path(&store.archive);
        search_file(args, &path, file.bytes, &mut largest)
            .with_context(|| format!("failed to search {}", path.display()))?;
        read += file.bytes;
        progress.update(read, total, |amount| format!("searched {amount}"));
    }
    let in_order: BTreeMap<_, _> = largest
        .ranked
        .into_iter()
        .map(|((.., number), found)| (number, found))
        .collect();
    let report = FindReport {
        transactions: in_order.into_values().collect(),
        total: largest.total,
        archive_complete_until: watermark.map(|mark| mark.at),
    };
    args.output.print(&report, FindReport::format)
}

/// Searches a file, which may still be growing beyond its `listed_bytes`.
fn search_file(
    args: &FindArgs,
    path: &Path,
    listed_bytes: u64,
    largest: &mut LargestTransactions,
) -> anyhow::Result<()> {
    let (file, mut spans) = (File::open(path)?, Vec::new());
    let period = args.since..=args.until.unwrap_or(DateTime::<Utc>::MAX_UTC);
    let scan = scan_past_corruption(path, |span| {
        spans.extend(period.contains(&span.committed).then_some(*span))
    })?;
    if let Some(damage) = scan
        .damage
        .filter(|damage| damage.start_offset < listed_bytes)
    {
        eprintln!("warning: {} is corrupt {damage}", path.display());
    }
    let TableName { schema, name } = args.table.clone();
    let table = ChangeTrackedTable {
        schema,
        name,
        column_count: 0,
        key_columns: Vec::new(),
    };
    for span in &spans {
        if let Some(found) = read_changes(&file, span, &table)? {
            largest.total += 1;
            largest.ranked.insert(
                (
                    found.statement.as_ref().is_some_and(|text| text != XA_NOTE),
                    found.deleted + found.updated,
                    largest.total,
                ),
                found,
            );
            if largest.ranked.len() > args.limit {
                largest.ranked.pop_first();
            }
        }
    }
    Ok(())
}

fn read_changes(
    file: &File,
    span: &BinlogTransactionRange,
    table: &ChangeTrackedTable,
) -> anyhow::Result<Option<FoundTransaction>> {
    let mut scanner = ChangedKeyScanner::counting(table, span.algorithm);
    for start in (span.start..span.end).step_by(READ_BYTES) {
        let mut bytes = vec![0; READ_BYTES.min(usize::try_from(span.end - start)?)];
        file.read_exact_at(&mut bytes, start)?;
        scanner.push(&bytes)?;
    }
    let ChangedRowCounts {
        inserted,
        updated,
        deleted,
    } = scanner.counts();
    let statement = match scanner.into_side_effect() {
        Some(XaOrUntrackedStatement::UntrackedStatement(text)) => {
            Some(text.chars().take(STATEMENT_CHARS_MAX).collect())
        }
        Some(XaOrUntrackedStatement::XaPrepare(_)) if inserted + updated + deleted > 0 => {
            Some(XA_NOTE.to_owned())
        }
        _ => None,
    };
    let has_changes = statement.is_some() || inserted + updated + deleted > 0;
    Ok(has_changes.then(|| FoundTransaction {
        gtid: span.gtid.to_string(),
        committed_at: span.committed,
        inserted,
        updated,
        deleted,
        statement,
    }))
}
