//! Gives the feed access to this node's mysqld, which answers the SQL queries of feed consumers.
//!
//! The feed also asks which transactions are visible on this server and on the primary, so that a
//! consumer finds in the server everything that the feed has sent it (protocol 5).

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_mysql_wire::Connection;
use quorate_mysqld::{FEED_USER, Host, Session};
use quorate_net::Net;
use quorate_proxy::RoleWatch;
use quorate_replication::FeedServer;
use quorate_types::{GtidSet, Secret, chain};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::context::Context;
use crate::server::logins::ServerError;
use crate::server::{ANSWER_MAX, Server};

/// How long one query waits for mysqld to execute a GTID set. Other callers queue behind it.
const WAIT_MAX: Duration = Duration::from_millis(200);

/// This node's mysqld as the server that backs the feed.
pub(super) struct ServerBehind<N, H: Host> {
    /// A weak reference, because the node's own tasks hold this struct.
    context: Weak<Context>,
    server: Arc<Server<N, H>>,
    password: Secret,
    session: Mutex<Option<Session>>,
}

impl<N: Net, H: Host> ServerBehind<N, H> {
    pub(super) fn new(context: &Arc<Context>, server: &Arc<Server<N, H>>) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::downgrade(context),
            server: server.clone(),
            password: context.secrets.feed.clone(),
            session: Mutex::default(),
        })
    }

    /// Waits briefly for mysqld to execute `wanted`, then returns its `gtid_executed`.
    async fn ask(&self, wanted: &GtidSet) -> Result<GtidSet, ServerError> {
        let mut kept = self.session.lock().await;
        let mut session = self.server.session_or(kept.take()).await?;
        if !wanted.is_empty() {
            session.executes(wanted, WAIT_MAX.as_secs_f64()).await?;
        }
        let executed = session.gtid_executed().await?;
        *kept = Some(session);
        Ok(executed)
    }
}

impl<N: Net, H: Host> FeedServer for ServerBehind<N, H> {
    fn log_in(&self) -> BoxFuture<'_, Option<Connection>> {
        async {
            // Until a job has validated the server, it may contain unaccepted transactions.
            self.server.ready_process()?;
            let logins = &self.server.logins;
            let login = logins.connection(&self.server.net, FEED_USER, &self.password);
            let login = login.await.inspect_err(|error| {
                tracing::info!(error = %chain(error), "failed to connect a feed consumer to mysqld");
            });
            login.ok()
        }
        .boxed()
    }

    fn shows(&self, wanted: GtidSet) -> BoxFuture<'_, Option<GtidSet>> {
        async move {
            self.server.ready_process()?;
            let why = match timeout(ANSWER_MAX, self.ask(&wanted)).await {
                Ok(Ok(shown)) => return Some(shown),
                Ok(Err(error)) => chain(&error),
                Err(_) => "the query timed out".to_owned(),
            };
            tracing::debug!(error = %why, "failed to read gtid_executed from mysqld");
            None
        }
        .boxed()
    }

    fn primary_shows(&self) -> BoxFuture<'_, ()> {
        async {
            let Some(context) = self.context.upgrade() else {
                return;
            };
            let upto = *context.consensus.applied().borrow();
            let primary = context.cluster_view().primary;
            let Some((primary, reads)) = primary.zip(context.roles.fresh_reads()) else {
                return;
            };
            let shown = timeout(ANSWER_MAX, reads.shown(primary, upto)).await;
            if let Ok(Err(why)) = shown {
                tracing::debug!(error = %why, "failed to check which transactions are visible on the primary");
            }
        }
        .boxed()
    }
}
