//! The primary's side of a comparison at an exact position in the log (protocol 4.11).

use std::time::Duration;

use quorate_mysqld::{AdminSession, AdminSessionError, KeyRange, TableName};
use quorate_types::{Epoch, GtidSet, NodeId};
use quorate_wire::v1::{self, ChecksumTableReply, ChecksumTableRequest};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;

use super::error::{ReadTableError, ReplicaChecksumError};
use super::snapshot::{SnapshotPosition, TableSnapshot};
use super::{ConsistencyChecker, with_timeout};
use crate::core::server::commit_pause::{COMMIT_PAUSES, pause_commits};

/// How long a replica may take to pause its feed. The feeds of the others stay paused meanwhile.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the primary may take to commit the transactions that the replicas have already received.
const COMMIT_WAIT_S: f64 = 1.0;

/// A replica whose feed is paused. Dropping it ends the pause.
struct PausedReplica {
    received: GtidSet,
    request: mpsc::Sender<ChecksumTableRequest>,
    replies: tonic::Streaming<ChecksumTableReply>,
}

/// The stream on which a replica will send its checksum, or the reason why it will not.
pub(super) type PendingChecksum =
    Result<tonic::Streaming<ChecksumTableReply>, ReplicaChecksumError>;

/// The primary's snapshot, and the replicas that will open theirs when they reach its position.
pub(super) type PositionedSnapshots = (TableSnapshot, Vec<(NodeId, PendingChecksum)>);

/// Builds the request with which a replica computes the checksum of `range`.
pub(super) fn checksum_request(
    table: &TableName,
    range: Option<&KeyRange>,
    epoch: Epoch,
    server_version: String,
    executed: &GtidSet,
) -> ChecksumTableRequest {
    ChecksumTableRequest {
        schema: table.schema.clone(),
        table: table.table.clone(),
        executed_gtid_set: executed.to_wire().into(),
        epoch: Some(epoch.into()),
        server_version,
        range: range.cloned().map(|range| v1::KeyRange {
            after: range.after,
            up_to: range.up_to,
        }),
        small_tables: Vec::new(),
    }
}

impl ConsistencyChecker {
    /// Returns `None` if the table does not exist. An empty `table` stands for `small_tables`, or else for the definitions.
    pub(super) async fn take_positioned_snapshots(
        &self,
        table: &TableName,
        range: Option<&KeyRange>,
        small_tables: &[TableName],
        nodes: &[NodeId],
        epoch: Epoch,
    ) -> Result<Option<PositionedSnapshots>, ReadTableError> {
        let (reader, mut monitor) = (self.session().await?, self.session().await?);
        let version = with_timeout(monitor.identity()).await?.version_text;
        let pauses = nodes.iter().map(|node| self.pause_replica(*node));
        let replicas = futures_util::future::join_all(pauses).await;
        // A replica can be ahead of the primary, which commits a transaction only after its ACK.
        let mut received = GtidSet::new();
        for replica in replicas.iter().flatten() {
            received.union(&replica.received);
        }
        if !with_timeout(monitor.wait_for_gtids(&received, COMMIT_WAIT_S)).await? {
            return Err(ReadTableError::CommitInProgress);
        }
        let added = with_timeout(self.gtids_added_by_clients(&mut monitor)).await?;
        let mut snapshot =
            self.server
                .prepare_snapshot(reader, monitor, table, self.table_timeout());
        let position = self.open_between_commits(&mut snapshot, &added).await?;
        if !position.has_table {
            return Ok(None);
        }
        let to_wire = |TableName { schema, table }| v1::SmallTable { schema, table };
        let request = ChecksumTableRequest {
            small_tables: small_tables.iter().cloned().map(to_wire).collect(),
            ..checksum_request(table, range, epoch, version, &position.executed)
        };
        let send_request = |replica: PausedReplica| {
            // If the replica has gone away, its stream of replies reports that.
            let _ = replica.request.try_send(request.clone());
            replica.replies
        };
        let replies = replicas
            .into_iter()
            .map(|replica| replica.map(send_request));
        let replies = nodes.iter().copied().zip(replies).collect();
        Ok(Some((snapshot, replies)))
    }

    async fn pause_replica(&self, node: NodeId) -> Result<PausedReplica, ReplicaChecksumError> {
        let client = self.context.clients.admin(node);
        let mut client = client.ok_or(ReplicaChecksumError::UnknownAddress)?;
        let (request, requests) = mpsc::channel(1);
        let pause = async {
            let replies = client.checksum_at_position(ReceiverStream::new(requests));
            let mut replies = replies.await?.into_inner();
            let first = replies.message().await?;
            let received =
                first.and_then(|first| GtidSet::try_from_wire(&first.paused_after_gtid_set).ok());
            Ok(PausedReplica {
                received: received.ok_or(ReplicaChecksumError::NoResponse)?,
                request,
                replies,
            })
        };
        let paused = timeout(PAUSE_TIMEOUT, pause).await;
        paused.map_err(|_| ReplicaChecksumError::NoResponse)?
    }

    /// Returns the GTIDs that clients have added to the primary's `gtid_purged`, as a dump does. No replica gets them.
    pub(super) async fn gtids_added_by_clients(
        &self,
        session: &mut AdminSession,
    ) -> Result<GtidSet, AdminSessionError> {
        let purged = session.gtid_purged().await?;
        Ok(purged.difference(&self.context.accepted()))
    }

    /// Opens the primary's snapshot at a moment when nothing commits. On a busy server, delays the ACKs to create one.
    /// The position omits the GTIDs in `added`.
    async fn open_between_commits(
        &self,
        snapshot: &mut TableSnapshot,
        added: &GtidSet,
    ) -> Result<SnapshotPosition, ReadTableError> {
        for pause in COMMIT_PAUSES {
            pause_commits(&self.context, pause).await;
            let Some(mut position) = with_timeout(snapshot.open_at_known_position()).await? else {
                continue;
            };
            position.executed = position.executed.difference(added);
            // A replica would wait in vain for a GTID that is not in the log.
            if self.context.accepted().contains_set(&position.executed) {
                return Ok(position);
            }
        }
        Err(ReadTableError::CommitInProgress)
    }
}
