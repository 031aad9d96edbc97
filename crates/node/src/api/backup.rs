//! The gRPC backup service, used by `quorate backup` and `quorate archive`.
//!
//! It streams a physical copy of the local mysqld's data, and a continuous binlog of the accepted
//! transactions. It also records when the last backup finished and how far the archive reaches, for
//! the status and the metrics.

mod copy;
mod files;
mod proof;

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_replication::CommittedLog;
use quorate_types::GtidSet;
use quorate_wire::NoBinlog;
use quorate_wire::v1::backup_server::Backup;
use quorate_wire::v1::{
    AcceptedUntil, CopyDataRequest, FollowBinlogReply, FollowBinlogRequest, NoteArchiveReply,
    NoteArchiveRequest, NoteBackupReply, NoteBackupRequest,
};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use self::copy::{Copied, Copier};
use crate::api::export::{Follow, Followed};
use crate::context::Context;
use crate::log::Log;
use crate::rpc::{Reply, invalid, must_be_ours, of_a_node};
use crate::server::Server;

/// Capacity of the response channel. A message holds at most one chunk of an event, and a slow
/// client applies backpressure here.
const REPLIES: usize = 4;
/// Interval between two reports of the cluster's accepted GTID set to an archiving client.
const SAY: Duration = Duration::from_secs(1);
/// Timeout for the Raft read barrier. A node that cannot reach a majority may be missing
/// transactions that the other nodes have accepted.
const MAJORITY_MAX: Duration = Duration::from_secs(3);

/// Callback that starts a physical copy of the local mysqld's data and returns the response stream.
type CopyData = Arc<dyn Fn(CopyDataRequest) -> ReceiverStream<Copied> + Send + Sync>;

/// Implementation of the gRPC backup service. The `Net` and `Host` type parameters are erased, so
/// that it is compiled only once.
#[derive(Clone)]
pub(crate) struct BackupService {
    context: Arc<Context>,
    copy: CopyData,
    follow: Follow,
}

impl BackupService {
    pub(crate) fn new<N: Net, H: Host>(
        context: &Arc<Context>,
        server: &Arc<Server<N, H>>,
        follow: Follow,
    ) -> Self {
        let copier = Copier::new(context, server);
        Self {
            context: context.clone(),
            copy: Arc::new(move |request| copier.clone().start(request)),
            follow,
        }
    }
}

#[tonic::async_trait]
impl Backup for BackupService {
    type CopyDataStream = ReceiverStream<Copied>;
    type FollowBinlogStream = ReceiverStream<Followed>;

    async fn copy_data(&self, request: Request<CopyDataRequest>) -> Reply<Self::CopyDataStream> {
        let request = of_a_node(request)?;
        if self.context.config.witness {
            return Err(Status::failed_precondition(
                "this node is a witness and has no data to back up",
            ));
        }
        Ok(Response::new((self.copy)(request)))
    }

    async fn follow_binlog(
        &self,
        request: Request<FollowBinlogRequest>,
    ) -> Reply<Self::FollowBinlogStream> {
        let request = of_a_node(request)?;
        must_be_ours(self.context.cluster, request.cluster_id)?;
        if self.context.config.witness {
            // Older releases recognize this error by the words "it has no feed": see `NoBinlog`.
            let text = "this node is a witness: it has no feed";
            return Err(NoBinlog::Witness.to_status(text));
        }
        let executed = GtidSet::try_from_wire(&request.executed_gtid_set).map_err(invalid)?;
        let (replies, receiver) = mpsc::channel(REPLIES);
        (self.follow)(executed, replies.clone());
        tokio::spawn(say_accepted(self.context.clone(), replies));
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn note_archive(&self, request: Request<NoteArchiveRequest>) -> Reply<NoteArchiveReply> {
        let (request, context) = (of_a_node(request)?, &self.context);
        must_be_ours(context.cluster, request.cluster_id)?;
        let now_ms = context.clock.wall_ms();
        context
            .memory
            .note_archive(Some(request.reached_ms), now_ms);
        Ok(Response::new(NoteArchiveReply {}))
    }

    async fn note_backup(&self, request: Request<NoteBackupRequest>) -> Reply<NoteBackupReply> {
        let (request, context) = (of_a_node(request)?, &self.context);
        must_be_ours(context.cluster, request.cluster_id)?;
        let now_ms = context.clock.wall_ms();
        context.memory.note_backup(Some(request.ended_ms), now_ms);
        context.memory.note_proof(request.proved_ms, now_ms);
        Ok(Response::new(NoteBackupReply {}))
    }
}

/// Sends the cluster's accepted GTID set once a second until the client disconnects. If this node
/// cannot reach a majority, it ends the stream with an error, so that the client switches to
/// another node.
async fn say_accepted(context: Arc<Context>, replies: mpsc::Sender<Followed>) {
    let log = Log::new(context.consensus.clone());
    loop {
        let at_ms = context.clock.wall_ms();
        let reply = match timeout(MAJORITY_MAX, log.barrier()).await {
            Ok(Ok(())) => Ok(FollowBinlogReply {
                accepted: Some(AcceptedUntil {
                    at_ms,
                    gtid_set: log.accepted().to_wire().into(),
                }),
                ..FollowBinlogReply::default()
            }),
            _ => Err(Status::unavailable("this node cannot reach a majority of the cluster")),
        };
        let ends = reply.is_err();
        if replies.send(reply).await.is_err() || ends {
            return;
        }
        tokio::time::sleep(SAY).await;
    }
}
