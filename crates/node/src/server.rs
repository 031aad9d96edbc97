//! The node's own mysqld: connections to it, and the background tasks that monitor it.
//!
//! The tasks here check its health, detect hangs and commits that bypass the log, keep its settings
//! in line with the cluster's, and serve it the feed. They report problems to role control. Changes
//! of its role are left to the jobs in `jobs`.

pub(crate) mod applier;
pub(crate) mod bypass;
pub(crate) mod client_sessions;
pub(crate) mod closed_binlogs;
pub(crate) mod ddl_barriers;
pub(crate) mod disk;
pub(crate) mod door;
pub(crate) mod durable;
pub(crate) mod entrance;
pub(crate) mod errant;
pub(crate) mod feed;
pub(crate) mod health;
pub(crate) mod kept_cuts;
pub(crate) mod logins;
pub(crate) mod observer;
pub(crate) mod own_accounts;
pub(crate) mod own_transactions;
pub(crate) mod pulse;
pub(crate) mod replica_mode;
pub(crate) mod settings_history;
pub(crate) mod shared_settings;
pub(crate) mod state;
pub(crate) mod statement_settings;
pub(crate) mod successor;
pub(crate) mod taken_gtids;
pub(crate) mod unlogged_sessions;
pub(crate) mod variables;
pub(crate) mod views;

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{ControlError, Host, ReplicationSource, ReplicationStatus, Session, Settings};
use quorate_net::{Endpoint, Net};
use quorate_replication::ApplierWorkarounds;
use quorate_types::Epoch;
use tokio::sync::{Mutex, watch};

use self::client_sessions::ClientSessions;
use self::door::Door;
use self::entrance::Entrance;
use self::logins::{Logins, ServerError};
use self::own_transactions::OwnTransactions;
use self::replica_mode::ReplicaMode;
use self::state::{Running, ServerState};
use self::taken_gtids::TakenGtids;
use self::variables::ServerVariables;
use crate::context::Context;

/// The timeout for a request that returns almost immediately unless something is wrong.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(2);

/// The connection ids of the sessions that detect commits bypassing the log. A promotion must not
/// close them.
pub(crate) type GuardSessions = [Option<u64>; 2];

/// The handles and state for this node's mysqld, shared by the monitoring tasks and the jobs.
pub(crate) struct Server<N, H: Host> {
    pub(crate) net: N,
    pub(crate) host: H,
    pub(crate) logins: Logins,
    /// The node's feed, from which the server replicates.
    pub(crate) feed: ReplicationSource,
    pub(crate) running: watch::Sender<Option<Running<H>>>,
    pub(crate) replica_mode: ReplicaMode,
    pub(crate) workarounds: ApplierWorkarounds,
    pub(crate) own_transactions: OwnTransactions,
    pub(crate) taken_gtids: TakenGtids<H::Process>,
    pub(crate) variables: ServerVariables,
    pub(crate) client_sessions: Arc<ClientSessions<N>>,
    pub(crate) guard_sessions: watch::Sender<GuardSessions>,
    /// The epoch in which the primary is read-only because the Raft log is near its disk budget.
    pub(crate) writes_stopped: watch::Sender<Option<Epoch>>,
    /// The epoch in which clients may not write, because the cluster's settings name another
    /// writer. The primary may then have a replication channel from an external source.
    pub(crate) closed: watch::Sender<Option<Epoch>>,
}

impl<N: Net, H: Host> Server<N, H> {
    pub(crate) fn new(context: &Context, net: N, host: H, at: &Endpoint) -> Arc<Self> {
        let logins = Logins::new(&context.config, &context.secrets);
        let variables = ServerVariables::default();
        let door = Door::new(net.clone(), variables.clone());
        let entrance = Entrance::new(door, logins.clone(), context.secrets.feed.clone());
        let sessions =
            ClientSessions::new(net.clone(), logins.clone(), variables.clone(), entrance);
        Arc::new(Self {
            net,
            host,
            logins,
            feed: feed::source(at, &context.secrets),
            running: watch::Sender::new(None),
            replica_mode: ReplicaMode::default(),
            workarounds: ApplierWorkarounds::default(),
            own_transactions: OwnTransactions::default(),
            taken_gtids: TakenGtids::default(),
            variables,
            client_sessions: Arc::new(sessions),
            guard_sessions: watch::Sender::default(),
            writes_stopped: watch::Sender::default(),
            closed: watch::Sender::default(),
        })
    }

    /// Creates the initial state that the jobs work on.
    pub(crate) fn state(&self, settings: Settings) -> Arc<Mutex<ServerState<N, H>>> {
        Arc::new(Mutex::new(ServerState {
            net: self.net.clone(),
            host: self.host.clone(),
            settings,
            logins: self.logins.clone(),
            running: self.running.clone(),
            control: None,
            spare: None,
            capture: None,
            is_forced: false,
        }))
    }

    /// Opens a new session with the control account.
    pub(crate) async fn session(&self) -> Result<Session, ServerError> {
        self.logins.control(&self.net).await
    }

    /// Returns `kept`, or opens a new session. Callers take their cached session out for a query
    /// and put it back only after the response, so a session whose query was cancelled is never
    /// reused.
    pub(crate) async fn session_or(&self, kept: Option<Session>) -> Result<Session, ServerError> {
        match kept {
            Some(session) => Ok(session),
            None => self.session().await,
        }
    }

    /// Restarts replication with the next workaround for the applier's error. Returns false if there is none.
    pub(crate) async fn retry_with_workaround(
        &self,
        session: &mut Session,
        status: &ReplicationStatus,
    ) -> Result<bool, ControlError> {
        let error = &status.apply_error;
        let Some(workaround) = self.workarounds.enable_next(status.apply_error_code, error) else {
            return Ok(false);
        };
        tracing::info!(error, %workaround, "the applier failed; retrying the transaction");
        session
            .start_replication(&self.feed, self.replica_mode.stream())
            .await?;
        Ok(true)
    }

    pub(crate) fn is_closed_in(&self, epoch: Epoch) -> bool {
        *self.closed.borrow() == Some(epoch)
    }

    /// Returns the running mysqld process, once a job has validated it.
    pub(crate) fn ready_process(&self) -> Option<Arc<H::Process>> {
        let running = self.running.borrow();
        let ready = running.as_ref().filter(|one| one.identity.is_some());
        ready.map(|running| running.process.clone())
    }
}
