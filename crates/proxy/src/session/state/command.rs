//! Analyzes the commands of a session, and decides whether the last one may be retried on another
//! server.

use std::sync::Arc;

use super::SessionState;
use super::found_rows::FoundRows;
use crate::packets::frames::query;
use crate::packets::protocol::{
    COM_FIELD_LIST, COM_INIT_DB, COM_QUERY, COM_SET_OPTION, COM_STMT_EXECUTE, COM_STMT_FETCH,
    COM_STMT_PREPARE, COM_STMT_RESET,
};
use crate::sql::held::Held;
use crate::sql::pin_reason::PinReason;
use crate::sql::programs::Programs;
use crate::sql::reading::{Fate, Kind, Leaves, Reading};

const SERVER_STATUS_NO_BACKSLASH_ESCAPES: u16 = 1 << 9;

impl SessionState {
    /// Returns the analysis of the last command.
    pub(crate) fn reading(&self) -> &Reading {
        &self.reading
    }

    /// Returns whether and how the last command can commit, which limits its possible outcomes if
    /// the response is lost.
    pub(crate) fn fate(&self) -> Fate {
        self.reading.fate
    }

    /// Analyzes a command as the server would parse it in the session's current state.
    pub(crate) fn read(&self, payload: &[u8]) -> Arc<Reading> {
        let known = Reading::default();
        Arc::new(match payload.first().copied().unwrap_or_default() {
            COM_STMT_EXECUTE => {
                let prepared = statement_id(payload).and_then(|id| self.prepared.get(&id));
                match prepared {
                    Some(prepared) => return prepared.reading.clone(),
                    None => Reading::unknown(PinReason::QueryAttributes),
                }
            }
            COM_QUERY => match self.text(payload) {
                Some(text) => Reading::of(text, self.escapes()),
                None => Reading::unknown(PinReason::QueryAttributes),
            },
            COM_INIT_DB => Reading::of_setting("database"),
            COM_SET_OPTION => Reading::of_setting("option"),
            COM_STMT_PREPARE | COM_STMT_RESET => Reading {
                only_reads: true,
                ..known
            },
            COM_FIELD_LIST | COM_STMT_FETCH => Reading {
                tells_of_tables: true,
                ..known
            },
            _ => known,
        })
    }

    /// Stores the analysis of the next command, so that it is not parsed twice.
    pub(crate) fn reads_next(&mut self, next: Option<Arc<Reading>>) {
        self.next = next;
    }

    /// Returns whether the next command may need a preparatory step, depending on its SQL text.
    pub(crate) fn is_in_doubt(&self) -> bool {
        let has_found = self.found_rows == FoundRows::Here;
        self.is_due() || self.is_unsure || !has_found || self.insert_id.is_behind()
    }

    pub(crate) fn last_command(&self) -> Option<u8> {
        self.command.first().copied()
    }

    /// Returns the payload of the last command, unless it was too long to store completely.
    pub(crate) fn whole_command(&self) -> Option<&[u8]> {
        (!self.rest.is_there).then_some(&self.command)
    }

    /// Records that the last command is being retried on another server.
    pub(crate) fn repeats(&mut self) {
        self.is_repeated = true;
    }

    /// Returns whether the last command may be sent to another server, although the lost server had
    /// received it.
    ///
    /// Writes are not retried, because they may have been waiting for a lock that another session
    /// held on the lost server. A command is retried only once, because one that crashes its server
    /// would crash them all.
    pub(crate) fn may_be_repeated(&self) -> bool {
        let Reading {
            only_reads, leaves, ..
        } = &*self.reading;
        let writes = !only_reads && !matches!(leaves, Leaves::Setting(_));
        !self.is_repeated && !writes && self.is_plain()
    }

    /// Returns whether the last command neither depends on its server nor has effects that the
    /// proxy cannot reproduce.
    pub(crate) fn is_plain(&self) -> bool {
        const UNDERSTOOD: [u8; 5] = [
            COM_QUERY,
            COM_STMT_EXECUTE,
            COM_INIT_DB,
            COM_STMT_PREPARE,
            COM_STMT_RESET,
        ];
        let is_understood = |command| UNDERSTOOD.contains(command);
        self.command.first().is_some_and(is_understood)
            && !self.reading.asks_about_the_last
            // On another server, the same connection id refers to a different session.
            && self.reading.kind != Kind::Kill
            && matches!(
                self.reading.leaves,
                Leaves::Nothing | Leaves::Setting(_) | Leaves::Held(Held::GivesBack(..))
            )
    }

    /// Returns the SQL text that a command payload executes. Returns `None` if the query has
    /// attributes, or if the command executes no SQL.
    pub(crate) fn text<'p>(&'p self, payload: &'p [u8]) -> Option<&'p [u8]> {
        match payload.split_first()? {
            (&COM_QUERY, text) if self.has_attributes() => text.strip_prefix(&[0, 1]),
            (&COM_QUERY, text) => Some(text),
            (&COM_STMT_EXECUTE, _) => {
                let prepared = self.prepared.get(&statement_id(payload)?)?;
                prepared.command.get(1..)
            }
            _ => None,
        }
    }

    /// Returns whether a backslash is an escape character in string literals.
    pub(crate) fn escapes(&self) -> bool {
        self.status & SERVER_STATUS_NO_BACKSLASH_ESCAPES == 0
    }

    /// Pins the session if the command that was just sent may run a stored program whose state
    /// changes the server does not report.
    pub(crate) fn note_programs(&mut self, programs: &Arc<Programs>) {
        if !Arc::ptr_eq(&self.programs, programs) {
            self.programs = programs.clone();
        }
        let Some(text) = self.text(&self.command) else {
            return;
        };
        let found = if self.reading.kind == Kind::Call {
            (!programs.is_plain_call(text, self.escapes())).then_some(PinReason::StoredProcedure)
        } else {
            let may_leave = programs.may_leave_something(text, self.escapes())
                || self.rest.is_there && programs.has_silent();
            may_leave.then_some(PinReason::UntrackedProgram)
        };
        self.state = self.state.or(found);
    }

    /// Builds the `COM_QUERY` payload for one of the proxy's own queries.
    pub(crate) fn query(&self, sql: &str) -> Vec<u8> {
        query(sql, self.has_attributes())
    }
}

/// Returns the statement id of a command that refers to a prepared statement.
pub(crate) fn statement_id(payload: &[u8]) -> Option<u32> {
    let [
        COM_STMT_EXECUTE..=COM_STMT_RESET | COM_STMT_FETCH,
        rest @ ..,
    ] = payload
    else {
        return None;
    };
    Some(u32::from_le_bytes(*rest.first_chunk()?))
}

/// Scanner for the part of a long statement that is not stored. That part is usually data, but is
/// searched for `;`, `:=` and `GET_LOCK`, which may indicate a change of session state.
#[derive(Debug, Default)]
pub(super) struct Rest {
    pub(super) is_there: bool,
    last: u64,
    pub(super) is_suspect: bool,
}

impl Rest {
    /// Scans more bytes, and returns whether anything suspect has been found so far.
    pub(super) fn look(&mut self, bytes: &[u8]) -> bool {
        const GET_LOCK: u64 = u64::from_be_bytes(*b"get_lock");
        const ASSIGN: u64 = u16::from_be_bytes(*b":=") as u64;
        for byte in bytes {
            self.last = self.last << 8 | u64::from(byte.to_ascii_lowercase());
            let ends = *byte == b';' || self.last & 0xffff == ASSIGN || self.last == GET_LOCK;
            self.is_suspect |= ends;
        }
        self.is_suspect
    }
}
