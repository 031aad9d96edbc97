//! Selects the transactions of one archive file that a restore needs, and checks that they are
//! intact.

use std::path::Path;

use chrono::{DateTime, Utc};
use quorate_types::GtidSet;

use super::TIME_RESOLUTION;
use crate::store::archive::ArchivedFile;
use crate::store::restore_target::RestoreTarget;
use crate::store::scan::{BinlogCorruption, BinlogTransactionRange, scan_past_corruption};

/// The part of one archive file that a restore needs.
pub(super) struct BinlogRangesToReplay {
    /// The file's transactions, up to the last one that the restore target includes.
    pub(super) spans: Vec<BinlogTransactionRange>,
    pub(super) problem: Option<ArchiveFileCorruption>,
}

/// Corruption in an archive file that prevents reaching the restore target.
pub(super) struct ArchiveFileCorruption {
    pub(super) message: String,
    /// The latest time that can be restored without the lost transactions.
    pub(super) safe_until: DateTime<Utc>,
}

impl BinlogRangesToReplay {
    /// Reads and checks the file, and selects its transactions up to the target `target`. `in_backup`
    /// holds the transactions in the backup, so losing those from the file is harmless.
    pub(super) fn scan(
        path: &Path,
        file: &ArchivedFile,
        target: RestoreTarget,
        in_backup: &GtidSet,
    ) -> anyhow::Result<Self> {
        let mut spans = Vec::new();
        let scan = scan_past_corruption(path, |span| spans.push(*span))?;
        let listed = file.gtids()?;
        let lost = listed.difference(&scan.gtids).difference(in_backup);
        let mut intact_count = spans.len();
        if let Some(damage) = &scan.damage {
            intact_count = spans.partition_point(|span| span.end <= damage.start_offset);
            // After corruption, trust only transactions that the catalog lists: the `.open` file
            // may have lost others unnoticed.
            spans.retain(|span| span.end <= damage.start_offset || listed.contains(span.gtid));
        }
        let needed_count = match target {
            RestoreTarget::Latest => spans.len(),
            RestoreTarget::Gtid(gtid) | RestoreTarget::Before(gtid) => {
                let last = spans.iter().position(|span| span.gtid == gtid);
                last.map_or(spans.len(), |last| last + 1)
            }
            RestoreTarget::Time(at) => {
                let is_included = |span: &BinlogTransactionRange| {
                    span.committed <= at || in_backup.contains(span.gtid)
                };
                spans
                    .iter()
                    .rposition(is_included)
                    .map_or(0, |last| last + 1)
            }
        };
        let safe_until = last_safe_time(
            file,
            scan.damage.as_ref(),
            spans.split_at(intact_count),
            in_backup,
        );
        let needs_lost = needed_count > intact_count
            || match target {
                RestoreTarget::Latest => true,
                RestoreTarget::Gtid(gtid) | RestoreTarget::Before(gtid) => lost.contains(gtid),
                RestoreTarget::Time(at) => at > safe_until,
            };
        let problem = (needs_lost && !lost.is_empty()).then(|| {
            let message = scan.damage.map(|damage| damage.to_string());
            let message = message.unwrap_or_else(|| format!("transactions {lost} are missing"));
            let message = format!("{} is corrupt: {message}", path.display());
            ArchiveFileCorruption {
                message,
                safe_until,
            }
        });
        spans.truncate(needed_count);
        // The excluded transaction counted as needed, so that damage just before it is noticed.
        spans.pop_if(|last| target == RestoreTarget::Before(last.gtid));
        Ok(Self { spans, problem })
    }
}

/// Returns the latest time that precedes the corrupt transaction and all later ones that are not in
/// the backup, as far as their commit times are readable.
fn last_safe_time(
    file: &ArchivedFile,
    damage: Option<&BinlogCorruption>,
    (intact_count, after_damage): (&[BinlogTransactionRange], &[BinlogTransactionRange]),
    in_backup: &GtidSet,
) -> DateTime<Utc> {
    let damaged = damage.and_then(|damage| damage.committed);
    let safe_until = match (damaged, intact_count.last()) {
        (Some(committed), _) => committed - TIME_RESOLUTION,
        (None, Some(last)) => last.committed,
        (None, None) => file.first - TIME_RESOLUTION,
    };
    let after_damage = after_damage
        .iter()
        .filter(|span| !in_backup.contains(span.gtid));
    let next = after_damage
        .map(|span| span.committed - TIME_RESOLUTION)
        .min();
    next.map_or(safe_until, |next| safe_until.min(next))
}
