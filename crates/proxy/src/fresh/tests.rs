//! Tests of freshness levels and of the coalescing of read index requests.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures_util::FutureExt;
use futures_util::future::join_all;

use super::*;
use crate::fresh::answers::Telling;

const NODE: NodeId = NodeId(2);
const ROUND_TRIP: Duration = Duration::from_millis(10);

/// A fake source whose read index grows with each request, and whose replicas catch up immediately.
#[derive(Default)]
pub(crate) struct FakeReads {
    pub(crate) freshness: Freshness,
    pub(crate) barriers: AtomicU64,
    pub(crate) shown: AtomicU64,
    pub(crate) is_cut_off: AtomicBool,
}

impl FreshReads for FakeReads {
    fn by_default(&self) -> Freshness {
        self.freshness
    }

    fn accepted(&self) -> BoxFuture<'_, Result<LogIndex, String>> {
        async {
            sleep(ROUND_TRIP).await;
            match self.is_cut_off.load(Ordering::SeqCst) {
                true => Err("no majority is reachable".to_owned()),
                false => Ok(LogIndex(self.barriers.fetch_add(1, Ordering::SeqCst) + 1)),
            }
        }
        .boxed()
    }

    fn shown(&self, _: NodeId, upto: LogIndex) -> BoxFuture<'_, Result<LogIndex, String>> {
        async move {
            self.shown.fetch_add(1, Ordering::SeqCst);
            Ok(upto)
        }
        .boxed()
    }
}

fn port() -> (Arc<FakeReads>, FreshPort, Telling) {
    let source = Arc::new(FakeReads::default());
    let answers = Arc::default();
    let port = FreshPort::new(source.clone(), Arc::clone(&answers));
    (source, port, Telling::new(&answers))
}

/// Returns the number of read index requests and of replica progress requests so far.
fn asked(source: &FakeReads) -> (u64, u64) {
    let load = |count: &AtomicU64| count.load(Ordering::SeqCst);
    (load(&source.barriers), load(&source.shown))
}

const LINEARIZABLE: Freshness = Freshness::Within(Duration::ZERO);

#[test]
fn what_is_asked_for_is_a_word_or_a_time() {
    for (text, freshness) in [
        ("none", Freshness::None),
        ("Session", Freshness::Session),
        (" node ", Freshness::Node),
        ("LINEARIZABLE", LINEARIZABLE),
        ("500ms", Freshness::Within(Duration::from_millis(500))),
        ("500 ms", Freshness::Within(Duration::from_millis(500))),
        ("5s", Freshness::Within(Duration::from_secs(5))),
    ] {
        assert_eq!(text.parse(), Ok(freshness), "{text}");
    }
    for text in ["", "strict", "500", "-1ms", "ms", "1.5ms"] {
        let error = text.parse::<Freshness>().unwrap_err().to_string();
        assert!(
            error.starts_with(&format!("invalid read freshness `{text}`: expected none")),
            "{error}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn reads_that_wait_together_ask_once() {
    let (source, port, _) = port();
    let since = Instant::now();
    let all = (0..100).map(|_| port.wait(NODE, since, LINEARIZABLE, READ_WAIT_MAX));
    assert!(join_all(all).await.iter().all(Result::is_ok));
    assert_eq!(asked(&source), (1, 1));

    // Reads that arrive while a request is in flight share one new request.
    let first = port.wait(NODE, since, LINEARIZABLE, READ_WAIT_MAX);
    let late = async {
        sleep(ROUND_TRIP / 2).await;
        join_all((0..100).map(|_| port.wait(NODE, since, LINEARIZABLE, READ_WAIT_MAX))).await
    };
    let (first, late) = tokio::join!(first, late);
    assert!(first.is_ok() && late.iter().all(Result::is_ok));
    assert_eq!(asked(&source), (3, 3));
}

#[tokio::test(start_paused = true)]
async fn a_read_asks_again_only_for_what_it_may_lack() {
    let (source, port, mut writer) = port();
    let since = Instant::now();
    let wait = async |freshness| {
        sleep(Duration::from_secs(1)).await;
        port.wait(NODE, since, freshness, READ_WAIT_MAX)
            .await
            .unwrap();
        asked(&source).0
    };
    assert_eq!(wait(Freshness::Node).await, 1);
    assert_eq!(wait(Freshness::Node).await, 1, "no client received a response");
    writer.begins();
    assert_eq!(wait(Freshness::Node).await, 2, "an OK may be in flight");
    writer.ends(1);
    assert_eq!(wait(Freshness::Node).await, 3);
    writer.begins();
    writer.ends(1);
    assert_eq!(wait(Freshness::Node).await, 3, "the response was not a commit");

    assert_eq!(wait(Freshness::Within(Duration::from_secs(3))).await, 3);
    assert_eq!(
        wait(Freshness::Within(Duration::from_millis(1500))).await,
        4
    );
    assert_eq!(wait(LINEARIZABLE).await, 5);
}

#[tokio::test(start_paused = true)]
async fn another_server_is_asked_for_what_the_last_one_showed() {
    let (source, port, _) = port();
    let wait = |node| port.wait(node, Instant::now(), Freshness::Node, READ_WAIT_MAX);
    wait(NODE).await.unwrap();
    sleep(ROUND_TRIP).await;
    wait(NODE).await.unwrap();
    assert_eq!(asked(&source), (1, 2));
    wait(NodeId(3)).await.unwrap();
    assert_eq!(asked(&source), (1, 3));
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_a_read_fails_in_a_second_and_the_next_one_may_not() {
    let (source, port, _) = port();
    source.is_cut_off.store(true, Ordering::SeqCst);
    let began = Instant::now();
    let wait = || port.wait(NODE, began, LINEARIZABLE, READ_WAIT_MAX);
    let failed = wait().await.unwrap_err();
    let took = began.elapsed();
    assert!(
        took >= READ_WAIT_MAX && took < READ_WAIT_MAX + ROUND_TRIP,
        "{took:?}"
    );
    assert!(
        failed.ends_with("within 1s: no majority is reachable"),
        "{failed}"
    );
    source.is_cut_off.store(false, Ordering::SeqCst);
    assert_eq!(wait().await, Ok(()));
}
