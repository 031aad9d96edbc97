//! Records prepared statements, with everything that is needed to prepare and execute them on
//! another server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{SessionState, statement_id};
use crate::packets::answer::{counted, integer};
use crate::packets::protocol::{COM_STMT_EXECUTE, HEADER_OK};
use crate::sql::held::Held;
use crate::sql::pin_reason::PinReason;
use crate::sql::reading::{Leaves, Reading};

/// Length of the fixed part of `COM_STMT_EXECUTE`: command byte, statement id, flags and iteration
/// count.
const FRONT_BYTES: usize = 1 + 4 + 1 + 4;
const PARAMETER_COUNT_AVAILABLE: u8 = 8;

/// The raw parameter type block of a `COM_STMT_EXECUTE`, and the type code of each parameter.
type Types<'p> = (&'p [u8], Vec<u8>);

/// A statement that the client has prepared.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Prepared {
    /// The payload of the `COM_STMT_PREPARE` command.
    pub(crate) command: Vec<u8>,
    pub(super) reading: Arc<Reading>,
    /// The column count and the parameter count, as encoded in the server's response.
    pub(crate) counts: [u8; 4],
    /// The last parameter type block, including the flag byte that announces it. Clients usually
    /// send it only once.
    pub(super) types: Vec<u8>,
    /// Positions of the parameters that have been bound as a number. From then on, the server
    /// converts any string in that position to a number.
    numbers: BTreeSet<usize>,
    /// State of this statement that exists only on the current server, such as long parameter data
    /// or an open cursor.
    pub(super) state: Option<PinReason>,
    /// Hash of the settings that affected the meaning of the statement when it was prepared.
    pub(super) meaning: u64,
}

impl Prepared {
    fn parameters(&self) -> u16 {
        u16::from_le_bytes([self.counts[2], self.counts[3]])
    }

    /// Returns the offset of the `COM_STMT_EXECUTE` flag that announces parameter types, and the
    /// number of parameters.
    fn types_at(&self, payload: &[u8], has_attributes: bool) -> Option<(usize, usize)> {
        let counts = payload.get(5)? & PARAMETER_COUNT_AVAILABLE != 0;
        if self.parameters() == 0 && !(has_attributes && counts) {
            return None;
        }
        let rest = payload.get(FRONT_BYTES..)?;
        let (count, rest) = match has_attributes {
            true => integer(rest)?,
            false => (self.parameters().into(), rest),
        };
        let count = usize::try_from(count).ok().filter(|count| *count > 0)?;
        let is_null = count.div_ceil(8);
        (is_null < rest.len()).then_some((payload.len() - rest.len() + is_null, count))
    }

    /// Records the parameter types of a `COM_STMT_EXECUTE` command.
    pub(super) fn executes(&mut self, payload: &[u8], has_attributes: bool) {
        self.state = None;
        match self.types_of(payload, has_attributes) {
            Some(Ok((types, all))) => {
                let numbers = all.iter().enumerate().filter(|(_, kind)| is_number(**kind));
                self.numbers.extend(numbers.map(|(at, _)| at));
                self.types = types.to_vec();
            }
            Some(Err(())) => self.state = Some(PinReason::TooManyParameters),
            None => {}
        }
    }

    /// Returns whether the command binds a string to a parameter that was numeric before. Only the
    /// server that saw the earlier execution would convert it to a number.
    pub(crate) fn needs_its_server(&self, payload: &[u8], has_attributes: bool) -> bool {
        let Some(Ok((_, all))) = self.types_of(payload, has_attributes) else {
            return false;
        };
        let is_text = |at: &usize| all.get(*at).is_some_and(|kind| is_text(*kind));
        self.numbers.iter().any(is_text)
    }

    /// Parses the parameter types of a command. Returns `None` if it has none, and an error if they
    /// are truncated.
    fn types_of<'p>(
        &self,
        payload: &'p [u8],
        has_attributes: bool,
    ) -> Option<Result<Types<'p>, ()>> {
        let (at, count) = self.types_at(payload, has_attributes)?;
        if payload[at] == 0 {
            return None;
        }
        let mut rest = &payload[at + 1..];
        let mut all = Vec::new();
        for _ in 0..count {
            let after = rest.get(2..).and_then(|rest| match has_attributes {
                true => Some(counted(rest)?.1),
                false => Some(rest),
            });
            let Some(after) = after else {
                return Some(Err(()));
            };
            all.push(rest[0]);
            rest = after;
        }
        Some(Ok((&payload[at..payload.len() - rest.len()], all)))
    }

    /// Returns the command with the previously sent parameter types inserted, if it has none.
    pub(crate) fn with_types(&self, payload: &[u8], has_attributes: bool) -> Vec<u8> {
        match self.types_at(payload, has_attributes) {
            Some((at, _)) if payload[at] == 0 && !self.types.is_empty() => {
                [&payload[..at], &self.types, &payload[at + 1..]].concat()
            }
            _ => payload.to_vec(),
        }
    }
}

/// Returns whether a MySQL type code is an integer, floating-point or decimal type.
fn is_number(kind: u8) -> bool {
    matches!(kind, 0..=5 | 8 | 9 | 246)
}

fn is_text(kind: u8) -> bool {
    matches!(kind, 15 | 249..=254)
}

impl SessionState {
    pub(crate) fn prepared(&self) -> &BTreeMap<u32, Prepared> {
        &self.prepared
    }

    /// Records a new prepared statement from the first packet of the `COM_STMT_PREPARE` response.
    pub(super) fn note_prepared(&mut self, head: &[u8]) {
        let [HEADER_OK, i0, i1, i2, i3, c0, c1, p0, p1, ..] = *head else {
            return;
        };
        let reading = match (self.rest.is_suspect, self.command.get(1..)) {
            (false, Some(text)) => Arc::new(Reading::of(text, self.escapes())),
            _ => self.reading.clone(),
        };
        match &reading.leaves {
            Leaves::Setting(_) => self.state = Some(PinReason::PreparedSet),
            Leaves::Variables(_) => self.state = Some(PinReason::UserVariable),
            Leaves::ForNext(name) | Leaves::State(name) | Leaves::Held(Held::Takes(name, _)) => {
                self.state = Some(*name);
            }
            // `Multiple` cannot occur, because the server prepares only single statements.
            Leaves::Nothing | Leaves::Held(Held::GivesBack(..)) | Leaves::Each(_) => {}
        }
        let prepared = Prepared {
            command: self.command.clone(),
            reading,
            counts: [c0, c1, p0, p1],
            state: self
                .rest
                .is_there
                .then_some(PinReason::LongPreparedStatement),
            meaning: self.meaning(&self.command),
            ..Prepared::default()
        };
        let id = u32::from_le_bytes([i0, i1, i2, i3]);
        self.last_prepared = self.last_prepared.max(id);
        self.prepared.insert(id, prepared);
    }

    /// Returns the highest statement id that the client has ever received, or 0.
    pub(crate) fn last_prepared(&self) -> u32 {
        self.last_prepared
    }

    pub(super) fn note_executed(&mut self) {
        let id = statement_id(&self.command);
        let id = id.filter(|_| self.command.first() == Some(&COM_STMT_EXECUTE));
        let has_attributes = self.has_attributes();
        if let Some(prepared) = id.and_then(|id| self.prepared.get_mut(&id)) {
            prepared.executes(&self.command, has_attributes);
        }
    }

    /// Sets or clears the pin reason of the prepared statement that the last command refers to.
    pub(super) fn mark_statement(&mut self, state: Option<PinReason>) {
        let id = statement_id(&self.command);
        if let Some(prepared) = id.and_then(|id| self.prepared.get_mut(&id)) {
            prepared.state = state;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn statement() -> Prepared {
        Prepared {
            counts: [0, 0, 2, 0],
            ..Prepared::default()
        }
    }

    #[test]
    fn types_are_sent_again_where_the_client_leaves_them_out() {
        let front = [0x17, 5, 0, 0, 0, 0, 1, 0, 0, 0];
        let mut of = statement();
        of.executes(
            &[&front[..], &[0, 1, 8, 0, 3, 0x80], b"values"].concat(),
            false,
        );
        let without = [&front[..], &[1, 0], b"value"].concat();
        let with = [&front[..], &[1, 1, 8, 0, 3, 0x80], b"value"].concat();
        assert_eq!(of.with_types(&without, false), with);
        assert_eq!(of.with_types(&with, false), with);
    }

    /// Observed on a real server: after `v = ?` was executed with 10, executing it with 'one'
    /// compares numbers.
    #[test]
    fn a_text_in_the_place_of_a_number_needs_the_server_that_had_it() {
        let front = [0x17, 5, 0, 0, 0, 0, 1, 0, 0, 0, 0, 1];
        let numbers = [&front[..], &[8, 0, 8, 0], b"values"].concat();
        let texts = [&front[..], &[8, 0, 254, 0], b"values"].concat();
        let nulls = [&front[..], &[6, 0, 6, 0]].concat();
        let mut of = statement();
        assert!(!of.needs_its_server(&texts, false));
        of.executes(&texts, false);
        assert!(!of.needs_its_server(&texts, false));
        of.executes(&numbers, false);
        of.executes(&nulls, false);
        assert!(of.needs_its_server(&texts, false) && !of.needs_its_server(&numbers, false));
    }

    #[test]
    fn attributes_have_names() {
        let front = [0x17, 5, 0, 0, 0, 8, 1, 0, 0, 0];
        let mut of = statement();
        let types = [1, 8, 0, 0, 3, 0, 2, b'i', b'd'];
        of.executes(&[&front[..], &[2, 0], &types, b"values"].concat(), true);
        let without = [&front[..], &[2, 0, 0], b"value"].concat();
        let with = [&front[..], &[2, 0], &types, b"value"].concat();
        assert_eq!(of.with_types(&without, true), with);
    }

    #[test]
    fn a_cut_command_is_no_harm() {
        let whole = [
            0x17, 5, 0, 0, 0, 8, 1, 0, 0, 0, 2, 0, 1, 8, 0, 0, 3, 0, 2, b'i', b'd',
        ];
        for end in 0..whole.len() {
            for has_attributes in [false, true] {
                let mut of = statement();
                of.executes(&whole[..end], has_attributes);
                of.with_types(&whole[..end], has_attributes);
            }
        }
    }
}
