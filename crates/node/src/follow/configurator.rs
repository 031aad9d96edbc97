//! Configures the primary's mysqld for the writer named in the Raft log: writable for clients,
//! read-only, or replicating from an external source.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{
    AdminSession, AdminSessionError, ExternalSourceChannelConfig, ExternalSourceChannelStatus,
    Host, SharedSettings, SourceAddress, SourceTlsFiles,
};
use quorate_net::Net;
use quorate_proxy::RoleWatch;
use quorate_types::{ClusterSettings, ClusterWriteMode, Epoch, SourceLogin, error_chain};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::Status;

use crate::core::context::NodeContext;
use crate::core::server::ManagedServer;
use crate::core::server::connector::{ServerAccessError, with_timeout};
use crate::core::server::state::MysqldProcessAndSessions;
use crate::core::server::writability::WriteBlocker;

/// Minimum interval between restarts of a replication channel that stopped with an error. Each
/// restart writes to mysqld's error log.
const RESTART_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for configuring mysqld. It is long because a replication channel stops only after its
/// open transactions have finished.
const CONFIGURE_TIMEOUT: Duration = Duration::from_secs(30);
/// Lock wait timeout for `super_read_only=ON`, in seconds. Clients that want to write are blocked
/// for up to this long.
const LOCK_WAIT_TIMEOUT_S: u32 = 2;

/// An error from configuring the primary's mysqld for the current writer.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExternalReplicationSetupError {
    #[error(transparent)]
    Server(#[from] ServerAccessError),
    #[error("failed to write the TLS certificate files for the source")]
    Files(#[from] std::io::Error),
    #[error("this node is not currently serving as the primary")]
    NotPrimary,
}

impl ExternalReplicationSetupError {
    /// Converts the error to a gRPC status. Clients retry immediately only if the code is
    /// `UNAVAILABLE`.
    pub(super) fn to_status(&self) -> Status {
        match self {
            Self::Server(ServerAccessError::Control(AdminSessionError::CommitsInFlight)) => {
                Status::aborted("failed to stop writes: blocked by a long statement or LOCK TABLES")
            }
            _ => Status::unavailable(error_chain(self)),
        }
    }
}

impl From<AdminSessionError> for ExternalReplicationSetupError {
    fn from(error: AdminSessionError) -> Self {
        Self::Server(error.into())
    }
}

/// The source for which the replication channel is configured.
struct ConfiguredSource {
    /// The number of the writer change that named this source.
    writer_changes: u64,
    login: SourceLogin,
    address: SourceAddress,
}

/// Configures the primary's mysqld and its replication channel for the current writer. A new
/// instance is created for each epoch.
pub(super) struct ExternalReplicationConfigurator<'a, N, H: Host> {
    context: &'a NodeContext,
    server: &'a ManagedServer<N, H>,
    /// The server state, which is locked while a job such as a promotion or a repair runs.
    state: &'a Mutex<MysqldProcessAndSessions<N, H>>,
    epoch: Epoch,
    session: Option<AdminSession>,
    configured_for: Option<ConfiguredSource>,
    started_at: Instant,
    /// The status of the replication channel, as last read from mysqld.
    pub(super) channel: ExternalSourceChannelStatus,
    /// Scheduled events that stay disabled when client writes are enabled, from the most recent
    /// request.
    pub(super) disabled_events: Option<Vec<String>>,
}

impl<'a, N: Net, H: Host> ExternalReplicationConfigurator<'a, N, H> {
    pub(super) fn new(
        context: &'a NodeContext,
        server: &'a ManagedServer<N, H>,
        state: &'a Mutex<MysqldProcessAndSessions<N, H>>,
        epoch: Epoch,
    ) -> Self {
        Self {
            context,
            server,
            state,
            epoch,
            session: None,
            configured_for: None,
            started_at: Instant::now(),
            channel: ExternalSourceChannelStatus::default(),
            disabled_events: None,
        }
    }

    /// Configures mysqld for the writer in `settings`, after waiting for any running job to finish.
    pub(super) async fn configure(
        &mut self,
        settings: &ClusterSettings,
        address: Option<SourceAddress>,
    ) -> Result<(), ExternalReplicationSetupError> {
        if settings.writer == ClusterWriteMode::Clients
            && !self.server.writability.has_other_writer()
        {
            return Ok(());
        }
        let state = self.state;
        let configure = async {
            let _between_jobs = state.lock().await;
            let mut session = self.server.reuse_or_connect(self.session.take()).await?;
            // A demotion stops the channel, and it must not be started again afterwards.
            if *self.context.serving.serving_epoch().borrow() != Some(self.epoch) {
                return Err(ExternalReplicationSetupError::NotPrimary);
            }
            match &settings.writer {
                ClusterWriteMode::Clients => self.enable_client_writes(&mut session).await?,
                ClusterWriteMode::Nobody
                | ClusterWriteMode::Halted(_)
                | ClusterWriteMode::Source(_) => self.disable_client_writes(&mut session).await?,
            }
            if let Some(login) = settings.writer.source() {
                self.reconcile_channel(&mut session, login, settings.writer_changes, address)
                    .await?;
            } else if self.configured_for.is_some() {
                self.remove_channel(&mut session).await?;
            }
            self.session = Some(session);
            Ok(())
        };
        with_timeout("configuring mysqld", CONFIGURE_TIMEOUT, configure).await
    }

    async fn disable_client_writes(
        &self,
        session: &mut AdminSession,
    ) -> Result<(), ExternalReplicationSetupError> {
        self.server.writability.begin_other_writer(self.epoch);
        self.context.shared.events_epoch.send_replace(None);
        if session.global_variable("super_read_only").await?.as_deref() != Some("1") {
            session.set_read_only(LOCK_WAIT_TIMEOUT_S).await?;
        }
        Ok(())
    }

    async fn enable_client_writes(
        &mut self,
        session: &mut AdminSession,
    ) -> Result<(), ExternalReplicationSetupError> {
        let (context, writability) = (self.context, &self.server.writability);
        if writability.blocker(context, self.epoch) == Some(WriteBlocker::OtherWriter) {
            self.remove_channel(session).await?;
            session
                .restore_after_source(&self.cluster_settings())
                .await?;
            writability.end_other_writer(self.epoch, self.disabled_events.clone());
        }
        match writability.enable(context, session, self.epoch).await? {
            // The remaining steps run when the log has room again.
            None | Some(WriteBlocker::LogFull) => Ok(()),
            Some(WriteBlocker::EpochEnded | WriteBlocker::OtherWriter) => {
                Err(ExternalReplicationSetupError::NotPrimary)
            }
        }
    }

    async fn remove_channel(
        &mut self,
        session: &mut AdminSession,
    ) -> Result<(), ExternalReplicationSetupError> {
        session.remove_source_channel().await?;
        (self.configured_for, self.channel) = (None, ExternalSourceChannelStatus::default());
        write_tls_files(&self.context.config.dir, &SourceLogin::default())?;
        Ok(())
    }

    fn cluster_settings(&self) -> Arc<SharedSettings> {
        self.context.shared.settings.borrow().clone()
    }

    /// Returns whether mysqld will apply no more of the transactions that it has received from the
    /// source.
    pub(super) fn is_drained(&self) -> bool {
        !self.channel.applying || self.context.accepted().contains_set(&self.channel.received)
    }

    /// Starts, replaces or restarts the replication channel as needed. The channel is left in place
    /// while the source is unreachable, because mysqld may have received transactions that exist
    /// nowhere else.
    async fn reconcile_channel(
        &mut self,
        session: &mut AdminSession,
        login: &SourceLogin,
        changes: u64,
        address: Option<SourceAddress>,
    ) -> Result<(), ExternalReplicationSetupError> {
        let current = session.source_channel_status().await?;
        self.channel = current.clone().unwrap_or_default();
        if self.server.writability.is_log_full(self.epoch) {
            return Ok(());
        }
        if let Some(configured) = &mut self.configured_for
            && configured.login == *login
            && self.channel.receiving
            && self.channel.applying
        {
            // A repeated request names the source that this channel already replicates from.
            configured.writer_changes = changes;
        }
        let configured = self.configured_for.as_ref();
        let configured = configured.filter(|configured| configured.writer_changes == changes);
        let is_same_writer = configured.is_some();
        let is_outdated = configured.map(|configured| &configured.address) != address.as_ref();
        if self.channel.is_refused && is_same_writer {
            // Do not reconnect: if the source has since reused the GTIDs that it lost, replication
            // would silently continue with different data.
            return Ok(());
        }
        if !is_same_writer {
            // These fields describe the previous source.
            (self.channel.is_refused, self.channel.receiving) = (false, false);
            self.channel.source_uuid.clear();
        }
        // Replacing the channel discards its received transactions, which the new address may not
        // have.
        let is_new = current.is_none() || is_outdated && self.is_drained();
        let has_stopped = self.channel.receiver_stopped || !self.channel.applying;
        match address {
            Some(address) if is_new => {
                let source = ConfiguredSource {
                    writer_changes: changes,
                    login: login.clone(),
                    address,
                };
                return self.replace_channel(session, source).await;
            }
            // A channel that lags never drains while it keeps receiving.
            Some(_) if !is_same_writer && !self.channel.receiver_stopped => {
                session.stop_source_receiver().await?;
            }
            _ if is_same_writer && has_stopped && self.started_at.elapsed() >= RESTART_INTERVAL => {
                session.verify_semi_sync_source().await?;
                let reloaded = session.reload_accounts().await;
                self.context.serving.views.accounts.on_reloaded();
                reloaded?;
                session
                    .override_for_source(&self.cluster_settings())
                    .await?;
                session.start_following(login).await?;
                self.started_at = Instant::now();
            }
            _ => {}
        }
        Ok(())
    }

    async fn replace_channel(
        &mut self,
        session: &mut AdminSession,
        source: ConfiguredSource,
    ) -> Result<(), ExternalReplicationSetupError> {
        // A new cluster learns its settings within a second of its first promotion.
        let settings = self.cluster_settings();
        if !session.override_for_source(&settings).await? {
            return Ok(());
        }
        session.verify_semi_sync_source().await?;
        let files = &write_tls_files(&self.context.config.dir, &source.login)?;
        // Record this first, because the channel may exist even if the call fails.
        let ConfiguredSource { login, address, .. } = &*self.configured_for.insert(source);
        let channel = ExternalSourceChannelConfig {
            login,
            address,
            files,
        };
        session.follow_source(channel).await?;
        tracing::info!(%address, "started replication from the source");
        self.started_at = Instant::now();
        Ok(())
    }
}

/// Writes the TLS files for the connection to the source, because mysqld reads certificates only
/// from files. Removes the files for which `login` has no content.
fn write_tls_files(dir: &Path, login: &SourceLogin) -> std::io::Result<SourceTlsFiles> {
    let write = |name: &str, pem: &str| -> std::io::Result<Option<PathBuf>> {
        let path = std::path::absolute(dir.join(name))?;
        if pem.is_empty() {
            let _ = std::fs::remove_file(&path);
            return Ok(None);
        }
        let mut options = std::fs::File::options();
        let options = options.write(true).create(true).truncate(true).mode(0o600);
        options.open(&path)?.write_all(pem.as_bytes())?;
        Ok(Some(path))
    };
    Ok(SourceTlsFiles {
        ca: write("source-ca.pem", &login.ca)?,
        certificate: write("source-cert.pem", &login.certificate)?,
        key: write("source-key.pem", login.key.expose())?,
    })
}
