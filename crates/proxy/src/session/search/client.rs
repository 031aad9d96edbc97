//! A client that parses its responses by itself, and panics at one that breaks the protocol.

use bytes::Bytes;
use quorate_mysql_wire::{CACHING_SHA2, Credential, HandshakeResponse, log_in_as_client};
use quorate_net::BoxIo;
use quorate_types::Secret;

use crate::packets::frames::{HEADER_BYTES, read_frame, write};
use crate::packets::protocol::{MIGRATION_CAPABILITIES, SERVER_STATUS_IN_TRANS};

/// Long passwords, protocol 4.1, transactions, secure connections, and authentication plugins.
pub(super) const CAPABILITIES: u32 = 1 | 1 << 9 | 1 << 13 | 1 << 15 | 1 << 19 | 1 << 21;
pub(super) const USER: &str = "app";
/// A user who may not kill the sessions of others.
pub(super) const UNPRIVILEGED_USER: &str = "guest";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Response {
    Ok {
        rows: u8,
        in_transaction: bool,
    },
    /// A result with this value in its only row.
    Count(usize),
    Prepared,
    Error {
        code: u16,
        text: String,
    },
    /// The connection was closed without an error packet.
    Closed,
}

pub(super) struct Client {
    io: BoxIo,
    pub(super) session_id: u32,
    is_classic: bool,
    /// The sequence id of the next packet of the response.
    sequence: u8,
    /// Whether a part of the current response has arrived.
    pub(super) has_partial_response: bool,
}

impl Client {
    /// Returns the text of the error if the login fails.
    pub(super) async fn log_in(
        io: BoxIo,
        user: &str,
        password: &str,
        is_classic: bool,
    ) -> Result<Self, String> {
        let login = HandshakeResponse {
            capabilities: CAPABILITIES
                | if is_classic {
                    0
                } else {
                    MIGRATION_CAPABILITIES
                },
            collation: 45,
            user: user.to_owned(),
            auth: Bytes::new(),
            database: None,
            plugin: CACHING_SHA2.to_owned(),
            attributes: Vec::new(),
        };
        let password = Credential::Password(Secret::new(password.to_owned()));
        let opened = log_in_as_client(io, &login, password, None).await;
        let (stream, greeting) = opened.map_err(|error| format!("{error:?}"))?;
        Ok(Self {
            io: stream.into_io().0,
            session_id: greeting.connection_id,
            is_classic,
            sequence: 1,
            has_partial_response: false,
        })
    }

    /// A failure shows in the next response.
    pub(super) async fn send(&mut self, bytes: &[u8]) {
        let _ = write(&mut self.io, bytes).await;
    }

    /// Reads a packet of a response, or returns the response with which that ends early.
    async fn read(&mut self) -> Result<Vec<u8>, Response> {
        let mut frame = read_frame(&mut self.io)
            .await
            .ok()
            .flatten()
            .ok_or(Response::Closed)?;
        assert_eq!(frame[HEADER_BYTES - 1], self.sequence, "wrong sequence id");
        self.sequence += 1;
        match frame.split_off(HEADER_BYTES) {
            payload if payload[0] == 0xff => Err(Response::Error {
                code: u16::from_le_bytes([payload[1], payload[2]]),
                text: String::from_utf8_lossy(&payload[3..]).into_owned(),
            }),
            payload => Ok(payload),
        }
    }

    /// Reads one column definition, and the EOF packet that follows it for a classic client.
    async fn read_column(&mut self) -> Result<(), Response> {
        self.has_partial_response = true;
        assert!(self.read().await?.starts_with(b"\x03def"));
        if self.is_classic {
            assert_eq!(self.read().await?[0], 0xfe);
        }
        Ok(())
    }

    pub(super) async fn read_response(&mut self) -> Response {
        (self.sequence, self.has_partial_response) = (1, false);
        let complete = async {
            Ok(match self.read().await?[..] {
                // Only the response to `COM_STMT_PREPARE` has this length.
                ref first @ [0, ..] if first.len() == 12 => {
                    self.read_column().await?;
                    Response::Prepared
                }
                [0, rows, _, status, ..] => Response::Ok {
                    rows,
                    in_transaction: u16::from(status) & SERVER_STATUS_IN_TRANS != 0,
                },
                [1] => {
                    self.read_column().await?;
                    let row = self.read().await?;
                    assert_eq!(self.read().await?[0], 0xfe);
                    Response::Count(str::from_utf8(&row[1..]).unwrap().parse().unwrap())
                }
                ref other => panic!("malformed response {other:?}"),
            })
        };
        complete.await.unwrap_or_else(|early| early)
    }
}
