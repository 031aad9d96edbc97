//! Tests of TLS termination and PROXY header handling during the handshake.

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

use super::*;
use crate::packets::framing::{COMPRESSION, Ending, Framing};
use crate::testing::{certificate, greeting, login_packet, offered, packet};

const CONNECT_ATTRS: u32 = 1 << 20;
const HEADER: &[u8] = b"PROXY TCP4 192.0.2.7 10.0.0.1 40000 7010\r\n";

/// Pump hooks that allow everything and track the protocol state.
#[derive(Default)]
struct Open(Framing);

impl Watch for Open {
    fn passed_to_server(&mut self, bytes: &[u8]) {
        self.0.client_sent(bytes);
    }

    fn passed_to_client(&mut self, bytes: &[u8]) {
        self.0.server_sent(bytes);
    }
}

/// The end of a login packet for the user `app`, with no password and no attributes.
const APP: &[u8] = b"app\0\0\0";

/// A client that connects from 10.0.0.2, a server, and a task that relays the handshake between
/// them.
struct Between {
    client: DuplexStream,
    server: DuplexStream,
    port: tokio::task::JoinHandle<(Result<Option<End>>, BoxIo, BoxIo, Framing)>,
}

fn receive(tls: Option<PortTls>, balancers: &str) -> Between {
    let reception = Reception {
        keeps_sessions: false,
        tls,
        balancers: vec![balancers.parse().unwrap()],
    };
    let (client, near) = duplex(1 << 16);
    let (far, server) = duplex(1 << 16);
    let port = tokio::spawn(async move {
        let mut near = BoxIo::from_peer(near, "10.0.0.2".parse().unwrap());
        let (mut far, mut watch) = (BoxIo::new(far), Open::default());
        let end = reception.log_in(&mut near, &mut far, &mut watch).await;
        (end, near, far, watch.0)
    });
    Between {
        client,
        server,
        port,
    }
}

#[tokio::test]
async fn tls_ends_at_the_port_and_begins_again_behind_it() {
    const ASKED: u32 = CLIENT_SSL | CONNECT_ATTRS;
    let ((at_port, only_that), (_, mysqld)) = (certificate(), certificate());
    let mut between = receive(Some(at_port), "10.0.0.0/8");
    let server = tokio::spawn(async move {
        let mut io = between.server;
        write(&mut io, &greeting()).await.unwrap();
        let first = read_frame(&mut io).await.unwrap().unwrap();
        assert_eq!(first, login_packet(1, ASKED, b""));
        let mut io = mysqld.accept(io).await.unwrap();
        let login = read_frame(&mut io).await.unwrap().unwrap();
        write(&mut io, &packet(3, &[0, 0, 0, 2, 0, 0, 0]))
            .await
            .unwrap();
        login
    });

    let greeting = read_frame(&mut between.client).await.unwrap().unwrap();
    assert_eq!(offered(&greeting), !COMPRESSION);
    between.client.write_all(HEADER).await.unwrap();
    // A login packet with only its fixed part is a TLS request.
    let asks = login_packet(1, ASKED, b"");
    between.client.write_all(&asks).await.unwrap();
    let mut client = only_that.connect(between.client).await.unwrap();
    let sent = login_packet(2, ASKED, APP);
    write(&mut client, &sent).await.unwrap();

    let received = server.await.unwrap();
    assert!(
        received.ends_with(b"\x0a_client_ip\x09192.0.2.7"),
        "{received:?}"
    );
    assert_eq!(received[3..HEADER_BYTES + 36], sent[3..HEADER_BYTES + 36]);
    let (end, mut near, mut far, mut framing) = between.port.await.unwrap();
    assert!(matches!(end, Ok(None)));
    // The proxy can read the packets that follow, so it can send a final error even to a TLS
    // client.
    let ok = read_frame(&mut far).await.unwrap().unwrap();
    framing.server_sent(&ok);
    write(&mut near, &ok).await.unwrap();
    assert_eq!(read_frame(&mut client).await.unwrap(), Some(ok));
    assert_eq!(framing.ending(), Ending::Packet(1));
}

#[tokio::test]
async fn who_is_no_balancer_begins_without_a_header() {
    for tls in [None, Some(certificate().0)] {
        let has_tls = tls.is_some();
        let mut between = receive(tls, "10.9.0.0/16");
        write(&mut between.server, &greeting()).await.unwrap();
        let sent = login_packet(1, CONNECT_ATTRS, APP);
        write(&mut between.client, &sent).await.unwrap();
        let (end, _near, far, _) = between.port.await.unwrap();
        assert!(matches!(end, Ok(None)));
        drop(far);
        let mut received = Vec::new();
        between.server.read_to_end(&mut received).await.unwrap();
        match has_tls {
            // The handshake was not inspected, so forwarding the login is left to the pump.
            false => assert_eq!(received, b""),
            true => assert!(
                received.ends_with(b"\x0a_client_ip\x0810.0.0.2"),
                "{received:?}"
            ),
        }
    }
}

#[tokio::test]
async fn a_balancer_without_a_header_gets_no_session() {
    let mut between = receive(None, "10.0.0.2");
    write(&mut between.server, &greeting()).await.unwrap();
    let login = login_packet(1, 0, b"");
    write(&mut between.client, &login).await.unwrap();
    let (end, ..) = between.port.await.unwrap();
    assert_eq!(end.unwrap_err().kind(), std::io::ErrorKind::InvalidData);
    let mut received = Vec::new();
    between.server.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, b"");
}
