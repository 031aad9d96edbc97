//! Detects which protocol a port speaks after a gRPC connection to it failed, so that the error can
//! suggest the right flag or port.

use std::time::Duration;

use quorate_net::{BoxIo, ClusterTls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// The probe request. Every server that we recognize either replies to it immediately or sends a
/// greeting first.
const PROBE_REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: quorate\r\nConnection: close\r\n\r\n";
pub(crate) const NO_TLS: &str = "the port does not use TLS: omit --certs";
const CERTIFICATE_REFUSED: &str = "the node refused the client certificate, which has expired or is from another CA: \
    issue a new one with `quorate certs`";
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The protocol that a port speaks, detected from the first bytes that it sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PortProtocol {
    Tls,
    Http,
    MySql,
    /// HTTP/2, as spoken by a node's gRPC services.
    Grpc,
}

impl PortProtocol {
    fn detect(first_bytes: &[u8]) -> Option<Self> {
        match first_bytes {
            // A TLS alert record of any version.
            [0x15, 3, ..] => Some(Self::Tls),
            [b'H', b'T', b'T', b'P', b'/', ..] => Some(Self::Http),
            // The first MySQL packet of a connection: a handshake or an error.
            [_, _, 0, 0, 10 | 0xff, ..] => Some(Self::MySql),
            // An HTTP/2 SETTINGS or GOAWAY frame.
            [0, _, _, 4 | 7, ..] => Some(Self::Grpc),
            _ => None,
        }
    }
}

/// Probes the server at the other end of `io` and returns the likely cause of the failure with its
/// remedy, or `None` if it cannot be determined. `tls` holds the certificates that the failed
/// connection used.
pub(crate) async fn diagnose_port(
    mut io: BoxIo,
    host: &str,
    tls: Option<&ClusterTls>,
) -> Option<&'static str> {
    if let Some(tls) = tls {
        io = match timeout(PROBE_TIMEOUT, tls.connect(io, host)).await.ok()? {
            Ok(io) => io,
            Err(error) if error.to_string().contains("InvalidContentType") => {
                return Some(NO_TLS);
            }
            Err(_) => return None,
        };
    }
    let mut first_bytes = [0; 5];
    let probe = async {
        // A server that has refused the certificate has closed the connection, but its alert is still readable.
        let _ = io.write_all(PROBE_REQUEST).await;
        let _ = io.flush().await;
        io.read_exact(&mut first_bytes).await
    };
    // In TLS 1.3, a client learns only after the handshake that its certificate was refused.
    if let Err(error) = timeout(PROBE_TIMEOUT, probe).await.ok()? {
        let is_alert = tls.is_some() && error.kind() == std::io::ErrorKind::InvalidData;
        return is_alert.then_some(CERTIFICATE_REFUSED);
    }
    Some(match PortProtocol::detect(&first_bytes)? {
        PortProtocol::Tls => {
            "the port requires a TLS client certificate: pass --certs DIR, with a directory \
             created by `quorate certs`"
        }
        PortProtocol::Http => "this is an HTTP port: use the port configured as listen.grpc",
        PortProtocol::MySql => {
            "this is a port for MySQL clients: use the port configured as listen.grpc"
        }
        PortProtocol::Grpc => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::PortProtocol;

    #[test]
    fn detects_protocol_from_first_bytes() {
        for (first_bytes, expected) in [
            (b"\x15\x03\x03\x00\x02", Some(PortProtocol::Tls)),
            (b"HTTP/", Some(PortProtocol::Http)),
            (b"\x4a\x00\x00\x00\x0a", Some(PortProtocol::MySql)),
            (b"\x20\x00\x00\x00\xff", Some(PortProtocol::MySql)),
            (b"\x00\x00\x18\x04\x00", Some(PortProtocol::Grpc)),
            (b"SSH-2", None),
        ] {
            assert_eq!(
                PortProtocol::detect(first_bytes),
                expected,
                "{first_bytes:?}"
            );
        }
    }
}
