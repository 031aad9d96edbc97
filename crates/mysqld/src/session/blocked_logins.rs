//! Explains why a server is blocking all logins.
//!
//! An account management statement such as `GRANT` holds the ACL cache lock until it commits. On a
//! replica it commits only after all earlier transactions, however long they take.

use crate::session::admin::{AdminSession, AdminSessionError};
use crate::session::process_list::ProcessListEntry;

/// Part of the state of a thread that waits for the ACL cache lock, as logins and queries for
/// settings do.
const ACL_LOCK_STATE: &str = "acl cache lock";
/// Part of the state of an applier worker that has executed its transaction and waits for its place
/// in the commit order.
const COMMIT_ORDER_STATE: &str = "preceding transaction";
/// The user of the applier's threads in the process list.
const APPLIER_USER: &str = "system user";

impl AdminSession {
    /// Returns a status message that names the statements which block logins, or `None` if logins
    /// work. The check itself never waits for a lock.
    pub async fn describe_blocked_logins(&mut self) -> Result<Option<String>, AdminSessionError> {
        let own_id = self.id();
        let mut sessions = self.process_list().await?;
        sessions.retain(|session| session.id != own_id);
        Ok(describe(&sessions))
    }
}

fn describe(sessions: &[ProcessListEntry]) -> Option<String> {
    let waits = |session: &&ProcessListEntry, state| session.state.contains(state);
    if !sessions
        .iter()
        .any(|session| waits(&session, ACL_LOCK_STATE))
    {
        return None;
    }
    let busy = sessions.iter().filter(|session| {
        let is_waiting = waits(session, ACL_LOCK_STATE) || waits(session, COMMIT_ORDER_STATE);
        !session.statement.is_empty() && !is_waiting
    });
    let (appliers, others): (Vec<_>, Vec<_>) =
        busy.partition(|session| session.user == APPLIER_USER);
    // On a primary, the blocker is the account statement itself, which is waiting for its ACK.
    let blockers = if appliers.is_empty() {
        others
    } else {
        appliers
    };
    let statements: Vec<_> = blockers
        .iter()
        .map(|session| session.statement.as_str())
        .collect();
    Some(match statements.is_empty() {
        true => "mysqld is blocking all logins while it changes accounts".to_owned(),
        false => format!(
            "mysqld is blocking all logins until these statements finish: {}",
            statements.join("; ")
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(user: &str, state: &str, statement: &str) -> ProcessListEntry {
        ProcessListEntry {
            id: 1,
            user: user.to_owned(),
            command: "Query".to_owned(),
            state: state.to_owned(),
            statement: statement.to_owned(),
        }
    }

    /// The thread states are those that MySQL 9.7.4 reports.
    #[test]
    fn names_blocking_statement_but_not_other_waiters() {
        let alter = session("system user", "altering table", "ALTER TABLE t ADD x INT");
        let grant = session(
            "system user",
            "Waiting for preceding transaction to commit",
            "GRANT INSERT ON `app`.* TO 'app'@'%'",
        );
        let login = session("unauthenticated user", "Waiting for acl cache lock", "");
        let report = session("app", "executing", "SELECT SLEEP(100)");
        assert_eq!(describe(&[]), None);
        let message = describe(&[report, alter, grant, login]);
        let expected = "mysqld is blocking all logins until these statements finish: ALTER TABLE t \
             ADD x INT";
        assert_eq!(message.as_deref(), Some(expected));
        let quiet = session("app", "executing", "SELECT SLEEP(100)");
        assert_eq!(describe(&[quiet]), None);
    }
}
