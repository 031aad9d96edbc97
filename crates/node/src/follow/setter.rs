//! Configures the primary's mysqld for the writer named in the Raft log: writable for clients,
//! read-only, or replicating from an external source.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_mysqld::{
    ChannelStatus, ControlError, Host, Session, SourceAddress, SourceChannel, TlsFiles,
};
use quorate_net::Net;
use quorate_proxy::RoleWatch;
use quorate_types::{Epoch, Settings, SourceLogin, Writer, chain};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::Status;

use crate::context::Context;
use crate::findings::set_if_changed;
use crate::server::Server;
use crate::server::logins::{ServerError, in_time};
use crate::server::state::ServerState;

/// Minimum interval between restarts of a replication channel that stopped with an error. Each
/// restart writes to mysqld's error log.
const AGAIN: Duration = Duration::from_secs(5);
/// Timeout for configuring mysqld. It is long because a replication channel stops only after its
/// open transactions have finished.
const SETTLE_MAX: Duration = Duration::from_secs(30);
/// Lock wait timeout for `super_read_only=ON`, in seconds. Clients that want to write are blocked
/// for up to this long.
const LOCK_WAIT_S: u32 = 2;

/// An error from configuring the primary's mysqld for the current writer.
#[derive(Debug, thiserror::Error)]
pub(super) enum SettleError {
    #[error(transparent)]
    Server(#[from] ServerError),
    #[error("failed to write the TLS certificate files for the source")]
    Files(#[from] std::io::Error),
    #[error("this node is not currently serving as the primary")]
    NotPrimary,
}

impl SettleError {
    /// Converts the error to a gRPC status. Clients retry immediately only if the code is
    /// `UNAVAILABLE`.
    pub(super) fn status(&self) -> Status {
        match self {
            Self::Server(ServerError::Control(ControlError::InFlight)) => {
                Status::aborted("failed to stop writes: blocked by a long statement or LOCK TABLES")
            }
            _ => Status::unavailable(chain(self)),
        }
    }
}

impl From<ControlError> for SettleError {
    fn from(error: ControlError) -> Self {
        Self::Server(error.into())
    }
}

/// Configures the primary's mysqld and its replication channel for the current writer. A new
/// instance is created for each epoch.
pub(super) struct Setter<'a, N, H: Host> {
    context: &'a Context,
    server: &'a Server<N, H>,
    /// The server state, which is locked while a job such as a promotion or a repair runs.
    state: &'a Mutex<ServerState<N, H>>,
    epoch: Epoch,
    session: Option<Session>,
    /// The writer change number and the source address for which the replication channel is
    /// configured.
    set_up: Option<(u64, SourceAddress)>,
    started: Instant,
    /// The status of the replication channel, as last read from mysqld.
    pub(super) channel: ChannelStatus,
    /// Scheduled events that stay disabled when client writes are enabled, from the most recent
    /// request.
    pub(super) disabled_events: Vec<String>,
}

impl<'a, N: Net, H: Host> Setter<'a, N, H> {
    pub(super) fn new(
        context: &'a Context,
        server: &'a Server<N, H>,
        state: &'a Mutex<ServerState<N, H>>,
        epoch: Epoch,
    ) -> Self {
        Self {
            context,
            server,
            state,
            epoch,
            session: None,
            set_up: None,
            started: Instant::now(),
            channel: ChannelStatus::default(),
            disabled_events: Vec::new(),
        }
    }

    /// Configures mysqld for the writer in `settings`, after waiting for any running job to finish.
    pub(super) async fn settle(
        &mut self,
        settings: &Settings,
        address: Option<SourceAddress>,
    ) -> Result<(), SettleError> {
        if settings.writer == Writer::Clients && !self.server.is_closed_in(self.epoch) {
            return Ok(());
        }
        let state = self.state;
        let settle = async {
            let _between_jobs = state.lock().await;
            let mut session = self.server.session_or(self.session.take()).await?;
            // A demotion stops the channel, and it must not be started again afterwards.
            if *self.context.roles.serving().borrow() != Some(self.epoch) {
                return Err(SettleError::NotPrimary);
            }
            match &settings.writer {
                Writer::Clients => self.open(&mut session).await?,
                Writer::Nobody | Writer::Halted(_) | Writer::Source(_) => {
                    self.close(&mut session).await?
                }
            }
            if let Some(login) = settings.writer.source() {
                self.follow(&mut session, login, (settings.writer_changes, address))
                    .await?;
            } else if self.set_up.is_some() {
                self.forget(&mut session).await?;
            }
            self.session = Some(session);
            Ok(())
        };
        in_time("configuring mysqld", SETTLE_MAX, settle).await
    }

    async fn close(&self, session: &mut Session) -> Result<(), SettleError> {
        set_if_changed(&self.server.closed, Some(self.epoch));
        if session.variable("super_read_only").await?.as_deref() != Some("1") {
            session.set_read_only(LOCK_WAIT_S).await?;
        }
        Ok(())
    }

    async fn open(&mut self, session: &mut Session) -> Result<(), SettleError> {
        self.forget(session).await?;
        if *self.server.writes_stopped.borrow() != Some(self.epoch) {
            // As in a promotion, make sure that every commit waits for its semi-sync ACK.
            session.verify_semi_sync_source().await?;
            session.set_writable().await?;
            if self.context.config.mysqld.enable_events
                && let Err(error) = session.take_over_events(&self.disabled_events).await
            {
                tracing::warn!(error = chain(&error), "failed to enable scheduled events");
            }
        }
        self.server.closed.send_replace(None);
        tracing::info!("client writes enabled, the cluster is not following a source");
        Ok(())
    }

    async fn forget(&mut self, session: &mut Session) -> Result<(), SettleError> {
        session.forget_followed().await?;
        (self.set_up, self.channel) = (None, ChannelStatus::default());
        write_files(&self.context.config.dir, &SourceLogin::default())?;
        Ok(())
    }

    /// Returns whether mysqld will apply no more of the transactions that it has received from the
    /// source.
    pub(super) fn is_drained(&self) -> bool {
        !self.channel.applying || self.context.accepted().contains_set(&self.channel.received)
    }

    /// Starts, replaces or restarts the replication channel as needed. The channel is left in place
    /// while the source is unreachable, because mysqld may have received transactions that exist
    /// nowhere else.
    async fn follow(
        &mut self,
        session: &mut Session,
        login: &SourceLogin,
        (changes, address): (u64, Option<SourceAddress>),
    ) -> Result<(), SettleError> {
        let found = session.channel_status().await?;
        self.channel = found.clone().unwrap_or_default();
        if *self.server.writes_stopped.borrow() == Some(self.epoch) {
            return Ok(());
        }
        let is_same_order = self.set_up.as_ref().map(|one| one.0) == Some(changes);
        if self.channel.is_refused && is_same_order {
            // Do not reconnect: if the source has since reused the GTIDs that it lost, replication
            // would silently continue with different data.
            return Ok(());
        }
        if !is_same_order {
            // These fields describe the previous source.
            (self.channel.is_refused, self.channel.receiving) = (false, false);
            self.channel.source_uuid.clear();
        }
        let wanted = address.map(|address| (changes, address));
        // Replacing the channel discards its received transactions, which the new address may not
        // have.
        let is_new = found.is_none() || self.set_up != wanted && self.is_drained();
        let has_ended = self.channel.receiver_ended || !self.channel.applying;
        match wanted {
            Some((_, ref address)) if is_new => {
                session.verify_semi_sync_source().await?;
                let files = &write_files(&self.context.config.dir, login)?;
                let source = SourceChannel {
                    login,
                    address,
                    files,
                };
                // Record this first, because the channel may exist even if the call fails.
                self.set_up = wanted.clone();
                session.follow_source(source).await?;
                tracing::info!(%address, "started replication from the source");
            }
            _ if is_same_order && has_ended && self.started.elapsed() >= AGAIN => {
                session.verify_semi_sync_source().await?;
                session.reload_accounts().await?;
                session.start_following(login).await?;
            }
            _ => return Ok(()),
        }
        self.started = Instant::now();
        Ok(())
    }
}

/// Writes the TLS files for the connection to the source, because mysqld reads certificates only
/// from files. Removes the files for which `login` has no content.
fn write_files(folder: &Path, login: &SourceLogin) -> std::io::Result<TlsFiles> {
    let write = |name: &str, pem: &str| -> std::io::Result<Option<PathBuf>> {
        let path = std::path::absolute(folder.join(name))?;
        if pem.is_empty() {
            let _ = std::fs::remove_file(&path);
            return Ok(None);
        }
        let mut options = std::fs::File::options();
        let options = options.write(true).create(true).truncate(true).mode(0o600);
        options.open(&path)?.write_all(pem.as_bytes())?;
        Ok(Some(path))
    };
    Ok(TlsFiles {
        ca: write("source-ca.pem", &login.ca)?,
        certificate: write("source-cert.pem", &login.certificate)?,
        key: write("source-key.pem", login.key.expose())?,
    })
}
