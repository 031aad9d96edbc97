//! Prepared statements after a move: the client goes on with the ids that it knows, and each statement is prepared
//! anew before it is used.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Error, ErrorKind, Result};

use quorate_net::BoxIo;

use super::{Carried, Over, Passed};
use crate::packets::answer::{Expected, LENGTH_MAX};
use crate::packets::ask::next;
use crate::packets::frames::{HEADER_BYTES, packet, read_frame, write};
use crate::packets::protocol::{
    COM_STMT_CLOSE, COM_STMT_EXECUTE, COM_STMT_FETCH, COM_STMT_PREPARE,
};
use crate::session::state::{Prepared, SessionState, statement_id};

/// No server gives this id to a statement.
const NO_STATEMENT: u32 = 0;

/// Ids at this server by those of the client. Without any from before the move they are the same.
#[derive(Debug, Default)]
pub(super) struct Translation {
    is_on: bool,
    ids: BTreeMap<u32, u32>,
    /// The server knows the types of their parameters.
    typed: BTreeSet<u32>,
}

impl Translation {
    /// `last` is the highest id that the client was given.
    pub(super) fn after_move(last: u32) -> Self {
        Self {
            is_on: last != 0,
            ..Self::default()
        }
    }

    /// Translates for a server that the client knows nothing of.
    pub(super) fn of_another() -> Self {
        Self {
            is_on: true,
            ..Self::default()
        }
    }

    pub(super) fn knows(&self, id: u32) -> bool {
        self.ids.contains_key(&id)
    }

    /// Whether a command has to be changed. Asked for every command.
    pub(super) fn concerns(&self, payload: &[u8]) -> bool {
        self.is_on
            && payload.first().is_some_and(|command| {
                *command == COM_STMT_PREPARE
                    || (COM_STMT_EXECUTE..=COM_STMT_FETCH).contains(command)
            })
    }

    /// The command as the server behind `io` understands it; none if it has no use for it.
    pub(super) async fn translate(
        &mut self,
        io: &mut BoxIo,
        state: &SessionState,
        command: &[u8],
    ) -> Result<Option<Vec<u8>>> {
        let payload = &command[HEADER_BYTES..];
        let Some(id) = statement_id(payload).filter(|_| self.concerns(payload)) else {
            return Ok(Some(command.to_vec()));
        };
        let kind = payload[0];
        let own = match self.ids.get(&id).copied() {
            Some(own) => own,
            None if kind == COM_STMT_CLOSE => return Ok(None),
            None if state.prepared().contains_key(&id) && !state.means_the_same(id) => {
                return Err(Error::other(
                    "a statement that was prepared in another schema or with other settings",
                ));
            }
            None => match state.prepared().get(&id) {
                Some(prepared) => self.prepare(io, state.capabilities(), id, prepared).await?,
                // It says so itself, unless that is its own id of another one.
                None if self.ids.values().all(|own| *own != id) => {
                    return Ok(Some(command.to_vec()));
                }
                None => NO_STATEMENT,
            },
        };
        let mut payload = payload.to_vec();
        if kind == COM_STMT_EXECUTE
            && self.typed.insert(id)
            && let Some(prepared) = state.prepared().get(&id)
        {
            payload = prepared.with_types(&payload, state.has_attributes());
            if prepared.needs_its_server(&payload, state.has_attributes()) {
                self.typed.remove(&id);
                return Err(Error::other("a parameter that was a number before"));
            }
        }
        if kind == COM_STMT_CLOSE {
            self.ids.remove(&id);
        }
        payload[1..5].copy_from_slice(&own.to_le_bytes());
        if payload.len() >= LENGTH_MAX as usize && payload.len() != command.len() - HEADER_BYTES {
            return Err(Error::new(
                ErrorKind::InvalidData,
                "a value is too long to be sent again",
            ));
        }
        Ok(Some(packet(0, &payload)))
    }

    async fn prepare(
        &mut self,
        io: &mut BoxIo,
        capabilities: u32,
        id: u32,
        prepared: &Prepared,
    ) -> Result<u32> {
        write(io, &packet(0, &prepared.command)).await?;
        let mut expected = Expected::Prepared;
        let mut own = None;
        while !expected.is_over() {
            let payload = next(io).await?;
            if let (Expected::Prepared, [0, i0, i1, i2, i3, counts @ ..]) = (expected, &*payload) {
                let same = counts.starts_with(&prepared.counts);
                own = same.then(|| u32::from_le_bytes([*i0, *i1, *i2, *i3]));
            }
            expected = expected.after_packet(&payload, payload.len() as u32, capabilities);
        }
        let changed =
            || Error::other("a prepared statement means something else at the new primary");
        let own = own.ok_or_else(changed)?;
        self.ids.insert(id, own);
        Ok(own)
    }
}

impl Carried<'_> {
    /// The command as this server understands it; none if it has no use for it.
    pub(super) async fn for_this_server(&mut self, command: &[u8]) -> Result<Option<Vec<u8>>> {
        let (state, ids) = (&self.followed.state, &mut self.followed.statements);
        ids.translate(&mut self.server.io, state, command).await
    }

    /// Passes the first packet of the answer to a COM_STMT_PREPARE on, with an id that is new to the client.
    pub(super) async fn pass_new_id(&mut self) -> std::result::Result<Passed, Over> {
        let Ok(Some(mut answer)) = read_frame(&mut self.server.io).await else {
            return Ok(Passed::Lost);
        };
        if let [0, i0, i1, i2, i3, ..] = answer[HEADER_BYTES..] {
            let own = u32::from_le_bytes([i0, i1, i2, i3]);
            let id = self.followed.state.last_prepared().wrapping_add(1);
            self.followed.statements.ids.insert(id, own);
            self.followed.statements.typed.insert(id);
            answer[HEADER_BYTES + 1..][..4].copy_from_slice(&id.to_le_bytes());
        }
        self.tell(&answer).await?;
        Ok(Passed::On)
    }
}
