//! Session state for read/write splitting: the settings that a replica must replay, and the data
//! that it must have applied, before it may serve a read.

use std::hash::{DefaultHasher, Hash, Hasher};

use quorate_types::Gtid;

use super::{SessionState, statement_id};
use crate::packets::answer::{Expected, LENGTH_MAX};
use crate::packets::frames::{HEADER_BYTES, packet};
use crate::packets::protocol::{COM_STMT_EXECUTE, SERVER_STATUS_IN_TRANS};
use crate::sql::session_setting::Setting;

pub(super) const SERVER_STATUS_AUTOCOMMIT: u16 = 1 << 1;
/// Mask of the status flags that show whether a transaction is open, or whether the next statement
/// would open one.
pub(super) const OPEN_OR_NOT: u16 = SERVER_STATUS_IN_TRANS | SERVER_STATUS_AUTOCOMMIT;

/// Settings that affect the meaning of a statement's SQL text.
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

/// Counters of a session's settings and observed data, against which a replica session measures how
/// far behind it is.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    settings: u64,
    /// The lowest count of settings from which a replica can still be brought up to date by
    /// replaying the later ones.
    needed: u64,
    /// The number of settings so far that affect the meaning of SQL text.
    pub(super) contexts: u64,
    told: Told,
    /// The value of `observed.count` when the last command started or its response ended.
    answered: u64,
}

/// The data that a client has observed: its own commits, and the commits of others that its
/// statements could see.
#[derive(Clone, Debug, Default)]
pub(crate) struct Told {
    /// Incremented whenever the client may have observed newer data.
    pub(crate) count: u64,
    /// The session's last commit, if the client has observed nothing newer.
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

/// Returns whether SQL text may contain a user variable (`@name`). System variables (`@@name`) are
/// ignored.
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
    /// Counts a new setting, and returns its sequence number.
    pub(super) fn set(&mut self, setting: &Setting) -> u64 {
        if setting.is_of_texts() {
            self.contexts += 1;
        }
        self.settings += 1;
        self.settings
    }

    /// Records that earlier settings were dropped from the replay log, so a replica that is behind
    /// can no longer be updated.
    pub(super) fn start_over(&mut self) {
        self.needed = self.settings;
    }

    /// Records that the client may have observed newer data. `last_commit` is the session's own
    /// commit, if that is the newest data and its GTID is known.
    pub(super) fn committed(&mut self, last: Option<Gtid>) {
        self.told.count += 1;
        self.told.last = last;
    }

    /// Marks the start of a command, so that observations counted between commands are not
    /// attributed to its response.
    pub(super) fn command_begins(&mut self) {
        self.answered = self.told.count;
    }

    /// Resets the observations, because the OK packet of the login is not a commit.
    pub(super) fn begin(&mut self) {
        self.told = Told::default();
        self.answered = 0;
    }
}

impl SessionState {
    /// Returns whether a replica may execute the next command if it is a read: autocommit is on, no
    /// transaction is open, and the session is not pinned.
    pub(crate) fn may_read_elsewhere(&self) -> bool {
        self.status & OPEN_OR_NOT == SERVER_STATUS_AUTOCOMMIT && self.obstacle().is_none()
    }

    /// Returns how many settings the session has made so far.
    pub(crate) fn settings(&self) -> u64 {
        self.history.settings
    }

    /// Returns whether a replica that has the first `replayed` settings can still be brought up to
    /// date.
    pub(crate) fn knows_all_after(&self, known: u64) -> bool {
        known >= self.history.needed
    }

    /// Returns the commands that bring a replica up to date after the first `replayed` settings.
    pub(crate) fn said_after(&self, known: u64) -> impl Iterator<Item = &[u8]> {
        let new = self.said.iter().filter(move |said| said.number > known);
        new.map(|said| &*said.payload)
    }

    pub(crate) fn told(&self) -> &Told {
        &self.history.told
    }

    /// Counts a completed response from the primary as an observation if it may reveal table data,
    /// even through an error or a row count. A replica must have that data before it serves the
    /// next read.
    ///
    /// Nothing is added if the statement committed, because its commit is newer than everything
    /// that it saw.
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

    /// Returns whether a prepared statement would have the same meaning if it were prepared again
    /// now.
    pub(crate) fn means_the_same(&self, statement: u32) -> bool {
        let prepared = self.prepared.get(&statement);
        prepared.is_some_and(|prepared| prepared.meaning == self.meaning(&prepared.command))
    }

    /// Returns a hash of the settings that affect the meaning of a command. It includes the user
    /// variables if the command uses any, because the server fixes the type of a variable when it
    /// prepares the statement.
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

    /// Adds the parameter types to a `COM_STMT_EXECUTE` that omits them. Clients send the types
    /// only once, but both the primary and the replica need them. Returns `None` if the result does
    /// not fit in one packet.
    pub(crate) fn with_types(&mut self, command: Vec<u8>) -> Option<Vec<u8>> {
        let payload = &command[HEADER_BYTES..];
        let id = statement_id(payload).filter(|_| payload[0] == COM_STMT_EXECUTE);
        let has_attributes = self.has_attributes();
        let Some(prepared) = id.and_then(|id| self.prepared.get_mut(&id)) else {
            return Some(command);
        };
        let typed = prepared.with_types(payload, has_attributes);
        // The statement has not been executed yet, so any long data is still pending.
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
        // A reset clears everything except the default database.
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
        // The failed statement may have dropped the first table.
        session.answered("DROP TABLE t, nowhere", b"\xff\x1b\x04#42S02unknown");
        assert_eq!(session.state.told().count, before + 2);
        assert_eq!(session.state.told().last, None);
        session.state.moved();
        assert_eq!(session.state.told().count, before + 3);
        // This result may contain newer rows than any that a replica read has waited for.
        session.ok("SELECT a FROM t FOR UPDATE", 0, AUTOCOMMIT);
        assert_eq!(session.state.told().count, before + 4);
    }

    /// Covers MaxScale bug MXS-2521: without the parameter types, rows were compared with `NULL`.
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
