//! The exchange in which a node authorizes a standalone proxy's online schema change.
//!
//! The proxy logs in to the node's port with a connection attribute, and sends the client's statement. The node's session
//! checks it as usual, but responds with a signed ticket instead of starting the change. Its responses are error packets
//! with an SQLSTATE that MySQL does not use.

use bytes::Bytes;
use quorate_mysql_wire::{HandshakeResponse, ServerError};

const ATTRIBUTE: &str = "_quorate_alter_ticket";
const CLIENT_CONNECT_ATTRS: u32 = 1 << 20;
const TICKET_STATE: &str = "QT001";
const PLAIN_STATE: &str = "QT002";

#[derive(Debug, PartialEq, Eq)]
pub(super) enum AlterAuthorization {
    Ticket(String),
    /// The client's own session is to execute the statement, for this reason.
    Plain(String),
    /// The payload of the response for the client. A node of release 0.4.0 sends it after it has run the change itself.
    Final(Vec<u8>),
}

impl AlterAuthorization {
    pub(super) fn request_in(login: &mut HandshakeResponse) {
        login.capabilities |= CLIENT_CONNECT_ATTRS;
        login
            .attributes
            .push((ATTRIBUTE.to_owned(), "1".to_owned()));
    }

    pub(super) fn is_requested_in(login: &HandshakeResponse) -> bool {
        login.attributes.iter().any(|(name, _)| name == ATTRIBUTE)
    }

    pub(super) fn into_payload(self) -> Vec<u8> {
        let (state, text) = match self {
            Self::Ticket(ticket) => (TICKET_STATE, ticket),
            Self::Plain(reason) => (PLAIN_STATE, reason),
            Self::Final(payload) => return payload,
        };
        ServerError::new(ServerError::UNKNOWN_ERROR, state, text).to_payload()
    }

    pub(super) fn parse(payload: Vec<u8>) -> Self {
        match ServerError::parse(&Bytes::copy_from_slice(&payload)) {
            Ok(error) if error.state == TICKET_STATE => Self::Ticket(error.message),
            Ok(error) if error.state == PLAIN_STATE => Self::Plain(error.message),
            _ => Self::Final(payload),
        }
    }
}
