//! Translates the ids of prepared statements after a migration, and for replica sessions.
//!
//! The client keeps using the ids that it knows. Each statement is prepared again on the new server
//! before its first use there.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Error, ErrorKind, Result};

use quorate_net::BoxIo;

use super::error::PreparedStatementError;
use super::state::{PreparedStatement, SessionState, statement_id};
use crate::packets::frames::{HEADER_BYTES, packet, write};
use crate::packets::internal_query::read_payload;
use crate::packets::protocol::{COM_STMT_CLOSE, COM_STMT_EXECUTE};
use crate::packets::response::{ExpectedPacket, MAX_PAYLOAD_LENGTH};

/// A statement id that no server ever assigns.
const NO_STATEMENT: u32 = 0;

/// Maps the client's prepared statement ids to those of one backend session.
#[derive(Debug, Default)]
pub(super) struct StatementIdMap {
    ids: BTreeMap<u32, u32>,
    /// The client's ids of the statements whose parameter types the server has received.
    types_sent: BTreeSet<u32>,
}

/// Returns whether an error of a translation comes from the connection, in which case the command
/// was not sent. Any error but this module's own does, including those of TLS and of fresh reads.
pub(super) fn is_connection_error(error: &Error) -> bool {
    let cause = error.get_ref();
    !cause.is_some_and(|cause| cause.is::<PreparedStatementError>())
}

impl StatementIdMap {
    pub(super) fn contains(&self, id: u32) -> bool {
        self.ids.contains_key(&id)
    }

    /// Adds a statement that the client has just prepared on this server, and which therefore
    /// receives its parameter types from the client.
    pub(super) fn insert(&mut self, id: u32, server_id: u32) {
        self.ids.insert(id, server_id);
        self.types_sent.insert(id);
    }

    /// Rewrites a command with the statement id of the server at `io`, preparing the statement
    /// first if necessary. Returns `None` if the command closes a statement that this server has
    /// not prepared.
    pub(super) async fn translate(
        &mut self,
        io: &mut BoxIo,
        state: &SessionState,
        command: &[u8],
    ) -> Result<Option<Vec<u8>>> {
        let payload = &command[HEADER_BYTES..];
        let Some(id) = statement_id(payload) else {
            return Ok(Some(command.to_vec()));
        };
        let (kind, prepared, status) = (payload[0], state.prepared.get(id), &state.status);
        let server_id = match self.ids.get(&id).copied() {
            Some(server_id) => server_id,
            None if kind == COM_STMT_CLOSE => return Ok(None),
            None if prepared.is_some() && !state.has_same_meaning(id) => {
                return Err(Error::other(PreparedStatementError::ContextChanged));
            }
            None => match prepared {
                Some(prepared) => {
                    self.prepare(io, status.capabilities(), id, prepared)
                        .await?
                }
                // Let the server report the unknown id, unless it uses that id for another
                // statement.
                None if self.ids.values().all(|server_id| *server_id != id) => {
                    return Ok(Some(command.to_vec()));
                }
                None => NO_STATEMENT,
            },
        };
        let mut payload = payload.to_vec();
        if kind == COM_STMT_EXECUTE
            && self.types_sent.insert(id)
            && let Some(prepared) = prepared
        {
            payload = prepared.with_param_types(&payload, status.has_attributes());
            if prepared.needs_original_server(&payload, status.has_attributes()) {
                self.types_sent.remove(&id);
                return Err(Error::other(PreparedStatementError::ParameterTypeChanged));
            }
        }
        if kind == COM_STMT_CLOSE {
            self.ids.remove(&id);
        }
        payload[1..5].copy_from_slice(&server_id.to_le_bytes());
        if payload.len() >= MAX_PAYLOAD_LENGTH as usize
            && payload.len() != command.len() - HEADER_BYTES
        {
            return Err(Error::new(
                ErrorKind::InvalidData,
                PreparedStatementError::ParameterTooLong,
            ));
        }
        Ok(Some(packet(0, &payload)))
    }

    async fn prepare(
        &mut self,
        io: &mut BoxIo,
        capabilities: u32,
        id: u32,
        prepared: &PreparedStatement,
    ) -> Result<u32> {
        write(io, &packet(0, &prepared.command)).await?;
        let mut expected = ExpectedPacket::PrepareResponse;
        let mut server_id = None;
        while !expected.is_response_complete() {
            let payload = read_payload(io).await?;
            if let (ExpectedPacket::PrepareResponse, [0, i0, i1, i2, i3, counts @ ..]) =
                (expected, &*payload)
            {
                let same = counts.starts_with(&prepared.counts);
                server_id = same.then(|| u32::from_le_bytes([*i0, *i1, *i2, *i3]));
            }
            expected = expected.after_packet(&payload, payload.len() as u32, capabilities);
        }
        let changed = || Error::other(PreparedStatementError::DefinitionChanged);
        let server_id = server_id.ok_or_else(changed)?;
        self.ids.insert(id, server_id);
        Ok(server_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_with_message_can_come_from_connection() {
        let tls = Error::new(ErrorKind::UnexpectedEof, "closed without close_notify");
        assert!(is_connection_error(&tls));
        assert!(is_connection_error(&Error::from(ErrorKind::BrokenPipe)));
        let changed = Error::other(PreparedStatementError::DefinitionChanged);
        assert!(!is_connection_error(&changed));
    }
}
