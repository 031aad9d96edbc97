//! The read freshness that one session requires from replicas.
//!
//! On the read-only port, each request is delayed until the replica is recent enough. Only the
//! login packet is parsed, so this also works for encrypted sessions.

use std::io::{self, Error};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_mysql_wire::HandshakeResponse;
use quorate_net::BoxIo;
use quorate_types::{NodeId, ReadFreshness};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::ServerDependentViewNames;
use crate::fresh::error::{FreshReadError, FreshnessRequirementError};
use crate::fresh::{FRESH_READ_TIMEOUT, NEW_SESSION_READ_TIMEOUT, ReplicaCatchUpWaiter};
use crate::packets::frames::{HEADER_BYTES, MAX_LOGIN_BYTES, payload_length};
use crate::packets::greeting::GreetingBuffer;

/// The connection attribute with which a client selects its freshness level.
const FRESHNESS_ATTRIBUTE: &str = "quorate_read";
/// Most waits are shorter than this, and cost the replica no query about its transactions.
const SNAPSHOT_CHECK_DELAY: Duration = Duration::from_millis(50);

/// A session's freshness requirement, which applies to every replica that it reads from.
pub(crate) struct SessionReadFreshness {
    coordinator: Arc<ReplicaCatchUpWaiter>,
    /// Whether requests must be checked at all. Read for every chunk, hence atomic.
    must_wait: AtomicBool,
    /// The requested level, or the error for the client if its attribute was invalid.
    requested: Mutex<Result<ReadFreshness, FreshnessRequirementError>>,
    /// The error from the last freshness wait that timed out.
    timeout_error: Mutex<Option<FreshnessRequirementError>>,
    /// Whether the session has already read from a server.
    has_read: AtomicBool,
    /// Whether the current request is sent without a wait, whatever the level.
    skips_waits: AtomicBool,
    /// Whether the current request would read from its transaction's snapshot, if that has one.
    may_have_snapshot: AtomicBool,
    /// Whether the replica has confirmed that snapshot during the request's wait.
    has_snapshot: AtomicBool,
    /// Each wait in progress holds a reference.
    waits: Arc<()>,
}

/// The reason why a request need not wait any longer.
#[derive(PartialEq, Eq)]
enum WaitEnd {
    ReplicaIsFresh,
    HasSnapshot,
}

impl SessionReadFreshness {
    pub(crate) fn new(coordinator: Arc<ReplicaCatchUpWaiter>) -> Self {
        let configured = coordinator.source.configured_freshness();
        Self {
            coordinator,
            must_wait: AtomicBool::new(configured.is_none_or(ReadFreshness::needs_read_index)),
            requested: Mutex::new(Ok(configured.unwrap_or(ReadFreshness::LINEARIZABLE))),
            timeout_error: Mutex::default(),
            has_read: AtomicBool::new(false),
            skips_waits: AtomicBool::new(false),
            may_have_snapshot: AtomicBool::new(false),
            has_snapshot: AtomicBool::new(false),
            waits: Arc::default(),
        }
    }

    /// Returns a handle that has more than one strong reference while the session waits for a replica.
    pub(crate) fn watch_waits(&self) -> Weak<()> {
        Arc::downgrade(&self.waits)
    }

    /// Replaces the configured level of a new session. Its client can still choose one.
    pub(crate) fn require_none_by_default(&self) {
        *self.requested.lock() = Ok(ReadFreshness::None);
        self.must_wait.store(false, Ordering::Release);
    }

    /// Makes a session whose statements are unreadable wait only at its login, unless a level is chosen. It may hold a
    /// lock that blocks its replica, as a dump does, and would then wait for itself.
    pub(crate) fn mark_opaque(&self, login: &[u8]) {
        if self.coordinator.source.configured_freshness().is_none() {
            self.must_wait.store(false, Ordering::Release);
            self.apply_login(login);
        }
    }

    /// Applies the `quorate_read` attribute of the client's login packet, if the packet can be
    /// parsed and has one.
    pub(crate) fn apply_login(&self, login: &[u8]) {
        let Some(value) = attribute(login, FRESHNESS_ATTRIBUTE) else {
            return;
        };
        let requested = value.parse::<ReadFreshness>();
        let requested = requested.map_err(FreshnessRequirementError::InvalidAttribute);
        let must_wait = requested
            .as_ref()
            .map_or(true, |freshness| freshness.needs_read_index());
        *self.requested.lock() = requested;
        self.must_wait.store(must_wait, Ordering::Release);
    }

    /// Takes the error of the last freshness wait that timed out, if any. Fails if the requested
    /// level is invalid, in which case no other server can serve the session either.
    pub(crate) fn take_timeout_error(
        &self,
    ) -> Result<Option<FreshnessRequirementError>, FreshnessRequirementError> {
        self.requested()?;
        Ok(self.timeout_error.lock().take())
    }

    /// Returns the error for the client if the session was closed because of its freshness
    /// requirement.
    pub(crate) fn close_reason(&self) -> Option<FreshnessRequirementError> {
        self.take_timeout_error().unwrap_or_else(Some)
    }

    /// Checks whether a replica is recent enough to take this session. If it is not, the caller
    /// skips it and may fall back to the primary.
    ///
    /// A session that has already read requires fully up-to-date data, so that it never sees older
    /// data after a migration.
    pub(crate) async fn check_replica(
        &self,
        node: NodeId,
    ) -> Result<(), FreshnessRequirementError> {
        let requested = match self.has_read.load(Ordering::Relaxed) {
            true => ReadFreshness::LINEARIZABLE,
            false => self.requested().unwrap_or_default(),
        };
        self.wait(node, Instant::now(), requested, NEW_SESSION_READ_TIMEOUT)
            .await
    }

    /// Waits until the replica satisfies `freshness`, or returns why it did not in time.
    /// `connected_at` is when the session connected to the replica.
    pub(crate) async fn wait(
        &self,
        node: NodeId,
        connected_at: Instant,
        freshness: ReadFreshness,
        max_wait: Duration,
    ) -> Result<(), FreshnessRequirementError> {
        match freshness.needs_read_index() {
            true => {
                let _waiting = self.waits.clone();
                self.coordinator
                    .wait(node, connected_at, freshness, max_wait)
                    .await
            }
            false => Ok(()),
        }
    }

    pub(crate) async fn local_views(
        &self,
        node: NodeId,
    ) -> Result<Arc<ServerDependentViewNames>, FreshReadError> {
        self.coordinator.local_views(node).await
    }

    /// Sets whether requests go to the replica at once, until the next call.
    pub(crate) fn set_skips_waits(&self, skips_waits: bool) {
        self.skips_waits.store(skips_waits, Ordering::Relaxed);
    }

    /// Sets whether the wait of the next request ends if its transaction turns out to have a snapshot.
    pub(crate) fn set_may_have_snapshot(&self, may_have_snapshot: bool) {
        self.may_have_snapshot
            .store(may_have_snapshot, Ordering::Relaxed);
        self.has_snapshot.store(false, Ordering::Relaxed);
    }

    /// Returns, once, whether the last wait ended for that reason.
    pub(crate) fn take_has_snapshot(&self) -> bool {
        self.has_snapshot.swap(false, Ordering::Relaxed)
    }

    /// Returns whether the last wait timed out.
    pub(crate) fn has_timed_out(&self) -> bool {
        self.timeout_error.lock().is_some()
    }

    /// Resolves if a request need not wait any longer, because its transaction has a snapshot.
    async fn confirm_snapshot(&self, node: NodeId, connection_id: Option<u32>) {
        if let Some(id) = connection_id.filter(|_| self.may_have_snapshot.load(Ordering::Relaxed)) {
            sleep(SNAPSHOT_CHECK_DELAY).await;
            if self.coordinator.source.has_snapshot(node, id).await {
                return;
            }
        }
        std::future::pending().await
    }

    /// Waits until a request may be sent to `node`, or until the timeout.
    ///
    /// The wait takes locks that all sessions share. It runs in its own task, because a session
    /// does not poll a lost connection while it migrates. Dropping this future cancels that task.
    async fn wait_in_task(
        self: Arc<Self>,
        node: NodeId,
        connection_id: Option<u32>,
        connected_at: Instant,
        freshness: ReadFreshness,
    ) -> Result<(), FreshnessRequirementError> {
        let session = self.clone();
        let mut wait = Box::pin(async move {
            let fresh = session.wait(node, connected_at, freshness, FRESH_READ_TIMEOUT);
            tokio::select! {
                biased;
                result = fresh => result.map(|()| WaitEnd::ReplicaIsFresh),
                () = session.confirm_snapshot(node, connection_id) => Ok(WaitEnd::HasSnapshot),
            }
        });
        // A wait that the cached indexes satisfy needs no task.
        let end = match wait.as_mut().now_or_never() {
            Some(end) => end?,
            None => match JoinSet::from_iter([wait]).join_next().await {
                Some(Ok(end)) => end?,
                Some(Err(_)) | None => {
                    return Err(FreshnessRequirementError::Timeout {
                        max_wait: FRESH_READ_TIMEOUT,
                        last_error: FreshReadError::ShuttingDown,
                    });
                }
            },
        };
        if end == WaitEnd::HasSnapshot {
            self.has_snapshot.store(true, Ordering::Relaxed);
            self.set_skips_waits(true);
        }
        Ok(())
    }

    /// An invalid level is still reported at the first request.
    fn skips_waits(&self) -> bool {
        self.skips_waits.load(Ordering::Relaxed) && self.requested.lock().is_ok()
    }

    /// Waits as a request on the session's connection to `node` would, but without sending it.
    /// Returns `false` if the session has to leave that replica.
    pub(crate) async fn wait_before_request(&self, node: NodeId, connected_at: Instant) -> bool {
        let Ok(requested) = self.requested() else {
            return false;
        };
        let waited = self
            .wait(node, connected_at, requested, FRESH_READ_TIMEOUT)
            .await;
        let is_fresh = waited.is_ok();
        *self.timeout_error.lock() = waited.err();
        is_fresh
    }

    /// Records that the session has read from a server.
    pub(crate) fn mark_has_read(&self) {
        self.has_read.store(true, Ordering::Relaxed);
    }

    /// Returns the requested freshness level, or the error for the client if it is invalid.
    pub(crate) fn requested(&self) -> Result<ReadFreshness, FreshnessRequirementError> {
        self.requested.lock().clone()
    }

    /// Wraps a connection to a replica so that each request waits until the replica is recent
    /// enough.
    pub(crate) fn wrap_connection(self: &Arc<Self>, node: NodeId, gate: BoxIo) -> BoxIo {
        BoxIo::new(ReplicaCatchUpStream {
            gate,
            node,
            connected_at: Instant::now(),
            requirement: self.clone(),
            greeting: GreetingBuffer::default(),
            login: Some(Vec::new()),
            pending_wait: Mutex::new(None),
            is_wait_done: false,
        })
    }
}

/// Returns the value of a connection attribute, or `None` if it is absent or the login packet
/// cannot be parsed.
fn attribute(login: &[u8], name: &str) -> Option<String> {
    let payload = Bytes::copy_from_slice(login.get(HEADER_BYTES..)?);
    let login = HandshakeResponse::parse(&payload).ok()?;
    let mut attributes = login.attributes.into_iter();
    attributes.find_map(|(key, value)| (key == name).then_some(value))
}

/// A backend connection whose writes wait until the replica is recent enough.
struct ReplicaCatchUpStream {
    gate: BoxIo,
    node: NodeId,
    connected_at: Instant,
    requirement: Arc<SessionReadFreshness>,
    greeting: GreetingBuffer,
    /// Buffers the client's login packet until it is complete, then becomes `None`.
    login: Option<Vec<u8>>,
    /// The freshness wait in progress. Only the session's task accesses it, so the mutex is never
    /// contended.
    pending_wait: Mutex<Option<BoxFuture<'static, Result<(), FreshnessRequirementError>>>>,
    /// Whether the wait for the next chunk has already succeeded.
    is_wait_done: bool,
}

impl ReplicaCatchUpStream {
    /// Polls until the replica is recent enough for the bytes that the client is sending now.
    fn poll_fresh(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let pending_wait = self.pending_wait.get_mut();
        if self.is_wait_done
            || self.login.is_some()
            || self.requirement.skips_waits()
            || !self.requirement.must_wait.load(Ordering::Acquire)
        {
            // An abandoned wait may hold locks that other sessions need, and must not count for a
            // later request.
            *pending_wait = None;
            return Poll::Ready(Ok(()));
        }
        let wait = match pending_wait {
            Some(wait) => wait,
            None => {
                let freshness = self.requirement.requested().map_err(Error::other)?;
                let (session, id) = (self.requirement.clone(), self.greeting.session_id());
                let wait = session.wait_in_task(self.node, id, self.connected_at, freshness);
                pending_wait.insert(Box::pin(wait))
            }
        };
        let result = ready!(wait.as_mut().poll(cx));
        *pending_wait = None;
        self.is_wait_done = result.is_ok();
        Poll::Ready(result.map_err(|error| {
            *self.requirement.timeout_error.lock() = Some(error.clone());
            Error::other(error)
        }))
    }

    /// Records bytes written to the server, and parses the login packet once it is complete.
    fn on_written(&mut self, bytes: &[u8]) {
        self.is_wait_done = false;
        let Some(login) = &mut self.login else {
            return;
        };
        login.extend_from_slice(bytes);
        if let Some(length) = payload_length(login)
            && (length > MAX_LOGIN_BYTES || login.len() >= HEADER_BYTES + length as usize)
        {
            self.requirement.apply_login(login);
            self.login = None;
        }
    }
}

impl AsyncRead for ReplicaCatchUpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.gate).poll_read(cx, buffer))?;
        self.greeting.server_sent(&buffer.filled()[start..]);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ReplicaCatchUpStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_fresh(cx))?;
        let count = ready!(Pin::new(&mut self.gate).poll_write(cx, bytes))?;
        self.on_written(&bytes[..count]);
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
