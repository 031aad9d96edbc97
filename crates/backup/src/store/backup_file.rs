//! Writes and reads one data file of a backup, which may be compressed.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use serde::{Deserialize, Serialize};

/// Name of the backup's subdirectory that holds the copy of the MySQL data directory.
pub(crate) const DATA_DIR: &str = "data";
const COMPRESSED_SUFFIX: &str = ".zst";
/// Higher levels save little more on InnoDB's pages, and are slower than a network.
const COMPRESSION_LEVEL: i32 = 1;
/// The size from which a file is compressed on several threads, and their maximum number.
const PARALLEL_BYTES_MIN: u64 = 16 << 20;
const THREADS_MAX: usize = 4;
/// With the suffix, a longer name would exceed the file system's limit.
const COMPRESSED_NAME_BYTES_MAX: usize = 255 - COMPRESSED_SUFFIX.len();
const READ_BUFFER_BYTES: usize = 1 << 20;

/// The path, size and checksum that one file of a backup has in a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupFileEntry {
    pub(crate) path: String,
    pub(crate) bytes: u64,
    pub(crate) crc32: u32,
    /// Set if the backup has the file as `PATH.zst`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) compressed_bytes: Option<u64>,
}

/// The reason why a file of a backup could not be copied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExtractError {
    /// The file is missing, unreadable or corrupt. Holds a message with its path.
    #[error("{0}")]
    Damaged(String),
    #[error(transparent)]
    Write(io::Error),
    #[error("interrupted")]
    Interrupted,
}

fn stored_path(backup: &Path, path: &str, is_compressed: bool) -> PathBuf {
    let suffix = if is_compressed { COMPRESSED_SUFFIX } else { "" };
    backup.join(DATA_DIR).join(format!("{path}{suffix}"))
}

impl BackupFileEntry {
    pub(crate) fn stored_path(&self, backup: &Path) -> PathBuf {
        stored_path(backup, &self.path, self.compressed_bytes.is_some())
    }

    pub(crate) fn stored_bytes(&self) -> u64 {
        self.compressed_bytes.unwrap_or(self.bytes)
    }

    /// Writes the original content to `out`, and verifies its size and checksum. Calls `on_read` with the size of each chunk.
    pub(crate) fn extract(
        &self,
        backup: &Path,
        out: &mut dyn Write,
        cancelled: &AtomicBool,
        on_read: &mut dyn FnMut(u64),
    ) -> Result<(), ExtractError> {
        let path = self.stored_path(backup);
        let damaged =
            |problem: &str| ExtractError::Damaged(format!("{} {problem}", path.display()));
        let unreadable = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => damaged("is missing"),
            _ => damaged(&format!("is corrupt or unreadable: {error}")),
        };
        let file = File::open(&path).map_err(unreadable)?;
        let (found, expected) = (
            file.metadata().map_err(unreadable)?.len(),
            self.stored_bytes(),
        );
        if found != expected {
            return Err(damaged(&format!("has {found} bytes, expected {expected}")));
        }
        let content: Box<dyn io::Read> = match self.compressed_bytes {
            Some(_) => Box::new(zstd::Decoder::new(file).map_err(unreadable)?),
            None => Box::new(file),
        };
        let mut reader = BufReader::with_capacity(READ_BUFFER_BYTES, content);
        let (mut bytes, mut crc32) = (0, crc32fast::Hasher::new());
        // A corrupt file could expand until the disk is full.
        while bytes <= self.bytes {
            if cancelled.load(Ordering::Relaxed) {
                return Err(ExtractError::Interrupted);
            }
            let chunk = reader.fill_buf().map_err(unreadable)?;
            let len = chunk.len();
            if len == 0 {
                break;
            }
            crc32.update(chunk);
            out.write_all(chunk).map_err(ExtractError::Write)?;
            reader.consume(len);
            bytes += len as u64;
            on_read(len as u64);
        }
        match (bytes, crc32.finalize()) == (self.bytes, self.crc32) {
            true => Ok(()),
            false => Err(damaged("is corrupt: checksum mismatch")),
        }
    }
}

/// A file of a backup that is being written.
pub(crate) struct BackupFileWriter {
    path: PathBuf,
    output: FileOutput,
}

enum FileOutput {
    Plain(File),
    Compressed(zstd::Encoder<'static, File>),
}

impl BackupFileWriter {
    /// Creates the file for the `bytes` bytes that a data directory has at `path`.
    pub(crate) fn create(
        backup: &Path,
        path: &str,
        bytes: u64,
        compresses: bool,
    ) -> anyhow::Result<Self> {
        let name_len = path.rsplit('/').next().map_or(0, str::len);
        let compresses = compresses && name_len <= COMPRESSED_NAME_BYTES_MAX;
        let path = stored_path(backup, path, compresses);
        let output = File::create_new(&path).and_then(|file| {
            if !compresses {
                return Ok(FileOutput::Plain(file));
            }
            let mut encoder = zstd::Encoder::new(file, COMPRESSION_LEVEL)?;
            if bytes >= PARALLEL_BYTES_MIN {
                let cores = std::thread::available_parallelism().map_or(1, usize::from);
                encoder.multithread(cores.min(THREADS_MAX) as u32)?;
            }
            Ok(FileOutput::Compressed(encoder))
        });
        let output = output.with_context(|| format!("failed to create {}", path.display()))?;
        Ok(Self { path, output })
    }

    pub(crate) fn write(&mut self, data: &[u8]) -> anyhow::Result<()> {
        let written = match &mut self.output {
            FileOutput::Plain(file) => file.write_all(data),
            FileOutput::Compressed(encoder) => encoder.write_all(data),
        };
        written.with_context(|| format!("failed to write {}", self.path.display()))
    }

    /// Syncs the file, and returns its size if it is compressed.
    pub(crate) fn finish(self) -> anyhow::Result<Option<u64>> {
        let synced = match self.output {
            FileOutput::Plain(file) => file.sync_all().map(|()| None),
            FileOutput::Compressed(encoder) => encoder.finish().and_then(|file| {
                file.sync_all()?;
                Ok(Some(file.metadata()?.len()))
            }),
        };
        synced.with_context(|| format!("failed to write {}", self.path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(backup: &Path, path: &str, content: &[u8], compresses: bool) -> BackupFileEntry {
        std::fs::create_dir_all(backup.join(DATA_DIR)).unwrap();
        let bytes = content.len() as u64;
        let mut writer = BackupFileWriter::create(backup, path, bytes, compresses).unwrap();
        writer.write(content).unwrap();
        BackupFileEntry {
            path: path.to_owned(),
            bytes,
            crc32: crc32fast::hash(content),
            compressed_bytes: writer.finish().unwrap(),
        }
    }

    fn extract(backup: &Path, entry: &BackupFileEntry) -> Result<Vec<u8>, ExtractError> {
        let mut out = Vec::new();
        entry.extract(backup, &mut out, &false.into(), &mut drop)?;
        Ok(out)
    }

    #[test]
    fn files_of_any_size_and_name_are_extracted_unchanged() {
        let backup = tempfile::tempdir().unwrap();
        let (large, long_name) = (
            b"row".repeat(PARALLEL_BYTES_MIN as usize / 2),
            "n".repeat(255),
        );
        for (path, content, compresses, is_compressed) in [
            ("empty", &[][..], true, true),
            ("large", &large, true, true),
            ("plain", b"rows", false, false),
            (&long_name, b"rows", true, false),
        ] {
            let entry = store(backup.path(), path, content, compresses);
            assert_eq!(entry.compressed_bytes.is_some(), is_compressed, "{path}");
            assert!(entry.stored_bytes() < 1 << 20, "{path}");
            assert!(extract(backup.path(), &entry).unwrap() == content, "{path}");
            let interrupted =
                entry.extract(backup.path(), &mut io::sink(), &true.into(), &mut drop);
            assert!(matches!(interrupted, Err(ExtractError::Interrupted)));
        }
    }

    #[test]
    fn no_flipped_bit_in_a_compressed_file_gives_other_content() {
        let backup = tempfile::tempdir().unwrap();
        let content: Vec<u8> = (0..2000_u32).flat_map(|n| (n % 37).to_le_bytes()).collect();
        let entry = store(backup.path(), "t.ibd", &content, true);
        let path = entry.stored_path(backup.path());
        let (stored, mut detected) = (std::fs::read(&path).unwrap(), 0);
        for at in 0..stored.len() {
            let mut damaged = stored.clone();
            damaged[at] ^= 1 << (at % 8);
            std::fs::write(&path, damaged).unwrap();
            match extract(backup.path(), &entry) {
                Ok(extracted) => assert!(extracted == content, "byte {at}"),
                Err(ExtractError::Damaged(_)) => detected += 1,
                Err(error) => panic!("byte {at}: {error}"),
            }
        }
        assert!(detected > stored.len() / 2);
    }
}
