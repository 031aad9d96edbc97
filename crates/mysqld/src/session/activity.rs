//! Lists what each session is doing. It reads the Performance Schema, which takes no lock that statements need.

use std::collections::{BTreeMap, BTreeSet};

use quorate_mysql_wire::Row;

use crate::session::accounts::{CAPTURE_USER, CLONE_USER, CONTROL_USER};
use crate::session::admin::{AdminSession, AdminSessionError};
use crate::session::process_list::INTERNAL_USERS;

const THREADS_SQL: &str = "SELECT PROCESSLIST_ID, \
    IF(NAME REGEXP '/(replica|slave)_|event_scheduler|compress_gtid', 'system user', IFNULL(PROCESSLIST_USER, 'unauthenticated user')), \
    PROCESSLIST_HOST, PROCESSLIST_DB, IF(PROCESSLIST_COMMAND = 'Sleep', '', IFNULL(PROCESSLIST_INFO, PROCESSLIST_COMMAND)), \
    PROCESSLIST_STATE, PROCESSLIST_TIME, THREAD_ID FROM performance_schema.threads WHERE PROCESSLIST_ID > 0";
const TRANSACTIONS_SQL: &str = "SELECT THREAD_ID, TIMER_WAIT DIV 1000000000000 \
    FROM performance_schema.events_transactions_current WHERE END_EVENT_ID IS NULL";
const LIST_ACTION: &str = "list the sessions";

/// What one connection to mysqld is doing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionActivity {
    pub id: u32,
    thread: u64,
    pub user: String,
    /// The client's address as mysqld sees it.
    pub host: String,
    pub schema: String,
    /// Empty if the session is idle.
    pub statement: String,
    pub state: String,
    /// The duration of the statement, or else of the idle period.
    pub duration_s: u64,
    pub transaction_age_s: Option<u64>,
    /// The connections at the end of the chain of locks for which this one waits. 0 stands for a transaction without a
    /// connection.
    pub blocked_by: BTreeSet<u32>,
}

/// The sessions of one server.
#[derive(Debug)]
pub struct ServerActivity {
    /// The sessions of clients, and the internal ones that wait for a lock or block another.
    pub sessions: Vec<SessionActivity>,
    /// False if there were waits for too many different rows to find all blockers.
    pub has_all_blockers: bool,
}

impl SessionActivity {
    fn parse(row: &Row) -> Option<Self> {
        let [id, user, host, schema, statement, state, duration_s, thread] = row.texts();
        Some(Self {
            id: id.parse().ok()?,
            thread: thread.parse().ok()?,
            user,
            host,
            schema,
            statement,
            state,
            duration_s: duration_s.parse().unwrap_or_default(),
            ..Self::default()
        })
    }

    /// Returns whether the session belongs to the node or to mysqld.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        let user = self.user.as_str();
        [CONTROL_USER, CAPTURE_USER, CLONE_USER].contains(&user) || INTERNAL_USERS.contains(&user)
    }
}

impl AdminSession {
    /// Returns the session with this connection ID, without its transaction and its blockers.
    pub async fn find_session(
        &mut self,
        id: u32,
    ) -> Result<Option<SessionActivity>, AdminSessionError> {
        let sql = format!("{THREADS_SQL} AND PROCESSLIST_ID = {id}");
        let result = self.run(LIST_ACTION, &sql).await?;
        Ok(result.rows.first().and_then(SessionActivity::parse))
    }

    pub async fn activity(&mut self) -> Result<ServerActivity, AdminSessionError> {
        let sessions = self.collect_rows(LIST_ACTION, THREADS_SQL, SessionActivity::parse);
        let mut sessions: Vec<_> = sessions.await?;
        // It has at least this session.
        if sessions.is_empty() {
            return Err(AdminSessionError::WrongVariable {
                variable: "performance_schema",
                value: "OFF".to_owned(),
                expected: "ON",
            });
        }
        let parse_age = |row: &Row| Some((row.text(0)?.parse().ok()?, row.text(1)?.parse().ok()?));
        let ages = self.collect_rows(LIST_ACTION, TRANSACTIONS_SQL, parse_age);
        let ages: BTreeMap<u64, u64> = ages.await?;
        let waits_for_metadata = sessions.iter().any(|one| one.state.ends_with(" lock"));
        let (mut waits, has_all_blockers) = self.lock_waits(waits_for_metadata).await?;
        let blockers: BTreeSet<_> = waits.values().flatten().copied().collect();
        sessions.retain_mut(|session| {
            session.transaction_age_s = ages.get(&session.thread).copied();
            session.blocked_by = waits.remove(&session.id).unwrap_or_default();
            !session.is_internal()
                || !session.blocked_by.is_empty()
                || blockers.contains(&session.id)
        });
        Ok(ServerActivity {
            sessions,
            has_all_blockers,
        })
    }
}
