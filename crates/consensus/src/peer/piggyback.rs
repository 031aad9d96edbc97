//! Avoids append requests that carry only a new commit index, by sending that index with the next
//! entries instead.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::{Fuse, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, Sleep, sleep};

use crate::types::TypeConfig;

type Request = AppendEntriesRequest<TypeConfig>;

/// How long a request with only a commit index is held back. This is slightly longer than a single
/// client needs for its next transaction, and shorter than the feed's delay between two sends.
const WAIT: Duration = Duration::from_millis(4);

/// Stream adapter that briefly holds back append requests without entries, and drops them if a
/// later request follows in time.
///
/// openraft sends a new commit index immediately, in a separate request if it has no entries to
/// send. With a single client, that adds a request and a response per follower to every
/// transaction, all handled before the semi-sync ACK is sent.
///
/// Dropping a held request loses nothing: the next request has at least the same commit index, and
/// openraft treats a response as covering all earlier requests. The first request of a stream
/// probes the follower's position and is never held back.
pub(crate) struct Piggyback<S> {
    requests: Fuse<S>,
    begun: bool,
    waiting: Option<Request>,
    until: Pin<Box<Sleep>>,
}

impl<S: Stream<Item = Request>> Piggyback<S> {
    pub(crate) fn new(requests: S) -> Self {
        Self {
            requests: requests.fuse(),
            begun: false,
            waiting: None,
            until: Box::pin(sleep(Duration::ZERO)),
        }
    }
}

impl<S: Stream<Item = Request> + Unpin> Stream for Piggyback<S> {
    type Item = Request;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Request>> {
        let this = &mut *self;
        loop {
            match this.requests.poll_next_unpin(cx) {
                Poll::Ready(Some(request)) if this.begun && request.entries.is_empty() => {
                    if this.waiting.replace(request).is_none() {
                        this.until.as_mut().reset(Instant::now() + WAIT);
                    }
                }
                Poll::Ready(Some(request)) => {
                    this.begun = true;
                    this.waiting = None;
                    return Poll::Ready(Some(request));
                }
                Poll::Ready(None) => return Poll::Ready(this.waiting.take()),
                Poll::Pending if this.waiting.is_none() => return Poll::Pending,
                Poll::Pending => {
                    std::task::ready!(this.until.as_mut().poll(cx));
                    return Poll::Ready(this.waiting.take());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::{Entry, EntryPayload};
    use quorate_wire::v1;
    use tokio::sync::mpsc;
    use tokio::time::timeout;

    use super::*;
    use crate::codec;
    use crate::types::RaftLogId;

    fn log_id(index: u64) -> RaftLogId {
        codec::log_id_from_wire(v1::LogId {
            term: 1,
            node: 1,
            index,
        })
    }

    /// Builds a request with commit index `committed`, and optionally with the entry after it.
    fn request(committed: u64, has_entry: bool) -> Request {
        let entry = Entry {
            log_id: log_id(committed + 1),
            payload: EntryPayload::Blank,
        };
        AppendEntriesRequest {
            vote: openraft::impls::Vote::new_committed(1, 1),
            prev_log_id: Some(log_id(committed)),
            leader_commit: Some(log_id(committed)),
            entries: has_entry.then_some(entry).into_iter().collect(),
        }
    }

    struct Line {
        to_line: mpsc::UnboundedSender<Request>,
        piggyback: Piggyback<Pin<Box<dyn Stream<Item = Request>>>>,
    }

    impl Line {
        fn new() -> Self {
            let (to_line, mut requests) = mpsc::unbounded_channel();
            let requests = futures_util::stream::poll_fn(move |cx| requests.poll_recv(cx));
            Self {
                to_line,
                piggyback: Piggyback::new(Box::pin(requests)),
            }
        }

        fn ask(&self, committed: u64, has_entry: bool) {
            let _ = self.to_line.send(request(committed, has_entry));
        }

        /// Returns the commit index and the entry count of the next request, or `None` if none
        /// arrives in time.
        async fn next(&mut self, within: Duration) -> Option<(u64, usize)> {
            let request = timeout(within, self.piggyback.next()).await.ok()??;
            let committed = request.leader_commit.expect("every test request has a commit index");
            Some((committed.index, request.entries.len()))
        }
    }

    const AT_ONCE: Duration = Duration::from_micros(1);

    #[tokio::test(start_paused = true)]
    async fn a_commit_goes_with_the_next_entries() {
        let mut line = Line::new();
        line.ask(1, true);
        assert_eq!(line.next(AT_ONCE).await, Some((1, 1)));
        line.ask(2, false);
        assert_eq!(line.next(AT_ONCE).await, None);
        line.ask(3, false);
        line.ask(3, true);
        assert_eq!(line.next(AT_ONCE).await, Some((3, 1)));
        assert_eq!(line.next(WAIT * 4).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_without_entries_behind_it_comes_soon() {
        let mut line = Line::new();
        line.ask(1, true);
        assert_eq!(line.next(AT_ONCE).await, Some((1, 1)));
        line.ask(2, false);
        assert_eq!(line.next(WAIT / 2).await, None);
        // A later request does not extend the delay that the first one started.
        line.ask(3, false);
        assert_eq!(line.next(WAIT).await, Some((3, 0)));
        line.ask(4, false);
        drop(line.to_line);
        assert_eq!(
            line.piggyback
                .next()
                .await
                .map(|request| request.leader_commit),
            Some(Some(log_id(4)))
        );
        assert!(line.piggyback.next().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_request_never_waits() {
        let mut line = Line::new();
        line.ask(1, false);
        assert_eq!(line.next(AT_ONCE).await, Some((1, 0)));
    }
}
