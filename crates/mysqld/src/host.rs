//! The [`Host`] trait, which abstracts the process and the files of one mysqld.
//!
//! The node's repair, clone and promotion logic reaches the operating system only through [`Host`]
//! and [`BinlogFiles`]. Production uses `LocalMysqldManager`, and the simulation substitutes an in-memory
//! implementation.

pub(crate) mod marker;

use std::future::Future;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use quorate_types::{DiscardedTransactions, Uuid};

use crate::host::marker::{DatadirMarker, MarkerParseError};
use crate::install::seed::TemplateDatadirError;
use crate::install::version::Version;
use crate::settings::MysqldSettings;

/// The maximum length of a Unix socket path on Linux.
pub(crate) const SOCKET_PATH_BYTES_MAX: usize = 107;

/// How long a service manager command may take to create the mysqld process, or to finish stopping
/// it. The startup time of mysqld itself is not included.
pub(crate) const SERVICE_MANAGER_TIMEOUT: Duration = Duration::from_secs(60);

/// A signal that the node may send to mysqld.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// `SIGTERM`. Safe only for a read-only replica that is not a semi-sync source. Any other
    /// server would commit the transactions that are waiting for an ACK, and report success to
    /// their clients.
    Terminate,
    Kill,
}

/// The resources that a process has used since its start. A counter that cannot be read is zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessActivity {
    pub cpu_time: Duration,
    pub disk_bytes: u64,
}

/// The reason why a mysqld has exited, as far as it is known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ExitCause {
    #[default]
    Unknown,
    /// Another process than the node has sent it SIGKILL, as an operator or the kernel's OOM killer does.
    Killed,
    /// It has crashed in the threads of these client connections.
    Crashed(Vec<u32>),
}

/// Name of the file that marks a data directory as the initial copy of an external source. It
/// describes the source that the new cluster will follow, encoded as in the Raft log.
pub const INITIAL_SOURCE_FILE: &str = "quorate-source.bin";

/// A temporary directory that a clone uses. It is next to the data directory, on the same file
/// system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloneTempDir {
    /// The data directory of the empty, temporary server that executes `CLONE INSTANCE`.
    Scratch,
    /// The destination of the clone, which later replaces the data directory.
    Cloned,
}

/// A small text file that the node keeps in the data directory. A clone does not copy it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DatadirStateFile {
    /// The kernel's boot id at the time the server was last started.
    BootId,
    /// The binlog position up to which the next crash recovery must commit.
    ResumePoint,
    /// The progress of `quorate recover --force-server`.
    ForcedRecovery,
    /// Exists from the replacement of the binlog until the marker lists the GTIDs that the server is missing.
    NewBinlog,
    /// The GTIDs that the server had executed at the last sync of its storage engine.
    SyncedGtids,
    /// Exists once `gtid_executed` has shrunk, and has the last known value from before that.
    LostGtids,
    /// The record of the scheduled events in a restored or copied directory, as JSON.
    ScheduledEvents,
}

impl DatadirStateFile {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::BootId => "quorate.boot-id",
            Self::ResumePoint => "quorate.resume-point",
            Self::ForcedRecovery => "quorate.forced-recovery",
            Self::NewBinlog => "quorate.new-binlog",
            Self::SyncedGtids => "quorate.synced-gtids",
            Self::LostGtids => "quorate.lost-gtids",
            Self::ScheduledEvents => "quorate.events",
        }
    }
}

/// An error in an operation on the data directory or the mysqld process.
#[derive(Debug, thiserror::Error)]
pub enum DatadirOrProcessError {
    #[error("failed to {action} {}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("failed to read the marker file")]
    Marker(#[from] MarkerParseError),
    #[error(
        "failed to parse {} in the data directory: move the directory away to have the server cloned",
        .0.name()
    )]
    DamagedStateFile(DatadirStateFile),
    #[error("failed to create a new data directory from the seed")]
    Seed(#[from] TemplateDatadirError),
    #[error(transparent)]
    ServiceManager(#[from] ServiceManagerError),
    #[error("the data directory is owned by another process")]
    NotOwned,
    #[error("the data directory is still in use by a process")]
    InUse,
    #[error("this node has no MySQL server")]
    NoServer,
    #[error(
        "the MySQL socket path {} is longer than {SOCKET_PATH_BYTES_MAX} bytes: use a directory \
         with a shorter path",
        .0.display()
    )]
    SocketPathTooLong(PathBuf),
    #[error(
        "refusing to start MySQL {new} on data that MySQL {old} did not shut down cleanly: start \
         MySQL {old} here once (set `mysqld.binary`), or remove the data directory to have it \
         cloned from a server of the same release series"
    )]
    UncleanUpgrade { old: Version, new: Version },
}

/// An error in starting or stopping mysqld through a service manager such as systemd.
#[derive(Debug, thiserror::Error)]
pub enum ServiceManagerError {
    #[error("failed to run `{command}`")]
    Run { command: String, source: io::Error },
    #[error("`{command}` failed ({status}); see its output for the cause")]
    Failed { command: String, status: ExitStatus },
    #[error(
        "`{command}` did not start mysqld within {SERVICE_MANAGER_TIMEOUT:?}: the service must run `quorate \
         mysqld --config FILE` with this node's config file, as the same user as the node"
    )]
    StartTimeout { command: String },
    #[error("`{command}` is still running and could stop the next mysqld: terminate that command")]
    StillRunning { command: String },
    #[error(
        "mysqld exited immediately after `{command}` started it; see the service manager's log for \
         the cause"
    )]
    ServerExited { command: String },
}

/// Access to the process and the files of one mysqld.
///
/// The simulation has its own implementation, so all decision logic belongs in the callers of this
/// trait.
///
/// **Ownership.** If the data directory exists, every method except [`Host::claim`] expects the
/// caller to hold the claim. This keeps two nodes from working on the same directory.
///
/// **Cancellation.** A dropped future may leave its work complete, partly done or not started, but
/// the call can always be repeated.
pub trait Host: Clone + Send + Sync + 'static {
    /// A handle that always refers to the same process, even if its pid is reused. Dropping the
    /// handle leaves the process running.
    type Process: Send + Sync + 'static;
    type Binlogs: BinlogFiles;

    /// Starts mysqld in a new process session (`setsid`), so that it outlives the node. Returns
    /// before the server accepts connections. Fails if the data directory is in use.
    fn start(
        &self,
        settings: &MysqldSettings,
    ) -> impl Future<Output = Result<Self::Process, DatadirOrProcessError>> + Send;

    /// Returns the mysqld that is already running on this data directory, if any. Verifies the
    /// executable and the data directory of the process instead of trusting a pid file.
    fn adopt(
        &self,
    ) -> impl Future<Output = Result<Option<Self::Process>, DatadirOrProcessError>> + Send;

    /// Sends a signal to the process. Succeeds if the process has already exited.
    fn signal(&self, process: &Self::Process, signal: Signal) -> Result<(), DatadirOrProcessError>;

    /// Waits until all threads of the process have exited, and reaps it if it is a child. May be
    /// called repeatedly.
    fn wait_for_exit(&self, process: &Self::Process) -> impl Future<Output = ()> + Send;

    /// Returns why the process has exited. Call it right after [`Self::wait_for_exit`], before the next process is ready.
    fn exit_cause(&self, process: &Self::Process) -> impl Future<Output = ExitCause> + Send;

    /// Returns how much work the process has done, which shows whether a long operation makes progress.
    fn activity(&self, process: &Self::Process) -> ProcessActivity;

    /// Returns the logged error that kept the most recently started mysqld from becoming ready.
    /// Returns `None` if it became ready or logged no error.
    fn start_error(&self) -> Option<String> {
        None
    }

    fn datadir_exists(&self) -> bool;

    /// Returns whether no mysqld is using the data directory. Checks the locks that a server holds
    /// from before it opens its first file until it exits.
    fn is_datadir_free(&self) -> Result<bool, DatadirOrProcessError>;

    /// Locks the data directory for this node process. Returns `false` if another process holds the
    /// lock.
    fn claim(&self) -> Result<bool, DatadirOrProcessError>;

    /// Creates the data directory as a complete, synced copy of the seed, and claims it.
    fn create_datadir(&self) -> impl Future<Output = Result<(), DatadirOrProcessError>> + Send;

    /// Like [`Self::create_datadir`], but the directory never exists without `marker`. After a crash,
    /// an unmarked directory would be indistinguishable from an operator's data.
    fn create_marked_datadir(
        &self,
        marker: &DatadirMarker,
    ) -> impl Future<Output = Result<(), DatadirOrProcessError>> + Send;

    /// Removes the data directory. Fails if it is in use.
    fn remove_datadir(&self) -> impl Future<Output = Result<(), DatadirOrProcessError>> + Send;

    fn datadir(&self) -> &Path;

    /// Returns a host on the same machine whose data directory is the given sibling directory. That
    /// directory is claimed separately.
    fn sibling(&self, which: CloneTempDir) -> Self;

    /// Replaces the data directory with that of `cloned`, and takes over its claim. The cloned
    /// directory must be claimed, have a marker, and not be in use. It is synced completely before
    /// the old directory is removed.
    ///
    /// **Crash safety.** After a crash, [`Host::finish_replacement`] leaves either the old or the
    /// new directory in place.
    fn replace_datadir(
        &self,
        cloned: &Self,
    ) -> impl Future<Output = Result<(), DatadirOrProcessError>> + Send;

    /// Completes a replacement of the data directory that a crash interrupted. Must be called at
    /// node startup, before anything accesses the data directory.
    fn finish_replacement(&self) -> Result<(), DatadirOrProcessError>;

    /// Removes the old data directory that a replacement left behind.
    fn remove_replaced(&self) -> impl Future<Output = Result<(), DatadirOrProcessError>> + Send;

    /// Sets the `server_uuid` that mysqld uses from its next start.
    fn write_server_uuid(&self, uuid: Uuid) -> Result<(), DatadirOrProcessError>;

    /// Writes the `--init-file`, whose statements mysqld runs at every start before it accepts
    /// connections, until the file is removed. Only the owner can read the file, because it may
    /// contain passwords.
    fn write_init_file(&self, sql: &str) -> Result<(), DatadirOrProcessError>;

    /// Returns whether the init file exists. It may have been written by this node process or by an
    /// earlier one.
    fn has_init_file(&self) -> bool;

    /// Removes the init file. Succeeds if there is none.
    fn remove_init_file(&self) -> Result<(), DatadirOrProcessError>;

    /// Reads the marker file of the data directory. Returns `None` if there is none.
    fn read_marker(&self) -> Result<Option<DatadirMarker>, DatadirOrProcessError>;

    /// Replaces the marker file. The change is atomic, and synced on return.
    fn write_marker(&self, marker: &DatadirMarker) -> Result<(), DatadirOrProcessError>;

    /// Reads a state file. Returns `None` if the file does not exist.
    fn read_state_file(
        &self,
        file: DatadirStateFile,
    ) -> Result<Option<String>, DatadirOrProcessError>;

    /// Replaces the file, or removes it if `text` is `None`. The change is atomic, and synced on return.
    fn write_state_file(
        &self,
        file: DatadirStateFile,
        text: Option<&str>,
    ) -> Result<(), DatadirOrProcessError>;

    /// Returns an id that changes at every reboot of the machine. A new id means that unsynced
    /// writes may have been lost.
    fn boot_id(&self) -> Option<String> {
        None
    }

    /// Lists the empty subdirectories of the data directory.
    fn empty_subdirs(&self) -> Result<Vec<PathBuf>, DatadirOrProcessError> {
        Ok(Vec::new())
    }

    /// Returns the system time zone of a running mysqld, if it can be determined.
    fn time_zone(&self, _process: &Self::Process) -> Option<String> {
        None
    }

    /// Sets the system time zone (`TZ`) for all later starts of mysqld.
    fn set_time_zone(&self, _zone: &str) {}

    /// Waits until no background work is modifying the data directory or its siblings. Such work
    /// can outlive the call that started it, because a blocking thread cannot be cancelled.
    fn wait_for_file_changes(&self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Runs blocking `work` that leaves the binlog files unchanged, without stalling the async
    /// runtime.
    fn with_binlogs<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self::Binlogs) -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send;

    /// Runs blocking `work` that modifies the binlog files, without stalling the async runtime.
    fn change_binlogs<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self::Binlogs) -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send {
        self.with_binlogs(work)
    }
}

/// Access to the binlog files of a stopped mysqld.
///
/// **Crash safety.** Every modification is synced on return. A crash during a call leaves the old
/// state, the new state, or a state in which the call can be repeated.
pub trait BinlogFiles: Send + Sync + 'static {
    type File: io::Read + io::Seek + Send + 'static;

    /// Lists the files in the binlog index, oldest first. The list is empty if there is no index.
    fn list(&self) -> io::Result<Vec<String>>;

    fn open(&self, file: &str) -> io::Result<Self::File>;

    /// Returns a binlog file that mysqld did not close cleanly, or `None` if there is no such file.
    /// Also checks binlogs with other base names in the data directory.
    fn find_unclosed(&self) -> io::Result<Option<String>> {
        Ok(None)
    }

    fn length(&self, file: &str) -> io::Result<u64>;

    /// Returns the text that was last saved by [`BinlogFiles::write_scan_summary`], if any.
    fn read_scan_summary(&self) -> io::Result<Option<String>> {
        Ok(None)
    }

    /// Saves `text`, a summary of the binlog files up to and including `last`, so that they need
    /// not be scanned again.
    ///
    /// Syncs `last` first if it still exists, so that a power loss cannot leave the summary of a
    /// file whose end was lost. A crash leaves either the old or the new summary.
    fn write_scan_summary(&self, _last: &str, _text: &str) -> io::Result<()> {
        Ok(())
    }

    /// Saves a byte range of `file` in the directory `label` of the archive of discarded
    /// transactions. The copy is named after the file and the start of the range. Saving the same
    /// range again overwrites it.
    fn save_discarded(&self, label: &str, file: &str, range: Range<u64>) -> io::Result<()>;

    /// Writes a human-readable description next to the discarded transactions that are saved under
    /// `label`.
    fn describe_discarded(&self, _label: &str, _text: &str) -> io::Result<()> {
        Ok(())
    }

    /// Lists the saved sets of discarded transactions, in no particular order.
    fn list_discarded(&self) -> io::Result<Vec<DiscardedTransactions>> {
        Ok(Vec::new())
    }

    /// Deletes a saved set of discarded transactions. Succeeds if it does not exist.
    fn remove_discarded(&self, _name: &str) -> io::Result<()> {
        Ok(())
    }

    /// Creates a binlog file without transactions, and does not add it to the index yet. Its
    /// header, including the in-use flag, is copied from the current last file. So a server that
    /// starts with the new file rolls back its prepared transactions, unless the previous server
    /// shut down cleanly.
    fn create_empty(&self, file: &str) -> io::Result<()>;

    /// Rewrites the index to list only `file`, and then deletes all other binlog files.
    fn keep_only(&self, file: &str) -> io::Result<()>;

    /// Writes the cached part of `file` to the disk, while mysqld may be appending to it.
    fn write_back(&self, _file: &str) -> io::Result<()> {
        Ok(())
    }

    /// Syncs InnoDB's redo log and `file`, so that a power loss no longer changes the result of crash recovery.
    fn sync_with_redo_log(&self, _file: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Makes `file` the last file, truncates it to `length` and marks it as in use. The next start then commits the
    /// prepared transactions that remain in it, and rolls back all others.
    fn reopen_at(&self, _file: &str, _length: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
