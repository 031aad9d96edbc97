use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_net::{BoxIo, Tls};
use quorate_types::{Epoch, NodeId, Secret};
use tokio::sync::watch;
use zeroize::Zeroizing;

use crate::fresh::answers::Answers;
use crate::gate::GateHandle;
use crate::gate::protocol::Purpose;
use crate::login::Reception;
use crate::metrics::{Metrics, PortMetrics, SPLIT_PORT};
use crate::way::ServedBy;
use crate::way::carrier::Carrier;
use crate::way::dial::{GateDialer, OpenGate, OpenGateError};
use crate::way::hold::{Hold, Holding};
use crate::way::readers::Readers;
use crate::way::route::{Route, epoch_over};
use crate::{Accounts, Connect, Outcomes, RoleWatch, TableChanges};

/// How the ports behave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProxySettings {
    /// How long a new connection waits for a server before it gets an error.
    pub wait_max: Duration,
    /// Replicas further behind get no new read-only session.
    pub max_lag_transactions: u64,
    /// Whether read-only sessions go to the primary if no replica is fit.
    pub read_only_falls_back: bool,
}

impl Default for ProxySettings {
    fn default() -> Self {
        Self {
            wait_max: Duration::from_secs(10),
            max_lag_transactions: 10_000,
            read_only_falls_back: true,
        }
    }
}

/// What the ports of a node are made of.
pub struct ProxyParts {
    pub net: Arc<dyn Connect>,
    pub role: Arc<dyn RoleWatch>,
    pub dialer: GateDialer,
    pub tls: Option<Tls>,
    /// How clients are received.
    pub reception: Reception,
    /// This node.
    pub node: NodeId,
    /// Its gate: sessions that it serves itself need no network in between.
    pub own_gate: Option<GateHandle>,
    pub settings: ProxySettings,
    pub outcomes: Arc<dyn Outcomes>,
    pub accounts: Arc<dyn Accounts>,
    /// None if every `ALTER TABLE` goes to the server as it is.
    pub table_changes: Option<Arc<dyn TableChanges>>,
    pub metrics: Metrics,
}

/// The two ports of a node for applications.
pub struct Proxy {
    pub(crate) parts: ProxyParts,
    pub(crate) route: watch::Sender<Route>,
    pub(crate) holding: Holding,
    pub(crate) read_write: PortMetrics,
    pub(crate) read_only: PortMetrics,
    pub(crate) split: PortMetrics,
    pub(crate) readers: Readers,
    pub(crate) answers: Arc<Answers>,
    pub(crate) carrier: Arc<Carrier>,
}

/// Steers a node's ports.
#[derive(Clone)]
pub struct ProxyHandle {
    holding: Holding,
    carrier: Arc<Carrier>,
}

impl ProxyHandle {
    /// A switchover takes the primary of this epoch away: new read-write connections wait (as long
    /// as any may wait) until another epoch is known, the hold is released, or its time is up.
    pub fn hold(&self, epoch: Epoch, longest: Duration) {
        self.holding.begin(Hold::new(epoch, longest));
    }

    /// How many sessions of the read-write port would end with their primary, by what binds them to it. None where
    /// the port keeps no sessions.
    #[must_use]
    pub fn bound_sessions(&self) -> BTreeMap<String, u64> {
        self.carrier.bound.by_reason(&self.carrier.passwords)
    }

    /// Counts the passwords of applications that became known here.
    #[must_use]
    pub fn passwords_learned(&self) -> u64 {
        *self.carrier.passwords.learned().borrow()
    }

    /// These passwords, as [`Self::learn_passwords`] takes them.
    #[must_use]
    pub fn known_passwords(&self) -> Zeroizing<Vec<u8>> {
        self.carrier.passwords.export()
    }

    /// Takes those of another node's ports.
    pub fn learn_passwords(&self, known: &[u8]) {
        self.carrier.passwords.import(known);
    }

    /// Every password of applications that is known here, with its user.
    #[must_use]
    pub fn passwords(&self) -> Vec<(String, Secret)> {
        self.carrier.passwords.every()
    }

    /// The account has another one.
    pub fn forget_password(&self, user: &str, password: &Secret) {
        self.carrier.passwords.forget(user, password);
    }

    /// Whether no session of the read-write port is in a command or a transaction, at the latest after this
    /// time. None if the port cannot tell: bytes pass it untouched. Nobody waits for those that have run since
    /// the first order for this epoch, if they may be left out.
    pub async fn is_quiet(&self, within: Duration, leaves_long_out: bool) -> Option<bool> {
        self.holding.is_quiet(within, leaves_long_out).await
    }

    /// The switchover was given up: connections go to the epoch's primary again.
    pub fn release(&self, epoch: Epoch) {
        self.holding.end(epoch);
    }
}

impl Proxy {
    #[must_use]
    pub fn new(parts: ProxyParts) -> (Arc<Self>, ProxyHandle) {
        let route = Route::of(
            &parts.role.view().borrow(),
            parts.settings.max_lag_transactions,
        );
        let holding = Holding::default();
        let carrier = Arc::new(Carrier::new(parts.node));
        let proxy = Self {
            route: watch::Sender::new(route),
            holding: holding.clone(),
            read_write: parts.metrics.port("read_write"),
            read_only: parts.metrics.port("read_only"),
            split: parts.metrics.port(SPLIT_PORT),
            readers: Readers::default(),
            answers: Arc::default(),
            carrier: carrier.clone(),
            parts,
        };
        (Arc::new(proxy), ProxyHandle { holding, carrier })
    }

    /// Keeps the route up to date, for as long as it is polled.
    pub(crate) async fn follow_view(&self) {
        let mut view = self.parts.role.view();
        loop {
            let route = Route::of(
                &view.borrow_and_update(),
                self.parts.settings.max_lag_transactions,
            );
            self.route
                .send_if_modified(|known| std::mem::replace(known, route) != *known);
            if view.changed().await.is_err() {
                // The node is going down: the listeners go on until it drops this.
                return std::future::pending().await;
            }
        }
    }

    pub(crate) async fn open_gate(
        &self,
        to: NodeId,
        purpose: Purpose,
        wait: Duration,
    ) -> Result<(BoxIo, Option<Epoch>), OpenGateError> {
        let parts = &self.parts;
        // A node without a cluster knows no other node either.
        let cluster = parts.role.view().borrow().cluster.unwrap_or_default();
        let gate = OpenGate {
            net: &*parts.net,
            tls: parts.tls.as_ref(),
            own: parts.own_gate.as_ref().filter(|_| to == parts.node),
            endpoint: (parts.dialer)(to),
            cluster,
            from: parts.node,
            to,
            purpose,
            wait,
        };
        gate.open().await
    }

    pub(crate) async fn served_no_more(&self, served_by: ServedBy) {
        match served_by {
            ServedBy::Epoch(epoch) => epoch_over(self.route.subscribe(), epoch).await,
            ServedBy::Replica(node) => {
                // A sender that is gone means the same: nobody vouches for the replica.
                let unfit = |route: &Route| !route.fit.contains(&node);
                let _ = self.route.subscribe().wait_for(unfit).await;
            }
        }
    }
}
