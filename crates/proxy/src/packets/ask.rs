//! What a port itself says to a server: the client hears nothing of it.

use std::io::{ErrorKind, Result};
use std::str::FromStr;

use quorate_net::BoxIo;

use crate::packets::answer::{Expected, counted};
use crate::packets::frames::{HEADER_BYTES, packet, read_frame, write};

/// The first packet of the answer to a command, without its header.
pub(crate) async fn say(server: &mut BoxIo, command: &[u8]) -> Result<Vec<u8>> {
    write(server, &packet(0, command)).await?;
    next(server).await
}

/// The next packet, which has to come.
pub(crate) async fn next(server: &mut BoxIo) -> Result<Vec<u8>> {
    let frame = read_frame(server).await?;
    Ok(frame
        .ok_or(ErrorKind::UnexpectedEof)?
        .split_off(HEADER_BYTES))
}

/// The first column of the last row that a query gives, if it can be read. Reads the whole answer.
pub(crate) async fn ask<T: FromStr>(
    server: &mut BoxIo,
    query: &[u8],
    capabilities: u32,
) -> Result<Option<T>> {
    let row = ask_row(server, query, capabilities)
        .await?
        .unwrap_or_default();
    let first = row.into_iter().next().flatten();
    Ok(first.and_then(|value| str::from_utf8(&value).ok()?.parse().ok()))
}

/// Values of a row, of which some may be NULL.
pub(crate) type Row = Vec<Option<Vec<u8>>>;

/// The last row that a query gives, which is empty if there is none; or the server's error packet.
pub(crate) async fn ask_row(
    server: &mut BoxIo,
    query: &[u8],
    capabilities: u32,
) -> Result<std::result::Result<Row, Vec<u8>>> {
    write(server, &packet(0, query)).await?;
    let mut expected = Expected::Result;
    let mut row = Row::new();
    loop {
        let payload = next(server).await?;
        let after = expected.after_packet(&payload, payload.len() as u32, capabilities);
        match after {
            Expected::Command => return Ok(Ok(row)),
            Expected::Nothing => return Ok(Err(payload)),
            Expected::Rows if expected == Expected::Rows => row = values(&payload),
            _ => {}
        }
        expected = after;
    }
}

fn values(mut payload: &[u8]) -> Row {
    const NULL: u8 = 0xfb;
    let mut row = Row::new();
    loop {
        let (value, rest) = match (payload.strip_prefix(&[NULL]), counted(payload)) {
            (Some(rest), _) => (None, rest),
            (None, Some((value, rest))) => (Some(value.to_vec()), rest),
            (None, None) => return row,
        };
        row.push(value);
        payload = rest;
    }
}
