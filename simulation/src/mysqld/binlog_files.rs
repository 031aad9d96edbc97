//! The sidecar's access to the binlog files of a simulated mysqld.

use std::io::{self, Cursor};
use std::ops::Range;

use quorate_binlog::FLAG_BINLOG_IN_USE;
use quorate_binlog::build::{EventBuilder, InMemoryBinlogFileBuilder};
use quorate_mysqld::BinlogFiles;
use quorate_types::GtidSet;

use super::binlog::{BinlogStore, FLAGS_OFFSET};
use super::machine::Machine;

/// Access to the binlog files of a stopped simulated mysqld, for repair.
#[derive(Debug)]
pub struct SimulatedBinlogs {
    pub(crate) machine: Machine,
    pub(crate) dir: std::path::PathBuf,
}

impl SimulatedBinlogs {
    fn with<T>(&self, f: impl FnOnce(&mut BinlogStore) -> io::Result<T>) -> io::Result<T> {
        self.machine.with(|state| {
            let dir = state.datadirs.get_mut(&self.dir);
            f(&mut dir.ok_or(io::ErrorKind::NotFound)?.binlogs)
        })
    }
}

impl BinlogFiles for SimulatedBinlogs {
    type File = Cursor<Vec<u8>>;

    fn list(&self) -> io::Result<Vec<String>> {
        self.with(|binlogs| Ok(binlogs.files.keys().cloned().collect()))
    }

    fn open(&self, file: &str) -> io::Result<Self::File> {
        self.with(|binlogs| {
            let staged = binlogs.staged.as_ref().filter(|(name, _)| name == file);
            let bytes = staged.map(|(_, bytes)| bytes).or(binlogs.files.get(file));
            Ok(Cursor::new(bytes.ok_or(io::ErrorKind::NotFound)?.clone()))
        })
    }

    fn length(&self, file: &str) -> io::Result<u64> {
        Ok(self.open(file)?.into_inner().len() as u64)
    }

    fn find_unclosed(&self) -> io::Result<Option<String>> {
        self.with(|binlogs| {
            let is_open = |bytes: &[u8]| {
                bytes
                    .get(FLAGS_OFFSET)
                    .is_none_or(|flags| flags & FLAG_BINLOG_IN_USE as u8 != 0)
            };
            let last = binlogs.files.last_key_value();
            Ok(last
                .filter(|(_, bytes)| is_open(bytes))
                .map(|(name, _)| name.clone()))
        })
    }

    fn sync_with_redo_log(&self, _: &str) -> io::Result<()> {
        self.machine.with(|state| {
            let dir = state
                .datadirs
                .get_mut(&self.dir)
                .ok_or(io::ErrorKind::NotFound)?;
            dir.engine.sync_redo_log();
            dir.binlogs.sync();
            Ok(())
        })
    }

    fn reopen_at(&self, file: &str, length: u64) -> io::Result<()> {
        let skip_cut = self.machine.rules().skip_cut;
        self.with(|binlogs| {
            binlogs.files.retain(|name, _| name.as_str() <= file);
            let bytes = binlogs.files.get_mut(file).ok_or(io::ErrorKind::NotFound)?;
            if !skip_cut {
                bytes.truncate(length as usize);
            }
            bytes[FLAGS_OFFSET] |= FLAG_BINLOG_IN_USE as u8;
            binlogs.sync();
            Ok(())
        })
    }

    fn read_scan_summary(&self) -> io::Result<Option<String>> {
        self.with(|binlogs| Ok(binlogs.validation_record.clone()))
    }

    fn write_scan_summary(&self, _: &str, text: &str) -> io::Result<()> {
        self.with(|binlogs| {
            binlogs.sync();
            binlogs.validation_record = Some(text.to_owned());
            Ok(())
        })
    }

    fn save_discarded(&self, _: &str, _: &str, _: Range<u64>) -> io::Result<()> {
        Ok(())
    }

    fn create_empty(&self, file: &str) -> io::Result<()> {
        self.with(|binlogs| {
            let last = binlogs.files.values().next_back();
            let flags = last.and_then(|bytes| bytes.get(FLAGS_OFFSET));
            let flags = flags.copied().unwrap_or(FLAG_BINLOG_IN_USE as u8);
            let events = EventBuilder::new(0);
            let mut bytes = InMemoryBinlogFileBuilder::new(events, &GtidSet::new()).into_bytes();
            bytes[FLAGS_OFFSET] |= flags;
            binlogs.staged = Some((file.to_owned(), bytes));
            Ok(())
        })
    }

    fn keep_only(&self, file: &str) -> io::Result<()> {
        let skip = self.machine.rules().skip_cut;
        self.with(|binlogs| {
            let staged = binlogs.staged.take().filter(|(name, _)| name == file);
            if !skip {
                binlogs.files = staged.into_iter().collect();
                binlogs.sync();
            }
            Ok(())
        })
    }
}
