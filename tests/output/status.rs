//! Snapshots of the output of `quorate status` in typical cluster states.
//!
//! A mock node reports each state. Text that a node composes, such as reasons and messages, is therefore test input.

use quorate_tests::{healthy_view, status_output};
use quorate_types::{
    ClusterView, DiscardedTransactions, FaultTolerance, FollowStatus, LogIndex, NodeId, NodeView,
    OutdatedNode, Role, SchemaChangeProgress,
};

use crate::{BINARY, assert_snapshot};

async fn assert_status(name: &str, view: &ClusterView) {
    assert_snapshot("status", name, &status_output(BINARY, view, &[]).await);
}

fn node(view: &mut ClusterView, id: u64) -> &mut NodeView {
    view.nodes.get_mut(&NodeId(id)).expect("the node exists")
}

fn set_role(view: &mut ClusterView, id: u64, role: Role) {
    let node = node(view, id);
    node.role = role;
    node.healthy = false;
    if role == Role::Down {
        *node = NodeView {
            mysql_address: node.mysql_address.clone(),
            ..NodeView::default()
        };
    }
}

/// Marks the cluster as unable to survive another failure. `no_writes` is empty if it still accepts writes.
fn set_at_risk(view: &mut ClusterView, no_writes: &str, reason: &str) {
    view.safety = Some(FaultTolerance {
        survives: 0,
        survives_at_best: 1,
        reasons: vec![reason.to_owned()],
        no_writes: no_writes.to_owned(),
    });
}

#[tokio::test]
async fn healthy() {
    assert_status("healthy", &healthy_view()).await;
}

#[tokio::test]
async fn not_bootstrapped() {
    assert_status("not_bootstrapped", &ClusterView::default()).await;
}

#[tokio::test]
async fn degraded() {
    let mut view = healthy_view();
    set_role(&mut view, 3, Role::Down);
    set_at_risk(&mut view, "", "node 3 is unreachable");
    node(&mut view, 2).lag_transactions = 340;
    node(&mut view, 2).lag_ms = 4200;
    view.backup_age_s = None;
    assert_status("degraded", &view).await;
}

#[tokio::test]
async fn no_majority() {
    let mut view = healthy_view();
    view.leader = None;
    set_role(&mut view, 1, Role::Fenced);
    set_role(&mut view, 2, Role::Down);
    set_role(&mut view, 3, Role::Down);
    set_at_risk(&mut view, "no majority", "nodes 2 and 3 are unreachable");
    assert_status("no_majority", &view).await;
}

#[tokio::test]
async fn failover_in_progress() {
    let mut view = healthy_view();
    set_role(&mut view, 1, Role::Promoting);
    set_role(&mut view, 3, Role::Down);
    set_at_risk(&mut view, "no primary", "node 3 is unreachable");
    assert_status("failover_in_progress", &view).await;
}

#[tokio::test]
async fn slow_failover() {
    let mut view = healthy_view();
    for id in [2, 3] {
        node(&mut view, id).busy_ms = 57_500;
        node(&mut view, id).busy_table = "app.orders".to_owned();
    }
    assert_status("slow_failover", &view).await;
}

#[tokio::test]
async fn following() {
    let mut view = healthy_view();
    node(&mut view, 1).following = Some(FollowStatus {
        source: "old-primary:3306".to_owned(),
        lag_transactions: 12,
        lag_ms: 2500,
        ..FollowStatus::default()
    });
    assert_status("following", &view).await;
}

#[tokio::test]
async fn repair() {
    let mut view = healthy_view();
    set_role(&mut view, 3, Role::Cloning);
    set_at_risk(&mut view, "", "node 3 is being cloned");
    node(&mut view, 2).differs = vec!["app.orders".to_owned(), "app.users".to_owned()];
    node(&mut view, 3).message = "cloning from node 1".to_owned();
    node(&mut view, 3).kept_cuts.push(DiscardedTransactions {
        at_ms: 1_700_000_000_000,
        name: "1700000000000".to_owned(),
        bytes: 4096,
    });
    assert_status("repair", &view).await;
}

#[tokio::test]
async fn online_schema_change() {
    let mut view = healthy_view();
    let primary = node(&mut view, 1);
    primary.table_change = Some(SchemaChangeProgress {
        table: "app.orders".to_owned(),
        change: "ADD note TEXT".to_owned(),
        rows: 250_000,
        rows_in_all: 1_000_000,
        doing: "copies rows".to_owned(),
        ..SchemaChangeProgress::default()
    });
    let pinned_sessions = [("named lock", 1), ("temporary table", 2)];
    let pinned_sessions = pinned_sessions.map(|(reason, count)| (reason.to_owned(), count));
    primary.bound_sessions = pinned_sessions.into();
    assert_status("online_schema_change", &view).await;
}

#[tokio::test]
async fn log_full() {
    let mut view = healthy_view();
    set_role(&mut view, 3, Role::Down);
    set_at_risk(&mut view, "the log is full", "node 3 is unreachable");
    for id in [1, 2] {
        let log = &mut node(&mut view, id).log;
        (log.bytes, log.disk_bytes, log.is_full) = (13 << 30, 14 << 30, true);
    }
    let retention = &mut view.retention;
    retention.wanted = LogIndex(900);
    retention.held_by.insert(NodeId(3), "is down".to_owned());
    assert_status("log_full", &view).await;
}

#[tokio::test]
async fn rolling_upgrade_with_witness_and_learner() {
    let mut view = healthy_view();
    let learner = NodeView {
        learner: true,
        mysql_address: "127.0.0.1:7045".to_owned(),
        ..node(&mut view, 2).clone()
    };
    view.nodes.insert(NodeId(4), learner);
    node(&mut view, 3).role = Role::Witness;
    node(&mut view, 3).mysql_address.clear();
    node(&mut view, 2).program_version = "0.1.0".to_owned();
    let outdated = OutdatedNode {
        features: vec!["backups".to_owned()],
        why: "node 2 must be upgraded to enable backups".to_owned(),
    };
    view.held_up.insert(NodeId(2), outdated);
    assert_status("rolling_upgrade", &view).await;
}
