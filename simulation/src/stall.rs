//! Freezes a machine, like a suspended virtual machine. Its clock stops and its connections block.
//! When it resumes, it continues with outdated state, and its clock jumps forward.
//!
//! Timers still fire during a freeze, but their effects cannot leave the machine until it resumes.
//! Other machines therefore see the same behavior as if the timers had fired at that point.
//!
//! A link that drops large messages blocks connections in the same way: TCP would resend such a message forever, and
//! deliver nothing that follows it.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::io::Result;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::TcpStream;

/// A shared switch that freezes and resumes one machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct MachineFreezeSwitch(Arc<Mutex<MachineFreezeState>>);

#[derive(Debug, Default)]
struct MachineFreezeState {
    since: Option<Duration>,
    /// The size of the largest message that reaches each host, for the hosts that have a limit.
    message_bytes_max: BTreeMap<IpAddr, usize>,
    /// The hosts that reset the connections which this machine opens to them.
    resetting: BTreeSet<IpAddr>,
    /// Tasks blocked by the freeze or by such a limit, in the order in which they blocked.
    waiting: Vec<Waker>,
}

impl MachineFreezeSwitch {
    fn state(&self) -> MutexGuard<'_, MachineFreezeState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn since(&self) -> Option<Duration> {
        self.state().since
    }

    pub(crate) fn set(&self, since: Option<Duration>) {
        let mut state = self.state();
        state.since = since;
        if since.is_none() {
            wake_all(state);
        }
    }

    /// Sets or removes the size limit for the messages to `peer`.
    pub(crate) fn set_message_limit(&self, peer: IpAddr, bytes_max: Option<usize>) {
        let mut state = self.state();
        let previous = match bytes_max {
            Some(bytes_max) => state.message_bytes_max.insert(peer, bytes_max),
            None => state.message_bytes_max.remove(&peer),
        };
        if previous.is_some() {
            wake_all(state);
        }
    }

    pub(crate) fn set_resetting(&self, peer: IpAddr, resets: bool) {
        let resetting = &mut self.state().resetting;
        match resets {
            true => resetting.insert(peer),
            false => resetting.remove(&peer),
        };
    }

    /// Fails if `peer` resets this machine's connections.
    pub(crate) fn check_reset(&self, peer: IpAddr) -> Result<()> {
        match self.state().resetting.contains(&peer) {
            true => Err(std::io::ErrorKind::ConnectionReset.into()),
            false => Ok(()),
        }
    }

    fn poll(&self, context: &Context<'_>) -> Poll<()> {
        self.poll_while(context, |state| state.since.is_some())
    }

    fn poll_send(&self, context: &Context<'_>, peer: IpAddr, bytes: usize) -> Poll<()> {
        self.poll_while(context, |state| {
            let bytes_max = state.message_bytes_max.get(&peer);
            state.since.is_some() || bytes_max.is_some_and(|max| bytes > *max)
        })
    }

    fn poll_while(
        &self,
        context: &Context<'_>,
        is_blocked: impl Fn(&MachineFreezeState) -> bool,
    ) -> Poll<()> {
        let mut state = self.state();
        if !is_blocked(&state) {
            return Poll::Ready(());
        }
        let waker = context.waker();
        if !state
            .waiting
            .iter()
            .any(|registered| registered.will_wake(waker))
        {
            state.waiting.push(waker.clone());
        }
        Poll::Pending
    }

    /// Waits until the machine is not frozen.
    pub(crate) async fn wait_until_running(&self) {
        poll_fn(|context| self.poll(context)).await;
    }

    pub(crate) fn wrap(&self, stream: TcpStream) -> FreezableStream {
        FreezableStream {
            stream,
            stall: self.clone(),
            dialed: None,
        }
    }

    /// Like [`Self::wrap`], for a connection that this machine has opened.
    pub(crate) fn wrap_outgoing(&self, stream: TcpStream) -> FreezableStream {
        let dialed = stream.peer_addr().ok().map(|address| address.ip());
        FreezableStream {
            dialed,
            ..self.wrap(stream)
        }
    }
}

fn wake_all(mut state: MutexGuard<'_, MachineFreezeState>) {
    let waiting = std::mem::take(&mut state.waiting);
    drop(state);
    for waker in waiting {
        waker.wake();
    }
}

/// A TCP stream whose I/O blocks while its machine is frozen.
pub(crate) struct FreezableStream {
    stream: TcpStream,
    stall: MachineFreezeSwitch,
    dialed: Option<IpAddr>,
}

impl AsyncRead for FreezableStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        ready!(self.stall.poll(context));
        self.dialed
            .map_or(Ok(()), |peer| self.stall.check_reset(peer))?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for FreezableStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize>> {
        let peer = self.stream.peer_addr()?.ip();
        ready!(self.stall.poll_send(context, peer, bytes.len()));
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        ready!(self.stall.poll(context));
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        ready!(self.stall.poll(context));
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
