//! Test fixtures for the proxy and the gate: an in-memory network, echo servers, and node roles
//! that tests control.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Error, ErrorKind, Result};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::packets::frames::read_frame;
use crate::packets::protocol::{COM_PING, COM_QUERY};
use futures_util::future::{BoxFuture, FutureExt, ready};
use parking_lot::Mutex;
use quorate_mysql_wire::HandshakeResponse;
use quorate_mysql_wire::{CACHING_SHA2, ServerGreeting};
use quorate_net::{
    ApplicationPortTls, BindAddress, BoxIo, Endpoint, Listener, Net, TlsInterceptor,
};
use quorate_types::{
    ClusterId, ClusterView, Epoch, LeaderId, LogId, LogIndex, NodeId, NodeView, Role, Secret, Term,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::accept::accept_loop;
use crate::login::authenticate::ClientAccount;
use crate::login::passwords::AuthChallengeResponse;
use crate::metrics::ProxyMetrics;
use crate::packets::frames::HEADER_BYTES;
pub(crate) use crate::packets::frames::packet;
use crate::pump::PumpHooks;
use crate::{
    AccountLister, AccountSnapshot, AccountVerifier, Cancellation, CancelledStatements,
    ClusterWatch, CommitOutcomes, FrontendConfig, Gate, GateDependencies, GateHandle,
    GateHostSettings, Interruptions, LoggedCommit, LoginCheckError, MysqldSessionControl, Proxy,
    ProxyDependencies, ProxyHandle, ProxySettings, RoleWatch,
};

pub(crate) const CLUSTER: ClusterId = ClusterId(0xc1);
/// The only address of a test node besides loopback.
pub(crate) const NODE_ADDRESS: [u8; 4] = [10, 0, 0, 1];
const PIPE_BYTES: usize = 32 * 1024;

/// Pump hooks that allow everything.
pub(crate) struct AllowAll;

impl PumpHooks for AllowAll {}

pub(crate) fn epoch(index: u64) -> Epoch {
    let leader = LeaderId {
        term: Term(1),
        node: NodeId(1),
    };
    Epoch(LogId {
        leader,
        index: LogIndex(index),
    })
}

/// Builds the greeting of a server that offers all capabilities.
pub(crate) fn greeting() -> Vec<u8> {
    let mut greeting = b"\x0a9.7.4\0\x07\0\0\0saltsalt\0".to_vec();
    greeting.extend_from_slice(&[0xff; 2 + 1 + 2 + 2]);
    packet(0, &greeting)
}

/// Returns the capabilities offered by a packet from [`greeting`], after the proxy has modified it.
pub(crate) fn offered_capabilities(greeting: &[u8]) -> u32 {
    let offered = &greeting[HEADER_BYTES + 7 + 4 + 8 + 1..];
    u32::from_le_bytes([offered[0], offered[1], offered[5], offered[6]])
}

/// Builds a client's handshake response. `rest` follows the fixed part and starts with the user
/// name.
pub(crate) fn login_packet(sequence: u8, capabilities: u32, rest: &[u8]) -> Vec<u8> {
    packet(
        sequence,
        &[&capabilities.to_le_bytes()[..], &[0; 28], rest].concat(),
    )
}

/// Returns an account for the user `web` and the database `shop`, whose challenge response has
/// `proof_bytes` bytes.
pub(crate) fn account(capabilities: u32, proof_bytes: usize) -> ClientAccount {
    let login = HandshakeResponse {
        capabilities,
        collation: 45,
        user: "web".to_owned(),
        auth: Vec::new().into(),
        database: Some("shop".to_owned()),
        plugin: String::new(),
        attributes: Vec::new(),
    };
    ClientAccount {
        login,
        proof: AuthChallengeResponse {
            scramble: [0; 20],
            response: vec![0; proof_bytes],
        },
        has_tls: false,
        connection_id: 1,
        snapshot: std::sync::OnceLock::new(),
        password: std::sync::OnceLock::new(),
        peer: None,
        session: Arc::default(),
    }
}

/// Generates a self-signed certificate. Returns it as the proxy's TLS configuration, and as one for
/// a test server or for a client that trusts only this certificate.
pub(crate) fn certificate() -> (ApplicationPortTls, TlsInterceptor) {
    let dir = tempfile::tempdir().unwrap();
    let generated = rcgen::generate_simple_self_signed(["db.example".to_owned()]).unwrap();
    let (cert, key) = (dir.path().join("cert"), dir.path().join("key"));
    std::fs::write(&cert, generated.cert.pem()).unwrap();
    std::fs::write(&key, generated.signing_key.serialize_pem()).unwrap();
    let proxy_tls = ApplicationPortTls::load(&cert, &key).unwrap();
    (proxy_tls, TlsInterceptor::load(&cert, &key).unwrap())
}

type ViewSender = watch::Sender<Arc<ClusterView>>;

/// Creates the view of a cluster that has no primary.
pub(crate) fn new_view() -> ViewSender {
    watch::Sender::new(Arc::new(ClusterView {
        cluster: Some(CLUSTER),
        ..ClusterView::default()
    }))
}

/// An in-memory network. It uses tokio's clock, so tests can pause and advance time.
#[derive(Clone)]
pub(crate) struct MemoryNet {
    listeners: Arc<Mutex<BTreeMap<Endpoint, mpsc::UnboundedSender<BoxIo>>>>,
    start: Instant,
}

impl MemoryNet {
    pub(crate) fn new() -> Self {
        Self {
            listeners: Arc::default(),
            start: Instant::now(),
        }
    }

    /// Listens on the endpoint and spawns a session for each connection.
    pub(crate) async fn serve<F>(
        &self,
        at: &Endpoint,
        session: impl FnMut(BoxIo) -> F + Send + 'static,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let listener = self.listen(at).await.unwrap();
        tokio::spawn(accept_loop(listener.incoming, "server", session));
    }

    fn dial(&self, to: &Endpoint, from: Option<IpAddr>) -> Result<BoxIo> {
        let refused = || Error::from(ErrorKind::ConnectionRefused);
        let (near, far) = tokio::io::duplex(PIPE_BYTES);
        let listeners = self.listeners.lock();
        let listener = listeners.get(to).ok_or_else(refused)?;
        let far = match from {
            Some(from) => BoxIo::from_peer(far, from),
            None => BoxIo::new(far),
        };
        listener.send(far).map_err(|_| refused())?;
        Ok(BoxIo::new(near))
    }
}

impl Net for MemoryNet {
    async fn connect(&self, to: &Endpoint) -> Result<BoxIo> {
        self.dial(to, None)
    }

    async fn connect_from(&self, source: BindAddress, to: &Endpoint) -> Result<BoxIo> {
        match source {
            BindAddress::Local(ip) if !ip.is_loopback() && ip != IpAddr::from(NODE_ADDRESS) => {
                Err(ErrorKind::AddrNotAvailable.into())
            }
            _ => self.dial(to, Some(source.ip())),
        }
    }

    fn interface_addresses(&self) -> Vec<IpAddr> {
        vec![IpAddr::from([127, 0, 0, 1]), IpAddr::from(NODE_ADDRESS)]
    }

    async fn listen(&self, at: &Endpoint) -> Result<Listener> {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        self.listeners.lock().insert(at.clone(), sender);
        let incoming =
            futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx).map(|io| io.map(Ok)));
        Ok(Listener {
            local: at.clone(),
            incoming: Box::pin(incoming),
        })
    }

    fn boot_time(&self) -> Duration {
        self.start.elapsed()
    }
}

/// One node's role and lease, controlled by the test. All nodes of a test share the cluster view.
#[derive(Clone)]
pub(crate) struct FakeRole {
    view: ViewSender,
    opened: watch::Sender<Option<Epoch>>,
    pub(crate) serving: watch::Sender<Option<Epoch>>,
    /// When the lease expires. The first check after this time notifies all subscribers.
    pub(crate) lease_until: Arc<Mutex<Duration>>,
    pub(crate) reads: Arc<AtomicBool>,
    pub(crate) lease_checks: Arc<AtomicU64>,
}

impl FakeRole {
    pub(crate) fn new(view: &ViewSender) -> Self {
        Self {
            view: view.clone(),
            opened: watch::Sender::new(None),
            serving: watch::Sender::new(None),
            lease_until: Arc::new(Mutex::new(Duration::MAX)),
            reads: Arc::default(),
            lease_checks: Arc::default(),
        }
    }

    /// Opens the gate for an epoch, or closes it if `None`.
    pub(crate) fn set_open_epoch(&self, epoch: Option<Epoch>) {
        self.opened.send_replace(epoch);
        self.serving.send_replace(epoch);
    }

    /// Makes this node the primary of the epoch, and publishes that in the shared view.
    pub(crate) fn make_primary(&self, node: NodeId, epoch: Epoch) {
        self.set_open_epoch(Some(epoch));
        self.view.send_modify(|view| {
            let view = Arc::make_mut(view);
            (view.primary, view.epoch) = (Some(node), Some(epoch));
        });
    }

    /// Expires the lease and notifies the subscribers.
    pub(crate) fn expire_lease(&self) {
        *self.lease_until.lock() = Duration::ZERO;
        // Notify only on a change: the caller is a subscriber too, and checks again whenever it is
        // notified.
        self.serving
            .send_if_modified(|serving| serving.take().is_some());
    }

    pub(crate) fn renew_lease(&self) {
        *self.lease_until.lock() = Duration::MAX;
        self.serving.send_replace(*self.opened.borrow());
    }

    pub(crate) fn set_serves_reads(&self, is_healthy: bool) {
        self.reads.store(is_healthy, Ordering::SeqCst);
    }
}

impl ClusterWatch for FakeRole {
    fn view(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.view.subscribe()
    }
}

impl RoleWatch for FakeRole {
    fn may_respond(&self, _now: Duration) -> bool {
        true
    }

    fn opened_epoch(&self) -> watch::Receiver<Option<Epoch>> {
        self.opened.subscribe()
    }

    fn serving_epoch(&self) -> watch::Receiver<Option<Epoch>> {
        self.serving.subscribe()
    }

    fn may_serve(&self, epoch: Epoch, now: Duration) -> bool {
        self.lease_checks.fetch_add(1, Ordering::SeqCst);
        if now >= *self.lease_until.lock() {
            self.expire_lease();
        }
        *self.serving.borrow() == Some(epoch)
    }

    fn may_serve_reads(&self) -> bool {
        self.reads.load(Ordering::SeqCst)
    }
}

fn port(node: NodeId, offset: u64) -> Endpoint {
    Endpoint::Tcp(format!("node-{node}:{offset}"))
}

pub(crate) fn gate_port(node: NodeId) -> Endpoint {
    port(node, 6)
}

/// A test node with a gate, application ports, and a fake server that greets with the node ID and
/// then echoes.
pub(crate) struct TestNode {
    pub(crate) role: FakeRole,
    pub(crate) gate: GateHandle,
    pub(crate) handle: ProxyHandle,
    pub(crate) proxy: Arc<Proxy>,
    /// The node that is permitted to clone this node's server.
    pub(crate) permit: Arc<Mutex<Option<NodeId>>>,
    /// All bytes that this node's server has received.
    pub(crate) received: Arc<Mutex<Vec<u8>>>,
}

pub(crate) struct TestCluster {
    pub(crate) net: MemoryNet,
    view: ViewSender,
    pub(crate) nodes: Vec<TestNode>,
}

impl TestCluster {
    pub(crate) async fn start(count: u64, settings: ProxySettings) -> Self {
        let (view, net) = (new_view(), MemoryNet::new());
        let mut nodes = Vec::new();
        for id in (1..=count).map(NodeId) {
            nodes.push(start_node(&net, &view, id, settings).await);
        }
        Self { net, view, nodes }
    }

    pub(crate) fn node(&self, id: u64) -> &TestNode {
        &self.nodes[id as usize - 1]
    }

    pub(crate) fn change_view(&self, change: impl FnOnce(&mut ClusterView)) {
        self.view.send_modify(|view| change(Arc::make_mut(view)));
    }

    pub(crate) fn make_primary(&self, id: u64, index: u64) {
        self.node(id).role.make_primary(NodeId(id), epoch(index));
    }

    pub(crate) fn make_replica(&self, id: u64, lag_transactions: u64, sessions: u64) {
        self.node(id).role.set_serves_reads(true);
        let node = NodeView {
            role: Role::Replica,
            healthy: true,
            lag_transactions,
            sessions,
            ..NodeView::default()
        };
        self.change_view(|view| {
            view.nodes.insert(NodeId(id), node);
        });
    }

    pub(crate) async fn read_write(&self, id: u64) -> TestClient {
        TestClient(self.net.connect(&port(NodeId(id), 0)).await.unwrap())
    }

    pub(crate) async fn read_only(&self, id: u64) -> TestClient {
        TestClient(self.net.connect(&port(NodeId(id), 1)).await.unwrap())
    }

    /// Connects to the read-only port from the address `192.0.2.<machine>`.
    pub(crate) async fn read_only_from(&self, id: u64, machine: u8) -> TestClient {
        let from = IpAddr::from([192, 0, 2, machine]);
        TestClient(self.net.dial(&port(NodeId(id), 1), Some(from)).unwrap())
    }
}

/// A fake Raft log that never knows the outcome of a commit.
struct FakeUnknownCommitOutcomes;

impl CommitOutcomes for FakeUnknownCommitOutcomes {
    fn applied_index(&self) -> LogIndex {
        LogIndex(0)
    }

    fn accepted_commits(
        &self,
        _: Epoch,
        _: u32,
        _: LogIndex,
    ) -> BoxFuture<'_, Option<Vec<LoggedCommit>>> {
        ready(None).boxed()
    }
}

impl Interruptions for FakeUnknownCommitOutcomes {
    fn cancelled_statements(&self, _: Epoch) -> BoxFuture<'_, Option<CancelledStatements>> {
        ready(None).boxed()
    }
}

/// Treats the nodes below 9 as members, and lets a closure decide which may clone.
pub(crate) struct FakeClonePermits<F>(pub(crate) F);

impl<F: Fn(NodeId) -> bool + Send + Sync + 'static> crate::PeerPermissions for FakeClonePermits<F> {
    fn is_member(&self, node: NodeId) -> bool {
        node.0 < 9
    }

    fn may_clone(&self, node: NodeId) -> bool {
        (self.0)(node)
    }
}

pub(crate) const PEER_SILENCE_TIMEOUT: Duration = Duration::from_secs(3);

/// Reports continuous contact with all nodes, unless a test changes that.
#[derive(Default)]
pub(crate) struct FakePeerContacts {
    pub(crate) lost_at: Mutex<Option<Instant>>,
    pub(crate) is_down: AtomicBool,
}

impl crate::PeerContacts for FakePeerContacts {
    fn last_contact(&self, _: NodeId) -> crate::LastPeerContact {
        crate::LastPeerContact {
            status_report: Some(self.lost_at.lock().unwrap_or_else(Instant::now)),
            heartbeat: None,
        }
    }

    fn is_down(&self, _: NodeId) -> bool {
        self.is_down.load(Ordering::SeqCst)
    }
}

pub(crate) struct FakeGateAddresses<F>(pub(crate) F);

impl<F: Fn(NodeId) -> Endpoint + Send + Sync + 'static> crate::GateAddressResolver
    for FakeGateAddresses<F>
{
    fn gate_address(&self, node: NodeId) -> Option<Endpoint> {
        Some((self.0)(node))
    }
}

/// Accepts the password [`VALID_PASSWORD`] for every user and rejects all others. Checks for the user
/// [`UNCHECKABLE_USER`] are inconclusive.
struct FakeAccounts;

pub(crate) const VALID_PASSWORD: &str = "right";
pub(crate) const UNCHECKABLE_USER: &str = "unknown";

impl AccountVerifier for FakeAccounts {
    fn verify_login<'a>(
        &'a self,
        _: NodeId,
        _: Option<IpAddr>,
        user: &'a str,
        password: &'a Secret,
    ) -> BoxFuture<'a, std::result::Result<Option<AccountSnapshot>, LoginCheckError>> {
        ready(match (user, password.expose()) {
            (UNCHECKABLE_USER, _) => Err(LoginCheckError::Timeout { node: NodeId(2) }),
            (_, VALID_PASSWORD) => Ok(Some(AccountSnapshot {
                password_hashes: vec![VALID_PASSWORD.to_owned()],
                ..AccountSnapshot::default()
            })),
            _ => Err(LoginCheckError::PasswordChanged),
        })
        .boxed()
    }
}

/// Fake control over mysqld sessions, whose behaviour the test configures.
#[derive(Default)]
pub(crate) struct FakeSessions {
    /// The IDs of the sessions that were killed.
    pub(crate) killed: Mutex<BTreeSet<u32>>,
    /// Until this time, sessions may still commit, as if they were writing to the binlog or waiting
    /// for an ACK.
    pub(crate) commit_until: Mutex<Option<Instant>>,
    /// How long killing all statements takes. If `None`, it completes immediately.
    pub(crate) stop_duration: Option<Duration>,
    /// Held while all statements are being killed.
    pub(crate) control_session: tokio::sync::Mutex<()>,
    /// The number of open sessions. The next field records its value each time that all statements
    /// have been killed.
    pub(crate) open: AtomicU64,
    pub(crate) open_when_stopped: Mutex<Vec<u64>>,
    pub(crate) tls: Option<TlsInterceptor>,
}

impl MysqldSessionControl for FakeSessions {
    fn kill_session(&self, id: u32) -> BoxFuture<'_, bool> {
        self.killed.lock().insert(id);
        ready(self.open.load(Ordering::SeqCst) > 0).boxed()
    }

    fn stop_all_statements(&self) -> BoxFuture<'_, Option<BTreeMap<u32, Cancellation>>> {
        async {
            let _session = self.control_session.lock().await;
            if let Some(time) = self.stop_duration {
                tokio::time::sleep(time).await;
                let open = self.open.load(Ordering::SeqCst);
                self.open_when_stopped.lock().push(open);
            }
            Some(BTreeMap::new())
        }
        .boxed()
    }

    fn may_commit(&self, _: u32) -> BoxFuture<'_, bool> {
        let until = *self.commit_until.lock();
        ready(until.is_some_and(|until| Instant::now() < until)).boxed()
    }

    fn load_server_tls(&self) -> BoxFuture<'_, Result<TlsInterceptor>> {
        ready(self.tls.clone().ok_or(ErrorKind::Unsupported.into())).boxed()
    }
}

/// The user names and hosts of a fake server's accounts.
#[derive(Default)]
pub(crate) struct FakeAccountList(pub(crate) Mutex<Vec<(String, String)>>);

impl AccountLister for FakeAccountList {
    fn list_accounts(&self) -> BoxFuture<'_, Result<Vec<(String, String)>>> {
        ready(Ok(self.0.lock().clone())).boxed()
    }
}

/// Returns gate dependencies in which node IDs below 9 are members and no node may clone.
pub(crate) fn gate_parts(
    net: &impl Net,
    role: &FakeRole,
    node: NodeId,
    server: Endpoint,
) -> GateDependencies {
    GateDependencies {
        net: Arc::new(net.clone()),
        role: Arc::new(role.clone()),
        tls: None,
        node,
        peers: Arc::new(FakeClonePermits(|_: NodeId| false)),
        peer_contacts: Arc::new(FakePeerContacts::default()),
        peer_silence_timeout: PEER_SILENCE_TIMEOUT,
        server,
        hosts: GateHostSettings {
            is_enforced: false,
            is_transparent: false,
            server_ipv6: None,
            accounts: Arc::new(FakeAccountList::default()),
        },
        server_sessions: Arc::new(FakeSessions::default()),
        throttle: crate::WriteThrottle::default(),
        metrics: ProxyMetrics::default(),
    }
}

pub(crate) fn proxy_parts(net: &impl Net, role: &FakeRole, node: NodeId) -> ProxyDependencies {
    ProxyDependencies {
        instance: node,
        net: Arc::new(net.clone()),
        role: Arc::new(role.clone()),
        gate_resolver: Arc::new(FakeGateAddresses(gate_port)),
        tls: None,
        node,
        local_gate: None,
        settings: ProxySettings::default(),
        frontend: FrontendConfig::default(),
        outcomes: Arc::new(FakeUnknownCommitOutcomes),
        interruptions: Arc::new(FakeUnknownCommitOutcomes),
        accounts: Arc::new(FakeAccounts),
        peer_contacts: Arc::new(FakePeerContacts::default()),
        table_changes: None,
        metrics: ProxyMetrics::default(),
    }
}

/// Starts a gate, replacing any earlier gate of the same node.
pub(crate) async fn start_gate(net: &MemoryNet, parts: GateDependencies) -> GateHandle {
    let listener = net.listen(&gate_port(parts.node)).await.unwrap();
    let (gate, handle) = Gate::new(parts);
    tokio::spawn(gate.run(listener));
    handle
}

async fn start_node(
    net: &MemoryNet,
    view: &ViewSender,
    id: NodeId,
    settings: ProxySettings,
) -> TestNode {
    let role = FakeRole::new(view);
    let received = Arc::<Mutex<Vec<u8>>>::default();
    let permit = Arc::<Mutex<Option<NodeId>>>::default();
    let (all, permitted) = (Arc::clone(&received), Arc::clone(&permit));
    let session = move |io| echo(io, id, Arc::clone(&all));
    net.serve(&port(id, 5), session).await;
    let mut parts = gate_parts(net, &role, id, port(id, 5));
    parts.peers = Arc::new(FakeClonePermits(move |node: NodeId| {
        *permitted.lock() == Some(node)
    }));
    let gate = start_gate(net, parts).await;
    let (proxy, handle) = Proxy::new(ProxyDependencies {
        local_gate: Some(gate.clone()),
        settings,
        ..proxy_parts(net, &role, id)
    });
    let read_write = net.listen(&port(id, 0)).await.unwrap();
    let read_only = net.listen(&port(id, 1)).await.unwrap();
    tokio::spawn(Arc::clone(&proxy).run(read_write, read_only));
    TestNode {
        role,
        gate,
        handle,
        proxy,
        permit,
        received,
    }
}

/// The end of a login packet for the user `app`, with no password and no attributes.
pub(crate) const APP: &[u8] = b"app\0\0";
pub(crate) const OK: &[u8] = &[0, 0, 0, 2, 0, 0, 0];

/// Serves a session that echoes and records all bytes. Only a login with [`APP`], and the proxy's own commands after it,
/// get an OK instead.
async fn echo(mut io: BoxIo, id: NodeId, received: Arc<Mutex<Vec<u8>>>) {
    let greeting = ServerGreeting {
        version: "8.4.0".to_owned(),
        connection_id: id.0 as u32,
        capabilities: u32::MAX,
        scramble: [1; 20],
        plugin: CACHING_SHA2.to_owned(),
    };
    let _ = io.write_all(&packet(0, &greeting.to_payload())).await;
    let (mut buffer, mut has_logged_in) = ([0; 4096], false);
    while let Ok(count @ 1..) = io.read(&mut buffer).await {
        let mut bytes = &buffer[..count];
        // Let other tasks run before responding, as a real server's latency would.
        tokio::task::yield_now().await;
        let is_login = bytes.windows(APP.len()).any(|part| part == APP);
        has_logged_in |= is_login;
        let is_own_command = has_logged_in
            && matches!(bytes.get(HEADER_BYTES), Some(&(COM_QUERY | COM_PING)))
            && !bytes.ends_with(b"SELECT 1");
        if is_login || is_own_command {
            while let Ok(Some(frame)) = read_frame(&mut bytes).await {
                let _ = io.write_all(&packet(frame[3] + 1, OK)).await;
            }
        } else {
            received.lock().extend_from_slice(bytes);
            let _ = io.write_all(bytes).await;
        }
    }
}

/// A raw test client, connected to an application port or a gate.
pub(crate) struct TestClient(pub(crate) BoxIo);

impl TestClient {
    /// Reads the greeting and returns the ID of the node whose server sent it.
    pub(crate) async fn read_greeting_node(&mut self) -> u64 {
        let mut greeting = read_frame(&mut self.0).await.unwrap().unwrap();
        let greeting = ServerGreeting::parse(&greeting.split_off(HEADER_BYTES).into());
        greeting.unwrap().connection_id.into()
    }

    pub(crate) async fn read(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.0.read_exact(&mut bytes).await.unwrap();
        bytes
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.unwrap();
    }

    /// Sends the bytes and asserts that they are echoed.
    pub(crate) async fn round_trip(&mut self, bytes: &[u8]) {
        self.send(bytes).await;
        assert_eq!(self.read(bytes.len()).await, bytes);
    }

    /// Reads all remaining bytes until the connection closes.
    pub(crate) async fn read_to_end(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.0.read_to_end(&mut bytes).await.unwrap();
        bytes
    }
}
