//! Tests of how a shutdown drains the ports and sessions that cannot migrate.

use std::time::Duration;

use quorate_net::{Endpoint, Net};
use quorate_types::NodeId;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep, timeout};

use super::{
    SERVER_LOST, log_in, log_in_as, lost_connection_message, rejection_message, start_tls,
    with_primary, with_replicas,
};
use crate::backend::drain::{DrainStage, LOGIN_GRACE};
use crate::testing::{TestClient, TestCluster, epoch, packet};

const SECOND: Duration = Duration::from_secs(1);
const NOT_EXECUTED: u16 = 2006;

/// Returns a command whose echo is an OK packet that reports whether a transaction is open.
fn command(in_transaction: bool) -> Vec<u8> {
    packet(0, &[0, 0, 0, 2 + u8::from(in_transaction), 0, 0, 0])
}

/// Returns a session that is too old for the grace period of new sessions.
async fn established(mut client: TestClient, in_transaction: bool) -> TestClient {
    log_in(&mut client).await;
    client.round_trip(&command(in_transaction)).await;
    sleep(SECOND).await;
    client
}

/// Reads a connection to its end, and returns the code of the only packet, which must be an error.
async fn final_error(mut client: TestClient) -> u16 {
    let bytes = client.read_to_end().await;
    assert_eq!(usize::from(bytes[0]) + 4, bytes.len(), "{bytes:?}");
    assert_eq!((bytes[3], bytes[4]), (1, 0xff), "{bytes:?}");
    assert_eq!(&bytes[7..13], b"#08S01");
    u16::from_le_bytes([bytes[5], bytes[6]])
}

async fn stays_open(client: &mut TestClient) -> bool {
    timeout(5 * SECOND, client.0.read_u8()).await.is_err()
}

fn received_by(cluster: &TestCluster, node: u64) -> usize {
    cluster.node(node).received.lock().len()
}

#[tokio::test(start_paused = true)]
async fn node_without_sessions_is_drained_at_once() {
    let cluster = with_primary().await;
    sleep(SECOND).await;
    let (drain, start) = (cluster.node(1).handle.drain(), Instant::now());
    assert!(!drain.has_had_clients(10 * SECOND));
    drain.advance(DrainStage::PortsClosed);
    drain.wait_until_drained().await;
    assert_eq!(start.elapsed(), Duration::ZERO);
    let read_write = Endpoint::Tcp("node-1:0".to_owned());
    assert!(cluster.net.connect(&read_write).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn mariadb_client_gets_a_server_side_code() {
    let cluster = with_primary().await;
    let mut client = cluster.read_write(1).await;
    log_in_as(&mut client, "libmariadb").await;
    cluster.node(1).handle.drain().advance(DrainStage::Notice);
    assert_eq!(final_error(client).await, 1927);
    assert_eq!(cluster.node(1).proxy.read_write.closes("shutdown"), 1);
}

#[tokio::test(start_paused = true)]
async fn transaction_may_finish_until_the_timeout() {
    let cluster = with_primary().await;
    let mut short = established(cluster.read_write(1).await, true).await;
    let mut long = established(cluster.read_write(1).await, true).await;
    let mut running = established(cluster.read_write(1).await, false).await;
    // The echo announces columns that never follow.
    running.round_trip(&packet(0, b"\x03SELECT 1")).await;
    let drain = cluster.node(1).handle.drain();
    drain.advance(DrainStage::PortsClosed);
    assert!(stays_open(&mut short).await);
    short.round_trip(&command(true)).await;
    short.round_trip(&command(false)).await;
    assert_eq!(final_error(short).await, NOT_EXECUTED);

    drain.advance(DrainStage::Expired);
    lost_connection_message(&long.read_to_end().await, SERVER_LOST);
    assert!(stays_open(&mut running).await);
}

#[tokio::test(start_paused = true)]
async fn new_client_is_served_during_the_notice() {
    let cluster = with_primary().await;
    cluster.node(1).handle.drain().advance(DrainStage::Notice);
    let mut client = cluster.read_write(1).await;
    log_in(&mut client).await;
    for in_transaction in [false, true, false] {
        client.round_trip(&command(in_transaction)).await;
    }
    assert_eq!(final_error(client).await, NOT_EXECUTED);
}

#[tokio::test(start_paused = true)]
async fn clients_without_a_server_or_a_login_do_not_delay_the_drain() {
    let cluster = with_replicas(0, 0).await;
    let mut silent = cluster.read_only(2).await;
    silent.read_greeting_node().await;
    cluster.change_view(|view| view.primary = None);
    sleep(SECOND).await;
    let mut waiting = cluster.read_write(2).await;
    let (drain, start) = (cluster.node(2).handle.drain(), Instant::now());
    drain.advance(DrainStage::PortsClosed);
    rejection_message(&waiting.read_to_end().await);
    drop(waiting);
    drain.wait_until_drained().await;
    assert!(start.elapsed() <= LOGIN_GRACE + SECOND);
}

#[tokio::test(start_paused = true)]
async fn encrypted_session_is_closed_once_it_is_silent() {
    let cluster = with_primary().await;
    let mut client = cluster.read_write(1).await;
    start_tls(&mut client).await;
    cluster.node(1).handle.drain().advance(DrainStage::Notice);
    for _ in 0..5 {
        sleep(SECOND).await;
        client.round_trip(b"ciphertext").await;
    }
    assert_eq!(client.read_to_end().await, b"");
}

#[tokio::test(start_paused = true)]
async fn reads_leave_the_replica_of_another_node_between_transactions() {
    let cluster = with_replicas(0, 7).await;
    let mut client = established(cluster.read_only(1).await, true).await;
    assert_eq!(cluster.node(2).gate.reading_sessions(), 1);
    cluster.change_view(|view| view.nodes.get_mut(&NodeId(2)).unwrap().is_stopping = true);
    assert_eq!(cluster.read_only(1).await.read_greeting_node().await, 3);
    assert!(stays_open(&mut client).await);
    client.round_trip(&command(false)).await;
    assert_eq!(final_error(client).await, NOT_EXECUTED);
    sleep(SECOND).await;
    assert_eq!(cluster.node(2).gate.reading_sessions(), 0);
}

#[tokio::test(start_paused = true)]
async fn reads_on_the_next_primary_are_closed_between_transactions() {
    let cluster = with_replicas(0, 7).await;
    let mut client = established(cluster.read_only(1).await, true).await;
    let handle = &cluster.node(1).handle;
    handle.pause_writes(epoch(5), 60 * SECOND);
    assert_eq!(handle.wait_until_idle(SECOND, true).await, Some(true));
    handle.pause_writes_for_shutdown(epoch(5), 60 * SECOND);
    assert_eq!(handle.wait_until_idle(SECOND, true).await, Some(false));
    client.round_trip(&command(false)).await;
    client.send(&command(true)).await;
    assert!(stays_open(&mut client).await);
    assert_eq!(handle.wait_until_idle(SECOND, true).await, Some(true));
    cluster.make_primary(2, 6);
    assert_eq!(final_error(client).await, NOT_EXECUTED);
}

#[tokio::test(start_paused = true)]
async fn stopping_primary_pauses_sessions_between_transactions() {
    let cluster = with_primary().await;
    let mut client = established(cluster.read_write(1).await, true).await;
    let handle = &cluster.node(1).handle;
    handle.pause_writes_for_shutdown(epoch(5), 60 * SECOND);
    assert_eq!(handle.wait_until_idle(SECOND, true).await, Some(false));
    client.round_trip(&command(false)).await;
    let before = received_by(&cluster, 2);
    client.send(&command(true)).await;
    assert!(stays_open(&mut client).await);
    assert_ne!(handle.wait_until_idle(SECOND, true).await, Some(false));
    cluster.make_primary(3, 6);
    assert_eq!(final_error(client).await, NOT_EXECUTED);
    assert_eq!(received_by(&cluster, 2), before);
}
