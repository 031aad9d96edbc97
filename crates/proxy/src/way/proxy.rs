//! The [`Proxy`] with its settings and dependencies, and the handle through which the node controls
//! it.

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

/// The timeout and routing settings of the application ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProxySettings {
    /// How long a new connection waits for a server before it is rejected with an error.
    pub wait_max: Duration,
    /// Replicas that lag by more transactions than this get no new read-only sessions.
    pub max_lag_transactions: u64,
    /// Whether read-only sessions go to the primary when no replica is healthy.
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

/// The dependencies and settings needed to construct a [`Proxy`].
pub struct ProxyParts {
    pub net: Arc<dyn Connect>,
    pub role: Arc<dyn RoleWatch>,
    pub dialer: GateDialer,
    pub tls: Option<Tls>,
    /// How client connections are handled: TLS, load balancers and session migration.
    pub reception: Reception,
    /// This node's ID.
    pub node: NodeId,
    /// This node's gate, so that sessions on the local mysqld can reach it without a network
    /// connection.
    pub own_gate: Option<GateHandle>,
    pub settings: ProxySettings,
    pub outcomes: Arc<dyn Outcomes>,
    pub accounts: Arc<dyn Accounts>,
    /// Runs online schema changes. If `None`, every `ALTER TABLE` goes to the server unchanged.
    pub table_changes: Option<Arc<dyn TableChanges>>,
    pub metrics: Metrics,
}

/// A node's MySQL proxy, which serves the application ports and routes each client to the primary
/// or a replica.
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

/// A handle through which the node pauses its [`Proxy`] for a switchover and accesses the cached
/// passwords.
#[derive(Clone)]
pub struct ProxyHandle {
    holding: Holding,
    carrier: Arc<Carrier>,
}

impl ProxyHandle {
    /// Pauses new read-write connections because a switchover is replacing the primary of this
    /// epoch. They wait, up to their usual timeout, until a later epoch is known, the pause is
    /// lifted or `max_duration` has passed.
    pub fn hold(&self, epoch: Epoch, longest: Duration) {
        self.holding.begin(Hold::new(epoch, longest));
    }

    /// Returns the number of read-write sessions that a switchover would close, by the reason that
    /// pins them to the primary. The map is empty if session migration is disabled.
    #[must_use]
    pub fn bound_sessions(&self) -> BTreeMap<String, u64> {
        self.carrier.bound.by_reason(&self.carrier.passwords)
    }

    /// Returns how many new client passwords this proxy has cached so far.
    #[must_use]
    pub fn passwords_learned(&self) -> u64 {
        *self.carrier.passwords.learned().borrow()
    }

    /// Serializes the cached passwords in the format that [`Self::learn_passwords`] accepts.
    #[must_use]
    pub fn known_passwords(&self) -> Zeroizing<Vec<u8>> {
        self.carrier.passwords.export()
    }

    /// Adds the passwords exported by another node's proxy to the cache.
    pub fn learn_passwords(&self, known: &[u8]) {
        self.carrier.passwords.import(known);
    }

    /// Returns every cached client password with its user name.
    #[must_use]
    pub fn passwords(&self) -> Vec<(String, Secret)> {
        self.carrier.passwords.every()
    }

    /// Removes a password from the cache because the account no longer uses it.
    pub fn forget_password(&self, user: &str, password: &Secret) {
        self.carrier.passwords.forget(user, password);
    }

    /// Waits up to `within` until no read-write session is in a command or transaction, and returns
    /// whether that happened. Returns `None` if that is unknown because the proxy forwards some
    /// sessions without inspecting them.
    ///
    /// With `skip_long_running`, does not wait for sessions that have been busy since the first
    /// pause request of this epoch.
    pub async fn is_quiet(&self, within: Duration, leaves_long_out: bool) -> Option<bool> {
        self.holding.is_quiet(within, leaves_long_out).await
    }

    /// Lifts the pause after an abandoned switchover, so that connections go to this epoch's
    /// primary again.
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

    /// Updates the routing state whenever the cluster view changes. Never returns.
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
                // The node is shutting down. The listeners keep running until it drops this future.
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
        // The default ID is harmless: a node that does not know its cluster knows no other node to
        // connect to.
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

    /// Waits until the cluster view shows that the server has lost the role in which it serves a
    /// session.
    pub(crate) async fn served_no_more(&self, served_by: ServedBy) {
        match served_by {
            ServedBy::Epoch(epoch) => epoch_over(self.route.subscribe(), epoch).await,
            ServedBy::Replica(node) => {
                // A closed channel means the same, because the replica's health is then unknown.
                let unfit = |route: &Route| !route.fit.contains(&node);
                let _ = self.route.subscribe().wait_for(unfit).await;
            }
        }
    }
}
