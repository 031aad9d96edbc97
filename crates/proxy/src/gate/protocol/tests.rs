//! Tests of the encoding of gate handshake messages.

use futures_util::FutureExt;
use proptest::prelude::*;

use super::*;

/// Runs a future that completes immediately because all of its I/O is in memory.
fn run<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().unwrap()
}

fn hello() -> GateHandshakeRequest {
    GateHandshakeRequest {
        cluster: ClusterId(0xfeed),
        from: NodeId(2),
        to: NodeId(1),
        purpose: RequestedSessionKind::ReadOnly,
        wait_ms: 1500,
        client: Some(IpAddr::from([192, 0, 2, 7])),
        enforces_hosts: true,
    }
}

#[tokio::test]
async fn messages_round_trip() {
    let mut bytes = Vec::new();
    hello().write(&mut bytes).await.unwrap();
    assert_eq!(
        GateHandshakeRequest::read(&mut &bytes[..]).await.unwrap(),
        hello()
    );

    let (term, node, index) = (Term(7), NodeId(3), LogIndex(99));
    let leader = LeaderId { term, node };
    let epoch = Epoch(LogId { leader, index });
    let mut replies = vec![
        GateHandshakeReply::Open { epoch: None },
        GateHandshakeReply::Open { epoch: Some(epoch) },
    ];
    for reason in ConnectionRejectionReason::ALL {
        let text = reason.label().to_owned();
        replies.push(GateHandshakeReply::Refused(GateConnectionRejection {
            reason,
            text,
        }));
    }
    for reply in replies {
        let mut bytes = Vec::new();
        reply.write(&mut bytes).await.unwrap();
        assert_eq!(
            GateHandshakeReply::read(&mut &bytes[..]).await.unwrap(),
            reply
        );
    }
}

#[tokio::test]
async fn client_address_round_trips_for_every_purpose() {
    let ipv6 = Some("2001:db8::7".parse().unwrap());
    for purpose in [
        RequestedSessionKind::ReadWrite,
        RequestedSessionKind::Migration,
        RequestedSessionKind::Administrator,
        RequestedSessionKind::SplitReads,
    ] {
        for client in [None, Some(LOOPBACK), ipv6] {
            let sent = GateHandshakeRequest {
                purpose,
                client,
                ..hello()
            };
            let mut bytes = Vec::new();
            sent.write(&mut bytes).await.unwrap();
            let read = GateHandshakeRequest::read(&mut &bytes[..]).await;
            assert_eq!(read.unwrap(), sent);
        }
    }
}

#[tokio::test]
async fn ignores_extra_bytes_in_body() {
    let mut bytes = Vec::new();
    hello().write(&mut bytes).await.unwrap();
    bytes[5] += 3;
    bytes.extend_from_slice(b"new");
    assert_eq!(
        GateHandshakeRequest::read(&mut &bytes[..]).await.unwrap(),
        hello()
    );
}

#[tokio::test]
async fn truncates_and_sanitizes_refusal_text() {
    let reply = GateHandshakeReply::Refused(GateConnectionRejection {
        reason: ConnectionRejectionReason::ServerDown,
        text: format!("\x1b[2Jx{}", "é".repeat(1000)),
    });
    let mut bytes = Vec::new();
    reply.write(&mut bytes).await.unwrap();
    let GateHandshakeReply::Refused(read) =
        GateHandshakeReply::read(&mut &bytes[..]).await.unwrap()
    else {
        panic!("expected a refusal");
    };
    assert!(read.text.starts_with("[2Jxé"), "{}", read.text);
    assert!(read.text.len() <= MAX_TEXT_BYTES);
}

#[test]
fn rejects_oversized_body_before_reading_it() {
    let bytes = [b'Q', b'R', b'G', b'T', 1, 0xff, 0xff];
    let refused = run(GateHandshakeRequest::read(&mut &bytes[..]));
    assert!(matches!(refused, Err(GateHandshakeError::TooLong(0xffff))));
}

#[test]
fn rejects_wrong_magic_and_version() {
    let refused = run(GateHandshakeRequest::read(&mut &b"GET / HTTP/1.1"[..]));
    assert!(matches!(refused, Err(GateHandshakeError::BadMagic)));
    let refused = run(GateHandshakeRequest::read(&mut &b"QRGT\x02\x00\x00"[..]));
    assert!(matches!(
        refused,
        Err(GateHandshakeError::UnsupportedVersion(2))
    ));
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(body in prop::collection::vec(any::<u8>(), 0..64)) {
        let mut bytes = b"QRGT\x01".to_vec();
        bytes.extend_from_slice(&(body.len() as u16).to_le_bytes());
        bytes.extend_from_slice(&body);
        run(async {
            let _ = GateHandshakeRequest::read(&mut &bytes[..]).await;
            let _ = GateHandshakeReply::read(&mut &bytes[..]).await;
            let _ = GateHandshakeRequest::read(&mut &body[..]).await;
        });
    }
}
