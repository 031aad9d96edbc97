//! One server in a folder of its own, which is gone with the story.

#![allow(dead_code, reason = "each test uses a part")]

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
    /// It is none for a server beside another one.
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
        .expect("prepare a seed");
    (installation, seed)
}

/// Cargo builds examples beside the tests' own folder.
pub(crate) fn launcher() -> PathBuf {
    let this = std::env::current_exe().expect("this program has a path");
    this.ancestors()
        .nth(2)
        .expect("deps is in a folder")
        .join("examples/exec-server")
}

impl Story {
    pub(crate) async fn begin() -> Self {
        let lock = machine_lock().await.expect("lock the machine");
        Self::with_server(Some(lock), 7).await
    }

    /// A second server, as long as this one is there.
    pub(crate) async fn another(&self, server_id: u32) -> Self {
        Self::with_server(None, server_id).await
    }

    async fn with_server(lock: Option<FileLock>, server_id: u32) -> Self {
        let (installation, seed) = mysql().await;
        let folder = tempfile::tempdir().expect("make a folder");
        let path = |name: &str| folder.path().join(name);
        let listener = TokioNet
            .listen(&Endpoint::Tcp("127.0.0.1:0".into()))
            .await
            .expect("bind a port");
        let port = listener.local.port().expect("TCP has ports");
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

    /// Registers a semi-sync replica, as capture is one.
    pub(crate) async fn capture(&self, user: &str, password: &str) -> Outcome<ReplicaConnection> {
        let io = TokioNet.connect(&self.socket()).await?;
        let mut connection = Connection::connect(io, &login(user, password)).await?;
        // A refused `init_connect` shows at the first command.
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

    /// Starts a server on the data folder, and gives root's session with it.
    pub(crate) async fn start(&self) -> (ServerProcess, Session) {
        let process = self.host.start(&self.settings).await;
        let process = process.expect("start the server");
        let root = self.root(&process).await;
        (process, root)
    }

    pub(crate) async fn kill(&self, process: &ServerProcess) {
        let killed = kill_server(&self.host, process).await;
        killed.expect("end the server");
    }

    /// Starts a new server that takes writes, and runs these statements in root's session.
    pub(crate) async fn writable(&self, statements: &[&str]) -> (ServerProcess, Session) {
        self.host.plant().await.expect("make the data folder");
        let (process, mut root) = self.start().await;
        root.set_writable().await.expect("let it take writes");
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

/// Gives the options of a login at the server's socket.
pub(crate) fn login(user: &str, password: &str) -> ConnectOptions {
    ConnectOptions {
        user: user.into(),
        password: Secret::new(password.into()),
        secure_transport: true,
        ..ConnectOptions::default()
    }
}

/// Names a source on loopback, with the password `feed`.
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
        .run("a statement of the test", sql)
        .await
        .expect(sql)
}

pub(crate) async fn run_all(session: &mut Session, statements: &[&str]) {
    for sql in statements {
        run(session, sql).await;
    }
}

/// Says where the server writes its binlog now.
pub(crate) async fn binlog_end(root: &mut Session) -> (String, u64) {
    let [file, position] = run(root, "SHOW BINARY LOG STATUS").await.rows[0].texts();
    (file, position.parse().expect("a position"))
}

/// Waits until a transaction that will hang is in the binlog, which ended here before; then a little for
/// it to end all the same.
pub(crate) async fn hangs_behind(root: &mut Session, end: (String, u64)) {
    let logged = async {
        while binlog_end(root).await == end {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(20), logged)
        .await
        .expect("it is in the binlog");
    tokio::time::sleep(Duration::from_millis(300)).await;
}

impl Drop for Story {
    fn drop(&mut self) {
        // A story that failed must not leave its server behind.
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

/// Everything in the set is accepted, with whatever content.
pub(crate) struct Accepted(pub(crate) GtidSet);

impl AcceptedIndex for Accepted {
    fn is_accepted(&self, gtid: &Gtid) -> bool {
        self.0.contains(*gtid)
    }

    fn checksum(&self, _: &Gtid) -> Option<u32> {
        None
    }
}
