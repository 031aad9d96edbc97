//! The gRPC backup service, used by `quorate backup` and `quorate archive`.
//!
//! It streams a physical copy of the local mysqld's data, and a continuous binlog of the accepted
//! transactions. It also records when the last backup finished and how far the archive reaches, for
//! the status and the metrics.

mod checksums;
mod copy;
mod files;

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_replication::CommittedLog;
use quorate_types::GtidSet;
use quorate_wire::BinlogUnavailableReason;
use quorate_wire::v1::backup_server::Backup;
use quorate_wire::v1::{
    AcceptedUntil, CopyDataReply, CopyDataRequest, FollowBinlogReply, FollowBinlogRequest,
    NoteArchiveReply, NoteArchiveRequest, NoteBackupReply, NoteBackupRequest,
};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use self::copy::BackupCopier;
use crate::api::export::{BinlogExporter, FollowStreamItem};
use crate::core::context::NodeContext;
use crate::core::log::RaftLogTransactionReader;
use crate::core::server::ManagedServer;
use crate::rpc::{RpcResult, invalid, require_node_caller, require_same_cluster};

/// Capacity of the response channel. A message holds at most one chunk of an event, and a slow
/// client applies backpressure here.
const REPLY_CHANNEL_CAPACITY: usize = 4;
/// Interval between two reports of the cluster's accepted GTID set to an archiving client.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for the Raft read barrier. A node that cannot reach a majority may be missing
/// transactions that the other nodes have accepted.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(3);

/// An item of the backup response stream: a message, or the error that ends the stream.
type BackupStreamItem = Result<CopyDataReply, Status>;

/// Implementation of the gRPC backup service. The `Net` and `Host` type parameters are erased, so
/// that it is compiled only once.
#[derive(Clone)]
pub(crate) struct BackupService {
    context: Arc<NodeContext>,
    copier: Arc<BackupCopier>,
    exporter: BinlogExporter,
}

impl BackupService {
    pub(crate) fn new<N: Net, H: Host>(
        context: &Arc<NodeContext>,
        server: &Arc<ManagedServer<N, H>>,
        exporter: BinlogExporter,
    ) -> Self {
        Self {
            context: context.clone(),
            copier: BackupCopier::new(context, server.clone(), server.host.datadir()),
            exporter,
        }
    }
}

#[tonic::async_trait]
impl Backup for BackupService {
    type CopyDataStream = ReceiverStream<BackupStreamItem>;
    type FollowBinlogStream = ReceiverStream<FollowStreamItem>;

    async fn copy_data(
        &self,
        request: Request<CopyDataRequest>,
    ) -> RpcResult<Self::CopyDataStream> {
        let request = require_node_caller(request)?;
        if self.context.config.witness {
            return Err(Status::failed_precondition(
                "this node is a witness and has no data to back up",
            ));
        }
        Ok(Response::new(self.copier.clone().start(request)))
    }

    async fn follow_binlog(
        &self,
        request: Request<FollowBinlogRequest>,
    ) -> RpcResult<Self::FollowBinlogStream> {
        let request = require_node_caller(request)?;
        require_same_cluster(self.context.cluster, request.cluster_id)?;
        if self.context.config.witness {
            let text = "this node is a witness: it has no feed";
            return Err(BinlogUnavailableReason::Witness.to_status(text));
        }
        let executed = GtidSet::try_from_wire(&request.executed_gtid_set).map_err(invalid)?;
        let (replies, receiver) = mpsc::channel(REPLY_CHANNEL_CAPACITY);
        self.exporter.follow(executed, replies.clone());
        tokio::spawn(report_accepted_set(self.context.clone(), replies));
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn note_archive(
        &self,
        request: Request<NoteArchiveRequest>,
    ) -> RpcResult<NoteArchiveReply> {
        let (request, context) = (require_node_caller(request)?, &self.context);
        require_same_cluster(context.cluster, request.cluster_id)?;
        let now_ms = context.clock.wall_ms();
        context
            .facts
            .record_archive(Some(request.reached_ms), request.restorable_from_ms, now_ms);
        Ok(Response::new(NoteArchiveReply {}))
    }

    async fn note_backup(&self, request: Request<NoteBackupRequest>) -> RpcResult<NoteBackupReply> {
        let (request, context) = (require_node_caller(request)?, &self.context);
        require_same_cluster(context.cluster, request.cluster_id)?;
        let now_ms = context.clock.wall_ms();
        context.facts.record_backup(Some(request.ended_ms), now_ms);
        context.facts.record_verification(request.proved_ms, now_ms);
        Ok(Response::new(NoteBackupReply {}))
    }
}

/// Sends the cluster's accepted GTID set once a second until the client disconnects. If this node
/// cannot reach a majority, it ends the stream with an error, so that the client switches to
/// another node.
async fn report_accepted_set(context: Arc<NodeContext>, replies: mpsc::Sender<FollowStreamItem>) {
    let log = RaftLogTransactionReader::new(context.raft.clone());
    loop {
        let at_ms = context.clock.wall_ms();
        let reply = match timeout(BARRIER_TIMEOUT, log.barrier()).await {
            Ok(Ok(())) => Ok(FollowBinlogReply {
                accepted: Some(AcceptedUntil {
                    at_ms,
                    gtid_set: log.accepted().to_wire().into(),
                }),
                ..FollowBinlogReply::default()
            }),
            _ => Err(Status::unavailable(
                "the primary is changing, or this node cannot reach a majority of the cluster",
            )),
        };
        let is_last = reply.is_err();
        if replies.send(reply).await.is_err() || is_last {
            return;
        }
        tokio::time::sleep(REPORT_INTERVAL).await;
    }
}
