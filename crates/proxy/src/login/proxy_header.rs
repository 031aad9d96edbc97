//! Parses the PROXY protocol header (versions 1 and 2), in which a load balancer sends the address
//! of the original client.

use std::io::{Cursor, Error, ErrorKind, Result};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use quorate_net::{BoxIo, IpNetwork};
use tokio::io::{AsyncRead, AsyncReadExt};

/// Maximum length of a version 1 header, including the line ending.
const MAX_V1_BYTES: usize = 107;
const V1_PREFIX: &[u8] = b"PROXY ";
const V2_SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
/// Size of the fixed part of a version 2 header: the signature, followed by version, command,
/// address family and length.
const V2_FIXED_BYTES: usize = V2_SIGNATURE.len() + 4;
/// Version 2 with the command `LOCAL`, which marks the load balancer's own connections, such as
/// health checks.
const LOCAL: u8 = 0x20;
const PROXY: u8 = 0x21;
const INET: u8 = 1;
const INET6: u8 = 2;

/// Discards the PROXY header of an HTTP connection from one of the `balancers`, if it has one.
/// Some load balancers send the header with their health checks, and others do not.
///
/// # Errors
/// Fails if the header is invalid, or the connection closes before its first bytes.
pub async fn skip_proxy_header(mut io: BoxIo, balancers: &[IpNetwork]) -> Result<BoxIo> {
    if !is_within(balancers, io.peer()) {
        return Ok(io);
    }
    let mut start = [0; V1_PREFIX.len()];
    io.read_exact(&mut start).await?;
    if start == V1_PREFIX || V2_SIGNATURE.starts_with(&start) {
        read(&mut Cursor::new(start).chain(&mut io)).await?;
        return Ok(io);
    }
    let (reader, writer) = tokio::io::split(io);
    let reader = Cursor::new(start).chain(reader);
    Ok(BoxIo::new(tokio::io::join(reader, writer)))
}

pub(super) fn is_within(networks: &[IpNetwork], peer: Option<IpAddr>) -> bool {
    peer.is_some_and(|peer| networks.iter().any(|network| network.contains(peer)))
}

/// Reads the PROXY header, without consuming any bytes after it. Returns the client's IP address,
/// or `None` for the load balancer's own connection or an unsupported address family.
pub(crate) async fn read(io: &mut (impl AsyncRead + Unpin)) -> Result<Option<IpAddr>> {
    let mut start = [0; V1_PREFIX.len()];
    io.read_exact(&mut start).await?;
    if start == V1_PREFIX {
        return read_v1(io).await;
    }
    if start[..] != V2_SIGNATURE[..start.len()] {
        return Err(invalid("connection does not start with a PROXY header"));
    }
    let mut head = [0; V2_FIXED_BYTES];
    head[..start.len()].copy_from_slice(&start);
    io.read_exact(&mut head[start.len()..]).await?;
    let [command, family, l0, l1] = head[V2_SIGNATURE.len()..] else {
        return Err(invalid("PROXY header is truncated"));
    };
    if head[..V2_SIGNATURE.len()] != V2_SIGNATURE[..] || (command != LOCAL && command != PROXY) {
        return Err(invalid(
            "PROXY header has an invalid signature, version or command",
        ));
    }
    let mut rest = vec![0; u16::from_be_bytes([l0, l1]).into()];
    io.read_exact(&mut rest).await?;
    if command == LOCAL {
        return Ok(None);
    }
    let short = || invalid("PROXY header is too short to contain the source address");
    match family >> 4 {
        INET => {
            let source: [u8; 4] = *rest.first_chunk().ok_or_else(short)?;
            Ok(Some(Ipv4Addr::from(source).into()))
        }
        INET6 => {
            let source: [u8; 16] = *rest.first_chunk().ok_or_else(short)?;
            Ok(Some(Ipv6Addr::from(source).to_canonical()))
        }
        _ => Ok(None),
    }
}

/// Reads the rest of a version 1 header after `PROXY `: either `TCP4 SOURCE DESTINATION PORT PORT`
/// (or `TCP6`), or `UNKNOWN` followed by anything.
async fn read_v1(io: &mut (impl AsyncRead + Unpin)) -> Result<Option<IpAddr>> {
    let mut line = Vec::new();
    while line.last() != Some(&b'\n') {
        if V1_PREFIX.len() + line.len() == MAX_V1_BYTES {
            return Err(invalid("PROXY header line is too long"));
        }
        line.push(io.read_u8().await?);
    }
    let line = String::from_utf8_lossy(&line);
    let mut fields = line.trim_ascii_end().split(' ');
    match fields.next() {
        Some("UNKNOWN") => Ok(None),
        Some("TCP4" | "TCP6") => {
            let source = fields.next().and_then(|source| source.parse().ok());
            let source: IpAddr =
                source.ok_or_else(|| invalid("PROXY header has no valid source address"))?;
            Ok(Some(source.to_canonical()))
        }
        _ => Err(invalid("PROXY header has an unknown protocol")),
    }
}

fn invalid(message: &'static str) -> Error {
    Error::new(ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read_all(mut bytes: &[u8]) -> std::result::Result<(Option<IpAddr>, usize), ErrorKind> {
        let client = read(&mut bytes).await.map_err(|error| error.kind())?;
        Ok((client, bytes.len()))
    }

    fn v2_header(command: u8, family: u8, body: &[u8]) -> Vec<u8> {
        let mut header = V2_SIGNATURE.to_vec();
        header.extend([command, family]);
        header.extend((body.len() as u16).to_be_bytes());
        header.extend(body);
        header.extend(b"login");
        header
    }

    #[tokio::test]
    async fn parses_both_versions_without_consuming_more() {
        let client = |text: &str| Ok((Some(text.parse().unwrap()), 5));
        let line = b"PROXY TCP4 192.0.2.7 10.0.0.1 40000 7010\r\nlogin";
        assert_eq!(read_all(line).await, client("192.0.2.7"));
        let line = b"PROXY TCP6 2001:db8::7 2001:db8::1 40000 7010\r\nlogin";
        assert_eq!(read_all(line).await, client("2001:db8::7"));
        assert_eq!(read_all(b"PROXY UNKNOWN\r\nlogin").await, Ok((None, 5)));
        let ipv4 = [192, 0, 2, 7, 10, 0, 0, 1, 0x9c, 0x40, 0x1b, 0x62];
        assert_eq!(
            read_all(&v2_header(PROXY, 0x11, &ipv4)).await,
            client("192.0.2.7")
        );
        // An extension field follows the addresses.
        let extended = [&ipv4[..], &[4, 0, 1, 9]].concat();
        assert_eq!(
            read_all(&v2_header(PROXY, 0x11, &extended)).await,
            client("192.0.2.7")
        );
        let mapped = Ipv4Addr::new(192, 0, 2, 7).to_ipv6_mapped().octets();
        let ipv6 = [&mapped[..], &[0; 20]].concat();
        assert_eq!(
            read_all(&v2_header(PROXY, 0x21, &ipv6)).await,
            client("192.0.2.7")
        );
        assert_eq!(read_all(&v2_header(LOCAL, 0, &[])).await, Ok((None, 5)));
    }

    #[tokio::test]
    async fn rejects_malformed_headers() {
        let login = b"\x20\0\0\x01\x85\xa6\xff\x01 a client's login";
        let endless = [b"PROXY TCP4 ".as_slice(), &[b'1'; 200]].concat();
        let invalid = [
            login.to_vec(),
            endless,
            b"PROXY TCP4 nobody 10.0.0.1 1 2\r\n".to_vec(),
            b"PROXY SCTP 192.0.2.7\r\n".to_vec(),
            v2_header(0x31, 0x11, &[0; 12]),
            v2_header(PROXY, 0x11, &[192, 0])[..18].to_vec(),
        ];
        for bytes in invalid {
            assert_eq!(
                read_all(&bytes).await,
                Err(ErrorKind::InvalidData),
                "{bytes:?}"
            );
        }
        let truncated = b"PROXY TCP4 192.0";
        assert_eq!(read_all(truncated).await, Err(ErrorKind::UnexpectedEof));
    }
}
