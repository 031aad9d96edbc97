//! A stolen proxy key gives no table data and no privilege without a password (decision 13).

use std::time::Duration;

use futures_util::stream;
use hyper_util::rt::TokioIo;
use quorate_mysql_wire::{ConnectOptions, Connection};
use quorate_net::{BoxIo, ClusterTls, Endpoint, Net, TokioNet, node_server_name};
use quorate_tests::{Cluster, ClusterOptions, Signal, eventually};
use quorate_types::{NodeId, Secret};
use quorate_wire::v1::admin_client::AdminClient;
use quorate_wire::v1::proxies_client::ProxiesClient;
use quorate_wire::v1::{
    CommitsRequest, EffectsRequest, ProxyAccountRequest, ProxyView, StatusRequest,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::Code;
use tonic::transport::Channel;

use crate::BINARY;

const NODE: NodeId = NodeId(1);
const TIMEOUT: Duration = Duration::from_secs(60);
/// The two bytes that select a kind of session in the gate's handshake.
const READ_WRITE: [u8; 2] = [0, 0];
const ADMINISTRATOR: [u8; 2] = [0, 3];
const CLONE: [u8; 2] = [2, 0];

#[derive(Clone)]
struct KeyHolder {
    tls: ClusterTls,
    port: u16,
}

impl KeyHolder {
    fn new(cluster: &Cluster) -> Self {
        let [ca, cert, key] =
            ["ca.pem", "proxy.pem", "proxy-key.pem"].map(|name| cluster.proxy_file(name));
        Self {
            tls: ClusterTls::load(&ca, &cert, &key).expect("load the key"),
            port: cluster.node(NODE).proxy_port(),
        }
    }

    async fn open(&self, port: u16, first_bytes: &[u8]) -> std::io::Result<BoxIo> {
        let io = TokioNet
            .connect(&Endpoint::Tcp(format!("127.0.0.1:{port}")))
            .await?;
        let mut io = self.tls.connect(io, &node_server_name(NODE)).await?;
        io.write_all(first_bytes).await?;
        io.flush().await.map(|()| io)
    }

    async fn channel(self) -> Channel {
        let connector = tower::service_fn(move |_| {
            let holder = self.clone();
            async move { holder.open(holder.port, b"R").await.map(TokioIo::new) }
        });
        Channel::from_static("http://quorate")
            .connect_with_connector(connector)
            .await
            .expect("connect")
    }

    /// Poses as the node itself, with a client at 127.0.0.1. Returns the connection and its ticket.
    async fn gate(&self, cluster_id: u64, kind: [u8; 2]) -> std::io::Result<(BoxIo, Vec<u8>)> {
        let mut body = [cluster_id, NODE.0, NODE.0].map(u64::to_le_bytes).concat();
        body.extend([kind[0], 0, 16, 0, 0, kind[1], 0, 4, 127, 0, 0, 1]);
        let mut io = self
            .open(
                self.port,
                &[b"GQRGT\x01", &[body.len() as u8, 0][..], &body].concat(),
            )
            .await?;
        io.read_exact(&mut [0; 5]).await?;
        assert_eq!(kind, READ_WRITE, "the gate has replied");
        let length = io.read_u16_le().await?.into();
        let mut reply = vec![0; length + 32];
        io.read_exact(&mut reply).await?;
        Ok((io, reply.split_off(length)))
    }

    async fn assert_cluster_ports_refuse(&self, cluster: &Cluster) {
        let ports = cluster.node(NODE).ports;
        for port in [ports.grpc, ports.gate, ports.http] {
            let read = async { self.open(port, b"").await?.read_u8().await };
            let error = read
                .await
                .expect_err("the port accepts the key")
                .to_string();
            assert!(error.contains("fatal alert"), "{port}: {error}");
        }
    }
}

async fn log_in(io: BoxIo, user: &str) -> Option<Connection> {
    let options = ConnectOptions {
        user: user.to_owned(),
        password: Secret::default(),
        ..ConnectOptions::default()
    };
    Connection::connect(io, &options).await.ok()
}

fn options() -> ClusterOptions {
    ClusterOptions {
        nodes: 1,
        certs: true,
        proxies: true,
        relays: false,
        ..ClusterOptions::default()
    }
}

#[tokio::test]
async fn key_gives_no_account_and_no_rows() {
    let cluster = Cluster::start("proxy-key", BINARY, options()).await;
    let (holder, mut root) = (KeyHolder::new(&cluster), cluster.node(NODE).root().await);
    root.run_all(&[
        "CREATE USER near@'127.0.0.1', anywhere",
        "CREATE TABLE app.t (id INT PRIMARY KEY)",
    ])
    .await;
    holder.assert_cluster_ports_refuse(&cluster).await;
    let channel = holder.clone().channel().await;
    let status = AdminClient::new(channel.clone())
        .status(StatusRequest::default())
        .await;
    assert_eq!(status.unwrap_err().code(), Code::Unimplemented);
    let mut rpc = ProxiesClient::new(channel);
    let mut updates = rpc.watch(stream::pending()).await.unwrap().into_inner();
    let view = updates.message().await.unwrap().unwrap().view.unwrap();

    for kind in [ADMINISTRATOR, CLONE] {
        assert!(holder.gate(view.cluster_id, kind).await.is_err());
    }
    for user in ["root", "near", "app", "anywhere"] {
        let gate = holder.gate(view.cluster_id, READ_WRITE).await.unwrap().0;
        for io in [gate, holder.open(holder.port, b"S").await.unwrap()] {
            assert_eq!(
                log_in(io, user).await.is_some(),
                user == "anywhere",
                "{user}"
            );
        }
    }
    for user in [
        "root",
        quorate_mysqld::CONTROL_USER,
        quorate_mysqld::CLONE_USER,
        "near",
        "app",
    ] {
        let request = ProxyAccountRequest {
            user: user.to_owned(),
            is_after_login: false,
        };
        let digests = rpc
            .account(request)
            .await
            .unwrap()
            .into_inner()
            .password_digests;
        assert_eq!(
            digests.concat().len(),
            if user == "app" { 64 } else { 0 },
            "{user}"
        );
    }

    assert_ticket_is_bound_to_its_connection(&cluster, rpc, &view).await;
    cluster.stop();
}

async fn assert_ticket_is_bound_to_its_connection(
    cluster: &Cluster,
    mut rpc: ProxiesClient<Channel>,
    view: &ProxyView,
) {
    let (io, ticket) = KeyHolder::new(cluster)
        .gate(view.cluster_id, READ_WRITE)
        .await
        .expect("open the gate");
    let own_id = log_in(io, "anywhere")
        .await
        .expect("log in")
        .query("SELECT CONNECTION_ID()")
        .await
        .expect("read the id")
        .scalar()
        .expect("an id");
    let proxy = cluster.start_proxy().await;
    let mut victim = proxy.connect().await;
    let victim_id = victim
        .value("SELECT CONNECTION_ID()")
        .await
        .expect("read the id");
    victim.run_all(&["INSERT INTO t VALUES (4711)"]).await;
    cluster.node(NODE).signal_mysqld(Signal::KILL);
    let connection = |id: &str| CommitsRequest {
        cluster_id: view.cluster_id,
        epoch: view.epoch,
        connection_id: id.parse().expect("a number"),
        after: view.applied_index,
    };
    assert!(
        eventually(TIMEOUT, async || rpc
            .commits(connection(&victim_id))
            .await
            .is_ok())
        .await
    );
    let commit = rpc
        .commits(connection(&victim_id))
        .await
        .expect("list the commits")
        .into_inner()
        .commits
        .remove(0);
    assert!(commit.is_marked);
    for (id, code) in [
        (victim_id, Code::PermissionDenied),
        (own_id, Code::Unavailable),
    ] {
        let request = EffectsRequest {
            connection: Some(connection(&id)),
            ticket: ticket.clone().into(),
            gtid: commit.gtid.clone(),
        };
        assert_eq!(
            rpc.effects(request)
                .await
                .expect_err("the rows were returned")
                .code(),
            code
        );
    }
}

#[tokio::test]
async fn cluster_never_trusts_the_proxy_ca() {
    let mut cluster = Cluster::start("proxy-ca", BINARY, options()).await;
    let both =
        ["ca.pem", "proxy-ca.pem"].map(|name| std::fs::read(cluster.proxy_file(name)).unwrap());
    std::fs::write(cluster.dir.join("certs/ca.pem"), both.concat()).unwrap();
    cluster.node(NODE).signal(Signal::HUP);
    cluster.node(NODE).wait_for_log("proxy-ca.pem").await;
    KeyHolder::new(&cluster)
        .assert_cluster_ports_refuse(&cluster)
        .await;
    cluster.kill_node(NODE).await;
    cluster.node_mut(NODE).start(false);
    assert_eq!(
        cluster.node_mut(NODE).wait_for_exit(TIMEOUT).await,
        Some(false)
    );
    cluster.stop();
}
