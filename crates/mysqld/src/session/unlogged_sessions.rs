//! Finds and kills sessions that have turned off `sql_log_bin`, because their writes would bypass
//! the Raft log.

use std::collections::{BTreeMap, BTreeSet};

use quorate_mysql_wire::Row;

use crate::session::accounts::NODE_USERS;
use crate::session::admin::{
    AdminSession, AdminSessionError, SYSTEM_SCHEMAS, comma_list, quote, required_column,
};
use crate::session::verify::BaseTable;

/// The privileges that allow an account to turn off `sql_log_bin`.
const SQL_LOG_BIN_PRIVILEGES: &str = "'SUPER', 'SYSTEM_VARIABLES_ADMIN', 'SESSION_VARIABLES_ADMIN'";

/// Matches the digest of a call of those `sys` procedures that turn `sql_log_bin` off while they run,
/// and write only temporary tables and the Performance Schema.
const SYS_CALL_PATTERN: &str = "^CALL (`sys` [.] )?`?(ps_trace_statement_digest|\
    ps_trace_thread|ps_setup_save|ps_setup_reload_saved)`?( [(]|$)";

/// The last assignment to `sql_log_bin` by any session, whatever the value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqlLogBinAssignment {
    /// The time in Unix microseconds.
    pub at_us: u64,
    /// The session's account, or the definer of a stored program.
    pub account: String,
}

impl AdminSession {
    /// Returns `None` if the variable has not been assigned since mysqld started. MySQL does not document that it records
    /// the assignments of sessions, but does so even without the Performance Schema.
    pub async fn last_sql_log_bin_assignment(
        &mut self,
    ) -> Result<Option<SqlLogBinAssignment>, AdminSessionError> {
        let sql = "SELECT /*+ SET_VAR(time_zone = '+00:00') */ FLOOR(UNIX_TIMESTAMP(SET_TIME) * 1000000), \
                   CONCAT_WS('@', SET_USER, SET_HOST) FROM performance_schema.variables_info \
                   WHERE VARIABLE_NAME = 'sql_log_bin' AND SET_TIME IS NOT NULL";
        let action = "read the last assignment to sql_log_bin";
        let result = self.run(action, sql).await?;
        let assignment = |row: &Row| {
            let [_, account] = row.texts();
            let at_us = required_column(action, row, 0)?;
            Ok(SqlLogBinAssignment { at_us, account })
        };
        result.rows.first().map(assignment).transpose()
    }

    /// Lists the tables that have been written or defined since `since_s`, in Unix seconds. A truncated table has no
    /// time of its last write, so empty ones without a time count too.
    pub async fn tables_written_since(
        &mut self,
        since_s: u64,
    ) -> Result<Vec<BaseTable>, AdminSessionError> {
        let action = "list the tables that were recently written";
        let sql = "SET SESSION information_schema_stats_expiry=0, SESSION time_zone='+00:00'";
        self.run(action, sql).await?;
        let sql = format!(
            "SELECT TABLE_SCHEMA, TABLE_NAME, ENGINE FROM information_schema.TABLES WHERE ENGINE = 'InnoDB' \
             AND TABLE_SCHEMA NOT IN {SYSTEM_SCHEMAS} AND (CREATE_TIME >= FROM_UNIXTIME({since_s}) \
             OR IFNULL(UPDATE_TIME >= FROM_UNIXTIME({since_s}), TABLE_ROWS = 0))"
        );
        self.collect_rows(action, &sql, BaseTable::from_row).await
    }

    /// Returns whether the Performance Schema is on. Without it, the server lists no session's
    /// variables, and reports no error.
    pub async fn has_performance_schema(&mut self) -> Result<bool, AdminSessionError> {
        let value = self.global_variable("performance_schema").await?;
        Ok(value.as_deref() == Some("1"))
    }

    /// Lists the users that may be able to turn off `sql_log_bin`, by a privilege of their own or of a role. With
    /// `mandatory_roles`, that is everyone. Excludes the node's own users.
    pub async fn users_able_to_skip_binlog(&mut self) -> Result<Vec<String>, AdminSessionError> {
        let sql = format!(
            "SELECT DISTINCT SUBSTRING_INDEX(SUBSTRING(GRANTEE, 2), '''@', 1), NULL \
             FROM information_schema.USER_PRIVILEGES WHERE PRIVILEGE_TYPE IN ({SQL_LOG_BIN_PRIVILEGES}) \
             UNION ALL SELECT DISTINCT TO_USER, FROM_USER FROM mysql.role_edges \
             UNION ALL SELECT DISTINCT User, NULL FROM mysql.user WHERE @@GLOBAL.mandatory_roles <> ''"
        );
        let action = "list the users that can turn off sql_log_bin";
        let grants = self.collect_rows(action, &sql, |row| Some((row.text(0)?, row.text(1))));
        let names = privileged_users(grants.await?).into_iter();
        Ok(names
            .filter(|name| !NODE_USERS.contains(&name.as_str()))
            .collect())
    }

    /// Kills the sessions of `users` that have `sql_log_bin` turned off, except for a diagnostic
    /// procedure of MySQL. Returns their accounts. With `active_s`, it also examines the sessions of all other users
    /// that have run a statement within that many seconds.
    pub async fn kill_unlogged_sessions(
        &mut self,
        users: &[String],
        active_s: Option<u64>,
    ) -> Result<Vec<String>, AdminSessionError> {
        let names = comma_list(users.iter().map(|user| quote(user)));
        let of_users = (!users.is_empty()).then(|| format!("t.PROCESSLIST_USER IN ({names})"));
        let active = active_s.map(|seconds| {
            format!(
                "t.NAME IN ('thread/sql/one_connection', 'thread/sql/event_worker') AND t.PROCESSLIST_USER NOT IN ({}) \
                 AND (t.PROCESSLIST_COMMAND <> 'Sleep' OR t.PROCESSLIST_INFO IS NOT NULL OR t.PROCESSLIST_TIME <= {seconds})",
                comma_list(NODE_USERS.map(quote))
            )
        });
        let threads = Vec::from_iter(of_users.into_iter().chain(active)).join(" OR ");
        if threads.is_empty() {
            return Ok(Vec::new());
        }
        // Filter the threads first, because the server materializes all variables of each thread
        // that is queried.
        let sql = format!(
            "SELECT t.PROCESSLIST_ID, CONCAT(t.PROCESSLIST_USER, '@', t.PROCESSLIST_HOST) \
             FROM performance_schema.threads t STRAIGHT_JOIN performance_schema.variables_by_thread v \
             ON v.THREAD_ID = t.THREAD_ID AND v.VARIABLE_NAME = 'sql_log_bin' \
             WHERE ({threads}) AND v.VARIABLE_VALUE = 'OFF' \
             AND IF(t.PROCESSLIST_DB = 'sys', NOT EXISTS (SELECT 1 FROM performance_schema.events_statements_current s \
             WHERE s.THREAD_ID = t.THREAD_ID AND s.END_EVENT_ID IS NULL AND s.NESTING_EVENT_LEVEL = 0 \
             AND REGEXP_LIKE(s.DIGEST_TEXT, '{SYS_CALL_PATTERN}', 'i')), TRUE)"
        );
        let action = "list the sessions with sql_log_bin=OFF";
        let result = self.run(action, &sql).await?;
        let mut killed = Vec::new();
        for row in &result.rows {
            let id = required_column(action, row, 0)?;
            let [_, account] = row.texts();
            self.kill_session("kill a session with sql_log_bin=OFF", id)
                .await?;
            killed.push(account);
        }
        Ok(killed)
    }
}

/// Returns the users that have a privilege directly or through any chain of roles. Each grant is a user with one of its
/// roles, or with `None` for the privilege itself.
fn privileged_users(grants: Vec<(String, Option<String>)>) -> BTreeSet<String> {
    let mut grantees: BTreeMap<Option<String>, Vec<String>> = BTreeMap::new();
    for (user, role) in grants {
        grantees.entry(role).or_default().push(user);
    }
    let mut unvisited = grantees.remove(&None).unwrap_or_default();
    let mut users = BTreeSet::new();
    while let Some(user) = unvisited.pop() {
        unvisited.extend(grantees.remove(&Some(user.clone())).unwrap_or_default());
        users.insert(user);
    }
    users
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_roles_with_the_privilege_count() {
        let grants = [
            ("admin", None),
            ("operator", Some("admin")),
            ("admin", Some("operator")),
            ("alice", Some("operator")),
            ("bob", Some("writer")),
        ];
        let grants = grants.map(|(user, role)| (user.to_owned(), role.map(str::to_owned)));
        assert!(
            privileged_users(grants.into())
                .iter()
                .eq(["admin", "alice", "operator"])
        );
    }
}
