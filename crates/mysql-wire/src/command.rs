//! Parses and encodes the client commands that a binlog source handles: queries, replica
//! registration and binlog dump requests.

use bytes::{BufMut, Bytes};
use quorate_types::{GtidSet, GtidWireError};

use crate::cursor::{Cursor, ParseError, lossy_string};

pub(crate) const COM_QUIT: u8 = 0x01;
const COM_INIT_DB: u8 = 0x02;
pub(crate) const COM_QUERY: u8 = 0x03;
pub(crate) const COM_PING: u8 = 0x0e;
const COM_BINLOG_DUMP: u8 = 0x12;
const COM_REGISTER_SLAVE: u8 = 0x15;
const COM_BINLOG_DUMP_GTID: u8 = 0x1e;

/// Dump request flag: end the dump after the last existing event instead of waiting for new ones.
pub const DUMP_NON_BLOCK: u16 = 1;
/// Dump request flag: the consumer supports version 2 heartbeats, which have 64-bit positions.
pub const DUMP_HEARTBEAT_V2: u16 = 2;

/// A command packet sent by a MySQL client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientCommand {
    Query(String),
    InitDb(String),
    Ping,
    Quit,
    RegisterReplica(RegisterReplica),
    BinlogDump(BinlogDump),
    BinlogDumpGtid(BinlogDumpGtid),
    /// An unsupported command, identified by its command byte.
    Other(u8),
}

/// A `COM_REGISTER_SLAVE` command. Its user and password fields are only informational, and are
/// omitted here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegisterReplica {
    pub server_id: u32,
    pub host: String,
    pub port: u16,
}

/// A `COM_BINLOG_DUMP` command, which requests the binlog from a file name and position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BinlogDump {
    pub flags: u16,
    pub server_id: u32,
    pub file: String,
    pub position: u32,
}

/// A `COM_BINLOG_DUMP_GTID` command, which requests all transactions that are not in `executed`.
/// `mysqlbinlog` sends server id 0 and a file name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BinlogDumpGtid {
    pub flags: u16,
    pub server_id: u32,
    pub file: String,
    pub position: u64,
    pub executed: GtidSet,
}

/// An error while parsing a client command. The connection remains usable, so reply with an error
/// packet.
#[derive(Debug, thiserror::Error)]
pub enum CommandParseError {
    #[error("invalid command packet")]
    Parse(#[from] ParseError),
    #[error("invalid GTID set in the binlog dump request")]
    Gtids(#[from] GtidWireError),
}

impl ClientCommand {
    /// Parses the payload of a command packet.
    ///
    /// # Errors
    /// If the packet is empty, or a supported command is malformed.
    pub fn parse(packet: &Bytes) -> Result<Self, CommandParseError> {
        let mut cursor = Cursor::new(packet, "command");
        Ok(match cursor.u8()? {
            COM_QUIT => Self::Quit,
            COM_INIT_DB => Self::InitDb(lossy_string(&cursor.rest())),
            COM_QUERY => Self::Query(lossy_string(&cursor.rest())),
            COM_PING => Self::Ping,
            COM_REGISTER_SLAVE => Self::RegisterReplica(RegisterReplica::parse(&mut cursor)?),
            COM_BINLOG_DUMP => Self::BinlogDump(BinlogDump {
                position: cursor.u32()?,
                flags: cursor.u16()?,
                server_id: cursor.u32()?,
                file: lossy_string(&cursor.rest()),
            }),
            COM_BINLOG_DUMP_GTID => Self::BinlogDumpGtid(BinlogDumpGtid::parse(&mut cursor)?),
            other => Self::Other(other),
        })
    }
}

impl RegisterReplica {
    fn parse(cursor: &mut Cursor<'_>) -> Result<Self, ParseError> {
        let server_id = cursor.u32()?;
        let mut fields = [const { String::new() }; 3];
        for field in &mut fields {
            let len = cursor.u8()?;
            *field = lossy_string(&cursor.bytes(usize::from(len))?);
        }
        let [host, ..] = fields;
        let port = cursor.u16()?;
        Ok(Self {
            server_id,
            host,
            port,
        })
    }

    #[must_use]
    pub fn to_payload(&self) -> Vec<u8> {
        let mut out = vec![COM_REGISTER_SLAVE];
        out.put_u32_le(self.server_id);
        let host = &self.host.as_bytes()[..self.host.len().min(60)];
        out.put_u8(host.len() as u8);
        out.put_slice(host);
        // Empty user and password.
        out.put_u16_le(0);
        out.put_u16_le(self.port);
        // Replication rank and source id, both obsolete.
        out.put_u64_le(0);
        out
    }
}

impl BinlogDumpGtid {
    fn parse(cursor: &mut Cursor<'_>) -> Result<Self, CommandParseError> {
        let flags = cursor.u16()?;
        let server_id = cursor.u32()?;
        let len = cursor.u32()? as usize;
        let file = lossy_string(&cursor.bytes(len)?);
        let position = cursor.u64()?;
        // A request without a GTID set requests all transactions.
        let executed = if cursor.is_empty() {
            GtidSet::new()
        } else {
            let len = cursor.u32()? as usize;
            GtidSet::try_from_wire(&cursor.bytes(len)?)?
        };
        Ok(Self {
            flags,
            server_id,
            file,
            position,
            executed,
        })
    }

    #[must_use]
    pub fn to_payload(&self) -> Vec<u8> {
        let set = self.executed.to_wire();
        let mut out = vec![COM_BINLOG_DUMP_GTID];
        out.put_u16_le(self.flags);
        out.put_u32_le(self.server_id);
        out.put_u32_le(self.file.len() as u32);
        out.put_slice(self.file.as_bytes());
        out.put_u64_le(self.position);
        out.put_u32_le(set.len() as u32);
        out.put_slice(&set);
        out
    }
}

#[cfg(test)]
mod tests;
