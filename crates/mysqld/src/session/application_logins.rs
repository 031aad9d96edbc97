//! Finds out how applications log in to a server, and whether `init_connect` lets them.

use std::collections::BTreeMap;

use quorate_mysql_wire::Row;
use quorate_sql::{SqlDialect, split_statements};

use crate::session::accounts::NODE_USERS;
use crate::session::admin::{AdminSession, AdminSessionError, comma_list, quote};
use crate::session::process_list::INTERNAL_USERS;

/// With `skip_name_resolve`, only the sessions on the Unix socket have this host.
const SOCKET_HOST: &str = "localhost";
/// The user with which an operator logs in on the socket.
const OPERATOR: &str = "root";
const SYNTAX_ERRORS: [u16; 2] = [1064, 1149];
const ER_NEW_ABORTING_CONNECTION: u16 = 1184;

impl AdminSession {
    /// Returns the ids of all sessions, each with its user if it is an application's and idle. The threads of scheduled
    /// events also run as applications' users, but are never idle.
    pub async fn idle_application_users(
        &mut self,
    ) -> Result<BTreeMap<u64, Option<String>>, AdminSessionError> {
        let parse = |row: &Row| {
            let [id, user, host, _, command] = row.texts();
            let is_operator = host == SOCKET_HOST && user == OPERATOR;
            let is_application = !is_operator && !NODE_USERS.contains(&user.as_str());
            let is_idle = command == "Sleep" && !INTERNAL_USERS.contains(&user.as_str());
            Some((
                id.parse().ok()?,
                (is_application && is_idle).then_some(user),
            ))
        };
        self.collect_rows("read the process list", "SHOW PROCESSLIST", parse)
            .await
    }

    /// Returns the bytes that each application's user has sent to the socket since the server's start.
    pub async fn socket_traffic(&mut self) -> Result<BTreeMap<String, u64>, AdminSessionError> {
        // The join spares mysqld the sums for all other accounts.
        let sql = format!(
            "SELECT a.USER, s.VARIABLE_VALUE FROM performance_schema.accounts a \
             STRAIGHT_JOIN performance_schema.status_by_account s \
             ON s.USER = a.USER AND s.HOST = a.HOST AND s.VARIABLE_NAME = 'Bytes_received' \
             WHERE a.HOST = '{SOCKET_HOST}' AND a.USER NOT IN ('{OPERATOR}', {})",
            comma_list(
                NODE_USERS
                    .iter()
                    .chain(&INTERNAL_USERS)
                    .map(|user| quote(user))
            )
        );
        let parse = |row: &Row| Some((row.text(0)?, row.text(1)?.parse().ok()?));
        self.collect_rows("measure the traffic on the socket", &sql, parse)
            .await
    }

    /// Returns the number of logins that `init_connect` has aborted since the server's start.
    pub async fn aborted_logins(&mut self) -> Result<u64, AdminSessionError> {
        let sql = format!(
            "SELECT SUM_ERROR_RAISED FROM performance_schema.events_errors_summary_global_by_error \
             WHERE ERROR_NUMBER = {ER_NEW_ABORTING_CONNECTION}"
        );
        let count = self.run("count the aborted logins", &sql).await?.scalar();
        Ok(count.and_then(|count| count.parse().ok()).unwrap_or(0))
    }

    /// Fails with the server's error if one of `statements` has a syntax error. Executes none of them.
    pub async fn check_syntax(&mut self, statements: &str) -> Result<(), AdminSessionError> {
        for statement in split_statements(statements.as_bytes(), SqlDialect::DEFAULT) {
            let text = quote(&String::from_utf8_lossy(statement));
            let sql = format!("PREPARE syntax_check FROM {text}");
            match self.run("parse the statements", &sql).await {
                Err(error) if error.has_code(&SYNTAX_ERRORS) || !error.session_is_usable() => {
                    return Err(error);
                }
                // Other errors depend on the session's database and account.
                Ok(_) | Err(_) => {}
            }
        }
        Ok(())
    }
}
