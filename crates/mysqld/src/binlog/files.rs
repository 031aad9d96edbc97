//! [`LocalBinlogs`], the implementation of [`BinlogFiles`] for a data directory on the local file
//! system.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use quorate_binlog::build::{EventBuilder, InMemoryBinlogFileBuilder};
use quorate_binlog::{EventHeader, FormatDescription, MAGIC};
use quorate_types::{DiscardedTransactions, GtidSet};

use crate::files::replace::{ignore_not_found, replace_file, sync_dir, sync_file};
use crate::host::BinlogFiles;
use crate::install::version::Version;

const INDEX_FILE: &str = "binlog.index";
/// The suffix of the temporary file to which mysqld writes a new binlog index before renaming it.
const MYSQLD_TEMP_SUFFIX: &str = "_crash_safe";
/// The suffix of the temporary file to which the node writes a new binlog index before renaming it.
const NODE_TEMP_SUFFIX: &str = "_quorate";
/// The name of the scan summary file. It is in the data directory, so that it is moved or removed
/// together with the binlog that it describes.
const SCAN_SUMMARY_FILE: &str = "quorate.judged";
/// InnoDB's redo log files, since MySQL 8.0.30.
const REDO_LOG_DIRECTORY: &str = "#innodb_redo";
/// The name of the text file that describes a saved set of discarded transactions.
const DESCRIPTION_FILE: &str = "repair.txt";

/// The file offset of the format description event's flags, which are at byte 17 of the event
/// header, after the 4-byte magic number.
const FLAGS_OFFSET: u64 = 4 + 17;
const FLAG_IN_USE: u8 = 1;
/// The file offset of the zero-padded server version, which starts at byte 2 of the format
/// description event's body.
const VERSION_OFFSET: u64 = 4 + 19 + 2;
const VERSION_BYTES: usize = 50;
/// The number of bytes to read from the start of a file to be sure to get the entire format
/// description event.
const HEADER_BYTES_MAX: u64 = 4096;

/// The binlog files in a data directory on the local file system.
#[derive(Clone, Debug)]
pub struct LocalBinlogs {
    pub(crate) datadir: PathBuf,
    pub(crate) discarded_dir: PathBuf,
    index: String,
    /// The version of the mysqld that the node starts, or `None` if this binlog is only inspected.
    mysqld_version: Option<Version>,
}

impl LocalBinlogs {
    /// Creates a handle for the binlog of a mysqld that the node manages.
    #[must_use]
    pub fn new(datadir: PathBuf, discarded_dir: PathBuf) -> Self {
        let index = INDEX_FILE.to_owned();
        Self {
            datadir,
            discarded_dir,
            index,
            mysqld_version: None,
        }
    }

    pub(crate) fn with_mysqld_version(self, version: Version) -> Self {
        Self {
            mysqld_version: Some(version),
            ..self
        }
    }

    /// Locates the binlog in an arbitrary MySQL data directory, for inspection. The binlog may have
    /// any base name.
    ///
    /// # Errors
    /// If the directory has no binlog index, or has several and none of them is `binlog.index`.
    pub fn find(datadir: &Path) -> io::Result<Self> {
        let index_files = list_index_files(datadir)?;
        match index_files.as_slice() {
            [first] => Ok(first.clone()),
            [first, ..] if first == INDEX_FILE => Ok(first.clone()),
            [] => {
                Err("no binlog index file (such as binlog.index) found in the directory".to_owned())
            }
            several => Err(format!(
                "found several binlog index files: {}",
                several.join(", ")
            )),
        }
        .map(|index| Self {
            index,
            ..Self::new(datadir.to_owned(), PathBuf::new())
        })
        .map_err(|text| io::Error::new(io::ErrorKind::InvalidInput, text))
    }

    /// Returns the name of the binlog index file.
    #[must_use]
    pub fn index(&self) -> &str {
        &self.index
    }

    /// Returns whether the directory part of an index line refers to the data directory, either as
    /// `.` or by any absolute path.
    fn is_datadir(&self, dir: &Path) -> bool {
        let is_same_dir = || {
            let (one, other) = (dir.canonicalize(), self.datadir.canonicalize());
            matches!((one, other), (Ok(one), Ok(other)) if one == other)
        };
        dir == Path::new(".") || dir == self.datadir || dir.is_absolute() && is_same_dir()
    }

    fn discarded_path(&self, label: &str) -> io::Result<PathBuf> {
        let is_plain_name = Path::new(label).file_name() == Some(label.as_ref());
        if !is_plain_name {
            let text = format!("`{label}` is not a valid name for a set of discarded transactions");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        Ok(self.discarded_dir.join(label))
    }

    fn create_discarded_dir(&self, label: &str) -> io::Result<PathBuf> {
        let dir = self.discarded_path(label)?;
        std::fs::create_dir_all(&dir)?;
        sync_dir(&self.discarded_dir)?;
        Ok(dir)
    }

    fn path(&self, file: &str) -> io::Result<PathBuf> {
        if file.is_empty() || file.contains('/') {
            let text = format!("`{file}` is not a valid binlog file name");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        Ok(self.datadir.join(file))
    }

    /// Returns the version of the mysqld that wrote `file`, or `None` if the header has no readable
    /// version. Deliberately ignores the event checksum, because this version may be the only thing
    /// that keeps an incompatible mysqld from opening the data.
    pub(crate) fn writer_version(&self, file: &str) -> io::Result<Option<Version>> {
        let mut text = [0; VERSION_BYTES];
        match self.open(file)?.read_exact_at(&mut text, VERSION_OFFSET) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        }
        let text = String::from_utf8_lossy(&text);
        Ok(Version::parse(text.trim_end_matches('\0')).ok())
    }

    /// Lists the numbered binlog files with this base name that exist on disk, sorted by name.
    fn files_with_base(&self, base: &str) -> io::Result<Vec<String>> {
        let mut files = Vec::new();
        for entry in std::fs::read_dir(&self.datadir)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if is_numbered(&name, base) {
                files.push(name);
            }
        }
        files.sort();
        Ok(files)
    }

    /// Rewrites the index so that it lists only `files`, then removes all other binlog files.
    fn retain(&self, files: &[String]) -> io::Result<()> {
        let last = files.last().ok_or(io::ErrorKind::InvalidInput)?;
        let (base, _) = last.rsplit_once('.').unwrap_or((last, ""));
        let mut others = self.list()?;
        let lines: Vec<String> = files.iter().map(|file| format!("./{file}\n")).collect();
        let temp_name = format!("{}{NODE_TEMP_SUFFIX}", self.index);
        replace_file(
            &self.datadir,
            &self.index,
            &temp_name,
            lines.concat().as_bytes(),
        )?;
        // mysqld leaves this file if it is killed while it changes the index. Its next change would overwrite only the
        // start of the file, and keep the stale lines after that.
        let mysqld_temp = self.datadir.join(format!("{}_crash_safe", self.index));
        ignore_not_found(std::fs::remove_file(mysqld_temp))?;
        // A crash may have left files that the index does not list.
        others.extend(self.files_with_base(base)?);
        for other in others.iter().filter(|other| !files.contains(other)) {
            ignore_not_found(std::fs::remove_file(self.path(other)?))?;
        }
        sync_dir(&self.datadir)
    }

    /// Returns the format description of the newest file that has a readable one, and the in-use
    /// flag of the newest file. A file whose header was lost in a power loss counts as in use.
    /// Builds a new format description if no file has one.
    fn header_template(&self) -> io::Result<(FormatDescription, u8)> {
        let mut flags = None;
        for file in self.list()?.iter().rev() {
            let format = self.read_format(file)?;
            let in_use = format.as_ref().map_or(FLAG_IN_USE, |(_, flags)| *flags);
            let flags = *flags.get_or_insert(in_use);
            if let Some((format, _)) = format {
                return Ok((format, flags));
            }
        }
        let version = self
            .mysqld_version
            .map_or_else(String::new, |version| version.to_string());
        let format = EventBuilder::new(0).format_description(&version, 0);
        let format = FormatDescription::parse(format).map_err(io::Error::other)?;
        Ok((format, FLAG_IN_USE))
    }

    /// Reads the format description and the in-use flag of `file`. Returns `None` if the file is
    /// missing, or its first event is truncated or damaged.
    fn read_format(&self, file: &str) -> io::Result<Option<(FormatDescription, u8)>> {
        let mut prefix = Vec::new();
        let file = ignore_not_found(self.open(file))?;
        let Some(file) = file else { return Ok(None) };
        file.take(HEADER_BYTES_MAX).read_to_end(&mut prefix)?;
        let Some(mut event) = prefix.strip_prefix(&MAGIC).map(<[u8]>::to_vec) else {
            return Ok(None);
        };
        let Ok(header) = EventHeader::parse(&event) else {
            return Ok(None);
        };
        event.truncate(header.event_size as usize);
        let Some(flags) = event.get_mut(FLAGS_OFFSET as usize - MAGIC.len()) else {
            return Ok(None);
        };
        let in_use = std::mem::replace(flags, *flags & !FLAG_IN_USE) & FLAG_IN_USE;
        let format = FormatDescription::parse(event.into()).ok();
        Ok(format.map(|format| (format, in_use)))
    }
}

impl BinlogFiles for LocalBinlogs {
    type File = File;

    fn list(&self) -> io::Result<Vec<String>> {
        let read = |name: &str| ignore_not_found(std::fs::read_to_string(self.datadir.join(name)));
        // Fall back to mysqld's temporary index: the server may have been killed between removing
        // the old index and renaming the new one. A running server may rename it meanwhile.
        let temporary = format!("{}{MYSQLD_TEMP_SUFFIX}", self.index);
        let mut names = [&self.index, &temporary, &self.index].into_iter();
        let text = names.find_map(|name| read(name).transpose());
        let text = text.transpose()?.unwrap_or_default();
        // A power loss may leave the index filled with zeros.
        if text.contains('\0') {
            return self.files_with_base(self.index.strip_suffix(".index").unwrap_or(&self.index));
        }
        let mut files = Vec::new();
        for line in text.lines().filter(|line| !line.is_empty()) {
            let (dir, file) = line.rsplit_once('/').unwrap_or((".", line));
            // The node's mysqld never reads another index, which may list the files where they were before a move.
            let has_moved = self.index != INDEX_FILE && self.datadir.join(file).exists();
            if !has_moved && !self.is_datadir(Path::new(dir)) {
                let text = format!(
                    "the binlog index lists `{line}`, which is outside the data directory. If you have moved the \
                     directory, change each line of the index to ./NAME"
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            files.push(file.to_owned());
        }
        Ok(files)
    }

    fn open(&self, file: &str) -> io::Result<File> {
        File::open(self.path(file)?)
    }

    fn find_unclosed(&self) -> io::Result<Option<String>> {
        for index in list_index_files(&self.datadir)? {
            let binlogs = Self {
                index,
                ..self.clone()
            };
            let Some(last) = binlogs.list()?.pop() else {
                continue;
            };
            let mut flags = [0];
            // A file that is too short to contain the flags was never closed.
            let read = binlogs.open(&last)?.read_exact_at(&mut flags, FLAGS_OFFSET);
            if read.is_err() || flags[0] & FLAG_IN_USE != 0 {
                return Ok(Some(last));
            }
        }
        Ok(None)
    }

    fn length(&self, file: &str) -> io::Result<u64> {
        Ok(std::fs::metadata(self.path(file)?)?.len())
    }

    fn read_scan_summary(&self) -> io::Result<Option<String>> {
        let bytes = ignore_not_found(std::fs::read(self.datadir.join(SCAN_SUMMARY_FILE)))?;
        Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    fn write_scan_summary(&self, last: &str, text: &str) -> io::Result<()> {
        if !last.is_empty()
            && let Some(last) = ignore_not_found(self.open(last))?
        {
            sync_file(&last)?;
        }
        let temp_name = format!("{SCAN_SUMMARY_FILE}.new");
        replace_file(
            &self.datadir,
            SCAN_SUMMARY_FILE,
            &temp_name,
            text.as_bytes(),
        )
    }

    fn save_discarded(&self, label: &str, file: &str, range: Range<u64>) -> io::Result<()> {
        let dir = self.create_discarded_dir(label)?;
        let mut source = self.open(file)?;
        source.seek(SeekFrom::Start(range.start))?;
        let name = format!("{file}-{}", range.start);
        let mut target = File::create(dir.join(name))?;
        let length = range.end.saturating_sub(range.start);
        io::copy(&mut source.take(length), &mut target)?;
        sync_file(&target)?;
        sync_dir(&dir)
    }

    fn describe_discarded(&self, label: &str, text: &str) -> io::Result<()> {
        let dir = self.create_discarded_dir(label)?;
        let temp_name = format!("{DESCRIPTION_FILE}.new");
        replace_file(&dir, DESCRIPTION_FILE, &temp_name, text.as_bytes())
    }

    fn list_discarded(&self) -> io::Result<Vec<DiscardedTransactions>> {
        let Some(entries) = ignore_not_found(std::fs::read_dir(&self.discarded_dir))? else {
            return Ok(Vec::new());
        };
        let mut saved = Vec::new();
        for entry in entries {
            let entry = entry?;
            // Earlier versions saved plain files instead of one directory per repair.
            let files = match entry.file_type()?.is_dir() {
                true => std::fs::read_dir(entry.path())?.collect::<io::Result<Vec<_>>>()?,
                false => Vec::new(),
            };
            let modified = entry.metadata()?.modified()?;
            let since_epoch = modified.duration_since(UNIX_EPOCH).unwrap_or_default();
            let mut bytes = match files.is_empty() {
                true => entry.metadata()?.len(),
                false => 0,
            };
            for file in files {
                bytes += file.metadata()?.len();
            }
            saved.push(DiscardedTransactions {
                at_ms: u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX),
                name: entry.file_name().to_string_lossy().into_owned(),
                bytes,
            });
        }
        Ok(saved)
    }

    fn remove_discarded(&self, name: &str) -> io::Result<()> {
        let path = self.discarded_path(name)?;
        let removed = match path.is_dir() {
            true => std::fs::remove_dir_all(&path),
            false => std::fs::remove_file(&path),
        };
        ignore_not_found(removed)?;
        Ok(())
    }

    fn create_empty(&self, file: &str) -> io::Result<()> {
        let (format, flags) = self.header_template()?;
        let events = EventBuilder {
            algorithm: format.algorithm,
            ..EventBuilder::new(0)
        };
        let empty = InMemoryBinlogFileBuilder::with_format(events, &format.raw, &GtidSet::new());
        let mut bytes = empty.into_bytes();
        // The checksum of a format description event does not cover the in-use flag.
        bytes[FLAGS_OFFSET as usize] |= flags;
        let mut file = File::create(self.path(file)?)?;
        file.write_all(&bytes)?;
        sync_file(&file)?;
        sync_dir(&self.datadir)
    }

    fn keep_only(&self, file: &str) -> io::Result<()> {
        self.retain(&[file.to_owned()])
    }

    fn write_back(&self, file: &str) -> io::Result<()> {
        // Linux reports a failed write to each open descriptor, so this does not hide one from mysqld.
        self.open(file)?.sync_data()
    }

    fn sync_with_redo_log(&self, file: &str) -> io::Result<()> {
        let redo_log = self.datadir.join(REDO_LOG_DIRECTORY);
        for entry in std::fs::read_dir(&redo_log)? {
            sync_file(&File::open(entry?.path())?)?;
        }
        sync_dir(&redo_log)?;
        sync_file(&self.open(file)?)
    }

    fn reopen_at(&self, file: &str, length: u64) -> io::Result<()> {
        let mut files = self.list()?;
        let position = files.iter().position(|listed| listed == file);
        files.truncate(position.ok_or(io::ErrorKind::NotFound)? + 1);
        let last = File::options()
            .read(true)
            .write(true)
            .open(self.path(file)?)?;
        if last.metadata()?.len() < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        last.set_len(length)?;
        let mut flags = [0];
        last.read_exact_at(&mut flags, FLAGS_OFFSET)?;
        last.write_all_at(&[flags[0] | FLAG_IN_USE], FLAGS_OFFSET)?;
        sync_file(&last)?;
        self.retain(&files)
    }
}

/// Returns whether `name` is `base` followed by a dot and digits.
fn is_numbered(name: &str, base: &str) -> bool {
    let rest = name.strip_prefix(base);
    let number = rest.and_then(|rest| rest.strip_prefix('.'));
    number.is_some_and(|number| number.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Lists the binlog index files in a directory, with `binlog.index` first. Ignores relay log
/// indexes.
fn list_index_files(dir: &Path) -> io::Result<Vec<String>> {
    let mut index_files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let name = name
            .strip_suffix(MYSQLD_TEMP_SUFFIX)
            .unwrap_or(&name)
            .to_owned();
        let relay = name.contains("relay");
        if name.ends_with(".index") && !relay && !index_files.contains(&name) {
            index_files.push(name);
        }
    }
    index_files.sort_by_key(|name| name != INDEX_FILE);
    Ok(index_files)
}

#[cfg(test)]
mod tests;
