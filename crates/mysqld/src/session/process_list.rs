//! Lists the sessions on mysqld, and kills them or their statements.

use crate::session::accounts::{CAPTURE_USER, CLONE_USER, CONTROL_USER};
use crate::session::admin::{AdminSession, AdminSessionError, required_column};

const NO_SUCH_THREAD: u16 = 1094;

/// The process list users that are not clients. A connection that has not authenticated yet has
/// done nothing, and may be the node's own.
pub(super) const INTERNAL_USERS: [&str; 3] =
    ["system user", "event_scheduler", "unauthenticated user"];

/// A row of `SHOW PROCESSLIST`.
pub(crate) struct ProcessListEntry {
    pub(crate) id: u64,
    pub(crate) user: String,
    pub(crate) command: String,
    pub(crate) state: String,
    /// The first 100 characters of the running statement.
    pub(crate) statement: String,
}

/// The state of a client's statement before the node killed its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatementState {
    Running,
    /// The statement was being rolled back after `KILL QUERY`.
    Cancelled,
    /// The session had been killed already.
    Killed,
}

impl ProcessListEntry {
    /// Returns whether this is one of the node's own sessions. The feed account counts as a client,
    /// because it runs the queries of consumers.
    pub(super) fn is_node_session(&self) -> bool {
        [CONTROL_USER, CAPTURE_USER, CLONE_USER].contains(&self.user.as_str())
    }

    fn is_internal(&self) -> bool {
        INTERNAL_USERS.contains(&self.user.as_str())
    }
}

impl AdminSession {
    /// Kills all sessions except this one, those in `keep` and the server's internal threads.
    /// Returns their number. A killed session does not exit immediately, so repeat the call until
    /// it returns zero.
    pub async fn kill_other_sessions(&mut self, keep: &[u64]) -> Result<usize, AdminSessionError> {
        let own_id = self.id();
        let is_kept =
            |session: &ProcessListEntry| session.id == own_id || keep.contains(&session.id);
        self.kill_sessions_except(is_kept).await
    }

    /// Kills all sessions except the node's own and the server's internal threads. Returns their
    /// number.
    pub async fn kill_client_sessions(&mut self) -> Result<usize, AdminSessionError> {
        let own = self.id();
        self.kill_sessions_except(|session| session.is_node_session() || session.id == own)
            .await
    }

    async fn kill_sessions_except(
        &mut self,
        is_kept: impl Fn(&ProcessListEntry) -> bool,
    ) -> Result<usize, AdminSessionError> {
        let mut sessions = self.process_list().await?;
        sessions.retain(|session| !is_kept(session) && !session.is_internal());
        for session in &sessions {
            self.kill_session("kill a session", session.id).await?;
        }
        Ok(sessions.len())
    }

    /// Kills the sessions of all clients that are running a statement, and returns them.
    /// After `KILL QUERY`, mysqld would continue with a `COMMIT` that the client has already sent.
    ///
    /// Idle sessions keep their locks. Sessions that wait for a table lock or a named lock are
    /// killed first, so that they do not get it from another killed session.
    pub async fn kill_busy_client_sessions(
        &mut self,
    ) -> Result<Vec<(u64, StatementState)>, AdminSessionError> {
        let mut sessions = self.process_list().await?;
        sessions.retain(|session| {
            !session.statement.is_empty() && !session.is_node_session() && !session.is_internal()
        });
        let cancelled = self.cancelled_statements(&sessions).await;
        sessions.sort_by_key(|session| !session.state.ends_with(" lock"));
        for session in &sessions {
            self.kill_client_session(session.id).await?;
        }
        let cancelled = cancelled?;
        let states = sessions.iter().map(|session| match session.id {
            id if session.command == "Killed" => (id, StatementState::Killed),
            id if cancelled.contains(&id) => (id, StatementState::Cancelled),
            id => (id, StatementState::Running),
        });
        Ok(states.collect())
    }

    /// Returns the sessions whose current statement is being rolled back after `KILL QUERY`. Finds none without the
    /// Performance Schema.
    ///
    /// The process list shows any rollback as `query end`. Only the count of errors shows the cause, because mysqld
    /// raises error 1317 before the rollback. Its time is rounded to seconds, so a statement also counts if the one
    /// before it was cancelled up to a second before its start.
    async fn cancelled_statements(
        &mut self,
        sessions: &[ProcessListEntry],
    ) -> Result<Vec<u64>, AdminSessionError> {
        let ending = sessions.iter().filter(|one| one.state == "query end");
        let ids: Vec<_> = ending.map(|one| one.id.to_string()).collect();
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let action = "find the cancelled statements";
        let sql = format!(
            "SELECT t.PROCESSLIST_ID FROM performance_schema.threads t \
             STRAIGHT_JOIN performance_schema.events_statements_current s \
             ON s.THREAD_ID = t.THREAD_ID AND s.NESTING_EVENT_LEVEL = 0 \
             STRAIGHT_JOIN performance_schema.events_errors_summary_by_thread_by_error e \
             ON e.THREAD_ID = t.THREAD_ID AND e.ERROR_NUMBER = 1317 \
             WHERE t.PROCESSLIST_ID IN ({}) \
             AND UNIX_TIMESTAMP(e.LAST_SEEN) + 0.5 >= UNIX_TIMESTAMP(NOW(6)) - s.TIMER_WAIT / 1e12",
            ids.join(", ")
        );
        let result = self.run(action, &sql).await?;
        let ids = result
            .rows
            .iter()
            .map(|row| required_column(action, row, 0));
        ids.collect()
    }

    pub(crate) async fn process_list(
        &mut self,
    ) -> Result<Vec<ProcessListEntry>, AdminSessionError> {
        let action = "read the process list";
        let result = self.run(action, "SHOW PROCESSLIST").await?;
        let listed = result.rows.iter().map(|row| {
            let [_, user, _, _, command, _, state, statement] = row.texts();
            Ok(ProcessListEntry {
                id: required_column(action, row, 0)?,
                user,
                command,
                state,
                statement,
            })
        });
        listed.collect()
    }

    /// Kills the running statement of session `id`, but not the session. Succeeds if the session no
    /// longer exists. A client may have sent further commands, so only a user may decide this for its session.
    pub async fn kill_query(&mut self, id: u64) -> Result<(), AdminSessionError> {
        self.kill("kill a running statement", &format!("KILL QUERY {id}"))
            .await
    }

    /// Kills another session of the node, which releases its locks. Succeeds if the session no
    /// longer exists.
    pub async fn kill_node_session(&mut self, id: u64) -> Result<(), AdminSessionError> {
        self.kill_session("kill one of the node's sessions", id)
            .await
    }

    /// Kills a client's session, which rolls its transaction back unless that is committing.
    /// Returns `false` if the session has exited. A killed session exists until its statement ends.
    pub async fn kill_client_session(&mut self, id: u64) -> Result<bool, AdminSessionError> {
        let sql = format!("KILL CONNECTION {id}");
        let killed = self.run_ignoring(&[NO_SUCH_THREAD], "kill a client's session", &sql);
        Ok(killed.await?.is_some())
    }

    /// Kills session `id`. Its connection closes immediately, but a commit that is waiting for its
    /// ACK keeps waiting. Succeeds if the session no longer exists.
    pub(crate) async fn kill_session(
        &mut self,
        action: &'static str,
        id: u64,
    ) -> Result<(), AdminSessionError> {
        self.kill(action, &format!("KILL CONNECTION {id}")).await
    }

    async fn kill(&mut self, action: &'static str, sql: &str) -> Result<(), AdminSessionError> {
        self.run_ignoring(&[NO_SUCH_THREAD], action, sql).await?;
        Ok(())
    }
}
