//! Tests that SQL queries at the feed's address see every transaction that the feed has published.

use std::time::Duration;

use quorate_mysql_wire::{ChecksumRequest, QueryError};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::consumer::{Consumer, Got};
use super::*;

const MOMENT: Duration = Duration::from_secs(1);
/// A duration that exceeds all of the feed's timeouts for the local mysqld.
const LONG: Duration = Duration::from_secs(60);

/// Starts a feed on an empty log, with a fake local mysqld that has executed the GTIDs in `shown`.
fn feed(shown: &str) -> (FakeLog, FakeServer, TestFeed) {
    let log = FakeLog::new();
    let server = FakeServer::new(shown);
    let behind = Arc::new(server.clone());
    let feed = TestFeed::start_with(&log, |feed| {
        feed.with_server(behind, own(&watch::Sender::default()))
    });
    (log, server, feed)
}

/// Builds the special consumer accounts. Transaction 3 is withheld from the local mysqld while
/// `holds` is true.
fn own(holds: &watch::Sender<bool>) -> OwnReaders {
    let holds = holds.subscribe();
    OwnReaders {
        server: OWN,
        export: EXPORT,
        follower: (FOLLOWER, Arc::new(|| vec![gtid(1).source.uuid])),
        before_transaction: Arc::new(move |next, sent, _| {
            let mut holds = holds.clone();
            let wait = async move { drop(holds.wait_for(|holds| !holds).await) };
            (next == gtid(3) && *sent == set("1-2")).then(|| Box::pin(wait) as _)
        }),
    }
}

fn accept(log: &FakeLog, sequences: impl IntoIterator<Item = u64>) {
    log.accept(sequences.into_iter().map(insert));
}

async fn ask(connection: &mut Connection, sql: &str) -> String {
    let answer = connection.query(sql).await.unwrap();
    answer.scalar().unwrap_or_default()
}

/// Runs a query that the feed must forward to the local mysqld, and returns the code of the
/// expected error.
async fn refusal(feed: &TestFeed) -> u16 {
    match feed.login().await.query("SHOW TABLES").await {
        Err(QueryError::Server(error)) => error.code,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_consumer_learns_the_definitions_of_tables_at_the_same_address() {
    let (_, server, feed) = feed("");
    let mut consumer = feed.login().await;
    for sql in ["SET NAMES latin1", "USE app", "BEGIN", "COMMIT", "BEGIN"] {
        ask(&mut consumer, sql).await;
    }
    assert_eq!(ask(&mut consumer, "SELECT @@server_id").await, "99");
    assert_eq!(server.asked(), [""; 0]);
    let questions = [
        "SHOW CREATE TABLE t",
        "SELECT COLUMN_NAME FROM information_schema.COLUMNS",
    ];
    for sql in questions {
        assert_eq!(ask(&mut consumer, sql).await, sql);
    }
    let settings = ["SET NAMES latin1", "USE app", "BEGIN"];
    assert_eq!(server.asked(), [&settings[..], &questions].concat());
}

#[tokio::test(start_paused = true)]
async fn nobody_is_told_of_what_the_server_does_not_show_but_the_server_itself() {
    let (log, server, feed) = feed("");
    accept(&log, 1..=3);
    server.show("1");
    let mut position = feed.login().await;
    for sql in ["SELECT @@GLOBAL.gtid_executed", "SELECT @@`gtid_executed`"] {
        assert_eq!(ask(&mut position, sql).await, set("1").to_string());
    }
    for sql in ["SHOW MASTER STATUS", "SHOW BINARY LOG STATUS"] {
        let status = position.query(sql).await.unwrap();
        let told = status.named("Executed_Gtid_Set");
        assert_eq!(told, Some(set("1").to_string()), "{sql}");
    }
    let variable = "SHOW VARIABLES LIKE 'gtid_ex%'";
    let variable = position.query(variable).await.unwrap();
    assert_eq!(variable.named("Value"), Some(set("1").to_string()));

    let mut consumer = Consumer::attach(&feed, &set("")).await;
    assert_eq!(consumer.sequences(1).await, [1]);
    assert!(timeout(MOMENT, consumer.next()).await.is_err(), "transaction 2 was sent before mysqld executed it");
    let own = feed.login_as(OWN).await;
    let mut own = Consumer::begin(own, &set(""), ChecksumRequest::AsSource, 30_000).await;
    assert_eq!(own.sequences(3).await, [1, 2, 3]);

    server.show("1-2");
    assert_eq!(consumer.sequences(1).await, [2]);
    assert!(timeout(MOMENT, consumer.next()).await.is_err(), "transaction 3 was sent before mysqld executed it");
    server.show("1-3");
    assert_eq!(consumer.sequences(1).await, [3]);
}

#[tokio::test(start_paused = true)]
async fn the_server_alone_waits_where_its_node_says_so() {
    let (log, holds) = (FakeLog::new(), watch::Sender::new(true));
    let behind = Arc::new(FakeServer::new(""));
    let feed = TestFeed::start_with(&log, |feed| feed.with_server(behind, own(&holds)));
    accept(&log, 1..=3);
    let reader = async |user| {
        let login = feed.login_as(user).await;
        Consumer::begin(login, &set(""), ChecksumRequest::AsSource, 1000).await
    };
    assert_eq!(reader(EXPORT).await.sequences(3).await, [1, 2, 3]);
    let mut server = reader(OWN).await;
    assert_eq!(server.sequences(2).await, [1, 2]);
    assert!(matches!(server.next().await, Got::Heartbeat(_)));
    holds.send_replace(false);
    assert_eq!(server.sequences(1).await, [3]);
}

#[tokio::test(start_paused = true)]
async fn a_consumer_that_waits_for_the_server_hears_signs_of_life() {
    let (log, _server, feed) = feed("1");
    accept(&log, 1..=2);
    let checksum = ChecksumRequest::AsSource;
    let mut consumer = Consumer::attach_as(&feed, &set(""), checksum, 1000).await;
    assert_eq!(consumer.sequences(1).await, [1]);
    for _ in 0..5 {
        assert!(matches!(consumer.next().await, Got::Heartbeat(_)));
    }
}

#[tokio::test(start_paused = true)]
async fn who_follows_only_the_events_is_not_stopped_by_a_server_that_stays_away() {
    let (log, server, feed) = feed("1");
    accept(&log, 1..=2);
    let mut consumer = Consumer::attach(&feed, &set("")).await;
    assert_eq!(consumer.sequences(1).await, [1]);
    server.shown.send_replace(None);
    let begun = Instant::now();
    assert_eq!(timeout(LONG, consumer.sequences(1)).await, Ok(vec![2]));
    assert!(begun.elapsed() > 10 * MOMENT, "the feed must wait long enough for mysqld to restart");
    accept(&log, 3..=99);
    let rest = timeout(5 * MOMENT, consumer.sequences(97)).await;
    assert_eq!(rest.unwrap().len(), 97);

    // The feed has run ahead, so SQL sessions are refused until the restarted server catches up.
    assert_eq!(refusal(&feed).await, 1205);
    server.show("1-98");
    assert_eq!(refusal(&feed).await, 1205);
    let mut reader = feed.login().await;
    let (_, answer) = tokio::join!(
        async {
            tokio::time::sleep(MOMENT).await;
            server.show("1-99");
        },
        ask(&mut reader, "SHOW TABLES")
    );
    assert_eq!(answer, "SHOW TABLES");
}

#[tokio::test(start_paused = true)]
async fn nobody_gets_ahead_of_a_server_while_somebody_reads_there() {
    let (log, server, feed) = feed("1");
    accept(&log, 1..=2);
    let mut reader = feed.login().await;
    assert_eq!(ask(&mut reader, "SHOW TABLES").await, "SHOW TABLES");
    for _ in 0..2 {
        let mut consumer = Consumer::attach(&feed, &set("1")).await;
        let error = loop {
            match timeout(LONG, consumer.next()).await.expect("timed out waiting for the dump to fail") {
                Got::Error(error) => break error,
                Got::Heartbeat(_) => {}
                Got::Event(event_type, _) => assert_ne!(event_type, EventType::GTID),
                Got::Eof => panic!("unexpected EOF instead of an error"),
            }
        };
        // The error must not be 1236, after which a replica stops reconnecting.
        assert_eq!(error.code, 1053);
    }
    drop(reader);
    let mut consumer = Consumer::attach(&feed, &set("1")).await;
    assert_eq!(timeout(LONG, consumer.sequences(1)).await, Ok(vec![2]));
    drop(server);
}

#[tokio::test(start_paused = true)]
async fn what_was_told_by_another_node_or_before_a_restart_is_waited_for() {
    let (log, server, _) = feed("1-2");
    accept(&log, 1..=3);
    let behind = Arc::new(server.clone());
    let feed = TestFeed::start_with(&log, |feed| {
        feed.with_server(behind, own(&watch::Sender::default()))
    });
    assert_eq!(refusal(&feed).await, 1205);

    let read = async || ask(&mut feed.login().await, "SHOW TABLES").await;
    server.show("1-3");
    assert_eq!(read().await, "SHOW TABLES");
    accept(&log, 4..=4);
    assert_eq!(read().await, "SHOW TABLES");
    // A consumer that received transaction 4 from another node's feed reconnects here.
    let _consumer = Consumer::attach(&feed, &set("1-4")).await;
    tokio::time::sleep(MOMENT).await;
    assert_eq!(refusal(&feed).await, 1205);
}

#[tokio::test]
async fn a_follower_may_have_transactions_of_its_own_and_none_that_the_cluster_lost() {
    let (log, _, feed) = feed("1-2");
    accept(&log, 1..=2);
    let mut with_own = set("1");
    with_own.insert("00000000-0000-0000-0000-000000000007:1".parse().unwrap());
    for (user, executed, is_served) in [
        (FOLLOWER, with_own.clone(), true),
        (FOLLOWER, set("1-3"), false),
        ("repl", with_own, false),
    ] {
        let login = feed.login_as(user).await;
        let mut consumer =
            Consumer::begin(login, &executed, ChecksumRequest::AsSource, 30_000).await;
        match is_served {
            true => assert_eq!(consumer.sequences(1).await, [2]),
            false => {
                assert!(matches!(consumer.next().await, Got::Error(error) if error.code == 1236))
            }
        }
    }
}
