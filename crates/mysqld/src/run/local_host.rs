//! [`LocalMysqldManager`], the implementation of [`Host`] for real processes and files.

pub(crate) mod service_manager;

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_types::Uuid;
use rustix::fs::{FlockOperation, fcntl_lock};

use self::service_manager::{ServiceCommand, ServiceManager};
use crate::binlog::files::LocalBinlogs;
use crate::binlog::names;
use crate::child::path_option;
use crate::files::lock::FileLock;
use crate::files::replace::{
    create_private, ignore_not_found, replace_file, sync_dir, sync_file, with_suffix,
};
use crate::host::marker::DatadirMarker;
use crate::host::{
    BinlogFiles, CloneTempDir, DatadirOrProcessError, DatadirStateFile, ExitCause, Host,
    ProcessActivity, SOCKET_PATH_BYTES_MAX, Signal,
};
use crate::install::installation::MysqlInstallation;
use crate::install::seed::TemplateDatadir;
use crate::install::version::Version;
use crate::run::exec_server;
use crate::run::exit_cause::read_exit_cause;
use crate::run::server_process::{self, ServerProcess};
use crate::run::time_zone;
use crate::settings::{MysqldSettings, SERVER_PID_FILE};

/// The lock file held by the node that owns the data directory.
const OWNER_LOCK: &str = "quorate.lock";
/// The lock file held by the mysqld process.
pub(crate) const SERVER_LOCK: &str = "quorate.server-lock";
pub(crate) const MARKER_FILE: &str = "quorate.marker";
const MARKER_TEMP_FILE: &str = "quorate.marker-new";
/// The `--init-file`, which mysqld executes before it accepts connections.
const INIT_FILE: &str = "quorate.init.sql";
/// InnoDB's system tablespace, which InnoDB keeps locked while it runs.
const SYSTEM_TABLESPACE: &str = "ibdata1";
/// The prefix of the files that the applier creates in `replica_load_tmpdir`.
const LOAD_FILE_PREFIX: &str = "SQL_LOAD-";

/// The installation and file locations of one mysqld. All paths are absolute.
#[derive(Clone, Debug)]
pub struct LocalMysqldOptions {
    pub installation: MysqlInstallation,
    pub seed: TemplateDatadir,
    /// The binary that launches mysqld through its [`exec_server::EXEC_SERVER`] subcommand.
    pub launcher: PathBuf,
    pub datadir: PathBuf,
    /// The directory in which transactions that were discarded from the binlog are saved.
    pub discarded_dir: PathBuf,
    /// The file to which the stdout and stderr of mysqld are appended.
    pub log_file: PathBuf,
    /// The pid file of mysqld, written for operators and tests. The node treats it only as a hint.
    pub pid_file: PathBuf,
    /// The service manager that runs mysqld, if any. The temporary servers of a clone always run as
    /// child processes.
    pub service_manager: Option<ServiceManager>,
}

impl LocalMysqldOptions {
    /// Returns placeholder options for a host that never starts mysqld.
    pub(crate) fn placeholder(dir: &Path) -> Self {
        Self {
            installation: MysqlInstallation::placeholder(),
            seed: TemplateDatadir::from_dir(dir.join("seed")),
            launcher: PathBuf::new(),
            datadir: dir.join("mysql"),
            discarded_dir: dir.join("cut"),
            log_file: dir.join("log"),
            pid_file: dir.join("pid"),
            service_manager: None,
        }
    }
}

/// A [`Host`] that runs mysqld on the local machine.
#[derive(Clone, Debug)]
pub struct LocalMysqldManager {
    options: Arc<LocalMysqldOptions>,
    pub(crate) claim: Arc<Mutex<Option<FileLock>>>,
    /// The service manager's stop and kill commands that may still be running.
    pub(crate) stop_commands: Arc<Mutex<Vec<ServiceCommand>>>,
    /// The offset in the log file at which the output of the most recently started mysqld begins.
    /// `None` before the first start.
    pub(crate) log_start_offset: Arc<Mutex<Option<u64>>>,
    /// The system time zone with which mysqld is started. `None` means the machine's zone.
    pub(crate) time_zone: Arc<Mutex<Option<String>>>,
    /// The pid and `TZ` value of the last child, whose environment is hidden if mysqld has file
    /// capabilities.
    child_zone: Arc<Mutex<Option<(u32, String)>>>,
    /// Held while a blocking thread modifies the data directory. Shared with the sibling hosts.
    pub(crate) change_lock: Arc<tokio::sync::Mutex<()>>,
}

impl LocalMysqldManager {
    #[must_use]
    pub fn new(options: LocalMysqldOptions) -> Self {
        Self {
            options: Arc::new(options),
            claim: Arc::default(),
            stop_commands: Arc::default(),
            log_start_offset: Arc::default(),
            time_zone: Arc::default(),
            child_zone: Arc::default(),
            change_lock: Arc::default(),
        }
    }

    /// Creates the host of a witness node, which never runs mysqld. Nothing is written to `dir`.
    #[must_use]
    pub fn without_server(dir: &Path) -> Self {
        Self::new(LocalMysqldOptions::placeholder(&dir.join("no-server")))
    }

    #[must_use]
    pub fn options(&self) -> &LocalMysqldOptions {
        &self.options
    }

    /// Runs `work`, which modifies the data directory or a sibling, on a blocking thread. Only one
    /// such operation runs at a time.
    async fn run_exclusive<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let change_lock = self.change_lock.clone().lock_owned().await;
        run_blocking(move || {
            let _guard = change_lock;
            work()
        })
        .await
    }

    fn datadir_path(&self, name: &str) -> PathBuf {
        self.options.datadir.join(name)
    }

    /// Removes the socket and socket lock file that a killed mysqld left behind. The lock file
    /// holds a pid, and mysqld refuses to start while that pid exists, even as a zombie.
    fn remove_stale_socket(&self, settings: &MysqldSettings) -> Result<(), DatadirOrProcessError> {
        if !self.is_datadir_free()? {
            return Err(DatadirOrProcessError::InUse);
        }
        let lock = with_suffix(&settings.socket, ".lock");
        for path in [settings.socket.clone(), lock] {
            ignore_not_found(std::fs::remove_file(&path))
                .map_err(io_error("remove the stale socket file", &path))?;
        }
        Ok(())
    }

    /// Removes the applier's temporary files. A starting applier creates and deletes one to test the
    /// directory. If mysqld is killed in between, every later applier fails because the file exists.
    fn remove_stale_load_files(&self) -> io::Result<()> {
        let entries = ignore_not_found(std::fs::read_dir(self.datadir()))?;
        for entry in entries.into_iter().flatten() {
            let entry = entry?;
            let name = entry.file_name();
            let name = name.to_string_lossy();
            // Users can choose any name for a general tablespace or an undo tablespace.
            let is_tablespace = name.ends_with(".ibd") || name.ends_with(".ibu");
            if name.starts_with(LOAD_FILE_PREFIX) && !is_tablespace && entry.path().is_file() {
                std::fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    /// Fails if the data directory needs crash recovery and was written by an incompatible MySQL
    /// release, whose redo log the installed release could misread.
    fn reject_unclean_upgrade(&self) -> Result<(), DatadirOrProcessError> {
        let dir = &self.options.datadir;
        if !self.datadir_exists() {
            return Ok(());
        }
        let binlogs = self.binlogs();
        // A shutdown closes the binlog before it flushes the buffer pool, and deletes the pid file last.
        let last = match binlogs.find_unclosed() {
            Ok(None) if self.datadir_path(SERVER_PID_FILE).exists() => {
                binlogs.list().map(|mut files| files.pop())
            }
            unclosed => unclosed,
        };
        let Some(last) = last.map_err(io_error("find the last binlog file in", dir))? else {
            return Ok(());
        };
        let old = binlogs.writer_version(&last);
        let new = self.options.installation.version;
        match old.map_err(io_error("read the last binlog file in", dir))? {
            Some(old) if !new.can_recover_from(old) => {
                Err(DatadirOrProcessError::UncleanUpgrade { old, new })
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn argv(&self, settings: &MysqldSettings) -> Vec<OsString> {
        let installation = &self.options.installation;
        let mut argv = installation.mysqld.clone();
        argv.push("--no-defaults".into());
        argv.extend(installation.options.iter().cloned());
        if rustix::process::geteuid().is_root() {
            argv.push("--user=root".into());
        }
        // The default directory is shared with other servers, so the node could not clean it up.
        argv.push(path_option("replica-load-tmpdir", self.datadir()));
        argv.extend(settings.argv(installation.version, &self.options.datadir));
        // This overrides the earlier `--log-bin` option. The index file keeps its default name.
        let last = self.binlogs().list().ok().and_then(|mut files| files.pop());
        let base = names::base_name(last.as_deref());
        argv.push(format!("--log-bin={base}").into());
        argv.push("--log-bin-index=binlog.index".into());
        if self.has_init_file() {
            argv.push(path_option("init-file", &self.datadir_path(INIT_FILE)));
        }
        argv
    }

    fn binlogs(&self) -> LocalBinlogs {
        let options = &self.options;
        LocalBinlogs::new(options.datadir.clone(), options.discarded_dir.clone())
            .with_mysqld_version(options.installation.version)
    }

    async fn copy_seed(
        &self,
        extra_file: Option<(&'static str, String)>,
    ) -> Result<(), DatadirOrProcessError> {
        let host = self.clone();
        let copy = move || {
            host.options
                .seed
                .copy_with(&host.options.datadir, extra_file)
        };
        self.run_exclusive(copy).await?;
        self.claim()?
            .then_some(())
            .ok_or(DatadirOrProcessError::NotOwned)
    }

    fn spawn(&self, settings: &MysqldSettings) -> Result<ServerProcess, DatadirOrProcessError> {
        let options = &self.options;
        let open = || {
            let log = OpenOptions::new()
                .create(true)
                .append(true)
                .open(&options.log_file);
            log.map_err(io_error("open the mysqld log file", &options.log_file))
        };
        let (stdout, stderr) = (open()?, open()?);
        let length = stdout.metadata().ok().map(|file| file.len());
        *self.log_start_offset.lock() = length;
        let lock = self.datadir_path(SERVER_LOCK);
        let mut command =
            exec_server::launcher_command(&options.launcher, &lock, &self.argv(settings));
        let zone = self.time_zone.lock();
        command.envs(zone.as_ref().map(|zone| (time_zone::TZ_VARIABLE, zone)));
        let child_zone = time_zone::child_zone(zone.as_deref());
        drop(zone);
        let child = command
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(stderr)
            .current_dir(&options.datadir)
            .spawn()
            .map_err(io_error("run", &options.launcher))?;
        *self.child_zone.lock() = child_zone.map(|zone| (child.id(), zone));
        let process = ServerProcess::from_child(child)
            .map_err(io_error("monitor the process of", &options.launcher))?;
        self.write_pid_file(process.pid())?;
        tracing::info!(
            pid = process.pid(),
            version = %options.installation.version,
            "mysqld started"
        );
        Ok(process)
    }

    fn write_pid_file(&self, pid: u32) -> Result<(), DatadirOrProcessError> {
        let path = &self.options.pid_file;
        let dir = path.parent().unwrap_or(Path::new("/"));
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let text = format!("{pid}\n");
        replace_file(dir, &name, &format!("{name}.new"), text.as_bytes())
            .map_err(io_error("write", path))
    }

    pub(crate) fn find_process(&self) -> Result<Option<ServerProcess>, DatadirOrProcessError> {
        let options = &self.options;
        let hint = std::fs::read_to_string(&options.pid_file).ok();
        let hint = hint.and_then(|text| text.trim().parse().ok());
        let executable = options.installation.executable();
        let lock = self.datadir_path(SERVER_LOCK);
        let found =
            server_process::find(hint, executable, &lock, &options.datadir).map_err(io_error(
                "search for a running mysqld with the data directory",
                &options.datadir,
            ))?;
        if let Some(process) = &found {
            self.write_pid_file(process.pid())?;
        }
        Ok(found)
    }

    fn remove_datadir_blocking(&self) -> Result<(), DatadirOrProcessError> {
        if !self.is_datadir_free()? {
            return Err(DatadirOrProcessError::InUse);
        }
        let dir = &self.options.datadir;
        // Rename first, so that a partly deleted directory is never mistaken for a data directory.
        let removed = with_suffix(dir, ".removed");
        ignore_not_found(std::fs::remove_dir_all(&removed))
            .map_err(io_error("remove", &removed))?;
        ignore_not_found(std::fs::rename(dir, &removed)).map_err(io_error("rename", dir))?;
        if let Some(parent) = dir.parent() {
            sync_dir(parent).map_err(io_error("sync", parent))?;
        }
        *self.claim.lock() = None;
        ignore_not_found(std::fs::remove_dir_all(&removed))
            .map_err(io_error("remove", &removed))?;
        Ok(())
    }
}

/// Returns the MySQL version that last wrote to a data directory, if its binlog records it.
#[must_use]
pub fn datadir_version(datadir: &Path) -> Option<Version> {
    let binlogs = LocalBinlogs::new(datadir.to_owned(), PathBuf::new());
    // After a crash, the last file can be missing or empty.
    let mut newest_first = binlogs.list().ok()?.into_iter().rev();
    newest_first.find_map(|file| binlogs.writer_version(&file).ok()?)
}

/// Returns whether a node owns this data directory.
#[must_use]
pub fn is_node_datadir(datadir: &Path) -> bool {
    datadir.join(MARKER_FILE).exists()
}

impl Host for LocalMysqldManager {
    type Process = ServerProcess;
    type Binlogs = LocalBinlogs;

    async fn start(
        &self,
        settings: &MysqldSettings,
    ) -> Result<ServerProcess, DatadirOrProcessError> {
        if self.options.installation.mysqld.is_empty() {
            return Err(DatadirOrProcessError::NoServer);
        }
        if settings.socket.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
            return Err(DatadirOrProcessError::SocketPathTooLong(
                settings.socket.clone(),
            ));
        }
        self.remove_stale_socket(settings)?;
        self.remove_stale_load_files()
            .map_err(io_error("remove stale SQL_LOAD files from", self.datadir()))?;
        self.reject_unclean_upgrade()?;
        match &self.options.service_manager {
            None => self.spawn(settings),
            Some(service_manager) => self.start_via_manager(service_manager, settings).await,
        }
    }

    async fn adopt(&self) -> Result<Option<ServerProcess>, DatadirOrProcessError> {
        self.find_process()
    }

    fn signal(&self, process: &ServerProcess, signal: Signal) -> Result<(), DatadirOrProcessError> {
        process.before_signal();
        let signalled = match &self.options.service_manager {
            Some(service_manager) => self.signal_via_manager(service_manager, process, signal),
            None => process.signal(signal),
        };
        signalled.map_err(io_error(
            "signal the mysqld with the data directory",
            self.datadir(),
        ))
    }

    fn activity(&self, process: &ServerProcess) -> ProcessActivity {
        process.activity()
    }

    async fn wait_for_exit(&self, process: &ServerProcess) {
        process.wait_for_exit().await;
    }

    async fn exit_cause(&self, process: &ServerProcess) -> ExitCause {
        let (log_file, was_killed) = (self.options.log_file.clone(), process.was_killed_by_other());
        run_blocking(move || read_exit_cause(&log_file, was_killed)).await
    }

    fn start_error(&self) -> Option<String> {
        self.read_start_error()
    }

    fn datadir_exists(&self) -> bool {
        self.options.datadir.is_dir()
    }

    fn is_datadir_free(&self) -> Result<bool, DatadirOrProcessError> {
        let path = self.datadir_path(SERVER_LOCK);
        if !self.datadir_exists() {
            return Ok(true);
        }
        if FileLock::try_acquire(&path)
            .map_err(io_error("lock", &path))?
            .is_none()
        {
            return Ok(false);
        }
        // Also detect a mysqld that was not started by Quorate.
        let path = self.datadir_path(SYSTEM_TABLESPACE);
        let file = OpenOptions::new().read(true).write(true).open(&path);
        let Some(file) = ignore_not_found(file).map_err(io_error("open", &path))? else {
            return Ok(true);
        };
        is_unlocked(&file).map_err(io_error("lock", &path))
    }

    fn claim(&self) -> Result<bool, DatadirOrProcessError> {
        let mut claim = self.claim.lock();
        if claim.is_none() {
            let path = self.datadir_path(OWNER_LOCK);
            *claim = FileLock::try_acquire(&path).map_err(io_error("lock", &path))?;
        }
        Ok(claim.is_some())
    }

    async fn create_datadir(&self) -> Result<(), DatadirOrProcessError> {
        self.copy_seed(None).await
    }

    async fn create_marked_datadir(
        &self,
        marker: &DatadirMarker,
    ) -> Result<(), DatadirOrProcessError> {
        self.copy_seed(Some((MARKER_FILE, marker.to_text()))).await
    }

    async fn remove_datadir(&self) -> Result<(), DatadirOrProcessError> {
        let host = self.clone();
        self.run_exclusive(move || host.remove_datadir_blocking())
            .await
    }

    fn datadir(&self) -> &Path {
        &self.options.datadir
    }

    fn sibling(&self, which: CloneTempDir) -> Self {
        self.sibling_host(which)
    }

    async fn replace_datadir(&self, cloned: &Self) -> Result<(), DatadirOrProcessError> {
        let (host, cloned) = (self.clone(), cloned.clone());
        self.run_exclusive(move || host.swap_in_clone(&cloned))
            .await
    }

    fn finish_replacement(&self) -> Result<(), DatadirOrProcessError> {
        self.finish_swap()
    }

    async fn remove_replaced(&self) -> Result<(), DatadirOrProcessError> {
        let host = self.clone();
        self.run_exclusive(move || host.remove_old_datadir()).await
    }

    fn write_server_uuid(&self, uuid: Uuid) -> Result<(), DatadirOrProcessError> {
        let dir = &self.options.datadir;
        let text = format!("[auto]\nserver-uuid={uuid}\n");
        replace_file(dir, "auto.cnf", "auto.cnf.new", text.as_bytes())
            .map_err(io_error("write auto.cnf in", dir))
    }

    fn write_init_file(&self, sql: &str) -> Result<(), DatadirOrProcessError> {
        let path = self.datadir_path(INIT_FILE);
        let mut file = create_private(&path).map_err(io_error("create", &path))?;
        file.write_all(sql.as_bytes())
            .and_then(|()| sync_file(&file))
            .map_err(io_error("write", &path))
    }

    fn has_init_file(&self) -> bool {
        self.datadir_path(INIT_FILE).exists()
    }

    fn remove_init_file(&self) -> Result<(), DatadirOrProcessError> {
        let path = self.datadir_path(INIT_FILE);
        ignore_not_found(std::fs::remove_file(&path)).map_err(io_error("remove", &path))?;
        Ok(())
    }

    fn read_marker(&self) -> Result<Option<DatadirMarker>, DatadirOrProcessError> {
        let path = self.datadir_path(MARKER_FILE);
        let text =
            ignore_not_found(std::fs::read_to_string(&path)).map_err(io_error("read", &path))?;
        Ok(text.map(|text| text.parse()).transpose()?)
    }

    fn write_marker(&self, marker: &DatadirMarker) -> Result<(), DatadirOrProcessError> {
        let dir = &self.options.datadir;
        replace_file(
            dir,
            MARKER_FILE,
            MARKER_TEMP_FILE,
            marker.to_text().as_bytes(),
        )
        .map_err(io_error("write the marker file in", dir))
    }

    fn read_state_file(
        &self,
        file: DatadirStateFile,
    ) -> Result<Option<String>, DatadirOrProcessError> {
        let path = self.datadir_path(file.name());
        ignore_not_found(std::fs::read_to_string(&path)).map_err(io_error("read", &path))
    }

    fn write_state_file(
        &self,
        file: DatadirStateFile,
        text: Option<&str>,
    ) -> Result<(), DatadirOrProcessError> {
        let (directory, name) = (&self.options.datadir, file.name());
        let path = directory.join(name);
        let written = match text {
            Some(text) => replace_file(directory, name, &format!("{name}.new"), text.as_bytes()),
            None => ignore_not_found(std::fs::remove_file(&path)).and_then(|_| sync_dir(directory)),
        };
        written.map_err(io_error("write", &path))
    }

    fn boot_id(&self) -> Option<String> {
        std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()
    }

    fn empty_subdirs(&self) -> Result<Vec<PathBuf>, DatadirOrProcessError> {
        let dir = &self.options.datadir;
        let list = || -> std::io::Result<Vec<PathBuf>> {
            let mut empty = Vec::new();
            for entry in std::fs::read_dir(dir)? {
                let path = entry?.path();
                if path.is_dir() && std::fs::read_dir(&path)?.next().is_none() {
                    empty.push(path);
                }
            }
            Ok(empty)
        };
        list().map_err(io_error("list the subdirectories of", dir))
    }

    fn time_zone(&self, process: &ServerProcess) -> Option<String> {
        let child = self.child_zone.lock().clone();
        let child_zone = child.and_then(|(pid, zone)| (pid == process.pid()).then_some(zone));
        time_zone::process_zone(process.pid())
            .or(child_zone)
            .or_else(time_zone::machine_zone)
    }

    fn set_time_zone(&self, zone: &str) {
        let mut current = self.time_zone.lock();
        *current = Some(zone.to_owned());
    }

    async fn wait_for_file_changes(&self) {
        drop(self.change_lock.lock().await);
    }

    async fn with_binlogs<T: Send + 'static>(
        &self,
        work: impl FnOnce(&LocalBinlogs) -> T + Send + 'static,
    ) -> T {
        let binlogs = self.binlogs();
        run_blocking(move || work(&binlogs)).await
    }

    async fn change_binlogs<T: Send + 'static>(
        &self,
        work: impl FnOnce(&LocalBinlogs) -> T + Send + 'static,
    ) -> T {
        let binlogs = self.binlogs();
        self.run_exclusive(move || work(&binlogs)).await
    }
}

async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down, and will drop this task too.
            Err(_) => std::future::pending().await,
        },
    }
}

fn is_unlocked(file: &File) -> io::Result<bool> {
    match fcntl_lock(file, FlockOperation::NonBlockingLockExclusive) {
        // The lock is released when the file is closed.
        Ok(()) => Ok(true),
        Err(rustix::io::Errno::ACCESS | rustix::io::Errno::AGAIN) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

pub(crate) fn io_error(
    action: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> DatadirOrProcessError {
    let path = path.to_owned();
    move |source| DatadirOrProcessError::Io {
        action,
        path,
        source,
    }
}
