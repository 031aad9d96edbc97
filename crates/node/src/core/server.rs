//! The node's own mysqld: connections to it, and the state that the jobs and the checks share.
//!
//! The tasks here detect hangs and commits that bypass the log, decide whether it is writable, and
//! serve it the feed. The periodic checks are in `monitor`, and changes of its role
//! are left to the jobs in `jobs`.

pub(crate) mod applier;
pub(crate) mod bypass;
pub(crate) mod client_sessions;
pub(crate) mod clone_progress;
pub(crate) mod commit_pause;
pub(crate) mod connection_limit;
pub(crate) mod connector;
pub(crate) mod ddl_barriers;
pub(crate) mod errant;
pub(crate) mod feed;
pub(crate) mod gtid_floor;
pub(crate) mod local_transactions;
pub(crate) mod login_probe;
pub(crate) mod replica_mode;
pub(crate) mod stall_detector;
pub(crate) mod state;
pub(crate) mod variables;
pub(crate) mod watchdog;
pub(crate) mod writability;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{
    AdminSession, AdminSessionError, Host, MysqldSettings, ReplicationSource, ReplicationStatus,
    SharedSettings,
};
use quorate_net::{Endpoint, Net};
use quorate_proxy::SessionOrigin;
use quorate_replication::{ApplierWorkarounds, LocalFeedPace};
use tokio::sync::{Mutex, watch};

use self::client_sessions::ClientSessions;
use self::connector::{ServerAccessError, ServerConnector};
use self::gtid_floor::GtidFloor;
use self::local_transactions::{ErrantTransactionClassifier, GtidReuseCheck};
use self::login_probe::LoginProbe;
use self::replica_mode::AllowedBinlogFormats;
use self::state::{MysqldProcessAndSessions, RunningMysqldProcess};
use self::variables::ServerVariables;
use self::writability::{Writability, WriteState};
use crate::core::context::NodeContext;
use crate::core::hooks::BeforeWrites;
use crate::core::{event_record, mark_file};

/// The timeout for a request that returns almost immediately unless something is wrong.
pub(crate) const SERVER_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A task whose session a promotion must keep open, because a client's account statement could block its next login.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ServerMonitor {
    SemiSyncVariables,
    SemiSyncStatus,
    Watchdog,
}

/// The handles and state for this node's mysqld, shared by the monitoring tasks and the jobs.
pub(crate) struct ManagedServer<N, H: Host> {
    pub(crate) net: N,
    pub(crate) host: H,
    pub(crate) connector: ServerConnector,
    /// The node's feed, from which the server replicates.
    pub(crate) feed: ReplicationSource,
    pub(crate) feed_pace: LocalFeedPace,
    pub(crate) running: watch::Sender<Option<RunningMysqldProcess<H>>>,
    pub(crate) replica_mode: AllowedBinlogFormats,
    pub(crate) workarounds: ApplierWorkarounds,
    pub(crate) local_transactions: ErrantTransactionClassifier,
    pub(crate) gtid_floor: GtidFloor,
    pub(crate) gtid_reuse_check: GtidReuseCheck<H::Process>,
    pub(crate) variables: ServerVariables,
    pub(crate) client_sessions: Arc<ClientSessions<N>>,
    /// The connection id of each monitor's session.
    monitor_sessions: watch::Sender<BTreeMap<ServerMonitor, Option<u64>>>,
    pub(crate) writability: Writability,
}

impl<N: Net, H: Host> ManagedServer<N, H> {
    pub(crate) fn new(
        context: &NodeContext,
        net: N,
        host: H,
        feed_endpoint: &Endpoint,
        before_writes: Box<dyn BeforeWrites>,
    ) -> Arc<Self> {
        mark_file::load(context, &host);
        event_record::load_initial(context, &host);
        let connector = ServerConnector::new(&context.config, &context.secrets);
        let variables = ServerVariables::default();
        let probe = LoginProbe::new(net.clone(), connector.clone(), context.secrets.feed.clone());
        let sessions =
            ClientSessions::new(net.clone(), connector.clone(), variables.clone(), probe);
        Arc::new(Self {
            net,
            host,
            connector,
            feed: feed::source(feed_endpoint, &context.secrets),
            feed_pace: LocalFeedPace::default(),
            running: watch::Sender::new(None),
            replica_mode: AllowedBinlogFormats::default(),
            workarounds: ApplierWorkarounds::default(),
            local_transactions: ErrantTransactionClassifier::default(),
            gtid_floor: GtidFloor::default(),
            gtid_reuse_check: GtidReuseCheck::default(),
            variables,
            client_sessions: Arc::new(sessions),
            monitor_sessions: watch::Sender::default(),
            writability: Writability::new(before_writes),
        })
    }

    pub(crate) fn register_session(&self, monitor: ServerMonitor, session: Option<&AdminSession>) {
        self.monitor_sessions.send_modify(|ids| {
            ids.insert(monitor, session.map(AdminSession::id));
        });
    }

    pub(crate) fn monitor_session_ids(&self) -> Vec<u64> {
        let ids = self.monitor_sessions.borrow();
        ids.values().flatten().copied().collect()
    }

    /// Creates the initial state that the jobs work on.
    pub(crate) fn new_state(
        &self,
        settings: MysqldSettings,
    ) -> Arc<Mutex<MysqldProcessAndSessions<N, H>>> {
        Arc::new(Mutex::new(MysqldProcessAndSessions {
            net: self.net.clone(),
            host: self.host.clone(),
            settings,
            connector: self.connector.clone(),
            running: self.running.clone(),
            control: None,
            spare: None,
            capture: None,
            is_forced: false,
        }))
    }

    /// Opens a new session with the control account.
    pub(crate) async fn session(&self) -> Result<AdminSession, ServerAccessError> {
        self.connector.control_session(&self.net).await
    }

    /// Returns `cached`, or opens a new session. Callers take their cached session out for a query
    /// and put it back only after the response, so a session whose query was cancelled is never
    /// reused.
    pub(crate) async fn reuse_or_connect(
        &self,
        cached: Option<AdminSession>,
    ) -> Result<AdminSession, ServerAccessError> {
        match cached {
            Some(session) => Ok(session),
            None => self.session().await,
        }
    }

    /// Sets up replication from the node's feed, and starts it.
    pub(crate) async fn start_replication(
        &self,
        session: &mut AdminSession,
    ) -> Result<(), AdminSessionError> {
        let stream = self.replica_mode.stream();
        session.start_replication(&self.feed, stream).await?;
        self.replica_mode.on_started(stream);
        Ok(())
    }

    /// Restarts replication with the next workaround for the applier's error. Returns false if there is none.
    pub(crate) async fn retry_with_workaround(
        &self,
        session: &mut AdminSession,
        status: &ReplicationStatus,
    ) -> Result<bool, AdminSessionError> {
        let error = &status.apply_error;
        let Some(workaround) = self.workarounds.enable_next(status.apply_error_code, error) else {
            return Ok(false);
        };
        tracing::info!(error, %workaround, "the applier failed; retrying the transaction");
        self.start_replication(session).await?;
        Ok(true)
    }

    /// Returns the running mysqld process, once a job has validated it.
    pub(crate) fn ready_process(&self) -> Option<Arc<H::Process>> {
        let running = self.running.borrow();
        let ready = running
            .as_ref()
            .filter(|running| running.identity.is_some());
        ready.map(|running| running.process.clone())
    }
}

/// A [`ManagedServer`] without its type parameters, so that the request handlers that use it are
/// compiled only once.
#[tonic::async_trait]
pub(crate) trait ServerHandle: Send + Sync {
    /// Opens a new session with the control account.
    async fn open_session(&self) -> Result<AdminSession, ServerAccessError>;

    /// Returns whether there is a mysqld process, even one that no job has validated.
    fn is_running(&self) -> bool;

    /// Returns whether there is a mysqld process that a job has validated.
    fn is_ready(&self) -> bool;

    /// Returns the global variables that the running mysqld had when it was validated.
    fn initial_settings(&self) -> Arc<SharedSettings>;

    /// Returns the system time zone of the running mysqld.
    fn time_zone(&self) -> Option<String>;

    /// Returns where the gate's sessions come from, by connection id. Some may have ended.
    fn gate_sessions(&self) -> BTreeMap<u64, SessionOrigin>;

    /// Subscribes to the reasons against client writes.
    fn watch_write_state(&self) -> watch::Receiver<WriteState>;
}

#[tonic::async_trait]
impl<N: Net, H: Host> ServerHandle for ManagedServer<N, H> {
    async fn open_session(&self) -> Result<AdminSession, ServerAccessError> {
        self.session().await
    }

    fn gate_sessions(&self) -> BTreeMap<u64, SessionOrigin> {
        self.client_sessions.gate_sessions.lock().clone()
    }

    fn is_running(&self) -> bool {
        self.running.borrow().is_some()
    }

    fn is_ready(&self) -> bool {
        self.ready_process().is_some()
    }

    fn initial_settings(&self) -> Arc<SharedSettings> {
        let running = self.running.borrow();
        running
            .as_ref()
            .map(|server| server.initial_settings.clone())
            .unwrap_or_default()
    }

    fn time_zone(&self) -> Option<String> {
        let process = self.running.borrow().as_ref()?.process.clone();
        self.host.time_zone(&process)
    }

    fn watch_write_state(&self) -> watch::Receiver<WriteState> {
        self.writability.subscribe()
    }
}
