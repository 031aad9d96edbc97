//! Gives the feed access to this node's mysqld, which answers the SQL queries of feed consumers.
//!
//! The feed also asks which transactions are visible on this server and on the primary, so that a
//! consumer finds in the server everything that the feed has sent it (protocol 5).

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_mysql_wire::Connection;
use quorate_mysqld::{AdminSession, FEED_USER, Host};
use quorate_net::Net;
use quorate_proxy::{ClusterWatch, ConnectionClass};
use quorate_replication::{FeedServer, LocalReplica};
use quorate_types::{GtidSet, Secret, error_chain};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::core::context::NodeContext;
use crate::core::server::connector::ServerAccessError;
use crate::core::server::{ManagedServer, SERVER_RESPONSE_TIMEOUT};

/// How long one query waits for mysqld to execute a GTID set. Other callers queue behind it.
const EXECUTED_WAIT: Duration = Duration::from_millis(200);
/// Unapplied relay logs may be as large as the free space divided by this.
const RELAY_SPACE_DIVISOR: u64 = 4;

/// This node's mysqld as the server that backs the feed.
pub(super) struct LocalMysqldBackend<N, H: Host> {
    /// A weak reference, because the node's own tasks hold this struct.
    context: Weak<NodeContext>,
    server: Arc<ManagedServer<N, H>>,
    password: Secret,
    session: Mutex<Option<AdminSession>>,
}

impl<N: Net, H: Host> LocalMysqldBackend<N, H> {
    pub(super) fn new(context: &Arc<NodeContext>, server: &Arc<ManagedServer<N, H>>) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::downgrade(context),
            server: server.clone(),
            password: context.secrets.feed.clone(),
            session: Mutex::default(),
        })
    }

    /// Waits briefly for mysqld to execute `wanted`, then returns its `gtid_executed`.
    async fn wait_for_executed(&self, wanted: &GtidSet) -> Result<GtidSet, ServerAccessError> {
        let mut cached = self.session.lock().await;
        let mut session = self.server.reuse_or_connect(cached.take()).await?;
        if !wanted.is_empty() {
            self.server.feed_pace.hurry();
            session
                .wait_for_gtids(wanted, EXECUTED_WAIT.as_secs_f64())
                .await?;
        }
        let executed = session.gtid_executed().await?;
        *cached = Some(session);
        Ok(executed)
    }
}

impl<N: Net, H: Host> LocalReplica for LocalMysqldBackend<N, H> {
    /// The health monitor may not have seen these GTIDs yet, and does not classify any while a job runs.
    fn find_inert(&self, unaccepted: GtidSet) -> BoxFuture<'_, GtidSet> {
        async move {
            let local = &self.server.local_transactions;
            let result = local.classify(&self.server.host, &unaccepted).await;
            result.unwrap_or_else(|error| {
                let error = error_chain(&error);
                tracing::warn!(error, "failed to check the server for errant transactions");
                GtidSet::new()
            })
        }
        .boxed()
    }

    fn executed_at_least(&self) -> Option<Arc<GtidSet>> {
        self.server.gtid_floor.get()
    }

    fn relay_bytes_max(&self) -> u64 {
        let context = self.context.upgrade();
        let free_bytes =
            context.and_then(|context| context.shared.data_disk.usage.borrow().free_bytes);
        free_bytes.map_or(u64::MAX, |bytes| bytes / RELAY_SPACE_DIVISOR)
    }
}

impl<N: Net, H: Host> FeedServer for LocalMysqldBackend<N, H> {
    fn reserve_connection(&self) -> BoxFuture<'_, Option<Box<dyn Send + Sync>>> {
        let limiter = &self.server.client_sessions.limiter;
        async { Some(Box::new(limiter.reserve(ConnectionClass::Reader).await?) as _) }.boxed()
    }

    fn connect(&self) -> BoxFuture<'_, Option<Connection>> {
        async {
            // Until a job has validated the server, it may contain unaccepted transactions.
            self.server.ready_process()?;
            let connector = &self.server.connector;
            let login = connector.open_connection(&self.server.net, FEED_USER, &self.password);
            let login = login.await.inspect_err(|error| {
                tracing::info!(
                    error = %error_chain(error),
                    "failed to connect a feed consumer to mysqld"
                );
            });
            login.ok()
        }
        .boxed()
    }

    fn executed_gtids(&self, wanted: GtidSet) -> BoxFuture<'_, Option<GtidSet>> {
        async move {
            self.server.ready_process()?;
            let reason =
                match timeout(SERVER_RESPONSE_TIMEOUT, self.wait_for_executed(&wanted)).await {
                    Ok(Ok(visible)) => return Some(visible),
                    Ok(Err(error)) => error_chain(&error),
                    Err(_) => "the query timed out".to_owned(),
                };
            tracing::debug!(error = %reason, "failed to read gtid_executed from mysqld");
            None
        }
        .boxed()
    }

    fn wait_for_primary(&self) -> BoxFuture<'_, ()> {
        async {
            let Some(context) = self.context.upgrade() else {
                return;
            };
            let upto = *context.consensus().applied().borrow();
            let primary = context.cluster_view().primary;
            let Some((primary, reads)) = primary.zip(context.serving.fresh_reads()) else {
                return;
            };
            let visible = timeout(
                SERVER_RESPONSE_TIMEOUT,
                reads.wait_until_visible(primary, upto),
            )
            .await;
            if let Ok(Err(reason)) = visible {
                tracing::debug!(
                    error = %reason,
                    "failed to check which transactions are visible on the primary"
                );
            }
        }
        .boxed()
    }
}
