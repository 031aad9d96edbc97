//! One session's part in a switchover: it starts no transaction during the pause, and the
//! switchover waits while it is busy.

use crate::backend::port_kind::PortKind;
use crate::backend::proxy::Proxy;
use crate::backend::switchover_pause::SessionBusyFlag;

/// A session's view of the switchover pause.
pub(super) struct SessionPause<'p> {
    proxy: &'p Proxy,
    /// `None` on the read-only port, where a switchover does not pause commands.
    busy: Option<SessionBusyFlag>,
}

impl<'p> SessionPause<'p> {
    /// Registers a session, which starts out busy with its login.
    pub(super) fn new(proxy: &'p Proxy, port: &PortKind) -> Self {
        let track = || proxy.switchover_pause.track_session();
        let busy = port.is_writable().then(track);
        Self { proxy, busy }
    }

    pub(super) fn set_busy(&mut self, is_busy: bool) {
        if let Some(busy) = &mut self.busy {
            busy.set_busy(is_busy);
        }
    }

    /// Returns whether a pause was requested, even if it has expired.
    pub(super) fn is_requested(&self) -> bool {
        self.busy.is_some() && self.proxy.switchover_pause.is_requested()
    }

    /// Returns whether the next command must wait, because it could start a transaction during the
    /// pause. Otherwise the session is now busy, so a switchover waits for the command.
    pub(super) fn must_wait(&mut self, in_transaction: bool) -> bool {
        // The session must be busy before the check. See `SessionBusyFlag`.
        self.set_busy(true);
        let (pause, route) = (&self.proxy.switchover_pause, &self.proxy.route);
        let must_wait = self.is_requested() && !in_transaction && pause.is_paused(&route.borrow());
        self.set_busy(!must_wait);
        must_wait
    }

    /// Returns a future that resolves when the pause request changes after this call.
    pub(super) fn next_change(&self) -> impl Future<Output = ()> + use<> {
        let pause = &self.proxy.switchover_pause;
        let updates = self.busy.is_some().then(|| pause.subscribe());
        async move {
            if let Some(mut updates) = updates
                && updates.changed().await.is_ok()
            {
                return;
            }
            std::future::pending().await
        }
    }
}
