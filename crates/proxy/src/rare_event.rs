//! Keeps the futures that wait for rare events out of the path of each packet.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;

/// Awaits `future`, but polls it only after its own waker was called.
///
/// `select!` polls all branches whenever the task wakes, which in a session is twice per statement.
/// Each poll of a `watch` channel takes a lock that is shared with other sessions.
pub(crate) async fn rare_event<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    let flag = Arc::new(WakeFlag {
        is_woken: AtomicBool::new(true),
        task: AtomicWaker::new(),
    });
    let waker = Waker::from(flag.clone());
    poll_fn(|cx| {
        // Register first, so that a wakeup after the check below reaches the task.
        flag.task.register(cx.waker());
        if !flag.is_woken.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }
        future.as_mut().poll(&mut Context::from_waker(&waker))
    })
    .await
}

struct WakeFlag {
    is_woken: AtomicBool,
    task: AtomicWaker,
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use futures_util::FutureExt;
    use tokio::sync::oneshot;
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn polls_only_when_woken_and_wakes_the_current_task() {
        let (sender, mut receiver) = oneshot::channel();
        let polls = Arc::new(AtomicUsize::new(0));
        let counter = polls.clone();
        let mut event = Box::pin(rare_event(poll_fn(move |cx| {
            counter.fetch_add(1, Ordering::Relaxed);
            receiver.poll_unpin(cx)
        })));
        for _ in 0..3 {
            assert!(event.as_mut().now_or_never().is_none());
        }
        let task = tokio::spawn(event);
        yield_now().await;
        sender.send(7).unwrap();
        assert_eq!(task.await.unwrap(), Ok(7));
        assert_eq!(polls.load(Ordering::Relaxed), 2);
    }
}
