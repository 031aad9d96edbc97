use tokio::io::duplex;

use super::*;
use crate::handshake::{CACHING_SHA2, NATIVE_PASSWORD};

const SCRAMBLE: Scramble = *b"abcdefghijklmnopqrst";
const KEY: &str = include_str!("../password_key/test-key.pem");

fn greeting(plugin: &str) -> ServerGreeting {
    ServerGreeting {
        version: "9.7.4".into(),
        connection_id: 3,
        capabilities: SUPPORTED_CAPABILITIES,
        scramble: SCRAMBLE,
        plugin: plugin.into(),
    }
}

/// Logs in to a scripted server that sends the greeting, then reads one packet before sending each
/// scripted response. Returns the login result and the packets that the server received.
async fn connect_to_scripted(
    plugin: &str,
    responses: &[&[u8]],
    secure: bool,
) -> (Result<Connection, ConnectError>, Vec<Bytes>) {
    let (client_io, server_io) = duplex(1 << 16);
    let mut server = PacketStream::new(BoxIo::new(server_io), 1 << 16);
    let greeting = greeting(plugin);
    let options = ConnectOptions {
        user: "app".into(),
        password: Secret::new("pw".into()),
        secure_transport: secure,
        ..ConnectOptions::default()
    };
    let serve = async {
        server.write(&greeting.to_payload()).await.unwrap();
        let mut received = Vec::new();
        for response in responses {
            received.push(server.read().await.unwrap());
            server.write(response).await.unwrap();
        }
        received
    };
    let (connection, received) =
        tokio::join!(Connection::connect(BoxIo::new(client_io), &options), serve);
    (connection, received)
}

const OK: &[u8] = b"\0\0\0\x02\0\0\0";

#[tokio::test]
async fn sends_cleartext_password_over_secure_transport() {
    let (connection, received) = connect_to_scripted(CACHING_SHA2, &[b"\x01\x04", OK], true).await;
    connection.unwrap();
    assert_eq!(received[1], "pw\0");
}

#[tokio::test]
async fn encrypts_password_with_rsa_over_plain_tcp() {
    let key = [b"\x01", KEY.as_bytes()].concat();
    let (connection, received) =
        connect_to_scripted(CACHING_SHA2, &[b"\x01\x04", &key, OK], false).await;
    connection.unwrap();
    assert_eq!(received[1], &b"\x02"[..]);
    assert_eq!(received[2].len(), 256);

    let (connection, _) =
        connect_to_scripted(CACHING_SHA2, &[b"\x01\x04", b"\x01no key"], false).await;
    assert!(matches!(connection, Err(ConnectError::InvalidPublicKey)));
}

#[tokio::test]
async fn switches_only_to_supported_auth_plugins() {
    let switch = AuthSwitchRequest {
        plugin: NATIVE_PASSWORD.into(),
        scramble: [7; 20],
    }
    .to_payload();
    let (connection, received) = connect_to_scripted(CACHING_SHA2, &[&switch, OK], false).await;
    connection.unwrap();
    assert_eq!(
        received[1],
        AuthPlugin::Native.response(&[7; 20], &Secret::new("pw".into()))
    );

    let (connection, _) = connect_to_scripted("sha256_password", &[OK], false).await;
    assert!(connection.is_ok());

    let clear = AuthSwitchRequest {
        plugin: "mysql_clear_password".into(),
        scramble: [7; 20],
    };
    let (connection, _) = connect_to_scripted(CACHING_SHA2, &[&clear.to_payload()], true).await;
    assert!(
        matches!(connection, Err(ConnectError::UnsupportedPlugin(name)) if name == "mysql_clear_password")
    );
}

#[tokio::test]
async fn reports_error_sent_instead_of_greeting() {
    let (client_io, mut server_io) = duplex(1024);
    let error = ServerError::new(1040, "HY000", "Too many connections");
    let packet = error.to_frame_before_handshake();
    tokio::io::AsyncWriteExt::write_all(&mut server_io, &packet)
        .await
        .unwrap();
    let result = Connection::connect(BoxIo::new(client_io), &ConnectOptions::default()).await;
    assert!(matches!(result, Err(ConnectError::Server(found)) if found == error));
}

async fn query_with_response(packets: &[&[u8]]) -> Result<QueryResult, QueryError> {
    let (client_io, server_io) = duplex(1 << 16);
    let mut server = PacketStream::new(BoxIo::new(server_io), 1024);
    let mut client = Connection {
        stream: PacketStream::new(BoxIo::new(client_io), 1024),
        greeting: greeting(CACHING_SHA2),
        busy: false,
        streamed_columns: None,
    };
    let serve = async {
        server.start_command();
        server.read().await.unwrap();
        for packet in packets {
            server.write(packet).await.unwrap();
        }
        drop(server);
    };
    let (result, ()) = tokio::join!(client.query("SELECT 1"), serve);
    result
}

#[tokio::test]
async fn rejects_malicious_responses() {
    // A local file request, a column count above MySQL's limit, an empty packet and a truncated
    // response.
    for packets in [
        &[&b"\xfb/etc/passwd"[..]][..],
        &[b"\xfd\xff\xff\xff"],
        &[b""],
        &[b"\x01", b"\x03def"],
    ] {
        assert!(query_with_response(packets).await.is_err(), "{packets:?}");
    }
}
