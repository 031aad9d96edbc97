//! Sessions that keep their writes out of the binlog.

use crate::session::accounts::OWN_USERS;
use crate::session::control::{ControlError, Session, commas, quote};

/// With one of these an account may switch the binlog off for itself.
const MAY_SWITCH: &str = "'SUPER', 'SYSTEM_VARIABLES_ADMIN', 'SESSION_VARIABLES_ADMIN'";

impl Session {
    /// Names the accounts that may do it, by a privilege or perhaps by a role.
    pub async fn users_who_may_skip_the_binlog(&mut self) -> Result<Vec<String>, ControlError> {
        let sql = format!(
            "SELECT DISTINCT SUBSTRING_INDEX(SUBSTRING(GRANTEE, 2), '''@', 1) \
             FROM information_schema.USER_PRIVILEGES WHERE PRIVILEGE_TYPE IN ({MAY_SWITCH}) \
             UNION SELECT DISTINCT TO_USER FROM mysql.role_edges"
        );
        let result = self.run("list who may switch the binlog off", &sql).await?;
        let names = result.rows.iter().filter_map(|row| row.text(0));
        let names = names.filter(|name| !OWN_USERS.contains(&name.as_str()));
        Ok(names.collect())
    }

    /// Ends the sessions of these users whose binlog is off; gives the accounts.
    pub async fn end_unlogged_sessions(
        &mut self,
        users: &[String],
    ) -> Result<Vec<String>, ControlError> {
        if users.is_empty() {
            return Ok(Vec::new());
        }
        // The server puts all variables of each thread together that it is asked for.
        let sql = format!(
            "SELECT t.PROCESSLIST_ID, CONCAT(t.PROCESSLIST_USER, '@', t.PROCESSLIST_HOST) \
             FROM performance_schema.threads t STRAIGHT_JOIN performance_schema.variables_by_thread v \
             ON v.THREAD_ID = t.THREAD_ID AND v.VARIABLE_NAME = 'sql_log_bin' \
             WHERE t.PROCESSLIST_USER IN ({}) AND v.VARIABLE_VALUE = 'OFF'",
            commas(users.iter().map(|user| quote(user)))
        );
        let what = "look for sessions whose binlog is off";
        let result = self.run(what, &sql).await?;
        let mut ended = Vec::new();
        for row in &result.rows {
            let [id, account] = row.texts();
            let id = id.parse().map_err(|_| ControlError::Answer { what })?;
            self.end_session("end a session whose binlog is off", id)
                .await?;
            ended.push(account);
        }
        Ok(ended)
    }
}
