//! Sends the settings of a statement's session from the primary to the replicas (protocol 4.11).
//!
//! The result of a statement can depend on settings that the binlog does not record. The primary's
//! node reads them from its mysqld, and has the other servers use the same values, before the
//! statement can be accepted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use quorate_binlog::{TableDdlStatementInfo, is_standalone_statement};
use quorate_mysqld::{AdminSession, Host, SharedSettings, affects_expressions, is_session_scoped};
use quorate_net::Net;
use quorate_schema_change::AlterRequestHandler;
use quorate_types::{Gtid, NodeId, Role, error_chain};
use quorate_wire::v1::statements_client::StatementsClient;
use quorate_wire::v1::statements_server::Statements;
use quorate_wire::v1::{AlterReply, AlterRequest, ExecuteWithReply, ExecuteWithRequest};
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Request, Response, Status};

use crate::core::context::NodeContext;
use crate::core::server::ManagedServer;
use crate::core::server::connector::ServerAccessError;
use crate::core::server::ddl_barriers::load_new_foreign_keys;
use crate::feature_state::reported_state::{execute_with_request, take_history};
use crate::rpc::{RpcResult, require_node_caller, unavailable};
use crate::settings::settings_history;
use crate::settings::shared_settings::{OverrideRequest, SettingsOverrideHandle};

/// The timeout for synchronizing the settings of one statement. All commits wait meanwhile. The
/// statement's results are compared later, also on servers that were not ready in time.
const SYNC_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for reading the settings from the local mysqld. An account statement that waits for
/// its commit may block the query.
const READ_SETTINGS_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a node that was not ready is skipped while the settings stay the same, so that it does not delay each of many
/// consecutive statements.
const NOT_READY_BACKOFF: Duration = Duration::from_secs(5);

/// A transaction that consists of one statement, which every server executes itself instead of
/// applying row events.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StatementBasedTransaction {
    gtid: Gtid,
    /// Set for table DDL. Other statements do not depend on session settings.
    ddl: Option<TableDdlStatementInfo>,
}

impl StatementBasedTransaction {
    /// Returns `None` for a transaction with row events.
    pub(crate) fn from_events(gtid: Gtid, events: &[u8]) -> Option<Self> {
        is_standalone_statement(events).then(|| Self {
            gtid,
            ddl: TableDdlStatementInfo::from_events(events),
        })
    }
}

/// Closes the tables with generated columns once `statement` has committed. The statement leaves
/// its table open with its session's settings, and other sessions would compute values with them.
async fn close_tables_after<N: Net, H: Host>(server: Arc<ManagedServer<N, H>>, statement: Gtid) {
    const COMMIT_WAIT_S: f64 = 10.0;
    let Ok(mut session) = server.session().await else {
        return;
    };
    let statement = [statement].into_iter().collect();
    if matches!(
        session.wait_for_gtids(&statement, COMMIT_WAIT_S).await,
        Ok(true)
    ) && let Err(error) = session.flush_generated_column_tables().await
    {
        tracing::debug!(
            error = error_chain(&error),
            "failed to close tables that may still use the settings of another session"
        );
    }
}

/// Returns the settings of the session that commits `ddl`, and the default settings of a new session.
async fn read_settings(
    session: &mut AdminSession,
    ddl: Option<Gtid>,
) -> Result<(SharedSettings, SharedSettings), ServerAccessError> {
    let defaults = session.new_session_settings().await?;
    let mut settings = defaults.clone();
    match ddl {
        Some(ddl) => settings = session.committing_session_settings(ddl, &defaults).await?,
        None => settings.retain(|name, _| !is_session_scoped(name)),
    }
    Ok((settings, defaults))
}

/// An error in reading the settings of a statement's session from the local mysqld.
#[derive(Debug, thiserror::Error)]
enum ReadSettingsError {
    #[error("mysqld is not responding")]
    Timeout,
    #[error(transparent)]
    Server(#[from] ServerAccessError),
}

/// Synchronizes the settings of the primary's statements with the replicas during one epoch.
pub(crate) struct StatementSettingsSender<N, H: Host> {
    context: Arc<NodeContext>,
    server: Arc<ManagedServer<N, H>>,
    /// The node's main runtime. `send` is called on Raft's, and spawns its work here.
    runtime: Handle,
    state: Mutex<SenderState>,
}

/// A login that continues in the background. A client's account statement blocks every login while its commit waits for
/// this module, so all statements other than table DDL wait for one login only until its deadline.
struct PendingLogin {
    task: JoinHandle<Result<AdminSession, ServerAccessError>>,
    deadline: Instant,
}

impl PendingLogin {
    fn start<N: Net, H: Host>(server: &Arc<ManagedServer<N, H>>) -> Self {
        let server = server.clone();
        Self {
            task: tokio::spawn(async move { server.session().await }),
            deadline: Instant::now() + READ_SETTINGS_TIMEOUT,
        }
    }
}

#[derive(Default)]
struct SenderState {
    session: Option<AdminSession>,
    login: Option<PendingLogin>,
    /// The default settings of the last request.
    sent_defaults: SharedSettings,
    previous: Option<Gtid>,
    /// The nodes that have not confirmed those settings, and when each was asked.
    not_ready: BTreeMap<NodeId, Instant>,
}

impl<N: Net, H: Host> StatementSettingsSender<N, H> {
    pub(crate) fn start(
        context: &Arc<NodeContext>,
        server: &Arc<ManagedServer<N, H>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            server: server.clone(),
            runtime: Handle::current(),
            state: Mutex::new(SenderState {
                // Log in now, before clients can write.
                login: Some(PendingLogin::start(server)),
                ..SenderState::default()
            }),
        })
    }

    /// Sends the settings for a statement to the replicas: those of the client's session, or the
    /// defaults of a new session. Returns when each replica is ready or has failed, or after a
    /// timeout.
    pub(crate) async fn send(self: Arc<Self>, statement: StatementBasedTransaction) {
        let StatementBasedTransaction { gtid, ddl } = statement;
        let runtime = self.runtime.clone();
        if let Some(ddl) = ddl.filter(|ddl| ddl.adds_foreign_key) {
            runtime.spawn(load_new_foreign_keys(self.server.clone(), gtid, ddl));
        }
        let task = runtime.spawn(timeout(SYNC_TIMEOUT, async move {
            if let Err(error) = self.sync_statement(gtid, ddl.is_some()).await {
                let error = error_chain(&error);
                tracing::info!(%gtid, error, "failed to read the session settings of a statement; replicas use their defaults");
            }
        }));
        let _ = task.await;
    }

    async fn sync_statement(
        &self,
        statement: Gtid,
        is_table_ddl: bool,
    ) -> Result<(), ReadSettingsError> {
        let ddl = is_table_ddl.then_some(statement);
        let mut state = self.state.lock().await;
        let (settings, defaults) = match self.read_settings(&mut state, ddl).await {
            // The session may have been killed, or its login may have failed long ago.
            Err(ReadSettingsError::Server(_)) => self.read_settings(&mut state, ddl).await?,
            result => result?,
        };
        // Each node finds this session's settings in the history when its feed reaches the
        // statement.
        let needs_barrier =
            settings_history::record_statement(&self.context, statement, &settings, &defaults);
        let previous = state.previous.replace(statement);
        let is_own = |(name, value): (&String, &String)| {
            affects_expressions(name) && defaults.get(name) != Some(value)
        };
        if settings.iter().any(is_own) {
            tokio::spawn(close_tables_after(self.server.clone(), statement));
        }
        let has_changed = needs_barrier || state.sent_defaults != defaults;
        if defaults.is_empty() || !has_changed && state.not_ready.is_empty() {
            return Ok(());
        }
        // A node that misses a change would execute the statement with other settings, so none is skipped then.
        // A silent one is no longer listed as a replica after `REPORT_AGE_MAX`.
        state
            .not_ready
            .retain(|_, since| !has_changed && since.elapsed() < NOT_READY_BACKOFF);
        let mut targets = self.replicas();
        targets.retain(|node| !state.not_ready.contains_key(node));
        // The timeout may cancel the wait, so each node counts as not ready until it has responded.
        let now = Instant::now();
        state
            .not_ready
            .extend(targets.iter().map(|node| (*node, now)));
        let history = self.context.shared.settings_history.borrow().clone();
        let request = execute_with_request(&defaults, &history, previous);
        state.sent_defaults = defaults;
        let send = |node| self.send_request(node, request.clone());
        let mut responses: FuturesUnordered<_> = targets.into_iter().map(send).collect();
        while let Some((node, response)) = responses.next().await {
            match response {
                Ok(_) => drop(state.not_ready.remove(&node)),
                Err(status) => tracing::debug!(
                    %node,
                    error = status.message(),
                    "replica may execute a statement with different settings than the primary"
                ),
            }
        }
        Ok(())
    }

    /// Reads the settings on the control session. After an error, the next call logs in again.
    async fn read_settings(
        &self,
        state: &mut SenderState,
        ddl: Option<Gtid>,
    ) -> Result<(SharedSettings, SharedSettings), ReadSettingsError> {
        let mut session = self.take_session(state, ddl.is_some()).await?;
        let result = timeout(READ_SETTINGS_TIMEOUT, read_settings(&mut session, ddl)).await;
        let settings = result.map_err(|_| ReadSettingsError::Timeout)??;
        state.session = Some(session);
        Ok(settings)
    }

    /// Takes the control session out of `state`, or logs in.
    async fn take_session(
        &self,
        state: &mut SenderState,
        is_table_ddl: bool,
    ) -> Result<AdminSession, ReadSettingsError> {
        if let Some(session) = state.session.take() {
            return Ok(session);
        }
        let login = state
            .login
            .get_or_insert_with(|| PendingLogin::start(&self.server));
        // Table DDL does not block logins itself, and its rows can depend on the settings.
        let deadline = match is_table_ddl {
            true => Instant::now() + READ_SETTINGS_TIMEOUT,
            false => login.deadline,
        };
        let result = timeout_at(deadline, &mut login.task).await;
        let joined = result.map_err(|_| ReadSettingsError::Timeout)?;
        state.login = None;
        Ok(joined.map_err(|_| ReadSettingsError::Timeout)??)
    }

    fn replicas(&self) -> Vec<NodeId> {
        let view = self.context.cluster_view();
        let nodes = view.nodes.iter();
        let replicas =
            nodes.filter(|(id, node)| **id != self.context.node() && node.role == Role::Replica);
        replicas.map(|(id, _)| *id).collect()
    }

    async fn send_request(
        &self,
        node: NodeId,
        request: ExecuteWithRequest,
    ) -> (NodeId, RpcResult<ExecuteWithReply>) {
        let reply = match self.context.clients.channel(node) {
            Some(channel) => StatementsClient::new(channel).execute_with(request).await,
            None => Err(Status::unavailable("the node's address is unknown")),
        };
        (node, reply)
    }
}

/// The gRPC service through which other nodes request settings overrides and online schema changes.
#[derive(Clone)]
pub(crate) struct StatementsService {
    pub(crate) execute_with: SettingsOverrideHandle,
    pub(crate) alter_handler: AlterRequestHandler,
}

#[tonic::async_trait]
impl Statements for StatementsService {
    async fn execute_with(
        &self,
        request: Request<ExecuteWithRequest>,
    ) -> RpcResult<ExecuteWithReply> {
        let mut request = require_node_caller(request)?;
        let history = take_history(&mut request);
        let request = OverrideRequest {
            settings: request.settings.into_iter().collect(),
            history,
            after: request.after.parse::<Gtid>().into_iter().collect(),
        };
        let result = self.execute_with.send(request).await;
        result.map_err(unavailable)?;
        Ok(Response::new(ExecuteWithReply {}))
    }

    async fn alter(&self, request: Request<AlterRequest>) -> RpcResult<AlterReply> {
        let reply = (self.alter_handler)(require_node_caller(request)?).await?;
        Ok(Response::new(reply))
    }
}
