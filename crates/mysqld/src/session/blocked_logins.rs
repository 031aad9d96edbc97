//! Explains why a server is blocking all logins.
//!
//! An account management statement such as `GRANT` holds the ACL cache lock until it commits. On a
//! replica it commits only after all earlier transactions, however long they take.

use crate::session::control::{ControlError, ListedSession, Session};

/// Part of the state of a thread that waits for the ACL cache lock, as logins and queries for
/// settings do.
const NEEDS_ACCOUNTS: &str = "acl cache lock";
/// Part of the state of an applier worker that has executed its transaction and waits for its place
/// in the commit order.
const NEEDS_ITS_TURN: &str = "preceding transaction";
/// The user of the applier's threads in the process list.
const APPLIER: &str = "system user";

impl Session {
    /// Returns a status message that names the statements which block logins, or `None` if logins
    /// work. The check itself never waits for a lock.
    ///
    /// # Errors
    /// If the process list cannot be read.
    pub async fn blocked_logins(&mut self) -> Result<Option<String>, ControlError> {
        let own = self.id();
        let mut sessions = self.sessions().await?;
        sessions.retain(|session| session.id != own);
        Ok(describe(&sessions))
    }
}

fn describe(sessions: &[ListedSession]) -> Option<String> {
    let waits = |session: &&ListedSession, what| session.state.contains(what);
    if !sessions.iter().any(|one| waits(&one, NEEDS_ACCOUNTS)) {
        return None;
    }
    let busy = sessions.iter().filter(|one| {
        let is_held_up = waits(one, NEEDS_ACCOUNTS) || waits(one, NEEDS_ITS_TURN);
        !one.statement.is_empty() && !is_held_up
    });
    let (applied, others): (Vec<_>, Vec<_>) = busy.partition(|one| one.user == APPLIER);
    // On a primary, the blocker is the account statement itself, which is waiting for its ACK.
    let guilty = if applied.is_empty() { others } else { applied };
    let statements: Vec<_> = guilty.iter().map(|one| one.statement.as_str()).collect();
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

    fn session(user: &str, state: &str, statement: &str) -> ListedSession {
        ListedSession {
            id: 1,
            user: user.to_owned(),
            state: state.to_owned(),
            statement: statement.to_owned(),
        }
    }

    /// The thread states are those that MySQL 9.7.4 reports.
    #[test]
    fn what_a_login_waits_for_is_told_from_what_waits_for_the_same() {
        let alter = session("system user", "altering table", "ALTER TABLE t ADD x INT");
        let grant = session(
            "system user",
            "Waiting for preceding transaction to commit",
            "GRANT INSERT ON `app`.* TO 'app'@'%'",
        );
        let login = session("unauthenticated user", "Waiting for acl cache lock", "");
        let report = session("app", "executing", "SELECT SLEEP(100)");
        assert_eq!(describe(&[]), None);
        let told = describe(&[report, alter, grant, login]);
        let expected = "mysqld is blocking all logins until these statements finish: ALTER TABLE t \
             ADD x INT";
        assert_eq!(told.as_deref(), Some(expected));
        let quiet = session("app", "executing", "SELECT SLEEP(100)");
        assert_eq!(describe(&[quiet]), None);
    }
}
