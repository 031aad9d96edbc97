//! Checks that released JSON fields and enumerated values still exist, including those that a
//! healthy cluster omits.
//!
//! `quorate status --json` runs against a mock node. `/api/status` serializes the same type. The history endpoints need
//! a running node, so their rare fields are checked by serializing the response type.

use quorate_node::http::{ChartSample, HistoryEvent, HistoryEventKind, HistoryJson};
use quorate_tests::{JsonDocuments, ReleasedList, healthy_view, status_output};
use quorate_types::{
    ClusterView, DiscardedTransactions, FollowStatus, NodeId, NodeView, NodeWarning, OutdatedNode,
    Role, SchemaChangeProgress,
};
use quorate_wire::status_json::{FailoverJson, StatusJson};

use crate::BINARY;

fn text() -> String {
    "text".to_owned()
}

/// Returns a cluster state that sets every optional field and has a node in every role.
fn view_with_all_fields() -> ClusterView {
    let mut view = healthy_view();
    view.archive_age_s = Some(1);
    view.restorable_from_age_s = Some(1);
    view.backup_proof_age_s = Some(1);
    view.retention.held_by.insert(NodeId(2), text());
    let blocked_features = OutdatedNode {
        features: vec![text()],
        why: text(),
    };
    view.held_up.insert(NodeId(2), blocked_features);
    let safety = view.safety.get_or_insert_default();
    safety.reasons.push(text());
    safety.no_writes = text();
    for (id, node) in &mut view.nodes {
        node.message = text();
        node.host = text();
        node.commit_us = 1;
        node.server_version = text();
        node.service.connections_max = 1;
        node.service.disk_free_bytes = Some(1);
        node.service.disk_sync_us = 1;
        node.service.warnings.push(NodeWarning {
            kind: text(),
            text: text(),
        });
        // Only an unmarked replica has a failover delay.
        node.differs.extend((*id == NodeId(3)).then(text));
        node.computed_late = text();
        node.bound_sessions.insert(text(), 1);
        node.busy_ms = 60_000;
        node.busy_table = text();
        node.following = Some(FollowStatus::default());
        node.kept_cuts.push(DiscardedTransactions::default());
        node.table_change = Some(SchemaChangeProgress {
            ended: Some(text()),
            ..SchemaChangeProgress::default()
        });
    }
    for (id, role) in (4..).zip(Role::ALL) {
        let learner = NodeView {
            role,
            learner: true,
            ..NodeView::default()
        };
        view.nodes.insert(NodeId(id), learner);
    }
    view
}

/// The last failover is not part of the cluster state, so the mock node cannot report it.
fn status_with_last_failover() -> StatusJson {
    StatusJson {
        last_failover: Some(FailoverJson {
            at_ms: 1,
            what: text(),
            cause: Some(text()),
            write_pause_ms: Some(1),
            is_estimated: false,
        }),
        ..StatusJson::default()
    }
}

fn history_with_all_fields() -> HistoryJson {
    let kinds = [
        HistoryEventKind::Start,
        HistoryEventKind::Role,
        HistoryEventKind::Failover,
        HistoryEventKind::Switchover,
        HistoryEventKind::Members,
        HistoryEventKind::Order,
        HistoryEventKind::Safety,
        HistoryEventKind::Note,
    ];
    let event = |kind| HistoryEvent {
        epoch: Some(text()),
        cause: Some(text()),
        write_pause_ms: Some(1),
        is_estimated: false,
        at_ms: 1,
        kind,
        node: Some(1),
        role: Some(text()),
        healthy: Some(true),
        what: text(),
        by: Some(text()),
    };
    HistoryJson {
        now_ms: 1,
        samples: vec![ChartSample {
            at_ms: 1,
            transactions_per_s: Some(1.0),
            commit_us: Some(1),
            lag_ms: [(1, 1)].into(),
        }],
        events: kinds.map(event).into(),
    }
}

#[tokio::test]
async fn released_json_fields_are_serialized() {
    let mut documents = JsonDocuments::default();
    for view in [view_with_all_fields(), ClusterView::default()] {
        documents.add("status", &status_output(BINARY, &view, &["--json"]).await);
    }
    let status = serde_json::to_string(&status_with_last_failover());
    documents.add("status", &status.expect("serialize the status"));
    let history = serde_json::to_string(&history_with_all_fields());
    documents.add("history", &history.expect("serialize the history"));
    ReleasedList::load("json-all-fields.txt").assert_all(|entry| documents.contains(entry));
}
