//! Snapshots: the state of `apply` and the index of accepted transactions. No transaction is in
//! them; the log is where those are.

use std::io;

use bytes::{Bytes, BytesMut};
use prost::Message;
use quorate_storage::MetaKey;
use quorate_types::LogIndex;
use quorate_wire::v1;

use crate::accepted::for_each_record;
use crate::apply::{EncodedRecords, Snapshot, SnapshotRecord, State};
use crate::codec::{self, CodecError, invalid};
use crate::log::{DiskReader, LogReader};
use crate::types::{RaftSnapshotMeta, RaftStoredMembership};

/// A snapshot as openraft hands it on.
#[derive(Clone)]
pub(crate) enum SnapshotData {
    /// This node's. Its index is read from the disk by whoever sends it: that takes long, and nothing is
    /// applied until openraft has the snapshot.
    Own {
        state: Box<State>,
        last: LogIndex,
        log: LogReader,
    },
    /// Another node's, encoded.
    Received(Bytes),
}

impl SnapshotData {
    /// An encoded [`apply::Snapshot`](crate::apply::Snapshot). What is purged of the index meanwhile may
    /// be missing, as in one that begins later.
    pub(crate) async fn encode(self) -> io::Result<Bytes> {
        let (state, last, log) = match self {
            Self::Own { state, last, log } => (state, last, log),
            Self::Received(bytes) => return Ok(bytes),
        };
        let encoded = log.on_disk(move |disk| {
            let mut records = EncodedRecords::default();
            for_each_record(disk, state.purged().next(), last, |record| {
                records.push(&SnapshotRecord::from(&record));
            })?;
            Ok(records.with_state(&state))
        });
        encoded.await?
    }
}

/// The newest snapshot on the disk. The index has its own place there.
pub(crate) fn stored(disk: &DiskReader) -> io::Result<Option<(RaftSnapshotMeta, State)>> {
    let Some(bytes) = disk.meta(MetaKey::Snapshot).map_err(io::Error::other)? else {
        return Ok(None);
    };
    let (meta, bytes) = from_disk(bytes).map_err(invalid)?;
    let snapshot = Snapshot::decode(&bytes).map_err(invalid)?;
    Ok(Some((meta, snapshot.state)))
}

/// A snapshot as the disk keeps it: where it stands in the log, then its bytes.
pub(crate) fn to_disk(meta: &RaftSnapshotMeta, snapshot: &Bytes) -> Bytes {
    let head = head(meta, snapshot.len());
    let mut out = BytesMut::with_capacity(snapshot.len() + 1024);
    head.encode_length_delimited(&mut out)
        .expect("a buffer grows as needed");
    out.extend_from_slice(snapshot);
    out.freeze()
}

pub(crate) fn from_disk(mut bytes: Bytes) -> Result<(RaftSnapshotMeta, Bytes), CodecError> {
    let head = v1::SnapshotHead::decode_length_delimited(&mut bytes)?;
    Ok((meta(head)?, bytes))
}

pub(crate) fn head(meta: &RaftSnapshotMeta, length: usize) -> v1::SnapshotHead {
    let membership = &meta.last_membership;
    v1::SnapshotHead {
        peer: None,
        vote: None,
        last: meta.last_log_id.map(codec::log_id_to_wire),
        membership_log_id: membership.log_id().map(codec::log_id_to_wire),
        membership: Some(codec::membership_to_wire(membership.membership())),
        length: length as u64,
    }
}

pub(crate) fn meta(head: v1::SnapshotHead) -> Result<RaftSnapshotMeta, CodecError> {
    let membership = codec::membership_from_wire(head.membership.unwrap_or_default())?;
    let appended_at = head.membership_log_id.map(codec::log_id_from_wire);
    Ok(RaftSnapshotMeta {
        last_log_id: head.last.map(codec::log_id_from_wire),
        last_membership: RaftStoredMembership::new(appended_at, membership),
    })
}
