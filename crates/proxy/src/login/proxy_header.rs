//! Parses the PROXY protocol header (versions 1 and 2), in which a load balancer sends the address
//! of the original client.

use std::io::{Error, ErrorKind, Result};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use tokio::io::{AsyncRead, AsyncReadExt};

/// Maximum length of a version 1 header, including the line ending.
const LINE_BYTES_MAX: usize = 107;
const LINE_START: &[u8] = b"PROXY ";
const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
/// Size of the fixed part of a version 2 header: the signature, followed by version, command,
/// address family and length.
const HEAD_BYTES: usize = SIGNATURE.len() + 4;
/// Version 2 with the command `LOCAL`, which marks the load balancer's own connections, such as
/// health checks.
const LOCAL: u8 = 0x20;
const PROXY: u8 = 0x21;
const INET: u8 = 1;
const INET6: u8 = 2;

/// An IP network in CIDR notation, such as `10.0.0.0/8`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    address: IpAddr,
    prefix: u8,
}

impl Network {
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        let (own, other, width) = match (self.address, address.to_canonical()) {
            (IpAddr::V4(own), IpAddr::V4(other)) => (
                u128::from(own.to_bits()),
                u128::from(other.to_bits()),
                u32::BITS,
            ),
            (IpAddr::V6(own), IpAddr::V6(other)) => (own.to_bits(), other.to_bits(), u128::BITS),
            _ => return false,
        };
        let rest = width - u32::from(self.prefix);
        (own ^ other).checked_shr(rest).unwrap_or(0) == 0
    }
}

/// The error returned when a string is neither an IP address nor a network in CIDR notation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid network `{0}`: expected CIDR notation such as 10.0.0.0/8 or 2001:db8::/32, or a \
     single IP address")]
pub struct NetworkError(String);

impl std::str::FromStr for Network {
    type Err = NetworkError;

    fn from_str(text: &str) -> std::result::Result<Self, NetworkError> {
        let wrong = || NetworkError(text.to_owned());
        let (address, prefix) = text
            .split_once('/')
            .map_or((text, None), |(address, bits)| (address, Some(bits)));
        let address: IpAddr = address.parse().map_err(|_| wrong())?;
        let longest = if address.is_ipv4() { 32 } else { 128 };
        let prefix = prefix
            .map_or(Ok(longest), str::parse)
            .map_err(|_| wrong())?;
        if prefix > longest {
            return Err(wrong());
        }
        Ok(Self { address, prefix })
    }
}

/// Reads the PROXY header, without consuming any bytes after it. Returns the client's IP address,
/// or `None` for the load balancer's own connection or an unsupported address family.
pub(crate) async fn read(io: &mut (impl AsyncRead + Unpin)) -> Result<Option<IpAddr>> {
    let mut start = [0; LINE_START.len()];
    io.read_exact(&mut start).await?;
    if start == LINE_START {
        return read_line(io).await;
    }
    if start[..] != SIGNATURE[..start.len()] {
        return Err(invalid("connection does not start with a PROXY header"));
    }
    let mut head = [0; HEAD_BYTES];
    head[..start.len()].copy_from_slice(&start);
    io.read_exact(&mut head[start.len()..]).await?;
    let [command, family, l0, l1] = head[SIGNATURE.len()..] else {
        return Err(invalid("PROXY header is truncated"));
    };
    if head[..SIGNATURE.len()] != SIGNATURE[..] || (command != LOCAL && command != PROXY) {
        return Err(invalid("PROXY header has an invalid signature, version or command"));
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
async fn read_line(io: &mut (impl AsyncRead + Unpin)) -> Result<Option<IpAddr>> {
    let mut line = Vec::new();
    while line.last() != Some(&b'\n') {
        if LINE_START.len() + line.len() == LINE_BYTES_MAX {
            return Err(invalid("PROXY header line is too long"));
        }
        line.push(io.read_u8().await?);
    }
    let line = String::from_utf8_lossy(&line);
    let mut words = line.trim_ascii_end().split(' ');
    match words.next() {
        Some("UNKNOWN") => Ok(None),
        Some("TCP4" | "TCP6") => {
            let source = words.next().and_then(|source| source.parse().ok());
            let source: IpAddr =
                source.ok_or_else(|| invalid("PROXY header has no valid source address"))?;
            Ok(Some(source.to_canonical()))
        }
        _ => Err(invalid("PROXY header has an unknown protocol")),
    }
}

fn invalid(what: &'static str) -> Error {
    Error::new(ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read_all(mut bytes: &[u8]) -> std::result::Result<(Option<IpAddr>, usize), ErrorKind> {
        let client = read(&mut bytes).await.map_err(|error| error.kind())?;
        Ok((client, bytes.len()))
    }

    fn second(command: u8, family: u8, body: &[u8]) -> Vec<u8> {
        let mut header = SIGNATURE.to_vec();
        header.extend([command, family]);
        header.extend((body.len() as u16).to_be_bytes());
        header.extend(body);
        header.extend(b"login");
        header
    }

    #[tokio::test]
    async fn both_versions_tell_the_client_and_leave_what_follows() {
        let client = |text: &str| Ok((Some(text.parse().unwrap()), 5));
        let line = b"PROXY TCP4 192.0.2.7 10.0.0.1 40000 7010\r\nlogin";
        assert_eq!(read_all(line).await, client("192.0.2.7"));
        let line = b"PROXY TCP6 2001:db8::7 2001:db8::1 40000 7010\r\nlogin";
        assert_eq!(read_all(line).await, client("2001:db8::7"));
        assert_eq!(read_all(b"PROXY UNKNOWN\r\nlogin").await, Ok((None, 5)));
        let four = [192, 0, 2, 7, 10, 0, 0, 1, 0x9c, 0x40, 0x1b, 0x62];
        assert_eq!(
            read_all(&second(PROXY, 0x11, &four)).await,
            client("192.0.2.7")
        );
        // An extension field follows the addresses.
        let more = [&four[..], &[4, 0, 1, 9]].concat();
        assert_eq!(
            read_all(&second(PROXY, 0x11, &more)).await,
            client("192.0.2.7")
        );
        let mapped = Ipv4Addr::new(192, 0, 2, 7).to_ipv6_mapped().octets();
        let six = [&mapped[..], &[0; 20]].concat();
        assert_eq!(
            read_all(&second(PROXY, 0x21, &six)).await,
            client("192.0.2.7")
        );
        assert_eq!(read_all(&second(LOCAL, 0, &[])).await, Ok((None, 5)));
    }

    #[tokio::test]
    async fn anything_else_is_an_error() {
        let login = b"\x20\0\0\x01\x85\xa6\xff\x01 a client's login";
        let endless = [b"PROXY TCP4 ".as_slice(), &[b'1'; 200]].concat();
        let invalid = [
            login.to_vec(),
            endless,
            b"PROXY TCP4 nobody 10.0.0.1 1 2\r\n".to_vec(),
            b"PROXY SCTP 192.0.2.7\r\n".to_vec(),
            second(0x31, 0x11, &[0; 12]),
            second(PROXY, 0x11, &[192, 0])[..18].to_vec(),
        ];
        for bytes in invalid {
            assert_eq!(
                read_all(&bytes).await,
                Err(ErrorKind::InvalidData),
                "{bytes:?}"
            );
        }
        let cut = b"PROXY TCP4 192.0";
        assert_eq!(read_all(cut).await, Err(ErrorKind::UnexpectedEof));
    }

    #[test]
    fn a_network_has_the_addresses_that_begin_like_it() {
        let network = |text: &str| text.parse::<Network>().unwrap();
        let has = |text, address: &str| network(text).contains(address.parse().unwrap());
        assert!(has("10.0.0.0/8", "10.200.3.4") && !has("10.0.0.0/8", "11.0.0.1"));
        assert!(has("10.1.2.3", "10.1.2.3") && !has("10.1.2.3", "10.1.2.2"));
        assert!(has("0.0.0.0/0", "203.0.113.9") && !has("0.0.0.0/0", "2001:db8::1"));
        assert!(has("::/0", "2001:db8::1") && has("2001:db8::/32", "2001:db8:7::1"));
        assert!(has("10.0.0.0/8", "::ffff:10.1.1.1"));
        for wrong in [
            "",
            "10.0.0.0/33",
            "10.0.0/8",
            "::/129",
            "db.example",
            "10.0.0.0/-1",
        ] {
            assert!(wrong.parse::<Network>().is_err(), "{wrong}");
        }
    }
}
