use proptest::prelude::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use super::*;

fn pair() -> (PacketStream, PacketStream) {
    let (a, b) = duplex(1 << 16);
    (
        PacketStream::new(BoxIo::new(a), 64 << 20),
        PacketStream::new(BoxIo::new(b), 64 << 20),
    )
}

fn pattern(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|index| (index % 251) as u8).collect()
}

#[tokio::test]
async fn reassembles_packets_around_frame_limit() {
    for bytes in [
        0,
        1,
        FRAME_BYTES_MAX - 1,
        FRAME_BYTES_MAX,
        FRAME_BYTES_MAX + 1,
        2 * FRAME_BYTES_MAX,
    ] {
        let (mut sender, mut receiver) = pair();
        let payload = pattern(bytes);
        let (front, back) = payload.split_at(bytes / 3);
        let write = async {
            sender.queue(&[front, &[], back]).await.unwrap();
            sender.queue(&[b"next"]).await.unwrap();
            sender.flush().await.unwrap();
        };
        let read = async {
            let received = receiver.read().await.unwrap();
            assert!(
                received == payload,
                "payload of {bytes} bytes was corrupted in transit"
            );
            assert_eq!(receiver.read().await.unwrap(), "next");
        };
        tokio::join!(write, read);
    }
}

#[tokio::test]
async fn delivers_large_packet_in_bounded_chunks() {
    let (sender, receiver) = pair();
    let payload = pattern(FRAME_BYTES_MAX + 5);
    let (mut reader, _keep) = receiver.split();
    let (_keep_too, mut writer) = sender.split();
    let write = async {
        writer.begin_event(payload.len() - 1).await.unwrap();
        for chunk in payload[1..].chunks(700_000) {
            writer.append(chunk).await.unwrap();
        }
        writer.flush().await.unwrap();
    };
    let read = async {
        let mut found = Vec::new();
        loop {
            let chunk = reader.next_chunk().await.unwrap();
            assert!(chunk.bytes.len() <= CHUNK_BYTES_MAX);
            assert_eq!(chunk.first, found.is_empty());
            found.extend_from_slice(&chunk.bytes);
            if chunk.last {
                break;
            }
        }
        assert!(found == payload);
    };
    tokio::join!(write, read);
}

#[tokio::test]
async fn rejects_sequence_gap_except_in_dump() {
    let stream = async || {
        let (mut raw, io) = duplex(64);
        raw.write_all(b"\x01\0\0\x07x").await.unwrap();
        PacketStream::new(BoxIo::new(io), 1024)
    };
    assert!(stream().await.read().await.is_err());
    let (mut reader, _writer) = stream().await.split();
    assert_eq!(reader.next_packet().await.unwrap(), "x");
}

#[tokio::test]
async fn rejects_oversized_packet() {
    let (mut raw, io) = duplex(1 << 16);
    raw.write_all(b"\x0b\0\0\0hello world").await.unwrap();
    let mut stream = PacketStream::new(BoxIo::new(io), 10);
    assert!(matches!(
        stream.read().await,
        Err(PacketError::TooLarge { bytes_max: 10 })
    ));
}

#[tokio::test]
async fn distinguishes_clean_close_from_truncation() {
    for (bytes, between_packets) in [(&b""[..], true), (b"\x02", false), (b"\x02\0\0\0x", false)] {
        let (mut raw, io) = duplex(64);
        raw.write_all(bytes).await.unwrap();
        drop(raw);
        let error = PacketStream::new(BoxIo::new(io), 64)
            .read()
            .await
            .unwrap_err();
        assert_eq!(
            matches!(error, PacketError::Closed),
            between_packets,
            "{bytes:?}: {error}"
        );
    }
}

#[tokio::test]
async fn read_is_cancel_safe() {
    let (mut raw, io) = duplex(64);
    let mut stream = PacketStream::new(BoxIo::new(io), 1024);
    for byte in b"\x03\0\0\0abc" {
        let cancelled = tokio::time::timeout(std::time::Duration::ZERO, stream.read()).await;
        assert!(cancelled.is_err());
        raw.write_all(&[*byte]).await.unwrap();
    }
    assert_eq!(stream.read().await.unwrap(), "abc");
}

#[tokio::test]
async fn cancelled_large_write_poisons_stream() {
    let (mut sender, _receiver) = pair();
    let payload = pattern(1 << 20);
    let cancelled = tokio::time::timeout(std::time::Duration::ZERO, sender.write(&payload)).await;
    assert!(cancelled.is_err());
    assert!(matches!(
        sender.write(b"x").await,
        Err(PacketError::Interrupted)
    ));
}

#[tokio::test]
async fn does_not_allocate_for_declared_length() {
    let (mut raw, io) = duplex(64);
    raw.write_all(b"\xff\xff\xff\0x").await.unwrap();
    let mut stream = PacketStream::new(BoxIo::new(io), 1 << 30);
    let cancelled = tokio::time::timeout(std::time::Duration::ZERO, stream.read()).await;
    assert!(cancelled.is_err());
    assert!(stream.input.buffer.capacity() <= 2 * CHUNK_BYTES_MAX);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn arbitrary_bytes_yield_packets_or_error(bytes in prop::collection::vec(any::<u8>(), 0..512)) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let (mut raw, io) = duplex(1024);
            raw.write_all(&bytes).await.unwrap();
            drop(raw);
            let (mut reader, _writer) =
                PacketStream::new(BoxIo::new(io), 1024).split();
            while reader.next_chunk().await.is_ok() {}
        });
    }
}

#[tokio::test]
async fn queued_packets_have_increasing_sequence_ids() {
    let (mut raw, io) = duplex(64);
    let mut stream = PacketStream::new(BoxIo::new(io), 64);
    stream.queue(&[b"a"]).await.unwrap();
    stream.queue(&[b"b"]).await.unwrap();
    stream.flush().await.unwrap();
    drop(stream);
    let mut found = Vec::new();
    raw.read_to_end(&mut found).await.unwrap();
    assert_eq!(found, b"\x01\0\0\0a\x01\0\0\x01b");
}
