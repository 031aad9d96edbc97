//! The manifest of a backup (`manifest.json`), and verification of the backup's files against it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, ensure};
use chrono::{DateTime, Utc};
use quorate_mysqld::SettingsHistory;
use quorate_types::GtidSet;
use serde::{Deserialize, Serialize};

use super::proof::Proof;

/// Name of the manifest file. A directory counts as a backup only if it has one.
pub(crate) const MANIFEST: &str = "manifest.json";
/// Name of the backup's subdirectory that holds the copy of the MySQL data directory.
pub(crate) const DATA: &str = "data";
/// Current manifest format. Format 1 had no settings history, so a version that knows only format 1
/// would restore different rows and must reject this one.
pub(crate) const FORMAT: u32 = 2;
const READ_BYTES: usize = 1 << 20;

/// The description of a backup: its origin, GTID sets, settings and files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) format: u32,
    /// The cluster's id.
    pub(crate) cluster: String,
    pub(crate) node: u64,
    pub(crate) server_version: String,
    pub(crate) begun: DateTime<Utc>,
    /// The time at which the copy ended. The backup contains nothing that was committed later.
    pub(crate) ended: DateTime<Utc>,
    /// Transactions that the backup is guaranteed to contain.
    pub(crate) gtid_set: String,
    /// Upper bound on the transactions in the backup. It exceeds `gtid_set` if there were writes
    /// during the backup.
    pub(crate) gtid_set_at_most: String,
    /// Options that mysqld needs in order to start on this data.
    pub(crate) settings: BTreeMap<String, String>,
    /// The history of the cluster's settings. Empty if it is unknown.
    #[serde(default)]
    pub(crate) settings_history: SettingsHistory,
    #[serde(default)]
    pub(crate) proof: Option<Proof>,
    pub(crate) folders: Vec<String>,
    pub(crate) files: Vec<SavedFile>,
}

/// The path, size and checksum of one file in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedFile {
    pub(crate) path: String,
    pub(crate) bytes: u64,
    pub(crate) crc32: u32,
}

impl Manifest {
    /// Reads and validates the manifest in the directory `backup`.
    ///
    /// # Errors
    /// Fails if the manifest is missing, corrupt or of an unsupported format.
    pub(crate) fn read(backup: &Path) -> anyhow::Result<Self> {
        let path = backup.join(MANIFEST);
        let text = std::fs::read(&path).with_context(|| format!("failed to read {}", path.display()))?;
        let manifest: Self = serde_json::from_slice(&text)
            .with_context(|| format!("backup manifest {} is corrupt", path.display()))?;
        ensure!(
            (1..=FORMAT).contains(&manifest.format),
            "backup manifest {} was written by a newer version of Quorate",
            path.display()
        );
        manifest.surely_has()?;
        manifest.has_at_most()?;
        let paths = manifest.files.iter().map(|file| &file.path);
        for path in paths.chain(&manifest.folders) {
            must_stay_inside(path)?;
        }
        Ok(manifest)
    }

    pub(crate) fn surely_has(&self) -> anyhow::Result<GtidSet> {
        parse(&self.gtid_set)
    }

    pub(crate) fn has_at_most(&self) -> anyhow::Result<GtidSet> {
        parse(&self.gtid_set_at_most)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    /// Returns the directory that holds the data files of the backup at `backup`.
    pub(crate) fn data(backup: &Path) -> PathBuf {
        backup.join(DATA)
    }

    /// Verifies the size and checksum of every file, and returns a message for each one that is
    /// missing or corrupt. Stops early if `ended` is set. Calls `on_read` with the size of each
    /// chunk read.
    pub(crate) fn faults(
        &self,
        backup: &Path,
        ended: &AtomicBool,
        mut on_read: impl FnMut(u64),
    ) -> Vec<String> {
        let mut faults = Vec::new();
        for file in &self.files {
            if ended.load(Ordering::Relaxed) {
                break;
            }
            let path = Self::data(backup).join(&file.path);
            let fault = match checksum(&path, &mut on_read) {
                Ok(found) if found == (file.bytes, file.crc32) => continue,
                Ok((bytes, _)) if bytes != file.bytes => {
                    format!("has {bytes} bytes, expected {}", file.bytes)
                }
                Ok(_) => "is corrupt: checksum mismatch".to_owned(),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                    "is missing".to_owned()
                }
                Err(error) => error.to_string(),
            };
            faults.push(format!("{} {fault}", path.display()));
        }
        faults
    }
}

pub(crate) fn parse(set: &str) -> anyhow::Result<GtidSet> {
    let parsed = set.parse().ok();
    parsed.with_context(|| format!("`{set}` is not a valid GTID set"))
}

/// Returns the length and CRC32 of a file.
fn checksum(path: &Path, on_read: &mut impl FnMut(u64)) -> std::io::Result<(u64, u32)> {
    let mut file = File::open(path)?;
    let (mut bytes, mut crc32) = (0, crc32fast::Hasher::new());
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let len = file.read(&mut buffer)?;
        if len == 0 {
            return Ok((bytes, crc32.finalize()));
        }
        crc32.update(&buffer[..len]);
        bytes += len as u64;
        on_read(len as u64);
    }
}

/// Rejects a path from a manifest or from the network that could escape the data directory.
pub(crate) fn must_stay_inside(path: &str) -> anyhow::Result<()> {
    let mut parts = Path::new(path).components();
    let inside = !path.is_empty() && parts.all(|part| matches!(part, Component::Normal(_)));
    ensure!(inside, "invalid path `{path}` in the backup: it must be a relative path inside the \
         data directory");
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn manifest(files: &[(&str, &[u8])]) -> Manifest {
        let files = files.iter().map(|(path, bytes)| SavedFile {
            path: (*path).to_owned(),
            bytes: bytes.len() as u64,
            crc32: crc32fast::hash(bytes),
        });
        Manifest {
            format: FORMAT,
            cluster: "00000000000000ab".to_owned(),
            node: 2,
            server_version: "9.7.4".to_owned(),
            begun: DateTime::UNIX_EPOCH,
            ended: DateTime::UNIX_EPOCH,
            gtid_set: String::new(),
            gtid_set_at_most: String::new(),
            settings: BTreeMap::new(),
            settings_history: SettingsHistory::default(),
            proof: None,
            folders: vec!["app".to_owned()],
            files: files.collect(),
        }
    }

    #[test]
    fn damaged_and_missing_files_are_named() {
        let backup = tempfile::tempdir().unwrap();
        let data = backup.path().join(DATA);
        std::fs::create_dir_all(data.join("app")).unwrap();
        let files: [(&str, &[u8]); 4] = [
            ("good", b"1"),
            ("app/other", b"22"),
            ("short", b"333"),
            ("gone", b"4"),
        ];
        let manifest = manifest(&files);
        std::fs::write(data.join("good"), "1").unwrap();
        std::fs::write(data.join("app/other"), "2x").unwrap();
        std::fs::write(data.join("short"), "33").unwrap();
        let mut read = 0;
        let faults = manifest.faults(backup.path(), &AtomicBool::new(false), |bytes| {
            read += bytes
        });
        assert_eq!(read, 5);
        let named: Vec<_> = faults
            .iter()
            .map(|fault| fault.strip_prefix(&format!("{}/", data.display())).unwrap())
            .collect();
        assert_eq!(
            named,
            [
                "app/other is corrupt: checksum mismatch",
                "short has 2 bytes, expected 3",
                "gone is missing",
            ]
        );
    }

    #[test]
    fn backups_of_earlier_programs_are_read_and_those_of_later_ones_refused() {
        let backup = tempfile::tempdir().unwrap();
        let mut value = serde_json::to_value(manifest(&[("ibdata1", b"1")])).unwrap();
        let fields = value.as_object_mut().unwrap();
        fields.remove("settings_history");
        fields.remove("proof");
        for (format, is_known) in [(0, false), (1, true), (2, true), (3, false)] {
            value["format"] = format.into();
            std::fs::write(backup.path().join(MANIFEST), value.to_string()).unwrap();
            let read = Manifest::read(backup.path());
            assert_eq!(read.is_ok(), is_known, "{read:?}");
        }
    }

    #[test]
    fn a_manifest_leads_to_no_file_outside() {
        let backup = tempfile::tempdir().unwrap();
        let write = |path: &str| {
            let text = serde_json::to_vec(&manifest(&[(path, b"")])).unwrap();
            std::fs::write(backup.path().join(MANIFEST), text).unwrap();
            Manifest::read(backup.path())
        };
        assert_eq!(write("app/t.ibd").unwrap(), manifest(&[("app/t.ibd", b"")]));
        for path in ["", "/etc/passwd", "../x", "app/../../x", "."] {
            assert!(write(path).is_err(), "{path}");
        }
    }
}
