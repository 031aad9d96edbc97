use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use chrono::{DateTime, Utc};
use quorate_types::GtidSet;
use serde::{Deserialize, Serialize};

use super::examine::{Examined, examine};
use crate::store::manifest::parse;

/// The only process that writes into an archive holds it.
pub(crate) const LOCK: &str = "archive.lock";
const LIST: &str = "archive.json";
/// The names in order, for MySQL's own tools.
const INDEX: &str = "binlog.index";
/// Tells people up to when the archive has everything; it is written each second.
const REACHED: &str = "reached";
/// The same with the transactions that this is true for: a copy of the folder may lack the last ones.
const REACHED_WITH: &str = "reached.json";
const NAME: &str = "binlog.";
/// It ends the name of the file that grows.
const OPEN: &str = ".open";
const FORMAT: u32 = 1;

/// The files of an archive, oldest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct List {
    format: u32,
    /// No file need have these: the archive went on behind a backup that has them, as no log had them any
    /// more.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    left_out: String,
    pub(crate) files: Vec<ArchivedFile>,
    /// Why the open file is read no further. Its end may just be written.
    #[serde(skip)]
    pub(crate) damage_at_end: Option<String>,
}

/// A binlog file that is whole and never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ArchivedFile {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    /// What the cluster had accepted before it.
    pub(crate) before: String,
    pub(crate) gtid_set: String,
    pub(crate) first: DateTime<Utc>,
    pub(crate) latest: DateTime<Utc>,
    /// Lists of 0.2.0 and before lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    earliest: Option<DateTime<Utc>>,
}

impl ArchivedFile {
    /// Gives none if the file has no whole transaction.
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

    /// The earliest time of a transaction, which need not be the first one's.
    pub(crate) fn earliest(&self, folder: &Path) -> DateTime<Utc> {
        let read = || examine(&self.path(folder), |_| ()).ok()?.earliest;
        self.earliest.or_else(read).unwrap_or(self.first)
    }

    /// An open file may have been closed since it was looked at.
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
    /// Reads the list as the archive wrote it last; it is empty if there is none.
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
            text => text.with_context(|| format!("read {}", path.display()))?,
        };
        let list: Self = serde_json::from_slice(&text).with_context(|| {
            format!(
                "{} is damaged: remove it, and it is made anew",
                path.display()
            )
        })?;
        ensure!(
            list.format == FORMAT,
            "{} is of a later version of Quorate",
            path.display()
        );
        Ok(list)
    }

    /// The files, with those that were closed after the list was written last.
    pub(crate) fn read(folder: &Path) -> anyhow::Result<Self> {
        let (list, damaged) = Self::find(folder)?;
        match damaged {
            Some(damaged) => bail!("{damaged}"),
            None => Ok(list),
        }
    }

    /// The same, and which of those that are not listed yet is damaged.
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
                "{} is no file of this archive",
                path.display()
            );
            list.add(name(number), &path, &found)?;
            damaged = damaged.or_else(|| list.damage_at_end.clone());
        }
        Ok((list, damaged))
    }

    /// The same and what the open file has by now, for somebody who only reads. Empty if there is no
    /// archive.
    pub(crate) fn look(folder: &Path) -> anyhow::Result<Self> {
        if !folder.is_dir() {
            return Self::saved(folder);
        }
        let (mut list, _) = Self::find(folder)?;
        let name = list.next_name() + OPEN;
        let path = folder.join(&name);
        match examine(&path, |_| ()) {
            // Its end may just be written: what is whole counts.
            Ok(found) => list.add(name, &path, &found)?,
            // It may just have been closed, too.
            Err(_) => (list, _) = Self::find(folder)?,
        }
        list.add_older(folder)?;
        Ok(list)
    }

    fn add(&mut self, name: String, path: &Path, found: &Examined) -> anyhow::Result<()> {
        let damage = found.damage.as_ref();
        let damage = damage.map(|damage| format!("{} is damaged {damage}", path.display()));
        if let Some(file) = ArchivedFile::new(name, found) {
            if self.damage_at_end.is_some()
                && let Some(last) = self.files.last_mut()
            {
                // This one tells what the damaged one before it had.
                last.gtid_set = found.before.difference(&last.before()?).to_string();
            }
            self.files.push(file);
            self.damage_at_end = damage;
        } else if damage.is_some() {
            self.damage_at_end = damage;
        }
        Ok(())
    }

    /// Files that were deleted once, and that somebody brought back.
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

    /// Takes files off the beginning that are deleted, as the next one says what was before it. Gives whether there
    /// were any.
    pub(crate) fn forget_deleted(&mut self, folder: &Path) -> anyhow::Result<bool> {
        let is_gone = |file: &&ArchivedFile| {
            let there = folder.join(&file.name).try_exists();
            there.is_ok_and(|there| !there)
        };
        let gone = self.files.iter().take_while(is_gone).count();
        // Without the last one nothing would say where the archive goes on.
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

    /// What the archive went on behind, without any file for it.
    pub(crate) fn left_out(&self) -> anyhow::Result<GtidSet> {
        parse(&self.left_out)
    }

    /// These will never be in a file.
    pub(crate) fn leave_out(&mut self, gtids: &GtidSet) -> anyhow::Result<()> {
        let mut left_out = self.left_out()?;
        left_out.union(gtids);
        self.left_out = left_out.to_string();
        Ok(())
    }

    /// All that the files have, was before them, or is left out.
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

    /// The list first: it is what counts, and the index is made of it.
    pub(crate) fn save(&self, folder: &Path) -> anyhow::Result<()> {
        let text = serde_json::to_vec_pretty(self)?;
        // Somebody may have removed old files to free room.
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
    replaced.with_context(|| format!("write {}", folder.join(name).display()))
}

fn name(number: u64) -> String {
    format!("{NAME}{number:06}")
}

/// Gives none for a file that is no whole one of an archive.
pub(crate) fn number(name: &str) -> Option<u64> {
    name.strip_prefix(NAME)?.parse().ok()
}

/// Gives the numbers of the whole files in a folder, in order.
fn numbers(folder: &Path) -> anyhow::Result<Vec<u64>> {
    let names = folder.read_dir()?.flatten().map(|entry| entry.file_name());
    let mut numbers: Vec<_> = names.filter_map(|name| number(name.to_str()?)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Says up to when an archive surely has all that was answered.
#[derive(Serialize, Deserialize)]
pub(crate) struct Reached {
    /// It counts only if the files lack nothing.
    pub(crate) at: DateTime<Utc>,
    gtid_set: String,
}

impl Reached {
    /// Gives none if it is not known. Read it before the files of an archive that grows.
    pub(crate) fn read(folder: &Path) -> Option<Self> {
        if let Ok(text) = std::fs::read(folder.join(REACHED_WITH)) {
            return serde_json::from_slice(&text).ok();
        }
        // Of an archive that an earlier version keeps.
        let text = std::fs::read_to_string(folder.join(REACHED)).ok()?;
        Some(Self {
            at: DateTime::parse_from_rfc3339(text.trim()).ok()?.to_utc(),
            gtid_set: String::new(),
        })
    }

    /// Transactions that the archive had, and that the files lack: they were copied before this was, or are damaged.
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

/// Where a file is now that was listed before: it may have been open then, and got its final name.
pub(crate) fn closed_since(listed: &Path) -> PathBuf {
    let name = listed.to_str().and_then(|name| name.strip_suffix(OPEN));
    match name {
        Some(closed) if !listed.exists() => closed.into(),
        _ => listed.to_owned(),
    }
}
