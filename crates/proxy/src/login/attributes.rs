//! Adds connection attributes to a client's handshake response, for example to pass the client's IP
//! address to mysqld.

use quorate_mysql_wire::put_lenenc;

use crate::packets::frames::HEADER_BYTES;
use crate::packets::response::{lenenc_bytes, split_at_nul};

const CONNECT_WITH_DB: u32 = 1 << 3;
const SECURE_CONNECTION: u32 = 1 << 15;
const PLUGIN_AUTH: u32 = 1 << 19;
const CONNECT_ATTRS: u32 = 1 << 20;
const PLUGIN_AUTH_LENENC: u32 = 1 << 21;
/// Size of the fixed part of a handshake response: capabilities, maximum packet size, character set
/// and zero padding.
const FIXED_PART_BYTES: usize = 4 + 4 + 1 + 23;

/// The attribute for the client's IP address, named as in MySQL Router. It appears in
/// `performance_schema.session_connect_attrs`.
pub(crate) const CLIENT_IP: &str = "_client_ip";

/// Sets a connection attribute in a login packet, in place of any that the client has sent with this name. It comes first,
/// because mysqld cuts off a long list. Returns the packet unchanged if it has no attribute section or cannot be parsed,
/// leaving it to mysqld to validate.
pub(crate) fn with_attribute(login: Vec<u8>, name: &str, value: &str) -> Vec<u8> {
    let Some(offset) = attributes_offset(&login[HEADER_BYTES..]) else {
        return login;
    };
    let offset = HEADER_BYTES + offset;
    let Some((mut existing, trailer)) = lenenc_bytes(&login[offset..]) else {
        return login;
    };
    let mut attributes = Vec::new();
    for text in [name, value] {
        // Names and values are short enough for a one-byte length.
        attributes.push(text.len() as u8);
        attributes.extend(text.as_bytes());
    }
    while let Some((key, rest)) = lenenc_bytes(existing)
        && let Some((_, rest)) = lenenc_bytes(rest)
    {
        if key != name.as_bytes() {
            attributes.extend(&existing[..existing.len() - rest.len()]);
        }
        existing = rest;
    }
    let mut modified = login[..offset].to_vec();
    put_lenenc(&mut modified, attributes.len() as u64);
    modified.extend(attributes);
    // A compression level may follow.
    modified.extend(trailer);
    let payload = (modified.len() - HEADER_BYTES) as u32;
    modified[..3].copy_from_slice(&payload.to_le_bytes()[..3]);
    modified
}

/// Returns the offset in the payload of the length field of the connection attributes.
fn attributes_offset(payload: &[u8]) -> Option<usize> {
    let capabilities = u32::from_le_bytes(*payload.first_chunk()?);
    if capabilities & CONNECT_ATTRS == 0 {
        return None;
    }
    let has = |flag| capabilities & flag != 0;
    let mut rest = payload.get(FIXED_PART_BYTES..)?;
    rest = split_at_nul(rest)?.1;
    rest = if has(PLUGIN_AUTH_LENENC) {
        lenenc_bytes(rest)?.1
    } else if has(SECURE_CONNECTION) {
        let (length, rest) = rest.split_first()?;
        rest.get(usize::from(*length)..)?
    } else {
        split_at_nul(rest)?.1
    };
    if has(CONNECT_WITH_DB) {
        rest = split_at_nul(rest)?.1;
    }
    if has(PLUGIN_AUTH) {
        rest = split_at_nul(rest)?.1;
    }
    Some(payload.len() - rest.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::packet;

    const TYPICAL_CAPABILITIES: u32 =
        CONNECT_ATTRS | PLUGIN_AUTH | PLUGIN_AUTH_LENENC | SECURE_CONNECTION;

    fn login(capabilities: u32, attributes: &[u8]) -> Vec<u8> {
        let mut payload = capabilities.to_le_bytes().to_vec();
        payload.resize(FIXED_PART_BYTES, 0);
        payload.extend(b"app\0\x03pwd");
        if capabilities & CONNECT_WITH_DB != 0 {
            payload.extend(b"shop\0");
        }
        payload.extend(b"caching_sha2_password\0");
        put_lenenc(&mut payload, attributes.len() as u64);
        payload.extend(attributes);
        packet(1, &payload)
    }

    #[test]
    fn client_ip_comes_first_and_replaces_the_clients_own() {
        let existing = b"\x03_os\x05Linux";
        let long = [b"\x04name\xfc\x2c\x01".as_slice(), &[b'x'; 300]].concat();
        for attributes in [&existing[..], b"", &long] {
            for capabilities in [TYPICAL_CAPABILITIES, TYPICAL_CAPABILITIES | CONNECT_WITH_DB] {
                let expected = [b"\x0a_client_ip\x09192.0.2.7", attributes].concat();
                let forged = [attributes, b"\x0a_client_ip\x01x", attributes].concat();
                assert_eq!(
                    with_attribute(login(capabilities, &forged), CLIENT_IP, "192.0.2.7"),
                    login(capabilities, &[&expected, attributes].concat())
                );
                let modified =
                    with_attribute(login(capabilities, attributes), CLIENT_IP, "192.0.2.7");
                assert_eq!(modified, login(capabilities, &expected));
            }
        }
    }

    #[test]
    fn leaves_unparsable_login_unchanged() {
        let complete = login(TYPICAL_CAPABILITIES, b"\x03_os\x05Linux");
        for end in HEADER_BYTES..complete.len() {
            let truncated = packet(1, &complete[HEADER_BYTES..end]);
            assert_eq!(
                with_attribute(truncated.clone(), CLIENT_IP, "192.0.2.7"),
                truncated,
                "{end}"
            );
        }
        let without = login(TYPICAL_CAPABILITIES & !CONNECT_ATTRS, b"");
        assert_eq!(
            with_attribute(without.clone(), CLIENT_IP, "192.0.2.7"),
            without
        );
    }
}
