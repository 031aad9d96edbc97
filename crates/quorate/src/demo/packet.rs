//! A MySQL packet that the demo's balancer inspects, and forwards unchanged.

use std::io;

use quorate_mysql_wire::ServerError;
use tokio::io::{AsyncRead, AsyncReadExt};

pub(super) const COM_QUIT: u8 = 0x01;
pub(super) const COM_QUERY: u8 = 0x03;
pub(super) const COM_STMT_PREPARE: u8 = 0x16;
pub(super) const COM_STMT_EXECUTE: u8 = 0x17;
pub(super) const COM_STMT_SEND_LONG_DATA: u8 = 0x18;
pub(super) const COM_STMT_CLOSE: u8 = 0x19;

const HEADER_BYTES: usize = 4;
const PAYLOAD_BYTES_MAX: usize = 0xff_ffff;
const CLIENT_SSL: u32 = 1 << 11;
const CLIENT_DEPRECATE_EOF: u32 = 1 << 24;
const SERVER_STATUS_IN_TRANS: u8 = 1;
const SERVER_MORE_RESULTS_EXISTS: u8 = 8;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct OkResponse {
    pub(super) has_changed_rows: bool,
    pub(super) is_in_transaction: bool,
    pub(super) has_more_results: bool,
}

/// A header and its payload of at most 16 MiB.
pub(super) struct RawPacket(Vec<u8>);

impl RawPacket {
    /// Reads exactly one packet, so that a TLS handshake can follow.
    pub(super) async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let header = from.read_u32_le().await?;
        let mut bytes = vec![0; HEADER_BYTES + (header as usize & PAYLOAD_BYTES_MAX)];
        bytes[..HEADER_BYTES].copy_from_slice(&header.to_le_bytes());
        from.read_exact(&mut bytes[HEADER_BYTES..]).await?;
        Ok(Self(bytes))
    }

    pub(super) fn from_bytes(bytes: Vec<u8>) -> Option<Self> {
        (bytes.len() >= HEADER_BYTES).then_some(Self(bytes))
    }

    pub(super) fn sequence(&self) -> u8 {
        self.0[HEADER_BYTES - 1]
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    fn payload(&self) -> &[u8] {
        &self.0[HEADER_BYTES..]
    }

    /// Returns whether the next packet belongs to the same message.
    pub(super) fn is_continued(&self) -> bool {
        self.payload().len() == PAYLOAD_BYTES_MAX
    }

    fn has_capability(&self, flag: u32) -> bool {
        let flags = self.payload().first_chunk();
        flags.is_some_and(|flags| u32::from_le_bytes(*flags) & flag != 0)
    }

    /// Returns whether a client's first packet requests TLS.
    pub(super) fn requests_tls(&self) -> bool {
        self.has_capability(CLIENT_SSL)
    }

    /// Returns whether a client's first packet declines the EOF packet after column definitions.
    pub(super) fn declines_eof(&self) -> bool {
        self.has_capability(CLIENT_DEPRECATE_EOF)
    }

    /// Returns the id in a command for a prepared statement, or in the response to its preparation.
    pub(super) fn statement_id(&self) -> Option<u32> {
        Some(u32::from_le_bytes(*self.payload().get(1..)?.first_chunk()?))
    }

    /// Returns whether the response to `LOAD DATA LOCAL` asks for the file.
    pub(super) fn requests_file(&self) -> bool {
        self.payload().starts_with(&[0xfb])
    }

    /// Parses an EOF packet within a result set, and returns whether further results follow.
    pub(super) fn eof_announces_results(&self, has_ok_format: bool) -> Option<bool> {
        let fields = self.payload().strip_prefix(&[0xfe]);
        let fields = fields.filter(|_| !self.is_continued())?;
        let status = match has_ok_format {
            true => skip_number(skip_number(fields)?)?.first(),
            false => fields.get(2),
        };
        Some(status? & SERVER_MORE_RESULTS_EXISTS != 0)
    }

    /// Returns the code of the command that a client's packet begins.
    pub(super) fn command(&self) -> Option<u8> {
        self.payload()
            .first()
            .copied()
            .filter(|_| self.sequence() == 0)
    }

    /// Returns the text of a command, without the empty list of query attributes that some clients send.
    pub(super) fn query(&self) -> &[u8] {
        let text = self.payload().get(1..).unwrap_or_default();
        text.strip_prefix(&[0, 1]).unwrap_or(text)
    }

    /// Parses the first packet of the response to a statement.
    pub(super) fn ok(&self) -> Option<OkResponse> {
        let rows = self.payload().strip_prefix(&[0])?;
        let status = skip_number(skip_number(rows)?)?.first()?;
        Some(OkResponse {
            has_changed_rows: rows[0] != 0,
            is_in_transaction: status & SERVER_STATUS_IN_TRANS != 0,
            has_more_results: status & SERVER_MORE_RESULTS_EXISTS != 0,
        })
    }

    /// Parses a server's error. No other message of a server starts with 0xff.
    pub(super) fn error(&self) -> Option<ServerError> {
        let payload = Some(self.payload()).filter(|payload| payload.starts_with(&[0xff]))?;
        ServerError::parse(&payload.to_vec().into()).ok()
    }
}

/// Returns the bytes after a length-encoded integer.
fn skip_number(bytes: &[u8]) -> Option<&[u8]> {
    let len = match bytes.first()? {
        0xfc => 3,
        0xfd => 4,
        0xfe => 9,
        _ => 1,
    };
    bytes.get(len..)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ok_only_with_its_status() {
        let bytes = [8, 0, 0, 1, 0, 0xfc, 0, 1, 0xfc, 0, 2, 3];
        let expected = OkResponse {
            has_changed_rows: true,
            is_in_transaction: true,
            has_more_results: false,
        };
        assert_eq!(RawPacket(bytes.to_vec()).ok(), Some(expected));
        for len in HEADER_BYTES..bytes.len() {
            assert_eq!(RawPacket(bytes[..len].to_vec()).ok(), None);
        }
    }
}
