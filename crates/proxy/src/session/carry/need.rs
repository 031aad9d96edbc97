//! What has to happen before a server gets a command. The pump stops where there is anything, and so nothing passes
//! that had to be looked at.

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

/// Commands that came in two parts are put together up to this length, as if they had come at once.
const SHORT_BYTES: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// A switchover is about to take the server away.
    Wait,
    /// It goes on with a transaction that is lost: the client is told so instead.
    Refusal,
    /// Only the last server could answer as the client expects.
    End(&'static str),
    /// The server tells what it could not tell with its last error.
    Word,
    /// It is asked to tell the GTID of each commit.
    Tracking,
    /// The values of user variables are read.
    Variables,
    /// `LAST_INSERT_ID()` becomes what it was at the last server.
    InsertId,
}

/// A command says nothing to a session, and asks for nothing of it.
fn is_silent(payload: &[u8]) -> bool {
    matches!(payload.first(), Some(&(COM_PING | COM_STMT_CLOSE)))
}

impl Followed<'_> {
    /// What comes first now. Each need is over when it was met, but for those that end the command.
    pub(super) fn need(&mut self, payload: &[u8], command: &Reading) -> Option<Need> {
        if self.is_held() {
            return Some(Need::Wait);
        }
        let state = &self.state;
        if state.is_for_the_first(payload) {
            let why = "a password that was proved to the server before";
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
            return Some(Need::End("FOUND_ROWS() is not known there"));
        }
        let asks = command.asks_about_the_last;
        let is_foreign = command.kind == Kind::Kill && command.kill_at_port().is_none();
        if self.is_attentive && (asks || is_foreign) {
            return Some(Need::End("the statement before is not known there"));
        }
        let needs_insert_id = state.needs_insert_id(command);
        if asks {
            // Whatever is said in between would be the statement before.
            let why = "LAST_INSERT_ID() is not known there";
            return needs_insert_id.then_some(Need::End(why));
        }
        let need = if state.is_due() {
            Some(Need::Tracking)
        } else if state.may_read_variables(command) {
            Some(Need::Variables)
        } else {
            needs_insert_id.then_some(Need::InsertId)
        };
        // It would come with the answer to this, where nobody could tell what it is about.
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

    /// A command that needs nothing more is about to go to the server.
    pub(super) fn goes_on(&mut self, payload: &[u8], command: &Reading) {
        if self.ends_lost_transaction(payload, command) {
            self.transaction = LostTransaction::None;
        }
        if !is_silent(payload) {
            self.is_attentive = self.transaction != LostTransaction::None;
        }
    }

    /// Whether the port looks for a large table in a command, before the server gets it.
    pub(super) fn may_alter(&self, reading: &Reading, command: &[u8]) -> bool {
        self.alters && reading.alters_table && command.len() < LENGTH_MAX as usize
    }

    /// Judges by the first part of a command. Long ones that are data begin with other words.
    fn begins_to_alter(&self, payload: &[u8]) -> bool {
        let text = self.state.text(payload).unwrap_or_default();
        let first = Tokens::new(text, self.state.escapes()).next();
        first
            .is_none_or(|first| first.is_any(&["alter", "create", "drop", "set", "begin", "start"]))
            && payload.first() == Some(&COM_QUERY)
    }

    /// Whether a command has to be taken out of these bytes of the client, which begin with it.
    pub(super) fn concerns(&mut self, bytes: &[u8]) -> bool {
        let behind = bytes.get(HEADER_BYTES..).unwrap_or_default();
        let length = payload_length(bytes).unwrap_or(0) as usize;
        let payload = &behind[..length.min(behind.len())];
        let is_split = matches!(self.port, Port::Split(_));
        // Some clients send the header of a command apart.
        if payload.is_empty()
            || self.is_attentive
            || is_dump(payload)
            || self.statements.concerns(payload)
            || is_split && offer::concerns(payload, self.state.in_transaction())
        {
            return true;
        }
        if payload.len() < length {
            // What matters may be at its end.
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

    /// A session after its login.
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

        // Another command may be behind it already.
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
