//! The services of a node that online schema changes use.

use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_mysqld::AdminSession;
use quorate_replication::CommittedLog;
use quorate_types::{
    ClusterId, ClusterView, Epoch, GtidSet, LogIndex, LogReadError, NodeId, ReadIndexError,
    SchemaChangeProgress, TransactionFragmentCursor, TransactionReadBatch,
};
use tokio::sync::watch;
use tonic::transport::Channel;

/// The node on which schema changes run. Only [`Self::on_cutover_interrupted`] affects its role.
#[tonic::async_trait]
pub trait SchemaChangeHost: Send + Sync {
    fn node(&self) -> NodeId;

    fn cluster(&self) -> ClusterId;

    /// Returns the time in milliseconds since the Unix epoch.
    fn wall_ms(&self) -> u64;

    fn cluster_view(&self) -> Arc<ClusterView>;

    /// Returns the last applied log index, and exactly the transactions that were accepted up to it.
    fn applied_position(&self) -> (LogIndex, Arc<GtidSet>);

    /// Returns the gRPC channel to `node`, or `None` if its address is unknown.
    fn channel_to(&self, node: NodeId) -> Option<Channel>;

    /// Opens a session on this node's mysqld, with the control account.
    async fn open_session(&self) -> Result<AdminSession, Box<dyn Error + Send + Sync>>;

    /// Subscribes to the epoch in which this node serves as the primary.
    fn serving_epoch(&self) -> watch::Receiver<Option<Epoch>>;

    /// Returns whether the cluster follows an external source, or has no writer at all.
    fn has_other_writer(&self) -> bool;

    /// Returns whether any next primary would create the triggers that an interrupted cutover has dropped.
    fn can_all_members_restore_triggers(&self) -> bool;

    /// Waits until [`Self::has_other_writer`] is false. Can be cancelled.
    async fn wait_for_client_writes(&self);

    /// Shows the running change, or the one that ended last, in the status.
    fn publish_progress(&self, change: Option<SchemaChangeProgress>);

    /// Shows in the status that a client's change of `table` waits for another. The client's proxy repeats its request.
    fn on_queued(&self, table: String);

    /// Ends `epoch`, because clients could bypass foreign keys or triggers until a promotion has settled the cutover.
    async fn on_cutover_interrupted(&self, epoch: Epoch);
}

/// Any [`CommittedLog`] as one type, so that the worker is compiled in this crate, and only once.
#[derive(Clone)]
pub struct SharedLog(Arc<dyn DynLog>);

impl SharedLog {
    pub fn new(log: impl CommittedLog) -> Self {
        Self(Arc::new(log))
    }
}

type ReadFuture<'a, T> = BoxFuture<'a, Result<T, LogReadError>>;

/// [`CommittedLog`] with boxed futures.
trait DynLog: Send + Sync {
    fn applied(&self) -> watch::Receiver<LogIndex>;
    fn accepted(&self) -> Arc<GtidSet>;
    fn barrier(&self) -> BoxFuture<'_, Result<(), ReadIndexError>>;
    fn seek<'a>(&'a self, executed: &'a GtidSet) -> ReadFuture<'a, LogIndex>;
    fn read(&self, from: LogIndex, bytes_max: usize) -> ReadFuture<'_, TransactionReadBatch>;
    fn read_fragments<'a>(
        &'a self,
        unread: &'a mut TransactionFragmentCursor,
    ) -> ReadFuture<'a, Vec<Bytes>>;
}

impl<L: CommittedLog> DynLog for L {
    fn applied(&self) -> watch::Receiver<LogIndex> {
        L::applied(self)
    }

    fn accepted(&self) -> Arc<GtidSet> {
        L::accepted(self)
    }

    fn barrier(&self) -> BoxFuture<'_, Result<(), ReadIndexError>> {
        L::barrier(self).boxed()
    }

    fn seek<'a>(&'a self, executed: &'a GtidSet) -> ReadFuture<'a, LogIndex> {
        L::seek(self, executed).boxed()
    }

    fn read(&self, from: LogIndex, bytes_max: usize) -> ReadFuture<'_, TransactionReadBatch> {
        L::read(self, from, bytes_max).boxed()
    }

    fn read_fragments<'a>(
        &'a self,
        unread: &'a mut TransactionFragmentCursor,
    ) -> ReadFuture<'a, Vec<Bytes>> {
        L::read_fragments(self, unread).boxed()
    }
}

impl CommittedLog for SharedLog {
    fn applied(&self) -> watch::Receiver<LogIndex> {
        self.0.applied()
    }

    fn accepted(&self) -> Arc<GtidSet> {
        self.0.accepted()
    }

    async fn barrier(&self) -> Result<(), ReadIndexError> {
        self.0.barrier().await
    }

    async fn seek(&self, executed: &GtidSet) -> Result<LogIndex, LogReadError> {
        self.0.seek(executed).await
    }

    async fn read(
        &self,
        from: LogIndex,
        bytes_max: usize,
    ) -> Result<TransactionReadBatch, LogReadError> {
        self.0.read(from, bytes_max).await
    }

    async fn read_fragments(
        &self,
        unread: &mut TransactionFragmentCursor,
    ) -> Result<Vec<Bytes>, LogReadError> {
        self.0.read_fragments(unread).await
    }
}
