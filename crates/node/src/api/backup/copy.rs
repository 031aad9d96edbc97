use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quorate_mysql_wire::Row;
use quorate_mysqld::{ControlError, Host, Session, Settings};
use quorate_net::Net;
use quorate_types::GtidSet;
use quorate_wire::v1::copy_data_reply::Reply;
use quorate_wire::v1::{CopyDataReply, CopyDataRequest, CopyEnd, CopyHead, Fact};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::files::{self, Listing};
use super::proof::Proof;
use crate::context::Context;
use crate::rpc::unavailable;
use crate::server::{Server, settings_history};

/// A message of the stream, or why it ends.
pub(super) type Copied = Result<CopyDataReply, Status>;

/// Pieces of files on their way: the disk is read a little ahead of the network.
const REPLIES: usize = 8;
const PROGRESS_LOOK: Duration = Duration::from_secs(1);
/// How long a clone that was stopped may take to clear up.
const STOP_MAX: Duration = Duration::from_secs(30);
/// Checksums of tables are computed while the copy is sent, and for so long after that at most.
const PROOF_MAX: Duration = Duration::from_secs(60);
/// It is beside the data folder, where the server may write.
const FOLDER: &str = "backup";
/// A promotion ends all sessions, and so does a repair.
const ENDED: &str = "the server ended the copy, as it does when its role changes";
/// The limit is in MiB a second; 0 is none.
const LIMIT: &str = "clone_max_data_bandwidth";

/// Copies the data of this node's server, for one asker at a time.
pub(super) struct Copier<N: Net, H: Host> {
    context: Arc<Context>,
    server: Arc<Server<N, H>>,
    alone: Mutex<()>,
    /// It is not Raft's, in which requests are answered: a copy is much work.
    runtime: Handle,
}

impl<N: Net, H: Host> Copier<N, H> {
    /// Removes what a node that crashed left of a copy. Its server may still be at work on it.
    pub(super) fn new(context: &Arc<Context>, server: &Arc<Server<N, H>>) -> Arc<Self> {
        let copier = Arc::new(Self {
            context: context.clone(),
            server: server.clone(),
            alone: Mutex::default(),
            runtime: Handle::current(),
        });
        if copier.folder().exists() {
            // Now, as the server may need the room to start.
            if let Err(error) = std::fs::remove_dir_all(copier.folder()) {
                tracing::warn!(%error, "an unfinished backup stays in {}", copier.folder().display());
            }
            tokio::spawn(copier.clone().clear_later());
        }
        copier
    }

    async fn clear_later(self: Arc<Self>) {
        let _alone = self.alone.lock().await;
        while self.server.ready_process().is_none() || self.clear().await.is_err() {
            tokio::time::sleep(PROGRESS_LOOK).await;
        }
    }

    fn folder(&self) -> PathBuf {
        self.server.host.data_folder().with_file_name(FOLDER)
    }

    pub(super) fn start(self: Arc<Self>, request: CopyDataRequest) -> ReceiverStream<Copied> {
        let (replies, receiver) = mpsc::channel(REPLIES);
        let runtime = self.runtime.clone();
        runtime.spawn(async move {
            if let Err(status) = self.run(&request, &replies).await {
                tracing::info!("a backup of this node ended early: {}", status.message());
                // Nobody may be listening any more.
                let _ = replies.send(Err(status)).await;
            }
        });
        ReceiverStream::new(receiver)
    }

    async fn run(
        &self,
        request: &CopyDataRequest,
        replies: &mpsc::Sender<Copied>,
    ) -> Result<(), Status> {
        let busy = |_| Status::resource_exhausted("another backup is taken from this node now");
        let alone = self.alone.try_lock().map_err(busy)?;
        if self.server.ready_process().is_none() {
            let why = "this node's server is not ready: take the backup from another node";
            return Err(Status::unavailable(why));
        }
        self.clear().await?;
        let sent = match self.copy(request, replies).await {
            Ok((head, proof)) => self.send_with_proof(head, proof, replies).await,
            Err(status) => Err(status),
        };
        self.remove().await?;
        let end = sent?;
        // The asker may want the next one at once.
        drop(alone);
        let end = CopyDataReply {
            reply: Some(Reply::End(end)),
        };
        let _ = replies.send(Ok(end)).await;
        Ok(())
    }

    /// Ends and removes a copy that nobody waits for: a server goes on with it when its node ends.
    async fn clear(&self) -> Result<(), Status> {
        let mut session = self.server.session().await.map_err(unavailable)?;
        let folder = self.quoted_folder();
        let sql = "SELECT PROCESSLIST_ID, PROCESSLIST_INFO FROM performance_schema.threads \
                   WHERE PROCESSLIST_INFO LIKE 'CLONE %'";
        loop {
            let found = session.run("look for an old copy", sql).await;
            let found = found.map_err(unavailable)?.rows;
            let ours = |row: &&Row| row.text(1).is_some_and(|text| text.contains(&folder));
            let Some(old) = found.iter().find(ours) else {
                return self.remove().await;
            };
            let id = old.text(0).and_then(|id| id.parse().ok());
            let stopped = session.stop_statement(id.unwrap_or_default()).await;
            stopped.map_err(unavailable)?;
            let unlimited = format!("SET GLOBAL {LIMIT}=DEFAULT");
            let unlimited = session.run("lift the old copy's limit", &unlimited).await;
            unlimited.map_err(unavailable)?;
            tokio::time::sleep(PROGRESS_LOOK).await;
        }
    }

    fn quoted_folder(&self) -> String {
        let folder = self.folder().display().to_string();
        let folder = folder.replace('\\', r"\\").replace('\'', r"\'");
        format!("'{folder}'")
    }

    async fn remove(&self) -> Result<(), Status> {
        let folder = self.folder();
        let removed = blocking(move || match folder.exists() {
            true => std::fs::remove_dir_all(&folder),
            false => Ok(()),
        });
        let failed = |error| Status::internal(format!("remove the last copy: {error}"));
        removed.await?.map_err(failed)
    }

    /// Has the server make the copy. It takes writes meanwhile, and no lock that one waits for.
    async fn copy(
        &self,
        request: &CopyDataRequest,
        replies: &mpsc::Sender<Copied>,
    ) -> Result<(CopyHead, Option<Proof>), Status> {
        let data = self.server.host.data_folder().to_owned();
        blocking(move || files::need_room(&data)).await??;
        let mut session = self.server.session().await.map_err(unavailable)?;
        let mut watching = self.server.session().await.map_err(unavailable)?;
        let before = session.gtid_executed().await.map_err(unavailable)?;
        let begun_ms = self.context.clock.wall_ms();
        let id = session.id();
        let copied = {
            let mut clone = pin!(self.clone_server(&mut session, request.bytes_per_second));
            tokio::select! {
                biased;
                copied = &mut clone => copied,
                () = say_progress(&mut watching, replies) => {
                    let _ = watching.stop_statement(id).await;
                    let _ = timeout(STOP_MAX, clone).await;
                    return Err(Status::cancelled("nobody takes the backup any more"));
                }
            }
        };
        copied.map_err(|error| match error.session_is_usable() {
            true => unavailable(error),
            false => Status::aborted(ENDED),
        })?;
        let proof = Proof::begin(&self.context, &self.server).await;
        let after = session.gtid_executed().await.map_err(unavailable)?;
        let variables = watching.global_variables().await.map_err(unavailable)?;
        let setting = |name: &&str| {
            Some(Fact {
                name: (*name).to_owned(),
                value: variables.get(*name)?.clone(),
            })
        };
        let to_wire = |set: &GtidSet| set.to_wire().into();
        let history = settings_history::of_cluster(&self.context, &variables);
        let head = CopyHead {
            cluster_id: self.context.cluster.0,
            node: self.context.node().0,
            server_version: variables.get("version").cloned().unwrap_or_default(),
            executed_before: to_wire(&before),
            executed_after: to_wire(&after),
            begun_ms,
            ended_ms: self.context.clock.wall_ms(),
            settings: Settings::FIXED_IN_DATA.iter().filter_map(setting).collect(),
            settings_history: serde_json::to_string(&history).expect("text has no surprises"),
            ..CopyHead::default()
        };
        Ok((head, proof))
    }

    /// A server limits no copy but one that it takes from a donor, which may be itself.
    async fn clone_server(&self, session: &mut Session, limit: u64) -> Result<(), ControlError> {
        if limit == 0 {
            let sql = format!("CLONE LOCAL DATA DIRECTORY = {}", self.quoted_folder());
            return session.run("copy the server's data", &sql).await.map(drop);
        }
        let what = "limit the copy";
        let before = session.variable(LIMIT).await?.unwrap_or_default();
        let sql = format!("SET GLOBAL {LIMIT}={}", (limit >> 20).max(1));
        session.run(what, &sql).await?;
        let (port, password) = (self.context.config.mysqld.port, &self.context.secrets.clone);
        let copied = session.clone_into(port, password, &self.folder()).await;
        session
            .run(what, &format!("SET GLOBAL {LIMIT}={before}"))
            .await?;
        copied
    }

    async fn send_with_proof(
        &self,
        head: CopyHead,
        proof: Option<Proof>,
        replies: &mpsc::Sender<Copied>,
    ) -> Result<CopyEnd, Status> {
        let mut end = CopyEnd::default();
        let Some(proof) = proof else {
            return self.send(head, replies).await.map(|()| end);
        };
        let id = proof.id();
        let mut reading = Box::pin(proof.read(&mut end));
        let mut sending = pin!(self.send(head, replies));
        let (sent, is_read) = tokio::select! {
            biased;
            sent = &mut sending => {
                let is_read = sent.is_ok() && timeout(PROOF_MAX, &mut reading).await.is_ok();
                (sent, is_read)
            }
            () = &mut reading => (sending.await, true),
        };
        drop(reading);
        if !is_read && let Ok(mut session) = self.server.session().await {
            // The server goes on with the last table.
            let _ = session.end_comparing(Some(id)).await;
        }
        sent.map(|()| end)
    }

    async fn send(&self, head: CopyHead, replies: &mpsc::Sender<Copied>) -> Result<(), Status> {
        let (folder, replies) = (self.folder(), replies.clone());
        let send = move || {
            let failed = |error| Status::internal(format!("read the copy: {error}"));
            let listing = Listing::read(&folder).map_err(failed)?;
            let head = CopyHead {
                bytes: listing.bytes(),
                folders: listing.folders.clone(),
                ..head
            };
            files::say(&replies, Reply::Head(head))?;
            files::send(&folder, &listing.files, &replies)
        };
        blocking(send).await?
    }
}

/// Returns when nobody listens any more.
async fn say_progress(session: &mut Session, replies: &mpsc::Sender<Copied>) {
    loop {
        tokio::select! {
            biased;
            () = replies.closed() => return,
            () = tokio::time::sleep(PROGRESS_LOOK) => {}
        }
        let Ok(Ok(told)) = timeout(PROGRESS_LOOK, session.clone_progress()).await else {
            continue;
        };
        let (copied, all) = (told.copied_bytes >> 20, told.estimated_bytes >> 20);
        let doing = format!("the server has copied {copied} of {all} MiB");
        let reply = CopyDataReply {
            reply: Some(Reply::Doing(doing)),
        };
        let _ = replies.send(Ok(reply)).await;
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| Status::internal(error.to_string()))
}
