//! Tests of the protobuf conversions of the cluster and node status.

use proptest::prelude::*;
use quorate_types::{
    Epoch, LeaderId, LogId, LogRetention, OutdatedNode, RaftLogStats, SchemaChangeProgress,
};

use super::*;

fn node_view(role: Role) -> NodeView {
    NodeView {
        role,
        healthy: role == Role::Replica,
        message: format!("is {role}"),
        gate_address: "127.0.0.1:7016".to_owned(),
        mysql_address: "127.0.0.1:7015".to_owned(),
        executed: "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5".parse().unwrap(),
        durable: "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-3".parse().unwrap(),
        lag_transactions: 3,
        lag_ms: 1500,
        is_stale: role == Role::Replica,
        is_stopping: role == Role::Primary,
        server_version: "9.7.4".to_owned(),
        learner: role == Role::Cloning,
        placement: quorate_types::Placement {
            priority: quorate_types::Priority::MAX,
            is_drained: role == Role::Replica,
            is_reporting: role == Role::Cloning,
        },
        sessions: 12,
        kept_cuts: vec![DiscardedTransactions {
            at_ms: 1_700_000_000_000,
            name: "17-3".to_owned(),
            bytes: 4096,
        }],
        log: RaftLogStats {
            first: LogIndex(4),
            last: LogIndex(90),
            bytes: 5000,
            disk_bytes: 9000,
            budget_bytes: 6000,
            age_ms: 77,
            is_full: true,
        },
        differs: vec!["app.t".to_owned()],
        events_recorded: Some(GtidSet::new()),
        computed_late: "{}".to_owned(),
        settings: [("sql_mode".to_owned(), "ANSI".to_owned())].into(),
        host: "db1".to_owned(),
        commit_us: 1900,
        service: quorate_types::ServiceHealth {
            commit_problem: "the disk is full".to_owned(),
            read_write_address: "db1:7010".to_owned(),
            login_problem: "too many connections".to_owned(),
            disk_sync_us: 400,
            disk_wait_ms: 3,
            proxy_port: 7019,
            disk_free_bytes: Some(0),
            connections: 130,
            connections_max: 131,
            warnings: vec![quorate_types::NodeWarning {
                kind: "disk_low".to_owned(),
                text: "1 MiB is free".to_owned(),
            }],
        },
        busy_ms: 58_000,
        busy_table: "app.log".to_owned(),
        program_version: "0.2.0".to_owned(),
        bound_sessions: [("a temporary table".to_owned(), 2)].into(),
        table_change: Some(table_change()),
        following: Some(quorate_types::FollowStatus {
            source: "db0:3306".to_owned(),
            lag_transactions: 7,
            lag_ms: 900,
            silent_ms: 40,
            trouble: "it does not answer".to_owned(),
        }),
    }
}

fn table_change() -> SchemaChangeProgress {
    SchemaChangeProgress {
        id: 7,
        table: "app.orders".to_owned(),
        change: "ADD INDEX (customer)".to_owned(),
        rows: 500,
        rows_in_all: 9000,
        doing: "copying".to_owned(),
        ended: Some("it was stopped".to_owned()),
    }
}

fn safety() -> FaultTolerance {
    FaultTolerance {
        survives: 1,
        survives_at_best: 2,
        reasons: vec!["node 5 does not answer".to_owned()],
        no_writes: "node 2 takes over".to_owned(),
    }
}

fn view() -> ClusterView {
    let leader = LeaderId {
        term: Term(4),
        node: NodeId(1),
    };
    let index = LogIndex(17);
    ClusterView {
        cluster: Some(ClusterId(7)),
        term: Term(4),
        leader: Some(NodeId(1)),
        epoch: Some(Epoch(LogId { leader, index })),
        primary: Some(NodeId(1)),
        applied: LogIndex(123),
        accepted: "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-8".parse().unwrap(),
        nodes: (1..).map(NodeId).zip(Role::ALL.map(node_view)).collect(),
        retention: LogRetention {
            purged: LogIndex(3),
            wanted: LogIndex(40),
            held_by: [(NodeId(3), "is down".to_owned())].into(),
        },
        safety: Some(safety()),
        held_up: [(NodeId(3), outdated_node())].into(),
        archive_age_s: Some(3),
        restorable_from_age_s: Some(900),
        backup_age_s: Some(0),
        backup_proof_age_s: Some(86_400),
    }
}

fn outdated_node() -> OutdatedNode {
    OutdatedNode {
        features: vec!["backups".to_owned()],
        why: "node 3 holds up backups".to_owned(),
    }
}

#[test]
fn cluster_view_round_trips() {
    for view in [view(), ClusterView::default()] {
        let bytes = crate::encode_message(&status_reply(NodeId(3), &view));
        let reply = crate::decode_message(bytes).unwrap();
        assert_eq!(cluster_view(reply).unwrap(), view);
    }
}

#[test]
fn node_report_round_trips() {
    let full = NodeStatusReport {
        cluster: Some(ClusterId(7)),
        node: NodeId(2),
        view: node_view(Role::Cloning),
        raft: RaftRole::Learner,
        incarnation: Incarnation(5),
        server_uuid: Some(Uuid([9; 16])),
        term: Term(4),
        leader: Some(NodeId(1)),
        last_index: LogIndex(20),
        applied: LogIndex(19),
        apply_level: 1,
        members: [NodeId(1), NodeId(2)].into(),
        safety: Some(safety()),
        last_archive_ms: Some(1_700_000_060_000),
        restorable_from_ms: Some(1_600_000_000_000),
        last_backup_ms: Some(1_700_000_000_000),
        last_trial_restore_ms: Some(1_600_000_000_000),
        admin_events: vec![AdminEvent {
            at_ms: 9,
            node: NodeId(2),
            what: "switchover".to_owned(),
            by: "somebody".to_owned(),
        }],
    };
    for report in [full, NodeStatusReport::default()] {
        let reply = v1::NodeStatusReply::from(&report);
        assert_eq!(NodeStatusReport::try_from(reply).unwrap(), report);
    }
}

#[test]
fn rejects_unknown_role() {
    let mut reply = status_reply(NodeId(1), &view());
    reply.nodes[0].role = 99;
    let error = cluster_view(reply).unwrap_err();
    assert_eq!(error.to_string(), "field `role` has invalid value 99");
}

proptest! {
    #[test]
    fn arbitrary_replies_never_panic(
        bytes in prop::collection::vec(any::<u8>(), 0..300),
    ) {
        if let Ok(reply) = crate::decode_message::<v1::StatusReply>(bytes.clone().into()) {
            let _ = cluster_view(reply);
        }
        if let Ok(reply) = crate::decode_message::<v1::NodeStatusReply>(bytes.into()) {
            let _ = NodeStatusReport::try_from(reply);
        }
    }
}

/// Older nodes do not send `visible_gtid_set`. Their servers sync every commit, so all executed
/// transactions are durable.
#[test]
fn executed_set_of_older_node_counts_as_durable() {
    let sent = node_view(Role::Replica);
    let mut message = node_to_wire(NodeId(2), &sent, RaftRole::Follower);
    message.visible_gtid_set = None;
    let (_, received, _) = node_from_wire(message).unwrap();
    assert_eq!(
        (&received.executed, &received.durable),
        (&sent.durable, &sent.durable)
    );
}
