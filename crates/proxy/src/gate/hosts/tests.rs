//! Tests of the address from which the gate connects to mysqld, and of the login guard.

use proptest::prelude::*;
use quorate_mysql_wire::HostPattern;
use quorate_net::{Net, TlsInterceptor};
use quorate_types::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

use super::*;
use crate::gate::protocol::GateHandshakeReply;
use crate::packets::frames::{HEADER_BYTES, capabilities, read_frame, write};
use crate::packets::protocol::{CLIENT_COMPRESS, CLIENT_SSL, COM_CHANGE_USER, COM_PING};
use crate::packets::response::error_code;
use crate::testing::{
    CLUSTER, FakeAccountList, FakeRole, FakeSessions, MemoryNet, NODE_ADDRESS, certificate, epoch,
    gate_parts, gate_port, greeting, login_packet, new_view, packet, start_gate,
};

const PROTOCOL_41: u32 = 1 << 9;
const CLIENT: &str = "10.0.7.7";
/// How long the fake mysqld takes to close a session after its client has.
const EXIT_DELAY: Duration = Duration::from_secs(3);

/// The address from which the fake mysqld saw a packet arrive, or the code of the gate's error.
type Response = std::result::Result<IpAddr, u16>;

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn parse_accounts(accounts: &[&str]) -> Vec<(String, String)> {
    let parts = accounts.iter().map(|text| text.split_once('@').unwrap());
    let owned = parts.map(|(user, host)| (user.to_owned(), host.to_owned()));
    owned.collect()
}

fn request(client: Option<&str>) -> GateHandshakeRequest {
    GateHandshakeRequest {
        cluster: CLUSTER,
        from: NodeId(2),
        to: NodeId(1),
        purpose: RequestedSessionKind::ReadWrite,
        wait_ms: 0,
        client: client.map(ip),
        enforces_hosts: false,
    }
}

/// A fake mysqld, which accepts every packet and responds with the address of its peer.
async fn serve_mysqld(mut io: BoxIo, tls: TlsInterceptor) -> Result<()> {
    let peer = io.peer().unwrap_or(LOOPBACK).to_string();
    write(&mut io, &greeting()).await?;
    let mut frame = read_frame(&mut io).await?;
    let first = frame.as_deref().map(capabilities);
    if matches!(first, Some(Ok(requested)) if requested & CLIENT_SSL != 0) {
        io = BoxIo::new(tls.accept(io).await?);
        frame = read_frame(&mut io).await?;
    }
    while frame.is_some() {
        write(&mut io, &packet(1, peer.as_bytes())).await?;
        frame = read_frame(&mut io).await?;
    }
    sleep(EXIT_DELAY).await;
    Ok(())
}

/// The enforcing gate of a primary, in front of a fake mysqld.
struct GateFixture {
    net: MemoryNet,
    accounts: Arc<FakeAccountList>,
    tls: TlsInterceptor,
}

impl GateFixture {
    async fn start(accounts: &[&str]) -> Self {
        Self::start_with(accounts, |_| {}).await
    }

    async fn start_with(accounts: &[&str], configure: fn(&mut GateDependencies)) -> Self {
        let fixture = Self {
            net: MemoryNet::new(),
            accounts: Arc::default(),
            tls: certificate().1,
        };
        fixture.set_accounts(accounts);
        let (server, tls) = (Endpoint::Tcp("mysqld:1".to_owned()), fixture.tls.clone());
        let session = move |io: BoxIo| {
            let session = serve_mysqld(io, tls.clone());
            async move { drop(session.await) }
        };
        fixture.net.serve(&server, session).await;
        let role = FakeRole::new(&new_view());
        role.make_primary(NodeId(1), epoch(1));
        let mut parts = gate_parts(&fixture.net, &role, NodeId(1), server);
        parts.peers = Arc::new(crate::testing::FakeClonePermits(
            |_: quorate_types::NodeId| true,
        ));
        parts.hosts.is_enforced = true;
        parts.hosts.accounts = fixture.accounts.clone();
        parts.server_sessions = Arc::new(FakeSessions {
            tls: Some(fixture.tls.clone()),
            ..FakeSessions::default()
        });
        configure(&mut parts);
        start_gate(&fixture.net, parts).await;
        fixture
    }

    fn set_accounts(&self, accounts: &[&str]) {
        *self.accounts.0.lock() = parse_accounts(accounts);
    }

    /// Opens a connection through the gate, and reads the greeting.
    async fn connect(&self, request: GateHandshakeRequest) -> BoxIo {
        let mut io = self.net.connect(&gate_port(NodeId(1))).await.unwrap();
        request.write(&mut io).await.unwrap();
        let reply = GateHandshakeReply::read(&mut io).await.unwrap();
        assert!(matches!(reply, GateHandshakeReply::Open { .. }));
        read_frame(&mut io).await.unwrap().unwrap();
        io
    }

    async fn log_in(&self, request: GateHandshakeRequest, user: &str) -> Response {
        exchange(&mut self.connect(request).await, &login(user)).await
    }
}

fn login(user: &str) -> Vec<u8> {
    login_packet(1, PROTOCOL_41, format!("{user}\0\0").as_bytes())
}

fn change_user(user: &str) -> Vec<u8> {
    let payload = [&[COM_CHANGE_USER][..], user.as_bytes(), &[0, 0, 0]];
    packet(0, &payload.concat())
}

async fn exchange(io: &mut BoxIo, frame: &[u8]) -> Response {
    write(io, frame).await.unwrap();
    let response = read_frame(io).await.unwrap().unwrap();
    let payload = &response[HEADER_BYTES..];
    match str::from_utf8(payload) {
        Ok(peer) => Ok(ip(peer)),
        Err(_) => Err(error_code(payload).unwrap()),
    }
}

#[tokio::test(start_paused = true)]
async fn connects_from_the_clients_address_if_possible() {
    let gate = GateFixture::start(&["app@%"]).await;
    for (client, source) in [
        ("127.0.0.1", LOOPBACK),
        ("127.0.0.9", ip("127.0.0.9")),
        ("10.0.0.1", ip("10.0.0.1")),
        (CLIENT, LOOPBACK_SUBSTITUTE),
        ("::1", LOOPBACK_SUBSTITUTE),
    ] {
        assert_eq!(gate.log_in(request(Some(client)), "app").await, Ok(source));
    }
    let clone = GateHandshakeRequest {
        purpose: RequestedSessionKind::Clone,
        ..request(None)
    };
    assert_eq!(gate.log_in(clone, "quorate_clone").await, Ok(LOOPBACK));

    let gate = GateFixture::start_with(&[], |parts| parts.hosts.is_transparent = true).await;
    let remote = request(Some(CLIENT));
    assert_eq!(gate.log_in(remote, "app").await, Ok(ip(CLIENT)));
}

#[tokio::test(start_paused = true)]
async fn proxy_can_require_enforcement_from_an_ignoring_gate() {
    let gate = GateFixture::start_with(&[], |parts| parts.hosts.is_enforced = false).await;
    let mut request = request(Some("127.0.0.9"));
    assert_eq!(gate.log_in(request, "app").await, Ok(LOOPBACK));
    request.enforces_hosts = true;
    assert_eq!(gate.log_in(request, "app").await, Ok(ip("127.0.0.9")));
}

#[tokio::test(start_paused = true)]
async fn substitute_address_reaches_only_the_clients_accounts() {
    let accounts = [
        "app@%",
        "subnet@10.0.%",
        "local@127.%",
        "node@10.0.0.1",
        "exact@10.0.7.7",
        "shadowed@%",
        "shadowed@10.0.7.7",
    ];
    let gate = GateFixture::start(&accounts).await;
    let remote = request(Some(CLIENT));
    // mysqld itself refuses `local`, because that account does not match the node's address.
    for user in ["app", "subnet", "local"] {
        let source = gate.log_in(remote, user).await;
        assert_eq!(source, Ok(IpAddr::from(NODE_ADDRESS)), "{user}");
    }
    for user in ["node", "'node'", "exact", "shadowed"] {
        assert_eq!(gate.log_in(remote, user).await, Err(1045), "{user}");
    }
    // An older proxy sends no address.
    assert!(gate.log_in(request(None), "app").await.is_ok());
    for user in ["local", "node", "shadowed"] {
        assert_eq!(gate.log_in(request(None), user).await, Err(1045), "{user}");
    }
}

#[tokio::test(start_paused = true)]
async fn guard_checks_change_user_inside_tls_against_current_accounts() {
    let gate = GateFixture::start(&["app@%", "exact@10.0.7.7"]).await;
    let mut io = gate.connect(request(Some(CLIENT))).await;
    let tls_request = login_packet(1, PROTOCOL_41 | CLIENT_SSL, b"");
    write(&mut io, &tls_request).await.unwrap();
    let mut io = BoxIo::new(gate.tls.connect(io).await.unwrap());
    for frame in [login("app"), change_user("late"), packet(0, &[COM_PING])] {
        assert_eq!(exchange(&mut io, &frame).await, Ok(LOOPBACK_SUBSTITUTE));
    }
    gate.set_accounts(&["app@%", "late@127.%"]);
    assert_eq!(exchange(&mut io, &change_user("late")).await, Err(1045));
}

#[tokio::test(start_paused = true)]
async fn guard_closes_connections_that_it_cannot_read() {
    let gate = GateFixture::start(&["app@%", "exact@10.0.7.7"]).await;
    for requested in [PROTOCOL_41 | CLIENT_COMPRESS, CLIENT_SSL, 0] {
        let mut io = gate.connect(request(Some(CLIENT))).await;
        let login = login_packet(1, requested, b"app\0\0");
        write(&mut io, &login).await.unwrap();
        assert_eq!(read_frame(&mut io).await.unwrap(), None, "{requested}");
    }
}

#[tokio::test(start_paused = true)]
async fn guarded_stream_ends_only_after_mysqld_has_closed() {
    let gate = GateFixture::start(&["app@%", "exact@10.0.7.7"]).await;
    let (role, server) = (FakeRole::new(&new_view()), "mysqld:1".parse().unwrap());
    let mut parts = gate_parts(&gate.net, &role, NodeId(1), server);
    parts.hosts.is_enforced = true;
    parts.hosts.accounts = gate.accounts.clone();
    let connector = MysqldConnector::new(Arc::new(parts));
    let (mut io, unguarded) = connector.connect(&request(Some(CLIENT))).await.unwrap();
    assert_eq!(unguarded, None);
    read_frame(&mut io).await.unwrap().unwrap();
    assert!(exchange(&mut io, &login("app")).await.is_ok());
    let closed_at = Instant::now();
    io.shutdown().await.unwrap();
    io.read_to_end(&mut Vec::new()).await.unwrap();
    assert!(closed_at.elapsed() >= EXIT_DELAY);
}

/// Returns a guarded stream whose greeting has been read, and mysqld's end of the connection.
async fn attach_guard() -> (BoxIo, tokio::io::DuplexStream) {
    let (near, mut mysqld) = tokio::io::duplex(1 << 10);
    let guard = LoginGuard {
        substitution: Substitution {
            client: Some(ip(CLIENT)),
            source: LOOPBACK_SUBSTITUTE,
        },
        accounts: Arc::new(AccountCache::new(Arc::new(FakeAccountList::default()))),
        sessions: Arc::new(FakeSessions::default()),
        node: NodeId(1),
    };
    let mut io = guard.attach(BoxIo::new(near));
    write(&mut mysqld, &greeting()).await.unwrap();
    read_frame(&mut io).await.unwrap().unwrap();
    (io, mysqld)
}

#[tokio::test(start_paused = true)]
async fn guard_disables_file_uploads() {
    const LOCAL_FILES: u32 = 1 << 7;
    // With TLS, mysqld takes the capabilities from the request for it.
    for kept in [PROTOCOL_41, PROTOCOL_41 | CLIENT_SSL] {
        let (mut io, mut mysqld) = attach_guard().await;
        let first = login_packet(1, kept | LOCAL_FILES, b"app\0\0");
        write(&mut io, &first).await.unwrap();
        let received = read_frame(&mut mysqld).await.unwrap().unwrap();
        assert_eq!(capabilities(&received).unwrap(), kept);
    }
}

#[tokio::test(start_paused = true)]
async fn dropping_a_guarded_stream_stops_an_endless_response() {
    let (mut io, mut mysqld) = attach_guard().await;
    write(&mut io, &login("app")).await.unwrap();
    read_frame(&mut mysqld).await.unwrap().unwrap();
    drop(io);
    assert_eq!(read_frame(&mut mysqld).await.unwrap(), None);
    // This is far more than the buffers hold.
    assert!(write(&mut mysqld, &vec![0; 1 << 20]).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn unguarded_session_closes_when_a_wrong_account_becomes_reachable() {
    let gate = GateFixture::start(&["app@%"]).await;
    let mut io = gate.connect(request(Some(CLIENT))).await;
    assert!(exchange(&mut io, &login("app")).await.is_ok());
    gate.set_accounts(&["app@%", "exact@10.0.7.7", "maint@127.0.0.1"]);
    sleep(2 * ACCOUNT_POLL_INTERVAL).await;
    assert!(exchange(&mut io, &packet(0, &[COM_PING])).await.is_ok());
    gate.set_accounts(&["app@%", "maint@127.%"]);
    let closed = timeout(2 * ACCOUNT_POLL_INTERVAL, read_frame(&mut io)).await;
    assert_eq!(closed.unwrap().unwrap(), None);
}

/// MySQL 8.0 and 8.4 convert each refused name to `maint`, given the right character set.
#[test]
fn guard_refuses_names_that_end_in_an_incomplete_character() {
    let accounts = AccountHosts::new(parse_accounts(&["app@%", "maint@127.%"]));
    let substitution = Substitution {
        client: Some(ip(CLIENT)),
        source: LOOPBACK_SUBSTITUTE,
    };
    let cases: [(&[u8], bool); 6] = [
        (b"maint\xe0\x01", false),
        (b"maint\xf0\x01\x01", false),
        (b"'maint'\xe0\x01", false),
        (b"maint\x81\x30\x01", false),
        (b"maint\x8f\x01", false),
        (b"app", true),
    ];
    for (name, is_admitted) in cases {
        assert_eq!(accounts.admits(substitution, name), is_admitted, "{name:?}");
    }
}

const USERS: [&str; 3] = ["", "a", "b"];
const HOSTS: [&str; 6] = ["%", "127.%", "10.0.%", "10.0.7.7", "10.0.0.0/24", "%.1"];

proptest! {
    #[test]
    fn admitted_user_matches_the_same_accounts_from_both_addresses(
        drawn in prop::collection::btree_set((0..USERS.len(), 0..HOSTS.len()), 0..6),
        source in prop::sample::select(vec![LOOPBACK_SUBSTITUTE, IpAddr::from(NODE_ADDRESS)]),
    ) {
        let drawn: Vec<_> = drawn.into_iter().map(|(user, host)| (USERS[user], HOSTS[host])).collect();
        let owned = drawn.iter().map(|&(user, host)| (user.to_owned(), host.to_owned()));
        let accounts = AccountHosts::new(owned.collect());
        let substitution = Substitution { client: Some(ip(CLIENT)), source };
        for name in ["a", "b", "other"] {
            let matching = |address: IpAddr| {
                let mut found = drawn.clone();
                found.retain(|&(user, host)| {
                    (user.is_empty() || user == name)
                        && HostPattern::parse(host).matches(Some(address)) == Some(true)
                });
                found
            };
            let is_same = matching(ip(CLIENT)) == matching(source);
            prop_assert_eq!(accounts.admits(substitution, name.as_bytes()), is_same);
            prop_assert!(is_same || !accounts.is_equivalent(substitution));
            prop_assert!(is_same || matching(source).is_empty() || !accounts.is_safe(substitution));
        }
    }
}
