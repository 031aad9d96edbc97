//! What a session asks of the replicas that it reads from. At the read-only port each of its requests waits until the
//! replica shows that. Nothing is read of them but the login, so this works under TLS too.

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

/// A client asks by this attribute of its login.
const ATTRIBUTE: &str = "quorate_read";

/// What a session asks for, at each replica that it reads from.
pub(crate) struct Terms {
    port: Arc<FreshPort>,
    /// Whether there is anything to wait for: asked for each chunk.
    waits: AtomicBool,
    /// An error is for the client.
    asked: Mutex<Result<Freshness, String>>,
    /// Why its server could not serve a request.
    late: Mutex<Option<String>>,
    /// It has read from a server already.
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

    /// Takes what a client's login says, where that can be read.
    pub(crate) fn read(&self, login: &[u8]) {
        let Some(value) = attribute(login, ATTRIBUTE) else {
            return;
        };
        let asked = value.parse::<Freshness>();
        let asked = asked.map_err(|error| format!("the attribute quorate_read: {error}"));
        let waits = asked.as_ref().map_or(true, |freshness| freshness.waits());
        *locked(&self.asked) = asked;
        self.waits.store(waits, Ordering::Release);
    }

    /// Why the last server could not serve this session, if that was for the age of its data. After an error no
    /// other can either.
    pub(crate) fn take_late(&self) -> Result<Option<String>, String> {
        self.asked()?;
        Ok(locked(&self.late).take())
    }

    pub(crate) fn why_ended(&self) -> Option<String> {
        self.take_late().unwrap_or_else(Some)
    }

    /// Whether a replica shows what the session asks for: one that does not is left out, and the primary may serve.
    /// At its next server no session sees older data than before.
    pub(crate) async fn are_met_by(&self, node: NodeId) -> Result<(), String> {
        let asked = match self.has_read.load(Ordering::Relaxed) {
            true => Freshness::Within(Duration::ZERO),
            false => self.asked().unwrap_or_default(),
        };
        self.wait(node, Instant::now(), asked, NEW_SESSION_WAIT_MAX)
            .await
    }

    /// Resolves when a replica, to which a session has been open since then, shows so much; else tells why it does not.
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

    pub(crate) fn reads(&self) {
        self.has_read.store(true, Ordering::Relaxed);
    }

    /// An error is for the client.
    pub(crate) fn asked(&self) -> Result<Freshness, String> {
        locked(&self.asked).clone()
    }

    /// The way to a replica, on which each request waits until its data are new enough.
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

/// The value that a login gives to an attribute, if it can be read.
fn attribute(login: &[u8], name: &str) -> Option<String> {
    let payload = Bytes::copy_from_slice(login.get(HEADER_BYTES..)?);
    let login = HandshakeResponse::parse(&payload).ok()?;
    let mut all = login.attributes.into_iter();
    all.find_map(|(known, value)| (known == name).then_some(value))
}

/// The way to the server.
struct Guarded {
    gate: BoxIo,
    node: NodeId,
    since: Instant,
    terms: Arc<Terms>,
    /// The client's first packet, until it is whole.
    login: Option<Vec<u8>>,
    /// Only ever looked at by the session's task.
    waiting: Mutex<Option<BoxFuture<'static, Result<(), String>>>>,
    /// The chunk that comes next has waited.
    may_pass: bool,
}

impl Guarded {
    /// Ready when the server is new enough for what the client sends now.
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
