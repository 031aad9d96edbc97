//! Tracks the state of a client session, so that it can be recreated on another server.
//!
//! [`SessionState`] observes every command and response. It records what can be replayed, such as
//! settings and prepared statements, and pins the session to its server when it has state that
//! cannot. Session migration and read/write splitting both rely on it.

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

/// Collation ids of big5, sjis, gbk, cp932 and gb18030. In these character sets a quote or
/// backslash byte can be part of a multibyte character.
const HIDES_ASCII: [u8; 11] = [1, 13, 28, 84, 87, 88, 95, 96, 248, 249, 250];

/// Maximum number of bytes of a command that are stored. The rest is only scanned as it is
/// forwarded.
const KEPT_BYTES: usize = 64 << 10;

/// The parameters of the client's original login, which is repeated on every new server.
#[derive(Clone, Debug, Default)]
struct Login {
    user: Vec<u8>,
    collation: u8,
    has_database: bool,
    /// Whether the client authenticated with `mysql_native_password`, using a scramble that only
    /// the first server knows.
    is_native: bool,
}

/// The state of one client session, derived from its commands and the final packets of their
/// responses.
#[derive(Debug, Default)]
pub(crate) struct SessionState {
    /// The capability flags that the client requested at login.
    capabilities: u32,
    /// The server status flags of the last OK or EOF packet.
    status: u16,
    /// Whether the last response was an error packet, which reports neither the transaction status
    /// nor any state changes before the error.
    is_unsure: bool,
    /// Whether the failed statement may have changed session state other than the transaction
    /// status.
    may_hide_changes: bool,
    /// The payload of the last command, truncated to `MAX_STORED_BYTES`.
    command: Vec<u8>,
    /// The analysis of the last command.
    reading: Arc<Reading>,
    /// The analysis of the next command, if it was already analyzed before being sent.
    next: Option<Arc<Reading>>,
    /// The result of scanning the part of the last command that was too long to store.
    rest: Rest,
    /// The commands that recreate the session's settings on another server, in order.
    said: Vec<Said>,
    /// The prepared statements, keyed by the ids that the client knows.
    prepared: BTreeMap<u32, Prepared>,
    /// The highest statement id that the client has received. Ids are never reused, so the id of a
    /// closed statement stays invalid.
    last_prepared: u32,
    login: Login,
    /// Whether `COM_CHANGE_USER` switched the session to a different account.
    is_another_s: bool,
    /// Whether the last command has already been retried on another server.
    is_repeated: bool,
    has_moved: bool,
    found_rows: FoundRows,
    /// The reason why the session is pinned until its next reset, if any.
    state: Option<PinReason>,
    /// A reason that pins the session only until the next statement or transaction.
    for_next: Option<PinReason>,
    /// Whether the default database is unknown, because a multi-statement command that contains
    /// `USE` failed midway.
    has_lost_database: bool,
    /// How many times the session holds each lock or temporary table, keyed by kind, name and
    /// settings context.
    held: BTreeMap<(PinReason, Vec<u8>, u64), u32>,
    /// User variables whose values have not been read from the server yet.
    unread: BTreeSet<Vec<u8>>,
    insert_id: InsertId,
    /// The stored programs that were known when the last command was sent.
    programs: Arc<Programs>,
    tracking: Tracking,
    heard: Heard,
    /// The GTID of the session's last commit, if known.
    last_gtid: Option<Gtid>,
    history: History,
}

impl SessionState {
    /// Initializes the state from the client's login.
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

    /// Returns the last status flags, without those for an open transaction and for reported state
    /// changes.
    pub(crate) fn status_after_rollback(&self) -> u16 {
        const GONE: u16 =
            SERVER_STATUS_IN_TRANS | SERVER_STATUS_IN_TRANS_READONLY | SERVER_SESSION_STATE_CHANGED;
        self.status & !GONE
    }

    /// Returns the reason why the session cannot migrate to another server right now, if any.
    pub(crate) fn obstacle(&self) -> Option<PinReason> {
        let unsure =
            (self.is_unsure && self.may_hide_changes).then_some(PinReason::UnknownAfterError);
        let prepared = self.prepared.values().find_map(|prepared| prepared.state);
        self.binds().or(self.for_next).or(unsure).or(prepared)
    }

    /// Returns the reason why the session is pinned. Unlike [`Self::migration_blocker`], ignores
    /// reasons that clear after a command or two.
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

    /// Returns whether queries carry query attributes before their SQL text.
    pub(crate) fn has_attributes(&self) -> bool {
        self.capabilities & CLIENT_QUERY_ATTRIBUTES != 0
    }

    /// Records that the transaction has ended, although the server did not report it.
    pub(crate) fn lose_transaction(&mut self) {
        self.status = self.status_after_rollback();
    }

    /// Updates the state after a migration. Session tracking must be enabled again on the new
    /// server.
    pub(crate) fn moved(&mut self) {
        if matches!(self.tracking, Tracking::On | Tracking::Missed) {
            self.tracking = Tracking::Wanted;
        }
        self.last_gtid = None;
        // The client may have learned of a commit from the Raft log that the server never reported.
        self.history.committed(None);
        (self.has_moved, self.is_unsure) = (true, false);
        self.lose_found_rows();
        self.move_insert_id();
    }

    /// Returns whether a command is a `COM_CHANGE_USER` that authenticates with the first server's
    /// scramble, which the current server would reject.
    pub(crate) fn is_for_the_first(&self, payload: &[u8]) -> bool {
        self.has_moved && self.login.is_native && payload.first() == Some(&COM_CHANGE_USER)
    }

    /// Applies the effects of the last command after it has succeeded.
    fn executed(&mut self) {
        let Some(command) = self.command.first().copied() else {
            return;
        };
        match command {
            COM_QUERY => {
                // `SET TRANSACTION` stays in effect, because a statement that uses no table does
                // not start a transaction.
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
        // Parse the command as the server did: with the status flags from before its execution.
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

/// Returns the affected row count and the insert id of an OK packet, or zeros for any other packet.
fn numbers(head: &[u8]) -> (u64, u64) {
    let found = rows_and_id(head).filter(|_| head.first() == Some(&HEADER_OK));
    found.unwrap_or_default().0
}

/// Returns whether a packet is an OK or EOF packet that ends a result, and can therefore report
/// state changes.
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
        // Scan only SQL text, not the parameter values of a prepared statement.
        if matches!(self.command.first(), Some(&(COM_QUERY | COM_STMT_PREPARE)))
            && self.rest.look(rest)
        {
            self.reading = Arc::new(Reading::unknown(PinReason::LongStatement));
        }
        // These two commands have no response, so apply them now.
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
