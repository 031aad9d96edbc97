//! The manifest of a backup (`manifest.json`), and verification of the backup's files against it.

use std::collections::BTreeMap;
use std::path::{Component, Path};
use std::sync::atomic::AtomicBool;

use anyhow::{Context, ensure};
use chrono::{DateTime, Utc};
use quorate_mysqld::{EventRecord, SettingsHistory};
use quorate_types::GtidSet;
use serde::{Deserialize, Serialize};

use super::backup_file::ExtractError;
pub(crate) use super::backup_file::{BackupFileEntry, DATA_DIR};
use super::checksums::BackupChecksums;
use super::parse_gtid_set;

/// Name of the manifest file. A directory counts as a backup only if it has one.
pub(crate) const MANIFEST_FILE: &str = "manifest.json";
/// The manifest format without compressed files. Format 1 had no settings history, so a version that knows only format 1
/// would restore different rows and must reject this one.
pub(crate) const MANIFEST_FORMAT: u32 = 2;
pub(crate) const COMPRESSED_MANIFEST_FORMAT: u32 = 3;

/// The description of a backup: its origin, GTID sets, settings and files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupManifest {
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
    pub(crate) proof: Option<BackupChecksums>,
    /// The master keys that the encrypted data needs, by their IDs in the keyring of `node`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) key_ids: Vec<String>,
    /// The status of the scheduled events, if it is known.
    #[serde(default)]
    pub(crate) scheduled_events: Option<EventRecord>,
    pub(crate) folders: Vec<String>,
    pub(crate) files: Vec<BackupFileEntry>,
}

impl BackupManifest {
    /// Reads and validates the manifest in the directory `backup`.
    ///
    /// # Errors
    /// Fails if the manifest is missing, corrupt or of an unsupported format.
    pub(crate) fn read(backup: &Path) -> anyhow::Result<Self> {
        let path = backup.join(MANIFEST_FILE);
        let text =
            std::fs::read(&path).with_context(|| format!("failed to read {}", path.display()))?;
        let manifest: Self = serde_json::from_slice(&text)
            .with_context(|| format!("backup manifest {} is corrupt", path.display()))?;
        ensure!(
            (1..=COMPRESSED_MANIFEST_FORMAT).contains(&manifest.format),
            "backup manifest {} was written by a newer version of Quorate",
            path.display()
        );
        manifest.guaranteed_gtids()?;
        manifest.possible_gtids()?;
        let paths = manifest.files.iter().map(|file| &file.path);
        for path in paths.chain(&manifest.folders) {
            ensure_safe_path(path)?;
        }
        Ok(manifest)
    }

    pub(crate) fn guaranteed_gtids(&self) -> anyhow::Result<GtidSet> {
        parse_gtid_set(&self.gtid_set)
    }

    pub(crate) fn possible_gtids(&self) -> anyhow::Result<GtidSet> {
        parse_gtid_set(&self.gtid_set_at_most)
    }

    /// Returns the size of the data directory that the backup contains.
    pub(crate) fn total_bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    pub(crate) fn stored_bytes(&self) -> u64 {
        self.files.iter().map(BackupFileEntry::stored_bytes).sum()
    }

    /// Verifies the size and checksum of every file, and returns a message for each one that is
    /// missing or corrupt. Stops early if `cancelled` is set. Calls `on_read` with the size of each
    /// chunk read.
    pub(crate) fn verify_files(
        &self,
        backup: &Path,
        cancelled: &AtomicBool,
        mut on_read: impl FnMut(u64),
    ) -> Vec<String> {
        let mut problems = Vec::new();
        for file in &self.files {
            match file.extract(backup, &mut std::io::sink(), cancelled, &mut on_read) {
                Ok(()) => {}
                Err(ExtractError::Interrupted) => break,
                Err(problem) => problems.push(problem.to_string()),
            }
        }
        problems
    }
}

/// Rejects a path from a manifest or from the network that could escape the data directory.
pub(crate) fn ensure_safe_path(path: &str) -> anyhow::Result<()> {
    let mut parts = Path::new(path).components();
    let inside = !path.is_empty() && parts.all(|part| matches!(part, Component::Normal(_)));
    ensure!(
        inside,
        "invalid path `{path}` in the backup: it must be a relative path inside the \
         data directory"
    );
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn manifest(files: &[(&str, &[u8])]) -> BackupManifest {
        let files = files.iter().map(|(path, bytes)| BackupFileEntry {
            path: (*path).to_owned(),
            bytes: bytes.len() as u64,
            crc32: crc32fast::hash(bytes),
            compressed_bytes: None,
        });
        BackupManifest {
            format: MANIFEST_FORMAT,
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
            key_ids: Vec::new(),
            scheduled_events: None,
            folders: vec!["app".to_owned()],
            files: files.collect(),
        }
    }

    #[test]
    fn reports_corrupt_and_missing_files() {
        let backup = tempfile::tempdir().unwrap();
        let data = backup.path().join(DATA_DIR);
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
        let problems = manifest.verify_files(backup.path(), &AtomicBool::new(false), |bytes| {
            read += bytes
        });
        assert_eq!(read, 3);
        let messages: Vec<_> = problems
            .iter()
            .map(|problem| {
                problem
                    .strip_prefix(&format!("{}/", data.display()))
                    .unwrap()
            })
            .collect();
        assert_eq!(
            messages,
            [
                "app/other is corrupt: checksum mismatch",
                "short has 2 bytes, expected 3",
                "gone is missing",
            ]
        );
    }

    #[test]
    fn reads_older_formats_and_rejects_unknown_ones() {
        let backup = tempfile::tempdir().unwrap();
        let mut value = serde_json::to_value(manifest(&[("ibdata1", b"1")])).unwrap();
        let fields = value.as_object_mut().unwrap();
        fields.remove("settings_history");
        fields.remove("proof");
        for (format, is_supported) in [(0, false), (1, true), (2, true), (3, true), (4, false)] {
            value["format"] = format.into();
            std::fs::write(backup.path().join(MANIFEST_FILE), value.to_string()).unwrap();
            let read = BackupManifest::read(backup.path());
            assert_eq!(read.is_ok(), is_supported, "{read:?}");
        }
    }

    #[test]
    fn rejects_paths_outside_data_directory() {
        let backup = tempfile::tempdir().unwrap();
        let write = |path: &str| {
            let text = serde_json::to_vec(&manifest(&[(path, b"")])).unwrap();
            std::fs::write(backup.path().join(MANIFEST_FILE), text).unwrap();
            BackupManifest::read(backup.path())
        };
        assert_eq!(write("app/t.ibd").unwrap(), manifest(&[("app/t.ibd", b"")]));
        for path in ["", "/etc/passwd", "../x", "app/../../x", "."] {
            assert!(write(path).is_err(), "{path}");
        }
    }
}
