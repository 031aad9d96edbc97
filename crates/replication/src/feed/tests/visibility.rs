//! Tests that SQL queries at the feed's address see every transaction that the feed has published.

use std::time::Duration;

use quorate_mysql_wire::{QueryError, RequestedBinlogChecksum};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::consumer::{DumpItem, TestConsumer};
use super::*;

const SHORT_WAIT: Duration = Duration::from_secs(1);
/// A duration that exceeds all of the feed's timeouts for the local mysqld.
const LONG_WAIT: Duration = Duration::from_secs(60);

/// Starts a feed on an empty log, with a fake local mysqld that has executed the GTIDs in `executed`.
fn start_feed(executed: &str) -> (FakeLog, FakeServer, TestFeed) {
    let log = FakeLog::new();
    let server = FakeServer::new(executed);
    let local_server = Arc::new(server.clone());
    let feed = TestFeed::start_with(&log, |feed| {
        feed.with_server(local_server, special_consumers(&watch::Sender::default()))
    });
    (log, server, feed)
}

/// Builds the special consumer accounts. Transaction 3 is withheld from the local mysqld while
/// `paused` is true. Its only inert transaction is number 100.
fn special_consumers(paused: &watch::Sender<bool>) -> SpecialReplicationAccounts {
    let paused = paused.subscribe();
    SpecialReplicationAccounts {
        server_user: LOCAL_SERVER,
        export_user: EXPORT,
        local_pace: LocalFeedPace::default(),
        follower: (FOLLOWER, Arc::new(|| vec![gtid(1).source.uuid])),
        before_transaction: Arc::new(move |next, sent, _, _| {
            let mut paused = paused.clone();
            let wait = async move { drop(paused.wait_for(|paused| !paused).await) };
            (next == gtid(3) && *sent == set("1-2")).then(|| Box::pin(wait) as _)
        }),
        local_replica: Arc::new(FakeReplica),
    }
}

struct FakeReplica;

impl crate::LocalReplica for FakeReplica {
    fn find_inert(&self, unaccepted: GtidSet) -> futures_util::future::BoxFuture<'_, GtidSet> {
        Box::pin(std::future::ready(unaccepted.intersection(&set("100"))))
    }

    fn executed_at_least(&self) -> Option<Arc<GtidSet>> {
        Some(Arc::default())
    }
}

fn accept(log: &FakeLog, sequences: impl IntoIterator<Item = u64>) {
    log.accept(sequences.into_iter().map(insert));
}

async fn query_scalar(connection: &mut Connection, sql: &str) -> String {
    let response = connection.query(sql).await.unwrap();
    response.scalar().unwrap_or_default()
}

/// Runs a query that the feed must forward to the local mysqld, and returns the code of the
/// expected error.
async fn query_error_code(feed: &TestFeed) -> u16 {
    match feed.login().await.query("SHOW TABLES").await {
        Err(QueryError::Server(error)) => error.code,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn classifies_new_gtids_only_for_local_server() {
    let (log, server, feed) = start_feed("");
    accept(&log, 1..=2);
    server.set_executed("1-2");
    let attach = async |user: &str, executed: &str| {
        let (connection, executed) = (feed.login_as(user).await, set(executed));
        let checksum = RequestedBinlogChecksum::SameAsSource;
        TestConsumer::start_dump(connection, &executed, checksum, 30_000).await
    };
    assert_eq!(attach(LOCAL_SERVER, "1:100").await.sequences(1).await, [2]);
    for (user, executed) in [
        (LOCAL_SERVER, "1:100-101"),
        (EXPORT, "1:100"),
        ("repl", "1:100"),
    ] {
        let item = attach(user, executed).await.next().await;
        let is_refused = matches!(&item, DumpItem::Error(error) if error.code == 1236);
        assert!(is_refused, "{user}: {item:?}");
    }
}

#[tokio::test]
async fn forwards_schema_queries_to_local_server() {
    let (_, server, feed) = start_feed("");
    let mut consumer = feed.login().await;
    for sql in ["SET NAMES latin1", "USE app", "BEGIN", "COMMIT", "BEGIN"] {
        query_scalar(&mut consumer, sql).await;
    }
    assert_eq!(
        query_scalar(&mut consumer, "SELECT @@server_id").await,
        "99"
    );
    assert_eq!(server.queries(), [""; 0]);
    let queries = [
        "SHOW CREATE TABLE t",
        "SELECT COLUMN_NAME FROM information_schema.COLUMNS",
    ];
    for sql in queries {
        assert_eq!(query_scalar(&mut consumer, sql).await, sql);
    }
    let settings = ["SET NAMES latin1", "USE app", "BEGIN"];
    assert_eq!(server.queries(), [&settings[..], &queries].concat());
}

#[tokio::test(start_paused = true)]
async fn publishes_only_what_local_server_executed() {
    let (log, server, feed) = start_feed("");
    accept(&log, 1..=3);
    server.set_executed("1");
    let mut position = feed.login().await;
    for sql in ["SELECT @@GLOBAL.gtid_executed", "SELECT @@`gtid_executed`"] {
        assert_eq!(query_scalar(&mut position, sql).await, set("1").to_string());
    }
    for sql in ["SHOW MASTER STATUS", "SHOW BINARY LOG STATUS"] {
        let status = position.query(sql).await.unwrap();
        let reported = status.value_by_name("Executed_Gtid_Set");
        assert_eq!(reported, Some(set("1").to_string()), "{sql}");
    }
    let variable = "SHOW VARIABLES LIKE 'gtid_ex%'";
    let variable = position.query(variable).await.unwrap();
    assert_eq!(variable.value_by_name("Value"), Some(set("1").to_string()));

    let mut consumer = TestConsumer::attach(&feed, &set("")).await;
    assert_eq!(consumer.sequences(1).await, [1]);
    assert!(
        timeout(SHORT_WAIT, consumer.next()).await.is_err(),
        "transaction 2 was sent before mysqld executed it"
    );
    let local = feed.login_as(LOCAL_SERVER).await;
    let mut local = TestConsumer::start_dump(
        local,
        &set(""),
        RequestedBinlogChecksum::SameAsSource,
        30_000,
    )
    .await;
    assert_eq!(local.sequences(3).await, [1, 2, 3]);

    server.set_executed("1-2");
    assert_eq!(consumer.sequences(1).await, [2]);
    assert!(
        timeout(SHORT_WAIT, consumer.next()).await.is_err(),
        "transaction 3 was sent before mysqld executed it"
    );
    server.set_executed("1-3");
    assert_eq!(consumer.sequences(1).await, [3]);
}

#[tokio::test(start_paused = true)]
async fn local_server_gets_bursts_unless_something_waits_for_it() {
    let (log, own) = (FakeLog::new(), special_consumers(&watch::Sender::default()));
    let (pace, ms) = (own.local_pace.clone(), Duration::from_millis);
    let local_server = Arc::new(FakeServer::new(""));
    let feed = TestFeed::start_with(&log, |feed| feed.with_server(local_server, own));
    let (login, checksum) = (
        feed.login_as(LOCAL_SERVER).await,
        RequestedBinlogChecksum::SameAsSource,
    );
    let mut server = TestConsumer::start_dump(login, &set(""), checksum, 600_000).await;
    let mut delay_of = async |sequence| {
        let start = tokio::time::Instant::now();
        accept(&log, sequence..=sequence);
        assert_eq!(server.sequences(1).await, [sequence]);
        start.elapsed()
    };
    tokio::time::sleep(SHORT_WAIT).await;
    assert_eq!([delay_of(1).await, delay_of(2).await], [ms(0), ms(25)]);
    let hurry = async {
        tokio::time::sleep(ms(8)).await;
        pace.hurry();
    };
    assert_eq!(tokio::join!(delay_of(3), hurry).0, ms(8));
    assert_eq!(delay_of(4).await, ms(5));
    tokio::time::sleep(LONG_WAIT).await;
    assert_eq!([delay_of(5).await, delay_of(6).await], [ms(0), ms(25)]);
}

#[tokio::test(start_paused = true)]
async fn transaction_callback_delays_only_local_server() {
    let (log, paused) = (FakeLog::new(), watch::Sender::new(true));
    let local_server = Arc::new(FakeServer::new(""));
    let feed = TestFeed::start_with(&log, |feed| {
        feed.with_server(local_server, special_consumers(&paused))
    });
    accept(&log, 1..=3);
    let reader = async |user| {
        let login = feed.login_as(user).await;
        TestConsumer::start_dump(login, &set(""), RequestedBinlogChecksum::SameAsSource, 1000).await
    };
    assert_eq!(reader(EXPORT).await.sequences(3).await, [1, 2, 3]);
    let mut server = reader(LOCAL_SERVER).await;
    assert_eq!(server.sequences(2).await, [1, 2]);
    assert!(matches!(server.next().await, DumpItem::Heartbeat(_)));
    paused.send_replace(false);
    assert_eq!(server.sequences(1).await, [3]);
}

#[tokio::test(start_paused = true)]
async fn sends_heartbeats_while_waiting_for_server() {
    let (log, _server, feed) = start_feed("1");
    accept(&log, 1..=2);
    let checksum = RequestedBinlogChecksum::SameAsSource;
    let mut consumer = TestConsumer::attach_with(&feed, &set(""), checksum, 1000).await;
    assert_eq!(consumer.sequences(1).await, [1]);
    for _ in 0..5 {
        assert!(matches!(consumer.next().await, DumpItem::Heartbeat(_)));
    }
}

#[tokio::test(start_paused = true)]
async fn runs_ahead_of_unavailable_server() {
    let (log, server, feed) = start_feed("1");
    accept(&log, 1..=2);
    let mut consumer = TestConsumer::attach(&feed, &set("")).await;
    assert_eq!(consumer.sequences(1).await, [1]);
    server.executed.send_replace(None);
    let started = Instant::now();
    assert_eq!(timeout(LONG_WAIT, consumer.sequences(1)).await, Ok(vec![2]));
    assert!(
        started.elapsed() > 10 * SHORT_WAIT,
        "the feed must wait long enough for mysqld to restart"
    );
    accept(&log, 3..=99);
    let rest = timeout(5 * SHORT_WAIT, consumer.sequences(97)).await;
    assert_eq!(rest.unwrap().len(), 97);

    // The feed has run ahead, so SQL sessions are refused until the restarted server catches up.
    assert_eq!(query_error_code(&feed).await, 1205);
    server.set_executed("1-98");
    assert_eq!(query_error_code(&feed).await, 1205);
    let mut reader = feed.login().await;
    let (_, response) = tokio::join!(
        async {
            tokio::time::sleep(SHORT_WAIT).await;
            server.set_executed("1-99");
        },
        query_scalar(&mut reader, "SHOW TABLES")
    );
    assert_eq!(response, "SHOW TABLES");
}

#[tokio::test(start_paused = true)]
async fn never_runs_ahead_while_sql_session_is_open() {
    let (log, server, feed) = start_feed("1");
    accept(&log, 1..=2);
    let mut reader = feed.login().await;
    assert_eq!(
        query_scalar(&mut reader, "SHOW TABLES").await,
        "SHOW TABLES"
    );
    for _ in 0..2 {
        let mut consumer = TestConsumer::attach(&feed, &set("1")).await;
        let error = loop {
            match timeout(LONG_WAIT, consumer.next())
                .await
                .expect("timed out waiting for the dump to fail")
            {
                DumpItem::Error(error) => break error,
                DumpItem::Heartbeat(_) => {}
                DumpItem::Event(event_type, _) => assert_ne!(event_type, EventType::GTID),
                DumpItem::Eof => panic!("unexpected EOF instead of an error"),
            }
        };
        // The error must not be 1236, after which a replica stops reconnecting.
        assert_eq!(error.code, 1053);
    }
    drop(reader);
    let mut consumer = TestConsumer::attach(&feed, &set("1")).await;
    assert_eq!(timeout(LONG_WAIT, consumer.sequences(1)).await, Ok(vec![2]));
    drop(server);
}

#[tokio::test(start_paused = true)]
async fn sql_session_waits_for_gtids_published_elsewhere() {
    let (log, server, _) = start_feed("1-2");
    accept(&log, 1..=3);
    let local_server = Arc::new(server.clone());
    let feed = TestFeed::start_with(&log, |feed| {
        feed.with_server(local_server, special_consumers(&watch::Sender::default()))
    });
    assert_eq!(query_error_code(&feed).await, 1205);

    let read = async || query_scalar(&mut feed.login().await, "SHOW TABLES").await;
    server.set_executed("1-3");
    assert_eq!(read().await, "SHOW TABLES");
    accept(&log, 4..=4);
    assert_eq!(read().await, "SHOW TABLES");
    // A consumer that received transaction 4 from another node's feed reconnects here.
    let _consumer = TestConsumer::attach(&feed, &set("1-4")).await;
    tokio::time::sleep(SHORT_WAIT).await;
    assert_eq!(query_error_code(&feed).await, 1205);
}

#[tokio::test]
async fn follower_may_have_only_foreign_extra_gtids() {
    let (log, _, feed) = start_feed("1-2");
    accept(&log, 1..=2);
    let mut with_foreign_gtid = set("1");
    with_foreign_gtid.insert("00000000-0000-0000-0000-000000000007:1".parse().unwrap());
    for (user, executed, is_served) in [
        (FOLLOWER, with_foreign_gtid.clone(), true),
        (FOLLOWER, set("1-3"), false),
        ("repl", with_foreign_gtid, false),
    ] {
        let login = feed.login_as(user).await;
        let mut consumer = TestConsumer::start_dump(
            login,
            &executed,
            RequestedBinlogChecksum::SameAsSource,
            30_000,
        )
        .await;
        match is_served {
            true => assert_eq!(consumer.sequences(1).await, [2]),
            false => {
                assert!(
                    matches!(consumer.next().await, DumpItem::Error(error) if error.code == 1236)
                )
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn sql_sessions_count_against_the_connection_limit() {
    let (log, server, feed) = start_feed("1");
    accept(&log, 1..=1);
    let connections = &server.connections;
    connections.forget_permits(connections.available_permits() - 1);
    let mut reader = feed.login().await;
    query_scalar(&mut reader, "SHOW TABLES").await;
    assert_eq!(query_error_code(&feed).await, 1040);
    let mut consumer = TestConsumer::attach(&feed, &set("")).await;
    assert_eq!(consumer.sequences(1).await, [1]);
    drop(reader);
    assert!(timeout(LONG_WAIT, connections.acquire()).await.is_ok());
}
