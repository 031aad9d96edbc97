//! Takes a physical backup: clones the local mysqld into a temporary directory with MySQL's `CLONE`
//! statement, streams the files to the client, and removes the directory.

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

/// An item of the backup response stream: a message, or the error that ends the stream.
pub(super) type Copied = Result<CopyDataReply, Status>;

/// Capacity of the response channel, in file chunks. It lets disk reads run slightly ahead of the
/// network.
const REPLIES: usize = 8;
const PROGRESS_LOOK: Duration = Duration::from_secs(1);
/// How long to wait for a killed `CLONE` statement to clean up.
const STOP_MAX: Duration = Duration::from_secs(30);
/// How long to wait for table checksums after all files are sent. The checksums are computed during
/// the transfer.
const PROOF_MAX: Duration = Duration::from_secs(60);
/// Name of the temporary backup directory. It is a sibling of the data directory, where mysqld has
/// write access.
const FOLDER: &str = "backup";
/// Error text for a backup whose session was closed. Promotion and repair both close all sessions.
const ENDED: &str = "mysqld closed the backup session, which happens when its role changes";
/// The MySQL variable that limits clone bandwidth, in MiB per second. 0 means unlimited.
const LIMIT: &str = "clone_max_data_bandwidth";

/// Takes physical backups of the local mysqld, one at a time.
pub(super) struct Copier<N: Net, H: Host> {
    context: Arc<Context>,
    server: Arc<Server<N, H>>,
    alone: Mutex<()>,
    /// The runtime that runs backups. Requests may arrive on the Raft runtime, which must not do
    /// such heavy work.
    runtime: Handle,
}

impl<N: Net, H: Host> Copier<N, H> {
    /// Creates the copier and removes any partial backup left by a crashed node process. mysqld may
    /// still be writing that backup, so a background task cleans up again later.
    pub(super) fn new(context: &Arc<Context>, server: &Arc<Server<N, H>>) -> Arc<Self> {
        let copier = Arc::new(Self {
            context: context.clone(),
            server: server.clone(),
            alone: Mutex::default(),
            runtime: Handle::current(),
        });
        if copier.folder().exists() {
            // Remove it now, because mysqld may need the disk space to start.
            if let Err(error) = std::fs::remove_dir_all(copier.folder()) {
                tracing::warn!(
                    %error,
                    dir = %copier.folder().display(),
                    "failed to remove incomplete backup"
                );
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
                tracing::info!(error = %status.message(), "backup of this node was aborted");
                // The client may have disconnected.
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
        let busy = |_| Status::resource_exhausted("another backup of this node is in progress");
        let alone = self.alone.try_lock().map_err(busy)?;
        if self.server.ready_process().is_none() {
            let why = "mysqld on this node is not ready: take the backup from another node";
            return Err(Status::unavailable(why));
        }
        self.clear().await?;
        let sent = match self.copy(request, replies).await {
            Ok((head, proof)) => self.send_with_proof(head, proof, replies).await,
            Err(status) => Err(status),
        };
        self.remove().await?;
        let end = sent?;
        // Unlock before the final message, because the client may request the next backup
        // immediately.
        drop(alone);
        let end = CopyDataReply {
            reply: Some(Reply::End(end)),
        };
        let _ = replies.send(Ok(end)).await;
        Ok(())
    }

    /// Kills and removes an abandoned backup. mysqld continues a `CLONE` statement even after the
    /// node process has exited.
    async fn clear(&self) -> Result<(), Status> {
        let mut session = self.server.session().await.map_err(unavailable)?;
        let folder = self.quoted_folder();
        let sql = "SELECT PROCESSLIST_ID, PROCESSLIST_INFO FROM performance_schema.threads \
                   WHERE PROCESSLIST_INFO LIKE 'CLONE %'";
        loop {
            let found = session.run("find abandoned backups", sql).await;
            let found = found.map_err(unavailable)?.rows;
            let ours = |row: &&Row| row.text(1).is_some_and(|text| text.contains(&folder));
            let Some(old) = found.iter().find(ours) else {
                return self.remove().await;
            };
            let id = old.text(0).and_then(|id| id.parse().ok());
            let stopped = session.stop_statement(id.unwrap_or_default()).await;
            stopped.map_err(unavailable)?;
            let unlimited = format!("SET GLOBAL {LIMIT}=DEFAULT");
            let unlimited = session.run("reset the clone limit", &unlimited).await;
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
        let failed = |error| Status::internal(format!("failed to remove the temporary backup directory: {error}"));
        removed.await?.map_err(failed)
    }

    /// Clones the server into the temporary backup directory. The server keeps accepting writes,
    /// and the clone takes no lock that blocks them.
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
                    return Err(Status::cancelled("the backup client disconnected"));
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
            settings_history: serde_json::to_string(&history).expect("settings serialize to JSON"),
            ..CopyHead::default()
        };
        Ok((head, proof))
    }

    /// Runs the `CLONE` statement, limited to `limit` bytes per second unless that is 0. MySQL
    /// limits only remote clones, so for a limited backup the server uses itself as the donor.
    async fn clone_server(&self, session: &mut Session, limit: u64) -> Result<(), ControlError> {
        if limit == 0 {
            let sql = format!("CLONE LOCAL DATA DIRECTORY = {}", self.quoted_folder());
            return session.run("clone the local data", &sql).await.map(drop);
        }
        let what = "set the clone bandwidth limit";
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
            // mysqld is still computing the checksum of the current table, so kill that session.
            let _ = session.end_comparing(Some(id)).await;
        }
        sent.map(|()| end)
    }

    async fn send(&self, head: CopyHead, replies: &mpsc::Sender<Copied>) -> Result<(), Status> {
        let (folder, replies) = (self.folder(), replies.clone());
        let send = move || {
            let failed = |error| Status::internal(format!("failed to list the backup files: {error}"));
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

/// Sends the progress of the clone once a second. Returns when the client has disconnected.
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
        let doing = format!("mysqld has copied {copied} of {all} MiB");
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
