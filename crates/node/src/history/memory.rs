//! Facts about the cluster that this node remembers across restarts and while peers are
//! unreachable: the times of the last backup, backup verification and archived transaction, and
//! each member's Quorate version.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::replace_file;
use quorate_types::{NodeId, NodeView, Role};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

const FILE: &str = "known.json";
/// The pause after a failed write of the file. There is no urgency, because the other nodes hold
/// the same facts.
const RETRY: Duration = Duration::from_secs(60);
/// The maximum clock skew between machines. A timestamp further in the future is ignored, because
/// it would remain the newest forever.
const AHEAD_MAX_MS: u64 = 3_600_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Known {
    /// The point in time up to which the binlog archive is complete, in milliseconds since the Unix
    /// epoch.
    last_archive_ms: Option<u64>,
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
pub(crate) struct Memory {
    known: watch::Sender<Known>,
    /// The directory of the file, or `None` if this process persists nothing.
    folder: Option<PathBuf>,
}

impl Memory {
    /// Loads the facts that an earlier process stored next to the `history` file. A missing or
    /// damaged file counts as empty.
    pub(crate) fn open(history: Option<&Path>) -> Self {
        let folder = history.and_then(Path::parent).map(Path::to_owned);
        let bytes = folder
            .as_ref()
            .and_then(|folder| std::fs::read(folder.join(FILE)).ok());
        let known = bytes.map(|bytes| serde_json::from_slice(&bytes).unwrap_or_default());
        Self {
            known: watch::Sender::new(known.unwrap_or_default()),
            folder,
        }
    }

    /// Records that the binlog archive is complete up to `at_ms`.
    pub(crate) fn note_archive(&self, at_ms: Option<u64>, now_ms: u64) {
        self.note(|known| &mut known.last_archive_ms, at_ms, now_ms);
    }

    /// Records a complete backup of the data as of `at_ms`.
    pub(crate) fn note_backup(&self, at_ms: Option<u64>, now_ms: u64) {
        self.note(|known| &mut known.last_backup_ms, at_ms, now_ms);
    }

    /// Records a successful test restore of a backup at `at_ms`.
    pub(crate) fn note_proof(&self, at_ms: Option<u64>, now_ms: u64) {
        self.note(|known| &mut known.last_proof_ms, at_ms, now_ms);
    }

    /// Stores `at_ms` in the selected field if it is plausible and newer than the stored timestamp.
    fn note(&self, last_ms: fn(&mut Known) -> &mut Option<u64>, at_ms: Option<u64>, now_ms: u64) {
        let Some(at_ms) = possible(at_ms, now_ms) else {
            return;
        };
        self.known.send_if_modified(|known| {
            let last_ms = last_ms(known);
            let is_news = possible(*last_ms, now_ms).is_none_or(|last_ms| last_ms < at_ms);
            if is_news {
                *last_ms = Some(at_ms);
            }
            is_news
        });
    }

    pub(crate) fn last_archive_ms(&self, now_ms: u64) -> Option<u64> {
        possible(self.known.borrow().last_archive_ms, now_ms)
    }

    pub(crate) fn last_backup_ms(&self, now_ms: u64) -> Option<u64> {
        possible(self.known.borrow().last_backup_ms, now_ms)
    }

    pub(crate) fn last_proof_ms(&self, now_ms: u64) -> Option<u64> {
        possible(self.known.borrow().last_proof_ms, now_ms)
    }

    /// Records the versions of the reachable nodes, and forgets nodes that are no longer members.
    pub(crate) fn note_versions(&self, nodes: &BTreeMap<NodeId, NodeView>) {
        self.known.send_if_modified(|known| {
            let mut versions = known.versions.clone();
            versions.retain(|id, _| nodes.contains_key(&NodeId(*id)));
            for (id, node) in nodes.iter().filter(|(_, node)| node.role != Role::Down) {
                versions.insert(id.0, node.program_version.clone());
            }
            let is_news = versions != known.versions;
            known.versions = versions;
            is_news
        });
    }

    /// Returns the Quorate version that `node` reported last, or an empty string if it never did.
    pub(crate) fn version(&self, node: NodeId) -> String {
        let known = self.known.borrow();
        known.versions.get(&node.0).cloned().unwrap_or_default()
    }
}

/// Returns the timestamp unless it is further in the future than clock skew can explain.
fn possible(at_ms: Option<u64>, now_ms: u64) -> Option<u64> {
    at_ms.filter(|at_ms| *at_ms <= now_ms + AHEAD_MAX_MS)
}

pub(crate) fn age_s(at_ms: Option<u64>, now_ms: u64) -> Option<u64> {
    Some(now_ms.saturating_sub(at_ms?) / 1000)
}

/// Writes the facts to their file whenever they change, until the node stops.
pub(crate) async fn keep(memory: Arc<Memory>) {
    let Some(folder) = &memory.folder else { return };
    let mut known = memory.known.subscribe();
    while known.changed().await.is_ok() {
        let text = serde_json::to_vec(&*known.borrow_and_update()).expect("strings and numbers always serialize");
        let to = folder.clone();
        // Write on a blocking thread, so that a hanging disk delays nothing else.
        let write =
            tokio::task::spawn_blocking(move || replace_file(&to, FILE, "known.json.new", &text));
        if let Ok(Err(error)) = write.await {
            tracing::info!(file = FILE, %error, "failed to persist backup times and member versions, will retry");
            tokio::time::sleep(RETRY).await;
            known.mark_changed();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000;
    const HOUR: u64 = 3_600_000;

    #[test]
    fn the_newest_backup_counts_and_none_of_the_future() {
        let memory = Memory::open(None);
        assert_eq!(age_s(memory.last_backup_ms(NOW), NOW), None);
        for (at_ms, expected) in [
            (NOW - 9 * HOUR, 9 * 3600),
            (NOW - 2 * HOUR, 2 * 3600),
            (NOW - 5 * HOUR, 2 * 3600),
            (NOW + 2 * HOUR, 2 * 3600),
            // Another machine's clock may be slightly ahead.
            (NOW + HOUR / 60, 0),
        ] {
            memory.note_backup(Some(at_ms), NOW);
            assert_eq!(
                age_s(memory.last_backup_ms(NOW), NOW),
                Some(expected),
                "{at_ms}"
            );
        }

        // A backup was recorded while the clock was far ahead, and the clock was then corrected.
        let later = NOW + 9000 * HOUR;
        memory.note_backup(Some(later), later);
        assert_eq!(age_s(memory.last_backup_ms(NOW), NOW), None);
        memory.note_backup(Some(NOW - HOUR), NOW);
        memory.note_backup(None, NOW);
        memory.note_proof(Some(NOW - 9 * HOUR), NOW);
        memory.note_archive(Some(NOW - HOUR / 2), NOW);
        assert_eq!(age_s(memory.last_backup_ms(NOW), NOW), Some(3600));
        assert_eq!(age_s(memory.last_proof_ms(NOW), NOW), Some(9 * 3600));
        assert_eq!(age_s(memory.last_archive_ms(NOW), NOW), Some(1800));
    }

    #[test]
    fn the_last_version_of_a_silent_node_is_known_until_it_is_removed() {
        let memory = Memory::open(None);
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
        memory.note_versions(&both.into());
        let silent = [
            (one, node(Role::Primary, "0.2.0")),
            (two, node(Role::Down, "")),
        ];
        memory.note_versions(&silent.into());
        assert_eq!(memory.version(two), "0.1.0");
        memory.note_versions(&[(one, node(Role::Primary, "0.2.0"))].into());
        assert_eq!(memory.version(two), "");
        assert_eq!(memory.version(one), "0.2.0");
    }

    #[test]
    fn a_file_that_is_damaged_or_of_a_later_version_is_no_obstacle() {
        let folder = tempfile::tempdir().unwrap();
        let history = folder.path().join("history");
        for (text, last) in [
            ("{\"last_backup_ms\":7,\"later\":[1]}", Some(7)),
            ("{\"last_backup_ms\":", None),
            ("\0\0", None),
        ] {
            std::fs::write(folder.path().join(FILE), text).unwrap();
            let memory = Memory::open(Some(&history));
            assert_eq!(memory.last_backup_ms(NOW), last, "{text}");
        }
    }
}
