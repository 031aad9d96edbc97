//! [`LocalHost`], the implementation of [`Host`] for real processes and files.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use quorate_types::Uuid;
use rustix::fs::{FlockOperation, fcntl_lock};

use crate::binlog::files::LocalBinlogs;
use crate::binlog::names;
use crate::child::path_option;
use crate::files::lock::FileLock;
use crate::files::replace::{create_private, replace_file, sync_folder, unless_gone, with_suffix};
use crate::host::marker::Marker;
use crate::host::{Beside, BinlogFiles, Host, HostError, SOCKET_PATH_BYTES_MAX, Signal, StateFile};
use crate::install::installation::Installation;
use crate::install::seed::Seed;
use crate::install::version::Version;
use crate::run::exec_server;
use crate::run::process::{self, ServerProcess};
use crate::run::service_manager::{Running, ServiceManager};
use crate::run::time_zone;
use crate::settings::Settings;

/// The lock file held by the node that owns the data directory.
const OWNER_LOCK: &str = "quorate.lock";
/// The lock file held by the mysqld process.
pub(crate) const SERVER_LOCK: &str = "quorate.server-lock";
pub(crate) const MARKER: &str = "quorate.marker";
const MARKER_NEW: &str = "quorate.marker-new";
/// The `--init-file`, which mysqld executes before it accepts connections.
const INIT_FILE: &str = "quorate.init.sql";
/// InnoDB's system tablespace, which InnoDB keeps locked while it runs.
const SYSTEM_TABLESPACE: &str = "ibdata1";

/// The installation and file locations of one mysqld. All paths are absolute.
#[derive(Clone, Debug)]
pub struct LocalHostOptions {
    pub installation: Installation,
    pub seed: Seed,
    /// The binary that launches mysqld through its [`exec_server::EXEC_SERVER`] subcommand.
    pub launcher: PathBuf,
    pub data_folder: PathBuf,
    /// The directory in which transactions that were discarded from the binlog are saved.
    pub cut_folder: PathBuf,
    /// The file to which the stdout and stderr of mysqld are appended.
    pub log_file: PathBuf,
    /// The pid file of mysqld, written for operators and tests. The node treats it only as a hint.
    pub pid_file: PathBuf,
    /// The service manager that runs mysqld, if any. The temporary servers of a clone always run as
    /// child processes.
    pub manager: Option<ServiceManager>,
}

impl LocalHostOptions {
    /// Returns placeholder options for a host that never starts mysqld.
    pub(crate) fn unused(folder: &Path) -> Self {
        Self {
            installation: Installation::unused(),
            seed: Seed::at(folder.join("seed")),
            launcher: PathBuf::new(),
            data_folder: folder.join("mysql"),
            cut_folder: folder.join("cut"),
            log_file: folder.join("log"),
            pid_file: folder.join("pid"),
            manager: None,
        }
    }
}

/// A [`Host`] that runs mysqld on the local machine.
#[derive(Clone, Debug)]
pub struct LocalHost {
    options: Arc<LocalHostOptions>,
    pub(crate) claim: Arc<Mutex<Option<FileLock>>>,
    /// The service manager's stop and kill commands that may still be running.
    pub(crate) commands: Arc<Mutex<Vec<Running>>>,
    /// The offset in the log file at which the output of the most recently started mysqld begins.
    /// `None` before the first start.
    pub(crate) log_from: Arc<Mutex<Option<u64>>>,
    /// The system time zone with which mysqld is started. `None` means the machine's zone.
    pub(crate) time_zone: Arc<Mutex<Option<String>>>,
    /// Held while a blocking thread modifies the data directory. Shared with the sibling hosts.
    pub(crate) changing: Arc<tokio::sync::Mutex<()>>,
}

impl LocalHost {
    #[must_use]
    pub fn new(options: LocalHostOptions) -> Self {
        Self {
            options: Arc::new(options),
            claim: Arc::default(),
            commands: Arc::default(),
            log_from: Arc::default(),
            time_zone: Arc::default(),
            changing: Arc::default(),
        }
    }

    /// Creates the host of a witness node, which never runs mysqld. Nothing is written to `folder`.
    #[must_use]
    pub fn without_server(folder: &Path) -> Self {
        Self::new(LocalHostOptions::unused(&folder.join("no-server")))
    }

    #[must_use]
    pub fn options(&self) -> &LocalHostOptions {
        &self.options
    }

    /// Runs `work`, which modifies the data directory or a sibling, on a blocking thread. Only one
    /// such operation runs at a time.
    async fn change<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let changing = self.changing.clone().lock_owned().await;
        blocking(move || {
            let _until_done = changing;
            work()
        })
        .await
    }

    fn in_data_folder(&self, name: &str) -> PathBuf {
        self.options.data_folder.join(name)
    }

    /// Removes the socket and socket lock file that a killed mysqld left behind. The lock file
    /// holds a pid, and mysqld refuses to start while that pid exists, even as a zombie.
    fn remove_stale_socket(&self, settings: &Settings) -> Result<(), HostError> {
        if !self.data_folder_is_free()? {
            return Err(HostError::InUse);
        }
        let lock = with_suffix(&settings.socket, ".lock");
        for path in [settings.socket.clone(), lock] {
            unless_gone(std::fs::remove_file(&path)).map_err(at("remove the stale socket file", &path))?;
        }
        Ok(())
    }

    /// Fails if the data directory needs crash recovery and was written by an incompatible MySQL
    /// release, whose redo log the installed release could misread.
    fn refuse_unclean_upgrade(&self) -> Result<(), HostError> {
        let folder = &self.options.data_folder;
        if !self.data_folder_exists() {
            return Ok(());
        }
        let binlogs = self.binlogs();
        let last = binlogs.left_open();
        let Some(last) = last.map_err(at("find the last binlog file in", folder))? else {
            return Ok(());
        };
        let old = binlogs.written_by(&last);
        let new = self.options.installation.version;
        match old.map_err(at("read the last binlog file in", folder))? {
            Some(old) if !new.recovers(old) => Err(HostError::UncleanUpgrade { old, new }),
            _ => Ok(()),
        }
    }

    pub(crate) fn argv(&self, settings: &Settings) -> Vec<OsString> {
        let installation = &self.options.installation;
        let mut argv = installation.mysqld.clone();
        argv.push("--no-defaults".into());
        argv.extend(installation.options.iter().cloned());
        if rustix::process::geteuid().is_root() {
            argv.push("--user=root".into());
        }
        argv.extend(settings.argv(installation.version, &self.options.data_folder));
        // This overrides the earlier `--log-bin` option. The index file keeps its default name.
        let last = self.binlogs().list().ok().and_then(|mut files| files.pop());
        let base = names::base(last.as_deref());
        argv.push(format!("--log-bin={base}").into());
        argv.push("--log-bin-index=binlog.index".into());
        if self.has_init_file() {
            argv.push(path_option("init-file", &self.in_data_folder(INIT_FILE)));
        }
        argv
    }

    fn binlogs(&self) -> LocalBinlogs {
        let options = &self.options;
        LocalBinlogs::new(options.data_folder.clone(), options.cut_folder.clone())
            .of_program(options.installation.version)
    }

    /// Returns the MySQL version that last wrote to the data directory, if the binlog records it.
    pub fn data_version(&self) -> Result<Option<Version>, HostError> {
        let binlogs = self.binlogs();
        let version = binlogs.list().and_then(|files| match files.last() {
            Some(last) => binlogs.written_by(last),
            None => Ok(None),
        });
        version.map_err(at("read the last binlog file in", self.data_folder()))
    }

    fn spawn(&self, settings: &Settings) -> Result<ServerProcess, HostError> {
        let options = &self.options;
        let open = || {
            let log = OpenOptions::new()
                .create(true)
                .append(true)
                .open(&options.log_file);
            log.map_err(at("open the mysqld log file", &options.log_file))
        };
        let (stdout, stderr) = (open()?, open()?);
        let length = stdout.metadata().ok().map(|file| file.len());
        *self.log_from.lock().expect("mutex poisoned") = length;
        let lock = self.in_data_folder(SERVER_LOCK);
        let mut command = exec_server::command(&options.launcher, &lock, &self.argv(settings));
        let zone = self.time_zone.lock().expect("mutex poisoned");
        command.envs(zone.as_ref().map(|zone| (time_zone::VARIABLE, zone)));
        drop(zone);
        let child = command
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(stderr)
            .current_dir(&options.data_folder)
            .spawn()
            .map_err(at("run", &options.launcher))?;
        let process = ServerProcess::of_child(child).map_err(at("monitor the process of", &options.launcher))?;
        self.write_pid_file(process.pid())?;
        tracing::info!(pid = process.pid(), version = %options.installation.version, "mysqld started");
        Ok(process)
    }

    fn write_pid_file(&self, pid: u32) -> Result<(), HostError> {
        let path = &self.options.pid_file;
        let folder = path.parent().unwrap_or(Path::new("/"));
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let text = format!("{pid}\n");
        replace_file(folder, &name, &format!("{name}.new"), text.as_bytes())
            .map_err(at("write", path))
    }

    pub(crate) fn find(&self) -> Result<Option<ServerProcess>, HostError> {
        let options = &self.options;
        let hint = std::fs::read_to_string(&options.pid_file).ok();
        let hint = hint.and_then(|text| text.trim().parse().ok());
        let executable = options.installation.executable();
        let lock = self.in_data_folder(SERVER_LOCK);
        let found = process::find(hint, executable, &lock, &options.data_folder)
            .map_err(at("search for a running mysqld with the data directory", &options.data_folder))?;
        if let Some(process) = &found {
            self.write_pid_file(process.pid())?;
        }
        Ok(found)
    }

    fn remove_data_folder(&self) -> Result<(), HostError> {
        if !self.data_folder_is_free()? {
            return Err(HostError::InUse);
        }
        let folder = &self.options.data_folder;
        // Rename first, so that a partly deleted directory is never mistaken for a data directory.
        let removed = with_suffix(folder, ".removed");
        unless_gone(std::fs::remove_dir_all(&removed)).map_err(at("remove", &removed))?;
        unless_gone(std::fs::rename(folder, &removed)).map_err(at("rename", folder))?;
        if let Some(parent) = folder.parent() {
            sync_folder(parent).map_err(at("sync", parent))?;
        }
        *self.claim.lock().expect("mutex poisoned") = None;
        unless_gone(std::fs::remove_dir_all(&removed)).map_err(at("remove", &removed))?;
        Ok(())
    }
}

impl Host for LocalHost {
    type Process = ServerProcess;
    type Binlogs = LocalBinlogs;

    async fn start(&self, settings: &Settings) -> Result<ServerProcess, HostError> {
        if self.options.installation.mysqld.is_empty() {
            return Err(HostError::NoServer);
        }
        if settings.socket.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
            return Err(HostError::SocketPath(settings.socket.clone()));
        }
        self.remove_stale_socket(settings)?;
        self.refuse_unclean_upgrade()?;
        match &self.options.manager {
            None => self.spawn(settings),
            Some(manager) => self.order(manager, settings).await,
        }
    }

    async fn adopt(&self) -> Result<Option<ServerProcess>, HostError> {
        self.find()
    }

    fn signal(&self, process: &ServerProcess, signal: Signal) -> Result<(), HostError> {
        match &self.options.manager {
            Some(manager) => self.signal_by(manager, process, signal),
            None => process
                .signal(signal)
                .map_err(at("signal the mysqld with the data directory", &self.options.data_folder)),
        }
    }

    async fn exited(&self, process: &ServerProcess) {
        process.exited().await;
    }

    fn start_error(&self) -> Option<String> {
        self.read_start_error()
    }

    fn data_folder_exists(&self) -> bool {
        self.options.data_folder.is_dir()
    }

    fn data_folder_is_free(&self) -> Result<bool, HostError> {
        let path = self.in_data_folder(SERVER_LOCK);
        if !self.data_folder_exists() {
            return Ok(true);
        }
        if FileLock::try_acquire(&path)
            .map_err(at("lock", &path))?
            .is_none()
        {
            return Ok(false);
        }
        // Also detect a mysqld that was not started by Quorate.
        let path = self.in_data_folder(SYSTEM_TABLESPACE);
        let file = OpenOptions::new().read(true).write(true).open(&path);
        let Some(file) = unless_gone(file).map_err(at("open", &path))? else {
            return Ok(true);
        };
        is_unlocked(&file).map_err(at("lock", &path))
    }

    fn claim(&self) -> Result<bool, HostError> {
        let mut claim = self.claim.lock().expect("mutex poisoned");
        if claim.is_none() {
            let path = self.in_data_folder(OWNER_LOCK);
            *claim = FileLock::try_acquire(&path).map_err(at("lock", &path))?;
        }
        Ok(claim.is_some())
    }

    async fn plant(&self) -> Result<(), HostError> {
        let host = self.clone();
        self.change(move || host.options.seed.plant(&host.options.data_folder))
            .await?;
        self.claim()?.then_some(()).ok_or(HostError::NotOurs)
    }

    async fn wipe(&self) -> Result<(), HostError> {
        let host = self.clone();
        self.change(move || host.remove_data_folder()).await
    }

    fn data_folder(&self) -> &Path {
        &self.options.data_folder
    }

    fn beside(&self, which: Beside) -> Self {
        self.beside_at(which)
    }

    async fn replace_by(&self, cloned: &Self) -> Result<(), HostError> {
        let (host, cloned) = (self.clone(), cloned.clone());
        self.change(move || host.put_in_place(&cloned)).await
    }

    fn finish_replacement(&self) -> Result<(), HostError> {
        self.finish_put_in_place()
    }

    async fn remove_replaced(&self) -> Result<(), HostError> {
        let host = self.clone();
        self.change(move || host.remove_old()).await
    }

    fn write_server_uuid(&self, uuid: Uuid) -> Result<(), HostError> {
        let folder = &self.options.data_folder;
        let text = format!("[auto]\nserver-uuid={uuid}\n");
        replace_file(folder, "auto.cnf", "auto.cnf.new", text.as_bytes())
            .map_err(at("write auto.cnf in", folder))
    }

    fn write_init_file(&self, sql: &str) -> Result<(), HostError> {
        let path = self.in_data_folder(INIT_FILE);
        let mut file = create_private(&path).map_err(at("create", &path))?;
        file.write_all(sql.as_bytes())
            .and_then(|()| file.sync_all())
            .map_err(at("write", &path))
    }

    fn has_init_file(&self) -> bool {
        self.in_data_folder(INIT_FILE).exists()
    }

    fn remove_init_file(&self) -> Result<(), HostError> {
        let path = self.in_data_folder(INIT_FILE);
        unless_gone(std::fs::remove_file(&path)).map_err(at("remove", &path))?;
        Ok(())
    }

    fn read_marker(&self) -> Result<Option<Marker>, HostError> {
        let path = self.in_data_folder(MARKER);
        let text = unless_gone(std::fs::read_to_string(&path)).map_err(at("read", &path))?;
        Ok(text.map(|text| text.parse()).transpose()?)
    }

    fn write_marker(&self, marker: &Marker) -> Result<(), HostError> {
        let folder = &self.options.data_folder;
        replace_file(folder, MARKER, MARKER_NEW, marker.to_text().as_bytes())
            .map_err(at("write the marker file in", folder))
    }

    fn read_state_file(&self, file: StateFile) -> Result<Option<String>, HostError> {
        let path = self.in_data_folder(file.name());
        unless_gone(std::fs::read_to_string(&path)).map_err(at("read", &path))
    }

    fn write_state_file(&self, file: StateFile, text: Option<&str>) -> Result<(), HostError> {
        let (directory, name) = (&self.options.data_folder, file.name());
        let path = directory.join(name);
        let written = match text {
            Some(text) => replace_file(directory, name, &format!("{name}.new"), text.as_bytes()),
            None => unless_gone(std::fs::remove_file(&path)).and_then(|_| sync_folder(directory)),
        };
        written.map_err(at("write", &path))
    }

    fn boot_id(&self) -> Option<String> {
        std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()
    }

    fn empty_folders(&self) -> Result<Vec<PathBuf>, HostError> {
        let folder = &self.options.data_folder;
        let list = || -> std::io::Result<Vec<PathBuf>> {
            let mut empty = Vec::new();
            for entry in std::fs::read_dir(folder)? {
                let path = entry?.path();
                if path.is_dir() && std::fs::read_dir(&path)?.next().is_none() {
                    empty.push(path);
                }
            }
            Ok(empty)
        };
        list().map_err(at("list the subdirectories of", folder))
    }

    fn time_zone(&self, process: &ServerProcess) -> Option<String> {
        time_zone::of_process(process.pid()).or_else(time_zone::of_machine)
    }

    fn use_time_zone(&self, zone: &str) {
        let mut used = self.time_zone.lock().expect("mutex poisoned");
        *used = Some(zone.to_owned());
    }

    async fn settled(&self) {
        drop(self.changing.lock().await);
    }

    async fn with_binlogs<T: Send + 'static>(
        &self,
        work: impl FnOnce(&LocalBinlogs) -> T + Send + 'static,
    ) -> T {
        let binlogs = self.binlogs();
        blocking(move || work(&binlogs)).await
    }

    async fn change_binlogs<T: Send + 'static>(
        &self,
        work: impl FnOnce(&LocalBinlogs) -> T + Send + 'static,
    ) -> T {
        let binlogs = self.binlogs();
        self.change(move || work(&binlogs)).await
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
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

pub(crate) fn at(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> HostError {
    let path = path.to_owned();
    move |source| HostError::Files { what, path, source }
}
