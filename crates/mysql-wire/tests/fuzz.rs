//! Feeds mutations of valid packets to the packet parsers and to the server side of a login. None
//! may panic.

#[path = "../../../tests/fuzz/driver.rs"]
mod driver;

use bytes::Bytes;
use driver::FuzzRun;
use quorate_mysql_wire::{
    AuthSwitchRequest, BinlogDumpGtid, CACHING_SHA2, ClientCommand, HandshakeResponse,
    PacketStream, RegisterReplica, ServerConnection, ServerError, ServerGreeting, ServerOptions,
};
use quorate_net::BoxIo;
use quorate_types::Secret;
use tokio::io::{AsyncWriteExt, DuplexStream, duplex};

/// Returns a handshake response with a password hash, a database, a plugin and an attribute.
fn login() -> Vec<u8> {
    let mut payload = 0x0038_a20d_u32.to_le_bytes().to_vec();
    payload.extend([0, 0, 0, 1, 45]);
    payload.extend([0; 23]);
    payload.extend(b"app\0\x04hashshop\0caching_sha2_password\0\x0a\x03_os\x05Linux");
    payload
}

fn samples() -> Vec<Vec<u8>> {
    let executed = "2afd0cd9-e529-11f1-a6e9-02fc00000001:1-5:9:tag:3";
    let dump = BinlogDumpGtid {
        flags: 2,
        server_id: 7,
        file: "binlog.1".to_owned(),
        position: 4,
        executed: executed.parse().expect("a valid GTID set"),
    };
    let greeting = ServerGreeting {
        version: "9.7.4".to_owned(),
        connection_id: 10,
        capabilities: 0xdfff_ffff,
        scramble: [7; 20],
        plugin: CACHING_SHA2.to_owned(),
    };
    vec![
        login(),
        dump.to_payload(),
        greeting.to_payload(),
        RegisterReplica::default().to_payload(),
        ServerError::new(1045, "28000", "Access denied").to_payload(),
        b"\x03SELECT 1".to_vec(),
        b"\x12\x04\0\0\0\0\0\x07\0\0\0binlog.1".to_vec(),
        b"\xfemysql_native_password\0abcdefghijklmnopqrst\0".to_vec(),
    ]
}

fn packet(sequence: u8, payload: &[u8]) -> Vec<u8> {
    let mut packet = (payload.len() as u32).to_le_bytes().to_vec();
    packet[3] = sequence;
    packet.extend(payload);
    packet
}

/// Returns a connection that yields `input` and then ends. Writes succeed while the second value
/// exists.
async fn connection_with(input: &[u8]) -> (BoxIo, DuplexStream) {
    let (near, mut far) = duplex(1 << 20);
    far.write_all(input).await.expect("write the input");
    far.shutdown().await.expect("end the input");
    (BoxIo::new(near), far)
}

fn password_of(user: &str) -> Option<Secret> {
    (user == "app").then(|| Secret::new("secret".into()))
}

#[tokio::test]
async fn fuzz_packet_parsers() {
    let samples = samples();
    let options = ServerOptions {
        version: "9.7.4".to_owned(),
        connection_id: 10,
        scramble: [7; 20],
        deprecates_eof: true,
        tls: None,
        tls_required: false,
        authenticate: &password_of,
    };
    let mut run = FuzzRun::new(500);
    while run.next_case() {
        let sample = run.pick(&samples);
        let payload = Bytes::from(run.mutate(sample, &samples));
        let _ = ClientCommand::parse(&payload);
        let _ = HandshakeResponse::parse(&payload);
        let _ = ServerGreeting::parse(&payload);
        let _ = AuthSwitchRequest::parse(&payload);
        let _ = ServerError::parse(&payload);

        let packets = [packet(0, &payload), packet(1, sample)].concat();
        let (io, _peer) = connection_with(&run.mutate(&packets, &samples)).await;
        let mut stream = PacketStream::new(io, 1 << 16);
        while stream.read().await.is_ok() {}

        let packets = [
            packet(1, &run.mutate(&login(), &samples)),
            packet(3, &payload),
        ]
        .concat();
        let (io, _peer) = connection_with(&packets).await;
        let _ = Box::pin(ServerConnection::accept(io, &options)).await;
    }
}
