//! Tests of the HTTP routes and of the released JSON formats.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use quorate_net::{Endpoint, Net, TokioNet, limit_pending};
use quorate_types::{
    ClusterId, ClusterView, FaultTolerance, LogIndex, LogRetention, NodeId, NodeView, OutdatedNode,
    RaftLogStats, Role, Term,
};
use quorate_wire::status_json::{RecentEvent, StatusJson};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{
    ChartSample, HealthCheckError, HistoryEvent, HistoryEventKind, HistoryJson, LiveSamplesJson,
    StatusSource, fetch_status, router, serve,
};
use crate::testing::epoch;

struct FakeStatusSource {
    view: ClusterView,
    unhealthy: Option<String>,
}

impl StatusSource for FakeStatusSource {
    fn status(&self) -> StatusJson {
        let mut status = StatusJson::from_view(&self.view);
        status.recent.push(RecentEvent {
            at_ms: 7,
            what: "node 1 became primary".to_owned(),
        });
        status
    }

    fn history(&self) -> HistoryJson {
        let event = |kind, what: &str| HistoryEvent::new(8, kind, Some(NodeId(2)), what.to_owned());
        let role = HistoryEvent {
            role: Some("replica".to_owned()),
            healthy: Some(false),
            ..event(HistoryEventKind::Role, "node 2 is a replica and unhealthy")
        };
        let request = HistoryEvent {
            by: Some("certificate ops, from 10.0.0.7".to_owned()),
            ..event(
                HistoryEventKind::Order,
                "admin request: switchover to node 2",
            )
        };
        let start = event(HistoryEventKind::Start, "node 2 started");
        let sample = ChartSample {
            at_ms: 9,
            transactions_per_s: Some(1.5),
            commit_us: Some(1900),
            lag_ms: [(2, 70)].into(),
        };
        let empty_sample = ChartSample {
            at_ms: 10,
            ..ChartSample::default()
        };
        HistoryJson {
            now_ms: 11,
            samples: vec![sample, empty_sample],
            events: vec![start, role, request],
        }
    }

    fn live(&self) -> LiveSamplesJson {
        LiveSamplesJson {
            now_ms: 11,
            every_ms: 2000,
            samples: vec![ChartSample {
                at_ms: 10,
                ..ChartSample::default()
            }],
        }
    }

    fn check_health(&self) -> Result<(), HealthCheckError> {
        match self.unhealthy.clone() {
            Some(message) => Err(HealthCheckError::NotInCluster { message }),
            None => Ok(()),
        }
    }

    fn summary(&self) -> String {
        self.view.safety_line()
    }
}

fn view() -> ClusterView {
    let node = |role, healthy, learner| NodeView {
        role,
        healthy,
        learner,
        mysql_address: "127.0.0.1:7015".to_owned(),
        message: if healthy {
            String::new()
        } else {
            "truncating".to_owned()
        },
        ..NodeView::default()
    };
    ClusterView {
        cluster: Some(ClusterId(0xab)),
        term: Term(4),
        leader: Some(NodeId(1)),
        epoch: Some(epoch(4, 1, 17)),
        primary: Some(NodeId(1)),
        applied: LogIndex(123),
        accepted: "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5".parse().unwrap(),
        nodes: [
            (NodeId(1), node(Role::Primary, true, false)),
            (NodeId(2), node(Role::Repairing, false, true)),
        ]
        .into(),
        retention: LogRetention::default(),
        safety: Some(FaultTolerance {
            survives: 0,
            survives_at_best: 1,
            reasons: vec!["node 2 has no vote yet".to_owned()],
            no_writes: String::new(),
        }),
        ..ClusterView::default()
    }
}

async fn start_server(unhealthy: Option<&str>) -> Endpoint {
    let endpoint = "127.0.0.1:0".parse().unwrap();
    let mut listener = TokioNet.listen(&endpoint).await.unwrap();
    listener.incoming = limit_pending(listener.incoming, 64);
    let local = listener.local.clone();
    let mut registry = Registry::default();
    let commits = Counter::<u64, AtomicU64>::default();
    commits.inc_by(3);
    registry.register("quorate_commits", "Commits", commits);
    let source = Arc::new(FakeStatusSource {
        view: view(),
        unhealthy: unhealthy.map(str::to_owned),
    });
    tokio::spawn(serve(listener, router(source, Arc::new(registry))));
    local
}

async fn get(endpoint: &Endpoint, path: &str) -> String {
    let mut io = TokioNet.connect(endpoint).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    io.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    io.read_to_string(&mut response).await.unwrap();
    response
}

#[test]
fn status_has_log_size_and_purge_blockers() {
    let mut view = view();
    let own = view.nodes.get_mut(&NodeId(1)).unwrap();
    own.log = RaftLogStats {
        first: LogIndex(5),
        last: LogIndex(123),
        bytes: 7000,
        disk_bytes: 20_000,
        budget_bytes: 100_000,
        age_ms: 61_500,
        is_full: false,
    };
    view.retention = LogRetention {
        purged: LogIndex(4),
        wanted: LogIndex(50),
        held_by: [(NodeId(2), "is repairing".to_owned())].into(),
    };
    let json = serde_json::to_value(StatusJson::from_view(&view)).unwrap();
    let log = serde_json::json!({
        "first": 5, "last": 123, "bytes": 7000, "disk_bytes": 20000, "budget_bytes": 100000,
        "age_s": 61, "full": false,
    });
    assert_eq!(json["nodes"][0]["log"], log);
    assert!(json["nodes"][1]["log"].is_null());
    let retention = serde_json::json!({
        "purged": 4, "wanted": 50, "held_by": [{"id": 2, "why": "is repairing"}],
    });
    assert_eq!(json["retention"], retention);
}

#[test]
fn status_has_exactly_the_released_fields() {
    let json = serde_json::to_value(StatusJson::from_view(&view())).unwrap();
    let expected = serde_json::json!({
        "cluster": "00000000000000ab", "term": 4, "leader": 1, "epoch": "4-17", "primary": 1,
        "committed": {"index": 123, "gtid_set": "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5"},
        "nodes": [
            {"id": 1, "role": "primary", "healthy": true, "mysql": "127.0.0.1:7015",
             "executed_gtid_set": "", "lag_transactions": 0, "lag_ms": 0, "raft": "leader"},
            {"id": 2, "role": "repairing", "healthy": false, "message": "truncating",
             "mysql": "127.0.0.1:7015", "executed_gtid_set": "", "lag_transactions": 0, "lag_ms": 0,
             "raft": "learner"},
        ],
        "recent": [],
        "retention": {"purged": 0, "wanted": 0, "held_by": []},
        "survives": 0, "survives_at_best": 1, "reasons": ["node 2 has no vote yet"],
        "summary": "the cluster would not survive a failure: node 2 has no vote yet",
    });
    assert_eq!(json, expected);
}

#[test]
fn status_has_versions_and_blocked_features() {
    let mut view = view();
    view.nodes.get_mut(&NodeId(1)).unwrap().program_version = "0.2.0".to_owned();
    let held_up = OutdatedNode {
        features: vec!["backups".to_owned()],
        why: "node 2 blocks: backups".to_owned(),
    };
    view.held_up = [(NodeId(2), held_up)].into();
    view.archive_age_s = Some(2);
    view.backup_age_s = Some(7);
    view.backup_proof_age_s = Some(70);
    let json = serde_json::to_value(StatusJson::from_view(&view)).unwrap();
    assert_eq!(json["nodes"][0]["version"], "0.2.0");
    assert!(json["nodes"][1].get("version").is_none());
    let held_up = serde_json::json!([
        {"id": 2, "features": ["backups"], "why": "node 2 blocks: backups"},
    ]);
    assert_eq!(json["held_up"], held_up);
    assert_eq!(json["archive_age_s"], 2);
    assert_eq!(json["backup_age_s"], 7);
    assert_eq!(json["backup_proof_age_s"], 70);
}

#[test]
fn stale_replica_is_unhealthy() {
    let mut view = view();
    let replica = view.nodes.get_mut(&NodeId(2)).unwrap();
    (replica.healthy, replica.is_stale, replica.lag_ms) = (true, true, 31_000);
    let node = StatusJson::from_view(&view).nodes.remove(1);
    assert_eq!((node.healthy, node.lag_ms), (false, 31_000));
}

#[test]
fn node_without_cluster_has_status() {
    let json = serde_json::to_value(StatusJson::from_view(&ClusterView::default())).unwrap();
    assert_eq!(json["cluster"], "");
    assert_eq!(json["primary"], serde_json::Value::Null);
    assert_eq!(json["survives"], serde_json::Value::Null);
}

#[tokio::test]
async fn client_fetches_status() {
    let endpoint = start_server(None).await;
    let status = fetch_status(&TokioNet, &endpoint).await.unwrap();
    assert_eq!(status.nodes.len(), 2);
    assert_eq!(status.recent[0].what, "node 1 became primary");
}

#[tokio::test]
async fn history_has_exactly_the_released_fields() {
    let response = get(&start_server(None).await, "/api/history").await;
    let body = response.split_once("\r\n\r\n").unwrap().1;
    let json: serde_json::Value = serde_json::from_str(body).unwrap();
    let expected = serde_json::json!({
        "now_ms": 11,
        "samples": [
            {"at_ms": 9, "transactions_per_s": 1.5, "commit_us": 1900, "lag_ms": {"2": 70}},
            {"at_ms": 10, "lag_ms": {}},
        ],
        "events": [
            {"at_ms": 8, "kind": "start", "node": 2, "what": "node 2 started"},
            {"at_ms": 8, "kind": "role", "node": 2, "role": "replica", "healthy": false,
             "what": "node 2 is a replica and unhealthy"},
            {"at_ms": 8, "kind": "order", "node": 2, "what": "admin request: switchover to node 2",
             "by": "certificate ops, from 10.0.0.7"},
        ],
    });
    assert_eq!(json, expected);
}

#[tokio::test]
async fn live_samples_have_exactly_the_released_fields() {
    let response = get(&start_server(None).await, "/api/live").await;
    let body = response.split_once("\r\n\r\n").unwrap().1;
    let json: serde_json::Value = serde_json::from_str(body).unwrap();
    let sample = serde_json::json!({"at_ms": 10, "lag_ms": {}});
    let expected = serde_json::json!({"now_ms": 11, "every_ms": 2000, "samples": [sample]});
    assert_eq!(json, expected);
}

#[tokio::test]
async fn healthz_reports_own_health_then_cluster_summary() {
    // A healthy node responds with 200 whatever the problems of the other nodes.
    let safety = "the cluster would not survive a failure: node 2 has no vote yet\n";
    let ok = get(&start_server(None).await, "/healthz").await;
    assert!(ok.starts_with("HTTP/1.1 200"), "{ok}");
    assert!(ok.ends_with(&format!("\r\n\r\nok\n{safety}")), "{ok}");
    let unhealthy = get(&start_server(Some("no leader")).await, "/healthz").await;
    assert!(unhealthy.starts_with("HTTP/1.1 503"), "{unhealthy}");
    assert!(
        unhealthy.ends_with(&format!("\r\n\r\nno leader\n{safety}")),
        "{unhealthy}"
    );
}

#[tokio::test]
async fn metrics_use_openmetrics_format() {
    let text = get(&start_server(None).await, "/metrics").await;
    assert!(text.contains("application/openmetrics-text"), "{text}");
    assert!(text.contains("quorate_commits_total 3"), "{text}");
    assert!(text.trim_end().ends_with("# EOF"), "{text}");
}

#[tokio::test]
async fn dashboard_loads_no_external_resources() {
    let page = get(&start_server(None).await, "/").await;
    assert!(page.contains("<title>"), "{page}");
    for foreign in ["https://", "http://", "src=", "@import"] {
        assert!(!page.contains(foreign), "{foreign}");
    }
}

#[tokio::test]
async fn idle_and_slow_connections_do_not_delay_healthz() {
    let endpoint = start_server(None).await;
    let never_read = "GET / HTTP/1.1\r\nHost: x\r\n\r\n".repeat(100);
    for sent in ["", "GET /healthz HTTP/1.1\r\nHo", never_read.as_str()] {
        let mut open = Vec::new();
        for _ in 0..200 {
            let mut io = TokioNet.connect(&endpoint).await.unwrap();
            io.write_all(sent.as_bytes()).await.unwrap();
            open.push(io);
        }
        let response = tokio::time::timeout(Duration::from_secs(1), get(&endpoint, "/healthz"));
        assert!(response.await.unwrap().starts_with("HTTP/1.1 200"));
    }
}
