//! The metadata of a binlog archive: the catalog of its files (`archive.json`), the `binlog.index`
//! for MySQL's tools, and the watermark up to which it is complete.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use chrono::{DateTime, Utc};
use quorate_types::GtidSet;
use serde::{Deserialize, Serialize};

use super::scan::{BinlogFileScanResult, BinlogTransactionRange, scan_binlog};
use crate::store::parse_gtid_set;

/// Lock file held by the only process that may write to the archive.
pub(crate) const ARCHIVE_LOCK_FILE: &str = "archive.lock";
const CATALOG_FILE: &str = "archive.json";
/// File that lists the archive's binlog files in order, for MySQL's own tools.
const INDEX_FILE: &str = "binlog.index";
/// File with the time up to which the archive is complete, as plain text for operators. It is
/// rewritten every second.
const WATERMARK_TEXT_FILE: &str = "reached";
/// File with the watermark time and its GTID set. The set reveals when the newest transactions are
/// missing from a copy of the archive.
const WATERMARK_JSON_FILE: &str = "reached.json";
const BINLOG_PREFIX: &str = "binlog.";
/// Suffix of the binlog file that is currently being written.
pub(crate) const OPEN_SUFFIX: &str = ".open";
const CATALOG_FORMAT: u32 = 1;

/// The catalog of an archive's binlog files, oldest first, as stored in `archive.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ArchiveCatalog {
    format: u32,
    /// GTIDs that the archive need not contain. It skipped ahead to a backup with this set, because
    /// the nodes had purged the transactions that it needed next.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    left_out: String,
    pub(crate) files: Vec<ArchivedFile>,
    /// A description of corruption in the newest file. In the `.open` file, this may just be a
    /// transaction that is still being written.
    #[serde(skip)]
    pub(crate) damage_at_end: Option<String>,
}

/// The catalog entry of one binlog file in the archive. A closed file is complete and never
/// changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ArchivedFile {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    /// The GTID set that precedes this file (its `Previous_gtids` event).
    pub(crate) before: String,
    pub(crate) gtid_set: String,
    pub(crate) first: DateTime<Utc>,
    pub(crate) latest: DateTime<Utc>,
    /// The earliest commit time in the file. Catalogs written by version 0.2.0 and older do not
    /// have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    earliest: Option<DateTime<Utc>>,
}

impl ArchivedFile {
    /// Builds a catalog entry from a scan of the file. Returns `None` if the file has no complete
    /// transaction.
    pub(crate) fn new(name: String, scan: &BinlogFileScanResult) -> Option<Self> {
        Some(Self {
            name,
            bytes: scan.end,
            before: scan.previous_gtids.to_string(),
            gtid_set: scan.gtids.to_string(),
            first: scan.first_commit?,
            latest: scan.latest_commit?,
            earliest: scan.earliest_commit,
        })
    }

    /// Returns the earliest commit time in the file, which need not be that of the first
    /// transaction. Scans the file if the catalog does not have this value.
    pub(crate) fn earliest(&self, dir: &Path) -> DateTime<Utc> {
        let read = || scan_binlog(&self.path(dir), |_| ()).ok()?.earliest_commit;
        self.earliest.or_else(read).unwrap_or(self.first)
    }

    /// Returns the file's current path, allowing for an `.open` file that has been renamed since it
    /// was listed.
    pub(crate) fn path(&self, dir: &Path) -> PathBuf {
        current_path(&dir.join(&self.name))
    }

    pub(crate) fn previous_gtids(&self) -> anyhow::Result<GtidSet> {
        parse_gtid_set(&self.before)
    }

    pub(crate) fn gtids(&self) -> anyhow::Result<GtidSet> {
        parse_gtid_set(&self.gtid_set)
    }
}

impl ArchiveCatalog {
    /// Reads the catalog as it was last saved. Returns an empty one if the file does not exist.
    fn read_saved(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join(CATALOG_FILE);
        let text = match std::fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Ok(Self {
                    format: CATALOG_FORMAT,
                    left_out: String::new(),
                    files: Vec::new(),
                    damage_at_end: None,
                });
            }
            text => text.with_context(|| format!("failed to read {}", path.display()))?,
        };
        let catalog: Self = serde_json::from_slice(&text).with_context(|| {
            format!(
                "archive catalog {} is corrupt: delete it, and it will be rebuilt",
                path.display()
            )
        })?;
        ensure!(
            catalog.format == CATALOG_FORMAT,
            "archive catalog {} was written by a newer version of Quorate",
            path.display()
        );
        Ok(catalog)
    }

    /// Reads the catalog and adds files that were closed after it was last saved. Fails if one of
    /// those is corrupt.
    pub(crate) fn read(dir: &Path) -> anyhow::Result<Self> {
        let (catalog, damaged) = Self::read_with_unlisted(dir)?;
        match damaged {
            Some(damaged) => bail!("{damaged}"),
            None => Ok(catalog),
        }
    }

    /// Reads the catalog and adds closed files that it does not list yet. Also returns a
    /// description of the first corrupt one among them.
    fn read_with_unlisted(dir: &Path) -> anyhow::Result<(Self, Option<String>)> {
        let mut catalog = Self::read_saved(dir)?;
        let mut unlisted = closed_file_numbers(dir)?;
        unlisted.retain(|number| *number > catalog.last_number());
        let mut damaged = None;
        for number in unlisted {
            let path = dir.join(file_name(number));
            let scan = scan_binlog(&path, |_| ())?;
            ensure!(
                scan.first_commit.is_some() || scan.damage.is_some(),
                "{} contains no transactions, so it does not belong to this archive",
                path.display()
            );
            catalog.add_scanned(file_name(number), &path, &scan)?;
            damaged = damaged.or_else(|| catalog.damage_at_end.clone());
        }
        Ok((catalog, damaged))
    }

    /// Reads the catalog for a read-only user. The result includes unlisted closed files, the
    /// complete transactions of the `.open` file, and pruned files that were copied back. It is
    /// empty if there is no archive.
    pub(crate) fn read_live(dir: &Path) -> anyhow::Result<Self> {
        Self::read_live_with(dir, |_| ())
    }

    /// Like [`Self::read_live`], and calls `on_open_transaction` for each transaction of the `.open` file.
    pub(crate) fn read_live_with(
        dir: &Path,
        on_open_transaction: impl FnMut(&BinlogTransactionRange),
    ) -> anyhow::Result<Self> {
        if !dir.is_dir() {
            return Self::read_saved(dir);
        }
        let (mut catalog, _) = Self::read_with_unlisted(dir)?;
        let name = catalog.next_name() + OPEN_SUFFIX;
        let path = dir.join(&name);
        match scan_binlog(&path, on_open_transaction) {
            // The last transaction may still be in the process of being written, so only complete
            // ones count.
            Ok(scan) => catalog.add_scanned(name, &path, &scan)?,
            // The archiver may have just closed and renamed the file, so list the files again.
            Err(error) if is_not_found(&error) => (catalog, _) = Self::read_with_unlisted(dir)?,
            Err(error) => return Err(error),
        }
        catalog.add_older(dir)?;
        Ok(catalog)
    }

    fn add_scanned(
        &mut self,
        name: String,
        path: &Path,
        scan: &BinlogFileScanResult,
    ) -> anyhow::Result<()> {
        let damage = scan.damage.as_ref();
        let damage = damage.map(|damage| format!("{} is corrupt {damage}", path.display()));
        if let Some(file) = ArchivedFile::new(name, scan) {
            if self.damage_at_end.is_some()
                && let Some(last) = self.files.last_mut()
            {
                // This file's previous GTIDs show which transactions the corrupt file before it
                // contained.
                last.gtid_set = scan
                    .previous_gtids
                    .difference(&last.previous_gtids()?)
                    .to_string();
            }
            self.files.push(file);
            self.damage_at_end = damage;
        } else if damage.is_some() {
            self.damage_at_end = damage;
        }
        Ok(())
    }

    /// Adds files older than the first catalog entry, which were pruned and later copied back.
    fn add_older(&mut self, dir: &Path) -> anyhow::Result<()> {
        let first = self
            .files
            .first()
            .and_then(|file| parse_file_number(&file.name));
        let mut older = closed_file_numbers(dir)?;
        older.retain(|number| first.is_some_and(|first| *number < first));
        let files = older.into_iter().map(file_name).filter_map(|name| {
            let scan = scan_binlog(&dir.join(&name), |_| ()).ok()?;
            ArchivedFile::new(name, &scan)
        });
        self.files.splice(..0, files.collect::<Vec<_>>());
        Ok(())
    }

    /// Removes the leading entries whose files were deleted, provided that the previous GTIDs of
    /// the remaining files still cover them. Returns true if any entry was removed.
    pub(crate) fn remove_deleted_entries(&mut self, dir: &Path) -> anyhow::Result<bool> {
        let is_deleted = |file: &&ArchivedFile| {
            let exists = dir.join(&file.name).try_exists();
            exists.is_ok_and(|exists| !exists)
        };
        let deleted = self.files.iter().take_while(is_deleted).count();
        // Always keep the last entry, which records where archiving resumes.
        let deleted = deleted.min(self.files.len().saturating_sub(1));
        if deleted == 0 {
            return Ok(false);
        }
        let mut rest = self.clone();
        rest.files.drain(..deleted);
        let same_gtids = rest.executed()? == self.executed()?;
        if same_gtids {
            *self = rest;
        }
        Ok(same_gtids)
    }

    /// Returns the GTID set that the archive skipped over, which no file needs to contain.
    pub(crate) fn skipped(&self) -> anyhow::Result<GtidSet> {
        parse_gtid_set(&self.left_out)
    }

    /// Records `gtids` as skipped: the archive will not fetch any of them.
    pub(crate) fn skip(&mut self, gtids: &GtidSet) -> anyhow::Result<()> {
        let mut skipped = self.skipped()?;
        skipped.union(gtids);
        self.left_out = skipped.to_string();
        Ok(())
    }

    /// Returns every GTID that the archive no longer needs to fetch: those in its files, those
    /// before them, and the skipped ones.
    pub(crate) fn executed(&self) -> anyhow::Result<GtidSet> {
        let mut executed = self.skipped()?;
        for file in &self.files {
            executed.union(&file.previous_gtids()?);
            executed.union(&file.gtids()?);
        }
        Ok(executed)
    }

    fn last_number(&self) -> u64 {
        let last = self.files.last();
        last.and_then(|file| parse_file_number(&file.name))
            .unwrap_or(0)
    }

    pub(crate) fn next_name(&self) -> String {
        file_name(self.last_number() + 1)
    }

    pub(crate) fn open_path(&self, dir: &Path) -> PathBuf {
        dir.join(self.next_name() + OPEN_SUFFIX)
    }

    /// Writes the catalog and then `binlog.index`. The catalog comes first because it is
    /// authoritative and the index is derived from it.
    pub(crate) fn save(&self, dir: &Path) -> anyhow::Result<()> {
        let text = serde_json::to_vec_pretty(self)?;
        // An operator may have deleted old files to free disk space.
        let existing = self
            .files
            .iter()
            .filter(|file| dir.join(&file.name).exists());
        let index: String = existing.map(|file| format!("./{}\n", file.name)).collect();
        write_atomically(dir, CATALOG_FILE, &text)?;
        write_atomically(dir, INDEX_FILE, index.as_bytes())
    }
}

fn write_atomically(dir: &Path, name: &str, text: &[u8]) -> anyhow::Result<()> {
    let replaced = quorate_mysqld::replace_file(dir, name, &format!("{name}.new"), text);
    replaced.with_context(|| format!("failed to write {}", dir.join(name).display()))
}

fn file_name(number: u64) -> String {
    format!("{BINLOG_PREFIX}{number:06}")
}

/// Parses the sequence number from the name of a closed archive file. Returns `None` for any other
/// name.
pub(crate) fn parse_file_number(name: &str) -> Option<u64> {
    name.strip_prefix(BINLOG_PREFIX)?.parse().ok()
}

fn is_not_found(error: &anyhow::Error) -> bool {
    let cause = error.downcast_ref::<std::io::Error>();
    cause.is_some_and(|cause| cause.kind() == std::io::ErrorKind::NotFound)
}

/// Returns the sequence numbers of the closed archive files in `dir`, in ascending order.
fn closed_file_numbers(dir: &Path) -> anyhow::Result<Vec<u64>> {
    let names = super::sorted_entry_names(dir)?;
    let mut numbers: Vec<_> = names
        .iter()
        .filter_map(|name| parse_file_number(name))
        .collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// The archive's watermark: the time up to which it contains every acknowledged commit.
#[derive(Serialize, Deserialize)]
pub(crate) struct ArchiveWatermark {
    /// The watermark time. It is valid only if the files contain all of `gtid_set`.
    pub(crate) at: DateTime<Utc>,
    gtid_set: String,
}

impl ArchiveWatermark {
    /// Reads the watermark, or returns `None` if there is no valid one. Call this before listing
    /// the files, because the archive may be growing.
    pub(crate) fn read(dir: &Path) -> Option<Self> {
        if let Ok(text) = std::fs::read(dir.join(WATERMARK_JSON_FILE)) {
            return serde_json::from_slice(&text).ok();
        }
        // Older versions write only the plain-text file.
        let text = std::fs::read_to_string(dir.join(WATERMARK_TEXT_FILE)).ok()?;
        Some(Self {
            at: DateTime::parse_from_rfc3339(text.trim()).ok()?.to_utc(),
            gtid_set: String::new(),
        })
    }

    /// Returns the watermark's transactions that are missing from the files, because the files are
    /// corrupt or were copied before the watermark.
    pub(crate) fn missing_from(&self, catalog: &ArchiveCatalog) -> anyhow::Result<GtidSet> {
        Ok(parse_gtid_set(&self.gtid_set)?.difference(&catalog.executed()?))
    }

    pub(crate) fn write(dir: &Path, at: DateTime<Utc>, gtids: &GtidSet) -> anyhow::Result<()> {
        let plain = at.to_rfc3339_opts(chrono::SecondsFormat::Millis, true) + "\n";
        let json = serde_json::to_vec(&Self {
            at,
            gtid_set: gtids.to_string(),
        })?;
        write_atomically(dir, WATERMARK_JSON_FILE, &json)?;
        write_atomically(dir, WATERMARK_TEXT_FILE, plain.as_bytes())
    }
}

/// Returns the current path of a listed file. An `.open` file may have been renamed to its final
/// name since it was listed.
pub(crate) fn current_path(listed: &Path) -> PathBuf {
    let name = listed
        .to_str()
        .and_then(|name| name.strip_suffix(OPEN_SUFFIX));
    match name {
        Some(closed) if !listed.exists() => closed.into(),
        _ => listed.to_owned(),
    }
}
