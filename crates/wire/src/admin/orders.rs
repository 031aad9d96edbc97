//! Protobuf conversions for parts of the status: admin events, outdated nodes and schema change
//! progress.

use std::collections::BTreeMap;

use quorate_types::{HeldUp, NodeId, Order, TableChange};

use crate::v1;

pub(super) fn to_wire(order: &Order) -> v1::Order {
    v1::Order {
        at_ms: order.at_ms,
        node: order.node.0,
        what: order.what.clone(),
        by: order.by.clone(),
    }
}

pub(super) fn from_wire(order: v1::Order) -> Order {
    Order {
        at_ms: order.at_ms,
        node: NodeId(order.node),
        what: order.what,
        by: order.by,
    }
}

pub(super) fn held_up_to_wire(held_up: &BTreeMap<NodeId, HeldUp>) -> Vec<v1::HeldUp> {
    let nodes = held_up.iter();
    nodes
        .map(|(node, held_up)| v1::HeldUp {
            node: node.0,
            features: held_up.features.clone(),
            why: held_up.why.clone(),
        })
        .collect()
}

pub(super) fn held_up_from_wire(held_up: Vec<v1::HeldUp>) -> BTreeMap<NodeId, HeldUp> {
    let nodes = held_up.into_iter();
    nodes
        .map(|one| {
            let held_up = HeldUp {
                features: one.features,
                why: one.why,
            };
            (NodeId(one.node), held_up)
        })
        .collect()
}

pub(super) fn change_to_wire(change: &TableChange) -> v1::TableChange {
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

pub(super) fn change_from_wire(change: v1::TableChange) -> TableChange {
    TableChange {
        id: change.id,
        table: change.table,
        change: change.change,
        rows: change.rows,
        rows_in_all: change.rows_in_all,
        doing: change.doing,
        ended: change.ended,
    }
}
