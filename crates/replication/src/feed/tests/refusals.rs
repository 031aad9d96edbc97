//! Tests of the logins and requests that the feed refuses, and of its protocol edge cases.

use std::time::Duration;

use quorate_mysql_wire::{BinlogDumpGtid, ConnectError, DUMP_NON_BLOCK, QueryError};
use tokio::time::timeout;

use super::consumer::{DumpItem, TestConsumer};
use super::*;

async fn expect_error(consumer: &mut TestConsumer) -> ServerError {
    match consumer.next().await {
        DumpItem::Error(error) => error,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn errant_consumer_gets_1236_after_barrier() {
    let (log, feed) = TestFeed::with_transactions([insert(1)]);
    let mut consumer = TestConsumer::attach(&feed, &set("1-2")).await;
    let error = expect_error(&mut consumer).await;
    assert_eq!(error.code, 1236);
    assert!(
        error.message.contains(&format!("{SERVER_UUID}:2")),
        "{error}"
    );
    assert_eq!(log.barrier_count(), 1);
    assert_eq!(feed.metrics.refused.get(), 1);
    assert_eq!(feed.metrics.consumers.get(), 0);
}

#[tokio::test]
async fn removed_node_refuses_consumers_until_it_rejoins() {
    let log = FakeLog::new();
    log.accept([insert(1)]);
    let removed = watch::Sender::new(false);
    let feed = TestFeed::start_with(&log, |feed| feed.with_removal(removed.subscribe()));
    let mut consumer = TestConsumer::attach(&feed, &set("")).await;
    assert_eq!(consumer.sequences(1).await, [1]);
    removed.send_replace(true);
    assert_eq!(expect_error(&mut consumer).await.code, 1053);
    let error = feed.login().await.query("SELECT 1").await.unwrap_err();
    assert_eq!(error.server_error().map(|error| error.code), Some(1053));
    removed.send_replace(false);
    let mut consumer = TestConsumer::attach(&feed, &set("")).await;
    assert_eq!(consumer.sequences(1).await, [1]);
}

#[tokio::test]
async fn serves_consumer_ahead_of_node_after_catching_up() {
    let (log, feed) = TestFeed::with_transactions([insert(1)]);
    log.append_unapplied(insert(2));
    log.append_unapplied(insert(3));
    log.lose_leader(2);
    let mut consumer = TestConsumer::attach(&feed, &set("1-2")).await;
    assert_eq!(consumer.sequences(1).await, [3]);
    assert_eq!(log.barrier_count(), 3);
}

#[tokio::test]
async fn serves_accepted_gtids_without_leader() {
    let (log, feed) = TestFeed::with_transactions([insert(1)]);
    log.lose_leader(u32::MAX);
    let mut consumer = TestConsumer::attach(&feed, &set("")).await;
    assert_eq!(consumer.sequences(1).await, [1]);
    assert_eq!(log.barrier_count(), 0);
}

#[tokio::test]
async fn consumer_of_purged_transactions_gets_1236() {
    let (log, feed) = TestFeed::with_transactions([insert(1), insert(2)]);
    log.purge_before(2);
    let mut consumer = TestConsumer::attach(&feed, &set("")).await;
    let error = expect_error(&mut consumer).await;
    assert_eq!(error.code, 1236);
    assert_eq!(error.state, PURGED_SQLSTATE, "{error}");
    let mut consumer = TestConsumer::attach(&feed, &set("1")).await;
    assert_eq!(consumer.sequences(1).await, [2]);
}

#[tokio::test]
async fn login_requires_valid_user_and_password() {
    let (_, feed) = TestFeed::with_transactions([]);
    for (user, password) in [
        ("repl", "wrong"),
        ("root", "secret"),
        ("root", ""),
        ("repl", ""),
    ] {
        let options = ConnectOptions {
            user: user.to_owned(),
            password: Secret::new(password.to_owned()),
            ..ConnectOptions::default()
        };
        let Err(ConnectError::Server(error)) =
            Connection::connect(feed.dial(1 << 16), &options).await
        else {
            panic!("login as {user} must be denied");
        };
        assert_eq!(error.code, 1045);
    }
    feed.login().await.query("SELECT 1").await.unwrap();
    let printed = format!("{:?}", options());
    assert!(!printed.contains("secret"));
}

/// Logs in without a password using raw packets, so that a test can send requests that no client
/// library would.
async fn raw_login(feed: &TestFeed) -> PacketStream {
    raw_login_over(feed.dial(1 << 16)).await
}

async fn raw_login_over(io: BoxIo) -> PacketStream {
    let mut stream = PacketStream::new(io, 1 << 20);
    stream.read().await.unwrap();
    // Capability flags: protocol 4.1, secure connection and pluggable authentication.
    let mut hello = 0x0008_8200_u32.to_le_bytes().to_vec();
    hello.extend_from_slice(&[0, 0, 0, 1, 45]);
    hello.extend_from_slice(&[0; 23]);
    hello.extend_from_slice(b"open\0\0caching_sha2_password\0");
    stream.write(&hello).await.unwrap();
    assert_eq!(stream.read().await.unwrap()[0], 0, "OK");
    stream
}

async fn send_command(stream: &mut PacketStream, payload: &[u8]) -> Bytes {
    stream.start_command();
    stream.write(payload).await.unwrap();
    stream.read().await.unwrap()
}

fn dump_request(flags: u16, server_id: u32, executed: GtidSet) -> Vec<u8> {
    let request = BinlogDumpGtid {
        flags,
        server_id,
        file: "whatever".to_owned(),
        position: 4,
        executed,
    };
    request.to_payload()
}

/// Builds a `COM_BINLOG_DUMP` request, which asks for a file and position.
fn file_request(file: &str, position: u32, flags: u16) -> Vec<u8> {
    let mut payload = vec![0x12];
    payload.extend_from_slice(&position.to_le_bytes());
    payload.extend_from_slice(&flags.to_le_bytes());
    payload.extend_from_slice(&2_u32.to_le_bytes());
    payload.extend_from_slice(file.as_bytes());
    payload
}

/// Sends a dump request on a new connection, and returns the types of the events received before
/// EOF.
async fn event_types(feed: &TestFeed, request: &[u8]) -> Vec<EventType> {
    let mut stream = raw_login(feed).await;
    let mut types = Vec::new();
    let mut packet = send_command(&mut stream, request).await;
    while packet[0] == 0 {
        types.push(EventType(packet[5]));
        packet = stream.read().await.unwrap();
    }
    assert_eq!(packet[0], 0xfe, "{packet:?}");
    types
}

const FILE_HEADER_EVENTS: [EventType; 3] = [
    EventType::ROTATE,
    EventType::FORMAT_DESCRIPTION,
    EventType::PREVIOUS_GTIDS,
];
const INSERT_EVENTS: [EventType; 5] = [
    EventType::GTID,
    EventType::QUERY,
    EventType::TABLE_MAP,
    EventType::WRITE_ROWS,
    EventType::XID,
];

#[tokio::test]
async fn non_blocking_dump_ends_after_accepted_transactions() {
    let (log, feed) = TestFeed::with_transactions([]);
    let non_block = dump_request(DUMP_NON_BLOCK, 2, GtidSet::new());
    assert_eq!(event_types(&feed, &non_block).await, FILE_HEADER_EVENTS);
    log.accept([insert(1)]);
    let no_server_id = dump_request(0, 0, GtidSet::new());
    let from_start = [
        non_block,
        no_server_id,
        file_request("", 4, DUMP_NON_BLOCK),
        file_request(START_FILE, 4, DUMP_NON_BLOCK),
    ];
    for request in from_start {
        let expected: Vec<_> = FILE_HEADER_EVENTS
            .into_iter()
            .chain(INSERT_EVENTS)
            .collect();
        assert_eq!(event_types(&feed, &request).await, expected);
    }
}

#[tokio::test]
async fn sends_xa_and_compressed_transactions_unchanged() {
    let inner = builder(ChecksumAlgorithm::Off);
    let builder = builder(ChecksumAlgorithm::Crc32);
    let xa = inner.query("", "XA START X'31',X'',1", None);
    for event in [
        builder.event(EventType::XA_PREPARE, 0, b"body"),
        builder.compressed(&xa).unwrap(),
    ] {
        let last = EventType(event[4]);
        let events = [builder.gtid(gtid(2), 1, 2), event];
        let (_, feed) = TestFeed::with_transactions([insert(1), (gtid(2), concat_events(&events))]);
        let before: Vec<_> = FILE_HEADER_EVENTS
            .into_iter()
            .chain(INSERT_EVENTS)
            .collect();

        let request = dump_request(DUMP_NON_BLOCK, 2, GtidSet::new());
        let all = [&before[..], &[EventType::GTID, last]].concat();
        assert_eq!(event_types(&feed, &request).await, all);
    }
}

#[tokio::test]
async fn rejects_dump_by_file_and_position() {
    let (_, feed) = TestFeed::with_transactions([insert(1)]);
    let mut stream = raw_login(&feed).await;
    for (file, position) in [("", 5), (START_FILE, 1000), ("quorate.1-1.000001", 4)] {
        let response = send_command(&mut stream, &file_request(file, position, 0)).await;
        let error = ServerError::parse(&response).unwrap();
        assert_eq!(error.code, 1236);
        assert!(error.message.contains("GTID"), "{error}");
    }
    // The connection is still usable.
    assert_eq!(send_command(&mut stream, b"\x0e").await[0], 0);
}

#[tokio::test]
async fn rejects_malformed_requests() {
    let (_, feed) = TestFeed::with_transactions([]);
    let mut stream = raw_login(&feed).await;
    let mut huge_set = dump_request(0, 2, GtidSet::new());
    let len = huge_set.len();
    // Claim the maximum 48-bit number of GTID sources, but include none.
    huge_set[len - 8..].copy_from_slice(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0, 0]);
    let mut long_name = dump_request(0, 2, GtidSet::new());
    long_name[7..11].copy_from_slice(&u32::MAX.to_le_bytes());
    let requests = [
        huge_set,
        long_name,
        vec![0x1e],
        vec![0x1e, 0, 0],
        vec![0x12, 4],
        vec![0x15],
    ];
    for request in requests {
        let response = send_command(&mut stream, &request).await;
        assert_eq!(ServerError::parse(&response).unwrap().code, 1835);
    }
    for code in [0x04_u8, 0x11, 0x16, 0xff] {
        let response = send_command(&mut stream, &[code]).await;
        assert_eq!(ServerError::parse(&response).unwrap().code, 1047);
    }
    assert_eq!(send_command(&mut stream, b"\x0e").await[0], 0);
}

#[tokio::test]
async fn detects_disconnect_of_idle_consumer() {
    let (_, feed) = TestFeed::with_transactions([]);
    let mut consumer = TestConsumer::attach(&feed, &set("")).await;
    consumer.next().await;
    assert_eq!(feed.metrics.consumers.get(), 1);
    drop(consumer);
    let disconnected = async {
        while feed.metrics.consumers.get() > 0 {
            tokio::task::yield_now().await;
        }
    };
    timeout(Duration::from_secs(5), disconnected).await.unwrap();
}

#[tokio::test]
async fn session_survives_unsupported_statement() {
    let feed = TestFeed::start(&FakeLog::new());
    let mut connection = feed.login().await;
    let Err(QueryError::Server(error)) = connection.query("select $$").await else {
        panic!("expected a server error");
    };
    assert_eq!(error.code, 1064);
    let version = connection.query("select version()").await.unwrap();
    assert_eq!(version.scalar().as_deref(), Some("9.7.4"));
}

#[tokio::test(start_paused = true)]
async fn closes_refused_consumer_that_never_reads() {
    let feed = TestFeed::start(&FakeLog::new());
    // The connection buffer is too small for the error packet.
    let mut consumer = raw_login_over(feed.dial(64)).await;
    consumer.start_command();
    let errant = dump_request(0, 2, set("1"));
    consumer.write(&errant).await.unwrap();
    while feed.metrics.refused.get() == 0 {
        tokio::task::yield_now().await;
    }
    // The feed no longer reads these packets, so the write fails once the session task has exited.
    let ended = async { while consumer.write(b"anything").await.is_ok() {} };
    let ended = timeout(Duration::from_secs(11), ended).await;
    assert!(ended.is_ok(), "the session task never exited");
}
