//! What a session is to its client, so that it can go on at another server.

mod change_of_user;
mod command;
mod commits;
mod elsewhere;
mod failure;
mod found_rows;
mod insert_id;
mod prepared;
mod settings;
mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_types::Gtid;

use crate::login::authenticate::Account;
use crate::packets::answer::{Expected, rows_and_id, status};
use crate::packets::framing::Follow;
use crate::packets::protocol::{
    CLIENT_QUERY_ATTRIBUTES, CLIENT_SESSION_TRACK, COM_CHANGE_USER, COM_DEBUG, COM_FIELD_LIST,
    COM_INIT_DB, COM_PING, COM_PROCESS_INFO, COM_PROCESS_KILL, COM_QUERY, COM_REFRESH,
    COM_RESET_CONNECTION, COM_SET_OPTION, COM_STATISTICS, COM_STMT_CLOSE, COM_STMT_EXECUTE,
    COM_STMT_FETCH, COM_STMT_PREPARE, COM_STMT_RESET, COM_STMT_SEND_LONG_DATA, HEADER_EOF,
    HEADER_OK, SERVER_SESSION_STATE_CHANGED, SERVER_STATUS_CURSOR_EXISTS, SERVER_STATUS_IN_TRANS,
    SERVER_STATUS_IN_TRANS_READONLY, SERVER_STATUS_LAST_ROW_SENT,
};
use crate::sql::pin_reason::PinReason;
use crate::sql::programs::Programs;
use crate::sql::reading::{Fate, Reading};
use command::Rest;
pub(crate) use command::statement_id;
use commits::{Heard, Tracking};
use elsewhere::History;
use found_rows::FoundRows;
use insert_id::InsertId;
pub(crate) use prepared::Prepared;
use settings::Said;

/// Collations of big5, sjis, gbk, cp932 and gb18030: there a quote or a backslash may be half of a letter.
const HIDES_ASCII: [u8; 11] = [1, 13, 28, 84, 87, 88, 95, 96, 248, 249, 250];

/// Longer statements are looked into as they pass.
const KEPT_BYTES: usize = 64 << 10;

/// How the session began, as it does at each server.
#[derive(Clone, Debug, Default)]
struct Login {
    user: Vec<u8>,
    collation: u8,
    has_database: bool,
    /// It logged in by mysql_native_password, to a scramble that only the first server knows.
    is_native: bool,
}

/// Follows the commands of one session and the ends of their answers.
#[derive(Debug, Default)]
pub(crate) struct SessionState {
    /// What the client asked for in its login.
    capabilities: u32,
    status: u16,
    /// The last answer was an error, which tells neither whether a transaction is open nor what changed before it.
    is_unsure: bool,
    /// More than a transaction may be open: a statement before that error may have changed the session.
    may_hide_changes: bool,
    /// Payload of the last command, or its beginning.
    command: Vec<u8>,
    reading: Arc<Reading>,
    /// The reading of the command that comes next, if it was read before.
    next: Option<Arc<Reading>>,
    /// Whether the rest of a longer command is harmless.
    rest: Rest,
    said: Vec<Said>,
    /// The keys are the ids that the client knows.
    prepared: BTreeMap<u32, Prepared>,
    /// No id is given twice: one that was closed stands for nothing.
    last_prepared: u32,
    login: Login,
    /// It logged in as another user meanwhile.
    is_another_s: bool,
    is_repeated: bool,
    has_moved: bool,
    found_rows: FoundRows,
    /// Since the last command that reset it.
    state: Option<PinReason>,
    for_next: Option<PinReason>,
    /// Some statements of a command were executed before an error, and `USE` is among them.
    has_lost_database: bool,
    /// How often it holds each thing, by kind, name and context.
    held: BTreeMap<(PinReason, Vec<u8>, u64), u32>,
    /// User variables whose values are not known yet.
    unread: BTreeSet<Vec<u8>>,
    insert_id: InsertId,
    /// They are as they were known when the last command was sent.
    programs: Arc<Programs>,
    tracking: Tracking,
    heard: Heard,
    /// The GTID of the session's last commit, where it is known.
    last_gtid: Option<Gtid>,
    history: History,
}

impl SessionState {
    /// Takes what the login told.
    pub(crate) fn begin(&mut self, account: &Account) {
        const SHA1_BYTES: usize = 20;
        let login = &account.login;
        self.capabilities = login.capabilities;
        if login.capabilities & CLIENT_SESSION_TRACK != 0 {
            self.tracking = Tracking::Wanted;
        }
        self.history.begin();
        self.login = Login {
            user: login.user.clone().into_bytes(),
            collation: login.collation,
            has_database: login.database.as_ref().is_some_and(|name| !name.is_empty()),
            is_native: account.proof.response.len() == SHA1_BYTES,
        };
        self.note_collation();
    }

    fn note_collation(&mut self) {
        if HIDES_ASCII.contains(&self.login.collation) {
            self.state = Some(PinReason::UnsupportedCharset);
        }
    }

    pub(crate) fn in_transaction(&self) -> bool {
        self.status & SERVER_STATUS_IN_TRANS != 0
    }

    /// The flags of the last answer, as they are without a transaction and for an answer that tells no changes.
    pub(crate) fn status_after_rollback(&self) -> u16 {
        const GONE: u16 =
            SERVER_STATUS_IN_TRANS | SERVER_STATUS_IN_TRANS_READONLY | SERVER_SESSION_STATE_CHANGED;
        self.status & !GONE
    }

    /// Why no other server can go on with this session, if none can.
    pub(crate) fn obstacle(&self) -> Option<PinReason> {
        let unsure =
            (self.is_unsure && self.may_hide_changes).then_some(PinReason::UnknownAfterError);
        let prepared = self.prepared.values().find_map(|prepared| prepared.state);
        self.binds().or(self.for_next).or(unsure).or(prepared)
    }

    /// The same, without what passes with a command or two.
    pub(crate) fn binds(&self) -> Option<PinReason> {
        let held = || self.held.keys().next().map(|(kind, ..)| *kind);
        let unread = || (!self.unread.is_empty()).then_some(PinReason::UserVariable);
        let other = self.is_another_s.then_some(PinReason::UserChanged);
        let database = (self.has_lost_database).then_some(PinReason::UnknownDatabase);
        other
            .or(self.state)
            .or(database)
            .or_else(held)
            .or_else(unread)
    }

    pub(crate) fn capabilities(&self) -> u32 {
        self.capabilities
    }

    /// Queries have attributes in front of their text.
    pub(crate) fn has_attributes(&self) -> bool {
        self.capabilities & CLIENT_QUERY_ATTRIBUTES != 0
    }

    /// The transaction ended without the server's word.
    pub(crate) fn lose_transaction(&mut self) {
        self.status = self.status_after_rollback();
    }

    /// Another server has to be asked again.
    pub(crate) fn moved(&mut self) {
        if matches!(self.tracking, Tracking::On | Tracking::Missed) {
            self.tracking = Tracking::Wanted;
        }
        self.last_gtid = None;
        // The log may have told of one that the server did not.
        self.history.committed(None);
        (self.has_moved, self.is_unsure) = (true, false);
        self.lose_found_rows();
        self.move_insert_id();
    }

    /// Whether a command proves a password to the first server, which this one would refuse.
    pub(crate) fn is_for_the_first(&self, payload: &[u8]) -> bool {
        self.has_moved && self.login.is_native && payload.first() == Some(&COM_CHANGE_USER)
    }

    /// The last command was executed.
    fn executed(&mut self) {
        let Some(command) = self.command.first().copied() else {
            return;
        };
        match command {
            COM_QUERY => {
                // A statement without a table begins no transaction.
                if self.for_next != Some(PinReason::NextTransaction) || self.fate() == Fate::Commit
                {
                    self.for_next = None;
                }
                self.leave(self.reading.leaves.clone());
            }
            COM_INIT_DB | COM_SET_OPTION => self.leave(self.reading.leaves.clone()),
            COM_RESET_CONNECTION => self.reset(),
            COM_CHANGE_USER => self.change_user(),
            COM_STMT_RESET => self.mark_statement(None),
            COM_FIELD_LIST | COM_REFRESH | COM_STATISTICS | COM_PROCESS_INFO | COM_PROCESS_KILL
            | COM_DEBUG | COM_PING | COM_STMT_PREPARE | COM_STMT_EXECUTE | COM_STMT_FETCH => {}
            _ => self.state = Some(PinReason::UnknownCommand),
        }
    }

    fn succeeded(&mut self, head: &[u8], before: Expected) {
        if !ends_result(head, before, Expected::Command) {
            return self.executed();
        }
        let known = status(head, false);
        self.note_commit();
        self.note_change();
        self.note_found_rows();
        let (rows, id) = numbers(head);
        self.note_insert_id(rows, id);
        // What was said is understood as it was understood by the server: by the flags before it.
        self.executed();
        self.status = known;
        if self.in_transaction() && self.for_next == Some(PinReason::NextTransaction) {
            self.for_next = None;
        }
        if known & SERVER_STATUS_CURSOR_EXISTS != 0 && known & SERVER_STATUS_LAST_ROW_SENT == 0 {
            self.mark_statement(Some(PinReason::OpenCursor));
        }
    }
}

/// The number of rows and the inserted id of an OK packet; zeros for any other.
fn numbers(head: &[u8]) -> (u64, u64) {
    let found = rows_and_id(head).filter(|_| head.first() == Some(&HEADER_OK));
    found.unwrap_or_default().0
}

/// Whether a packet has the form of an OK and ends a result, so that it tells what changed.
fn ends_result(head: &[u8], before: Expected, after: Expected) -> bool {
    let may_be_one = match before {
        Expected::Login | Expected::LoginReply => after == Expected::Command,
        Expected::Result | Expected::File => true,
        Expected::Rows => after != Expected::Rows,
        _ => false,
    };
    may_be_one && matches!(head.first(), Some(&(HEADER_OK | HEADER_EOF)))
}

impl Follow for SessionState {
    fn command(&mut self, begins: bool, bytes: &[u8], is_whole: bool) {
        if begins {
            self.is_repeated = false;
            self.history.command_begins();
            self.command.clear();
            self.rest = Rest::default();
        }
        let room = KEPT_BYTES - self.command.len();
        let (kept, rest) = bytes.split_at(bytes.len().min(room));
        self.command.extend(kept);
        self.rest.is_there |= !rest.is_empty();
        if is_whole {
            let next = self.next.take();
            self.reading = next.unwrap_or_else(|| self.read(&self.command));
        }
        // Values of a prepared statement are no text.
        if matches!(self.command.first(), Some(&(COM_QUERY | COM_STMT_PREPARE)))
            && self.rest.look(rest)
        {
            self.reading = Arc::new(Reading::unknown(PinReason::LongStatement));
        }
        // They are never answered.
        match (self.command.first(), statement_id(&self.command)) {
            (Some(&COM_STMT_CLOSE), Some(id)) => drop(self.prepared.remove(&id)),
            (Some(&COM_STMT_SEND_LONG_DATA), _) => {
                self.mark_statement(Some(PinReason::PendingLongData))
            }
            _ => {}
        }
    }

    fn answer(&mut self, head: &[u8], before: Expected, after: Expected) {
        match before {
            Expected::Prepared => self.note_prepared(head),
            Expected::Result => self.note_executed(),
            _ => {}
        }
        if ends_result(head, before, after) {
            self.hear(head);
            if after == Expected::Result {
                self.note_id_between(numbers(head).1);
            }
        }
        match (before, after) {
            (Expected::Command | Expected::Nothing, _) => {
                self.state = Some(PinReason::UnsolicitedPacket);
            }
            (_, Expected::Command) => self.succeeded(head, before),
            (_, Expected::Nothing) => self.failed(head, before),
            _ => {}
        }
        self.note_told(after);
    }
}

#[cfg(test)]
mod tests;
