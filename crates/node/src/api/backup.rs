//! The backup service: all data of this node's server, and all that is accepted from then on.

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

/// Messages on their way, of at most a piece of an event each: whoever reads slowly waits here.
const REPLIES: usize = 4;
/// So much time passes between two words of how far the cluster is.
const SAY: Duration = Duration::from_secs(1);
/// A node that hears no majority for so long may lack what others have accepted since.
const MAJORITY_MAX: Duration = Duration::from_secs(3);

/// Starts a copy of the server's data.
type CopyData = Arc<dyn Fn(CopyDataRequest) -> ReceiverStream<Copied> + Send + Sync>;

/// What nodes give away for backups. It names no network and no server, so that it is compiled once.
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
                "this node is a witness: it has no data",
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

/// Says each second how far the cluster is, until nobody listens. A node that cannot tell ends the stream:
/// the asker then goes to another one.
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
            _ => Err(Status::unavailable("this node hears no majority now")),
        };
        let ends = reply.is_err();
        if replies.send(reply).await.is_err() || ends {
            return;
        }
        tokio::time::sleep(SAY).await;
    }
}
