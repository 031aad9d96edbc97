//! Parses and encodes the packets of the MySQL connection phase: greeting, handshake response and
//! authentication switch request.

use bytes::{BufMut, Bytes};

use crate::cursor::{Cursor, ParseError, lossy_string, put_lenenc_bytes, put_nul_bytes};

pub(crate) const CONNECT_WITH_DB: u32 = 1 << 3;
pub(crate) const SSL: u32 = 1 << 11;
pub(crate) const SECURE_CONNECTION: u32 = 1 << 15;
pub(crate) const PLUGIN_AUTH: u32 = 1 << 19;
pub(crate) const CONNECT_ATTRS: u32 = 1 << 20;
pub(crate) const DEPRECATE_EOF: u32 = 1 << 24;
pub(crate) const PLUGIN_AUTH_LENENC: u32 = 1 << 21;
pub(crate) const PROTOCOL_41: u32 = 1 << 9;
const LONG_PASSWORD: u32 = 1;
const LONG_FLAG: u32 = 1 << 2;
const TRANSACTIONS: u32 = 1 << 13;

/// The capability flags that both our client and our server support. `CLIENT_DEPRECATE_EOF` and
/// `CLIENT_QUERY_ATTRIBUTES` are deliberately omitted: every client works without them, and each
/// would add a second format of responses or queries.
pub(crate) const SUPPORTED_CAPABILITIES: u32 = LONG_PASSWORD
    | LONG_FLAG
    | CONNECT_WITH_DB
    | PROTOCOL_41
    | TRANSACTIONS
    | SECURE_CONNECTION
    | PLUGIN_AUTH
    | CONNECT_ATTRS
    | PLUGIN_AUTH_LENENC;

/// Id of the collation `utf8mb4_general_ci`, which all versions of MySQL and MariaDB support.
pub(crate) const DEFAULT_COLLATION: u8 = 45;
pub(crate) const STATUS_AUTOCOMMIT: u16 = 2;
/// Name of MySQL's default authentication plugin for new accounts.
pub const CACHING_SHA2: &str = "caching_sha2_password";
pub(crate) const NATIVE_PASSWORD: &str = "mysql_native_password";

/// The random challenge from the server with which the client hashes its password.
pub type Scramble = [u8; 20];

/// The first packet that a MySQL server sends on a new connection (`HandshakeV10`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerGreeting {
    pub version: String,
    pub connection_id: u32,
    pub capabilities: u32,
    pub scramble: Scramble,
    /// Name of the server's default authentication plugin. Empty if the server does not support
    /// plugins.
    pub plugin: String,
}

impl ServerGreeting {
    /// Parses the payload of a greeting packet.
    ///
    /// # Errors
    /// If the payload is not a protocol version 10 greeting with a complete scramble.
    pub fn parse(packet: &Bytes) -> Result<Self, ParseError> {
        let mut cursor = Cursor::new(packet, "server greeting");
        if cursor.peek() != Some(10) {
            return Err(cursor.error());
        }
        cursor.u8()?;
        let version = lossy_string(&cursor.nul_bytes()?);
        let connection_id = cursor.u32()?;
        let first = cursor.bytes(8)?;
        cursor.u8()?;
        let low = cursor.u16()?;
        cursor.bytes(3)?;
        let high = cursor.u16()?;
        let capabilities = u32::from(high) << 16 | u32::from(low);
        cursor.bytes(1 + 10)?;
        let second = cursor.bytes(12)?;
        let mut scramble = [0; 20];
        scramble[..8].copy_from_slice(&first);
        scramble[8..].copy_from_slice(&second);
        let plugin = if capabilities & PLUGIN_AUTH != 0 {
            cursor.u8()?;
            // Some old servers omit the final NUL.
            let name = cursor.rest();
            lossy_string(name.split(|byte| *byte == 0).next().unwrap_or_default())
        } else {
            String::new()
        };
        Ok(Self {
            version,
            connection_id,
            capabilities,
            scramble,
            plugin,
        })
    }

    #[must_use]
    pub fn to_payload(&self) -> Vec<u8> {
        let mut out = vec![10];
        put_nul_bytes(&mut out, self.version.as_bytes());
        out.put_u32_le(self.connection_id);
        out.put_slice(&self.scramble[..8]);
        out.put_u8(0);
        out.put_u16_le(self.capabilities as u16);
        out.put_u8(DEFAULT_COLLATION);
        out.put_u16_le(STATUS_AUTOCOMMIT);
        out.put_u16_le((self.capabilities >> 16) as u16);
        out.put_u8(21);
        out.put_bytes(0, 10);
        put_nul_bytes(&mut out, &self.scramble[8..]);
        put_nul_bytes(&mut out, self.plugin.as_bytes());
        out
    }
}

/// A client's response to the server greeting, with its capabilities and credentials
/// (`HandshakeResponse41`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandshakeResponse {
    pub capabilities: u32,
    /// Id of the client's collation, which also determines its character set.
    pub collation: u8,
    pub user: String,
    /// Authentication data computed by `plugin`, usually a hash of the password and the scramble.
    pub auth: Bytes,
    pub database: Option<String>,
    pub plugin: String,
    pub attributes: Vec<(String, String)>,
}

/// The first packet that a client sends: either a handshake response or a request to switch to TLS.
pub(crate) enum ClientHello {
    Tls,
    Response(HandshakeResponse),
}

/// Encodes the fixed-size prefix of a handshake response. Sent alone, it is a request to switch to
/// TLS (`SSLRequest`).
pub(crate) fn ssl_request(capabilities: u32, packet_bytes_max: u32, collation: u8) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_u32_le(capabilities);
    out.put_u32_le(packet_bytes_max);
    out.put_u8(collation);
    out.put_bytes(0, 23);
    out
}

impl HandshakeResponse {
    /// Parses the payload of a handshake response packet.
    ///
    /// # Errors
    /// If the payload is malformed, or is only a request to switch to TLS.
    pub fn parse(packet: &Bytes) -> Result<Self, ParseError> {
        match ClientHello::parse(packet)? {
            ClientHello::Response(response) => Ok(response),
            ClientHello::Tls => Err(Cursor::new(packet, "handshake response").error()),
        }
    }

    pub(crate) fn to_payload(&self, packet_bytes_max: u32) -> Vec<u8> {
        let mut out = ssl_request(self.capabilities, packet_bytes_max, self.collation);
        put_nul_bytes(&mut out, self.user.as_bytes());
        if self.capabilities & PLUGIN_AUTH_LENENC != 0 {
            put_lenenc_bytes(&mut out, &self.auth);
        } else {
            out.put_u8(self.auth.len() as u8);
            out.put_slice(&self.auth);
        }
        if let Some(database) = &self.database {
            put_nul_bytes(&mut out, database.as_bytes());
        }
        if self.capabilities & PLUGIN_AUTH != 0 {
            put_nul_bytes(&mut out, self.plugin.as_bytes());
        }
        if self.capabilities & CONNECT_ATTRS != 0 {
            let mut list = Vec::new();
            for (name, value) in &self.attributes {
                put_lenenc_bytes(&mut list, name.as_bytes());
                put_lenenc_bytes(&mut list, value.as_bytes());
            }
            put_lenenc_bytes(&mut out, &list);
        }
        out
    }

    fn parse_rest(
        capabilities: u32,
        collation: u8,
        cursor: &mut Cursor<'_>,
    ) -> Result<Self, ParseError> {
        let user = lossy_string(&cursor.nul_bytes()?);
        let auth = if capabilities & PLUGIN_AUTH_LENENC != 0 {
            cursor.lenenc_bytes()?
        } else if capabilities & SECURE_CONNECTION != 0 {
            let len = cursor.u8()?;
            cursor.bytes(usize::from(len))?
        } else {
            cursor.nul_bytes()?
        };
        let database = if capabilities & CONNECT_WITH_DB != 0 && !cursor.is_empty() {
            Some(lossy_string(&cursor.nul_bytes()?)).filter(|name| !name.is_empty())
        } else {
            None
        };
        let plugin = if capabilities & PLUGIN_AUTH != 0 && !cursor.is_empty() {
            lossy_string(&cursor.nul_bytes()?)
        } else {
            String::new()
        };
        let attributes = if capabilities & CONNECT_ATTRS != 0 && !cursor.is_empty() {
            let list = cursor.lenenc_bytes()?;
            parse_attributes(&list)?
        } else {
            Vec::new()
        };
        Ok(Self {
            capabilities,
            collation,
            user,
            auth,
            database,
            plugin,
            attributes,
        })
    }
}

impl ClientHello {
    pub(crate) fn parse(packet: &Bytes) -> Result<Self, ParseError> {
        let mut cursor = Cursor::new(packet, "handshake response");
        let capabilities = cursor.u32()?;
        if capabilities & PROTOCOL_41 == 0 {
            return Err(cursor.error());
        }
        cursor.u32()?;
        let collation = cursor.u8()?;
        cursor.bytes(23)?;
        if cursor.is_empty() && capabilities & SSL != 0 {
            return Ok(Self::Tls);
        }
        HandshakeResponse::parse_rest(capabilities, collation, &mut cursor).map(Self::Response)
    }
}

fn parse_attributes(list: &Bytes) -> Result<Vec<(String, String)>, ParseError> {
    let mut cursor = Cursor::new(list, "connection attributes");
    let mut attributes = Vec::new();
    while !cursor.is_empty() {
        let name = lossy_string(&cursor.lenenc_bytes()?);
        let value = lossy_string(&cursor.lenenc_bytes()?);
        attributes.push((name, value));
    }
    Ok(attributes)
}

/// A server's request that the client authenticate again with a different plugin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthSwitchRequest {
    pub plugin: String,
    pub scramble: Scramble,
}

impl AuthSwitchRequest {
    /// Parses the payload of an authentication switch request.
    ///
    /// # Errors
    /// If the payload is not a valid authentication switch request.
    pub fn parse(packet: &Bytes) -> Result<Self, ParseError> {
        let mut cursor = Cursor::new(packet, "auth switch request");
        if cursor.u8()? != 0xfe {
            return Err(cursor.error());
        }
        let plugin = lossy_string(&cursor.nul_bytes()?);
        let scramble = cursor.array()?;
        Ok(Self { plugin, scramble })
    }

    pub(crate) fn to_payload(&self) -> Vec<u8> {
        let mut out = vec![0xfe];
        put_nul_bytes(&mut out, self.plugin.as_bytes());
        put_nul_bytes(&mut out, &self.scramble);
        out
    }
}

#[cfg(test)]
mod tests;
