//! Single packets of a login, for those who stand between a client and mysqld.

use std::io::{ErrorKind, Result};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::packets::answer::LENGTH_MAX;
use crate::packets::framing::COMPRESSION;
use crate::packets::protocol::COM_QUERY;

/// Each step of a login may take so long. mysqld has the same bound, `connect_timeout`.
pub(crate) const STEP_MAX: Duration = Duration::from_secs(10);

pub(crate) const HEADER_BYTES: usize = 4;
/// Twice what the longest names, password and attributes take.
pub(crate) const LOGIN_BYTES_MAX: u32 = 256 << 10;

/// All of it, also what a TLS stream would hold back.
pub(crate) async fn write(io: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> Result<()> {
    io.write_all(bytes).await?;
    io.flush().await
}

/// The length of the payload, by a packet's first three bytes. None if they are not there yet.
pub(crate) fn payload_length(packet: &[u8]) -> Option<u32> {
    let [l0, l1, l2] = *packet.first_chunk()?;
    Some(u32::from_le_bytes([l0, l1, l2, 0]))
}

/// Puts a payload that fits one packet into it.
pub(crate) fn packet(sequence: u8, payload: &[u8]) -> Vec<u8> {
    let mut packet = (payload.len() as u32).to_le_bytes().to_vec();
    packet[HEADER_BYTES - 1] = sequence;
    packet.extend_from_slice(payload);
    packet
}

/// The payload of a query of ours, in a session whose queries may have attributes in front.
pub(crate) fn query(sql: impl AsRef<[u8]>, has_attributes: bool) -> Vec<u8> {
    let mut payload = vec![COM_QUERY];
    if has_attributes {
        // None, in one set.
        payload.extend([0, 1]);
    }
    payload.extend(sql.as_ref());
    payload
}

/// One packet with its header; none at the end. Nothing behind it is read.
pub(crate) async fn read_frame(io: &mut (impl AsyncRead + Unpin)) -> Result<Option<Vec<u8>>> {
    read_frame_up_to(LENGTH_MAX, io).await
}

/// A packet of somebody who has not logged in yet, and may fill no memory.
pub(crate) async fn read_login(io: &mut (impl AsyncRead + Unpin)) -> Result<Option<Vec<u8>>> {
    read_frame_up_to(LOGIN_BYTES_MAX, io).await
}

async fn read_frame_up_to(
    longest: u32,
    io: &mut (impl AsyncRead + Unpin),
) -> Result<Option<Vec<u8>>> {
    let mut frame = vec![0; HEADER_BYTES];
    if io.read(&mut frame[..1]).await? == 0 {
        return Ok(None);
    }
    io.read_exact(&mut frame[1..]).await?;
    let length = u32::from_le_bytes([frame[0], frame[1], frame[2], 0]);
    if length > longest {
        return Err(ErrorKind::InvalidData.into());
    }
    // Grows with what comes, not with what is announced.
    let read = io.take(length.into()).read_to_end(&mut frame).await?;
    if read < length as usize {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok(Some(frame))
}

/// What a client asks for; nothing that it was not offered.
pub(crate) fn capabilities(login: &[u8]) -> Result<u32> {
    let first = login.get(HEADER_BYTES..).and_then(<[u8]>::first_chunk);
    let asked = u32::from_le_bytes(*first.ok_or(ErrorKind::InvalidData)?);
    match asked & COMPRESSION {
        0 => Ok(asked),
        _ => Err(ErrorKind::InvalidData.into()),
    }
}
