//! Collects the major events that this node has missed from its peers, such as the failover after its own crash.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_types::{NodeId, Role};
use quorate_wire::v1::{HistoryReply, HistoryRequest};
use tokio::time::{sleep, timeout};

use crate::core::context::NodeContext;
use crate::feature_state::FeatureState;
use crate::history::json::{HistoryEvent, HistoryEventKind};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The peers record an event at about the same time as this node.
const COLLECTION_DELAY: Duration = Duration::from_secs(1);
const AGE_MAX_MS: u64 = 30 * 86_400_000;

pub(super) async fn collect_after_events(context: Arc<NodeContext>) {
    loop {
        FeatureState::of(&context).history_changed.notified().await;
        sleep(COLLECTION_DELAY).await;
        let replies = collect(&context).await;
        let observed = replies
            .into_values()
            .filter_map(|reply| reply.last_seen_outage);
        let observed: Vec<_> = observed.filter_map(HistoryEvent::from_entry).collect();
        for outage in context
            .recent
            .no_primary
            .take_ended(context.node(), &observed)
        {
            context.recent.history().add_event(outage);
        }
    }
}

/// Adds the events of the reachable peers to the history, and returns the rest of their replies.
async fn collect(context: &NodeContext) -> BTreeMap<NodeId, HistoryReply> {
    let view = context.cluster_view();
    let peers = view
        .nodes
        .iter()
        .filter(|(id, node)| **id != context.node() && node.role != Role::Down);
    let clients: Vec<_> = peers
        .filter_map(|(id, _)| Some((*id, context.clients.admin(*id)?)))
        .collect();
    let requests = clients.into_iter().map(|(id, mut client)| async move {
        let reply = timeout(REQUEST_TIMEOUT, client.history(HistoryRequest::default())).await;
        Some((id, reply.ok()?.ok()?.into_inner()))
    });
    let mut replies: BTreeMap<_, _> = join_all(requests).await.into_iter().flatten().collect();
    replies.retain(|_, reply| reply.cluster_id == context.cluster.0);
    let entries = replies
        .values_mut()
        .flat_map(|reply| reply.events.drain(..));
    let since_ms = context.clock.wall_ms().saturating_sub(AGE_MAX_MS);
    for event in entries
        .filter(|entry| entry.at_ms >= since_ms)
        .filter_map(HistoryEvent::from_entry)
    {
        context.recent.history().add_unique_event(event);
    }
    replies
}

pub(crate) async fn reply(context: &NodeContext, request: HistoryRequest) -> HistoryReply {
    let (recent, own) = (&context.recent, context.node());
    let mut missing_nodes = Vec::new();
    if request.asks_peers {
        let (replies, view) = (collect(context).await, context.cluster_view());
        let missing = view
            .nodes
            .keys()
            .filter(|id| **id != own && !replies.contains_key(id));
        missing_nodes = missing.map(|id| id.0).collect();
    }
    // Other events have no identity by which a peer could recognize those that it has.
    let is_shared = |event: &HistoryEvent| {
        event.epoch.is_some()
            || matches!(
                event.kind,
                HistoryEventKind::Order | HistoryEventKind::Warning | HistoryEventKind::Outage
            )
    };
    let history = match request.asks_peers {
        true => recent.listed_history(own),
        false => recent.history().json(0),
    };
    HistoryReply {
        cluster_id: context.cluster.0,
        events: (history.events.into_iter())
            .filter(|event| request.asks_peers || is_shared(event))
            .map(Into::into)
            .collect(),
        last_seen_outage: recent.no_primary.latest().map(Into::into),
        missing_nodes,
        dropped_until_ms: recent.history().dropped_until_ms(),
    }
}
