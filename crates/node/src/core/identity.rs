//! The identity of a Raft directory: its node, cluster, incarnation and start counter (protocol
//! 3.7).
//!
//! The identity is stored as text in the Raft log's metadata. Each start is counted there and in
//! the marker file of the data directory, which reveals when one of the two was wiped, copied or
//! restored from a disk image.

use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use quorate_consensus::StartIds;
use quorate_mysqld::{DatadirMarker, DatadirOrProcessError, Host};
use quorate_storage::{LogDisk, LogRead, RaftMetadataKey, Write};
use quorate_types::{ClusterId, Incarnation, NodeId};
use tokio::time::Instant;

/// The persistent identity of a Raft directory, used to detect wiped, copied and restored
/// directories (protocol 3.7).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftDirIdentity {
    pub node: NodeId,
    /// The id of the cluster, or `None` until the node has joined or bootstrapped one.
    pub cluster: Option<ClusterId>,
    pub incarnation: Incarnation,
    /// The number of times that the node process has started with this Raft directory.
    pub start_counter: u64,
    /// The latest start counter that is known to be in the data directory's marker file too. A
    /// marker with a lower counter was restored from a disk image. A marker with a counter above
    /// `start_counter` belongs to a different Raft directory.
    pub marker_start_counter: u64,
    /// Whether this node bootstrapped its cluster from existing data. Until the data directory has
    /// a marker, the baseline entry for that data may still be missing from the Raft log.
    pub has_existing_data: bool,
    /// Random ids of the most recent starts, newest first. Peers use them to distinguish two
    /// directories that have the same start counter.
    pub start_ids: StartIds,
}

/// An error from reading, validating or updating the identity of a Raft directory.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("failed to access the Raft log")]
    Disk(#[from] quorate_storage::Error),
    #[error("failed to access the data directory")]
    Host(#[from] DatadirOrProcessError),
    #[error("the identity record in the Raft directory is corrupt or from a newer version")]
    Corrupt,
    #[error("the Raft directory belongs to node {found}, but the config specifies node {expected}")]
    NodeMismatch { expected: NodeId, found: NodeId },
    #[error("the data directory is locked by another process: is this node already running?")]
    DataDirInUse,
}

/// How long to wait for the previous node process to release its lock on the data directory.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

const FORMAT_HEADER: &str = "quorate-raft 1";

impl RaftDirIdentity {
    fn to_text(self) -> String {
        let mut text = format!(
            "{FORMAT_HEADER}\nnode {}\nincarnation {}\nstart_counter {}\nmarked {}\n",
            self.node, self.incarnation, self.start_counter, self.marker_start_counter
        );
        if let Some(cluster) = self.cluster {
            let _ = writeln!(text, "cluster {cluster}");
        }
        if self.has_existing_data {
            text.push_str("brings_data yes\n");
        }
        let ids = self.start_ids.iter().take_while(|id| **id != 0);
        let ids: Vec<String> = ids.map(|id| format!("{id:016x}")).collect();
        if !ids.is_empty() {
            let _ = writeln!(text, "start_ids {}", ids.join(" "));
        }
        text
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        if lines.next() != Some(FORMAT_HEADER) {
            return None;
        }
        let mut identity = Self::default();
        for line in lines {
            let (name, value) = line.split_once(' ')?;
            match name {
                "node" => identity.node = NodeId(value.parse().ok()?),
                "incarnation" => identity.incarnation = value.parse().ok()?,
                "start_counter" => identity.start_counter = value.parse().ok()?,
                "marked" => identity.marker_start_counter = value.parse().ok()?,
                "brings_data" => identity.has_existing_data = value == "yes",
                "cluster" => identity.cluster = Some(value.parse().ok()?),
                "start_ids" => identity.start_ids = parse_start_ids(value)?,
                _ => return None,
            }
        }
        (identity.node != NodeId::ZERO).then_some(identity)
    }

    /// Reads the identity from the Raft directory. Returns `None` if the directory is new.
    ///
    /// # Errors
    /// Fails if the directory belongs to another node or cannot be read.
    pub fn read(disk: &impl LogDisk, node: NodeId) -> Result<Option<Self>, IdentityError> {
        let Some(bytes) = disk.reader().meta(RaftMetadataKey::Identity)? else {
            return Ok(None);
        };
        let text = std::str::from_utf8(&bytes).map_err(|_| IdentityError::Corrupt)?;
        let identity = Self::parse(text).ok_or(IdentityError::Corrupt)?;
        if identity.node != node {
            return Err(IdentityError::NodeMismatch {
                expected: node,
                found: identity.node,
            });
        }
        Ok(Some(identity))
    }

    /// Records a start of the node with the random id `start_id`, and syncs it to disk. A new
    /// directory gets `new_incarnation` as its incarnation.
    ///
    /// # Errors
    /// Fails if the directory belongs to another node, or cannot be read or written.
    pub fn record_start(
        disk: &mut impl LogDisk,
        node: NodeId,
        new_incarnation: Incarnation,
        start_id: u64,
    ) -> Result<Self, IdentityError> {
        let mut identity = Self::read(disk, node)?.unwrap_or(Self {
            node,
            incarnation: new_incarnation,
            ..Self::default()
        });
        identity.start_counter += 1;
        identity.start_ids.rotate_right(1);
        identity.start_ids[0] = start_id.max(1);
        identity.save(disk)?;
        Ok(identity)
    }

    /// Records this start in the data directory's marker file too, if the marker matches this Raft
    /// directory. A marker that does not match is left unchanged, for the repair that runs before
    /// mysqld starts.
    ///
    /// # Errors
    /// Fails if the data directory is locked, or if it or the Raft log cannot be accessed.
    pub(crate) async fn update_marker(
        &mut self,
        disk: &mut impl LogDisk,
        host: &impl Host,
    ) -> Result<(), IdentityError> {
        // A clone that was interrupted in its final step leaves no data directory at all.
        host.finish_replacement()?;
        if !host.datadir_exists() {
            return Ok(());
        }
        // A killed process releases its locks after a short delay, so wait for them. If this start
        // were not counted in the marker, the directory would appear to have been restored.
        let deadline = Instant::now() + LOCK_TIMEOUT;
        while !host.claim()? {
            if Instant::now() >= deadline {
                return Err(IdentityError::DataDirInUse);
            }
            tokio::time::sleep(LOCK_POLL_INTERVAL).await;
        }
        let Some(marker) = host.read_marker()? else {
            return Ok(());
        };
        let is_ours = (Some(marker.cluster), marker.node, marker.incarnation)
            == (self.cluster, self.node, self.incarnation);
        if is_ours
            && (self.marker_start_counter..=self.start_counter).contains(&marker.start_counter)
        {
            host.write_marker(&DatadirMarker {
                start_counter: self.start_counter,
                ..marker
            })?;
            self.marker_start_counter = self.start_counter;
            self.has_existing_data = false;
            self.save(disk)?;
        }
        Ok(())
    }

    /// Writes the identity to the Raft directory and syncs it to disk.
    ///
    /// # Errors
    /// Fails if the write or the sync fails.
    pub fn save(&self, disk: &mut impl LogDisk) -> Result<(), quorate_storage::Error> {
        disk.write(vec![self.to_write()])?;
        disk.sync()
    }

    pub(crate) fn to_write(self) -> Write {
        Write::SetMeta(RaftMetadataKey::Identity, Bytes::from(self.to_text()))
    }
}

fn parse_start_ids(text: &str) -> Option<StartIds> {
    let mut ids = StartIds::default();
    for (position, id) in text.split(' ').enumerate() {
        *ids.get_mut(position)? = u64::from_str_radix(id, 16).ok()?;
    }
    Some(ids)
}

#[cfg(test)]
mod tests {
    use quorate_storage::MemoryDisk;

    use super::*;

    #[test]
    fn counts_starts_and_keeps_incarnation() {
        let mut disk = MemoryDisk::new();
        let first =
            RaftDirIdentity::record_start(&mut disk, NodeId(2), Incarnation(7), 71).unwrap();
        assert_eq!((first.start_counter, first.cluster), (1, None));
        RaftDirIdentity {
            cluster: Some(ClusterId(9)),
            ..first
        }
        .save(&mut disk)
        .unwrap();
        let second =
            RaftDirIdentity::record_start(&mut disk, NodeId(2), Incarnation(8), 72).unwrap();
        let mut start_ids = StartIds::default();
        start_ids[..2].copy_from_slice(&[72, 71]);
        let expected = RaftDirIdentity {
            node: NodeId(2),
            cluster: Some(ClusterId(9)),
            incarnation: Incarnation(7),
            start_counter: 2,
            marker_start_counter: 0,
            has_existing_data: false,
            start_ids,
        };
        assert_eq!(second, expected);
        for start in 3..40 {
            let next =
                RaftDirIdentity::record_start(&mut disk, NodeId(2), Incarnation(8), start).unwrap();
            assert_eq!((next.start_counter, next.start_ids[0]), (start, start));
        }
        let other = RaftDirIdentity::record_start(&mut disk, NodeId(3), Incarnation(8), 1);
        assert!(matches!(other, Err(IdentityError::NodeMismatch { .. })));
    }

    #[test]
    fn rejects_corrupt_identity() {
        for text in [
            "",
            "quorate-raft 2\nnode 1\n",
            "quorate-raft 1\nnode x\n",
            "quorate-raft 1\n",
        ] {
            assert_eq!(RaftDirIdentity::parse(text), None, "{text}");
        }
    }
}
