//! The description of a backup in the reports of the commands.

use std::path::PathBuf;

use chrono::{DateTime, Utc};
use serde::Serialize;

use super::StoredBackup;
use super::manifest::BackupManifest;

/// The location, origin and size of a backup.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct BackupSummary {
    pub(crate) path: PathBuf,
    pub(crate) cluster_id: String,
    pub(crate) node_id: u64,
    pub(crate) mysql_version: String,
    pub(crate) started_at: DateTime<Utc>,
    pub(crate) finished_at: DateTime<Utc>,
    pub(crate) size_bytes: u64,
    pub(crate) file_count: usize,
    /// Transactions that the backup is guaranteed to contain.
    pub(crate) gtid_set: String,
    /// The master keys without which the backup cannot be restored.
    pub(crate) key_ids: Vec<String>,
}

impl BackupSummary {
    pub(crate) fn new(path: PathBuf, manifest: &BackupManifest) -> Self {
        Self {
            path,
            cluster_id: manifest.cluster.clone(),
            node_id: manifest.node,
            mysql_version: manifest.server_version.clone(),
            started_at: manifest.begun,
            finished_at: manifest.ended,
            size_bytes: manifest.stored_bytes(),
            file_count: manifest.files.len(),
            gtid_set: manifest.gtid_set.clone(),
            key_ids: manifest.key_ids.clone(),
        }
    }

    #[cfg(test)]
    pub(crate) fn example() -> Self {
        let mut manifest = super::manifest::tests::manifest(&[("ibdata1", &[0; 2048])]);
        manifest.ended += chrono::TimeDelta::milliseconds(61_500);
        manifest.gtid_set = super::testing::set("1-5").to_string();
        Self::new("cluster-ab/backup-1".into(), &manifest)
    }
}

impl From<&StoredBackup> for BackupSummary {
    fn from(backup: &StoredBackup) -> Self {
        Self::new(backup.dir.clone(), &backup.manifest)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn json_fields_are_stable() {
        let expected = json!({
            "path": "cluster-ab/backup-1",
            "cluster_id": "00000000000000ab",
            "node_id": 2,
            "mysql_version": "9.7.4",
            "started_at": "1970-01-01T00:00:00Z",
            "finished_at": "1970-01-01T00:01:01.500Z",
            "size_bytes": 2048,
            "file_count": 1,
            "gtid_set": "30b06607-e52b-11f1-b1db-02fc00000001:1-5",
            "key_ids": [],
        });
        assert_eq!(json!(BackupSummary::example()), expected);
    }
}
