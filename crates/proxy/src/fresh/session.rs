//! The read freshness that one session requires from replicas.
//!
//! On the read-only port, each request is delayed until the replica is recent enough. Only the
//! login packet is parsed, so this also works for encrypted sessions.

use std::io::{self, Error};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_mysql_wire::HandshakeResponse;
use quorate_net::BoxIo;
use quorate_types::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use crate::LocalNames;
use crate::fresh::{FreshPort, Freshness, NEW_SESSION_WAIT_MAX, READ_WAIT_MAX};
use crate::locked::locked;
use crate::packets::frames::{HEADER_BYTES, LOGIN_BYTES_MAX, payload_length};

/// The connection attribute with which a client selects its freshness level.
const ATTRIBUTE: &str = "quorate_read";

/// A session's freshness requirement, which applies to every replica that it reads from.
pub(crate) struct Terms {
    port: Arc<FreshPort>,
    /// Whether requests must be checked at all. Read for every chunk, hence atomic.
    waits: AtomicBool,
    /// The requested level, or the error message for the client if its attribute was invalid.
    asked: Mutex<Result<Freshness, String>>,
    /// The error from the last freshness wait that timed out.
    late: Mutex<Option<String>>,
    /// Whether the session has already read from a server.
    has_read: AtomicBool,
}

impl Terms {
    pub(crate) fn new(port: Arc<FreshPort>) -> Self {
        let freshness = port.by_default();
        Self {
            port,
            waits: AtomicBool::new(freshness.waits()),
            asked: Mutex::new(Ok(freshness)),
            late: Mutex::default(),
            has_read: AtomicBool::new(false),
        }
    }

    /// Applies the `quorate_read` attribute of the client's login packet, if the packet can be
    /// parsed and has one.
    pub(crate) fn read(&self, login: &[u8]) {
        let Some(value) = attribute(login, ATTRIBUTE) else {
            return;
        };
        let asked = value.parse::<Freshness>();
        let asked = asked.map_err(|error| format!("connection attribute quorate_read: {error}"));
        let waits = asked.as_ref().map_or(true, |freshness| freshness.waits());
        *locked(&self.asked) = asked;
        self.waits.store(waits, Ordering::Release);
    }

    /// Takes the error of the last freshness wait that timed out, if any. Fails if the requested
    /// level is invalid, in which case no other server can serve the session either.
    pub(crate) fn take_late(&self) -> Result<Option<String>, String> {
        self.asked()?;
        Ok(locked(&self.late).take())
    }

    /// Returns the message for the client if the session was closed because of its freshness
    /// requirement.
    pub(crate) fn why_ended(&self) -> Option<String> {
        self.take_late().unwrap_or_else(Some)
    }

    /// Checks whether a replica is recent enough to take this session. If it is not, the caller
    /// skips it and may fall back to the primary.
    ///
    /// A session that has already read requires fully up-to-date data, so that it never sees older
    /// data after a migration.
    pub(crate) async fn are_met_by(&self, node: NodeId) -> Result<(), String> {
        let asked = match self.has_read.load(Ordering::Relaxed) {
            true => Freshness::Within(Duration::ZERO),
            false => self.asked().unwrap_or_default(),
        };
        self.wait(node, Instant::now(), asked, NEW_SESSION_WAIT_MAX)
            .await
    }

    /// Waits until the replica satisfies `freshness`, or returns why it did not in time.
    /// `connected_at` is when the session connected to the replica.
    pub(crate) async fn wait(
        &self,
        node: NodeId,
        since: Instant,
        freshness: Freshness,
        longest: Duration,
    ) -> Result<(), String> {
        match freshness.waits() {
            true => self.port.wait(node, since, freshness, longest).await,
            false => Ok(()),
        }
    }

    pub(crate) async fn local_names(&self, node: NodeId) -> Result<Arc<LocalNames>, String> {
        self.port.local_names(node).await
    }

    /// Records that the session has read from a server.
    pub(crate) fn reads(&self) {
        self.has_read.store(true, Ordering::Relaxed);
    }

    /// Returns the requested freshness level, or the error message for the client if it is invalid.
    pub(crate) fn asked(&self) -> Result<Freshness, String> {
        locked(&self.asked).clone()
    }

    /// Wraps a connection to a replica so that each request waits until the replica is recent
    /// enough.
    pub(crate) fn guard(self: &Arc<Self>, node: NodeId, gate: BoxIo) -> BoxIo {
        BoxIo::new(Guarded {
            gate,
            node,
            since: Instant::now(),
            terms: self.clone(),
            login: Some(Vec::new()),
            waiting: Mutex::new(None),
            may_pass: false,
        })
    }
}

/// Returns the value of a connection attribute, or `None` if it is absent or the login packet
/// cannot be parsed.
fn attribute(login: &[u8], name: &str) -> Option<String> {
    let payload = Bytes::copy_from_slice(login.get(HEADER_BYTES..)?);
    let login = HandshakeResponse::parse(&payload).ok()?;
    let mut all = login.attributes.into_iter();
    all.find_map(|(known, value)| (known == name).then_some(value))
}

/// A backend connection whose writes wait until the replica is recent enough.
struct Guarded {
    gate: BoxIo,
    node: NodeId,
    since: Instant,
    terms: Arc<Terms>,
    /// Buffers the client's login packet until it is complete, then becomes `None`.
    login: Option<Vec<u8>>,
    /// The freshness wait in progress. Only the session's task accesses it, so the mutex is never
    /// contended.
    waiting: Mutex<Option<BoxFuture<'static, Result<(), String>>>>,
    /// Whether the wait for the next chunk has already succeeded.
    may_pass: bool,
}

impl Guarded {
    /// Polls until the replica is recent enough for the bytes that the client is sending now.
    fn poll_fresh(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.may_pass || self.login.is_some() || !self.terms.waits.load(Ordering::Acquire) {
            return Poll::Ready(Ok(()));
        }
        let waiting = self.waiting.get_mut();
        let waiting = waiting.unwrap_or_else(PoisonError::into_inner);
        let wait = match waiting {
            Some(wait) => wait,
            None => {
                let freshness = self.terms.asked().map_err(Error::other)?;
                let (port, node, since) = (self.terms.port.clone(), self.node, self.since);
                let wait = async move { port.wait(node, since, freshness, READ_WAIT_MAX).await };
                waiting.insert(Box::pin(wait))
            }
        };
        let reached = ready!(wait.as_mut().poll(cx));
        *waiting = None;
        self.may_pass = reached.is_ok();
        Poll::Ready(reached.map_err(|why| {
            *locked(&self.terms.late) = Some(why.clone());
            Error::other(why)
        }))
    }

    /// Records bytes written to the server, and parses the login packet once it is complete.
    fn passed(&mut self, bytes: &[u8]) {
        self.may_pass = false;
        let Some(login) = &mut self.login else {
            return;
        };
        login.extend_from_slice(bytes);
        if let Some(length) = payload_length(login)
            && (length > LOGIN_BYTES_MAX || login.len() >= HEADER_BYTES + length as usize)
        {
            self.terms.read(login);
            self.login = None;
        }
    }
}

impl AsyncRead for Guarded {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.gate).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Guarded {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_fresh(cx))?;
        let count = ready!(Pin::new(&mut self.gate).poll_write(cx, bytes))?;
        self.passed(&bytes[..count]);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.gate).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.gate).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests;
