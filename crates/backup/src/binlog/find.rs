//! `quorate binlog find`: searches the archive for the transactions that changed a table.

mod ranking;
mod report;
mod unsearched;

use std::fs::File;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use chrono::{DateTime, TimeDelta, Utc};
use quorate_binlog::{
    ChangeTrackedTable, ChangedKeyScanner, ChangedRowCounts, EquivalentAlter,
    HIDDEN_COPY_THREAD_ID, XaOrUntrackedStatement,
};
use quorate_client::output::json::OutputArgs;
use quorate_client::output::progress::{ProgressMeter, ProgressTotal, ProgressUnit};
use quorate_client::output::time::now;
use quorate_client::table_name::TableName;
use quorate_types::parse_duration;

use self::ranking::{FoundTransaction, Ranking, RowCounts};
use self::report::FindReport;
use self::unsearched::{UnsearchedPeriod, UnsearchedReason};
use crate::store::BackupStore;
use crate::store::archive::{ArchiveCatalog, ArchiveWatermark, OPEN_SUFFIX};
use crate::store::restore_target::RestoreTarget;
use crate::store::scan::{BinlogTransactionRange, ForwardReader, scan_past_corruption};

const READ_BYTES: usize = 1 << 20;
const STATEMENT_CHARS_MAX: usize = 200;
const XA_NOTE: &str = "XA PREPARE, which may have been rolled back";

/// Find the archived transactions that changed a table, such as a DELETE by mistake.
///
/// If there are more than --limit, similar transactions become one entry with the first one's GTID, and the list keeps
/// statements such as DROP TABLE and the entries that deleted or updated the most rows. Rows that a foreign key cascade
/// changed are not counted. Pass a GTID to `quorate restore --before`.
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
    /// The number of entries to list.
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

impl FindArgs {
    fn period(&self) -> RangeInclusive<DateTime<Utc>> {
        self.since..=self.until.unwrap_or(DateTime::<Utc>::MAX_UTC)
    }
}

/// The search for one spelling of the table's name.
struct TableSearch {
    table: ChangeTrackedTable,
    ranking: Ranking,
    has_rows: bool,
}

impl TableSearch {
    /// With `lower_case_table_names`, the row events have the name in lowercase. An archive does not record that setting.
    fn for_spellings(args: &FindArgs) -> Vec<Self> {
        let TableName { schema, name } = &args.table;
        let mut names = vec![
            (schema.clone(), name.clone()),
            (schema.to_lowercase(), name.to_lowercase()),
        ];
        names.dedup();
        let search = |(schema, name)| Self {
            table: ChangeTrackedTable {
                schema,
                name,
                column_count: 0,
                key_columns: Vec::new(),
            },
            ranking: Ranking::new(args.limit),
            has_rows: false,
        };
        names.into_iter().map(search).collect()
    }
}

pub fn find(args: &FindArgs) -> anyhow::Result<()> {
    let (store, _read_lock) = BackupStore::open_locked(|| BackupStore::find_one(&args.from), None)?;
    ensure!(
        store.archive.is_dir(),
        "{} has no archive",
        store.dir.display()
    );
    let end = ArchiveWatermark::read(&store.archive).map(|mark| mark.at);
    let (period, mut open_spans) = (args.period(), Vec::new());
    let catalog = ArchiveCatalog::read_live_with(&store.archive, |span| {
        open_spans.extend(period.contains(&span.committed).then_some(*span));
    })?;
    // The catalog's scan of the open file is reused, unless it ended early.
    let is_end_intact = catalog.damage_at_end.is_none();
    let mut unsearched =
        UnsearchedPeriod::outside_of(&catalog, &store.archive, &period, end.unwrap_or_else(now))?;
    let mut files = catalog.files;
    files.retain(|file| {
        file.latest >= args.since
            && args
                .until
                .is_none_or(|until| file.earliest(&store.archive) <= until)
    });
    let (mut progress, mut read) = (ProgressMeter::new(ProgressUnit::Bytes), 0);
    let total = ProgressTotal::Exact(files.iter().map(|file| file.bytes).sum());
    let mut searches = TableSearch::for_spellings(args);
    for file in &files {
        let path = file.path(&store.archive);
        let known_spans =
            (is_end_intact && file.name.ends_with(OPEN_SUFFIX)).then_some(&open_spans[..]);
        let obstacle = search_file(args, &path, file.bytes, known_spans, &mut searches)
            .with_context(|| format!("failed to search {}", path.display()))?;
        unsearched.extend(obstacle.and_then(|reason| {
            UnsearchedPeriod::within(&period, file.earliest(&store.archive)..=file.latest, reason)
        }));
        read += file.bytes;
        progress.update(read, total, |amount| format!("searched {amount}"));
    }
    let number = searches
        .iter()
        .position(|search| search.has_rows)
        .unwrap_or(0);
    let TableSearch { table, ranking, .. } = searches.swap_remove(number);
    if number > 0 {
        eprintln!(
            "The servers log this table as {}.{}",
            table.schema, table.name
        );
    }
    let report = FindReport::new(ranking.finish(), args.since, unsearched, end);
    args.output.print(&report, FindReport::format)
}

/// Searches a file, which may still be growing beyond its `listed_bytes`. Returns why some of it could not be read.
fn search_file(
    args: &FindArgs,
    path: &Path,
    listed_bytes: u64,
    known_spans: Option<&[BinlogTransactionRange]>,
    searches: &mut Vec<TableSearch>,
) -> anyhow::Result<Option<UnsearchedReason>> {
    if !path.try_exists()? {
        return Ok(Some(UnsearchedReason::MissingFile));
    }
    let (file, mut spans) = (File::open(path)?, Vec::new());
    let (period, mut damage) = (args.period(), None);
    if known_spans.is_none() {
        let scan = scan_past_corruption(path, |span| {
            spans.extend(period.contains(&span.committed).then_some(*span));
        })?;
        damage = scan
            .damage
            .filter(|damage| damage.start_offset < listed_bytes);
    }
    if let Some(damage) = &damage {
        eprintln!("warning: {} is corrupt {damage}", path.display());
    }
    let mut reader = ForwardReader::new(&file);
    for span in known_spans.unwrap_or(&spans) {
        for search in searches.iter_mut() {
            if let Some(found) = read_changes(&mut reader, span, &search.table)? {
                search.has_rows |=
                    found.rows.inserted + found.rows.updated + found.rows.deleted > 0;
                search.ranking.add(found);
            }
        }
        if searches[0].has_rows {
            searches.truncate(1);
        }
    }
    Ok(damage.map(|_| UnsearchedReason::CorruptFile))
}

fn read_changes(
    reader: &mut ForwardReader<'_>,
    span: &BinlogTransactionRange,
    table: &ChangeTrackedTable,
) -> anyhow::Result<Option<FoundTransaction>> {
    let mut scanner = ChangedKeyScanner::counting(table, span.algorithm);
    for start in (span.start..span.end).step_by(READ_BYTES) {
        scanner.push(&reader.read(start, READ_BYTES.min(usize::try_from(span.end - start)?))?)?;
    }
    let ChangedRowCounts {
        inserted,
        updated,
        deleted,
    } = scanner.counts();
    let connection_id = scanner.writer_of(&table.schema);
    let side_effect = scanner.into_side_effect();
    let is_uncounted = matches!(
        side_effect,
        Some(XaOrUntrackedStatement::UntrackedStatement(_))
    );
    let statement = match side_effect {
        Some(XaOrUntrackedStatement::UntrackedStatement(text)) => {
            // An online schema change ends with a `RENAME TABLE` that carries the user's statement.
            let online = EquivalentAlter::from_comment(text.as_bytes());
            let online = online.filter(|_| connection_id == Some(HIDDEN_COPY_THREAD_ID));
            let text = online.map_or(text, |alter| alter.text);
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
        rows: RowCounts {
            inserted,
            updated,
            deleted,
        },
        statement,
        is_uncounted,
        connection_id,
    }))
}
