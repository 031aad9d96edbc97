//! Lets concurrent callers share one request, provided that it is sent after each of them has asked.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OnceCell;

/// Has at most one request in flight for each key. All callers that arrive meanwhile share the next one.
pub struct SharedRequests<K, V>(Mutex<BTreeMap<K, Arc<RequestQueue<V>>>>);

struct RequestQueue<V> {
    in_flight: tokio::sync::Mutex<()>,
    /// The result of the request that has not been sent yet.
    next: Mutex<Arc<OnceCell<V>>>,
}

impl<K, V> Default for SharedRequests<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord, V: Clone> SharedRequests<K, V> {
    /// Returns the result of `request`, or of another caller's with the same key. The request must do nothing until it is
    /// polled. If its caller is cancelled, one of those that share it sends its own.
    pub async fn get(&self, key: K, request: impl Future<Output = V>) -> V {
        let queue = {
            let mut queues = self.0.lock();
            queues.retain(|_, queue| Arc::strong_count(queue) > 1);
            let new = || {
                Arc::new(RequestQueue {
                    in_flight: tokio::sync::Mutex::default(),
                    next: Mutex::default(),
                })
            };
            queues.entry(key).or_insert_with(new).clone()
        };
        let result = queue.next.lock().clone();
        let send = || async {
            let _in_flight = queue.in_flight.lock().await;
            *queue.next.lock() = Arc::default();
            request.await
        };
        result.get_or_init(send).await.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::future::join_all;
    use tokio::time::{Instant, sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn callers_share_only_requests_that_are_sent_after_they_asked() {
        let (requests, sent_count, ms) = (
            SharedRequests::default(),
            Mutex::new(0),
            Duration::from_millis,
        );
        let ask = async |number: u64| {
            sleep(ms(number)).await;
            let request = async {
                let sent_at = Instant::now();
                *sent_count.lock() += 1;
                sleep(ms(100)).await;
                (number % 2, sent_at)
            };
            let (asked_at, answer) = (Instant::now(), requests.get(number % 2, request));
            // These callers leave while their request is in flight, or still waits.
            if number < 6 {
                return assert!(timeout(ms(50), answer).await.is_err());
            }
            let (key, sent_at) = answer.await;
            assert!(key == number % 2 && sent_at >= asked_at);
        };
        join_all((0..1000).map(ask)).await;
        assert!(*sent_count.lock() < 40);
    }
}
