//! Protobuf conversions for parts of the status: admin events, outdated nodes, service health and
//! schema change progress.

use std::collections::BTreeMap;

use quorate_types::{
    AdminEvent, NodeId, NodeWarning, OutdatedNode, SchemaChangeProgress, ServiceHealth,
};

use crate::v1;
use crate::v1::service_health::Warning;

pub(super) fn service_to_wire(service: &ServiceHealth) -> v1::ServiceHealth {
    v1::ServiceHealth {
        proxy_port: service.proxy_port,
        read_write_address: service.read_write_address.clone(),
        commit_problem: service.commit_problem.clone(),
        login_problem: service.login_problem.clone(),
        disk_sync_us: service.disk_sync_us,
        disk_wait_ms: service.disk_wait_ms,
        disk_free_bytes: service.disk_free_bytes,
        connections: service.connections,
        connections_max: service.connections_max,
        warnings: service
            .warnings
            .iter()
            .cloned()
            .map(|NodeWarning { kind, text }| Warning { kind, text })
            .collect(),
    }
}

pub(super) fn service_from_wire(service: v1::ServiceHealth) -> ServiceHealth {
    ServiceHealth {
        proxy_port: service.proxy_port,
        read_write_address: service.read_write_address,
        commit_problem: service.commit_problem,
        login_problem: service.login_problem,
        disk_sync_us: service.disk_sync_us,
        disk_wait_ms: service.disk_wait_ms,
        disk_free_bytes: service.disk_free_bytes,
        connections: service.connections,
        connections_max: service.connections_max,
        warnings: service
            .warnings
            .into_iter()
            .map(|Warning { kind, text }| NodeWarning { kind, text })
            .collect(),
    }
}

pub(super) fn admin_event_to_wire(event: &AdminEvent) -> v1::Order {
    v1::Order {
        at_ms: event.at_ms,
        node: event.node.0,
        what: event.what.clone(),
        by: event.by.clone(),
    }
}

pub(super) fn admin_event_from_wire(event: v1::Order) -> AdminEvent {
    AdminEvent {
        at_ms: event.at_ms,
        node: NodeId(event.node),
        what: event.what,
        by: event.by,
    }
}

pub(super) fn outdated_nodes_to_wire(outdated: &BTreeMap<NodeId, OutdatedNode>) -> Vec<v1::HeldUp> {
    let nodes = outdated.iter();
    nodes
        .map(|(node, outdated)| v1::HeldUp {
            node: node.0,
            features: outdated.features.clone(),
            why: outdated.why.clone(),
        })
        .collect()
}

pub(super) fn outdated_nodes_from_wire(
    outdated: Vec<v1::HeldUp>,
) -> BTreeMap<NodeId, OutdatedNode> {
    let nodes = outdated.into_iter();
    nodes
        .map(|message| {
            let outdated = OutdatedNode {
                features: message.features,
                why: message.why,
            };
            (NodeId(message.node), outdated)
        })
        .collect()
}

pub(super) fn schema_change_to_wire(change: &SchemaChangeProgress) -> v1::TableChange {
    v1::TableChange {
        id: change.id,
        table: change.table.clone(),
        change: change.change.clone(),
        rows: change.rows,
        rows_in_all: change.rows_in_all,
        doing: change.doing.clone(),
        ended: change.ended.clone(),
    }
}

pub(super) fn schema_change_from_wire(change: v1::TableChange) -> SchemaChangeProgress {
    SchemaChangeProgress {
        id: change.id,
        table: change.table,
        change: change.change,
        rows: change.rows,
        rows_in_all: change.rows_in_all,
        doing: change.doing,
        ended: change.ended,
    }
}
