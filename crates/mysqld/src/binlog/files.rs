//! [`LocalBinlogs`], the implementation of [`BinlogFiles`] for a data directory on the local file
//! system.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use quorate_binlog::build::{EventBuilder, FileBuilder};
use quorate_binlog::{EventHeader, FormatDescription, MAGIC};
use quorate_types::{GtidSet, KeptCut};

use crate::files::replace::{replace_file, sync_folder, unless_gone};
use crate::host::BinlogFiles;
use crate::install::version::Version;

const INDEX: &str = "binlog.index";
/// The suffix of the temporary file to which mysqld writes a new binlog index before renaming it.
const OF_A_CRASH: &str = "_crash_safe";
/// The suffix of the temporary file to which the node writes a new binlog index before renaming it.
const OF_A_CUT: &str = "_quorate";
/// The name of the scan summary file. It is in the data directory, so that it is moved or removed
/// together with the binlog that it describes.
const JUDGED: &str = "quorate.judged";
/// InnoDB's redo log files, since MySQL 8.0.30.
const REDO_LOG_DIRECTORY: &str = "#innodb_redo";
/// The name of the text file that describes a saved set of discarded transactions.
const DESCRIPTION: &str = "repair.txt";

/// The file offset of the format description event's flags, which are at byte 17 of the event
/// header, after the 4-byte magic number.
const FLAGS_AT: u64 = 4 + 17;
const FLAG_IN_USE: u8 = 1;
/// The file offset of the zero-padded server version, which starts at byte 2 of the format
/// description event's body.
const VERSION_AT: u64 = 4 + 19 + 2;
const VERSION_BYTES: usize = 50;
/// The number of bytes to read from the start of a file to be sure to get the entire format
/// description event.
const HEAD_BYTES_MAX: u64 = 4096;

/// The binlog files in a data directory on the local file system.
#[derive(Clone, Debug)]
pub struct LocalBinlogs {
    pub(crate) data_folder: PathBuf,
    pub(crate) cut_folder: PathBuf,
    index: String,
    /// The version of the mysqld that the node starts, or `None` if this binlog is only inspected.
    program: Option<Version>,
}

impl LocalBinlogs {
    /// Creates a handle for the binlog of a mysqld that the node manages.
    #[must_use]
    pub fn new(data_folder: PathBuf, cut_folder: PathBuf) -> Self {
        let index = INDEX.to_owned();
        Self {
            data_folder,
            cut_folder,
            index,
            program: None,
        }
    }

    pub(crate) fn of_program(self, version: Version) -> Self {
        Self {
            program: Some(version),
            ..self
        }
    }

    /// Locates the binlog in an arbitrary MySQL data directory, for inspection. The binlog may have
    /// any base name.
    ///
    /// # Errors
    /// If the directory has no binlog index, or has several and none of them is `binlog.index`.
    pub fn find(data_folder: &Path) -> io::Result<Self> {
        let found = indexes(data_folder)?;
        match found.as_slice() {
            [first] => Ok(first.clone()),
            [first, ..] if first == INDEX => Ok(first.clone()),
            [] => Err("no binlog index file (such as binlog.index) found in the directory".to_owned()),
            several => Err(format!("found several binlog index files: {}", several.join(", "))),
        }
        .map(|index| Self {
            index,
            ..Self::new(data_folder.to_owned(), PathBuf::new())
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
    fn is_own(&self, folder: &Path) -> bool {
        let same = || {
            let (one, other) = (folder.canonicalize(), self.data_folder.canonicalize());
            matches!((one, other), (Ok(one), Ok(other)) if one == other)
        };
        folder == Path::new(".") || folder == self.data_folder || folder.is_absolute() && same()
    }

    fn kept_folder(&self, label: &str) -> io::Result<PathBuf> {
        let plain = Path::new(label).file_name() == Some(label.as_ref());
        if !plain {
            let text = format!("`{label}` is not a valid name for a set of discarded transactions");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        Ok(self.cut_folder.join(label))
    }

    fn make_kept_folder(&self, label: &str) -> io::Result<PathBuf> {
        let folder = self.kept_folder(label)?;
        std::fs::create_dir_all(&folder)?;
        sync_folder(&self.cut_folder)?;
        Ok(folder)
    }

    fn path(&self, file: &str) -> io::Result<PathBuf> {
        if file.is_empty() || file.contains('/') {
            let text = format!("`{file}` is not a valid binlog file name");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        Ok(self.data_folder.join(file))
    }

    /// Returns the version of the mysqld that wrote `file`, or `None` if the header has no readable
    /// version. Deliberately ignores the event checksum, because this version may be the only thing
    /// that keeps an incompatible mysqld from opening the data.
    pub(crate) fn written_by(&self, file: &str) -> io::Result<Option<Version>> {
        let mut text = [0; VERSION_BYTES];
        match self.open(file)?.read_exact_at(&mut text, VERSION_AT) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        }
        let text = String::from_utf8_lossy(&text);
        Ok(Version::parse(text.trim_end_matches('\0')).ok())
    }

    /// Lists the numbered binlog files with this base name that exist on disk, sorted by name.
    fn called(&self, base: &str) -> io::Result<Vec<String>> {
        let mut files = Vec::new();
        for entry in std::fs::read_dir(&self.data_folder)? {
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
        let new = format!("{}{OF_A_CUT}", self.index);
        replace_file(
            &self.data_folder,
            &self.index,
            &new,
            lines.concat().as_bytes(),
        )?;
        // A crash may have left files that the index does not list.
        others.extend(self.called(base)?);
        for other in others.iter().filter(|other| !files.contains(other)) {
            unless_gone(std::fs::remove_file(self.path(other)?))?;
        }
        sync_folder(&self.data_folder)
    }

    /// Returns the format description of the newest file that has a readable one, and the in-use
    /// flag of the newest file. A file whose header was lost in a power loss counts as in use.
    /// Builds a new format description if no file has one.
    fn head(&self) -> io::Result<(FormatDescription, u8)> {
        let mut flags = None;
        for file in self.list()?.iter().rev() {
            let format = self.format(file)?;
            let in_use = format.as_ref().map_or(FLAG_IN_USE, |(_, flags)| *flags);
            let flags = *flags.get_or_insert(in_use);
            if let Some((format, _)) = format {
                return Ok((format, flags));
            }
        }
        let version = self
            .program
            .map_or_else(String::new, |version| version.to_string());
        let format = EventBuilder::new(0).format_description(&version, 0);
        let format = FormatDescription::parse(format).map_err(io::Error::other)?;
        Ok((format, FLAG_IN_USE))
    }

    /// Reads the format description and the in-use flag of `file`. Returns `None` if the file is
    /// missing, or its first event is truncated or damaged.
    fn format(&self, file: &str) -> io::Result<Option<(FormatDescription, u8)>> {
        let mut head = Vec::new();
        let file = unless_gone(self.open(file))?;
        let Some(file) = file else { return Ok(None) };
        file.take(HEAD_BYTES_MAX).read_to_end(&mut head)?;
        let Some(mut event) = head.strip_prefix(&MAGIC).map(<[u8]>::to_vec) else {
            return Ok(None);
        };
        let Ok(header) = EventHeader::parse(&event) else {
            return Ok(None);
        };
        event.truncate(header.event_size as usize);
        let Some(flags) = event.get_mut(FLAGS_AT as usize - MAGIC.len()) else {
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
        let read = |name: &str| unless_gone(std::fs::read_to_string(self.data_folder.join(name)));
        // Fall back to mysqld's temporary index: the server may have been killed between removing
        // the old index and renaming the new one.
        let text = match read(&self.index)? {
            Some(text) => text,
            None => read(&format!("{}{OF_A_CRASH}", self.index))?.unwrap_or_default(),
        };
        // A power loss may leave the index filled with zeros.
        if text.contains('\0') {
            return self.called(self.index.strip_suffix(".index").unwrap_or(&self.index));
        }
        let mut files = Vec::new();
        for line in text.lines().filter(|line| !line.is_empty()) {
            let (folder, file) = line.rsplit_once('/').unwrap_or((".", line));
            if !self.is_own(Path::new(folder)) {
                let text = format!("the binlog index lists `{line}`, which is outside the data \
                     directory");
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            files.push(file.to_owned());
        }
        Ok(files)
    }

    fn open(&self, file: &str) -> io::Result<File> {
        File::open(self.path(file)?)
    }

    fn left_open(&self) -> io::Result<Option<String>> {
        for index in indexes(&self.data_folder)? {
            let binlogs = Self {
                index,
                ..self.clone()
            };
            let Some(last) = binlogs.list()?.pop() else {
                continue;
            };
            let mut flags = [0];
            // A file that is too short to contain the flags was never closed.
            let read = binlogs.open(&last)?.read_exact_at(&mut flags, FLAGS_AT);
            if read.is_err() || flags[0] & FLAG_IN_USE != 0 {
                return Ok(Some(last));
            }
        }
        Ok(None)
    }

    fn length(&self, file: &str) -> io::Result<u64> {
        Ok(std::fs::metadata(self.path(file)?)?.len())
    }

    fn judged(&self) -> io::Result<Option<String>> {
        let bytes = unless_gone(std::fs::read(self.data_folder.join(JUDGED)))?;
        Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    fn note_judged(&self, last: &str, text: &str) -> io::Result<()> {
        if !last.is_empty()
            && let Some(last) = unless_gone(self.open(last))?
        {
            last.sync_all()?;
        }
        let new = format!("{JUDGED}.new");
        replace_file(&self.data_folder, JUDGED, &new, text.as_bytes())
    }

    fn keep_aside(&self, label: &str, file: &str, range: Range<u64>) -> io::Result<()> {
        let folder = self.make_kept_folder(label)?;
        let mut source = self.open(file)?;
        source.seek(SeekFrom::Start(range.start))?;
        let name = format!("{file}-{}", range.start);
        let mut target = File::create(folder.join(name))?;
        let length = range.end.saturating_sub(range.start);
        io::copy(&mut source.take(length), &mut target)?;
        target.sync_all()?;
        sync_folder(&folder)
    }

    fn describe_kept(&self, label: &str, text: &str) -> io::Result<()> {
        let folder = self.make_kept_folder(label)?;
        let new = format!("{DESCRIPTION}.new");
        replace_file(&folder, DESCRIPTION, &new, text.as_bytes())
    }

    fn kept(&self) -> io::Result<Vec<KeptCut>> {
        let Some(entries) = unless_gone(std::fs::read_dir(&self.cut_folder))? else {
            return Ok(Vec::new());
        };
        let mut kept = Vec::new();
        for entry in entries {
            let entry = entry?;
            // Earlier versions saved plain files instead of one directory per repair.
            let files = match entry.file_type()?.is_dir() {
                true => std::fs::read_dir(entry.path())?.collect::<io::Result<Vec<_>>>()?,
                false => Vec::new(),
            };
            let modified = entry.metadata()?.modified()?;
            let at = modified.duration_since(UNIX_EPOCH).unwrap_or_default();
            let mut bytes = match files.is_empty() {
                true => entry.metadata()?.len(),
                false => 0,
            };
            for file in files {
                bytes += file.metadata()?.len();
            }
            kept.push(KeptCut {
                at_ms: u64::try_from(at.as_millis()).unwrap_or(u64::MAX),
                name: entry.file_name().to_string_lossy().into_owned(),
                bytes,
            });
        }
        Ok(kept)
    }

    fn forget_kept(&self, name: &str) -> io::Result<()> {
        let path = self.kept_folder(name)?;
        let removed = match path.is_dir() {
            true => std::fs::remove_dir_all(&path),
            false => std::fs::remove_file(&path),
        };
        unless_gone(removed)?;
        Ok(())
    }

    fn make_empty(&self, file: &str) -> io::Result<()> {
        let (format, flags) = self.head()?;
        let events = EventBuilder {
            algorithm: format.algorithm,
            ..EventBuilder::new(0)
        };
        let empty = FileBuilder::with_format(events, &format.raw, &GtidSet::new());
        let mut bytes = empty.into_bytes();
        // The checksum of a format description event does not cover the in-use flag.
        bytes[FLAGS_AT as usize] |= flags;
        let mut file = File::create(self.path(file)?)?;
        file.write_all(&bytes)?;
        file.sync_all()?;
        sync_folder(&self.data_folder)
    }

    fn keep_only(&self, file: &str) -> io::Result<()> {
        self.retain(&[file.to_owned()])
    }

    fn sync_with_redo_log(&self, file: &str) -> io::Result<()> {
        let redo_log = self.data_folder.join(REDO_LOG_DIRECTORY);
        for entry in std::fs::read_dir(&redo_log)? {
            File::open(entry?.path())?.sync_all()?;
        }
        sync_folder(&redo_log)?;
        self.open(file)?.sync_all()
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
        last.read_exact_at(&mut flags, FLAGS_AT)?;
        last.write_all_at(&[flags[0] | FLAG_IN_USE], FLAGS_AT)?;
        last.sync_all()?;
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
fn indexes(folder: &Path) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let name = name.strip_suffix(OF_A_CRASH).unwrap_or(&name).to_owned();
        let relay = name.contains("relay");
        if name.ends_with(".index") && !relay && !found.contains(&name) {
            found.push(name);
        }
    }
    found.sort_by_key(|name| name != INDEX);
    Ok(found)
}

#[cfg(test)]
mod tests;
