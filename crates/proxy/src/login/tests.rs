//! Tests of TLS termination and PROXY header handling during the handshake.

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

use super::*;
use crate::packets::protocol::COMPRESSION;
use crate::packets::protocol_tracker::{ErrorPacketPlacement, ProtocolTracker};
use crate::testing::{certificate, greeting, login_packet, offered_capabilities, packet};

const CONNECT_ATTRS: u32 = 1 << 20;
const HEADER: &[u8] = b"PROXY TCP4 192.0.2.7 10.0.0.1 40000 7010\r\n";

/// Pump hooks that allow everything and track the protocol state.
#[derive(Default)]
struct TrackingHooks(ProtocolTracker);

impl PumpHooks for TrackingHooks {
    fn on_sent_to_server(&mut self, bytes: &[u8]) {
        self.0.client_sent(bytes);
    }

    fn on_sent_to_client(&mut self, bytes: &[u8]) {
        self.0.server_sent(bytes);
    }
}

/// The end of a login packet for the user `app`, with no password and no attributes.
const APP: &[u8] = b"app\0\0\0";

/// A client that connects from 10.0.0.2, a server, and a task that relays the handshake between
/// them.
struct RelayFixture {
    client: DuplexStream,
    server: DuplexStream,
    port: tokio::task::JoinHandle<(Result<()>, BoxIo, BoxIo, ProtocolTracker)>,
}

fn start_relay(tls: Option<ApplicationPortTls>, balancers: &str) -> RelayFixture {
    let config = FrontendConfig {
        admits_without_migration: false,
        keeps_sessions: false,
        enforces_hosts: false,
        tls,
        balancers: vec![balancers.parse().unwrap()],
    };
    let (client, near) = duplex(1 << 16);
    let (far, server) = duplex(1 << 16);
    let port = tokio::spawn(async move {
        let mut near = BoxIo::from_peer(near, "10.0.0.2".parse().unwrap());
        let (mut far, mut hooks) = (BoxIo::new(far), TrackingHooks::default());
        let exit = async {
            let (relay, greeting) = (config.login_relay(1, None), read_greeting(&mut far).await);
            let exchange =
                relay.exchange_greeting(&mut near, &mut far, &mut hooks, greeting.unwrap());
            let handshake = exchange.await?.expect("the client stays");
            hooks.on_sent_to_server(&handshake.plaintext_login());
            write(&mut far, &handshake.login).await
        };
        let exit = exit.await;
        (exit, near, far, hooks.0)
    });
    RelayFixture {
        client,
        server,
        port,
    }
}

#[tokio::test]
async fn terminates_client_tls_and_reencrypts_to_server() {
    const CAPABILITIES: u32 = CLIENT_SSL | CONNECT_ATTRS;
    let ((proxy_tls, client_tls), (_, mysqld)) = (certificate(), certificate());
    let mut fixture = start_relay(Some(proxy_tls), "10.0.0.0/8");
    let server = tokio::spawn(async move {
        let mut io = fixture.server;
        write(&mut io, &greeting()).await.unwrap();
        let first = read_frame(&mut io).await.unwrap().unwrap();
        assert_eq!(
            first,
            login_packet(1, CAPABILITIES | MIGRATION_CAPABILITIES, b"")
        );
        let mut io = mysqld.accept(io).await.unwrap();
        let login = read_frame(&mut io).await.unwrap().unwrap();
        write(&mut io, &packet(3, &[0, 0, 0, 2, 0, 0, 0]))
            .await
            .unwrap();
        login
    });

    let greeting = read_frame(&mut fixture.client).await.unwrap().unwrap();
    assert_eq!(offered_capabilities(&greeting), !COMPRESSION);
    fixture.client.write_all(HEADER).await.unwrap();
    // A login packet with only its fixed part is a TLS request.
    let tls_request = login_packet(1, CAPABILITIES, b"");
    fixture.client.write_all(&tls_request).await.unwrap();
    let mut client = client_tls.connect(fixture.client).await.unwrap();
    let sent = login_packet(2, CAPABILITIES, APP);
    write(&mut client, &sent).await.unwrap();

    let received = server.await.unwrap();
    assert!(
        received.ends_with(b"\x0a_client_ip\x09192.0.2.7"),
        "{received:?}"
    );
    assert_eq!(received[3..HEADER_BYTES + 36], sent[3..HEADER_BYTES + 36]);
    let (exit, mut near, mut far, mut framing) = fixture.port.await.unwrap();
    exit.unwrap();
    // The proxy can read the packets that follow, so it can send a final error even to a TLS
    // client.
    let ok = read_frame(&mut far).await.unwrap().unwrap();
    framing.server_sent(&ok);
    write(&mut near, &ok).await.unwrap();
    assert_eq!(read_frame(&mut client).await.unwrap(), Some(ok));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Packet(1));
}

#[tokio::test]
async fn direct_client_needs_no_proxy_header() {
    for tls in [None, Some(certificate().0)] {
        let mut fixture = start_relay(tls, "10.9.0.0/16");
        write(&mut fixture.server, &greeting()).await.unwrap();
        let sent = login_packet(1, CONNECT_ATTRS, APP);
        write(&mut fixture.client, &sent).await.unwrap();
        let (exit, _near, far, _) = fixture.port.await.unwrap();
        exit.unwrap();
        drop(far);
        let mut received = Vec::new();
        fixture.server.read_to_end(&mut received).await.unwrap();
        assert!(
            received.ends_with(b"\x0a_client_ip\x0810.0.0.2"),
            "{received:?}"
        );
    }
}

#[tokio::test]
async fn load_balancer_is_never_taken_for_the_client() {
    let (balancer, real) = (IpAddr::from([10, 0, 0, 2]), IpAddr::from([192, 0, 2, 7]));
    for (enforces_hosts, expected) in [(true, Some(real)), (false, None)] {
        let config = FrontendConfig {
            // The client is in a load balancer network too, but only the first header counts.
            balancers: vec!["0.0.0.0/0".parse().unwrap()],
            enforces_hosts,
            ..FrontendConfig::default()
        };
        let (mut client, near) = duplex(1 << 10);
        client.write_all(HEADER).await.unwrap();
        let mut near = BoxIo::from_peer(near, balancer);
        config.identify_client(&mut near).await.unwrap();
        assert_eq!(config.unread_balancers().is_empty(), enforces_hosts);
        crate::packets::downgrade::downgrade_responses(&mut near, 0, 0);
        assert_eq!(config.known_client_address(near.peer()), expected);
    }
}

#[tokio::test]
async fn rejects_balancer_without_proxy_header() {
    let mut fixture = start_relay(None, "10.0.0.2");
    write(&mut fixture.server, &greeting()).await.unwrap();
    let login = login_packet(1, 0, b"");
    write(&mut fixture.client, &login).await.unwrap();
    let (exit, ..) = fixture.port.await.unwrap();
    assert_eq!(exit.unwrap_err().kind(), std::io::ErrorKind::InvalidData);
    let mut received = Vec::new();
    fixture.server.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, b"");
}
