//! Tests of the per-session freshness requirement.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::time::{sleep, timeout};

use super::*;
use crate::fresh::tests::FakeReads;
use crate::testing::login_packet;

const NODE: NodeId = NodeId(2);
/// Longer than any request to the fake source takes.
const SOON: Duration = Duration::from_millis(100);
const QUERY: &[u8] = b"\x09\0\0\0\x03SELECT 1";

/// Builds a login packet with these connection attributes and no default database.
fn login(attributes: &[u8]) -> Vec<u8> {
    let capabilities: u32 = 1 << 20 | 1 << 19 | 1 << 15 | 1 << 9;
    let front = b"app\0\x03pwdcaching_sha2_password\0";
    let rest = [&front[..], &[attributes.len() as u8], attributes];
    login_packet(1, capabilities, &rest.concat())
}

/// Sends the login packet in two parts, and then a query. Returns the result of sending the query
/// and the session's close reason.
async fn query_after(
    source: &Arc<FakeReads>,
    login: &[u8],
    cut: usize,
) -> (io::Result<()>, Option<String>) {
    let port = Arc::new(FreshPort::new(source.clone(), Arc::default()));
    let (near, mut server) = duplex(1024);
    let all = [login, QUERY].concat();
    let terms = Arc::new(Terms::new(port));
    let mut gate = terms.guard(NODE, BoxIo::new(near));
    for part in [&login[..cut], &login[cut..]] {
        gate.write_all(part).await.unwrap();
    }
    let sent = gate.write_all(QUERY).await;
    let mut received = vec![0; all.len()];
    let count = if sent.is_ok() { all.len() } else { login.len() };
    server.read_exact(&mut received[..count]).await.unwrap();
    assert_eq!(received[..count], all[..count]);
    (sent, terms.why_ended())
}

#[tokio::test(start_paused = true)]
async fn a_session_waits_as_its_login_says_and_not_for_the_login() {
    let cases: [(&[u8], u64); 4] = [
        (b"", 0),
        (b"\x03_os\x05Linux", 0),
        (b"\x0cquorate_read\x04none", 0),
        (b"\x03_os\x05Linux\x0cquorate_read\x0clinearizable", 1),
    ];
    for (attributes, barriers) in cases {
        let login = login(attributes);
        for cut in [0, 2, 40, login.len()] {
            let source = Arc::new(FakeReads::default());
            let (sent, why) = query_after(&source, &login, cut).await;
            assert!(sent.is_ok() && why.is_none(), "{sent:?} {why:?}");
            assert_eq!(
                source.barriers.load(SeqCst),
                barriers,
                "{attributes:?} {cut}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_that_says_nothing_waits_as_the_port_is_set() {
    let source = Arc::new(FakeReads {
        freshness: Freshness::Node,
        ..FakeReads::default()
    });
    let tls: u32 = 1 << 11 | 1 << 20 | 1 << 9;
    for login in [login(b""), login_packet(1, tls, b"")] {
        let before = source.barriers.load(SeqCst);
        query_after(&source, &login, 0).await.0.unwrap();
        assert_eq!(source.barriers.load(SeqCst), before + 1);
    }
    query_after(&source, &login(b"\x0cquorate_read\x04none"), 0)
        .await
        .0
        .unwrap();
    assert_eq!(source.barriers.load(SeqCst), 2);
}

#[tokio::test(start_paused = true)]
async fn a_session_that_cannot_be_served_ends_and_says_why() {
    let source = Arc::new(FakeReads::default());
    let (sent, why) = query_after(&source, &login(b"\x0cquorate_read\x06strict"), 0).await;
    assert!(sent.is_err());
    assert!(why.is_some_and(|why| why.contains("invalid read freshness `strict`")));

    source.is_cut_off.store(true, SeqCst);
    let (sent, why) = query_after(&source, &login(b"\x0cquorate_read\x0clinearizable"), 0).await;
    assert!(sent.is_err());
    assert!(why.is_some_and(|why| why.contains("no majority is reachable")));
}

#[tokio::test(start_paused = true)]
async fn a_session_that_moves_sees_no_older_data() {
    let source = Arc::new(FakeReads::default());
    let port = FreshPort::new(source.clone(), Arc::default());
    let terms = Terms::new(Arc::new(port));
    terms.are_met_by(NODE).await.unwrap();
    assert_eq!(source.barriers.load(SeqCst), 0);
    terms.reads();
    terms.are_met_by(NODE).await.unwrap();
    assert_eq!(source.barriers.load(SeqCst), 1);
    source.is_cut_off.store(true, SeqCst);
    assert!(terms.are_met_by(NODE).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn answers_pass_while_a_request_waits() {
    let source = Arc::new(FakeReads {
        freshness: Freshness::Within(Duration::ZERO),
        ..FakeReads::default()
    });
    source.is_cut_off.store(true, SeqCst);
    let port = FreshPort::new(source.clone(), Arc::default());
    let (near, mut server) = duplex(1024);
    let terms = Arc::new(Terms::new(Arc::new(port)));
    let mut gate = terms.guard(NODE, BoxIo::new(near));
    gate.write_all(&login(b"")).await.unwrap();
    let waits = timeout(SOON, gate.write_all(QUERY)).await;
    assert!(waits.is_err(), "{waits:?}");
    server.write_all(b"rows").await.unwrap();
    let mut rows = [0; 4];
    gate.read_exact(&mut rows).await.unwrap();
    assert_eq!(&rows, b"rows");
    source.is_cut_off.store(false, SeqCst);
    sleep(SOON).await;
    gate.write_all(QUERY).await.unwrap();
}
