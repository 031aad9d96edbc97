//! Facts about the cluster that this node remembers across restarts and while peers are
//! unreachable: the times of the last backup, backup verification and archived transaction, and
//! each member's Quorate version.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::replace_file;
use quorate_types::{ClusterId, NodeId, NodeView, Role};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

const FILE_NAME: &str = "known.json";
/// The pause after a failed write of the file. There is no urgency, because the other nodes hold
/// the same facts.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum clock skew between machines. A timestamp further in the future is ignored, because
/// it would remain the newest forever.
const CLOCK_SKEW_MAX_MS: u64 = 3_600_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct BackupTimesAndNodeVersions {
    /// The cluster that these facts and the history describe. Older versions do not record it.
    cluster: Option<u64>,
    /// The point in time up to which the binlog archive is complete, in milliseconds since the Unix
    /// epoch.
    last_archive_ms: Option<u64>,
    /// The start of the recovery window that ends at `last_archive_ms`.
    restorable_from_ms: Option<u64>,
    /// The point in time of the data in the last complete backup, in milliseconds since the Unix
    /// epoch.
    last_backup_ms: Option<u64>,
    /// The time of the last successful test restore of a backup, in milliseconds since the Unix
    /// epoch.
    last_proof_ms: Option<u64>,
    /// The Quorate version that each node reported last, by node id.
    versions: BTreeMap<u64, String>,
}

/// The remembered backup times and member versions, which are persisted in `known.json`.
pub(crate) struct BackupTimeAndVersionStore {
    stored: watch::Sender<BackupTimesAndNodeVersions>,
    /// The directory of the file, or `None` if this process persists nothing.
    dir: Option<PathBuf>,
}

impl BackupTimeAndVersionStore {
    /// Opens the store, but forgets what it knows of another cluster, as before a restore or a forced recovery. That
    /// cluster's history file is renamed, so call this before reading the history.
    pub(crate) fn open_for(cluster: Option<ClusterId>, history: Option<&Path>) -> Arc<Self> {
        let (store, cluster) = (Self::open(history), cluster.map(|cluster| cluster.0));
        store.stored.send_modify(|stored| {
            if let Some(history) =
                history.filter(|_| stored.cluster.is_some() && stored.cluster != cluster)
            {
                *stored = BackupTimesAndNodeVersions::default();
                let _ = std::fs::rename(history, history.with_extension("previous"));
            }
            stored.cluster = cluster;
        });
        Arc::new(store)
    }

    /// Loads the facts that an earlier process stored next to the `history` file. A missing or
    /// damaged file counts as empty.
    fn open(history: Option<&Path>) -> Self {
        let dir = history.and_then(Path::parent).map(Path::to_owned);
        let bytes = dir
            .as_ref()
            .and_then(|dir| std::fs::read(dir.join(FILE_NAME)).ok());
        let stored = bytes.map(|bytes| serde_json::from_slice(&bytes).unwrap_or_default());
        Self {
            stored: watch::Sender::new(stored.unwrap_or_default()),
            dir,
        }
    }

    /// Records that the binlog archive is complete up to `at_ms`, and that every point from
    /// `restorable_from_ms` until then can be restored.
    pub(crate) fn record_archive(
        &self,
        at_ms: Option<u64>,
        restorable_from_ms: Option<u64>,
        now_ms: u64,
    ) {
        let reported = (if_plausible(at_ms, now_ms), restorable_from_ms);
        self.stored.send_if_modified(|stored| {
            let known_ms = if_plausible(stored.last_archive_ms, now_ms);
            // For equal times, the order prefers a window to none: older nodes relay only the time.
            let is_newer = reported.0.is_some() && reported > (known_ms, stored.restorable_from_ms);
            if is_newer {
                (stored.last_archive_ms, stored.restorable_from_ms) = reported;
            }
            is_newer
        });
    }

    /// Records a complete backup of the data as of `at_ms`.
    pub(crate) fn record_backup(&self, at_ms: Option<u64>, now_ms: u64) {
        self.record_timestamp(|stored| &mut stored.last_backup_ms, at_ms, now_ms);
    }

    /// Records a successful test restore of a backup at `at_ms`.
    pub(crate) fn record_verification(&self, at_ms: Option<u64>, now_ms: u64) {
        self.record_timestamp(|stored| &mut stored.last_proof_ms, at_ms, now_ms);
    }

    /// Stores `at_ms` in the selected field if it is plausible and newer than the stored timestamp.
    fn record_timestamp(
        &self,
        last_ms: fn(&mut BackupTimesAndNodeVersions) -> &mut Option<u64>,
        at_ms: Option<u64>,
        now_ms: u64,
    ) {
        let Some(at_ms) = if_plausible(at_ms, now_ms) else {
            return;
        };
        self.stored.send_if_modified(|stored| {
            let last_ms = last_ms(stored);
            let is_changed = if_plausible(*last_ms, now_ms).is_none_or(|last_ms| last_ms < at_ms);
            if is_changed {
                *last_ms = Some(at_ms);
            }
            is_changed
        });
    }

    pub(crate) fn last_archive_ms(&self, now_ms: u64) -> Option<u64> {
        if_plausible(self.stored.borrow().last_archive_ms, now_ms)
    }

    pub(crate) fn restorable_from_ms(&self, now_ms: u64) -> Option<u64> {
        let stored = self.stored.borrow();
        if_plausible(stored.last_archive_ms, now_ms).and(stored.restorable_from_ms)
    }

    pub(crate) fn last_backup_ms(&self, now_ms: u64) -> Option<u64> {
        if_plausible(self.stored.borrow().last_backup_ms, now_ms)
    }

    pub(crate) fn last_verification_ms(&self, now_ms: u64) -> Option<u64> {
        if_plausible(self.stored.borrow().last_proof_ms, now_ms)
    }

    /// Records the versions of the reachable nodes, and forgets nodes that are no longer members.
    pub(crate) fn record_versions(&self, nodes: &BTreeMap<NodeId, NodeView>) {
        self.stored.send_if_modified(|stored| {
            let mut versions = stored.versions.clone();
            versions.retain(|id, _| nodes.contains_key(&NodeId(*id)));
            for (id, node) in nodes.iter().filter(|(_, node)| node.role != Role::Down) {
                versions.insert(id.0, node.program_version.clone());
            }
            let is_changed = versions != stored.versions;
            stored.versions = versions;
            is_changed
        });
    }

    /// Returns the Quorate version that `node` reported last, or an empty string if it never did.
    pub(crate) fn version(&self, node: NodeId) -> String {
        let stored = self.stored.borrow();
        stored.versions.get(&node.0).cloned().unwrap_or_default()
    }
}

/// Returns the timestamp unless it is further in the future than clock skew can explain.
fn if_plausible(at_ms: Option<u64>, now_ms: u64) -> Option<u64> {
    at_ms.filter(|at_ms| *at_ms <= now_ms + CLOCK_SKEW_MAX_MS)
}

pub(crate) fn age_s(at_ms: Option<u64>, now_ms: u64) -> Option<u64> {
    Some(now_ms.saturating_sub(at_ms?) / 1000)
}

/// Writes the facts to their file whenever they change, until the node stops.
pub(crate) async fn persist(facts: Arc<BackupTimeAndVersionStore>) {
    let Some(dir) = &facts.dir else { return };
    let mut stored = facts.stored.subscribe();
    stored.mark_changed();
    while stored.changed().await.is_ok() {
        let text = serde_json::to_vec(&*stored.borrow_and_update())
            .expect("strings and numbers always serialize");
        let to = dir.clone();
        // Write on a blocking thread, so that a hanging disk delays nothing else.
        let write = tokio::task::spawn_blocking(move || {
            replace_file(&to, FILE_NAME, "known.json.new", &text)
        });
        if let Ok(Err(error)) = write.await {
            tracing::info!(
                file = FILE_NAME,
                %error,
                "failed to persist backup times and member versions, will retry"
            );
            tokio::time::sleep(RETRY_INTERVAL).await;
            stored.mark_changed();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000;
    const HOUR: u64 = 3_600_000;

    #[test]
    fn keeps_newest_backup_and_ignores_future_times() {
        let facts = BackupTimeAndVersionStore::open(None);
        assert_eq!(age_s(facts.last_backup_ms(NOW), NOW), None);
        for (at_ms, expected) in [
            (NOW - 9 * HOUR, 9 * 3600),
            (NOW - 2 * HOUR, 2 * 3600),
            (NOW - 5 * HOUR, 2 * 3600),
            (NOW + 2 * HOUR, 2 * 3600),
            // Another machine's clock may be slightly ahead.
            (NOW + HOUR / 60, 0),
        ] {
            facts.record_backup(Some(at_ms), NOW);
            assert_eq!(
                age_s(facts.last_backup_ms(NOW), NOW),
                Some(expected),
                "{at_ms}"
            );
        }

        // A backup was recorded while the clock was far ahead, and the clock was then corrected.
        let later = NOW + 9000 * HOUR;
        facts.record_backup(Some(later), later);
        assert_eq!(age_s(facts.last_backup_ms(NOW), NOW), None);
        facts.record_backup(Some(NOW - HOUR), NOW);
        facts.record_backup(None, NOW);
        facts.record_verification(Some(NOW - 9 * HOUR), NOW);
        facts.record_archive(Some(NOW - HOUR / 2), None, NOW);
        assert_eq!(age_s(facts.last_backup_ms(NOW), NOW), Some(3600));
        assert_eq!(age_s(facts.last_verification_ms(NOW), NOW), Some(9 * 3600));
        assert_eq!(age_s(facts.last_archive_ms(NOW), NOW), Some(1800));
    }

    #[test]
    fn recovery_window_is_that_of_the_newest_report() {
        let facts = BackupTimeAndVersionStore::open(None);
        for (at_ms, from_ms, expected) in [
            (Some(50), None, None),
            (Some(50), Some(20), Some(20)),
            (Some(50), None, Some(20)),
            (Some(40), Some(30), Some(20)),
            (None, None, Some(20)),
            // An older backup was copied back.
            (Some(60), Some(10), Some(10)),
            // The backups were lost.
            (Some(70), None, None),
        ] {
            facts.record_archive(at_ms, from_ms, NOW);
            assert_eq!(facts.restorable_from_ms(NOW), expected, "{at_ms:?}");
        }
    }

    #[test]
    fn remembers_version_of_down_node_until_removal() {
        let facts = BackupTimeAndVersionStore::open(None);
        let node = |role, version: &str| NodeView {
            role,
            program_version: version.to_owned(),
            ..NodeView::default()
        };
        let (one, two) = (NodeId(1), NodeId(2));
        let both = [
            (one, node(Role::Primary, "0.2.0")),
            (two, node(Role::Replica, "0.1.0")),
        ];
        facts.record_versions(&both.into());
        let one_down = [
            (one, node(Role::Primary, "0.2.0")),
            (two, node(Role::Down, "")),
        ];
        facts.record_versions(&one_down.into());
        assert_eq!(facts.version(two), "0.1.0");
        facts.record_versions(&[(one, node(Role::Primary, "0.2.0"))].into());
        assert_eq!(facts.version(two), "");
        assert_eq!(facts.version(one), "0.2.0");
    }

    #[test]
    fn tolerates_damaged_or_newer_file() {
        let dir = tempfile::tempdir().unwrap();
        let history = dir.path().join("history");
        for (text, last) in [
            ("{\"last_backup_ms\":7,\"later\":[1]}", Some(7)),
            ("{\"last_backup_ms\":", None),
            ("\0\0", None),
        ] {
            std::fs::write(dir.path().join(FILE_NAME), text).unwrap();
            let facts = BackupTimeAndVersionStore::open(Some(&history));
            assert_eq!(facts.last_backup_ms(NOW), last, "{text}");
        }
    }

    #[test]
    fn backups_of_another_cluster_are_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let history = dir.path().join("history");
        std::fs::write(&history, "").unwrap();
        for (cluster, last) in [("null", Some(7)), ("1", Some(7)), ("2", None)] {
            std::fs::write(
                dir.path().join(FILE_NAME),
                format!(r#"{{"last_backup_ms":7,"cluster":{cluster}}}"#),
            )
            .unwrap();
            let facts = BackupTimeAndVersionStore::open_for(Some(ClusterId(1)), Some(&history));
            assert_eq!(
                (facts.last_backup_ms(NOW), history.exists()),
                (last, last.is_some())
            );
        }
    }
}
