//! Applier barriers for DDL statements that a replica would otherwise apply incorrectly.
//!
//! - After a statement adds a foreign key, the feed holds back later transactions until the key is loaded. Parallel
//!   workers that open the parent table for the first time would lose its cascades (see `Session::load_foreign_keys`).
//! - An applier with `REQUIRE_ROW_FORMAT` ignores the thread id in the binlog, so `CONNECTION_ID()` returns the id of a
//!   worker. The feed holds such a statement back until replication has restarted without that option.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use quorate_binlog::TableDdlStatementInfo;
use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_replication::BeforeTransactionFn;
use quorate_types::{Gtid, GtidSet, WriterSettings, error_chain};

use crate::core::context::NodeContext;
use crate::core::server::ManagedServer;
use crate::core::server::connector::ServerAccessError;
use crate::core::server::state::is_same_process;
use crate::core::shared_state::applier_barrier::SettingsBarriers;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const EXECUTED_POLL_S: f64 = 1.0;

/// Returns the hook through which the feed of the node's own server waits at the DDL barriers, and
/// then at those for session settings, and at the pauses of consistency checks.
pub(crate) fn feed_hook<N: Net, H: Host>(
    context: &Arc<NodeContext>,
    server: &Arc<ManagedServer<N, H>>,
) -> BeforeTransactionFn {
    let history = context.shared.settings_history.subscribe();
    let barriers = Mutex::new(FeedBarriers {
        context: context.clone(),
        server: server.clone(),
        key_load: None,
        settings: SettingsBarriers::new(history, context.shared.applier_settings.clone()),
    });
    Arc::new(move |gtid, sent, events, settings| {
        barriers
            .lock()
            .before_transaction(gtid, sent, events, settings)
    })
}

struct FeedBarriers<N, H: Host> {
    context: Arc<NodeContext>,
    server: Arc<ManagedServer<N, H>>,
    /// A statement that adds a foreign key, and the completion of the task that loads the key.
    key_load: Option<(Gtid, Shared<BoxFuture<'static, ()>>)>,
    settings: SettingsBarriers,
}

impl<N: Net, H: Host> FeedBarriers<N, H> {
    fn before_transaction(
        &mut self,
        gtid: Gtid,
        sent: &GtidSet,
        events: &[u8],
        logged: Option<&WriterSettings>,
    ) -> Option<BoxFuture<'static, ()>> {
        let mut barriers: Vec<BoxFuture<'static, ()>> = Vec::new();
        self.key_load.take_if(|(_, loaded)| loaded.peek().is_some());
        // After a reconnect the server may ask for the statement again, or for earlier transactions.
        if let Some((statement, loaded)) = &self.key_load
            && sent.contains(*statement)
        {
            barriers.push(loaded.clone().boxed());
        }
        let ddl = TableDdlStatementInfo::from_events(events);
        if let Some(ddl) = ddl.filter(|ddl| ddl.adds_foreign_key) {
            let task = tokio::spawn(load_new_foreign_keys(self.server.clone(), gtid, ddl));
            self.key_load = Some((gtid, task.map(drop).boxed().shared()));
        }
        if ddl.is_some_and(|ddl| ddl.reads_connection_id) {
            barriers.push(leave_row_format(self.server.clone()).boxed());
        }
        let settings = self.settings.settings_of(gtid, events, logged);
        barriers.extend(self.settings.before_transaction(gtid, sent, settings));
        barriers.extend(self.context.shared.feed_pauses.before_transaction(gtid));
        (!barriers.is_empty()).then(|| wait_in_order(barriers).boxed())
    }
}

async fn wait_in_order(barriers: Vec<BoxFuture<'static, ()>>) {
    for barrier in barriers {
        barrier.await;
    }
}

/// Waits until the server has executed `statement`, then loads the foreign keys that it added.
///
/// Returns early if the server process ends, because every start loads all foreign keys.
pub(crate) async fn load_new_foreign_keys<N: Net, H: Host>(
    server: Arc<ManagedServer<N, H>>,
    statement: Gtid,
    ddl: TableDdlStatementInfo,
) {
    let current_process = || {
        let running = server.running.borrow();
        running.as_ref().map(|running| running.process.clone())
    };
    let process = current_process();
    let statement: GtidSet = [statement].into_iter().collect();
    while process.is_some() && is_same_process(process.as_ref(), current_process().as_ref()) {
        let load = async {
            let mut session = server.session().await?;
            while !session.wait_for_gtids(&statement, EXECUTED_POLL_S).await? {}
            Ok(session.load_foreign_keys_since(ddl.started_s).await?)
        };
        match load.await {
            Ok(()) => return,
            // A retry would fail again, and must not stop replication permanently.
            Err(ServerAccessError::Control(error)) if error.session_is_usable() => {
                tracing::warn!(
                    error = error_chain(&error),
                    "failed to load new foreign keys"
                );
                return;
            }
            Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}

/// Returns if the applier uses the thread ids in the binlog. Otherwise requests a restart of replication, which closes
/// the feed connection and so drops this future.
async fn leave_row_format<N: Net, H: Host>(server: Arc<ManagedServer<N, H>>) {
    loop {
        let requires_rows = async { Ok(server.session().await?.requires_row_format().await?) };
        match requires_rows.await {
            Ok(false) => return,
            Ok(true) => server.replica_mode.allow_statements(),
            Err(ServerAccessError::Control(error)) if error.session_is_usable() => {
                tracing::warn!(
                    error = error_chain(&error),
                    "failed to read the applier's configuration"
                );
                return;
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
