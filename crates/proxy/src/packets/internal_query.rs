//! Runs the proxy's own commands on a client's backend connection. The client never sees their
//! responses.

use std::io::{ErrorKind, Result};

use quorate_net::BoxIo;

use crate::packets::frames::{HEADER_BYTES, is_continued, message, packet, read_frame, write};
use crate::packets::response::{ExpectedPacket, lenenc_bytes};

/// Sends a command and returns the payload of the first response packet.
pub(crate) async fn send_command(server: &mut BoxIo, command: &[u8]) -> Result<Vec<u8>> {
    write(server, &message(0, command)).await?;
    read_payload(server).await
}

/// Reads the next packet's payload. Fails if the server closes the connection instead.
pub(crate) async fn read_payload(server: &mut BoxIo) -> Result<Vec<u8>> {
    let frame = read_frame(server).await?;
    Ok(frame
        .ok_or(ErrorKind::UnexpectedEof)?
        .split_off(HEADER_BYTES))
}

/// The values of a text protocol row, with `None` for `NULL`.
pub(crate) type TextRow = Vec<Option<Vec<u8>>>;

/// Runs a query and returns its last row (empty if there are no rows), or the server's error
/// packet.
pub(crate) async fn query_row(
    server: &mut BoxIo,
    query: &[u8],
    capabilities: u32,
) -> Result<std::result::Result<TextRow, Vec<u8>>> {
    write(server, &packet(0, query)).await?;
    read_row(server, capabilities).await
}

/// Reads the response to a query that was already sent. See [`query_row`].
pub(crate) async fn read_row(
    server: &mut BoxIo,
    capabilities: u32,
) -> Result<std::result::Result<TextRow, Vec<u8>>> {
    let mut expected = ExpectedPacket::Result;
    let mut row = TextRow::new();
    loop {
        let payload = read_payload(server).await?;
        // Skip the rest of a row of 16 MiB or more, whose bytes can look like any kind of packet.
        // The values that do not fit in its first packet are missing from the result.
        let mut has_more = is_continued(&payload);
        while has_more {
            has_more = is_continued(&read_payload(server).await?);
        }
        let after = expected.after_packet(&payload, payload.len() as u32, capabilities);
        match after {
            ExpectedPacket::Command => return Ok(Ok(row)),
            ExpectedPacket::CommandOrClose => return Ok(Err(payload)),
            ExpectedPacket::Rows if expected == ExpectedPacket::Rows => row = parse_row(&payload),
            _ => {}
        }
        expected = after;
    }
}

fn parse_row(mut payload: &[u8]) -> TextRow {
    const NULL: u8 = 0xfb;
    let mut row = TextRow::new();
    loop {
        let (value, rest) = match (payload.strip_prefix(&[NULL]), lenenc_bytes(payload)) {
            (Some(rest), _) => (None, rest),
            (None, Some((value, rest))) => (Some(value.to_vec()), rest),
            (None, None) => return row,
        };
        row.push(value);
        payload = rest;
    }
}
