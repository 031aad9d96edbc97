//! Bootstraps a cluster from the data directory of an existing MySQL server (protocol 3.7).

use std::time::Duration;

use quorate_config::Secrets;
use quorate_consensus::apply::FOLLOW_LEVEL;
use quorate_consensus::{AppliedState, Consensus};
use quorate_mysqld::{
    AdminSession, AdminSessionError, BinlogFiles, CONTROL_USER, DatadirMarker,
    DatadirOrProcessError, Host, INITIAL_SOURCE_FILE, InternalAccountPasswords, MysqldSettings,
    OriginalFiles, Severity, Signal, TemporaryServer, TemporaryServerError, Version,
    ensure_stopped,
};
use quorate_net::Net;
use quorate_types::{Command, GtidSet, error_chain};
use quorate_wire::{decode_message, writer_from_wire};
use tokio::time::timeout;

use crate::core::leadership::LeaderHandle;

/// Timeout for becoming the Raft leader and committing an entry. This node is the only voter, so it
/// waits only for its own disk.
const LEADERSHIP_TIMEOUT: Duration = Duration::from_secs(30);

/// An error from bootstrapping a cluster with existing MySQL data. No cluster was created, unless
/// the message states otherwise.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapFromDatadirError {
    #[error("failed to access the existing data directory")]
    Host(#[from] DatadirOrProcessError),
    #[error(
        "a mysqld is still using the data directory: shut it down cleanly first (mysqladmin \
         shutdown)"
    )]
    InUse,
    #[error("failed to inspect the binlog files of the existing data")]
    Binlogs(#[source] std::io::Error),
    #[error(
        "the existing server was not shut down cleanly (binlog {0} is still open): start it with \
         its previous configuration, then shut it down (mysqladmin shutdown)"
    )]
    UncleanShutdown(String),
    #[error("failed to start mysqld on the existing data, or to stop it (see its error log)")]
    Server(#[from] TemporaryServerError),
    #[error("failed to read {INITIAL_SOURCE_FILE} in the data directory")]
    Source(#[source] std::io::Error),
    #[error("failed to prepare the existing data")]
    Control(#[from] AdminSessionError),
    #[error("the existing data has problems that must be fixed first:{0}")]
    Forbidden(String),
    #[error(
        "the data was replaced or modified and no longer matches the baseline in the Raft log: if \
         no other node has ever joined, remove the Raft directory and bootstrap the cluster again"
    )]
    BaselineMismatch,
    #[error(
        "this node is not the Raft leader, although it should be the only voter: was the cluster \
         bootstrapped?"
    )]
    NotLeader,
}

/// A fingerprint of the data that a cluster is bootstrapped from: its executed GTID set and a
/// schema checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BootstrapDataFingerprint {
    pub(crate) executed: GtidSet,
    /// A checksum of the names and types of all columns. It identifies the data set, but does not
    /// cover the rows.
    pub(crate) checksum: u64,
}

impl BootstrapDataFingerprint {
    /// Returns the command that records this baseline in the Raft log, or `None` if it is already
    /// recorded. Fails if the log has a different baseline.
    fn pending_command(
        &self,
        state: &AppliedState,
    ) -> Result<Option<Command>, BootstrapFromDatadirError> {
        let Some(checksum) = state.baseline_checksum else {
            return Ok(Some(Command::Baseline {
                gtid_set: self.executed.clone(),
                checksum: self.checksum,
            }));
        };
        // The data directory has no marker yet, so no transaction can have been accepted after the
        // baseline.
        match *state.accepted == self.executed && checksum == self.checksum {
            true => Ok(None),
            false => Err(BootstrapFromDatadirError::BaselineMismatch),
        }
    }

    /// Commits this baseline to the Raft log, then writes the marker that assigns the data
    /// directory to this node.
    ///
    /// The marker comes last. A repair does not examine a directory without a marker, so it cannot
    /// see the existing transactions before they are accepted.
    pub(crate) async fn commit(
        self,
        state: &AppliedState,
        leadership: &LeaderHandle,
        host: &impl Host,
        marker: &DatadirMarker,
    ) -> Result<(), BootstrapFromDatadirError> {
        if let Some(command) = self.pending_command(state)? {
            let result = leadership.commit(command, LEADERSHIP_TIMEOUT).await;
            result.map_err(|_| BootstrapFromDatadirError::NotLeader)?;
        }
        // Record the source before any promotion, because the initial copy must not receive writes
        // that its source does not have.
        let source = host.datadir().join(INITIAL_SOURCE_FILE);
        if let Some(following) =
            read_initial_source(&source).map_err(BootstrapFromDatadirError::Source)?
        {
            let result = leadership.commit(following, LEADERSHIP_TIMEOUT).await;
            result.map_err(|_| BootstrapFromDatadirError::NotLeader)?;
            std::fs::remove_file(&source).map_err(BootstrapFromDatadirError::Source)?;
        }
        host.write_marker(marker)?;
        let executed = &self.executed;
        tracing::info!(%executed, "bootstrapped the cluster from existing data");
        Ok(())
    }
}

/// Returns the command that makes the cluster follow the source described in `file`, or `None` if
/// the file does not exist.
fn read_initial_source(file: &std::path::Path) -> std::io::Result<Option<Command>> {
    let bytes = match std::fs::read(file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes?,
    };
    let following = decode_message(bytes.into()).map_err(std::io::Error::other)?;
    Ok(Some(Command::Settings(quorate_types::ClusterSettings {
        apply_level: FOLLOW_LEVEL,
        writer: writer_from_wire(Some(following)),
        writer_changes: 1,
    })))
}

/// A data directory that may contain existing MySQL data, and the dependencies needed to start
/// mysqld on it.
pub(crate) struct ExistingDatadir<'a, N, H> {
    pub(crate) net: &'a N,
    pub(crate) host: &'a H,
    pub(crate) settings: &'a MysqldSettings,
    pub(crate) server_version: &'a str,
    pub(crate) secrets: &'a Secrets,
}

impl<N: Net, H: Host> ExistingDatadir<'_, N, H> {
    /// Returns whether the data directory exists and has never belonged to a Quorate node.
    pub(crate) fn is_present(&self) -> Result<bool, DatadirOrProcessError> {
        Ok(self.host.datadir_exists() && self.host.read_marker()?.is_none())
    }

    /// Starts a temporary mysqld on the existing data, creates Quorate's accounts, and returns the
    /// baseline.
    ///
    /// The temporary server is read-only, unreachable for clients, and runs no scheduled events.
    /// This is safe to repeat: it changes only the accounts, the binlog files and, if it was empty,
    /// `gtid_executed`. A refusal removes the accounts and the files that it has added.
    pub(crate) async fn prepare(
        &self,
    ) -> Result<BootstrapDataFingerprint, BootstrapFromDatadirError> {
        let host = self.host;
        let version =
            Version::parse_supported(self.server_version).map_err(AdminSessionError::from)?;
        let original = OriginalFiles::list(host.datadir());
        let prepared = match self.claim_data_dir().await {
            Ok(()) => self.run_server(version).await,
            Err(error) => Err(error),
        };
        // After a kill, the init file shows the next attempt who has left the binlog open.
        let is_closed = matches!(
            host.with_binlogs(BinlogFiles::find_unclosed).await,
            Ok(None)
        );
        if prepared.is_err() && (!host.has_init_file() || is_closed && host.is_datadir_free()?) {
            original.remove_additions();
        }
        prepared
    }

    async fn run_server(
        &self,
        version: Version,
    ) -> Result<BootstrapDataFingerprint, BootstrapFromDatadirError> {
        let host = self.host;
        let script = InternalAccountPasswords::from(self.secrets).script_for_new_cluster(version);
        host.write_init_file(&script.map_err(AdminSessionError::Random)?)?;
        let mut settings = self.settings.clone();
        settings.extra.push("event-scheduler=OFF".to_owned());
        let server = TemporaryServer::start(host, &settings).await?;
        let prepared = async {
            let login = server.log_in(self.net, CONTROL_USER, &self.secrets.control);
            check_and_prepare(&mut login.await?).await
        };
        let prepared = prepared.await;
        // SIGTERM is safe because the server is read-only and not a semi-sync source. After another
        // error than a refusal, kill it and discard whatever it was doing.
        let is_usable = matches!(
            prepared,
            Ok(_) | Err(BootstrapFromDatadirError::Forbidden(_))
        );
        let signal = match is_usable {
            true => Signal::Terminate,
            false => Signal::Kill,
        };
        if let Some(stalled) = server.stop(signal).await? {
            return Err(TemporaryServerError::Stalled(stalled).into());
        }
        if is_usable {
            host.remove_init_file()?;
        }
        prepared
    }

    /// Locks the data directory, and checks that no mysqld is using it and that it was shut down
    /// cleanly.
    async fn claim_data_dir(&self) -> Result<(), BootstrapFromDatadirError> {
        if !self.host.claim()? {
            return Err(BootstrapFromDatadirError::InUse);
        }
        if self.host.has_init_file() {
            // A previous attempt was interrupted. It had already verified the clean shutdown, so a
            // running mysqld or an open binlog can only come from our own temporary server, which
            // clients cannot reach.
            ensure_stopped(self.host).await?;
            return Ok(());
        }
        if !self.host.is_datadir_free()? {
            return Err(BootstrapFromDatadirError::InUse);
        }
        let open = self.host.with_binlogs(BinlogFiles::find_unclosed).await;
        match open.map_err(BootstrapFromDatadirError::Binlogs)? {
            Some(file) => Err(BootstrapFromDatadirError::UncleanShutdown(file)),
            None => Ok(()),
        }
    }
}

async fn check_and_prepare(
    session: &mut AdminSession,
) -> Result<BootstrapDataFingerprint, BootstrapFromDatadirError> {
    let mut forbidden = String::new();
    // A new cluster enforces host restrictions by default. The slow checks that only give advice would prolong the downtime.
    for finding in session.startup_preflight(true).await? {
        match finding.severity {
            Severity::Blocking => forbidden.push_str(&format!("\n  {finding}")),
            Severity::Warning | Severity::Info => {
                tracing::info!(%finding, "non-fatal finding in the existing data")
            }
        }
    }
    if let Some(finding) = session.check_external_tablespaces().await? {
        // For a running cluster such tables are only a warning, because it works until it needs a
        // clone. Reject them at bootstrap.
        forbidden.push_str(&format!("\n  {finding}"));
    }
    if !forbidden.is_empty() {
        if let Err(error) = session.drop_node_accounts().await {
            tracing::warn!(error = %error_chain(&error), "the refused data keeps the node's accounts");
        }
        return Err(BootstrapFromDatadirError::Forbidden(forbidden));
    }
    if session.gtid_executed().await?.is_empty() {
        // Without a GTID, this data could not be distinguished from that of a new, empty server.
        session.commit_empty_transaction().await?;
    }
    session.purge_old_binlogs().await?;
    Ok(BootstrapDataFingerprint {
        executed: session.gtid_executed().await?,
        checksum: session.schema_checksum().await?,
    })
}

/// Waits until this node, the only voter, is the Raft leader and has applied its entire log.
/// Returns `None` if the log already has a `SetPrimary` entry, which means that it is too late for
/// a baseline.
pub(crate) async fn wait_for_leadership(
    consensus: &Consensus,
) -> Result<Option<LeaderHandle>, BootstrapFromDatadirError> {
    let mut view = consensus.view();
    let elected = async {
        view.wait_for(|view| view.is_leader).await.ok()?;
        LeaderHandle::obtain(consensus, LEADERSHIP_TIMEOUT)
            .await
            .ok()
    };
    let leadership = timeout(LEADERSHIP_TIMEOUT, elected).await.ok().flatten();
    let leadership = leadership.ok_or(BootstrapFromDatadirError::NotLeader)?;
    let has_started = consensus
        .applied_state()
        .borrow()
        .last_set_primary
        .is_some();
    Ok((!has_started).then_some(leadership))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::testing::set;

    fn baseline(executed: &str, checksum: u64) -> BootstrapDataFingerprint {
        BootstrapDataFingerprint {
            executed: set(executed),
            checksum,
        }
    }

    /// Covers a restart after a crash between committing the baseline and writing the marker.
    #[test]
    fn recorded_baseline_must_match_data() {
        let ours = baseline("1-7", 11);
        let mut state = AppliedState::default();
        let command = Command::Baseline {
            gtid_set: ours.executed.clone(),
            checksum: 11,
        };
        assert_eq!(ours.pending_command(&state).unwrap(), Some(command));
        state.accepted = Arc::new(ours.executed.clone());
        state.baseline_checksum = Some(11);
        assert_eq!(ours.pending_command(&state).unwrap(), None);
        for other in [
            baseline("1-8", 11),
            baseline("1-6", 11),
            baseline("1-7", 12),
        ] {
            let error = other.pending_command(&state).unwrap_err().to_string();
            assert!(error.contains("bootstrap the cluster again"), "{error}");
        }
    }
}
