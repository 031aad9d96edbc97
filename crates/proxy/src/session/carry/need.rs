//! Decides which commands the proxy intercepts, and what must happen before the server gets them.
//!
//! The pump stops at every command that needs a preparatory step, so no such command reaches the
//! server uninspected.

use super::dump::is_dump;
use super::fate::LostTransaction;
use super::followed::Followed;
use super::offer;
use crate::packets::answer::LENGTH_MAX;
use crate::packets::frames::{HEADER_BYTES, payload_length};
use crate::packets::protocol::{
    COM_PING, COM_QUERY, COM_QUIT, COM_RESET_CONNECTION, COM_STMT_CLOSE,
};
use crate::sql::Tokens;
use crate::sql::reading::{Fate, Kind, Leaves, Reading};
use crate::way::port::Port;

/// Maximum length of a partly received command that is always reassembled, and then inspected as if
/// it had arrived in one piece.
const SHORT_BYTES: usize = 512;

/// An action that must happen before a command is sent to the server, or instead of sending it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// Wait, because a switchover is about to replace the server.
    Wait,
    /// Respond with the rollback error, because the command continues a transaction that was lost.
    Refusal,
    /// Close the session for this reason: only the previous server could respond as the client
    /// expects.
    End(&'static str),
    /// Error packets carry no session state, so ping the server to refresh it.
    Word,
    /// Enable the reporting of each commit's GTID on the server.
    Tracking,
    /// Read the values of user variables from the server.
    Variables,
    /// Restore the value that `LAST_INSERT_ID()` had on the previous server.
    InsertId,
}

/// Returns whether a command neither depends on nor changes the results of the previous statement.
fn is_silent(payload: &[u8]) -> bool {
    matches!(payload.first(), Some(&(COM_PING | COM_STMT_CLOSE)))
}

impl Followed<'_> {
    /// Returns the next step that is required before `command` can be sent. The caller performs it
    /// and calls again, unless the step rejects the command.
    pub(super) fn need(&mut self, payload: &[u8], command: &Reading) -> Option<Need> {
        if self.is_held() {
            return Some(Need::Wait);
        }
        let state = &self.state;
        if state.is_for_the_first(payload) {
            let why = "COM_CHANGE_USER authenticates with the scramble of a previous server";
            return Some(Need::End(why));
        }
        let is_harmless = is_silent(payload) || payload.first() == Some(&COM_QUIT);
        if self.transaction != LostTransaction::None
            && !is_harmless
            && !self.ends_lost_transaction(payload, command)
        {
            return Some(Need::Refusal);
        }
        if state.lacks_found_rows(command) {
            return Some(Need::End("the value of FOUND_ROWS() is not available on the current server"));
        }
        let asks = command.asks_about_the_last;
        let is_foreign = command.kind == Kind::Kill && command.kill_at_port().is_none();
        if self.is_attentive && (asks || is_foreign) {
            return Some(Need::End("the statement refers to an earlier statement or a connection id \
                 that the current server does not know"));
        }
        let needs_insert_id = state.needs_insert_id(command);
        if asks {
            // Any query that the proxy inserted here would become the previous statement.
            let why = "the value of LAST_INSERT_ID() is not available on the current server";
            return needs_insert_id.then_some(Need::End(why));
        }
        let need = if state.is_due() {
            Some(Need::Tracking)
        } else if state.may_read_variables(command) {
            Some(Need::Variables)
        } else {
            needs_insert_id.then_some(Need::InsertId)
        };
        // A state change from before the last error would be reported with the next response, where
        // it could not be distinguished from that statement's own changes.
        let hides_it =
            need.is_some() || command.leaves != Leaves::Nothing || command.kind == Kind::Kill;
        match state.is_unsure() && hides_it {
            true => Some(Need::Word),
            false => need,
        }
    }

    fn ends_lost_transaction(&self, payload: &[u8], command: &Reading) -> bool {
        payload == [COM_RESET_CONNECTION]
            || command.fate == Fate::Rollback
            || command.kind == Kind::Begin && self.transaction == LostTransaction::Told
    }

    /// Updates the tracker for a command that needs no more steps and is about to be sent.
    pub(super) fn goes_on(&mut self, payload: &[u8], command: &Reading) {
        if self.ends_lost_transaction(payload, command) {
            self.transaction = LostTransaction::None;
        }
        if !is_silent(payload) {
            self.is_attentive = self.transaction != LostTransaction::None;
        }
    }

    /// Returns whether a command is a candidate for an online schema change.
    pub(super) fn may_alter(&self, reading: &Reading, command: &[u8]) -> bool {
        self.alters && reading.alters_table && command.len() < LENGTH_MAX as usize
    }

    /// Returns whether a partly received command may contain `ALTER TABLE`, based on its first
    /// keyword. Long commands that carry data start with other keywords.
    fn begins_to_alter(&self, payload: &[u8]) -> bool {
        let text = self.state.text(payload).unwrap_or_default();
        let first = Tokens::new(text, self.state.escapes()).next();
        first
            .is_none_or(|first| first.is_any(&["alter", "create", "drop", "set", "begin", "start"]))
            && payload.first() == Some(&COM_QUERY)
    }

    /// Returns whether the command at the start of these client bytes must be intercepted.
    pub(super) fn concerns(&mut self, bytes: &[u8]) -> bool {
        let behind = bytes.get(HEADER_BYTES..).unwrap_or_default();
        let length = payload_length(bytes).unwrap_or(0) as usize;
        let payload = &behind[..length.min(behind.len())];
        let is_split = matches!(self.port, Port::Split(_));
        // Some clients send the packet header separately from the payload.
        if payload.is_empty()
            || self.is_attentive
            || is_dump(payload)
            || self.statements.concerns(payload)
            || is_split && offer::concerns(payload, self.state.in_transaction())
        {
            return true;
        }
        if payload.len() < length {
            // The command is incomplete, and the relevant part may be at its end.
            return length <= SHORT_BYTES
                || self.is_held()
                || self.state.is_for_the_first(payload)
                || self.state.is_in_doubt()
                || self.alters && length < LENGTH_MAX as usize && self.begins_to_alter(payload);
        }
        let command = self.state.read(payload);
        let concerns = self.need(payload, &command).is_some()
            || command.kill_at_port().is_some()
            || self.alters && command.alters_table
            || is_split && self.state.needs_found_rows(&command);
        self.state.reads_next(Some(command));
        concerns
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packets::protocol::{COM_STMT_EXECUTE, COM_STMT_PREPARE};
    use crate::pump::Watch;
    use crate::testing::{TestCluster, packet};
    use crate::way::proxy::ProxySettings;

    const OK: &[u8] = &[0, 0, 0, 2, 0, 0, 0];
    const ERROR: &[u8] = b"\xff\x26\x04#23000duplicate";

    fn query(text: &str) -> Vec<u8> {
        packet(0, &[&[COM_QUERY], text.as_bytes()].concat())
    }

    /// Returns the tracker of a session that has just logged in.
    fn session<'p>(cluster: &'p TestCluster, port: &'p Port) -> Followed<'p> {
        let mut session = Followed::new(&cluster.node(1).proxy, port);
        session.passed_to_client(&packet(0, &[10, 0]));
        session.passed_to_server(&packet(1, &[0; 36]));
        session.passed_to_client(&packet(2, OK));
        session
    }

    impl Followed<'_> {
        fn answered(&mut self, command: &[u8], answer: &[u8]) {
            self.passed_to_server(command);
            self.passed_to_client(&packet(1, answer));
        }

        fn need_of(&mut self, text: &str) -> Option<Need> {
            let command = Reading::of(text.as_bytes(), true);
            self.need(&query(text)[HEADER_BYTES..], &command)
        }
    }

    #[tokio::test]
    async fn a_command_is_looked_at_as_a_whole_and_alone() {
        let cluster = TestCluster::start(1, ProxySettings::default()).await;
        let mut session = session(&cluster, &Port::ReadWrite);
        let long = query(&format!("SELECT '{}', LAST_INSERT_ID()", "x".repeat(999)));
        assert!(!session.takes_over(&long) && !session.takes_over(&long[..500]));
        session.answered(
            &query("INSERT INTO t (v) VALUES (1)"),
            &[0, 1, 20, 2, 0, 0, 0],
        );
        session.state.moved();
        assert!(session.takes_over(&long) && session.takes_over(&long[..500]));
        session.state.insert_id_is(20);
        session.state.found_here();
        assert!(!session.takes_over(&long));

        // The buffer may already hold the following command too.
        session.answered(&query("INSERT INTO t VALUES (1)"), ERROR);
        let both = [query("SET @a = 1"), query("SELECT ROW_COUNT()")].concat();
        assert!(session.takes_over(&both));
    }

    #[tokio::test]
    async fn a_prepared_statement_is_read_like_any_other() {
        let cluster = TestCluster::start(1, ProxySettings::default()).await;
        let mut session = session(&cluster, &Port::ReadWrite);
        let kill = "KILL QUERY 2147483653";
        assert!(session.takes_over(&query(kill)) && !session.takes_over(&query("KILL 5")));
        let prepare = packet(0, &[&[COM_STMT_PREPARE], kill.as_bytes()].concat());
        session.answered(&prepare, &[0, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        let execute = packet(0, &[COM_STMT_EXECUTE, 7, 0, 0, 0, 0, 1, 0, 0, 0]);
        assert!(session.takes_over(&execute));
    }

    #[tokio::test]
    async fn nothing_is_said_between_a_statement_and_a_question_about_it() {
        let cluster = TestCluster::start(1, ProxySettings::default()).await;
        let mut session = session(&cluster, &Port::ReadWrite);
        session.answered(&query("INSERT INTO t VALUES (1)"), ERROR);
        for (text, need) in [
            ("SELECT 1", None),
            ("SHOW WARNINGS", None),
            ("SET @n = ROW_COUNT()", None),
            ("SET @a = 1", Some(Need::Word)),
            ("KILL 2147483653", Some(Need::Word)),
        ] {
            assert_eq!(session.need_of(text), need, "{text}");
        }
        session.answered(
            &query("INSERT INTO t (v) VALUES (1)"),
            &[0, 1, 20, 2, 0, 0, 0],
        );
        session.state.moved();
        assert_eq!(
            session.need_of("SELECT LAST_INSERT_ID()"),
            Some(Need::InsertId)
        );
        let both = session.need_of("SELECT LAST_INSERT_ID(), ROW_COUNT()");
        assert!(matches!(both, Some(Need::End(_))), "{both:?}");
    }

    #[tokio::test]
    async fn the_primary_repeats_a_read_before_what_may_leave_its_number() {
        let cluster = TestCluster::start(1, ProxySettings::default()).await;
        let port = Port::Split(None);
        let mut session = session(&cluster, &port);
        session.state.found_at_replica();
        session.answered(&query("BEGIN"), &[0, 0, 0, 3, 0, 0, 0]);
        assert!(session.takes_over(&query("SHOW TABLES")));
        assert!(!session.takes_over(&query("INSERT INTO t VALUES (1)")));
    }
}
