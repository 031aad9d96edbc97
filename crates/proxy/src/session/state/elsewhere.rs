//! What a second server of the session has to know and to show before it answers a read.

use std::hash::{DefaultHasher, Hash, Hasher};

use quorate_types::Gtid;

use super::{SessionState, statement_id};
use crate::packets::answer::{Expected, LENGTH_MAX};
use crate::packets::frames::{HEADER_BYTES, packet};
use crate::packets::protocol::{COM_STMT_EXECUTE, SERVER_STATUS_IN_TRANS};
use crate::sql::session_setting::Setting;

pub(super) const SERVER_STATUS_AUTOCOMMIT: u16 = 1 << 1;
/// Whether a transaction is open, or may begin with the next statement.
pub(super) const OPEN_OR_NOT: u16 = SERVER_STATUS_IN_TRANS | SERVER_STATUS_AUTOCOMMIT;

/// Settings on which the meaning of a statement's text depends.
const OF_TEXTS: [&[u8]; 10] = [
    b"character_set_client",
    b"character_set_connection",
    b"collation_connection",
    b"database",
    b"default_collation_for_utf8mb4",
    b"default_week_format",
    b"div_precision_increment",
    b"group_concat_max_len",
    b"lc_time_names",
    b"sql_mode",
];

/// Counts what happened, so that another server knows how far it has followed.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    settings: u64,
    /// A server that has fewer of them is told too little.
    needed: u64,
    /// So many of the settings concern the meaning of texts.
    pub(super) contexts: u64,
    told: Told,
    /// How often, up to the last answer.
    answered: u64,
}

/// What the session was told of the data: its own commits, and what others had committed by then.
#[derive(Clone, Debug, Default)]
pub(crate) struct Told {
    pub(crate) count: u64,
    /// The session's own commit, if that comes behind all else that it was told of.
    pub(crate) last: Option<Gtid>,
}

impl Setting {
    fn is_of_texts(&self) -> bool {
        let is_set = |name: &&[u8]| self.targets.contains_key(*name);
        OF_TEXTS.iter().any(is_set)
    }

    fn sets_variable(&self) -> bool {
        self.targets.keys().any(|name| name.starts_with(b"@"))
    }
}

/// Whether a text may name a user variable. One of the server has two signs.
fn names_variable(text: &[u8]) -> bool {
    let names = text.split(|byte| *byte == b'@').skip(1);
    let mut follows_sign = false;
    for name in names {
        if !name.is_empty() && !follows_sign {
            return true;
        }
        follows_sign = name.is_empty();
    }
    false
}

impl History {
    /// The number of a setting that was said now.
    pub(super) fn set(&mut self, setting: &Setting) -> u64 {
        if setting.is_of_texts() {
            self.contexts += 1;
        }
        self.settings += 1;
        self.settings
    }

    /// Some are not known any more.
    pub(super) fn start_over(&mut self) {
        self.needed = self.settings;
    }

    /// The session may have committed something: this, or it is not known what.
    pub(super) fn committed(&mut self, last: Option<Gtid>) {
        self.told.count += 1;
        self.told.last = last;
    }

    /// What was counted between two commands says nothing of the next answer.
    pub(super) fn command_begins(&mut self) {
        self.answered = self.told.count;
    }

    /// What came with the login is no commit.
    pub(super) fn begin(&mut self) {
        self.told = Told::default();
        self.answered = 0;
    }
}

impl SessionState {
    /// Whether another server may answer the next command, if that only reads.
    pub(crate) fn may_read_elsewhere(&self) -> bool {
        self.status & OPEN_OR_NOT == SERVER_STATUS_AUTOCOMMIT && self.obstacle().is_none()
    }

    /// How many settings were said.
    pub(crate) fn settings(&self) -> u64 {
        self.history.settings
    }

    /// Whether a server that has the first so many settings can still be brought up to date.
    pub(crate) fn knows_all_after(&self, known: u64) -> bool {
        known >= self.history.needed
    }

    /// The commands that do so.
    pub(crate) fn said_after(&self, known: u64) -> impl Iterator<Item = &[u8]> {
        let new = self.said.iter().filter(move |said| said.number > known);
        new.map(|said| &*said.payload)
    }

    pub(crate) fn told(&self) -> &Told {
        &self.history.told
    }

    /// After an answer of the primary. Whatever it may say of tables, errors and numbers of rows included, another
    /// server has to show before it answers. A commit of the session's own comes behind all that the statement saw.
    pub(super) fn note_told(&mut self, after: Expected) {
        if !after.is_over() {
            return;
        }
        let is_noted = self.history.told.count != self.history.answered;
        if !is_noted && (after == Expected::Nothing || self.reading.tells_of_tables) {
            self.history.committed(None);
        }
        self.history.answered = self.history.told.count;
    }

    /// Whether a statement that was prepared before would still mean the same if it was prepared now.
    pub(crate) fn means_the_same(&self, statement: u32) -> bool {
        let prepared = self.prepared.get(&statement);
        prepared.is_some_and(|prepared| prepared.meaning == self.meaning(&prepared.command))
    }

    /// Equal where the text of a command means the same. A server gives each user variable in there the type for good that
    /// it has when the statement is prepared.
    pub(super) fn meaning(&self, command: &[u8]) -> u64 {
        let has_variable = names_variable(command);
        let concerns =
            |setting: &Setting| setting.is_of_texts() || has_variable && setting.sets_variable();
        let mut hasher = DefaultHasher::new();
        for said in self.said.iter().filter(|said| concerns(&said.setting)) {
            said.payload.hash(&mut hasher);
        }
        if has_variable {
            self.unread.hash(&mut hasher);
        }
        hasher.finish()
    }

    /// The command with the types of its parameters: clients send them once, and here two servers need them. None if
    /// it is too long for that.
    pub(crate) fn with_types(&mut self, command: Vec<u8>) -> Option<Vec<u8>> {
        let payload = &command[HEADER_BYTES..];
        let id = statement_id(payload).filter(|_| payload[0] == COM_STMT_EXECUTE);
        let has_attributes = self.has_attributes();
        let Some(prepared) = id.and_then(|id| self.prepared.get_mut(&id)) else {
            return Some(command);
        };
        let typed = prepared.with_types(payload, has_attributes);
        // It was not executed yet: parts of a value may wait for that.
        let state = prepared.state;
        prepared.executes(&typed, has_attributes);
        prepared.state = prepared.state.or(state);
        if typed.len() == payload.len() {
            return Some(command);
        }
        (typed.len() < LENGTH_MAX as usize).then(|| packet(0, &typed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packets::protocol::{COM_INIT_DB, COM_RESET_CONNECTION, COM_STMT_PREPARE};
    use crate::session::state::tests::{AUTOCOMMIT, IN_TRANS, Session, gtid, told};

    fn session() -> Session {
        let mut session = Session::new();
        session.state.tracks(true);
        session
    }

    #[test]
    fn another_server_is_told_what_it_does_not_have() {
        let mut session = session();
        session.ok("SET time_zone = '+01:00'", 0, AUTOCOMMIT);
        let known = session.state.settings();
        session.ok("SET time_zone = '+02:00'", 0, AUTOCOMMIT);
        session.done(COM_INIT_DB, "shop");
        let said_after = |session: &Session, known| -> Vec<String> {
            let text = |payload: &[u8]| String::from_utf8(payload[1..].to_vec()).unwrap();
            session.state.said_after(known).map(text).collect()
        };
        let expected = ["SET time_zone = '+02:00'", "shop"];
        assert_eq!(said_after(&session, known), expected);
        let known = session.state.settings();
        assert!(said_after(&session, known).is_empty());
        // All is as new then, but for the default database.
        session.done(COM_RESET_CONNECTION, "");
        assert_eq!(said_after(&session, known), ["", "shop"]);
    }

    #[test]
    fn only_a_session_without_a_transaction_reads_elsewhere() {
        let mut session = session();
        for (text, flags, may) in [
            ("SET NAMES utf8mb4", AUTOCOMMIT, true),
            ("BEGIN", IN_TRANS, false),
            ("COMMIT", AUTOCOMMIT, true),
            ("SET autocommit = 0", 0, false),
            ("SET autocommit = 1", AUTOCOMMIT, true),
            ("CREATE TEMPORARY TABLE t (a INT)", AUTOCOMMIT, false),
            ("DROP TEMPORARY TABLE t", AUTOCOMMIT, true),
            ("LOCK TABLES t READ", AUTOCOMMIT, false),
            ("UNLOCK TABLES", AUTOCOMMIT, true),
            ("SELECT GET_LOCK('a', 1)", AUTOCOMMIT, false),
            ("SELECT GET_LOCK('a', 1)", AUTOCOMMIT, false),
            ("DO RELEASE_LOCK('b')", AUTOCOMMIT, false),
            ("DO RELEASE_LOCK('a')", AUTOCOMMIT, false),
            ("DO RELEASE_LOCK('a')", AUTOCOMMIT, true),
            ("DO GET_LOCK('a', 1)", AUTOCOMMIT, false),
        ] {
            session.ok(text, 0, flags);
            assert_eq!(session.state.may_read_elsewhere(), may, "{text}");
        }
        session.done(COM_RESET_CONNECTION, "");
        assert!(session.state.may_read_elsewhere());
    }

    #[test]
    fn the_last_commit_is_known_or_in_doubt() {
        let mut session = session();
        let before = session.state.told().count;
        session.ok("SET time_zone = '+01:00'", 0, AUTOCOMMIT);
        assert_eq!(session.state.told().count, before);
        session.answered("INSERT INTO t VALUES (1)", &told(gtid(23)));
        assert_eq!(session.state.told().count, before + 1);
        assert_eq!(session.state.told().last, Some(gtid(23)));
        // It may have dropped the first one.
        session.answered("DROP TABLE t, nowhere", b"\xff\x1b\x04#42S02unknown");
        assert_eq!(session.state.told().count, before + 2);
        assert_eq!(session.state.told().last, None);
        session.state.moved();
        assert_eq!(session.state.told().count, before + 3);
        // This answer may show newer rows than a read in between has waited for.
        session.ok("SELECT a FROM t FOR UPDATE", 0, AUTOCOMMIT);
        assert_eq!(session.state.told().count, before + 4);
    }

    /// MaxScale MXS-2521: without types, rows were compared with NULL.
    #[test]
    fn a_statement_has_its_types_at_both_servers() {
        let mut session = session();
        session.command(COM_STMT_PREPARE, "SELECT a FROM t WHERE b = ?");
        session.server(1, &[0, 7, 0, 0, 0, 1, 0, 1, 0, 0, 0, 0]);
        let front = [COM_STMT_EXECUTE, 7, 0, 0, 0, 0, 1, 0, 0, 0, 0];
        let with = packet(0, &[&front[..], &[1, 3, 0, 5, 0, 0, 0]].concat());
        let without = packet(0, &[&front[..], &[0, 5, 0, 0, 0]].concat());
        assert_eq!(session.state.with_types(with.clone()), Some(with.clone()));
        assert_eq!(session.state.with_types(without), Some(with));
        let long = [&front[..], &[0], &vec![0; LENGTH_MAX as usize - 12]].concat();
        assert_eq!(session.state.with_types(packet(0, &long)), None);
    }

    #[test]
    fn a_text_means_what_it_meant_when_it_was_prepared() {
        let mut session = session();
        session.command(COM_STMT_PREPARE, "SELECT a FROM t");
        session.server(1, &[0, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        session.ok("SET autocommit = 1", 0, AUTOCOMMIT);
        assert!(session.state.means_the_same(7));
        session.ok("USE stock", 0, AUTOCOMMIT);
        assert!(!session.state.means_the_same(7) && !session.state.means_the_same(8));
    }

    #[test]
    fn a_user_variable_has_the_type_that_it_had_when_its_statement_was_prepared() {
        let mut session = session();
        session.ok("SET @v = 5", 0, AUTOCOMMIT);
        for (id, text) in [(7, "SELECT a FROM t WHERE b > @v"), (8, "SELECT @@version")] {
            session.command(COM_STMT_PREPARE, text);
            session.server(1, &[0, id, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        }
        assert!(session.state.means_the_same(7) && session.state.means_the_same(8));
        session.ok("SET @v = 'five'", 0, AUTOCOMMIT);
        assert!(!session.state.means_the_same(7) && session.state.means_the_same(8));
    }
}
