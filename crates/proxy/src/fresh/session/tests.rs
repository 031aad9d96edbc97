//! Tests of the per-session freshness requirement.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::time::{sleep, timeout};

use super::*;
use crate::fresh::tests::FakeReadSource;
use crate::testing::login_packet;

const NODE: NodeId = NodeId(2);
/// Longer than any request to the fake source takes.
const SHORT_WAIT: Duration = Duration::from_millis(100);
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
async fn login_and_query(
    source: &Arc<FakeReadSource>,
    login: &[u8],
    split_at: usize,
) -> (io::Result<()>, Option<FreshnessRequirementError>) {
    let coordinator = Arc::new(ReplicaCatchUpWaiter::new(source.clone(), Arc::default()));
    let (near, mut server) = duplex(1024);
    let all = [login, QUERY].concat();
    let requirement = Arc::new(SessionReadFreshness::new(coordinator));
    let mut gate = requirement.wrap_connection(NODE, BoxIo::new(near));
    for part in [&login[..split_at], &login[split_at..]] {
        gate.write_all(part).await.unwrap();
    }
    let sent = gate.write_all(QUERY).await;
    let mut received = vec![0; all.len()];
    let count = if sent.is_ok() { all.len() } else { login.len() };
    server.read_exact(&mut received[..count]).await.unwrap();
    assert_eq!(received[..count], all[..count]);
    (sent, requirement.close_reason())
}

#[tokio::test(start_paused = true)]
async fn login_attribute_selects_level_and_login_never_waits() {
    let cases: [(&[u8], u64); 4] = [
        (b"", 0),
        (b"\x03_os\x05Linux", 0),
        (b"\x0cquorate_read\x04none", 0),
        (b"\x03_os\x05Linux\x0cquorate_read\x0clinearizable", 1),
    ];
    for (attributes, barriers) in cases {
        let login = login(attributes);
        for split_at in [0, 2, 40, login.len()] {
            let source = Arc::new(FakeReadSource::default());
            let (sent, reason) = login_and_query(&source, &login, split_at).await;
            assert!(sent.is_ok() && reason.is_none(), "{sent:?} {reason:?}");
            assert_eq!(
                source.barriers.load(SeqCst),
                barriers,
                "{attributes:?} {split_at}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn uses_default_level_without_attribute() {
    let source = Arc::new(FakeReadSource {
        freshness: ReadFreshness::Node,
        ..FakeReadSource::default()
    });
    let tls: u32 = 1 << 11 | 1 << 20 | 1 << 9;
    for login in [login(b""), login_packet(1, tls, b"")] {
        let before = source.barriers.load(SeqCst);
        login_and_query(&source, &login, 0).await.0.unwrap();
        assert_eq!(source.barriers.load(SeqCst), before + 1);
    }
    login_and_query(&source, &login(b"\x0cquorate_read\x04none"), 0)
        .await
        .0
        .unwrap();
    assert_eq!(source.barriers.load(SeqCst), 2);
}

#[tokio::test(start_paused = true)]
async fn reports_invalid_level_and_timeout() {
    let source = Arc::new(FakeReadSource::default());
    let (sent, reason) = login_and_query(&source, &login(b"\x0cquorate_read\x06strict"), 0).await;
    assert!(sent.is_err());
    assert!(matches!(
        reason,
        Some(FreshnessRequirementError::InvalidAttribute(_))
    ));

    source.is_partitioned.store(true, SeqCst);
    let (sent, reason) =
        login_and_query(&source, &login(b"\x0cquorate_read\x0clinearizable"), 0).await;
    assert!(sent.is_err());
    assert!(matches!(
        reason,
        Some(FreshnessRequirementError::Timeout {
            last_error: FreshReadError::MajorityTimeout,
            ..
        })
    ));
}

#[tokio::test(start_paused = true)]
async fn migrated_session_never_sees_older_data() {
    let source = Arc::new(FakeReadSource::default());
    let coordinator = ReplicaCatchUpWaiter::new(source.clone(), Arc::default());
    let requirement = SessionReadFreshness::new(Arc::new(coordinator));
    requirement.check_replica(NODE).await.unwrap();
    assert_eq!(source.barriers.load(SeqCst), 0);
    requirement.mark_has_read();
    requirement.check_replica(NODE).await.unwrap();
    assert_eq!(source.barriers.load(SeqCst), 1);
    source.is_partitioned.store(true, SeqCst);
    assert!(requirement.check_replica(NODE).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn forwards_responses_while_request_waits() {
    let source = Arc::new(FakeReadSource {
        freshness: ReadFreshness::Within(Duration::ZERO),
        ..FakeReadSource::default()
    });
    source.is_partitioned.store(true, SeqCst);
    let coordinator = ReplicaCatchUpWaiter::new(source.clone(), Arc::default());
    let (near, mut server) = duplex(1024);
    let requirement = Arc::new(SessionReadFreshness::new(Arc::new(coordinator)));
    let mut gate = requirement.wrap_connection(NODE, BoxIo::new(near));
    gate.write_all(&login(b"")).await.unwrap();
    let result = timeout(SHORT_WAIT, gate.write_all(QUERY)).await;
    assert!(result.is_err(), "{result:?}");
    server.write_all(b"rows").await.unwrap();
    let mut rows = [0; 4];
    gate.read_exact(&mut rows).await.unwrap();
    assert_eq!(&rows, b"rows");
    source.is_partitioned.store(false, SeqCst);
    sleep(SHORT_WAIT).await;
    gate.write_all(QUERY).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn abandoned_wait_does_not_block_other_sessions() {
    let source = Arc::new(FakeReadSource {
        freshness: ReadFreshness::Within(Duration::ZERO),
        ..FakeReadSource::default()
    });
    source.is_partitioned.store(true, SeqCst);
    let coordinator = Arc::new(ReplicaCatchUpWaiter::new(source.clone(), Arc::default()));
    let (near, _server) = duplex(1024);
    let requirement = Arc::new(SessionReadFreshness::new(coordinator.clone()));
    let mut gate = requirement.wrap_connection(NODE, BoxIo::new(near));
    gate.write_all(&login(b"")).await.unwrap();
    assert!(
        timeout(Duration::ZERO, gate.write_all(QUERY))
            .await
            .is_err()
    );
    requirement.set_skips_waits(true);
    gate.write_all(QUERY).await.unwrap();
    source.is_partitioned.store(false, SeqCst);
    SessionReadFreshness::new(coordinator)
        .check_replica(NODE)
        .await
        .unwrap();
}

/// A session does not poll its lost connection while it looks for another replica.
#[tokio::test(start_paused = true)]
async fn wait_on_a_lost_replica_does_not_block_the_search_for_another() {
    let source = Arc::new(FakeReadSource {
        freshness: ReadFreshness::Within(Duration::ZERO),
        ..FakeReadSource::default()
    });
    let coordinator = Arc::new(ReplicaCatchUpWaiter::new(source, Arc::default()));
    let requirement = Arc::new(SessionReadFreshness::new(coordinator));
    let (near, _server) = duplex(1024);
    let mut lost = requirement.wrap_connection(NODE, BoxIo::new(near));
    lost.write_all(&login(b"")).await.unwrap();
    let sent = timeout(Duration::ZERO, lost.write_all(QUERY)).await;
    assert!(sent.is_err(), "{sent:?}");
    requirement.check_replica(NodeId(3)).await.unwrap();
}
