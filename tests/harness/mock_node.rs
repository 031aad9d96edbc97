//! A mock gRPC node that reports a fixed cluster state, for tests of `quorate status`.

use std::convert::Infallible;
use std::future::ready;
use std::net::{Ipv4Addr, SocketAddr};

use quorate_types::{
    ClusterId, ClusterView, Epoch, FaultTolerance, GtidSet, LeaderId, LogId, LogIndex, NodeId,
    NodeView, RaftLogStats, Role, ServiceHealth, Term,
};
use quorate_wire::v1::StatusRequest;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::transport::server::{Server, TcpIncoming};
use tonic_prost::ProstCodec;
use tower::service_fn;

/// Returns the state of a cluster of three healthy nodes, with node 1 as primary and Raft leader.
#[must_use]
pub fn healthy_view() -> ClusterView {
    let gtids = "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-1000";
    let accepted: GtidSet = gtids.parse().expect("a valid GTID set");
    let node = |id, role| {
        let view = NodeView {
            role,
            healthy: true,
            mysql_address: format!("127.0.0.1:70{id}5"),
            executed: accepted.clone(),
            program_version: "0.2.0".to_owned(),
            host: format!("db{id}"),
            service: ServiceHealth {
                read_write_address: format!("db{id}.example:7010"),
                connections: 12,
                connections_max: 131,
                disk_free_bytes: Some(310 << 30),
                ..ServiceHealth::default()
            },
            log: RaftLogStats {
                first: LogIndex(1),
                last: LogIndex(1200),
                bytes: 512 << 20,
                disk_bytes: 640 << 20,
                budget_bytes: 16 << 30,
                age_ms: 3 * 3_600_000,
                is_full: false,
            },
            ..NodeView::default()
        };
        (NodeId(id), view)
    };
    let leader = LeaderId {
        term: Term(4),
        node: NodeId(1),
    };
    let index = LogIndex(17);
    let roles = [(1, Role::Primary), (2, Role::Replica), (3, Role::Replica)];
    ClusterView {
        cluster: Some(ClusterId(0x5eed_0000_c0ff_ee00)),
        term: leader.term,
        leader: Some(leader.node),
        epoch: Some(Epoch(LogId { leader, index })),
        primary: Some(leader.node),
        applied: LogIndex(1200),
        nodes: roles.map(|(id, role)| node(id, role)).into(),
        accepted,
        safety: Some(FaultTolerance {
            survives: 1,
            survives_at_best: 1,
            ..FaultTolerance::default()
        }),
        backup_age_s: Some(5 * 3600),
        ..ClusterView::default()
    }
}

/// Runs `quorate status` with `flags` against a mock of node 1 that reports `view`. Returns the standard output.
pub async fn status_output(binary: &str, view: &ClusterView, flags: &[&str]) -> String {
    let reply = quorate_wire::status_reply(NodeId(1), view);
    let status = service_fn(move |_: tonic::Request<StatusRequest>| {
        ready(Ok::<_, tonic::Status>(tonic::Response::new(reply.clone())))
    });
    let admin = service_fn(move |request: http::Request<Body>| {
        let status = status.clone();
        async move {
            assert_eq!(request.uri().path(), "/quorate.v1.Admin/Status");
            let mut grpc = tonic::server::Grpc::new(ProstCodec::default());
            Ok::<_, Infallible>(grpc.unary(status, request).await)
        }
    });
    let incoming = TcpIncoming::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    let incoming = incoming.expect("listen on loopback");
    let address = incoming.local_addr().expect("read the listen address");
    let server = Box::pin(Server::builder().serve_with_incoming(admin, incoming));

    let mut command = tokio::process::Command::new(binary);
    command.args(["status", "--addr", &address.to_string()]);
    let output = tokio::select! {
        output = command.args(flags).kill_on_drop(true).output() => output.expect("run quorate"),
        result = server => panic!("the mock node stopped: {result:?}"),
    };
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("the output is UTF-8")
}
