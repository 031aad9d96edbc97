//! Compares one table by taking snapshots at the same log position on the primary and the replicas,
//! and computing their checksums.

use std::time::Duration;

use quorate_mysqld::{AdminSession, KeyRange, TableName};
use quorate_types::{Epoch, NodeId};
use quorate_wire::v1::{ChecksumTableReply, ChecksumTableRequest};
use tokio::time::{Instant, timeout, timeout_at};

use super::error::{ReadTableError, ReplicaChecksumError};
use super::position::checksum_request;
use super::snapshot::{TableDigest, TableSnapshot};
use super::{APPLIER_WAIT_MAX, ConsistencyChecker};

/// The time limit for all servers to take their snapshots at different positions. A replica waits up
/// to [`APPLIER_WAIT_MAX`] for its applier.
const INEXACT_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(2);

/// The rows of a table to checksum, and whether all snapshots must be at the same position in the log.
#[derive(Clone, Debug)]
pub(super) struct TableChecksumOptions {
    /// The key range to read. `None` reads the entire table.
    pub(super) range: Option<KeyRange>,
    /// If not, a replica's snapshot may include later writes than the primary's.
    pub(super) is_exact: bool,
}

/// The checksums of a table on the primary and on the replicas.
pub(super) struct TableChecksums {
    /// The primary's checksum. Empty if no replica has sent one.
    pub(super) primary: TableDigest,
    pub(super) replicas: Vec<(NodeId, Result<ChecksumTableReply, ReplicaChecksumError>)>,
    /// How long the primary waited for the replicas without blocking any writer.
    pub(super) replica_wait: Duration,
    /// How long the primary took to read its rows.
    pub(super) read_time: Duration,
}

/// A replica that has taken its snapshot: its first reply, and the stream on which the checksum
/// will follow.
struct ReplicaChecksumStream {
    first: ChecksumTableReply,
    rest: tonic::Streaming<ChecksumTableReply>,
}

/// The sessions for the primary's snapshot.
struct SnapshotSessions {
    reader: AdminSession,
    monitor: AdminSession,
}

/// The snapshots of one table on the primary and on the replicas, with an error for each replica
/// that has none.
struct ClusterTableSnapshots {
    primary: TableSnapshot,
    replicas: Vec<(NodeId, Result<ReplicaChecksumStream, ReplicaChecksumError>)>,
    replica_wait: Duration,
}

impl ConsistencyChecker {
    /// Computes the checksums on the primary and on `nodes`. Returns `None` if the primary has no such table.
    pub(super) async fn read_table(
        &self,
        table: &TableName,
        nodes: &[NodeId],
        scope: &TableChecksumOptions,
    ) -> Result<Option<TableChecksums>, ReadTableError> {
        let epoch = self.serving_epoch()?;
        let snapshots = match scope.is_exact {
            true => {
                self.take_exact_snapshots(table, scope, nodes, epoch)
                    .await?
            }
            false => {
                let sessions = SnapshotSessions {
                    reader: self.session().await?,
                    monitor: self.session().await?,
                };
                let deadline = Instant::now() + INEXACT_SNAPSHOT_TIMEOUT;
                let snapshots = self.take_snapshots(table, scope, nodes, epoch, sessions, deadline);
                let snapshots = timeout_at(deadline + APPLIER_WAIT_MAX, snapshots).await;
                snapshots.map_err(|_| ReadTableError::SnapshotTimeout)??
            }
        };
        let Some(snapshots) = snapshots else {
            return Ok(None);
        };
        let started = Instant::now();
        let replies = snapshots
            .replicas
            .into_iter()
            .map(|(node, snapshot)| async move {
                (
                    node,
                    async { snapshot?.await_checksum(2 * self.table_timeout()).await }.await,
                )
            });
        let mut replies = std::pin::pin!(futures_util::future::join_all(replies));
        let own = async {
            let digest = snapshots
                .primary
                .checksum(&self.context, epoch, scope.range.as_ref());
            Ok::<_, ReadTableError>((digest.await?, started.elapsed()))
        };
        let mut own = std::pin::pin!(own);
        let ((primary, read_time), replicas) = tokio::select! {
            biased;
            replicas = &mut replies => match replicas.iter().any(|(_, reply)| reply.is_ok()) {
                true => (own.await?, replicas),
                // There is nothing to compare with, so abandon the read. This placeholder is never reported.
                false => ((TableDigest::default(), started.elapsed()), replicas),
            },
            own = &mut own => (own?, replies.await),
        };
        Ok(Some(TableChecksums {
            primary,
            replicas,
            replica_wait: snapshots.replica_wait + (started.elapsed() - read_time),
            read_time,
        }))
    }

    /// Takes snapshots at one position in the log. Returns `None` if the table does not exist.
    async fn take_exact_snapshots(
        &self,
        table: &TableName,
        scope: &TableChecksumOptions,
        nodes: &[NodeId],
        epoch: Epoch,
    ) -> Result<Option<ClusterTableSnapshots>, ReadTableError> {
        let positioned =
            self.take_positioned_snapshots(table, scope.range.as_ref(), &[], nodes, epoch);
        let stream = |rest| ReplicaChecksumStream {
            first: ChecksumTableReply::default(),
            rest,
        };
        let snapshots = positioned.await?.map(|(primary, replicas)| {
            let replicas = replicas.into_iter();
            ClusterTableSnapshots {
                primary,
                replicas: replicas
                    .map(|(node, replies)| (node, replies.map(stream)))
                    .collect(),
                replica_wait: Duration::ZERO,
            }
        });
        match self.serving_epoch() {
            Ok(now) if now == epoch => Ok(snapshots),
            _ => Err(ReadTableError::PrimaryChanged),
        }
    }

    /// Takes a snapshot on the primary, then asks each replica for a snapshot that includes the
    /// same transactions. Waits for the replicas up to the deadline `deadline`.
    async fn take_snapshots(
        &self,
        table: &TableName,
        scope: &TableChecksumOptions,
        nodes: &[NodeId],
        epoch: Epoch,
        mut sessions: SnapshotSessions,
        deadline: Instant,
    ) -> Result<Option<ClusterTableSnapshots>, ReadTableError> {
        let identity = sessions.monitor.identity().await?;
        let added = self.gtids_added_by_clients(&mut sessions.monitor).await?;
        let primary = self.server.snapshot(
            sessions.reader,
            sessions.monitor,
            table,
            self.table_timeout(),
        );
        let Some(mut primary) = primary.await? else {
            return Ok(None);
        };
        let executed = primary.session.gtid_executed().await?.difference(&added);
        let request = checksum_request(
            table,
            scope.range.as_ref(),
            epoch,
            identity.version_text,
            &executed,
        );
        let started = Instant::now();
        let requests = nodes.iter().map(|node| async {
            let snapshot = self.request_snapshot(*node, request.clone(), deadline);
            (*node, snapshot.await)
        });
        let replicas = futures_util::future::join_all(requests).await;
        Ok(Some(ClusterTableSnapshots {
            primary,
            replicas,
            replica_wait: started.elapsed(),
        }))
    }

    /// Sends the checksum request to a replica, and waits until the replica has taken its snapshot.
    async fn request_snapshot(
        &self,
        node: NodeId,
        request: ChecksumTableRequest,
        deadline: Instant,
    ) -> Result<ReplicaChecksumStream, ReplicaChecksumError> {
        let mut client = self
            .context
            .clients
            .admin(node)
            .ok_or(ReplicaChecksumError::UnknownAddress)?;
        let snapshot = async {
            let mut rest = client.checksum_table(request).await?.into_inner();
            let first = rest.message().await?;
            let first = first.ok_or(ReplicaChecksumError::NoResponse)?;
            Ok(ReplicaChecksumStream { first, rest })
        };
        let snapshot = timeout_at(deadline, snapshot).await;
        snapshot.map_err(|_| ReplicaChecksumError::SnapshotTimeout)?
    }
}

impl ReplicaChecksumStream {
    /// Waits for the reply with the checksum. Returns the first reply instead if the replica does
    /// not have the table.
    async fn await_checksum(
        mut self,
        limit: Duration,
    ) -> Result<ChecksumTableReply, ReplicaChecksumError> {
        if self.first.missing {
            return Ok(self.first);
        }
        match timeout(limit, self.rest.message()).await {
            Ok(Ok(Some(reply))) => Ok(reply),
            Ok(Ok(None)) => Err(ReplicaChecksumError::NoResponse),
            Ok(Err(status)) => Err(status.into()),
            Err(_) => Err(ReplicaChecksumError::ChecksumTimeout),
        }
    }
}
