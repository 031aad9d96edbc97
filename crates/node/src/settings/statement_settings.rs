//! Reads the settings of a statement's session on the primary (protocol 4.11).
//!
//! The result of a statement can depend on settings that the binlog does not record. The primary's node stores them in the
//! Raft log, beside the statement.

use std::sync::Arc;
use std::time::Duration;

use quorate_binlog::{TableDdlStatementInfo, may_read_settings};
use quorate_mysqld::{AdminSession, Host, SharedSettings, affects_expressions, is_session_scoped};
use quorate_net::Net;
use quorate_types::{Gtid, error_chain};
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};

use crate::core::context::NodeContext;
use crate::core::server::ManagedServer;
use crate::core::server::connector::ServerAccessError;
use crate::core::server::ddl_barriers::load_new_foreign_keys;
use crate::settings::settings_history;

/// The timeout for reading the settings from the local mysqld. An account statement that waits for
/// its commit may block the query.
const READ_SETTINGS_TIMEOUT: Duration = Duration::from_millis(200);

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
        may_read_settings(events).then(|| Self {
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

/// Reads the settings of the primary's statements during one epoch.
pub(crate) struct StatementSettingsReader<N, H: Host> {
    context: Arc<NodeContext>,
    server: Arc<ManagedServer<N, H>>,
    /// The node's main runtime. `read` is called on Raft's, and spawns its work here.
    runtime: Handle,
    state: Mutex<ReaderState>,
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
struct ReaderState {
    session: Option<AdminSession>,
    login: Option<PendingLogin>,
}

impl<N: Net, H: Host> StatementSettingsReader<N, H> {
    pub(crate) fn start(
        context: &Arc<NodeContext>,
        server: &Arc<ManagedServer<N, H>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            server: server.clone(),
            runtime: Handle::current(),
            state: Mutex::new(ReaderState {
                // Log in now, before clients can write.
                login: Some(PendingLogin::start(server)),
                ..ReaderState::default()
            }),
        })
    }

    /// Returns the statement's GTID and settings, or `None` if mysqld does not report them in time.
    pub(crate) async fn read(
        self: Arc<Self>,
        statement: StatementBasedTransaction,
    ) -> Option<(Gtid, SharedSettings)> {
        let StatementBasedTransaction { gtid, ddl } = statement;
        let runtime = self.runtime.clone();
        if let Some(ddl) = ddl.filter(|ddl| ddl.adds_foreign_key) {
            runtime.spawn(load_new_foreign_keys(self.server.clone(), gtid, ddl));
        }
        let task = runtime.spawn(async move { self.read_and_record(gtid, ddl.is_some()).await });
        match task.await.ok()? {
            Ok(settings) => Some((gtid, settings)),
            Err(error) => {
                let error = error_chain(&error);
                tracing::info!(%gtid, error, "failed to read the session settings of a statement; replicas use their defaults");
                None
            }
        }
    }

    async fn read_and_record(
        &self,
        statement: Gtid,
        is_table_ddl: bool,
    ) -> Result<SharedSettings, ReadSettingsError> {
        let ddl = is_table_ddl.then_some(statement);
        let mut state = self.state.lock().await;
        let (settings, defaults) = match self.read_settings(&mut state, ddl).await {
            // The session may have been killed, or its login may have failed long ago.
            Err(ReadSettingsError::Server(_)) => self.read_settings(&mut state, ddl).await?,
            result => result?,
        };
        settings_history::record_statement(&self.context, statement, &settings, &defaults);
        let is_own = |(name, value): (&String, &String)| {
            affects_expressions(name) && defaults.get(name) != Some(value)
        };
        if settings.iter().any(is_own) {
            tokio::spawn(close_tables_after(self.server.clone(), statement));
        }
        Ok(settings)
    }

    /// Reads the settings on the control session. After an error, the next call logs in again.
    async fn read_settings(
        &self,
        state: &mut ReaderState,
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
        state: &mut ReaderState,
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
}
