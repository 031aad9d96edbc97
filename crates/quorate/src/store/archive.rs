//! The metadata of a binlog archive: the catalog of its files (`archive.json`), the `binlog.index`
//! for MySQL's tools, and the watermark up to which it is complete.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use chrono::{DateTime, Utc};
use quorate_types::GtidSet;
use serde::{Deserialize, Serialize};

use super::examine::{Examined, examine};
use crate::store::manifest::parse;

/// Lock file held by the only process that may write to the archive.
pub(crate) const LOCK: &str = "archive.lock";
const LIST: &str = "archive.json";
/// File that lists the archive's binlog files in order, for MySQL's own tools.
const INDEX: &str = "binlog.index";
/// File with the time up to which the archive is complete, as plain text for operators. It is
/// rewritten every second.
const REACHED: &str = "reached";
/// File with the watermark time and its GTID set. The set reveals when the newest transactions are
/// missing from a copy of the archive.
const REACHED_WITH: &str = "reached.json";
const NAME: &str = "binlog.";
/// Suffix of the binlog file that is currently being written.
const OPEN: &str = ".open";
const FORMAT: u32 = 1;

/// The catalog of an archive's binlog files, oldest first, as stored in `archive.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct List {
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
    pub(crate) fn new(name: String, found: &Examined) -> Option<Self> {
        Some(Self {
            name,
            bytes: found.end,
            before: found.before.to_string(),
            gtid_set: found.gtids.to_string(),
            first: found.first?,
            latest: found.latest?,
            earliest: found.earliest,
        })
    }

    /// Returns the earliest commit time in the file, which need not be that of the first
    /// transaction. Scans the file if the catalog does not have this value.
    pub(crate) fn earliest(&self, folder: &Path) -> DateTime<Utc> {
        let read = || examine(&self.path(folder), |_| ()).ok()?.earliest;
        self.earliest.or_else(read).unwrap_or(self.first)
    }

    /// Returns the file's current path, allowing for an `.open` file that has been renamed since it
    /// was listed.
    pub(crate) fn path(&self, folder: &Path) -> PathBuf {
        closed_since(&folder.join(&self.name))
    }

    pub(crate) fn before(&self) -> anyhow::Result<GtidSet> {
        parse(&self.before)
    }

    pub(crate) fn gtids(&self) -> anyhow::Result<GtidSet> {
        parse(&self.gtid_set)
    }
}

impl List {
    /// Reads the catalog as it was last saved. Returns an empty one if the file does not exist.
    fn saved(folder: &Path) -> anyhow::Result<Self> {
        let path = folder.join(LIST);
        let text = match std::fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Ok(Self {
                    format: FORMAT,
                    left_out: String::new(),
                    files: Vec::new(),
                    damage_at_end: None,
                });
            }
            text => text.with_context(|| format!("failed to read {}", path.display()))?,
        };
        let list: Self = serde_json::from_slice(&text).with_context(|| {
            format!(
                "archive catalog {} is corrupt: delete it, and it will be rebuilt",
                path.display()
            )
        })?;
        ensure!(
            list.format == FORMAT,
            "archive catalog {} was written by a newer version of Quorate",
            path.display()
        );
        Ok(list)
    }

    /// Reads the catalog and adds files that were closed after it was last saved. Fails if one of
    /// those is corrupt.
    pub(crate) fn read(folder: &Path) -> anyhow::Result<Self> {
        let (list, damaged) = Self::find(folder)?;
        match damaged {
            Some(damaged) => bail!("{damaged}"),
            None => Ok(list),
        }
    }

    /// Reads the catalog and adds closed files that it does not list yet. Also returns a
    /// description of the first corrupt one among them.
    fn find(folder: &Path) -> anyhow::Result<(Self, Option<String>)> {
        let mut list = Self::saved(folder)?;
        let mut unlisted = numbers(folder)?;
        unlisted.retain(|number| *number > list.last());
        let mut damaged = None;
        for number in unlisted {
            let path = folder.join(name(number));
            let found = examine(&path, |_| ())?;
            ensure!(
                found.first.is_some() || found.damage.is_some(),
                "{} contains no transactions, so it does not belong to this archive",
                path.display()
            );
            list.add(name(number), &path, &found)?;
            damaged = damaged.or_else(|| list.damage_at_end.clone());
        }
        Ok((list, damaged))
    }

    /// Reads the catalog for a read-only user. The result includes unlisted closed files, the
    /// complete transactions of the `.open` file, and pruned files that were copied back. It is
    /// empty if there is no archive.
    pub(crate) fn look(folder: &Path) -> anyhow::Result<Self> {
        if !folder.is_dir() {
            return Self::saved(folder);
        }
        let (mut list, _) = Self::find(folder)?;
        let name = list.next_name() + OPEN;
        let path = folder.join(&name);
        match examine(&path, |_| ()) {
            // The last transaction may still be in the process of being written, so only complete
            // ones count.
            Ok(found) => list.add(name, &path, &found)?,
            // The archiver may have just closed and renamed the file, so list the files again.
            Err(_) => (list, _) = Self::find(folder)?,
        }
        list.add_older(folder)?;
        Ok(list)
    }

    fn add(&mut self, name: String, path: &Path, found: &Examined) -> anyhow::Result<()> {
        let damage = found.damage.as_ref();
        let damage = damage.map(|damage| format!("{} is corrupt {damage}", path.display()));
        if let Some(file) = ArchivedFile::new(name, found) {
            if self.damage_at_end.is_some()
                && let Some(last) = self.files.last_mut()
            {
                // This file's previous GTIDs show which transactions the corrupt file before it
                // contained.
                last.gtid_set = found.before.difference(&last.before()?).to_string();
            }
            self.files.push(file);
            self.damage_at_end = damage;
        } else if damage.is_some() {
            self.damage_at_end = damage;
        }
        Ok(())
    }

    /// Adds files older than the first catalog entry, which were pruned and later copied back.
    fn add_older(&mut self, folder: &Path) -> anyhow::Result<()> {
        let first = self.files.first().and_then(|file| number(&file.name));
        let mut older = numbers(folder)?;
        older.retain(|number| first.is_some_and(|first| *number < first));
        let files = older.into_iter().map(name).filter_map(|name| {
            let found = examine(&folder.join(&name), |_| ()).ok()?;
            ArchivedFile::new(name, &found)
        });
        self.files.splice(..0, files.collect::<Vec<_>>());
        Ok(())
    }

    /// Removes the leading entries whose files were deleted, provided that the previous GTIDs of
    /// the remaining files still cover them. Returns true if any entry was removed.
    pub(crate) fn forget_deleted(&mut self, folder: &Path) -> anyhow::Result<bool> {
        let is_gone = |file: &&ArchivedFile| {
            let there = folder.join(&file.name).try_exists();
            there.is_ok_and(|there| !there)
        };
        let gone = self.files.iter().take_while(is_gone).count();
        // Always keep the last entry, which records where archiving resumes.
        let gone = gone.min(self.files.len().saturating_sub(1));
        if gone == 0 {
            return Ok(false);
        }
        let mut rest = self.clone();
        rest.files.drain(..gone);
        let says_the_same = rest.executed()? == self.executed()?;
        if says_the_same {
            *self = rest;
        }
        Ok(says_the_same)
    }

    /// Returns the GTID set that the archive skipped over, which no file needs to contain.
    pub(crate) fn left_out(&self) -> anyhow::Result<GtidSet> {
        parse(&self.left_out)
    }

    /// Records `gtids` as skipped: the archive will not fetch any of them.
    pub(crate) fn leave_out(&mut self, gtids: &GtidSet) -> anyhow::Result<()> {
        let mut left_out = self.left_out()?;
        left_out.union(gtids);
        self.left_out = left_out.to_string();
        Ok(())
    }

    /// Returns every GTID that the archive no longer needs to fetch: those in its files, those
    /// before them, and the skipped ones.
    pub(crate) fn executed(&self) -> anyhow::Result<GtidSet> {
        let mut executed = self.left_out()?;
        for file in &self.files {
            executed.union(&file.before()?);
            executed.union(&file.gtids()?);
        }
        Ok(executed)
    }

    fn last(&self) -> u64 {
        let last = self.files.last();
        last.and_then(|file| number(&file.name)).unwrap_or(0)
    }

    pub(crate) fn next_name(&self) -> String {
        name(self.last() + 1)
    }

    pub(crate) fn open_path(&self, folder: &Path) -> PathBuf {
        folder.join(self.next_name() + OPEN)
    }

    /// Writes the catalog and then `binlog.index`. The catalog comes first because it is
    /// authoritative and the index is derived from it.
    pub(crate) fn save(&self, folder: &Path) -> anyhow::Result<()> {
        let text = serde_json::to_vec_pretty(self)?;
        // An operator may have deleted old files to free disk space.
        let there = self
            .files
            .iter()
            .filter(|file| folder.join(&file.name).exists());
        let index: String = there.map(|file| format!("./{}\n", file.name)).collect();
        replace(folder, LIST, &text)?;
        replace(folder, INDEX, index.as_bytes())
    }
}

fn replace(folder: &Path, name: &str, text: &[u8]) -> anyhow::Result<()> {
    let replaced = quorate_mysqld::replace_file(folder, name, &format!("{name}.new"), text);
    replaced.with_context(|| format!("failed to write {}", folder.join(name).display()))
}

fn name(number: u64) -> String {
    format!("{NAME}{number:06}")
}

/// Parses the sequence number from the name of a closed archive file. Returns `None` for any other
/// name.
pub(crate) fn number(name: &str) -> Option<u64> {
    name.strip_prefix(NAME)?.parse().ok()
}

/// Returns the sequence numbers of the closed archive files in `folder`, in ascending order.
fn numbers(folder: &Path) -> anyhow::Result<Vec<u64>> {
    let names = folder.read_dir()?.flatten().map(|entry| entry.file_name());
    let mut numbers: Vec<_> = names.filter_map(|name| number(name.to_str()?)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// The archive's watermark: the time up to which it contains every acknowledged commit.
#[derive(Serialize, Deserialize)]
pub(crate) struct Reached {
    /// The watermark time. It is valid only if the files contain all of `gtid_set`.
    pub(crate) at: DateTime<Utc>,
    gtid_set: String,
}

impl Reached {
    /// Reads the watermark, or returns `None` if there is no valid one. Call this before listing
    /// the files, because the archive may be growing.
    pub(crate) fn read(folder: &Path) -> Option<Self> {
        if let Ok(text) = std::fs::read(folder.join(REACHED_WITH)) {
            return serde_json::from_slice(&text).ok();
        }
        // Older versions write only the plain-text file.
        let text = std::fs::read_to_string(folder.join(REACHED)).ok()?;
        Some(Self {
            at: DateTime::parse_from_rfc3339(text.trim()).ok()?.to_utc(),
            gtid_set: String::new(),
        })
    }

    /// Returns the watermark's transactions that are missing from the files, because the files are
    /// corrupt or were copied before the watermark.
    pub(crate) fn lacking(&self, list: &List) -> anyhow::Result<GtidSet> {
        Ok(parse(&self.gtid_set)?.difference(&list.executed()?))
    }

    pub(crate) fn note(folder: &Path, at: DateTime<Utc>, has: &GtidSet) -> anyhow::Result<()> {
        let plain = at.to_rfc3339_opts(chrono::SecondsFormat::Millis, true) + "\n";
        let whole = serde_json::to_vec(&Self {
            at,
            gtid_set: has.to_string(),
        })?;
        replace(folder, REACHED_WITH, &whole)?;
        replace(folder, REACHED, plain.as_bytes())
    }
}

/// Returns the current path of a listed file. An `.open` file may have been renamed to its final
/// name since it was listed.
pub(crate) fn closed_since(listed: &Path) -> PathBuf {
    let name = listed.to_str().and_then(|name| name.strip_suffix(OPEN));
    match name {
        Some(closed) if !listed.exists() => closed.into(),
        _ => listed.to_owned(),
    }
}
