//! Tracks a session from the bytes that the pump forwards, and intercepts commands that must wait
//! or need special handling.

use std::sync::Arc;

use quorate_types::LogIndex;
use tokio::sync::watch;

use super::Over;
use super::fate::LostTransaction;
use super::statements::Translation;
use crate::fresh::answers::Telling;
use crate::metrics::PortMetrics;
use crate::packets::framing::Framing;
use crate::pump::Watch;
use crate::session::state::SessionState;
use crate::sql::pin_reason::PinReason;
use crate::way::bound::Bound;
use crate::way::hold::{Activity, Hold, Holding};
use crate::way::port::Port;
use crate::way::proxy::Proxy;
use crate::way::route::Route;
use crate::{Outcomes, Programs};

/// Everything that the proxy has learned about a session from its packets.
pub(super) struct Followed<'p> {
    pub(super) framing: Framing,
    pub(super) state: SessionState,
    pub(super) metrics: &'p PortMetrics,
    pub(super) port: &'p Port,
    /// The port's switchover pause, and this session's busy flag for it. `None` on the read-only
    /// port, where a switchover does not pause commands.
    pub(super) holding: Option<(&'p Holding, Activity)>,
    pub(super) route: watch::Receiver<Route>,
    pub(super) outcomes: &'p dyn Outcomes,
    /// The Raft log index that this node had applied before the last command was sent. Any
    /// transaction of that command has a higher index.
    pub(super) sent_after: LogIndex,
    /// Forces the next command to be intercepted. Set when the server does not know the client's
    /// previous statement, as after a migration.
    pub(super) is_attentive: bool,
    pub(super) transaction: LostTransaction,
    pub(super) statements: Translation,
    /// This session's entry in the counts of pinned sessions. `None` on the read-only port.
    pub(super) bound: Option<Bound<'p>>,
    /// Reports to fresh reads when this client may have learned of a commit. `None` on the
    /// read-only port.
    pub(super) telling: Option<Telling>,
    /// Whether an `ALTER TABLE` on a large table runs as an online schema change.
    pub(super) alters: bool,
    programs: watch::Receiver<Arc<Programs>>,
}

impl<'p> Followed<'p> {
    pub(super) fn new(proxy: &'p Proxy, port: &'p Port) -> Self {
        let writes = !matches!(port, Port::ReadOnly(_));
        Self {
            framing: Framing::default(),
            state: SessionState::default(),
            metrics: proxy.metrics_of(port),
            port,
            holding: writes.then(|| (&proxy.holding, proxy.holding.activity())),
            route: proxy.route.subscribe(),
            outcomes: &*proxy.parts.outcomes,
            sent_after: LogIndex(0),
            is_attentive: false,
            transaction: LostTransaction::None,
            statements: Translation::default(),
            bound: writes.then(|| Bound::new(&proxy.carrier.bound)),
            telling: writes.then(|| Telling::new(&proxy.answers)),
            alters: writes && proxy.parts.table_changes.is_some(),
            programs: proxy.parts.role.programs(),
        }
    }
}

impl Watch for Followed<'_> {
    fn takes_over(&mut self, bytes: &[u8]) -> bool {
        self.state.reads_next(None);
        if !self.framing.is_between_commands() {
            return false;
        }
        self.sent_after = self.outcomes.applied();
        self.concerns(bytes)
    }

    fn may_pass(&self, bytes: &[u8]) -> usize {
        self.framing.may_pass(bytes)
    }

    fn logs_in(&mut self, login: &[u8]) {
        if let Some(terms) = self.port.terms() {
            terms.read(login);
        }
    }

    fn passed_to_server(&mut self, bytes: &[u8]) {
        self.metrics.to_server.inc_by(bytes.len() as u64);
        self.framing.client_sent_before(bytes, &mut self.state);
        if self.framing.awaits_an_answer() {
            self.state.note_programs(&self.programs.borrow());
        }
        self.note_activity();
    }

    fn passes_to_client(&mut self) {
        if let Some(telling) = &mut self.telling {
            telling.begins();
        }
    }

    fn passed_to_client(&mut self, bytes: &[u8]) {
        self.metrics.to_client.inc_by(bytes.len() as u64);
        self.framing.server_sent_before(bytes, &mut self.state);
        if let Some(telling) = &mut self.telling {
            telling.ends(self.state.told().count);
        }
        if let Some(bound) = &mut self.bound {
            bound.by(self.state.binds().map(PinReason::label));
        }
        self.note_activity();
    }
}

impl Followed<'_> {
    /// Returns the close reason, with the port's generic message, for a session whose server was
    /// lost.
    pub(super) fn lost(&self) -> Over {
        let (reason, text) = self.port.lost();
        Over::Told(reason, text.to_owned())
    }

    /// Returns whether the next command must wait: a switchover is waiting for open transactions to
    /// finish, and this session must not start a new one.
    pub(super) fn is_held(&mut self) -> bool {
        let Some((holding, activity)) = &mut self.holding else {
            return false;
        };
        activity.set(true);
        let is_held = holding.is_ordered()
            && !self.state.in_transaction()
            && holding.holds(&self.route.borrow());
        activity.set(!is_held);
        is_held
    }

    /// Subscribes to changes of the switchover state. Returns `None` on a port where a switchover
    /// does not pause commands.
    pub(super) fn orders(&self) -> Option<watch::Receiver<Option<Hold>>> {
        self.holding.as_ref().map(|(holding, _)| holding.orders())
    }

    /// Returns whether the session state must be refreshed now: a switchover is pending, and the
    /// server has not yet reported what changed before its last error.
    pub(super) fn is_to_be_asked(&self) -> bool {
        let is_ordered = |(holding, _): &(&Holding, _)| holding.is_ordered();
        self.state.is_unsure()
            && self.framing.is_between_commands()
            && self.holding.as_ref().is_some_and(is_ordered)
    }

    /// Updates the session's busy flag. A switchover waits for a session that is running a command,
    /// has an open transaction, or needs a state refresh after an error.
    pub(super) fn note_activity(&mut self) {
        let is_busy = !self.framing.is_between_commands()
            || self.state.in_transaction()
            || self.state.is_unsure();
        if let Some((_, activity)) = &mut self.holding {
            activity.set(is_busy);
        }
    }
}
