//! A test fixture that runs one real mysqld in a temporary directory, and removes both when it is
//! dropped.

#![allow(dead_code, reason = "each test binary uses only some of these items")]

use std::path::PathBuf;
use std::time::Duration;

use quorate_mysql_wire::{
    ChecksumRequest, ConnectOptions, Connection, QueryResult, ReplicaConnection, ReplicaOptions,
};
use quorate_mysqld::{
    AcceptedIndex, ControlError, FileLock, FindOptions, Host, Installation, LocalHost,
    LocalHostOptions, ReplicationSource, Seed, ServerProcess, Session, Settings, default_cache,
    find_or_fetch, first_session, kill_server, machine_lock, prepare_seed,
};
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_types::{Gtid, GtidSet, Secret, Uuid};
use tokio::time::timeout;

pub(crate) type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

pub(crate) struct Story {
    /// The machine-wide test lock. `None` for a second server, which relies on the first one's
    /// lock.
    _lock: Option<FileLock>,
    pub(crate) folder: tempfile::TempDir,
    pub(crate) host: LocalHost,
    pub(crate) settings: Settings,
}

pub(crate) async fn mysql() -> (Installation, Seed) {
    let options = FindOptions {
        explicit: std::env::var_os("QUORATE_MYSQLD").map(PathBuf::from),
        cache: default_cache(),
    };
    let progress = |text: &str| eprintln!("{text}");
    let installation = find_or_fetch(&options, &progress)
        .await
        .expect("find or fetch MySQL");
    let seed = prepare_seed(&installation, &options.cache)
        .await
        .expect("prepare the seed data directory");
    (installation, seed)
}

/// Returns the path of the `exec-server` example, which Cargo builds next to the directory of the
/// test binaries.
pub(crate) fn launcher() -> PathBuf {
    let this = std::env::current_exe().expect("get the path of the test binary");
    this.ancestors()
        .nth(2)
        .expect("the test binary must be in a deps directory")
        .join("examples/exec-server")
}

impl Story {
    pub(crate) async fn begin() -> Self {
        let lock = machine_lock().await.expect("acquire the machine-wide test lock");
        Self::with_server(Some(lock), 7).await
    }

    /// Creates a fixture for a second server, which must not outlive this one.
    pub(crate) async fn another(&self, server_id: u32) -> Self {
        Self::with_server(None, server_id).await
    }

    async fn with_server(lock: Option<FileLock>, server_id: u32) -> Self {
        let (installation, seed) = mysql().await;
        let folder = tempfile::tempdir().expect("create a temporary directory");
        let path = |name: &str| folder.path().join(name);
        let listener = TokioNet
            .listen(&Endpoint::Tcp("127.0.0.1:0".into()))
            .await
            .expect("bind a port");
        let port = listener.local.port().expect("a TCP listener must have a port");
        let host = LocalHost::new(LocalHostOptions {
            installation,
            seed,
            launcher: launcher(),
            data_folder: path("mysql"),
            cut_folder: path("cut"),
            log_file: path("mysqld.log"),
            pid_file: path("mysqld.pid"),
            manager: None,
        });
        let mut settings = Settings::new(server_id, port, path("mysql.sock"));
        settings.buffer_pool_bytes = 32 << 20;
        Self {
            _lock: lock,
            folder,
            host,
            settings,
        }
    }

    pub(crate) fn socket(&self) -> Endpoint {
        Endpoint::Unix(self.settings.socket.clone())
    }

    pub(crate) async fn session(
        &self,
        user: &str,
        password: &str,
    ) -> Result<Session, ControlError> {
        Session::open(&TokioNet, &self.socket(), &login(user, password)).await
    }

    /// Connects as a semi-sync replica, in the same way as capture does.
    pub(crate) async fn capture(&self, user: &str, password: &str) -> Outcome<ReplicaConnection> {
        let io = TokioNet.connect(&self.socket()).await?;
        let mut connection = Connection::connect(io, &login(user, password)).await?;
        // A failed `init_connect` is reported only at the first command.
        connection.ping().await?;
        let options = ReplicaOptions {
            server_id: 4_000_000_003,
            server_uuid: Uuid([8; 16]),
            heartbeat_period: Duration::from_secs(1),
            checksum: ChecksumRequest::AsSource,
            semi_sync: true,
        };
        Ok(ReplicaConnection::prepare(connection, &options).await?)
    }

    /// Starts mysqld on the existing data directory, and returns its process and a root session.
    pub(crate) async fn start(&self) -> (ServerProcess, Session) {
        let process = self.host.start(&self.settings).await;
        let process = process.expect("start the server");
        let root = self.root(&process).await;
        (process, root)
    }

    pub(crate) async fn kill(&self, process: &ServerProcess) {
        let killed = kill_server(&self.host, process).await;
        killed.expect("kill the server");
    }

    /// Creates and starts a writable server, and runs `statements` as root.
    pub(crate) async fn writable(&self, statements: &[&str]) -> (ServerProcess, Session) {
        self.host.plant().await.expect("create the data directory");
        let (process, mut root) = self.start().await;
        root.set_writable().await.expect("make the server writable");
        run_all(&mut root, statements).await;
        (process, root)
    }

    pub(crate) async fn root(&self, process: &ServerProcess) -> Session {
        let (endpoint, options) = (self.socket(), login("root", ""));
        let first = first_session(&self.host, process, &TokioNet, &endpoint, &options);
        match timeout(Duration::from_secs(60), first).await {
            Ok(Ok(session)) => session,
            error => {
                let log = std::fs::read_to_string(self.folder.path().join("mysqld.log"));
                panic!("{error:?}\n{}", log.unwrap_or_default());
            }
        }
    }
}

/// Returns the options for logging in through the server's Unix socket.
pub(crate) fn login(user: &str, password: &str) -> ConnectOptions {
    ConnectOptions {
        user: user.into(),
        password: Secret::new(password.into()),
        secure_transport: true,
        ..ConnectOptions::default()
    }
}

/// Returns a replication source on loopback whose password is "feed".
pub(crate) fn feed(port: u16, user: &str) -> ReplicationSource {
    ReplicationSource {
        host: "127.0.0.1".into(),
        port,
        user: user.into(),
        password: Secret::new("feed".into()),
    }
}

/// Runs a statement that must succeed.
pub(crate) async fn run(session: &mut Session, sql: &str) -> QueryResult {
    session
        .run("run a test statement", sql)
        .await
        .expect(sql)
}

pub(crate) async fn run_all(session: &mut Session, statements: &[&str]) {
    for sql in statements {
        run(session, sql).await;
    }
}

/// Returns the file and position at which the binlog currently ends.
pub(crate) async fn binlog_end(root: &mut Session) -> (String, u64) {
    let [file, position] = run(root, "SHOW BINARY LOG STATUS").await.rows[0].texts();
    (file, position.parse().expect("parse the binlog position"))
}

/// Waits until the binlog has grown past `end`. Then waits a little longer, so that a commit which
/// is wrongly not blocked has time to complete.
pub(crate) async fn hangs_behind(root: &mut Session, end: (String, u64)) {
    let logged = async {
        while binlog_end(root).await == end {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(20), logged)
        .await
        .expect("the transaction must reach the binlog");
    tokio::time::sleep(Duration::from_millis(300)).await;
}

impl Drop for Story {
    fn drop(&mut self) {
        // A failed test must not leave its mysqld running.
        let pid = std::fs::read_to_string(self.folder.path().join("mysqld.pid"));
        let pid = pid.ok().and_then(|pid| pid.trim().parse::<i32>().ok());
        let Some(pid) = pid.and_then(rustix::process::Pid::from_raw) else {
            return;
        };
        let line = std::fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero()));
        let ours = self.folder.path().as_os_str().as_encoded_bytes();
        if line.is_ok_and(|line| line.windows(ours.len()).any(|window| window == ours)) {
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
        }
    }
}

/// An accepted index that contains the GTIDs in the set, and has no checksums.
pub(crate) struct Accepted(pub(crate) GtidSet);

impl AcceptedIndex for Accepted {
    fn is_accepted(&self, gtid: &Gtid) -> bool {
        self.0.contains(*gtid)
    }

    fn checksum(&self, _: &Gtid) -> Option<u32> {
        None
    }
}
