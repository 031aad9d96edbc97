//! Sends the settings of a statement's session from the primary to the replicas (protocol 4.11).
//!
//! The result of a statement can depend on settings that the binlog does not record. The primary's
//! node reads them from its mysqld, and has the other servers use the same values, before the
//! statement can be accepted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use quorate_binlog::{TableDdl, origin_of_statement};
use quorate_mysqld::{Host, Session, SharedSettings};
use quorate_net::Net;
use quorate_types::{Gtid, GtidSet, NodeId, Role, chain};
use quorate_wire::v1::statements_client::StatementsClient;
use quorate_wire::v1::statements_server::Statements;
use quorate_wire::v1::{AlterReply, AlterRequest, ExecuteWithReply, ExecuteWithRequest};
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status};

use crate::context::Context;
use crate::rpc::{Handler, Reply, of_a_node};
use crate::server::Server;
use crate::server::ddl_barriers::load_new_foreign_keys;
use crate::server::logins::ServerError;
use crate::server::settings_history;
use crate::server::shared_settings::ExecuteWith;

/// The timeout for synchronizing the settings of one statement. All commits wait meanwhile. The
/// statement's results are compared later, also on servers that were not ready in time.
const AGREE_MAX: Duration = Duration::from_secs(1);
/// The timeout for reading the settings from the local mysqld. An account statement that waits for
/// its commit may block the query.
const QUESTION_MAX: Duration = Duration::from_millis(200);
/// How long a node that was not ready is skipped, so that it does not delay each of many
/// consecutive statements.
const REST: Duration = Duration::from_secs(5);

/// A transaction that consists of one statement, which every server executes itself instead of
/// applying row events.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Statement {
    gtid: Gtid,
    /// The client's connection id, for table DDL only: other statements do not depend on session settings.
    client: Option<u32>,
    ddl: Option<TableDdl>,
}

impl Statement {
    /// Returns `None` for a transaction with row events.
    pub(crate) fn of(gtid: Gtid, events: &[u8]) -> Option<Self> {
        let origin = origin_of_statement(events)?;
        let ddl = TableDdl::of(events);
        let client = origin.connection.filter(|_| ddl.is_some());
        Some(Self { gtid, client, ddl })
    }
}

/// Sends the settings for a statement to the replicas: those of the client's session, or the
/// defaults of a new session. Resolves when each replica is ready or has failed, or after a
/// timeout.
pub(crate) type AgreeOnSettings = Arc<dyn Fn(Statement) -> BoxFuture<'static, ()> + Send + Sync>;

/// Returns the function that synchronizes the settings for the statements of one epoch.
pub(crate) fn agree_on_settings<N: Net, H: Host>(
    context: &Arc<Context>,
    server: &Arc<Server<N, H>>,
) -> AgreeOnSettings {
    let agreement = Arc::new(Agreement {
        context: context.clone(),
        server: server.clone(),
        agreed: Mutex::default(),
    });
    // Log in now, before clients can write. Later a client's account statement could block every
    // login while its commit waits for this code.
    let begun = agreement.clone();
    tokio::spawn(async move {
        let mut agreed = begun.agreed.lock().await;
        agreed.session = begun.server.session().await.ok();
    });
    // The returned function is called on Raft's runtime, so spawn the work on this one.
    let runtime = Handle::current();
    Arc::new(move |Statement { gtid, client, ddl }| {
        if let Some(ddl) = ddl.filter(|ddl| ddl.adds_foreign_key) {
            runtime.spawn(load_new_foreign_keys(agreement.server.clone(), gtid, ddl));
        }
        let agreement = agreement.clone();
        let agreed = runtime.spawn(timeout(AGREE_MAX, async move {
            if let Err(error) = agreement.agree(gtid, client).await {
                tracing::debug!(error, "failed to read the session settings of a statement");
            }
        }));
        agreed.map(drop).boxed()
    })
}

/// Closes the tables with generated columns once `statement` has committed. The statement leaves
/// its table open with its session's settings, and other sessions would compute values with them.
async fn close_behind<N: Net, H: Host>(server: Arc<Server<N, H>>, statement: Gtid) {
    const COMMIT_MAX_S: f64 = 10.0;
    let Ok(mut session) = server.session().await else {
        return;
    };
    let statement = [statement].into_iter().collect();
    if matches!(session.executes(&statement, COMMIT_MAX_S).await, Ok(true))
        && let Err(error) = session.close_computing_tables().await
    {
        tracing::debug!(
            error = chain(&error),
            "failed to close tables that may still use the settings of another session"
        );
    }
}

/// Synchronizes the settings of the primary's statements with the replicas during one epoch.
struct Agreement<N, H: Host> {
    context: Arc<Context>,
    server: Arc<Server<N, H>>,
    agreed: Mutex<Agreed>,
}

#[derive(Default)]
struct Agreed {
    session: Option<Session>,
    /// The default settings at the previous statement, if all replicas were ready for it.
    last: Option<SharedSettings>,
    before: Option<Gtid>,
    not_ready: BTreeMap<NodeId, Instant>,
}

impl<N: Net, H: Host> Agreement<N, H> {
    async fn agree(&self, statement: Gtid, client: Option<u32>) -> Result<(), String> {
        // A statement from an external source carries a connection id of that server, and the local
        // applier uses the defaults.
        let client = client.filter(|_| self.server.closed.borrow().is_none());
        let mut agreed = self.agreed.lock().await;
        let kept = agreed.session.take();
        let question = timeout(QUESTION_MAX, self.question(kept, client)).await;
        let question = question.map_err(|_| "mysqld is not responding".to_owned())?;
        let (session, settings, usual) = question.map_err(|error| chain(&error))?;
        agreed.session = Some(session);
        let told = settings_history::note_statement(&self.context, statement, &settings, &usual);
        let before = agreed.before.replace(statement);
        // Each node finds this session's settings in the history when its feed reaches the
        // statement.
        let is_usual = settings == usual;
        if !is_usual {
            tokio::spawn(close_behind(self.server.clone(), statement));
        }
        if usual.is_empty() || is_usual && agreed.last.as_ref() == Some(&usual) {
            return Ok(());
        }
        agreed.last = None;
        agreed
            .not_ready
            .retain(|_, since| is_usual && since.elapsed() < REST);
        let asked = self.replicas().into_iter();
        let asked = asked.filter(|node| !agreed.not_ready.contains_key(node));
        let request = ExecuteWithRequest {
            // The history travels in the same map, under a key that no node mistakes for a setting.
            settings: usual.clone().into_iter().chain([told]).collect(),
            after: before.map(|gtid| gtid.to_string()).unwrap_or_default(),
        };
        let answers = join_all(asked.map(|node| self.ask(node, request.clone()))).await;
        for (node, answer) in answers {
            if let Err(error) = answer {
                tracing::debug!(%node, error, "replica may execute a statement with different \
                     settings than the primary");
                agreed.not_ready.insert(node, Instant::now());
            }
        }
        agreed.last = agreed.not_ready.is_empty().then_some(usual);
        Ok(())
    }

    /// Returns the control session, the settings of the client's session, and the default settings
    /// of a new session.
    async fn question(
        &self,
        kept: Option<Session>,
        client: Option<u32>,
    ) -> Result<(Session, SharedSettings, SharedSettings), ServerError> {
        let mut session = self.server.session_or(kept).await?;
        let usual = session.new_sessions_execute_with().await?;
        let settings = match client {
            Some(client) => session.client_executes_with(client, &usual).await?,
            None => usual.clone(),
        };
        Ok((session, settings, usual))
    }

    fn replicas(&self) -> Vec<NodeId> {
        let view = self.context.cluster_view();
        let nodes = view.nodes.iter();
        let replicas =
            nodes.filter(|(id, node)| **id != self.context.node() && node.role == Role::Replica);
        replicas.map(|(id, _)| *id).collect()
    }

    async fn ask(&self, node: NodeId, request: ExecuteWithRequest) -> (NodeId, Result<(), String>) {
        let Some(channel) = self.context.clients.channel(node) else {
            return (node, Err("the node's address is unknown".to_owned()));
        };
        let reply = StatementsClient::new(channel).execute_with(request).await;
        let reply = reply.map_err(|status| status.message().to_owned());
        (node, reply.map(drop))
    }
}

/// Handles a proxy's request about an `ALTER TABLE` statement of one of its clients.
pub(crate) type AnswerPort = Handler<AlterRequest, AlterReply>;

/// The gRPC service through which other nodes request settings overrides and online schema changes.
#[derive(Clone)]
pub(crate) struct StatementsService {
    pub(crate) execute_with: ExecuteWith,
    pub(crate) answer_port: AnswerPort,
}

#[tonic::async_trait]
impl Statements for StatementsService {
    async fn execute_with(&self, request: Request<ExecuteWithRequest>) -> Reply<ExecuteWithReply> {
        let request = of_a_node(request)?;
        let after = match request.after.parse::<Gtid>() {
            Ok(gtid) => [gtid].into_iter().collect(),
            Err(_) => GtidSet::new(),
        };
        let settings = request.settings.into_iter().collect();
        let computes = (self.execute_with)(settings, after).await;
        computes.map_err(Status::unavailable)?;
        Ok(Response::new(ExecuteWithReply {}))
    }

    async fn alter(&self, request: Request<AlterRequest>) -> Reply<AlterReply> {
        let reply = (self.answer_port)(of_a_node(request)?).await?;
        Ok(Response::new(reply))
    }
}
