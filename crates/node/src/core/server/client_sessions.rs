//! Inspects and controls the client sessions in mysqld on behalf of the gate.
//!
//! The gate lists open transactions, and kills the sessions whose clients it has disconnected.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_mysqld::{AdminSession, AdminSessionError, OpenTransaction, StatementState};
use quorate_net::{Net, TlsInterceptor};
use quorate_proxy::{
    Cancellation, ConnectionClass, ConnectionPermit, MysqldNotAcceptingClientsError,
    MysqldSessionControl, SessionOrigin,
};
use quorate_types::error_chain;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::core::server::connection_limit::ConnectionLimiter;
use crate::core::server::connector::{ServerAccessError, ServerConnector, with_timeout};
use crate::core::server::login_probe::LoginProbe;
use crate::core::server::variables::ServerVariables;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// InnoDB refreshes its transaction list only after nobody has read it for 100 ms.
const TRX_LIST_RETRY_INTERVAL: Duration = Duration::from_millis(110);

/// Queries and controls mysqld's client sessions, through one control session that is opened on
/// demand.
pub(crate) struct ClientSessions<N> {
    net: N,
    connector: ServerConnector,
    variables: ServerVariables,
    login_probe: LoginProbe<N>,
    pub(crate) limiter: ConnectionLimiter,
    /// The gate's sessions by id. A periodic check removes those that have ended.
    pub(crate) gate_sessions: parking_lot::Mutex<BTreeMap<u64, SessionOrigin>>,
    session: Mutex<Option<AdminSession>>,
    /// The sessions that the gate has killed and that may still exist, which no user has cancelled.
    killed: parking_lot::Mutex<BTreeSet<u32>>,
    /// The last list of open transactions, and the time it was requested. The lock is held during a
    /// query, because two alternating readers would keep InnoDB from refreshing the list.
    transactions: Mutex<Option<(Instant, Arc<[OpenTransaction]>)>>,
}

impl<N: Net> ClientSessions<N> {
    pub(crate) fn new(
        net: N,
        connector: ServerConnector,
        variables: ServerVariables,
        login_probe: LoginProbe<N>,
    ) -> Self {
        Self {
            net,
            connector,
            limiter: ConnectionLimiter::new(variables.clone()),
            variables,
            login_probe,
            gate_sessions: parking_lot::Mutex::default(),
            session: Mutex::default(),
            killed: parking_lot::Mutex::default(),
            transactions: Mutex::default(),
        }
    }

    /// Runs `query` on the control session, with a timeout. A session whose query was cancelled
    /// is not reused.
    async fn with_session<T>(
        &self,
        query: impl AsyncFnOnce(&mut AdminSession) -> Result<T, AdminSessionError>,
    ) -> Result<T, ServerAccessError> {
        let mut cached = self.session.lock().await;
        let run = async {
            let mut reusable = cached.take();
            // A promotion closes all sessions, so check that this one is still alive.
            if let Some(session) = &mut reusable
                && session.probe().await.is_err()
            {
                reusable = None;
            }
            let mut session = match reusable {
                Some(session) => session,
                None => self.connector.control_session(&self.net).await?,
            };
            let result = query(&mut session).await?;
            *cached = Some(session);
            Ok(result)
        };
        with_timeout("a query about client sessions", RESPONSE_TIMEOUT, run).await
    }

    /// Returns the transactions that are open at some point after the call. Retries until mysqld
    /// returns a fresh list.
    pub(crate) async fn open_transactions(&self) -> Arc<[OpenTransaction]> {
        let called_at = Instant::now();
        let mut last = self.transactions.lock().await;
        if let Some((requested_at, transactions)) = &*last
            && *requested_at > called_at
        {
            return transactions.clone();
        }
        loop {
            let requested_at = Instant::now();
            let query = async |session: &mut AdminSession| session.open_transactions().await;
            match self.with_session(query).await {
                Ok(Some(transactions)) => {
                    let transactions: Arc<[_]> = transactions.into();
                    *last = Some((requested_at, transactions.clone()));
                    return transactions;
                }
                // The list is stale because it was read very recently, possibly by this task.
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(
                        error = %error_chain(&error),
                        "failed to list open transactions"
                    )
                }
            }
            sleep(TRX_LIST_RETRY_INTERVAL).await;
        }
    }
}

impl<N: Net> MysqldSessionControl for ClientSessions<N> {
    fn on_session_started(&self, id: u32, origin: SessionOrigin) {
        self.gate_sessions.lock().insert(id.into(), origin);
    }

    fn kill_session(&self, id: u32) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let kill =
                async |session: &mut AdminSession| session.kill_client_session(id.into()).await;
            self.killed.lock().insert(id);
            let may_exist = self.with_session(kill).await.unwrap_or_else(|error| {
                tracing::debug!(id, error = %error_chain(&error), "failed to kill a session");
                true
            });
            if !may_exist {
                self.killed.lock().remove(&id);
            }
            may_exist
        })
    }

    fn stop_all_statements(&self) -> BoxFuture<'_, Option<BTreeMap<u32, Cancellation>>> {
        async {
            let stop = async |session: &mut AdminSession| session.kill_busy_client_sessions().await;
            let stopped = self.with_session(stop).await;
            let own_kills = std::mem::take(&mut *self.killed.lock());
            // Usually mysqld has exited, which ended the statements too.
            let stopped = stopped.inspect_err(|error| {
                tracing::debug!(error = %error_chain(error), "failed to stop client statements");
            });
            let stopped = stopped.ok()?;
            if !stopped.is_empty() {
                tracing::info!(count = stopped.len(), "stopped running client statements");
            }
            let cancelled = stopped.into_iter().filter_map(|(id, state)| {
                let id = u32::try_from(id)
                    .ok()
                    .filter(|id| !own_kills.contains(id))?;
                match state {
                    StatementState::Running => None,
                    StatementState::Cancelled => Some((id, Cancellation::Query)),
                    StatementState::Killed => Some((id, Cancellation::Connection)),
                }
            });
            Some(cancelled.collect())
        }
        .boxed()
    }

    fn may_commit(&self, id: u32) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let open = self.open_transactions().await;
            let mut open = open.iter();
            open.any(|txn| txn.session == u64::from(id) && !txn.is_rolling_back)
        })
    }

    fn check_accepts_clients(&self) -> BoxFuture<'_, Result<(), MysqldNotAcceptingClientsError>> {
        Box::pin(async {
            if self
                .limiter
                .reserve(ConnectionClass::Reader)
                .await
                .is_none()
            {
                return Err(MysqldNotAcceptingClientsError::new("Too many connections"));
            }
            let checked = self.login_probe.check().await;
            checked.map_err(MysqldNotAcceptingClientsError::new)
        })
    }

    fn reserve_connection(
        &self,
        class: ConnectionClass,
    ) -> BoxFuture<'_, Option<ConnectionPermit>> {
        Box::pin(async move { Some(Box::new(self.limiter.reserve(class).await?) as _) })
    }

    fn load_server_tls(&self) -> BoxFuture<'_, io::Result<TlsInterceptor>> {
        // The certificate and key paths may be relative to the data directory.
        let datadir = PathBuf::from(self.variables.get("datadir").unwrap_or_default());
        let file = |name| self.variables.get(name).map(|file| datadir.join(file));
        let files = file("ssl_cert").zip(file("ssl_key"));
        Box::pin(async move {
            let (certificate, key) = files.ok_or(io::ErrorKind::NotFound)?;
            // A hanging disk must not stop the other sessions.
            let loaded =
                tokio::task::spawn_blocking(move || TlsInterceptor::load(&certificate, &key));
            loaded.await?.map_err(io::Error::other)
        })
    }
}
