//! The ERR packet, with which a MySQL server reports an error.

use bytes::{BufMut, Bytes};

use crate::cursor::{Cursor, ParseError, lossy_string};

/// Maximum length of an error message. MySQL clients use a 512-byte buffer, which includes the
/// terminator.
const MESSAGE_BYTES_MAX: usize = 511;

/// An error reported by a MySQL server in an ERR packet. Only `message` has the values that it may quote.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} (error {code}, {state})", quorate_types::without_values(.message))]
pub struct ServerError {
    pub code: u16,
    /// The five-character SQLSTATE, or `HY000` if the server sent none.
    pub state: String,
    pub message: String,
}

impl ServerError {
    pub const ACCESS_DENIED: u16 = 1045;
    pub const UNKNOWN_COMMAND: u16 = 1047;
    pub const SERVER_SHUTDOWN: u16 = 1053;
    pub const UNKNOWN_ERROR: u16 = 1105;
    pub const UNKNOWN_SYSTEM_VARIABLE: u16 = 1193;
    pub const LOCK_WAIT_TIMEOUT: u16 = 1205;
    pub const FATAL_BINLOG_READ: u16 = 1236;
    pub const INTERRUPTED: u16 = 1317;
    /// The login errors that concern only one account: access denied, plugin not loaded, password
    /// expired and account locked. MySQL 8.4 reports either of the first two for a missing account.
    pub const LOGIN_REFUSED_CODES: [u16; 4] = [Self::ACCESS_DENIED, 1524, 1862, 3118];

    #[must_use]
    pub fn new(code: u16, state: &str, message: impl Into<String>) -> Self {
        Self {
            code,
            state: state.to_owned(),
            message: message.into(),
        }
    }

    /// Encodes the ERR packet payload with its SQLSTATE, as clients expect once they have sent the
    /// handshake response.
    #[must_use]
    pub fn to_payload(&self) -> Vec<u8> {
        self.payload(&format!("#{:0<5.5}", self.state))
    }

    /// Encodes a complete ERR packet, including its header, to send instead of the greeting. No
    /// capabilities have been negotiated yet, so it has no SQLSTATE.
    #[must_use]
    pub fn to_frame_before_handshake(&self) -> Bytes {
        let payload = self.payload("");
        let mut out = Vec::new();
        out.put_uint_le(payload.len() as u64, 3);
        out.put_u8(0);
        out.put_slice(&payload);
        out.into()
    }

    fn payload(&self, state: &str) -> Vec<u8> {
        let mut end = self.message.len().min(MESSAGE_BYTES_MAX);
        while !self.message.is_char_boundary(end) {
            end -= 1;
        }
        let mut out = vec![0xff];
        out.put_u16_le(self.code);
        out.put_slice(state.as_bytes());
        out.put_slice(&self.message.as_bytes()[..end]);
        out
    }

    /// Parses the payload of an ERR packet.
    ///
    /// # Errors
    /// If the payload is not a valid ERR packet.
    pub fn parse(packet: &Bytes) -> Result<Self, ParseError> {
        let mut cursor = Cursor::new(packet, "ERR packet");
        if cursor.u8()? != 0xff {
            return Err(cursor.error());
        }
        let code = cursor.u16()?;
        let state = if cursor.peek() == Some(b'#') {
            cursor.u8()?;
            lossy_string(&cursor.bytes(5)?)
        } else {
            "HY000".to_owned()
        };
        Ok(Self {
            code,
            state,
            message: lossy_string(&cursor.rest()),
        })
    }
}
