//! A MySQL packet that the demo's balancer inspects, and forwards unchanged.

use std::io;

use quorate_mysql_wire::ServerError;
use tokio::io::{AsyncRead, AsyncReadExt};

const HEADER_BYTES: usize = 4;

/// A header and its payload of at most 16 MiB.
pub(super) struct RawPacket(Vec<u8>);

impl RawPacket {
    /// Reads exactly one packet, so that a TLS handshake can follow.
    pub(super) async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let header = from.read_u32_le().await?;
        let mut bytes = vec![0; HEADER_BYTES + (header & 0xff_ffff) as usize];
        bytes[..HEADER_BYTES].copy_from_slice(&header.to_le_bytes());
        from.read_exact(&mut bytes[HEADER_BYTES..]).await?;
        Ok(Self(bytes))
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    fn payload(&self) -> &[u8] {
        &self.0[HEADER_BYTES..]
    }

    /// Parses a server's error. No other message of a server starts with 0xff.
    pub(super) fn error(&self) -> Option<ServerError> {
        let payload = Some(self.payload()).filter(|payload| payload.starts_with(&[0xff]))?;
        ServerError::parse(&payload.to_vec().into()).ok()
    }
}
