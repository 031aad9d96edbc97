use quorate_net::StandIn;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

use super::*;
use crate::packets::framing::{COMPRESSION, Ending, Framing};
use crate::testing::packet;

const CONNECT_ATTRS: u32 = 1 << 20;
const HEADER: &[u8] = b"PROXY TCP4 192.0.2.7 10.0.0.1 40000 7010\r\n";

/// Everything may pass, and is followed.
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

/// A certificate in files of its own.
struct Certificate(TempDir);

impl Certificate {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let made = rcgen::generate_simple_self_signed(["db.example".to_owned()]).unwrap();
        std::fs::write(folder.path().join("cert"), made.cert.pem()).unwrap();
        std::fs::write(folder.path().join("key"), made.signing_key.serialize_pem()).unwrap();
        Self(folder)
    }

    fn at_port(&self) -> PortTls {
        let folder = self.0.path();
        PortTls::load(&folder.join("cert"), &folder.join("key")).unwrap()
    }

    /// A server with it, or a client that takes no other.
    fn only(&self) -> StandIn {
        let folder = self.0.path();
        StandIn::load(&folder.join("cert"), &folder.join("key")).unwrap()
    }
}

fn login(sequence: u8, capabilities: u32) -> Vec<u8> {
    let mut payload = capabilities.to_le_bytes().to_vec();
    payload.resize(32, 0);
    if capabilities & CONNECT_ATTRS != 0 {
        payload.extend(b"app\0\0\x00");
    }
    packet(sequence, &payload)
}

fn greeting() -> Vec<u8> {
    let mut greeting = b"\x0a9.7.4\0\x07\0\0\0saltsalt\0".to_vec();
    greeting.extend_from_slice(&[0xff; 2 + 1 + 2 + 2]);
    packet(0, &greeting)
}

/// A client behind 10.0.0.2, and a server, with a port between them.
struct Between {
    client: DuplexStream,
    server: DuplexStream,
    port: tokio::task::JoinHandle<(Result<Option<End>>, BoxIo, BoxIo, Framing)>,
}

fn receive(reception: Reception) -> Between {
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
    let (own, of_mysqld) = (Certificate::new(), Certificate::new());
    let mut between = receive(Reception {
        keeps_sessions: false,
        tls: Some(own.at_port()),
        balancers: vec!["10.0.0.0/8".parse().unwrap()],
    });
    let mysqld = of_mysqld.only();
    let server = tokio::spawn(async move {
        let mut io = between.server;
        write(&mut io, &greeting()).await.unwrap();
        let first = read_frame(&mut io).await.unwrap().unwrap();
        assert_eq!(
            first,
            packet(
                1,
                &login(1, CLIENT_SSL | CONNECT_ATTRS)[HEADER_BYTES..][..32]
            )
        );
        let mut io = mysqld.accept(io).await.unwrap();
        let login = read_frame(&mut io).await.unwrap().unwrap();
        write(&mut io, &packet(3, &[0, 0, 0, 2, 0, 0, 0]))
            .await
            .unwrap();
        login
    });

    let greeting = read_frame(&mut between.client).await.unwrap().unwrap();
    let offered = &greeting[HEADER_BYTES + 7 + 4 + 8 + 1..];
    let offered = u32::from_le_bytes([offered[0], offered[1], offered[5], offered[6]]);
    assert_eq!(offered, !COMPRESSION);
    between.client.write_all(HEADER).await.unwrap();
    // The front of a login alone asks for TLS.
    let asks = packet(
        1,
        &login(1, CLIENT_SSL | CONNECT_ATTRS)[HEADER_BYTES..][..32],
    );
    between.client.write_all(&asks).await.unwrap();
    let mut client = own.only().connect(between.client).await.unwrap();
    let sent = login(2, CLIENT_SSL | CONNECT_ATTRS);
    write(&mut client, &sent).await.unwrap();

    let received = server.await.unwrap();
    assert!(
        received.ends_with(b"\x0a_client_ip\x09192.0.2.7"),
        "{received:?}"
    );
    assert_eq!(received[3..HEADER_BYTES + 36], sent[3..HEADER_BYTES + 36]);
    let (end, mut near, mut far, mut framing) = between.port.await.unwrap();
    assert!(matches!(end, Ok(None)));
    // The port reads what follows, so it can say a last word under TLS too.
    let ok = read_frame(&mut far).await.unwrap().unwrap();
    framing.server_sent(&ok);
    write(&mut near, &ok).await.unwrap();
    assert_eq!(read_frame(&mut client).await.unwrap(), Some(ok));
    assert_eq!(framing.ending(), Ending::Packet(1));
}

#[tokio::test]
async fn who_is_no_balancer_begins_without_a_header() {
    let balancers = vec!["10.9.0.0/16".parse().unwrap()];
    let own = Certificate::new();
    for tls in [None, Some(own.at_port())] {
        let has_tls = tls.is_some();
        let mut between = receive(Reception {
            keeps_sessions: false,
            tls,
            balancers: balancers.clone(),
        });
        write(&mut between.server, &greeting()).await.unwrap();
        let sent = login(1, CONNECT_ATTRS);
        write(&mut between.client, &sent).await.unwrap();
        let (end, _near, far, _) = between.port.await.unwrap();
        assert!(matches!(end, Ok(None)));
        drop(far);
        let mut received = Vec::new();
        between.server.read_to_end(&mut received).await.unwrap();
        match has_tls {
            // Nobody looked into it: the pump passes it on.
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
    let mut between = receive(Reception {
        keeps_sessions: false,
        tls: None,
        balancers: vec!["10.0.0.2".parse().unwrap()],
    });
    write(&mut between.server, &greeting()).await.unwrap();
    write(&mut between.client, &login(1, 0)).await.unwrap();
    let (end, ..) = between.port.await.unwrap();
    assert_eq!(end.unwrap_err().kind(), std::io::ErrorKind::InvalidData);
    let mut received = Vec::new();
    between.server.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, b"");
}
