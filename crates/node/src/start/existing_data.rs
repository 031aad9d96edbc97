//! A cluster that begins with the data of one server (protocol 3.7).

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

/// In a data folder that is a first copy, this file names the source that its cluster follows, as the log has it.
pub const FIRST_SOURCE: &str = "quorate-source.bin";

/// It is the only voter: nothing but its own disk is waited for.
const LEAD_MAX: Duration = Duration::from_secs(30);
const SHUTDOWN_MAX: Duration = Duration::from_secs(600);

/// Why a server's data cannot be what a cluster begins with. Nothing was founded, unless it says so.
#[derive(Debug, thiserror::Error)]
pub enum ExistingError {
    #[error("look at the existing data")]
    Host(#[from] HostError),
    #[error("a server still uses the data folder: stop it cleanly first (mysqladmin shutdown)")]
    InUse,
    #[error("look for the binlog of the existing data")]
    Binlogs(#[source] std::io::Error),
    #[error(
        "the server of the existing data was not stopped cleanly, its binlog {0} is open: start it as \
         it was, and stop it (mysqladmin shutdown)"
    )]
    NotClosed(String),
    #[error("start a server on the existing data; its log says more")]
    Start(#[from] FirstSessionError),
    #[error("the server on the existing data takes longer than {0:?} to start or to stop")]
    Late(Duration),
    #[error("read {FIRST_SOURCE} in the data folder")]
    Source(#[source] std::io::Error),
    #[error("prepare the existing data")]
    Control(#[from] ControlError),
    #[error("the existing data must be changed before they are taken in:{0}")]
    Forbidden(String),
    #[error(
        "the log does not begin with these data, or somebody changed them since: remove the Raft \
         folder, if no other node ever joined, and found the cluster again"
    )]
    Changed,
    #[error(
        "this node does not lead, though it should be the only voter: was the cluster founded?"
    )]
    NoLeader,
}

/// What is known of the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Baseline {
    pub(crate) executed: GtidSet,
    /// It covers the names and types of all columns: which data they are, not each row of them.
    pub(crate) checksum: u64,
}

impl Baseline {
    /// What makes these data the beginning of the log; nothing if they are.
    fn begins(&self, state: &AppliedState) -> Result<Option<Command>, ExistingError> {
        let Some(checksum) = state.baseline_checksum else {
            return Ok(Some(Command::Baseline {
                gtid_set: self.executed.clone(),
                checksum: self.checksum,
            }));
        };
        // The marker is missing, so nothing was accepted since.
        match *state.accepted == self.executed && checksum == self.checksum {
            true => Ok(None),
            false => Err(ExistingError::Changed),
        }
    }

    /// Makes the data what the log begins with, and the folder this node's.
    ///
    /// The marker comes last: without it no repair judges the folder, so none sees transactions that
    /// are not accepted yet.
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
        // Before any promotion: the copy must get no write that its source lacks.
        let source = host.data_folder().join(FIRST_SOURCE);
        if let Some(following) = first_source(&source).map_err(ExistingError::Source)? {
            let done = leadership.commit(following, LEAD_MAX).await;
            done.map_err(|_| ExistingError::NoLeader)?;
            std::fs::remove_file(&source).map_err(ExistingError::Source)?;
        }
        host.write_marker(marker)?;
        let executed = &self.executed;
        tracing::info!(%executed, "the cluster begins with the data that were there");
        Ok(())
    }
}

/// What has the cluster follow the source that this file names; none if there is no file.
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

/// A data folder that may have data, and what it takes to start a server on them.
pub(crate) struct ExistingData<'a, N, H> {
    pub(crate) net: &'a N,
    pub(crate) host: &'a H,
    pub(crate) settings: &'a Settings,
    pub(crate) server_version: &'a str,
    pub(crate) secrets: &'a Secrets,
}

impl<N: Net, H: Host> ExistingData<'_, N, H> {
    /// Whether the folder holds data that no sidecar ever owned.
    pub(crate) fn are_there(&self) -> Result<bool, HostError> {
        Ok(self.host.data_folder_exists() && self.host.read_marker()?.is_none())
    }

    /// Makes the sidecar's accounts on the data, and gives what they begin with.
    ///
    /// The server is read-only, and runs where nobody looks for it and no event does. Safe to repeat: it
    /// changes nothing but the accounts, the binlog's files, and a set that was empty.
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
        // Read-only, and never a semi-sync source; after an error whatever it was at is lost.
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

    /// Claims the folder, which no server may use.
    async fn must_be_free(&self) -> Result<(), ExistingError> {
        if !self.host.claim()? {
            return Err(ExistingError::InUse);
        }
        if self.host.has_init_file() {
            // An attempt that was interrupted: the folder was closed before, and what may run on it, or
            // left its binlog open, is a server of ours that nobody reaches.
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
            Severity::Warns | Severity::Notes => tracing::info!("existing data: {finding}"),
        }
    }
    if let Some(finding) = session.tables_elsewhere().await? {
        // Of a cluster that has them already it is a warning: it goes on until it needs a clone.
        forbidden.push_str(&format!("\n  {finding}"));
    }
    if !forbidden.is_empty() {
        return Err(ExistingError::Forbidden(forbidden));
    }
    if session.gtid_executed().await?.is_empty() {
        // Without a GTID the data could not be told from those of a new server.
        session.commit_empty_transaction().await?;
    }
    session.purge_old_binlogs().await?;
    Ok(Baseline {
        executed: session.gtid_executed().await?,
        checksum: session.schema_checksum().await?,
    })
}

/// The leadership of a node that is the only voter, once all of its log is applied. None if the
/// log is past its beginning: a server was taken in already.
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

    /// So it is after a kill between the command and the marker.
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
            assert!(refused.contains("found the cluster again"), "{refused}");
        }
    }
}
