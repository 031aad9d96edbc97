//! Inspects and controls the client sessions in mysqld on behalf of the gate.
//!
//! It lists open transactions, stops the statements of sessions that were disconnected when the
//! lease expired, and finds routines through which a read-only session could write.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_mysqld::{ControlError, OpenTransaction, Session};
use quorate_net::{Net, StandIn};
use quorate_proxy::{ServerSessions, Writing};
use quorate_types::chain;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::server::entrance::Entrance;
use crate::server::logins::{Logins, ServerError, in_time};
use crate::server::variables::ServerVariables;

const ANSWER_MAX: Duration = Duration::from_secs(2);
const ASK_AGAIN: Duration = Duration::from_millis(100);
/// InnoDB refreshes its transaction list only after nobody has read it for 100 ms.
const LOOK_AGAIN: Duration = Duration::from_millis(110);

/// Queries and controls mysqld's client sessions, through one control session that is opened on
/// demand.
pub(crate) struct ClientSessions<N> {
    net: N,
    logins: Logins,
    variables: ServerVariables,
    pub(crate) entrance: Entrance<N>,
    session: Mutex<Option<Session>>,
    /// The last list of open transactions, and the time it was requested. The lock is held during a
    /// query, because two alternating readers would keep InnoDB from refreshing the list.
    transactions: Mutex<Option<(Instant, Arc<[OpenTransaction]>)>>,
}

impl<N: Net> ClientSessions<N> {
    pub(crate) fn new(
        net: N,
        logins: Logins,
        variables: ServerVariables,
        entrance: Entrance<N>,
    ) -> Self {
        Self {
            net,
            logins,
            variables,
            entrance,
            session: Mutex::default(),
            transactions: Mutex::default(),
        }
    }

    /// Runs `question` on the control session, with a timeout. A session whose query was cancelled
    /// is not reused.
    async fn ask<T>(
        &self,
        question: impl AsyncFnOnce(&mut Session) -> Result<T, ControlError>,
    ) -> Result<T, ServerError> {
        let mut kept = self.session.lock().await;
        let ask = async {
            let mut known = kept.take();
            // A promotion closes all sessions, so check that this one is still alive.
            if let Some(session) = &mut known
                && session.probe().await.is_err()
            {
                known = None;
            }
            let mut session = match known {
                Some(session) => session,
                None => self.logins.control(&self.net).await?,
            };
            let answer = question(&mut session).await?;
            *kept = Some(session);
            Ok(answer)
        };
        in_time("a query about client sessions", ANSWER_MAX, ask).await
    }

    /// Returns the transactions that are open at some point after the call. Retries until mysqld
    /// returns a fresh list.
    pub(crate) async fn open_transactions(&self) -> Arc<[OpenTransaction]> {
        let called = Instant::now();
        let mut last = self.transactions.lock().await;
        if let Some((asked, found)) = &*last
            && *asked > called
        {
            return found.clone();
        }
        loop {
            let asked = Instant::now();
            let look = async |session: &mut Session| session.open_transactions().await;
            match self.ask(look).await {
                Ok(Some(found)) => {
                    let found: Arc<[_]> = found.into();
                    *last = Some((asked, found.clone()));
                    return found;
                }
                // The list is stale because it was read very recently, possibly by this task.
                Ok(None) => {}
                Err(error) => tracing::debug!(error = %chain(&error), "failed to list open transactions"),
            }
            sleep(LOOK_AGAIN).await;
        }
    }
}

impl<N: Net> ServerSessions for ClientSessions<N> {
    fn stop_statement(&self, id: u32) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let stop = async |session: &mut Session| session.stop_statement(id.into()).await;
            while let Err(error) = self.ask(stop).await {
                tracing::debug!(id, error = %chain(&error), "failed to stop a session's statement");
                sleep(ASK_AGAIN).await;
            }
        })
    }

    fn stop_statements(&self) -> BoxFuture<'_, ()> {
        async {
            let stop = async |session: &mut Session| session.stop_client_statements().await;
            match self.ask(stop).await {
                Ok(0) => {}
                Ok(count) => tracing::info!(count, "stopped running client statements"),
                // Usually mysqld has exited, which ended the statements too.
                Err(error) => tracing::debug!(error = %chain(&error), "failed to stop client statements"),
            }
        }
        .boxed()
    }

    fn may_commit(&self, id: u32) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let open = self.open_transactions().await;
            let mut open = open.iter();
            open.any(|one| one.session == u64::from(id) && !one.rolls_back)
        })
    }

    fn has_routines(&self, kind: Writing) -> BoxFuture<'_, bool> {
        let look = async move |session: &mut Session| match kind {
            Writing::Procedures => session.has_procedures_that_ask_to_write().await,
            Writing::Functions => session.has_functions_that_write().await,
        };
        Box::pin(async move { self.ask(look).await.unwrap_or(true) })
    }

    fn lets_in(&self) -> BoxFuture<'_, Result<(), String>> {
        self.entrance.is_open().boxed()
    }

    fn stand_in(&self) -> io::Result<StandIn> {
        // The certificate and key paths may be relative to the data directory.
        let folder = PathBuf::from(self.variables.get("datadir").unwrap_or_default());
        let file = |name| self.variables.get(name).map(|file| folder.join(file));
        let files = file("ssl_cert").zip(file("ssl_key"));
        let (certificate, key) = files.ok_or(io::ErrorKind::NotFound)?;
        StandIn::load(&certificate, &key).map_err(io::Error::other)
    }
}
