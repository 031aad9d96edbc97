pub(crate) mod marker;

use std::future::Future;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use quorate_types::{KeptCut, Uuid};

use crate::host::marker::{Marker, MarkerParseError};
use crate::install::seed::SeedError;
use crate::install::version::Version;
use crate::settings::Settings;

/// What fits into a socket's address on Linux.
pub(crate) const SOCKET_PATH_BYTES_MAX: usize = 107;

/// From the command until there is a process; how long the server then starts is not in it.
pub(crate) const MANAGER_MAX: Duration = Duration::from_secs(60);

/// What may be sent to a server's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// Only for a server that is a read-only replica and no semi-sync source: any other one commits
    /// what waits, and tells its clients so.
    Terminate,
    Kill,
}

/// A folder beside the data folder, on the same file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beside {
    /// Of a server made from the seed, which only runs the clone.
    Scratch,
    /// What the clone makes, until it takes the data folder's place.
    Cloned,
}

/// A small text file that the node keeps in the data directory. A clone does not copy it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StateFile {
    /// The boot of the machine during which the server was last started.
    BootId,
    /// The binlog position up to which the next crash recovery must commit.
    ResumePoint,
    /// The progress of `quorate recover --force-server`.
    ForcedRecovery,
}

impl StateFile {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::BootId => "quorate.boot-id",
            Self::ResumePoint => "quorate.resume-point",
            Self::ForcedRecovery => "quorate.forced-recovery",
        }
    }
}

/// Why something about a data folder or its process failed.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error("{what} {}", path.display())]
    Files {
        what: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("read the marker file")]
    Marker(#[from] MarkerParseError),
    #[error(
        "failed to parse {} in the data directory: move the directory away to have the server cloned",
        .0.name()
    )]
    DamagedStateFile(StateFile),
    #[error("make a data folder from the seed")]
    Seed(#[from] SeedError),
    #[error(transparent)]
    Manager(#[from] ServiceManagerError),
    #[error("the data folder belongs to another process")]
    NotOurs,
    #[error("a process still uses the data folder")]
    InUse,
    #[error("this node has no server")]
    NoServer,
    #[error(
        "the path of the server's socket, {}, is longer than {SOCKET_PATH_BYTES_MAX} bytes: use a \
         folder with a shorter path",
        .0.display()
    )]
    SocketPath(PathBuf),
    #[error(
        "MySQL {new} would start on data that MySQL {old} did not shut down cleanly: let {old} start here \
         once (`mysqld.program`), or remove the data folder, so that it is cloned from a server of its series"
    )]
    UncleanUpgrade { old: Version, new: Version },
}

/// Why a service manager did not do as it was told.
#[derive(Debug, thiserror::Error)]
pub enum ServiceManagerError {
    #[error("run `{command}`")]
    Run { command: String, source: io::Error },
    #[error("`{command}` failed ({status}); its own output says why")]
    Failed { command: String, status: ExitStatus },
    #[error(
        "`{command}` started no server within {MANAGER_MAX:?}: what it starts must be \
         `quorate mysqld --config FILE`, with this node's file and as its user"
    )]
    Late { command: String },
    #[error("`{command}` still runs, and might end the next server: end it")]
    Endless { command: String },
    #[error(
        "the server that `{command}` started ended at once; the service manager's log says why"
    )]
    Ended { command: String },
}

/// The machine that one mysqld runs on: its process and its files.
///
/// The simulation has another one. Everything that decides is above this trait.
///
/// **Ownership.** Every call but [`Host::claim`] expects the claim to be held if the data folder
/// exists; two sidecars never work on one folder.
///
/// **Cancellation.** A future that is dropped may leave its work done, half done or not done, but
/// always so that the same call can be made again.
pub trait Host: Clone + Send + Sync + 'static {
    /// Names one process for ever. Dropping it leaves the process running.
    type Process: Send + Sync + 'static;
    type Binlogs: BinlogFiles;

    /// Starts the server in a session of its own, so that it outlives this process. Returns before
    /// the server answers. Refused while the data folder is in use.
    fn start(
        &self,
        settings: &Settings,
    ) -> impl Future<Output = Result<Self::Process, HostError>> + Send;

    /// The running server of this data folder, if there is one: executable and data folder are
    /// checked, no process id is believed.
    fn adopt(&self) -> impl Future<Output = Result<Option<Self::Process>, HostError>> + Send;

    /// A process that ended already is no error.
    fn signal(&self, process: &Self::Process, signal: Signal) -> Result<(), HostError>;

    /// Returns when the process is gone with all its threads, and reaped if need be. May be called
    /// any number of times.
    fn exited(&self, process: &Self::Process) -> impl Future<Output = ()> + Send;

    /// Why the server that was started last never was ready, in its own words; none if it was, or does
    /// not say.
    fn start_error(&self) -> Option<String> {
        None
    }

    fn data_folder_exists(&self) -> bool;

    /// Whether no process holds the locks that a server of this folder holds from before it opens
    /// the first file until it is gone.
    fn data_folder_is_free(&self) -> Result<bool, HostError>;

    /// Locks the folder for this process. False if another one has it.
    fn claim(&self) -> Result<bool, HostError>;

    /// Makes a new server's data folder, whole and synced, from the seed; and claims it.
    fn plant(&self) -> impl Future<Output = Result<(), HostError>> + Send;

    /// Removes the data folder. Refused while it is in use.
    fn wipe(&self) -> impl Future<Output = Result<(), HostError>> + Send;

    fn data_folder(&self) -> &Path;

    /// This machine with another data folder. Its claim is its own.
    fn beside(&self, which: Beside) -> Self;

    /// Puts `cloned`, which is claimed, has a marker, and is not in use, in the data folder's place
    /// and claims that. Whole and synced before the old folder goes.
    ///
    /// **Crash.** After one the data folder is the old one or the new one, once
    /// [`Host::finish_replacement`] was called.
    fn replace_by(&self, cloned: &Self) -> impl Future<Output = Result<(), HostError>> + Send;

    /// Ends a replacement that a crash interrupted. To be called before anything asks for the data
    /// folder of a process that just began.
    fn finish_replacement(&self) -> Result<(), HostError>;

    /// Removes what a replaced folder left.
    fn remove_replaced(&self) -> impl Future<Output = Result<(), HostError>> + Send;

    /// The uuid that a server of this folder has from its next start on.
    fn write_server_uuid(&self, uuid: Uuid) -> Result<(), HostError>;

    /// Statements that each server of this folder runs before it lets anybody in (`--init-file`), until they are
    /// removed. They may hold passwords, so only the owner may read them.
    fn write_init_file(&self, sql: &str) -> Result<(), HostError>;

    /// Whether there are some: a server of this process, or of one before it, may run on the folder.
    fn has_init_file(&self) -> bool;

    /// One that is gone is no error.
    fn remove_init_file(&self) -> Result<(), HostError>;

    /// None if the folder has no marker.
    fn read_marker(&self) -> Result<Option<Marker>, HostError>;

    /// Synced when it returns; a crash leaves the old marker or the new one.
    fn write_marker(&self, marker: &Marker) -> Result<(), HostError>;

    /// Returns `None` if the file does not exist.
    fn read_state_file(&self, file: StateFile) -> Result<Option<String>, HostError>;

    /// Replaces the file, or removes it if `text` is `None`. The change is atomic, and synced on return.
    fn write_state_file(&self, file: StateFile, text: Option<&str>) -> Result<(), HostError>;

    /// An id that changes whenever the machine boots, and so may have lost writes that were not synced.
    fn boot_id(&self) -> Option<String> {
        None
    }

    /// Folders in the data folder that hold nothing.
    fn empty_folders(&self) -> Result<Vec<PathBuf>, HostError> {
        Ok(Vec::new())
    }

    /// The time zone that a running server takes for the system's, if that can be told.
    fn time_zone(&self, _process: &Self::Process) -> Option<String> {
        None
    }

    /// Servers are started in this time zone from now on.
    fn use_time_zone(&self, _zone: &str) {}

    /// Returns when no work goes on that changes the data folder or those beside it. It outlives the call that
    /// began it, since nothing ends what blocks a thread.
    fn settled(&self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Runs blocking work on the binlog files where it hurts nobody.
    fn with_binlogs<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self::Binlogs) -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send;

    /// The same for work that changes them.
    fn change_binlogs<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self::Binlogs) -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send {
        self.with_binlogs(work)
    }
}

/// The binlog files of a server that does not run.
///
/// **Crash promises.** Each call that changes something is synced when it returns, and a crash in it
/// leaves the state before or after it, or one in which the same call can be made again.
pub trait BinlogFiles: Send + Sync + 'static {
    type File: io::Read + io::Seek + Send + 'static;

    /// The files in the index, oldest first. Empty if there is no index.
    fn list(&self) -> io::Result<Vec<String>>;

    fn open(&self, file: &str) -> io::Result<Self::File>;

    /// A binlog file that its server did not close, of this binlog or of one of another name that is
    /// in the folder too; none if all were closed, or there are none.
    fn left_open(&self) -> io::Result<Option<String>> {
        Ok(None)
    }

    fn length(&self, file: &str) -> io::Result<u64>;

    /// What was last given to [`BinlogFiles::note_judged`]; none if nothing was.
    fn judged(&self) -> io::Result<Option<String>> {
        Ok(None)
    }

    /// Keeps beside the files what need not be read again of those up to `last`, which is synced first
    /// if it is still there: a loss of power must not leave the note of a file without its end. A crash
    /// leaves the old note or the new one.
    fn note_judged(&self, _last: &str, _text: &str) -> io::Result<()> {
        Ok(())
    }

    /// Copies a range of `file` into the folder `label` among the cuts that are kept, under a name
    /// made of the file's and the range's start. Keeping it again replaces the copy.
    fn keep_aside(&self, label: &str, file: &str, range: Range<u64>) -> io::Result<()>;

    /// Says beside the copies, for people, what they are.
    fn describe_kept(&self, _label: &str, _text: &str) -> io::Result<()> {
        Ok(())
    }

    /// The cuts that are kept, in no order.
    fn kept(&self) -> io::Result<Vec<KeptCut>> {
        Ok(Vec::new())
    }

    /// Removes a kept cut. One that is gone is no error.
    fn forget_kept(&self, _name: &str) -> io::Result<()> {
        Ok(())
    }

    /// Makes a file that holds nothing and that no index names yet, as the server of the last one
    /// begins it. The server that starts on it rolls back what is prepared, unless the last one closed
    /// its own.
    fn make_empty(&self, file: &str) -> io::Result<()>;

    /// Has the index name this file alone, then removes all others.
    fn keep_only(&self, file: &str) -> io::Result<()>;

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
