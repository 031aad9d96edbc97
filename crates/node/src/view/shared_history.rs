//! Collects the major events that this node has missed from its peers, such as the failover after its own crash.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_types::Role;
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
        collect(&context).await;
    }
}

async fn collect(context: &NodeContext) {
    let view = context.cluster_view();
    let peers = view
        .nodes
        .iter()
        .filter(|(id, node)| **id != context.node() && node.role != Role::Down);
    let clients: Vec<_> = peers
        .filter_map(|(id, _)| context.clients.admin(*id))
        .collect();
    let requests = clients.into_iter().map(|mut client| async move {
        let reply = timeout(REQUEST_TIMEOUT, client.history(HistoryRequest::default())).await;
        Some(reply.ok()?.ok()?.into_inner())
    });
    let replies = join_all(requests).await.into_iter().flatten();
    let entries = replies
        .filter(|reply| reply.cluster_id == context.cluster.0)
        .flat_map(|reply| reply.events);
    let since_ms = context.clock.wall_ms().saturating_sub(AGE_MAX_MS);
    for event in entries
        .filter(|entry| entry.at_ms >= since_ms)
        .filter_map(HistoryEvent::from_entry)
    {
        context.recent.history().add_unique_event(event);
    }
}

pub(crate) async fn reply(context: &NodeContext, request: HistoryRequest) -> HistoryReply {
    if request.asks_peers {
        collect(context).await;
    }
    // Other events have no identity by which a peer could recognize those that it has.
    let is_shared = |event: &HistoryEvent| {
        event.epoch.is_some()
            || matches!(
                event.kind,
                HistoryEventKind::Order | HistoryEventKind::Warning
            )
    };
    let events = context.recent.history().json(0).events.into_iter();
    HistoryReply {
        cluster_id: context.cluster.0,
        events: events
            .filter(|event| request.asks_peers || is_shared(event))
            .map(Into::into)
            .collect(),
    }
}
