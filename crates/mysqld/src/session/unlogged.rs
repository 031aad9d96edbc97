//! Finds and kills sessions that have turned off `sql_log_bin`, because their writes would bypass
//! the Raft log.

use crate::session::accounts::OWN_USERS;
use crate::session::control::{ControlError, Session, commas, quote};

/// The privileges that allow an account to turn off `sql_log_bin`.
const MAY_SWITCH: &str = "'SUPER', 'SYSTEM_VARIABLES_ADMIN', 'SESSION_VARIABLES_ADMIN'";

impl Session {
    /// Lists the users that may be able to turn off `sql_log_bin`: those with a suitable privilege,
    /// and those with any role. Excludes the node's own users.
    pub async fn users_who_may_skip_the_binlog(&mut self) -> Result<Vec<String>, ControlError> {
        let sql = format!(
            "SELECT DISTINCT SUBSTRING_INDEX(SUBSTRING(GRANTEE, 2), '''@', 1) \
             FROM information_schema.USER_PRIVILEGES WHERE PRIVILEGE_TYPE IN ({MAY_SWITCH}) \
             UNION SELECT DISTINCT TO_USER FROM mysql.role_edges"
        );
        let result = self.run("list the users that can turn off sql_log_bin", &sql).await?;
        let names = result.rows.iter().filter_map(|row| row.text(0));
        let names = names.filter(|name| !OWN_USERS.contains(&name.as_str()));
        Ok(names.collect())
    }

    /// Kills the sessions of `users` that have `sql_log_bin` turned off. Returns their accounts.
    pub async fn end_unlogged_sessions(
        &mut self,
        users: &[String],
    ) -> Result<Vec<String>, ControlError> {
        if users.is_empty() {
            return Ok(Vec::new());
        }
        // Filter the threads first, because the server materializes all variables of each thread
        // that is queried.
        let sql = format!(
            "SELECT t.PROCESSLIST_ID, CONCAT(t.PROCESSLIST_USER, '@', t.PROCESSLIST_HOST) \
             FROM performance_schema.threads t STRAIGHT_JOIN performance_schema.variables_by_thread v \
             ON v.THREAD_ID = t.THREAD_ID AND v.VARIABLE_NAME = 'sql_log_bin' \
             WHERE t.PROCESSLIST_USER IN ({}) AND v.VARIABLE_VALUE = 'OFF'",
            commas(users.iter().map(|user| quote(user)))
        );
        let what = "list the sessions with sql_log_bin=OFF";
        let result = self.run(what, &sql).await?;
        let mut ended = Vec::new();
        for row in &result.rows {
            let [id, account] = row.texts();
            let id = id.parse().map_err(|_| ControlError::Answer { what })?;
            self.end_session("kill a session with sql_log_bin=OFF", id)
                .await?;
            ended.push(account);
        }
        Ok(ended)
    }
}
