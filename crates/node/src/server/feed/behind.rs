//! The server that answers at the feed's address, and what it and the primary show.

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

/// How long one question waits for the server. Others wait behind it.
const WAIT_MAX: Duration = Duration::from_millis(200);

pub(super) struct ServerBehind<N, H: Host> {
    /// Its tasks have this.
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
            // Before it is judged it may hold anything.
            self.server.ready_process()?;
            let logins = &self.server.logins;
            let login = logins.connection(&self.server.net, FEED_USER, &self.password);
            let login = login.await.inspect_err(|error| {
                tracing::info!("a consumer cannot read in the server: {}", chain(error));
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
                Err(_) => "it does not answer".to_owned(),
            };
            tracing::debug!("mysqld does not say what it shows: {why}");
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
                tracing::debug!("the primary does not say what it shows: {why}");
            }
        }
        .boxed()
    }
}
