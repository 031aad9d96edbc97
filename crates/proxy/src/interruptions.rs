//! Converts the replies of the `Interruptions` service, which nodes and standalone proxies both call.

use std::sync::Arc;

use quorate_wire::v1::CancelledReply;

use crate::{Cancellation, CancelledStatements};

#[must_use]
pub fn encode_cancelled(cancelled: &CancelledStatements) -> CancelledReply {
    let with = |kind| {
        let matching = cancelled.iter().filter(|(_, one)| **one == kind);
        matching.map(|(id, _)| *id).collect()
    };
    CancelledReply {
        queries: with(Cancellation::Query),
        connections: with(Cancellation::Connection),
    }
}

#[must_use]
pub fn decode_cancelled(reply: CancelledReply) -> CancelledStatements {
    let with = |ids: Vec<u32>, kind| ids.into_iter().map(move |id| (id, kind));
    let queries = with(reply.queries, Cancellation::Query);
    let connections = with(reply.connections, Cancellation::Connection);
    Arc::new(queries.chain(connections).collect())
}
