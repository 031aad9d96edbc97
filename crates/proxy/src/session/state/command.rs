//! The last command of a session: what it says, and what can have become of it.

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
    /// Of the last command.
    pub(crate) fn reading(&self) -> &Reading {
        &self.reading
    }

    /// What can have become of the last command, if its answer never came.
    pub(crate) fn fate(&self) -> Fate {
        self.reading.fate
    }

    /// Reads a command, as the server will understand it now.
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

    /// Of the command that comes next, if it was read already.
    pub(crate) fn reads_next(&mut self, next: Option<Arc<Reading>>) {
        self.next = next;
    }

    /// Whether the text of a command may matter before it is sent.
    pub(crate) fn is_in_doubt(&self) -> bool {
        let has_found = self.found_rows == FoundRows::Here;
        self.is_due() || self.is_unsure || !has_found || self.insert_id.is_behind()
    }

    pub(crate) fn last_command(&self) -> Option<u8> {
        self.command.first().copied()
    }

    /// The last command, if it is kept as a whole.
    pub(crate) fn whole_command(&self) -> Option<&[u8]> {
        (!self.rest.is_there).then_some(&self.command)
    }

    /// The last command goes to another server.
    pub(crate) fn repeats(&mut self) {
        self.is_repeated = true;
    }

    /// Whether another server may get the last command, though the one that is lost had it. A write may have waited for
    /// a lock that another session held there. One that brings its server down would do so with all.
    pub(crate) fn may_be_repeated(&self) -> bool {
        let Reading {
            only_reads, leaves, ..
        } = &*self.reading;
        let writes = !only_reads && !matches!(leaves, Leaves::Setting(_));
        !self.is_repeated && !writes && self.is_plain()
    }

    /// Whether the last command leaves nothing that is not understood.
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
            // Another server has other sessions by the ids that it names.
            && self.reading.kind != Kind::Kill
            && matches!(
                self.reading.leaves,
                Leaves::Nothing | Leaves::Setting(_) | Leaves::Held(Held::GivesBack(..))
            )
    }

    /// The text that a command executes, by its payload. None if it has attributes, or executes none.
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

    /// Whether a backslash hides the next character of a string.
    pub(crate) fn escapes(&self) -> bool {
        self.status & SERVER_STATUS_NO_BACKSLASH_ESCAPES == 0
    }

    /// The last command is about to be executed, and may run one of these.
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

    /// The payload of a query of ours.
    pub(crate) fn query(&self, sql: &str) -> Vec<u8> {
        query(sql, self.has_attributes())
    }
}

/// Of a command about a prepared statement.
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

/// What follows the part of a statement that is kept: it may be data, which is searched for what could matter.
#[derive(Debug, Default)]
pub(super) struct Rest {
    pub(super) is_there: bool,
    last: u64,
    pub(super) is_suspect: bool,
}

impl Rest {
    /// Whether anything did so far.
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
