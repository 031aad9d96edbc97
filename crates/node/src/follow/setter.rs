//! Sets the primary's server as the log's writer needs it.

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

/// So much time passes between two starts of a channel that an error ended. Each writes to the server's log.
const AGAIN: Duration = Duration::from_secs(5);
/// A channel stops when its open transactions have ended.
const SETTLE_MAX: Duration = Duration::from_secs(30);
/// Clients that want to write wait behind `super_read_only=ON` for so long.
const LOCK_WAIT_S: u32 = 2;

#[derive(Debug, thiserror::Error)]
pub(super) enum SettleError {
    #[error(transparent)]
    Server(#[from] ServerError),
    #[error("write the certificates for the source")]
    Files(#[from] std::io::Error),
    #[error("this node does not serve as the primary now")]
    NotPrimary,
}

impl SettleError {
    /// Only one that is `UNAVAILABLE` is worth asking again at once.
    pub(super) fn status(&self) -> Status {
        match self {
            Self::Server(ServerError::Control(ControlError::InFlight)) => {
                Status::aborted("a long statement or LOCK TABLES keeps writes from being stopped")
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

/// It lives for one epoch.
pub(super) struct Setter<'a, N, H: Host> {
    context: &'a Context,
    server: &'a Server<N, H>,
    /// Locked while a job runs.
    state: &'a Mutex<ServerState<N, H>>,
    epoch: Epoch,
    session: Option<Session>,
    /// The channel is set up for this change of the writer and this address.
    set_up: Option<(u64, SourceAddress)>,
    started: Instant,
    /// It is as it was seen last.
    pub(super) channel: ChannelStatus,
    /// The last order named these.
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

    /// Sets the server by the writer, between two jobs.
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
            // A demotion stops the channel, and none may start behind it.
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
        in_time("setting the server", SETTLE_MAX, settle).await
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
            // As at a promotion: whatever is written waits for its ACK.
            session.verify_semi_sync_source().await?;
            session.set_writable().await?;
            if self.context.config.mysqld.enable_events
                && let Err(error) = session.take_over_events(&self.disabled_events).await
            {
                tracing::warn!(error = chain(&error), "scheduled events stay disabled");
            }
        }
        self.server.closed.send_replace(None);
        tracing::info!("clients write: the cluster follows no source");
        Ok(())
    }

    async fn forget(&mut self, session: &mut Session) -> Result<(), SettleError> {
        session.forget_followed().await?;
        (self.set_up, self.channel) = (None, ChannelStatus::default());
        write_files(&self.context.config.dir, &SourceLogin::default())?;
        Ok(())
    }

    /// The server will apply nothing more of what it received.
    pub(super) fn is_drained(&self) -> bool {
        !self.channel.applying || self.context.accepted().contains_set(&self.channel.received)
    }

    /// A source that does not answer changes nothing: the server may hold transactions of it that nobody else has.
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
            // Asked again, a source that has used the lost GTIDs once more would go on without a word.
            return Ok(());
        }
        if !is_same_order {
            // These are about the source of before.
            (self.channel.is_refused, self.channel.receiving) = (false, false);
            self.channel.source_uuid.clear();
        }
        let wanted = address.map(|address| (changes, address));
        // A new channel forgets what the old one received, which the new address may lack.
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
                // Before the channel may be there.
                self.set_up = wanted.clone();
                session.follow_source(source).await?;
                tracing::info!(%address, "the cluster follows its source");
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

/// The server reads certificates from files only. Those that the login lacks are removed.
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
