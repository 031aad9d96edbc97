//! After a heartbeat has timed out, sends the next ones on both the old and a new connection.
//!
//! A timeout does not distinguish a dead connection from a lost packet. Only a new connection helps in the first case.
//! In the second, the old one can be faster: more data makes TCP retransmit at once, whereas a handshake stalls if any
//! of its packets is lost. Raft tolerates the duplicates.

use std::future::Future;

use futures_util::future::select_ok;
use tonic::{Code, Response, Status};

/// Number of consecutive timeouts after which the old connection is given up.
const TIMEOUTS_MAX: u32 = 4;

/// The connection on which a peer last responded to a heartbeat.
pub(super) struct HeartbeatFallback<C> {
    connection: Option<C>,
    timeouts: u32,
}

impl<C: Clone> HeartbeatFallback<C> {
    pub(super) fn new() -> Self {
        Self {
            connection: None,
            timeouts: 0,
        }
    }

    /// Sends a heartbeat on `current`, and after a timeout also on the old connection. Returns the first response and
    /// its connection, or the last error.
    pub(super) async fn send<T, F>(
        &self,
        current: C,
        send: impl Fn(C) -> F,
    ) -> Result<Response<(T, C)>, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let old = self.connection.clone().filter(|_| self.timeouts > 0);
        let mut attempts = Vec::new();
        for connection in [Some(current), old].into_iter().flatten() {
            let response = send(connection.clone());
            attempts.push(Box::pin(async move {
                Ok::<_, Status>(response.await?.map(|response| (response, connection)))
            }));
        }
        select_ok(attempts).await.map(|(response, _)| response)
    }

    pub(super) fn on_response(&mut self, connection: C) {
        self.connection = Some(connection);
        self.timeouts = 0;
    }

    pub(super) fn on_error(&mut self, error: &Status) {
        self.timeouts = self.timeouts.saturating_add(1);
        if error.code() != Code::DeadlineExceeded || self.timeouts >= TIMEOUTS_MAX {
            self.connection = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Link {
        Working,
        Silent,
        Refused,
    }

    /// Returns the result of a heartbeat on `new` after `errors` on `old`, or `None` if it would time out.
    fn heartbeat(old: Link, errors: &[Code], new: Link) -> Option<Result<Link, Code>> {
        let mut fallback = HeartbeatFallback::new();
        fallback.on_error(&Status::deadline_exceeded(""));
        fallback.on_response(old);
        for code in errors {
            fallback.on_error(&Status::new(*code, ""));
        }
        let send = |link| async move {
            match link {
                Link::Working => Ok(Response::new(())),
                Link::Silent => std::future::pending().await,
                Link::Refused => Err(Status::unavailable("")),
            }
        };
        let result = fallback.send(new, send).now_or_never()?;
        Some(
            result
                .map(|response| response.get_ref().1)
                .map_err(|error| error.code()),
        )
    }

    #[test]
    fn either_connection_suffices_after_a_timeout() {
        for errors in [&[Code::DeadlineExceeded][..], &[Code::DeadlineExceeded; 3]] {
            for broken in [Link::Silent, Link::Refused] {
                assert_eq!(
                    heartbeat(Link::Working, errors, broken),
                    Some(Ok(Link::Working))
                );
                assert_eq!(
                    heartbeat(broken, errors, Link::Working),
                    Some(Ok(Link::Working))
                );
            }
            assert_eq!(
                heartbeat(Link::Refused, errors, Link::Refused),
                Some(Err(Code::Unavailable))
            );
        }
    }

    #[test]
    fn old_connection_is_not_used_otherwise() {
        for errors in [
            &[][..],
            &[Code::FailedPrecondition],
            &[Code::DeadlineExceeded; 4],
        ] {
            assert_eq!(heartbeat(Link::Working, errors, Link::Silent), None);
        }
    }
}
