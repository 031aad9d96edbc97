//! Tests of mutual TLS handshakes, caller identities, and certificate validation and rotation.

use std::path::PathBuf;

use quorate_types::NodeId;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::transport::server::Connected;

use super::*;
use crate::certificate::node_server_name;

struct CertDir(tempfile::TempDir);

impl CertDir {
    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn load(&self, node: u64) -> ClusterTls {
        ClusterTls::load(
            &self.path("ca.pem"),
            &self.path(&format!("{node}.pem")),
            &self.path(&format!("{node}.key")),
        )
        .unwrap()
    }
}

fn issue_node_certificates(nodes: &[u64]) -> CertDir {
    let names = nodes
        .iter()
        .map(|node| (*node, node_server_name(NodeId(*node))));
    issue(names, |_| {})
}

/// Issues a certificate for each name, in files numbered from 1.
fn issue_named_certificates(names: &[&str]) -> CertDir {
    issue(
        (1..).zip(names.iter().map(|name| (*name).to_owned())),
        |_| {},
    )
}

/// Creates a CA and issues a certificate for each pair of file number and name. `change` can adjust
/// the certificate parameters.
fn issue(
    names: impl Iterator<Item = (u64, String)>,
    change: impl Fn(&mut CertificateParams),
) -> CertDir {
    let dir = CertDir(tempfile::tempdir().unwrap());
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    std::fs::write(dir.path("ca.pem"), ca.pem()).unwrap();
    for (node, name) in names {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![name.clone()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        change(&mut params);
        let certificate = params.signed_by(&key, &ca).unwrap();
        std::fs::write(dir.path(&format!("{node}.pem")), certificate.pem()).unwrap();
        std::fs::write(dir.path(&format!("{node}.key")), key.serialize_pem()).unwrap();
    }
    dir
}

/// Runs both sides of a TLS handshake in which the client expects the server to be `node`.
async fn handshake(
    client: &ClusterTls,
    server: &ClusterTls,
    node: u64,
) -> (Result<BoxIo>, Result<(BoxIo, PeerCertificate)>) {
    let ((client_io, server_io), name) = (pipe(), node_server_name(NodeId(node)));
    tokio::join!(client.connect(client_io, &name), server.accept(server_io))
}

fn pipe() -> (BoxIo, BoxIo) {
    let (left, right) = tokio::io::duplex(64 * 1024);
    (BoxIo::new(left), BoxIo::new(right))
}

#[tokio::test]
async fn handshake_authenticates_both_nodes() {
    let dir = issue_node_certificates(&[1, 2]);
    let (client, server) = handshake(&dir.load(1), &dir.load(2), 2).await;
    let (mut client, (mut server, peer)) = (client.unwrap(), server.unwrap());

    assert!(peer.is_node(NodeId(1)));
    assert!(!peer.is_node(NodeId(2)));
    client.write_all(b"hello").await.unwrap();
    client.flush().await.unwrap();
    let mut bytes = [0; 5];
    server.read_exact(&mut bytes).await.unwrap();
    assert_eq!(&bytes, b"hello");
}

#[tokio::test]
async fn caller_cannot_act_as_another_node() {
    let dir = issue_named_certificates(&["node-1.quorate", "node-12.quorate", "node-x.monitor"]);
    let permissions = async |caller: u64, node: u64| {
        let (_client, accepted) = handshake(&dir.load(caller), &dir.load(1), 1).await;
        let (io, _) = accepted.unwrap();
        let caller = io.connect_info();
        (caller.may_act_as(NodeId(node)), caller.is_any_node())
    };
    assert_eq!(permissions(2, 12).await, (true, true));
    assert_eq!(permissions(2, 1).await, (false, true));
    assert_eq!(permissions(3, 1).await, (false, false));
    assert!(
        BoxIo::new(pipe().0).connect_info().is_any_node(),
        "without TLS"
    );
}

/// Also covers older versions, which neither send nor recognize the ALPN protocol name.
#[tokio::test]
async fn recognizes_cli_by_alpn_or_certificate() {
    let dir = issue_named_certificates(&["node-1.quorate", "node-0.quorate", "ops.example"]);
    let (server, name) = (dir.load(1), node_server_name(NodeId(1)));
    for (certificate, sends_alpn, is_cli) in [
        (1, false, false),
        (1, true, true),
        (2, false, true),
        (3, false, true),
    ] {
        let (client_io, server_io) = pipe();
        let client = dir.load(certificate);
        let connect = async {
            match sends_alpn {
                true => client.connect_as_cli(client_io, &name).await,
                false => client.connect(client_io, &name).await,
            }
        };
        let (connected, accepted) = tokio::join!(connect, server.accept(server_io));
        connected.unwrap();
        let caller = accepted.unwrap().0.connect_info();
        assert_eq!(caller.is_cli(), is_cli, "{certificate} {sends_alpn}");
    }
    let (client_io, server_io) = pipe();
    let old = TlsAcceptor::from(server.server_config());
    let (connected, accepted) = tokio::join!(
        server.connect_as_cli(client_io, &name),
        old.accept(server_io)
    );
    assert!(connected.is_ok() && accepted.is_ok());
    assert!(!BoxIo::new(pipe().0).connect_info().is_cli());
}

#[tokio::test]
async fn caller_has_common_name_and_address() {
    let dir = issue_named_certificates(&["node-1.quorate", "ops.example"]);
    let (client_io, server_io) = tokio::io::duplex(64 * 1024);
    let address = "10.0.0.7".parse().unwrap();
    let (client, server) = (dir.load(2), dir.load(1));
    let name = node_server_name(NodeId(1));
    let (_client, accepted) = tokio::join!(
        client.connect(BoxIo::new(client_io), &name),
        server.accept(BoxIo::from_peer(server_io, address))
    );
    let caller = accepted.unwrap().0.connect_info();
    assert_eq!(caller.common_name().as_deref(), Some("ops.example"));
    assert_eq!(caller.address(), Some(address));
    let unknown = BoxIo::new(pipe().0).connect_info();
    assert_eq!((unknown.common_name(), unknown.address()), (None, None));
}

#[tokio::test]
async fn client_rejects_unexpected_node() {
    let dir = issue_node_certificates(&[1, 2]);
    let (client, _) = handshake(&dir.load(1), &dir.load(2), 3).await;
    assert!(client.is_err());
}

#[tokio::test]
async fn server_rejects_client_of_foreign_ca() {
    let (ours, theirs) = (issue_node_certificates(&[1]), issue_node_certificates(&[2]));
    // The foreign client trusts our CA, so the handshake can fail only because our server rejects
    // it.
    std::fs::copy(ours.path("ca.pem"), theirs.path("ca.pem")).unwrap();
    let (_client, accepted) = handshake(&theirs.load(2), &ours.load(1), 1).await;
    assert!(accepted.is_err());
}

#[test]
fn load_error_names_invalid_file() {
    let dir = issue_node_certificates(&[1, 2]);
    let load = |ca: &str, certificate: &str, key: &str| {
        let [ca, certificate, key] = [ca, certificate, key].map(|name| dir.path(name));
        ClusterTls::load(&ca, &certificate, &key)
            .unwrap_err()
            .to_string()
    };
    assert!(load("none.pem", "1.pem", "1.key").contains("none.pem"));
    assert!(load("ca.pem", "1.key", "1.key").contains("1.key contains no PEM certificate"));
    assert!(load("ca.pem", "1.pem", "2.pem").contains("2.pem"));
    let pair = load("ca.pem", "1.pem", "2.key");
    assert!(pair.contains("1.pem") && pair.contains("2.key"), "{pair}");
}

#[test]
fn non_loopback_listener_requires_tls() {
    let (open, local) = (
        "0.0.0.0:7013".parse().unwrap(),
        "127.0.0.1:7014".parse().unwrap(),
    );
    let listeners = [("gRPC", &open), ("HTTP", &local)];
    let refused = require_tls_or_loopback(&listeners, None).unwrap_err();
    assert_eq!(refused.exposed, ["gRPC on 0.0.0.0:7013"]);
    assert!(refused.to_string().contains("quorate certs"));

    let dir = issue_node_certificates(&[1]);
    assert_eq!(
        require_tls_or_loopback(&listeners, Some(&dir.load(1))),
        Ok(())
    );
    assert_eq!(require_tls_or_loopback(&listeners[1..], None), Ok(()));
}

/// Issues a certificate for node 1, adjusted by `change`, and returns the problems found in it.
fn problems_with(change: impl Fn(&mut CertificateParams)) -> Vec<String> {
    let dir = issue([(1, node_server_name(NodeId(1)))].into_iter(), change);
    find_problems(&dir, "ca.pem", "1.pem", "1.key", 1)
}

fn find_problems(dir: &CertDir, ca: &str, certificate: &str, key: &str, node: u64) -> Vec<String> {
    let [ca, certificate, key] = [ca, certificate, key].map(|name| dir.path(name));
    let problems = certificate_problems(&ca, &certificate, &key, NodeId(node));
    let dir = format!("{}/", dir.0.path().display());
    let short = |problem: String| problem.replace(&dir, "");
    problems.into_iter().map(short).collect()
}

#[test]
fn reports_all_certificate_problems() {
    assert_eq!(problems_with(|_| {}), [] as [&str; 0]);
    let expired = problems_with(|params| params.not_after = rcgen::date_time_ymd(2020, 1, 1));
    assert_eq!(expired.len(), 1, "{expired:?}");
    assert!(expired[0].starts_with("1.pem expired "), "{expired:?}");
    let early = problems_with(|params| params.not_before = rcgen::date_time_ymd(2900, 1, 1));
    assert!(early[0].starts_with("1.pem is not valid yet"), "{early:?}");
    let purposes = |params: &mut CertificateParams| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    };
    let no_client = "1.pem is not valid for TLS clients (extended key usage), but a node acts as \
         both client and server";
    assert_eq!(problems_with(purposes), [no_client]);
    let all = problems_with(|params| {
        purposes(params);
        params.not_after = rcgen::date_time_ymd(2020, 1, 1);
        params.subject_alt_names = vec![];
    });
    assert_eq!(all.len(), 3, "{all:?}");
}

#[test]
fn reads_certificate_expiry() {
    let dir = issue_node_certificates(&[1]);
    let (ca, certificate) = (dir.path("ca.pem"), dir.path("1.pem"));
    // By default, rcgen certificates expire in the year 4096.
    assert_eq!(certificate_expiry(&ca, &certificate), Some(67_090_118_400));
    assert_eq!(certificate_expiry(&ca, &dir.path("2.pem")), None);
}

#[test]
fn application_certificate_expiry_follows_reloads() {
    let dir = issue_named_certificates(&["db1"]);
    let tls = crate::ApplicationPortTls::load(&dir.path("1.pem"), &dir.path("1.key")).unwrap();
    let expiry = tls.certificate_expiry();
    assert_eq!(*expiry.borrow(), Some(67_090_118_400));

    let renewed = issue(std::iter::once((1, "db1".to_owned())), |params| {
        params.not_after = rcgen::date_time_ymd(2030, 1, 1);
    });
    // The new certificate is not in use until its key is there too.
    std::fs::copy(renewed.path("1.pem"), dir.path("1.pem")).unwrap();
    assert!(tls.reload().is_err());
    assert_eq!(*expiry.borrow(), Some(67_090_118_400));
    std::fs::copy(renewed.path("1.key"), dir.path("1.key")).unwrap();
    tls.reload().unwrap();
    assert_eq!(*expiry.borrow(), Some(1_893_456_000));
}

#[tokio::test]
async fn backend_connects_to_an_intercepting_gate_with_a_ticket_from_mysqld() {
    let dir = issue_named_certificates(&["db1"]);
    let (certificate, key) = (dir.path("1.pem"), dir.path("1.key"));
    let proxy = crate::ApplicationPortTls::load(&certificate, &key).unwrap();
    let gate = crate::TlsInterceptor::load(&certificate, &key).unwrap();
    // mysqld chooses another key exchange group and another hash function than rustls does.
    let provider = CryptoProvider {
        kx_groups: vec![ring::kx_group::SECP256R1],
        cipher_suites: vec![ring::cipher_suite::TLS13_AES_128_GCM_SHA256],
        ..ring::default_provider()
    };
    let mysqld = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(
            read_certificates(&certificate).unwrap(),
            read_key(&key).unwrap(),
        )
        .unwrap();
    let mysqld = TlsAcceptor::from(Arc::new(mysqld));

    let (near, far) = tokio::io::duplex(1 << 16);
    let (client, server) = tokio::join!(proxy.connect(BoxIo::new(near)), mysqld.accept(far));
    let (mut client, mut server) = (client.unwrap(), server.unwrap());
    // The tickets arrive before this byte.
    server.write_u8(0).await.unwrap();
    server.flush().await.unwrap();
    client.read_u8().await.unwrap();

    let (near, far) = tokio::io::duplex(1 << 16);
    let (client, server) = tokio::join!(proxy.connect(BoxIo::new(near)), gate.accept(far));
    assert!(client.is_ok() && server.is_ok(), "{:?}", server.err());
}

#[test]
fn reports_foreign_or_missing_files() {
    let dir = issue_node_certificates(&[1, 2]);
    assert_eq!(
        find_problems(&dir, "ca.pem", "2.pem", "2.key", 1),
        ["2.pem is not valid for node-1.quorate: it was not issued to this node"]
    );
    let missing = find_problems(&dir, "no.pem", "2.pem", "no.key", 2);
    assert_eq!(missing.len(), 2, "{missing:?}");
    assert!(missing[0].contains("no.pem") && missing[1].contains("no.key"));
    let theirs = issue_node_certificates(&[1]);
    std::fs::copy(theirs.path("ca.pem"), dir.path("theirs.pem")).unwrap();
    assert_eq!(
        find_problems(&dir, "theirs.pem", "1.pem", "1.key", 1),
        ["1.pem is not signed by tls.ca"]
    );
}

/// Returns whether node 1 and node 2 authenticate each other successfully.
async fn can_authenticate(one: &ClusterTls, two: &ClusterTls) -> bool {
    let (client, server) = handshake(one, two, 2).await;
    client.is_ok() && server.is_ok_and(|(_, peer)| peer.is_node(NodeId(1)))
}

#[tokio::test]
async fn rotates_ca_without_breaking_handshakes() {
    let (dir, new) = (
        issue_node_certificates(&[1, 2]),
        issue_node_certificates(&[1, 2]),
    );
    let (one, two, unchanged) = (dir.load(1), dir.load(2), dir.load(1));
    let clone = one.clone();
    let install = |name: &str| std::fs::copy(new.path(name), dir.path(name)).unwrap();
    let install_pair = |node: u64| ["pem", "key"].map(|kind| install(&format!("{node}.{kind}")));
    let reload =
        |tls: &ClusterTls, node: u64| tls.reload(NodeId(node)).map_err(|error| error.to_string());

    // The new certificate is installed too early: the new CA is not trusted yet.
    let old = ["1.pem", "1.key"].map(|name| std::fs::read(dir.path(name)).unwrap());
    install("1.pem");
    let mismatch = reload(&one, 1).unwrap_err();
    assert!(
        mismatch.contains("does not match private key"),
        "{mismatch}"
    );
    install_pair(1);
    let early = reload(&one, 1).unwrap_err();
    assert!(early.contains("not signed by tls.ca"), "{early}");
    assert!(
        can_authenticate(&one, &two).await,
        "the previous certificates must stay in use"
    );
    std::fs::write(dir.path("1.pem"), &old[0]).unwrap();
    std::fs::write(dir.path("1.key"), &old[1]).unwrap();

    let ca_certificates = [&dir, &new].map(|source| std::fs::read(source.path("ca.pem")).unwrap());
    std::fs::write(dir.path("ca.pem"), ca_certificates.concat()).unwrap();
    for (tls, node) in [(&one, 1), (&two, 2)] {
        reload(tls, node).unwrap();
        assert!(can_authenticate(&one, &two).await);
    }
    for (tls, node) in [(&one, 1), (&two, 2)] {
        install_pair(node);
        reload(tls, node).unwrap();
        assert!(can_authenticate(&one, &two).await && can_authenticate(&clone, &two).await);
    }
    install("ca.pem");
    for (tls, node) in [(&one, 1), (&two, 2)] {
        reload(tls, node).unwrap();
        assert!(can_authenticate(&one, &two).await && can_authenticate(&clone, &two).await);
    }
    assert!(
        !can_authenticate(&unchanged, &two).await,
        "a node that still has the old certificates must be rejected"
    );
}
