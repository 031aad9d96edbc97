//! The handshake between a proxy and a gate, which precedes the MySQL protocol on their connection.
//!
//! The proxy sends one request and the gate sends one reply. Each message has a 4-byte magic, a
//! `u8` version, a `u16` body length and the body. Integers are little-endian. Readers ignore extra
//! bytes at the end of a body, so later versions can append fields.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use bytes::{Buf, TryGetError};
use quorate_types::{ClusterId, Epoch, LeaderId, LogId, LogIndex, NodeId, Term};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::packets::error_packet::truncate_utf8;

const MAGIC: [u8; 4] = *b"QRGT";
const VERSION: u8 = 1;
const HEADER_BYTES: usize = 7;
/// Maximum body size, which is enough for a refusal with its text. A peer that announces more is
/// rejected before the body is read.
const MAX_BODY_BYTES: usize = 1024;
const MAX_TEXT_BYTES: usize = 512;

/// The client address of a proxy's own connections, such as probes, which no client gets to use. A
/// gate that ignores host restrictions connects from this address for every client.
pub(crate) const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The kind of session that a proxy requests from a gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestedSessionKind {
    /// Served only by the primary, while it holds the lease.
    ReadWrite,
    /// Like `ReadWrite`, for a session that comes from the previous primary.
    Migration,
    /// Like `ReadWrite`, on a connection that is reserved for administrators. The proxy closes it after the login
    /// unless the account is one.
    Administrator,
    /// Served by a healthy replica, or by the primary while it holds the lease.
    ReadOnly,
    /// Like `ReadOnly`, for reads that the split port sends to a replica. The gate closes the
    /// session before its server gets a new view whose rows depend on the server or the session.
    SplitReads,
    /// Clone traffic, served by the donor named in an open permit. No lease is required.
    Clone,
}

impl RequestedSessionKind {
    /// Returns whether a standalone proxy receives a ticket between the `Open` reply and the greeting.
    pub(crate) fn gets_ticket(self) -> bool {
        matches!(self, Self::ReadWrite | Self::Migration)
    }
}

/// The handshake request that a proxy sends to a gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GateHandshakeRequest {
    pub(crate) cluster: ClusterId,
    pub(crate) from: NodeId,
    /// The node that the proxy expects to reach. The gate checks it, because an address can be
    /// reassigned to another node.
    pub(crate) to: NodeId,
    pub(crate) purpose: RequestedSessionKind,
    /// How long the gate may wait for its node to become able to serve, in milliseconds.
    pub(crate) wait_ms: u32,
    /// The address of the client. `None` if it is unknown.
    pub(crate) client: Option<IpAddr>,
    /// Whether the gate must enforce host restrictions even if its own node ignores them.
    pub(crate) enforces_hosts: bool,
}

/// The gate's handshake reply. After `Open`, the connection carries only the MySQL protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GateHandshakeReply {
    /// The connection is admitted. `epoch` is set if the session is only valid during that epoch,
    /// as on a primary.
    Open {
        epoch: Option<Epoch>,
    },
    Refused(GateConnectionRejection),
}

/// The gate's explanation of why it rejected a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GateConnectionRejection {
    pub(crate) reason: ConnectionRejectionReason,
    /// A human-readable message, which may be passed on to the client.
    pub(crate) text: String,
}

/// The category of a [`GateConnectionRejection`]. The discriminants are sent on the wire, so do not reorder the
/// variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionRejectionReason {
    /// The node cannot serve this purpose now: it is not a primary with a lease, not a healthy
    /// replica (for reads), or has no matching permit (for a clone).
    NotServing,
    WrongCluster,
    WrongNode,
    NotAMember,
    /// mysqld could not be reached.
    ServerDown,
}

impl ConnectionRejectionReason {
    const ALL: [Self; 5] = [
        Self::NotServing,
        Self::WrongCluster,
        Self::WrongNode,
        Self::NotAMember,
        Self::ServerDown,
    ];

    /// Returns the value of the `reason` label in metrics.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::NotServing => "not_serving",
            Self::WrongCluster => "wrong_cluster",
            Self::WrongNode => "wrong_node",
            Self::NotAMember => "not_a_member",
            Self::ServerDown => "server_down",
        }
    }
}

/// An error while exchanging or decoding gate handshake messages.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GateHandshakeError {
    #[error("the peer does not speak the gate protocol")]
    BadMagic,
    #[error("the peer uses gate protocol version {0}, but this node uses version {VERSION}")]
    UnsupportedVersion(u8),
    #[error("handshake message of {0} bytes is too long")]
    TooLong(usize),
    #[error("handshake message is truncated")]
    Truncated(#[from] TryGetError),
    #[error("handshake message has unknown {0} {1}")]
    UnknownValue(&'static str, u8),
    #[error("failed to send or receive a handshake message")]
    Io(#[from] io::Error),
}

impl GateHandshakeRequest {
    pub(crate) async fn write(&self, io: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let mut body = Vec::with_capacity(48);
        body.extend_from_slice(&self.cluster.0.to_le_bytes());
        body.extend_from_slice(&self.from.0.to_le_bytes());
        body.extend_from_slice(&self.to.0.to_le_bytes());
        body.push(match self.purpose {
            RequestedSessionKind::ReadWrite
            | RequestedSessionKind::Migration
            | RequestedSessionKind::Administrator => 0,
            RequestedSessionKind::ReadOnly | RequestedSessionKind::SplitReads => 1,
            RequestedSessionKind::Clone => 2,
        });
        body.extend_from_slice(&self.wait_ms.to_le_bytes());
        body.push(match self.purpose {
            RequestedSessionKind::SplitReads => 1,
            RequestedSessionKind::Migration => 2,
            RequestedSessionKind::Administrator => 3,
            _ => 0,
        });
        body.push(u8::from(self.enforces_hosts));
        match self.client {
            None => body.push(0),
            Some(IpAddr::V4(client)) => {
                body.push(4);
                body.extend_from_slice(&client.octets());
            }
            Some(IpAddr::V6(client)) => {
                body.push(6);
                body.extend_from_slice(&client.octets());
            }
        }
        write_message(io, &body).await
    }

    pub(crate) async fn read(
        io: &mut (impl AsyncRead + Unpin),
    ) -> Result<Self, GateHandshakeError> {
        let body = read_message(io).await?;
        let mut fields = &body[..];
        let mut hello = Self {
            cluster: ClusterId(fields.try_get_u64_le()?),
            from: NodeId(fields.try_get_u64_le()?),
            to: NodeId(fields.try_get_u64_le()?),
            purpose: match fields.try_get_u8()? {
                0 => RequestedSessionKind::ReadWrite,
                1 => RequestedSessionKind::ReadOnly,
                2 => RequestedSessionKind::Clone,
                value => return Err(GateHandshakeError::UnknownValue("purpose", value)),
            },
            wait_ms: fields.try_get_u32_le()?,
            client: None,
            enforces_hosts: false,
        };
        hello.purpose = match (hello.purpose, fields.try_get_u8()?) {
            (RequestedSessionKind::ReadOnly, 1) => RequestedSessionKind::SplitReads,
            (RequestedSessionKind::ReadWrite, 2) => RequestedSessionKind::Migration,
            (RequestedSessionKind::ReadWrite, 3) => RequestedSessionKind::Administrator,
            (purpose, _) => purpose,
        };
        hello.enforces_hosts = fields.try_get_u8()? == 1;
        hello.client = match fields.try_get_u8()? {
            0 => None,
            4 => Some(IpAddr::from(fields.try_get_u32()?.to_be_bytes())),
            6 => Some(IpAddr::from(fields.try_get_u128()?.to_be_bytes()).to_canonical()),
            value => return Err(GateHandshakeError::UnknownValue("IP version", value)),
        };
        Ok(hello)
    }
}

const REPLY_OPEN: u8 = 0;
const REPLY_OPEN_IN_EPOCH: u8 = 1;
const REPLY_REFUSED: u8 = 2;
/// The last byte of an `Open` reply, which release 0.5.0 expects.
const KNOWS_CLIENT_ADDRESS: u8 = 1;

impl GateHandshakeReply {
    pub(crate) async fn write(&self, io: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let mut body = Vec::with_capacity(32);
        match self {
            Self::Open { epoch } => {
                put_open(&mut body, *epoch);
                body.push(KNOWS_CLIENT_ADDRESS);
            }
            Self::Refused(GateConnectionRejection { reason, text }) => {
                body.push(REPLY_REFUSED);
                body.push(*reason as u8);
                body.extend_from_slice(truncate_utf8(text, MAX_TEXT_BYTES).as_bytes());
            }
        }
        write_message(io, &body).await
    }

    pub(crate) async fn read(
        io: &mut (impl AsyncRead + Unpin),
    ) -> Result<Self, GateHandshakeError> {
        let body = read_message(io).await?;
        let mut fields = &body[..];
        match fields.try_get_u8()? {
            REPLY_OPEN => Ok(Self::Open { epoch: None }),
            REPLY_OPEN_IN_EPOCH => {
                let leader = LeaderId {
                    term: Term(fields.try_get_u64_le()?),
                    node: NodeId(fields.try_get_u64_le()?),
                };
                let index = LogIndex(fields.try_get_u64_le()?);
                let epoch = Some(Epoch(LogId { leader, index }));
                Ok(Self::Open { epoch })
            }
            REPLY_REFUSED => {
                let value = fields.try_get_u8()?;
                let reason = ConnectionRejectionReason::ALL.get(usize::from(value));
                let reason =
                    *reason.ok_or(GateHandshakeError::UnknownValue("refusal reason", value))?;
                // The text ends up in a client's error message, so strip control characters that a
                // terminal would interpret.
                let text = String::from_utf8_lossy(fields);
                let text = text.chars().filter(|c| !c.is_control()).collect();
                Ok(Self::Refused(GateConnectionRejection { reason, text }))
            }
            value => Err(GateHandshakeError::UnknownValue("reply type", value)),
        }
    }
}

fn put_open(body: &mut Vec<u8>, epoch: Option<Epoch>) {
    let Some(Epoch(LogId { leader, index })) = epoch else {
        return body.push(REPLY_OPEN);
    };
    body.push(REPLY_OPEN_IN_EPOCH);
    body.extend_from_slice(&leader.term.0.to_le_bytes());
    body.extend_from_slice(&leader.node.0.to_le_bytes());
    body.extend_from_slice(&index.0.to_le_bytes());
}

async fn write_message(io: &mut (impl AsyncWrite + Unpin), body: &[u8]) -> io::Result<()> {
    let length = u16::try_from(body.len()).expect("handshake bodies are shorter than 64 KiB");
    let mut message = Vec::with_capacity(HEADER_BYTES + body.len());
    message.extend_from_slice(&MAGIC);
    message.push(VERSION);
    message.extend_from_slice(&length.to_le_bytes());
    message.extend_from_slice(body);
    io.write_all(&message).await?;
    io.flush().await
}

async fn read_message(io: &mut (impl AsyncRead + Unpin)) -> Result<Vec<u8>, GateHandshakeError> {
    let mut header = [0; HEADER_BYTES];
    io.read_exact(&mut header).await?;
    let [m0, m1, m2, m3, version, length @ ..] = header;
    if [m0, m1, m2, m3] != MAGIC {
        return Err(GateHandshakeError::BadMagic);
    }
    if version != VERSION {
        return Err(GateHandshakeError::UnsupportedVersion(version));
    }
    let length = usize::from(u16::from_le_bytes(length));
    if length > MAX_BODY_BYTES {
        return Err(GateHandshakeError::TooLong(length));
    }
    let mut body = vec![0; length];
    io.read_exact(&mut body).await?;
    Ok(body)
}

#[cfg(test)]
mod tests;
