//! One session's part in a switchover: it starts no transaction during the pause, and the
//! switchover waits while it is busy.

use crate::backend::port_kind::PortKind;
use crate::backend::proxy::Proxy;
use crate::backend::switchover_pause::{ConnectionPauseRequest, SessionBusyFlag};
use crate::cached_watch::CachedWatch;

/// A session's view of the switchover pause.
pub(super) struct SessionPause<'p> {
    proxy: &'p Proxy,
    busy: SessionBusyFlag,
    request: CachedWatch<Option<ConnectionPauseRequest>>,
    /// On the read-only port, only the handover for a shutdown pauses commands.
    is_writable: bool,
    /// Whether the session has to leave between transactions, because a node shuts down.
    is_draining: bool,
}

impl<'p> SessionPause<'p> {
    /// Registers a session, which starts out busy with its login.
    pub(super) fn new(proxy: &'p Proxy, port: &PortKind) -> Self {
        let is_writable = port.is_writable();
        let busy = match is_writable {
            true => proxy.switchover_pause.track_session(),
            false => proxy.switchover_pause.track_read_only_session(),
        };
        Self {
            proxy,
            busy,
            request: CachedWatch::new(proxy.switchover_pause.subscribe()),
            is_writable,
            is_draining: false,
        }
    }

    pub(super) fn is_draining(&self) -> bool {
        self.is_draining
    }

    pub(super) fn set_draining(&mut self, is_draining: bool) {
        self.is_draining = is_draining;
    }

    pub(super) fn set_busy(&mut self, is_busy: bool) {
        self.busy.set_busy(is_busy);
    }

    /// Returns whether this session is paused now. The request of a past switchover still exists,
    /// but is no longer in force.
    pub(super) fn is_in_force(&self) -> bool {
        let pause = &self.proxy.switchover_pause;
        let is_requested = match self.is_writable {
            true => pause.is_requested(),
            false => pause.shutdown_epoch().is_some(),
        };
        is_requested && pause.is_paused(&self.proxy.route.borrow())
    }

    /// Returns whether the next command must wait, because it could start a transaction during the
    /// pause. Otherwise the session is now busy, so a switchover waits for the command.
    pub(super) fn must_wait(&mut self, in_transaction: bool) -> bool {
        // The session must be busy before the check. See `SessionBusyFlag`.
        self.set_busy(true);
        let is_requested = self.request.get().is_some_and(|pause| !pause.has_expired());
        let must_wait = !in_transaction && is_requested && self.is_in_force();
        self.set_busy(!must_wait);
        must_wait
    }

    /// Returns a future that resolves when the pause request changes after this call.
    pub(super) fn next_change(&self) -> impl Future<Output = ()> + use<> {
        let mut updates = self.proxy.switchover_pause.subscribe();
        async move {
            if updates.changed().await.is_err() {
                std::future::pending().await
            }
        }
    }
}
