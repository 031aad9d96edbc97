//! Takes a physical backup: clones the local mysqld into a temporary directory with MySQL's `CLONE`
//! statement, streams the files to the client, and removes the directory.

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quorate_mysql_wire::Row;
use quorate_mysqld::{AdminSession, AdminSessionError, EventHistory, MysqldSettings};
use quorate_types::GtidSet;
use quorate_wire::v1::copy_data_reply::Reply;
use quorate_wire::v1::{CopyDataReply, CopyDataRequest, CopyEnd, CopyHead, Fact};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::BackupStreamItem;
use super::checksums::ChecksumSnapshot;
use super::files::{self, DirListing};
use crate::core::context::NodeContext;
use crate::core::event_record::current_history;
use crate::core::server::ServerHandle;
use crate::core::server::clone_progress::CloneProgressPoll;
use crate::rpc::unavailable;
use crate::settings::settings_history;

/// Capacity of the response channel, in file chunks. It lets disk reads run slightly ahead of the
/// network.
const REPLY_CHANNEL_CAPACITY: usize = 8;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the final message of a backup waits for the deletion of the temporary copy.
const REMOVAL_WAIT: Duration = Duration::from_secs(20);
/// How long to wait for a killed `CLONE` statement to clean up.
const CLONE_STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a backup waits for a lagging server, so that the status of its scheduled events is known.
const CATCH_UP_WAIT_S: f64 = 30.0;
/// How long a client that accepts no progress messages after the files can wait for the remaining table checksums.
const CHECKSUM_TIMEOUT: Duration = Duration::from_secs(60);
/// Name of the temporary backup directory. It is a sibling of the data directory, where mysqld has
/// write access.
const BACKUP_DIR_NAME: &str = "backup";
/// Error text for a backup whose session was closed. Promotion and repair both close all sessions.
const SESSION_CLOSED_MESSAGE: &str =
    "mysqld closed the backup session, which happens when its role changes";
/// The MySQL variable that limits clone bandwidth, in MiB per second. 0 means unlimited.
const BANDWIDTH_VARIABLE: &str = "clone_max_data_bandwidth";

/// Takes physical backups of the local mysqld, one at a time.
pub(super) struct BackupCopier {
    context: Arc<NodeContext>,
    server: Arc<dyn ServerHandle>,
    datadir: PathBuf,
    backup_lock: Mutex<()>,
    /// The runtime that runs backups. Requests may arrive on the Raft runtime, which must not do
    /// such heavy work.
    runtime: Handle,
}

impl BackupCopier {
    /// Starts a physical copy of the local mysqld's data, and returns the response stream.
    pub(super) fn start(
        self: Arc<Self>,
        request: CopyDataRequest,
    ) -> ReceiverStream<BackupStreamItem> {
        let (replies, receiver) = mpsc::channel(REPLY_CHANNEL_CAPACITY);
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

    /// Creates the copier and removes any partial backup left by a crashed node process. mysqld may
    /// still be writing that backup, so a background task cleans up again later.
    pub(super) fn new(
        context: &Arc<NodeContext>,
        server: Arc<dyn ServerHandle>,
        datadir: &Path,
    ) -> Arc<Self> {
        let copier = Arc::new(Self {
            context: context.clone(),
            server,
            datadir: datadir.to_owned(),
            backup_lock: Mutex::default(),
            runtime: Handle::current(),
        });
        if copier.backup_dir().exists() {
            // Remove it now, because mysqld may need the disk space to start.
            if let Err(error) = std::fs::remove_dir_all(copier.backup_dir()) {
                tracing::warn!(
                    %error,
                    dir = %copier.backup_dir().display(),
                    "failed to remove incomplete backup"
                );
            }
            tokio::spawn(copier.clone().clean_up_when_ready());
        }
        copier
    }

    async fn clean_up_when_ready(self: Arc<Self>) {
        let _guard = self.backup_lock.lock().await;
        while !self.server.is_ready() || self.clean_up_abandoned().await.is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn backup_dir(&self) -> PathBuf {
        self.datadir.with_file_name(BACKUP_DIR_NAME)
    }

    async fn run(
        &self,
        request: &CopyDataRequest,
        replies: &mpsc::Sender<BackupStreamItem>,
    ) -> Result<(), Status> {
        let busy = |_| Status::resource_exhausted("another backup of this node is in progress");
        let guard = self.backup_lock.try_lock().map_err(busy)?;
        if !self.server.is_ready() {
            let reason = "mysqld on this node is not ready: take the backup from another node";
            return Err(Status::unavailable(reason));
        }
        self.clean_up_abandoned().await?;
        let sent = match self.copy(request, replies).await {
            Ok((head, snapshot)) => {
                self.send_with_checksums(request, head, snapshot, replies)
                    .await
            }
            Err(status) => Err(status),
        };
        let mut removal = pin!(async move {
            // The next backup tries again, and fails if it cannot remove the directory.
            if let Err(status) = self.remove_backup_dir().await {
                tracing::warn!(
                    error = status.message(),
                    "failed to clean up after a backup"
                );
            }
            drop(guard);
        });
        // Unlock before the final message, because the client may request the next backup immediately. But deleting a
        // large copy can take longer than the client waits for a message.
        let is_removed = timeout(REMOVAL_WAIT, &mut removal).await.is_ok();
        let end = sent.map(|end| CopyDataReply {
            reply: Some(Reply::End(end)),
        });
        if let Ok(end) = &end {
            let _ = replies.send(Ok(end.clone())).await;
        }
        if !is_removed {
            removal.await;
        }
        end.map(drop)
    }

    /// Kills and removes an abandoned backup. mysqld continues a `CLONE` statement even after the
    /// node process has exited.
    async fn clean_up_abandoned(&self) -> Result<(), Status> {
        let mut session = self.server.open_session().await.map_err(unavailable)?;
        let dir = self.quoted_backup_dir();
        let sql = "SELECT PROCESSLIST_ID, PROCESSLIST_INFO FROM performance_schema.threads \
                   WHERE PROCESSLIST_INFO LIKE 'CLONE %'";
        loop {
            let found = session.run("find abandoned backups", sql).await;
            let found = found.map_err(unavailable)?.rows;
            let is_our_backup = |row: &&Row| row.text(1).is_some_and(|text| text.contains(&dir));
            let Some(old) = found.iter().find(is_our_backup) else {
                return self.remove_backup_dir().await;
            };
            let id = old.text(0).and_then(|id| id.parse().ok());
            let stopped = session.kill_query(id.unwrap_or_default()).await;
            stopped.map_err(unavailable)?;
            let unlimited = format!("SET GLOBAL {BANDWIDTH_VARIABLE}=DEFAULT");
            let unlimited = session.run("reset the clone limit", &unlimited).await;
            unlimited.map_err(unavailable)?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn quoted_backup_dir(&self) -> String {
        let dir = self.backup_dir().display().to_string();
        let dir = dir.replace('\\', r"\\").replace('\'', r"\'");
        format!("'{dir}'")
    }

    async fn remove_backup_dir(&self) -> Result<(), Status> {
        let dir = self.backup_dir();
        let removed = run_blocking(move || match dir.exists() {
            true => std::fs::remove_dir_all(&dir),
            false => Ok(()),
        });
        let failed = |error| {
            Status::internal(format!(
                "failed to remove the temporary backup directory: {error}"
            ))
        };
        removed.await?.map_err(failed)
    }

    /// Clones the server into the temporary backup directory. The server keeps accepting writes,
    /// and the clone takes no lock that blocks them.
    async fn copy(
        &self,
        request: &CopyDataRequest,
        replies: &mpsc::Sender<BackupStreamItem>,
    ) -> Result<(CopyHead, Option<ChecksumSnapshot>), Status> {
        let data = self.datadir.clone();
        run_blocking(move || files::check_free_space(&data)).await??;
        let mut session = self.server.open_session().await.map_err(unavailable)?;
        let events_before = self.events_before_copy(&mut session).await;
        let before = session.gtid_executed().await.map_err(unavailable)?;
        // A table may be encrypted, decrypted or dropped while it is being copied.
        let mut key_ids = session.required_key_ids().await.map_err(unavailable)?;
        let begun_ms = self.context.clock.wall_ms();
        let id = session.id();
        let copied = {
            let mut clone = pin!(self.clone_server(&mut session, request.bytes_per_second));
            tokio::select! {
                biased;
                copied = &mut clone => copied,
                () = report_progress(&*self.server, replies) => {
                    if let Ok(mut killer) = self.server.open_session().await {
                        let _ = killer.kill_query(id).await;
                    }
                    let _ = timeout(CLONE_STOP_TIMEOUT, clone).await;
                    return Err(Status::cancelled("the backup client disconnected"));
                }
            }
        };
        copied.map_err(|error| match error.session_is_usable() {
            true => unavailable(error),
            false => Status::aborted(SESSION_CLOSED_MESSAGE),
        })?;
        let snapshot = ChecksumSnapshot::begin(&self.context, &*self.server).await;
        let after = session.gtid_executed().await.map_err(unavailable)?;
        key_ids.extend(session.required_key_ids().await.map_err(unavailable)?);
        let variables = session.global_variables().await.map_err(unavailable)?;
        let setting = |name: &&str| {
            Some(Fact {
                name: (*name).to_owned(),
                value: variables.get(*name)?.clone(),
            })
        };
        let to_wire = |set: &GtidSet| set.to_wire().into();
        let history =
            settings_history::cluster_history(&self.context, &variables, self.server.time_zone());
        let head = CopyHead {
            cluster_id: self.context.cluster.0,
            node: self.context.node().0,
            server_version: variables.get("version").cloned().unwrap_or_default(),
            executed_before: to_wire(&before),
            executed_after: to_wire(&after),
            begun_ms,
            ended_ms: self.context.clock.wall_ms(),
            settings: MysqldSettings::FIXED_AT_INIT
                .iter()
                .filter_map(setting)
                .collect(),
            settings_history: serde_json::to_string(&history).expect("settings serialize to JSON"),
            key_ids: key_ids.into_iter().collect(),
            scheduled_events: self
                .events_throughout(events_before, &before)
                .await
                .unwrap_or_default(),
            ..CopyHead::default()
        };
        Ok((head, snapshot))
    }

    /// Returns the status of the scheduled events at a point that the server has reached.
    async fn events_before_copy(&self, session: &mut AdminSession) -> Option<EventHistory> {
        let (history, accepted) = current_history(&self.context).await.ok()?;
        let has_reached = session
            .wait_for_gtids(&accepted, CATCH_UP_WAIT_S)
            .await
            .ok()?;
        has_reached.then_some(history)
    }

    /// Returns the record, as JSON, that holds for any point of a copy that has just ended.
    async fn events_throughout(
        &self,
        at_start: Option<EventHistory>,
        executed: &GtidSet,
    ) -> Option<String> {
        let (mut history, _) = current_history(&self.context).await.ok()?;
        history.forget_changes_since(&at_start?);
        serde_json::to_string(&history.to_record(executed)).ok()
    }

    /// Runs the `CLONE` statement, limited to `limit` bytes per second unless that is 0. MySQL
    /// limits only remote clones, so for a limited backup the server uses itself as the donor.
    async fn clone_server(
        &self,
        session: &mut AdminSession,
        limit: u64,
    ) -> Result<(), AdminSessionError> {
        if limit == 0 {
            let sql = format!("CLONE LOCAL DATA DIRECTORY = {}", self.quoted_backup_dir());
            return session.run("clone the local data", &sql).await.map(drop);
        }
        let what = "set the clone bandwidth limit";
        let before = session
            .global_variable(BANDWIDTH_VARIABLE)
            .await?
            .unwrap_or_default();
        let sql = format!("SET GLOBAL {BANDWIDTH_VARIABLE}={}", (limit >> 20).max(1));
        session.run(what, &sql).await?;
        let (port, password) = (self.context.config.mysqld.port, &self.context.secrets.clone);
        let copied = session.clone_into(port, password, &self.backup_dir()).await;
        session
            .run(what, &format!("SET GLOBAL {BANDWIDTH_VARIABLE}={before}"))
            .await?;
        copied
    }

    async fn send_with_checksums(
        &self,
        request: &CopyDataRequest,
        head: CopyHead,
        snapshot: Option<ChecksumSnapshot>,
        replies: &mpsc::Sender<BackupStreamItem>,
    ) -> Result<CopyEnd, Status> {
        let mut end = CopyEnd::default();
        let Some(snapshot) = snapshot else {
            return self.send(head, replies).await.map(|()| end);
        };
        let id = snapshot.session_id();
        let mut reading = Box::pin(snapshot.compute_checksums(&mut end));
        let mut sending = pin!(self.send(head, replies));
        let (sent, is_read) = tokio::select! {
            biased;
            sent = &mut sending => {
                let is_read = sent.is_ok() && tokio::select! {
                    biased;
                    () = &mut reading => true,
                    () = keep_client_waiting(request, replies) => false,
                };
                (sent, is_read)
            }
            () = &mut reading => (sending.await, true),
        };
        drop(reading);
        if !is_read && let Ok(mut session) = self.server.open_session().await {
            // mysqld is still computing the checksum of the current table, so kill that session.
            let _ = session.kill_check_sessions(Some(id)).await;
        }
        sent.map(|()| end)
    }

    async fn send(
        &self,
        head: CopyHead,
        replies: &mpsc::Sender<BackupStreamItem>,
    ) -> Result<(), Status> {
        let (dir, replies) = (self.backup_dir(), replies.clone());
        let send = move || {
            let failed =
                |error| Status::internal(format!("failed to list the backup files: {error}"));
            let listing = DirListing::read(&dir).map_err(failed)?;
            let head = CopyHead {
                bytes: listing.bytes(),
                folders: listing.dirs.clone(),
                ..head
            };
            files::send_reply(&replies, Reply::Head(head))?;
            files::send_files(&dir, &listing.files, &replies)
        };
        run_blocking(send).await?
    }
}

/// Returns when the client no longer waits for the table checksums.
async fn keep_client_waiting(request: &CopyDataRequest, replies: &mpsc::Sender<BackupStreamItem>) {
    if !request.waits_for_checksums {
        return tokio::time::sleep(CHECKSUM_TIMEOUT).await;
    }
    let reply = CopyDataReply {
        reply: Some(Reply::Doing(
            "mysqld is computing the checksums of the largest tables".to_owned(),
        )),
    };
    while replies.send(Ok(reply.clone())).await.is_ok() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Sends the progress of the clone once a second. Returns when the client has disconnected.
async fn report_progress(server: &dyn ServerHandle, replies: &mpsc::Sender<BackupStreamItem>) {
    let mut poll = CloneProgressPoll::default();
    loop {
        tokio::select! {
            biased;
            () = replies.closed() => return,
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        let connect = server.open_session();
        let Some(progress) = poll.read(connect).await else {
            continue;
        };
        let (copied, total) = (progress.copied_bytes >> 20, progress.estimated_bytes >> 20);
        let message = format!("mysqld has copied {copied} of {total} MiB");
        let reply = CopyDataReply {
            reply: Some(Reply::Doing(message)),
        };
        let _ = replies.send(Ok(reply)).await;
    }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| Status::internal(error.to_string()))
}
