//! The on-disk format of the history: one JSON record per line. Incomplete lines are ignored.

use std::fs::{File, OpenOptions};
use std::io::{Error, Read, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::history::json::{ChartSample, HistoryEvent};

/// The maximum number of bytes read from the history file. It is far above the normal size, and
/// guards against an unrelated file at that path.
const BYTES_MAX: u64 = 8 << 20;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum HistoryFileRecord {
    Sample(ChartSample),
    Event(HistoryEvent),
}

/// Returns the readable records, and whether the entire file was readable. A crash may have torn
/// the last line, and a newer version may have written unknown kinds of records.
pub(super) fn read(path: &Path) -> (Vec<HistoryFileRecord>, bool) {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes));
    let lines = bytes.split_inclusive(|byte| *byte == b'\n');
    let records = lines.map(|line| {
        let is_complete = line.ends_with(b"\n");
        serde_json::from_slice(line).ok().filter(|_| is_complete)
    });
    let records: Vec<Option<HistoryFileRecord>> = records.collect();
    let is_complete = read.is_ok() && records.iter().all(Option::is_some);
    (records.into_iter().flatten().collect(), is_complete)
}

/// Appends records without syncing, to leave the disk's bandwidth to commits. A power loss may lose
/// the last few seconds.
pub(super) fn append(path: &Path, records: &[HistoryFileRecord]) -> Result<(), Error> {
    let mut file = OpenOptions::new().create(true).append(true).open(path)?;
    file.write_all(&encode_lines(records)?)
}

/// Replaces the file atomically. If that fails, for example on a full disk, the old file remains.
pub(super) fn replace(path: &Path, records: &[HistoryFileRecord]) -> Result<(), Error> {
    let temp_path = path.with_extension("next");
    let write = || {
        let mut file = File::create(&temp_path)?;
        file.write_all(&encode_lines(records)?)?;
        file.sync_data()?;
        std::fs::rename(&temp_path, path)
    };
    write().inspect_err(|_| {
        let _ = std::fs::remove_file(&temp_path);
    })
}

fn encode_lines(records: &[HistoryFileRecord]) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    for record in records {
        serde_json::to_writer(&mut bytes, record)?;
        bytes.push(b'\n');
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::json::HistoryEventKind;

    fn record(at_ms: u64) -> HistoryFileRecord {
        HistoryFileRecord::Event(HistoryEvent {
            epoch: None,
            cause: None,
            write_pause_ms: None,
            is_estimated: false,
            at_ms,
            kind: HistoryEventKind::Note,
            node: Some(2),
            role: None,
            healthy: None,
            what: "a line\nand \"another\"".to_owned(),
            by: Some("<b>somebody</b>".to_owned()),
        })
    }

    #[test]
    fn torn_tail_loses_only_last_record() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("history");
        assert_eq!(read(&path), (vec![], false));
        append(&path, &[record(1), record(2)]).unwrap();
        append(&path, &[record(3)]).unwrap();
        assert_eq!(read(&path), (vec![record(1), record(2), record(3)], true));

        let bytes = std::fs::read(&path).unwrap();
        for torn in 1..bytes.len() / 3 {
            std::fs::write(&path, &bytes[..bytes.len() - torn]).unwrap();
            assert_eq!(read(&path), (vec![record(1), record(2)], false), "{torn}");
        }
        replace(&path, &[record(4)]).unwrap();
        assert_eq!(read(&path), (vec![record(4)], true));
    }

    #[test]
    fn skips_garbage_and_unknown_records() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("history");
        let later = r#"{"event":{"at_ms":1,"kind":"of a later version","what":""}}"#;
        let known = String::from_utf8(encode_lines(&[record(1)]).unwrap()).unwrap();
        for (bytes, records) in [
            (vec![0; 4096], vec![]),
            (vec![0xff, b'\n', b'{'], vec![]),
            (format!("{later}\n{known}").into_bytes(), vec![record(1)]),
        ] {
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(read(&path), (records, false));
        }
        assert_eq!(read(dir.path()), (vec![], false));
    }
}
