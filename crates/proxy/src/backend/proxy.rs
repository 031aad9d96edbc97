//! The [`Proxy`] with its settings and dependencies, and the handle through which the node controls
//! it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_net::{BoxIo, ClusterTls};
use quorate_types::{Epoch, NodeId, Secret};
use quorate_wire::v1::{HoldRequest, ProxiedConnection};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use zeroize::Zeroizing;

use crate::backend::BackendPrimaryOrReplica;
use crate::backend::dial::{GateAddressResolver, GateConnectError, GateConnector};
use crate::backend::drain::PortDrain;
use crate::backend::lock_holders::LockHolders;
use crate::backend::migration_state::SharedSessionMigrationState;
use crate::backend::read_balancer::ReadBalancer;
use crate::backend::route::{RoutingState, wait_for_primary_loss};
use crate::backend::server_losses::ServerLosses;
use crate::backend::switchover_pause::{ConnectionPauseRequest, SwitchoverPause};
use crate::client_process::ClientProcess;
use crate::fresh::commit_tracker::ClientCommitTracker;
use crate::gate::GateHandle;
use crate::gate::protocol::{LOOPBACK, RequestedSessionKind};
use crate::login::FrontendConfig;
use crate::login::passwords::KnownPassword;
use crate::metrics::{PortMetrics, ProxyMetrics, SPLIT_PORT};
use crate::session_directory::SessionConnection;
use crate::standalone::STANDALONE;
use crate::{
    AccountVerifier, AlterTicketIssuer, CancelledCommand, ClusterWatch, CommitOutcomes,
    Interruptions, OnlineSchemaChanges, PeerContacts, StreamConnector,
};

/// The upper limit for a hold, whatever duration another node requests.
const MAX_HOLD: Duration = Duration::from_secs(30);

/// How long this machine's address is remembered.
const OWN_ADDRESS_LIFETIME: Duration = Duration::from_secs(5);
/// How long a login may wait for the name lookups that finding that address needs.
const OWN_ADDRESS_TIMEOUT: Duration = Duration::from_millis(100);

/// The timeout and routing settings of the application ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProxySettings {
    /// How long a new connection waits for a server before it is rejected with an error.
    pub connection_wait: Duration,
    /// Replicas that lag by more transactions than this get no new read-only sessions.
    pub max_lag_transactions: u64,
    /// Whether read-only sessions go to the primary when no replica is healthy.
    pub read_only_falls_back: bool,
    /// Whether the statements of a lost transaction are refused until the client ends it.
    pub requires_rollback: bool,
}

impl Default for ProxySettings {
    fn default() -> Self {
        Self {
            connection_wait: Duration::from_secs(10),
            max_lag_transactions: 10_000,
            read_only_falls_back: true,
            requires_rollback: true,
        }
    }
}

/// The dependencies and settings needed to construct a [`Proxy`].
pub struct ProxyDependencies {
    pub net: Arc<dyn StreamConnector>,
    pub role: Arc<dyn ClusterWatch>,
    pub gate_resolver: Arc<dyn GateAddressResolver>,
    pub tls: Option<ClusterTls>,
    /// How client connections are handled: TLS, load balancers and session migration.
    pub frontend: FrontendConfig,
    /// This node's ID, or [`STANDALONE`].
    pub node: NodeId,
    /// The ID that gates see: that of the node, or else a [`crate::proxy_instance`].
    pub instance: NodeId,
    /// This node's gate, so that sessions on the local mysqld can reach it without a network
    /// connection.
    pub local_gate: Option<GateHandle>,
    pub settings: ProxySettings,
    pub outcomes: Arc<dyn CommitOutcomes>,
    pub interruptions: Arc<dyn Interruptions>,
    pub accounts: Arc<dyn AccountVerifier>,
    pub peer_contacts: Arc<dyn PeerContacts>,
    /// Runs online schema changes. If `None`, every `ALTER TABLE` goes to the server unchanged.
    pub table_changes: Option<Arc<dyn OnlineSchemaChanges>>,
    pub metrics: ProxyMetrics,
}

/// A node's MySQL proxy, which serves the application ports and routes each client to the primary
/// or a replica.
pub struct Proxy {
    pub(crate) parts: ProxyDependencies,
    pub(crate) route: watch::Sender<RoutingState>,
    pub(crate) switchover_pause: SwitchoverPause,
    pub(crate) drain: PortDrain,
    pub(crate) server_losses: Mutex<ServerLosses>,
    pub(crate) read_write: PortMetrics,
    pub(crate) read_only: PortMetrics,
    pub(crate) split: PortMetrics,
    pub(crate) read_balancer: ReadBalancer,
    pub(crate) lock_holders: LockHolders,
    pub(crate) commit_tracker: Arc<ClientCommitTracker>,
    pub(crate) migration: Arc<SharedSessionMigrationState>,
    /// Set on a node that serves standalone proxies.
    pub(crate) alter_tickets: OnceLock<Arc<dyn AlterTicketIssuer>>,
    /// This machine's address, and when it was last looked up.
    own_address: Mutex<(Option<IpAddr>, Option<Instant>)>,
}

/// A handle through which the node pauses its [`Proxy`] for a switchover, drains it for a shutdown,
/// and accesses the cached passwords.
#[derive(Clone)]
pub struct ProxyHandle {
    drain: PortDrain,
    switchover_pause: SwitchoverPause,
    migration: Arc<SharedSessionMigrationState>,
    lock_holders: LockHolders,
}

impl ProxyHandle {
    /// Returns the server on which a process holds locks through this proxy's read-only port.
    #[must_use]
    pub fn server_locked_by(&self, client: &ClientProcess) -> Option<NodeId> {
        self.lock_holders.server_of(client)
    }

    /// Returns the connections of this proxy's sessions that a `KILL` of `id` may refer to.
    #[must_use]
    pub fn find_sessions(&self, id: u32) -> Vec<SessionConnection> {
        self.migration.directory.find(id)
    }

    /// Describes all connections of this proxy's sessions, except those whose packets it cannot read.
    #[must_use]
    pub fn connections(&self) -> Vec<ProxiedConnection> {
        let has_password = |user: &str| self.migration.passwords.has_user(user);
        self.migration.directory.describe(has_password)
    }

    /// Cancels a command of one of this proxy's sessions, after mysqld has accepted a `KILL` of it.
    pub fn cancel(&self, command: CancelledCommand) {
        self.migration.directory.cancel(command);
    }

    /// Pauses new read-write connections because a switchover is replacing the primary of this
    /// epoch. They wait, up to their usual timeout, until a later epoch is known, the pause is
    /// lifted or `max_duration` has passed.
    pub fn pause_writes(&self, epoch: Epoch, max_duration: Duration) {
        self.switchover_pause
            .begin(ConnectionPauseRequest::new(epoch, max_duration));
    }

    /// Like [`Self::pause_writes`], for a primary whose node shuts down. Read-only sessions and
    /// sessions that cannot migrate are paused between transactions too.
    pub fn pause_writes_for_shutdown(&self, epoch: Epoch, max_duration: Duration) {
        self.switchover_pause
            .begin(ConnectionPauseRequest::for_shutdown(epoch, max_duration));
    }

    #[must_use]
    pub fn drain(&self) -> &PortDrain {
        &self.drain
    }

    /// Returns the number of read-write sessions that a switchover would close, by the reason that
    /// pins them to the primary.
    #[must_use]
    pub fn pinned_sessions(&self) -> BTreeMap<String, u64> {
        self.migration.pinned.by_reason(&self.migration.passwords)
    }

    /// Serializes the next cached passwords after `number` for [`Self::import_passwords`]. Also returns the number to
    /// pass next.
    #[must_use]
    pub fn export_passwords(&self, number: u64) -> (Zeroizing<Vec<u8>>, u64) {
        self.migration.passwords.export(number)
    }

    /// Adds the passwords exported by another node's proxy to the cache.
    pub fn import_passwords(&self, exported: &[u8]) {
        self.migration.passwords.import(exported);
    }

    /// Returns up to `limit` cached passwords whose numbers are above `number`, oldest first.
    #[must_use]
    pub fn passwords_after(&self, number: u64, limit: usize) -> Vec<KnownPassword> {
        self.migration.passwords.after(number, limit)
    }

    #[must_use]
    pub fn passwords_of(&self, user: &str) -> Vec<Secret> {
        self.migration.passwords.passwords_of(user)
    }

    /// Removes a password from the cache because the account no longer uses it.
    pub fn forget_password(&self, user: &str, password: &Secret) {
        self.migration.passwords.remove(user, password);
    }

    /// Waits up to `within` until no read-write session is in a command or transaction, and returns
    /// whether that happened. Returns `None` if that is unknown because the proxy forwards some
    /// sessions without inspecting them.
    ///
    /// With `skip_long_running`, does not wait for sessions that have been busy since the first
    /// pause request of this epoch.
    pub async fn wait_until_idle(&self, within: Duration, skip_long_running: bool) -> Option<bool> {
        self.switchover_pause
            .wait_until_idle(within, skip_long_running)
            .await
    }

    /// Pauses or resumes at once, as the primary of `epoch` requests. The future resolves to whether the sessions are idle,
    /// if the request asks for that.
    pub fn hold(
        &self,
        epoch: Epoch,
        request: HoldRequest,
    ) -> impl Future<Output = Option<bool>> + '_ {
        let [longest, wait] = [request.longest_ms, request.quiet_ms]
            .map(|ms| Duration::from_millis(ms.into()).min(MAX_HOLD));
        match longest {
            Duration::ZERO => self.resume_writes(epoch),
            _ if request.is_shutdown => self.pause_writes_for_shutdown(epoch, longest),
            _ => self.pause_writes(epoch, longest),
        }
        async move {
            match wait.is_zero() {
                true => None,
                false => self.wait_until_idle(wait, request.leaves_long_out).await,
            }
        }
    }

    /// Lifts the pause after an abandoned switchover, so that connections go to this epoch's
    /// primary again.
    pub fn resume_writes(&self, epoch: Epoch) {
        self.switchover_pause.end(epoch);
    }
}

impl Proxy {
    #[must_use]
    pub fn new(parts: ProxyDependencies) -> (Arc<Self>, ProxyHandle) {
        let route = RoutingState::from_view(
            &parts.role.view().borrow(),
            parts.settings.max_lag_transactions,
        );
        let (switchover_pause, drain) = (SwitchoverPause::default(), PortDrain::default());
        let migration = Arc::new(SharedSessionMigrationState::new(
            parts.node,
            parts.frontend.keeps_sessions,
        ));
        let lock_holders = LockHolders::default();
        let proxy = Self {
            route: watch::Sender::new(route),
            switchover_pause: switchover_pause.clone(),
            drain: drain.clone(),
            server_losses: Mutex::default(),
            read_write: parts.metrics.port("read_write"),
            read_only: parts.metrics.port("read_only"),
            split: parts.metrics.port(SPLIT_PORT),
            read_balancer: ReadBalancer::default(),
            lock_holders: lock_holders.clone(),
            commit_tracker: Arc::default(),
            migration: migration.clone(),
            alter_tickets: OnceLock::new(),
            own_address: Mutex::default(),
            parts,
        };
        (
            Arc::new(proxy),
            ProxyHandle {
                drain,
                switchover_pause,
                migration,
                lock_holders,
            },
        )
    }

    pub(crate) fn is_standalone(&self) -> bool {
        self.parts.node == STANDALONE
    }

    /// Returns this machine's address in the cluster's network, if the client at `peer` is on this machine.
    pub(crate) async fn machine_of(&self, peer: Option<IpAddr>) -> Option<IpAddr> {
        if peer.is_some_and(|peer| !peer.is_loopback()) {
            return None;
        }
        let (mut address, looked_up_at) = *self.own_address.lock();
        if looked_up_at.is_none_or(|at| at.elapsed() >= OWN_ADDRESS_LIFETIME) {
            let view = self.parts.role.view().borrow().clone();
            let gate_of = |node: &NodeId| self.parts.gate_resolver.gate_address(*node);
            let gates: Vec<_> = view.nodes.keys().filter_map(gate_of).collect();
            let found = timeout(
                OWN_ADDRESS_TIMEOUT,
                self.parts.net.own_address_towards(&gates),
            );
            address = found.await.ok().flatten().or(address);
            *self.own_address.lock() = (address, Some(Instant::now()));
        }
        address.or(peer).or(Some(LOOPBACK))
    }

    /// Returns whether the proxy uses TLS in the place of this client. See [`crate::login::socket_tls`].
    pub(crate) fn uses_socket_tls(&self, peer: Option<IpAddr>, has_tls: bool) -> bool {
        peer.is_none() && !has_tls && self.migration.needs_socket_tls.load(Ordering::Relaxed)
    }

    pub(crate) fn on_secure_transport_required(&self) {
        self.migration
            .needs_socket_tls
            .store(self.is_standalone(), Ordering::Relaxed);
    }

    /// Chooses where the session IDs begin. Standalone proxies share one range, and a `KILL` that is meant for one of them
    /// should match no session on another.
    pub fn start_session_ids_at(&self, random: u32) {
        self.migration.last_id.store(random, Ordering::Relaxed);
    }

    /// Updates the routing state whenever the cluster view changes. Never returns.
    pub(crate) async fn watch_view(&self) {
        let mut view = self.parts.role.view();
        loop {
            let route = {
                let view = view.borrow_and_update();
                self.server_losses.lock().on_view(&view);
                RoutingState {
                    is_primary_silent: self.parts.role.is_primary_silent(),
                    ..RoutingState::from_view(&view, self.parts.settings.max_lag_transactions)
                }
            };
            self.route
                .send_if_modified(|current| std::mem::replace(current, route) != *current);
            if view.changed().await.is_err() {
                // The node is shutting down. The listeners keep running until it drops this future.
                return std::future::pending().await;
            }
        }
    }

    /// Connects to a node's mysqld for the client at `peer`, whose address decides which accounts
    /// the connection can log in to.
    pub(crate) async fn connect_to_gate(
        &self,
        to: NodeId,
        peer: Option<IpAddr>,
        purpose: RequestedSessionKind,
        wait: Duration,
    ) -> Result<(BoxIo, Option<Epoch>), GateConnectError> {
        let parts = &self.parts;
        // The default ID is harmless: a node that does not know its cluster knows no other node to
        // connect to.
        let cluster = parts.role.view().borrow().cluster.unwrap_or_default();
        let gate = GateConnector {
            net: &*parts.net,
            tls: parts.tls.as_ref(),
            local_gate: parts.local_gate.as_ref().filter(|_| to == parts.node),
            endpoint: parts.gate_resolver.gate_address(to),
            cluster,
            from: parts.instance,
            to,
            purpose,
            wait,
            client: parts.frontend.known_client_address(peer),
            enforces_hosts: parts.frontend.enforces_hosts,
        };
        gate.open().await
    }

    /// Like [`Self::wait_until_backend_lost`], but a replica may lag by any number of transactions.
    pub(crate) async fn wait_until_backend_stops_serving(
        &self,
        served_by: BackendPrimaryOrReplica,
    ) {
        let BackendPrimaryOrReplica::Replica(node) = served_by else {
            return self.wait_until_backend_lost(served_by).await;
        };
        let has_stopped = |route: &RoutingState| !route.serving_replicas.contains(&node);
        let _ = self.route.subscribe().wait_for(has_stopped).await;
    }

    /// Waits until the cluster view shows that the server has lost the role in which it serves a
    /// session.
    pub(crate) async fn wait_until_backend_lost(&self, served_by: BackendPrimaryOrReplica) {
        match served_by {
            BackendPrimaryOrReplica::Primary(epoch) => {
                wait_for_primary_loss(self.route.subscribe(), epoch).await
            }
            BackendPrimaryOrReplica::Replica(node) => {
                // A closed channel means the same, because the replica's health is then unknown.
                let is_unhealthy = |route: &RoutingState| !route.healthy_replicas.contains(&node);
                let _ = self.route.subscribe().wait_for(is_unhealthy).await;
            }
        }
    }
}
