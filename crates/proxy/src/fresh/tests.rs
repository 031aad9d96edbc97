//! Tests of freshness levels and of the coalescing of read index requests.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures_util::FutureExt;
use futures_util::future::join_all;
use quorate_types::ParseFreshnessError;

use super::*;
use crate::fresh::commit_tracker::CommitNotifier;

const NODE: NodeId = NodeId(2);
const ROUND_TRIP: Duration = Duration::from_millis(10);

/// A fake source whose read index grows with each request, and whose replicas catch up immediately.
#[derive(Default)]
pub(crate) struct FakeReadSource {
    pub(crate) freshness: ReadFreshness,
    pub(crate) barriers: AtomicU64,
    pub(crate) visibility_checks: AtomicU64,
    pub(crate) is_partitioned: AtomicBool,
}

impl FreshReadSource for FakeReadSource {
    fn configured_freshness(&self) -> Option<ReadFreshness> {
        Some(self.freshness)
    }

    fn read_index(&self) -> BoxFuture<'_, Result<LogIndex, FreshReadError>> {
        async {
            sleep(ROUND_TRIP).await;
            match self.is_partitioned.load(Ordering::SeqCst) {
                true => Err(FreshReadError::MajorityTimeout),
                false => Ok(LogIndex(self.barriers.fetch_add(1, Ordering::SeqCst) + 1)),
            }
        }
        .boxed()
    }

    fn wait_until_visible(
        &self,
        _: NodeId,
        index: LogIndex,
    ) -> BoxFuture<'_, Result<LogIndex, FreshReadError>> {
        async move {
            self.visibility_checks.fetch_add(1, Ordering::SeqCst);
            Ok(index)
        }
        .boxed()
    }
}

fn new_coordinator() -> (Arc<FakeReadSource>, ReplicaCatchUpWaiter, CommitNotifier) {
    let source = Arc::new(FakeReadSource::default());
    let tracker = Arc::default();
    let coordinator = ReplicaCatchUpWaiter::new(source.clone(), Arc::clone(&tracker));
    (source, coordinator, CommitNotifier::new(&tracker))
}

/// Returns the number of read index requests and of replica progress requests so far.
fn request_counts(source: &FakeReadSource) -> (u64, u64) {
    let load = |count: &AtomicU64| count.load(Ordering::SeqCst);
    (load(&source.barriers), load(&source.visibility_checks))
}

const LINEARIZABLE: ReadFreshness = ReadFreshness::Within(Duration::ZERO);

#[test]
fn parses_level_names_and_durations() {
    for (text, freshness) in [
        ("none", ReadFreshness::None),
        ("Session", ReadFreshness::Session),
        (" node ", ReadFreshness::Node),
        ("LINEARIZABLE", LINEARIZABLE),
        ("500ms", ReadFreshness::Within(Duration::from_millis(500))),
        ("500 ms", ReadFreshness::Within(Duration::from_millis(500))),
        ("5s", ReadFreshness::Within(Duration::from_secs(5))),
    ] {
        assert_eq!(text.parse(), Ok(freshness), "{text}");
    }
    for text in ["", "strict", "500", "-1ms", "ms", "1.5ms"] {
        let expected = ParseFreshnessError(text.to_owned());
        assert_eq!(text.parse::<ReadFreshness>(), Err(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_reads_share_one_request() {
    let (source, coordinator, _) = new_coordinator();
    let connected_at = Instant::now();
    let all =
        (0..100).map(|_| coordinator.wait(NODE, connected_at, LINEARIZABLE, FRESH_READ_TIMEOUT));
    assert!(join_all(all).await.iter().all(Result::is_ok));
    assert_eq!(request_counts(&source), (1, 1));

    // Reads that arrive while a request is in flight share one new request.
    let first = coordinator.wait(NODE, connected_at, LINEARIZABLE, FRESH_READ_TIMEOUT);
    let late = async {
        sleep(ROUND_TRIP / 2).await;
        join_all(
            (0..100)
                .map(|_| coordinator.wait(NODE, connected_at, LINEARIZABLE, FRESH_READ_TIMEOUT)),
        )
        .await
    };
    let (first, late) = tokio::join!(first, late);
    assert!(first.is_ok() && late.iter().all(Result::is_ok));
    assert_eq!(request_counts(&source), (3, 3));
}

#[tokio::test(start_paused = true)]
async fn reuses_read_index_while_level_allows_it() {
    let (source, coordinator, mut writer) = new_coordinator();
    let connected_at = Instant::now();
    let wait = async |freshness| {
        sleep(Duration::from_secs(1)).await;
        coordinator
            .wait(NODE, connected_at, freshness, FRESH_READ_TIMEOUT)
            .await
            .unwrap();
        request_counts(&source).0
    };
    assert_eq!(wait(ReadFreshness::Node).await, 1);
    assert_eq!(
        wait(ReadFreshness::Node).await,
        1,
        "no client received a response"
    );
    writer.begin_write();
    assert_eq!(wait(ReadFreshness::Node).await, 2, "an OK may be in flight");
    writer.end_write(1);
    assert_eq!(wait(ReadFreshness::Node).await, 3);
    writer.begin_write();
    writer.end_write(1);
    assert_eq!(
        wait(ReadFreshness::Node).await,
        3,
        "the response was not a commit"
    );

    assert_eq!(wait(ReadFreshness::Within(Duration::from_secs(3))).await, 3);
    assert_eq!(
        wait(ReadFreshness::Within(Duration::from_millis(1500))).await,
        4
    );
    assert_eq!(wait(LINEARIZABLE).await, 5);
}

#[tokio::test(start_paused = true)]
async fn rechecks_progress_for_new_session_or_replica() {
    let (source, coordinator, _) = new_coordinator();
    let wait = |node| {
        coordinator.wait(
            node,
            Instant::now(),
            ReadFreshness::Node,
            FRESH_READ_TIMEOUT,
        )
    };
    wait(NODE).await.unwrap();
    sleep(ROUND_TRIP).await;
    wait(NODE).await.unwrap();
    assert_eq!(request_counts(&source), (1, 2));
    wait(NodeId(3)).await.unwrap();
    assert_eq!(request_counts(&source), (1, 3));
}

#[tokio::test(start_paused = true)]
async fn read_times_out_without_majority_then_recovers() {
    let (source, coordinator, _) = new_coordinator();
    source.is_partitioned.store(true, Ordering::SeqCst);
    let start = Instant::now();
    let wait = || coordinator.wait(NODE, start, LINEARIZABLE, FRESH_READ_TIMEOUT);
    let error = wait().await.unwrap_err();
    let elapsed = start.elapsed();
    assert!(
        elapsed >= FRESH_READ_TIMEOUT && elapsed < FRESH_READ_TIMEOUT + ROUND_TRIP,
        "{elapsed:?}"
    );
    assert!(
        matches!(
            error,
            FreshnessRequirementError::Timeout {
                max_wait: FRESH_READ_TIMEOUT,
                last_error: FreshReadError::MajorityTimeout
            }
        ),
        "{error}"
    );
    source.is_partitioned.store(false, Ordering::SeqCst);
    wait().await.unwrap();
}
