//! Bootstraps a cluster from the data directory of an existing MySQL server (protocol 3.7).

use std::time::Duration;

use quorate_consensus::apply::FOLLOW_LEVEL;
use quorate_consensus::{AppliedState, Consensus};
use quorate_mysqld::{
    Accounts, BinlogFiles, CONTROL_USER, ControlError, FirstSessionError, Host, HostError, Marker,
    Session, Settings, Severity, Signal, Version, ensure_stopped, first_session,
    unreachable_settings, wait_until_free,
};
use quorate_net::{Endpoint, Net};
use quorate_types::{Command, GtidSet};
use quorate_wire::{decode_message, writer_from_wire};
use tokio::time::timeout;

use crate::config::Secrets;
use crate::leadership::Leadership;
use crate::server::logins::Logins;
use crate::server::state::START_MAX;

/// Name of the file that marks a data directory as the initial copy of an external source. It
/// describes the source that the new cluster will follow, encoded as in the Raft log.
pub const FIRST_SOURCE: &str = "quorate-source.bin";

/// Timeout for becoming the Raft leader and committing an entry. This node is the only voter, so it
/// waits only for its own disk.
const LEAD_MAX: Duration = Duration::from_secs(30);
const SHUTDOWN_MAX: Duration = Duration::from_secs(600);

/// An error from bootstrapping a cluster with existing MySQL data. No cluster was created, unless
/// the message states otherwise.
#[derive(Debug, thiserror::Error)]
pub enum ExistingError {
    #[error("failed to access the existing data directory")]
    Host(#[from] HostError),
    #[error("a mysqld is still using the data directory: shut it down cleanly first (mysqladmin \
         shutdown)")]
    InUse,
    #[error("failed to inspect the binlog files of the existing data")]
    Binlogs(#[source] std::io::Error),
    #[error(
        "the existing server was not shut down cleanly (binlog {0} is still open): start it with \
         its previous configuration, then shut it down (mysqladmin shutdown)"
    )]
    NotClosed(String),
    #[error("failed to start mysqld on the existing data (see its error log)")]
    Start(#[from] FirstSessionError),
    #[error("mysqld took longer than {0:?} to start or stop on the existing data")]
    Late(Duration),
    #[error("failed to read {FIRST_SOURCE} in the data directory")]
    Source(#[source] std::io::Error),
    #[error("failed to prepare the existing data")]
    Control(#[from] ControlError),
    #[error("the existing data has problems that must be fixed first:{0}")]
    Forbidden(String),
    #[error(
        "the data was replaced or modified and no longer matches the baseline in the Raft log: if \
         no other node has ever joined, remove the Raft directory and bootstrap the cluster again"
    )]
    Changed,
    #[error(
        "this node is not the Raft leader, although it should be the only voter: was the cluster \
         bootstrapped?"
    )]
    NoLeader,
}

/// A fingerprint of the data that a cluster is bootstrapped from: its executed GTID set and a
/// schema checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Baseline {
    pub(crate) executed: GtidSet,
    /// A checksum of the names and types of all columns. It identifies the data set, but does not
    /// cover the rows.
    pub(crate) checksum: u64,
}

impl Baseline {
    /// Returns the command that records this baseline in the Raft log, or `None` if it is already
    /// recorded. Fails if the log has a different baseline.
    fn begins(&self, state: &AppliedState) -> Result<Option<Command>, ExistingError> {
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
            false => Err(ExistingError::Changed),
        }
    }

    /// Commits this baseline to the Raft log, then writes the marker that assigns the data
    /// directory to this node.
    ///
    /// The marker comes last. A repair does not examine a directory without a marker, so it cannot
    /// see the existing transactions before they are accepted.
    pub(crate) async fn found(
        self,
        state: &AppliedState,
        leadership: &Leadership,
        host: &impl Host,
        marker: &Marker,
    ) -> Result<(), ExistingError> {
        if let Some(command) = self.begins(state)? {
            let done = leadership.commit(command, LEAD_MAX).await;
            done.map_err(|_| ExistingError::NoLeader)?;
        }
        // Record the source before any promotion, because the initial copy must not receive writes
        // that its source does not have.
        let source = host.data_folder().join(FIRST_SOURCE);
        if let Some(following) = first_source(&source).map_err(ExistingError::Source)? {
            let done = leadership.commit(following, LEAD_MAX).await;
            done.map_err(|_| ExistingError::NoLeader)?;
            std::fs::remove_file(&source).map_err(ExistingError::Source)?;
        }
        host.write_marker(marker)?;
        let executed = &self.executed;
        tracing::info!(%executed, "bootstrapped the cluster from existing data");
        Ok(())
    }
}

/// Returns the command that makes the cluster follow the source described in `file`, or `None` if
/// the file does not exist.
fn first_source(file: &std::path::Path) -> std::io::Result<Option<Command>> {
    let bytes = match std::fs::read(file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes?,
    };
    let following = decode_message(bytes.into()).map_err(std::io::Error::other)?;
    Ok(Some(Command::Settings(quorate_types::Settings {
        apply_level: FOLLOW_LEVEL,
        writer: writer_from_wire(Some(following)),
        writer_changes: 1,
    })))
}

/// A data directory that may contain existing MySQL data, and the dependencies needed to start
/// mysqld on it.
pub(crate) struct ExistingData<'a, N, H> {
    pub(crate) net: &'a N,
    pub(crate) host: &'a H,
    pub(crate) settings: &'a Settings,
    pub(crate) server_version: &'a str,
    pub(crate) secrets: &'a Secrets,
}

impl<N: Net, H: Host> ExistingData<'_, N, H> {
    /// Returns whether the data directory exists and has never belonged to a Quorate node.
    pub(crate) fn are_there(&self) -> Result<bool, HostError> {
        Ok(self.host.data_folder_exists() && self.host.read_marker()?.is_none())
    }

    /// Starts a temporary mysqld on the existing data, creates Quorate's accounts, and returns the
    /// baseline.
    ///
    /// The temporary server is read-only, unreachable for clients, and runs no scheduled events.
    /// This is safe to repeat: it changes only the accounts, the binlog files and, if it was empty,
    /// `gtid_executed`.
    pub(crate) async fn prepare(&self) -> Result<Baseline, ExistingError> {
        let host = self.host;
        let version = Version::parse_supported(self.server_version).map_err(ControlError::from)?;
        self.must_be_free().await?;
        let script = Accounts::from(self.secrets).script_for_new_cluster(version);
        host.write_init_file(&script.map_err(ControlError::Random)?)?;
        let mut settings = unreachable_settings(self.settings);
        settings.extra.push("event-scheduler=OFF".to_owned());
        let process = host.start(&settings).await?;
        let prepared = async {
            let options = Logins::options(CONTROL_USER, &self.secrets.control);
            let socket = Endpoint::Unix(settings.socket.clone());
            let first = first_session(host, &process, self.net, &socket, &options);
            let late = |_| ExistingError::Late(START_MAX);
            let mut session = timeout(START_MAX, first).await.map_err(late)??;
            look_and_prepare(&mut session).await
        };
        let prepared = prepared.await;
        // SIGTERM is safe because the server is read-only and not a semi-sync source. After an
        // error, kill it and discard whatever it was doing.
        let signal = match prepared {
            Ok(_) => Signal::Terminate,
            Err(_) => Signal::Kill,
        };
        host.signal(&process, signal)?;
        let ended = timeout(SHUTDOWN_MAX, host.exited(&process)).await;
        ended.map_err(|_| ExistingError::Late(SHUTDOWN_MAX))?;
        wait_until_free(host).await?;
        host.remove_init_file()?;
        prepared
    }

    /// Locks the data directory, and checks that no mysqld is using it and that it was shut down
    /// cleanly.
    async fn must_be_free(&self) -> Result<(), ExistingError> {
        if !self.host.claim()? {
            return Err(ExistingError::InUse);
        }
        if self.host.has_init_file() {
            // A previous attempt was interrupted. It had already verified the clean shutdown, so a
            // running mysqld or an open binlog can only come from our own temporary server, which
            // clients cannot reach.
            ensure_stopped(self.host).await?;
            return Ok(());
        }
        if !self.host.data_folder_is_free()? {
            return Err(ExistingError::InUse);
        }
        let open = self.host.with_binlogs(BinlogFiles::left_open).await;
        match open.map_err(ExistingError::Binlogs)? {
            Some(file) => Err(ExistingError::NotClosed(file)),
            None => Ok(()),
        }
    }
}

async fn look_and_prepare(session: &mut Session) -> Result<Baseline, ExistingError> {
    let mut forbidden = String::new();
    for finding in session.preflight().await? {
        match finding.severity {
            Severity::Forbids => forbidden.push_str(&format!("\n  {finding}")),
            Severity::Warns | Severity::Notes => {
                tracing::info!(%finding, "non-fatal finding in the existing data")
            }
        }
    }
    if let Some(finding) = session.tables_elsewhere().await? {
        // For a running cluster such tables are only a warning, because it works until it needs a
        // clone. Reject them at bootstrap.
        forbidden.push_str(&format!("\n  {finding}"));
    }
    if !forbidden.is_empty() {
        return Err(ExistingError::Forbidden(forbidden));
    }
    if session.gtid_executed().await?.is_empty() {
        // Without a GTID, this data could not be distinguished from that of a new, empty server.
        session.commit_empty_transaction().await?;
    }
    session.purge_old_binlogs().await?;
    Ok(Baseline {
        executed: session.gtid_executed().await?,
        checksum: session.schema_checksum().await?,
    })
}

/// Waits until this node, the only voter, is the Raft leader and has applied its entire log.
/// Returns `None` if the log already has a `SetPrimary` entry, which means that it is too late for
/// a baseline.
pub(crate) async fn lead(consensus: &Consensus) -> Result<Option<Leadership>, ExistingError> {
    let mut view = consensus.view();
    let leads = async {
        view.wait_for(|view| view.is_leader).await.ok()?;
        Leadership::obtain(consensus, LEAD_MAX).await.ok()
    };
    let leadership = timeout(LEAD_MAX, leads).await.ok().flatten();
    let leadership = leadership.ok_or(ExistingError::NoLeader)?;
    let begun = consensus.applied_state().borrow().set_primary.is_some();
    Ok((!begun).then_some(leadership))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::testing::set;

    fn baseline(executed: &str, checksum: u64) -> Baseline {
        Baseline {
            executed: set(executed),
            checksum,
        }
    }

    /// Covers a restart after a crash between committing the baseline and writing the marker.
    #[test]
    fn a_log_that_has_begun_is_that_of_the_same_data_only() {
        let ours = baseline("1-7", 11);
        let mut state = AppliedState::default();
        let command = Command::Baseline {
            gtid_set: ours.executed.clone(),
            checksum: 11,
        };
        assert_eq!(ours.begins(&state).unwrap(), Some(command));
        state.accepted = Arc::new(ours.executed.clone());
        state.baseline_checksum = Some(11);
        assert_eq!(ours.begins(&state).unwrap(), None);
        for other in [
            baseline("1-8", 11),
            baseline("1-6", 11),
            baseline("1-7", 12),
        ] {
            let refused = other.begins(&state).unwrap_err().to_string();
            assert!(refused.contains("bootstrap the cluster again"), "{refused}");
        }
    }
}
