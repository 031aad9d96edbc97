//! The standalone proxies that a switchover pauses. A node cannot connect to them, so each collects its requests here.

use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_wire::v1::HoldRequest;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// A proxy whose reply is this late is frozen or cut off. No switchover waits for it until it replies.
const SILENCE: Duration = Duration::from_millis(200);

/// The latest request to one proxy, and its reply.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HoldExchange {
    pub(crate) id: u64,
    pub(crate) request: HoldRequest,
    is_idle: Option<bool>,
    /// When the oldest missing reply was due.
    due_at: Option<Instant>,
}

impl HoldExchange {
    pub(crate) fn on_reply(&mut self, id: u64, is_idle: bool) {
        self.due_at = None;
        if id == self.id {
            self.is_idle = Some(is_idle);
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct ProxyHolds(Mutex<Vec<watch::Sender<HoldExchange>>>);

impl ProxyHolds {
    /// Adds a proxy, until the receiver is dropped.
    pub(crate) fn register(&self) -> (watch::Sender<HoldExchange>, watch::Receiver<HoldExchange>) {
        let (sender, receiver) = watch::channel(HoldExchange::default());
        let mut all = self.0.lock();
        all.retain(|proxy| !proxy.is_closed());
        all.push(sender.clone());
        (sender, receiver)
    }

    /// Sends `request` to all proxies at once. The future resolves to whether those that are not silent report idle
    /// sessions `within` this time.
    pub(crate) fn send(
        &self,
        request: HoldRequest,
        within: Duration,
    ) -> impl Future<Output = bool> + use<> {
        let (now, mut awaited) = (Instant::now(), Vec::new());
        for proxy in self.0.lock().iter().filter(|proxy| !proxy.is_closed()) {
            proxy.send_modify(|last| {
                *last = HoldExchange {
                    id: last.id + 1,
                    request,
                    is_idle: None,
                    due_at: last.due_at.or(Some(now + within)),
                }
            });
            let is_silent = proxy.borrow().due_at.is_some_and(|at| now > at + SILENCE);
            awaited.extend((!is_silent).then(|| proxy.subscribe()));
        }
        let replies = join_all(awaited.into_iter().map(|mut proxy| async move {
            proxy
                .wait_for(|exchange| exchange.is_idle.is_some())
                .await
                .is_ok_and(|exchange| exchange.is_idle == Some(true))
        }));
        async move {
            timeout(within, replies)
                .await
                .is_ok_and(|replies| !replies.contains(&false))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn late_proxy_is_busy_until_it_counts_as_silent() {
        let holds = ProxyHolds::default();
        let ask = || holds.send(HoldRequest::default(), SILENCE / 2);
        let (proxy, _registered) = holds.register();
        assert!(!ask().await);
        tokio::time::sleep(SILENCE * 2).await;
        assert!(ask().await);
        proxy.send_modify(|exchange| exchange.on_reply(2, true));
        for (id, is_idle, expected) in [(2, true, false), (4, false, false), (5, true, true)] {
            let answer = ask();
            proxy.send_modify(|exchange| exchange.on_reply(id, is_idle));
            assert_eq!(answer.await, expected, "{id}");
        }
    }
}
