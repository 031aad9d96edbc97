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

struct Folder(tempfile::TempDir);

impl Folder {
    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn load(&self, node: u64) -> Tls {
        Tls::load(
            &self.path("ca.pem"),
            &self.path(&format!("{node}.pem")),
            &self.path(&format!("{node}.key")),
        )
        .unwrap()
    }
}

fn certificates(nodes: &[u64]) -> Folder {
    let names = nodes
        .iter()
        .map(|node| (*node, node_server_name(NodeId(*node))));
    issue(names, |_| {})
}

/// Issues a certificate for each name, in files numbered from 1.
fn certificates_for(names: &[&str]) -> Folder {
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
) -> Folder {
    let folder = Folder(tempfile::tempdir().unwrap());
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    std::fs::write(folder.path("ca.pem"), ca.pem()).unwrap();
    for (node, name) in names {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![name.clone()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        change(&mut params);
        let certificate = params.signed_by(&key, &ca).unwrap();
        std::fs::write(folder.path(&format!("{node}.pem")), certificate.pem()).unwrap();
        std::fs::write(folder.path(&format!("{node}.key")), key.serialize_pem()).unwrap();
    }
    folder
}

/// Runs both sides of a TLS handshake in which the client expects the server to be `node`.
async fn shake(
    client: &Tls,
    server: &Tls,
    node: u64,
) -> (Result<BoxIo>, Result<(BoxIo, PeerCertificate)>) {
    let ((near, far), name) = (pipe(), node_server_name(NodeId(node)));
    tokio::join!(client.connect(near, &name), server.accept(far))
}

fn pipe() -> (BoxIo, BoxIo) {
    let (left, right) = tokio::io::duplex(64 * 1024);
    (BoxIo::new(left), BoxIo::new(right))
}

#[tokio::test]
async fn both_ends_know_which_node_they_talk_to() {
    let folder = certificates(&[1, 2]);
    let (client, server) = shake(&folder.load(1), &folder.load(2), 2).await;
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
async fn who_calls_speaks_for_nobody_else() {
    let folder = certificates_for(&["node-1.quorate", "node-12.quorate", "node-x.monitor"]);
    let speaks = async |caller: u64, node: u64| {
        let (_client, accepted) = shake(&folder.load(caller), &folder.load(1), 1).await;
        let (io, _) = accepted.unwrap();
        let caller = io.connect_info();
        (caller.speaks_for(NodeId(node)), caller.is_a_node())
    };
    assert_eq!(speaks(2, 12).await, (true, true));
    assert_eq!(speaks(2, 1).await, (false, true));
    assert_eq!(speaks(3, 1).await, (false, false));
    assert!(
        BoxIo::new(pipe().0).connect_info().is_a_node(),
        "without TLS"
    );
}

/// Also covers older versions, which neither send nor recognize the ALPN protocol name.
#[tokio::test]
async fn a_command_is_known_by_its_handshake_or_its_certificate() {
    let folder = certificates_for(&["node-1.quorate", "node-0.quorate", "ops.example"]);
    let (server, name) = (folder.load(1), node_server_name(NodeId(1)));
    for (certificate, says_it, is_command) in [
        (1, false, false),
        (1, true, true),
        (2, false, true),
        (3, false, true),
    ] {
        let (near, far) = pipe();
        let client = folder.load(certificate);
        let connect = async {
            match says_it {
                true => client.connect_as_command(near, &name).await,
                false => client.connect(near, &name).await,
            }
        };
        let (connected, accepted) = tokio::join!(connect, server.accept(far));
        connected.unwrap();
        let caller = accepted.unwrap().0.connect_info();
        assert_eq!(caller.is_command(), is_command, "{certificate} {says_it}");
    }
    let (near, far) = pipe();
    let old = TlsAcceptor::from(server.server_config());
    let (connected, accepted) =
        tokio::join!(server.connect_as_command(near, &name), old.accept(far));
    assert!(connected.is_ok() && accepted.is_ok());
    assert!(!BoxIo::new(pipe().0).connect_info().is_command());
}

#[tokio::test]
async fn the_name_and_the_address_of_a_caller_are_known() {
    let folder = certificates_for(&["node-1.quorate", "ops.example"]);
    let (near, far) = tokio::io::duplex(64 * 1024);
    let address = "10.0.0.7".parse().unwrap();
    let (client, server) = (folder.load(2), folder.load(1));
    let name = node_server_name(NodeId(1));
    let (_client, accepted) = tokio::join!(
        client.connect(BoxIo::new(near), &name),
        server.accept(BoxIo::from_peer(far, address))
    );
    let caller = accepted.unwrap().0.connect_info();
    assert_eq!(caller.common_name().as_deref(), Some("ops.example"));
    assert_eq!(caller.address(), Some(address));
    let unknown = BoxIo::new(pipe().0).connect_info();
    assert_eq!((unknown.common_name(), unknown.address()), (None, None));
}

#[tokio::test]
async fn another_node_than_the_one_dialled_is_refused() {
    let folder = certificates(&[1, 2]);
    let (client, _) = shake(&folder.load(1), &folder.load(2), 3).await;
    assert!(client.is_err());
}

#[tokio::test]
async fn a_client_of_another_authority_is_refused() {
    let (ours, theirs) = (certificates(&[1]), certificates(&[2]));
    // The foreign client trusts our CA, so the handshake can fail only because our server rejects
    // it.
    std::fs::copy(ours.path("ca.pem"), theirs.path("ca.pem")).unwrap();
    let (_client, accepted) = shake(&theirs.load(2), &ours.load(1), 1).await;
    assert!(accepted.is_err());
}

#[test]
fn an_error_names_the_file_that_is_wrong() {
    let folder = certificates(&[1, 2]);
    let load = |ca: &str, certificate: &str, key: &str| {
        let [ca, certificate, key] = [ca, certificate, key].map(|name| folder.path(name));
        Tls::load(&ca, &certificate, &key).unwrap_err().to_string()
    };
    assert!(load("none.pem", "1.pem", "1.key").contains("none.pem"));
    assert!(load("ca.pem", "1.key", "1.key").contains("1.key contains no PEM certificate"));
    assert!(load("ca.pem", "1.pem", "2.pem").contains("2.pem"));
    let pair = load("ca.pem", "1.pem", "2.key");
    assert!(pair.contains("1.pem") && pair.contains("2.key"), "{pair}");
}

#[test]
fn a_listener_beyond_this_machine_needs_tls() {
    let (open, local) = (
        "0.0.0.0:7013".parse().unwrap(),
        "127.0.0.1:7014".parse().unwrap(),
    );
    let listeners = [("gRPC", &open), ("HTTP", &local)];
    let refused = require_tls_or_loopback(&listeners, None).unwrap_err();
    assert_eq!(refused.exposed, ["gRPC on 0.0.0.0:7013"]);
    assert!(refused.to_string().contains("quorate certs"));

    let folder = certificates(&[1]);
    assert_eq!(
        require_tls_or_loopback(&listeners, Some(&folder.load(1))),
        Ok(())
    );
    assert_eq!(require_tls_or_loopback(&listeners[1..], None), Ok(()));
}

/// Issues a certificate for node 1, adjusted by `change`, and returns the problems found in it.
fn own(change: impl Fn(&mut CertificateParams)) -> Vec<String> {
    let folder = issue([(1, node_server_name(NodeId(1)))].into_iter(), change);
    faults(&folder, "ca.pem", "1.pem", "1.key", 1)
}

fn faults(folder: &Folder, ca: &str, certificate: &str, key: &str, node: u64) -> Vec<String> {
    let [ca, certificate, key] = [ca, certificate, key].map(|name| folder.path(name));
    let faults = certificate_faults(&ca, &certificate, &key, NodeId(node));
    let folder = format!("{}/", folder.0.path().display());
    let short = |fault: String| fault.replace(&folder, "");
    faults.into_iter().map(short).collect()
}

#[test]
fn a_certificate_that_peers_will_refuse_is_named_with_all_its_faults() {
    assert_eq!(own(|_| {}), [] as [&str; 0]);
    let ended = own(|params| params.not_after = rcgen::date_time_ymd(2020, 1, 1));
    assert_eq!(ended.len(), 1, "{ended:?}");
    assert!(ended[0].starts_with("1.pem expired "), "{ended:?}");
    let early = own(|params| params.not_before = rcgen::date_time_ymd(2900, 1, 1));
    assert!(early[0].starts_with("1.pem is not valid yet"), "{early:?}");
    let purposes = |params: &mut CertificateParams| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    };
    let no_client = "1.pem is not valid for TLS clients (extended key usage), but a node acts as \
         both client and server";
    assert_eq!(own(purposes), [no_client]);
    let all = own(|params| {
        purposes(params);
        params.not_after = rcgen::date_time_ymd(2020, 1, 1);
        params.subject_alt_names = vec![];
    });
    assert_eq!(all.len(), 3, "{all:?}");
}

#[test]
fn the_end_of_a_certificate_is_told_before_and_after() {
    let folder = certificates(&[1]);
    let (ca, certificate) = (folder.path("ca.pem"), folder.path("1.pem"));
    // By default, rcgen certificates expire in the year 4096.
    assert_eq!(certificate_end(&ca, &certificate), Some(67_090_118_400));
    assert_eq!(certificate_end(&ca, &folder.path("2.pem")), None);
}

#[test]
fn files_that_are_another_node_s_or_missing_are_named() {
    let folder = certificates(&[1, 2]);
    assert_eq!(
        faults(&folder, "ca.pem", "2.pem", "2.key", 1),
        ["2.pem is not valid for node-1.quorate: it was not issued to this node"]
    );
    let missing = faults(&folder, "no.pem", "2.pem", "no.key", 2);
    assert_eq!(missing.len(), 2, "{missing:?}");
    assert!(missing[0].contains("no.pem") && missing[1].contains("no.key"));
    let theirs = certificates(&[1]);
    std::fs::copy(theirs.path("ca.pem"), folder.path("theirs.pem")).unwrap();
    assert_eq!(
        faults(&folder, "theirs.pem", "1.pem", "1.key", 1),
        ["1.pem is not signed by tls.ca"]
    );
}

/// Returns whether node 1 and node 2 authenticate each other successfully.
async fn meet(one: &Tls, two: &Tls) -> bool {
    let (client, server) = shake(one, two, 2).await;
    client.is_ok() && server.is_ok_and(|(_, peer)| peer.is_node(NodeId(1)))
}

#[tokio::test]
async fn the_authority_changes_while_nodes_go_on_meeting() {
    let (folder, new) = (certificates(&[1, 2]), certificates(&[1, 2]));
    let (one, two, unchanged) = (folder.load(1), folder.load(2), folder.load(1));
    let clone = one.clone();
    let take = |name: &str| std::fs::copy(new.path(name), folder.path(name)).unwrap();
    let take_all = |node: u64| ["pem", "key"].map(|kind| take(&format!("{node}.{kind}")));
    let reload = |tls: &Tls, node: u64| tls.reload(NodeId(node)).map_err(|error| error.to_string());

    // The new certificate is installed too early: the new CA is not trusted yet.
    let old = ["1.pem", "1.key"].map(|name| std::fs::read(folder.path(name)).unwrap());
    take("1.pem");
    let torn = reload(&one, 1).unwrap_err();
    assert!(torn.contains("does not match private key"), "{torn}");
    take_all(1);
    let early = reload(&one, 1).unwrap_err();
    assert!(early.contains("not signed by tls.ca"), "{early}");
    assert!(meet(&one, &two).await, "the previous certificates must stay in use");
    std::fs::write(folder.path("1.pem"), &old[0]).unwrap();
    std::fs::write(folder.path("1.key"), &old[1]).unwrap();

    let authorities = [&folder, &new].map(|of| std::fs::read(of.path("ca.pem")).unwrap());
    std::fs::write(folder.path("ca.pem"), authorities.concat()).unwrap();
    for (tls, node) in [(&one, 1), (&two, 2)] {
        reload(tls, node).unwrap();
        assert!(meet(&one, &two).await);
    }
    for (tls, node) in [(&one, 1), (&two, 2)] {
        take_all(node);
        reload(tls, node).unwrap();
        assert!(meet(&one, &two).await && meet(&clone, &two).await);
    }
    take("ca.pem");
    for (tls, node) in [(&one, 1), (&two, 2)] {
        reload(tls, node).unwrap();
        assert!(meet(&one, &two).await && meet(&clone, &two).await);
    }
    assert!(
        !meet(&unchanged, &two).await,
        "a node that still has the old certificates must be rejected"
    );
}
