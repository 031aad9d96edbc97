//! The nodes' side of `quorate recover --keep-data`, with which an operator chooses between servers that differ.
//!
//! The other servers give up their data only once the chosen one is the primary. A failure therefore loses nothing.

use std::sync::Arc;
use std::time::Duration;

use quorate_proxy::ClusterWatch;
use quorate_types::{ClusterView, NodeId, Role};
use quorate_wire::v1::{KeepDataReply, KeepDataRequest};
use tokio::time::timeout;
use tonic::Status;

use crate::api::audit::describe_requester;
use crate::api::forward::{client_of, reply_from};
use crate::core::context::NodeContext;
use crate::core::leader::switchover::{choose_target, switch_over_once};
use crate::core::mark_file;
use crate::rpc::{invalid, unavailable};

/// How long a chosen server may be promoted despite its marks. They count again if it has not been.
const CHOICE_TIMEOUT: Duration = Duration::from_secs(30);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Carries out a request on the leader, or the leader's request on any node.
pub(super) async fn handle(
    context: &Arc<NodeContext>,
    request: KeepDataRequest,
) -> Result<KeepDataReply, Status> {
    let chosen = NodeId(request.node);
    if request.is_from_leader {
        record_choice(context, chosen).await?;
        return Ok(KeepDataReply::default());
    }
    context.shared.status_refresh.wait().await;
    let view = context.cluster_view();
    let node = view.nodes.get(&chosen);
    let node = node.ok_or_else(|| invalid(format!("there is no node {chosen}")))?;
    if node.role != Role::Primary {
        if !node.is_marked() {
            return Err(Status::failed_precondition(format!(
                "node {chosen} is not the primary, and is not known to differ from it"
            )));
        }
        make_primary(context, chosen).await?;
    }
    let description = format!("keep the data of node {chosen}");
    let requester = describe_requester(request.by.as_ref());
    context
        .recent
        .record_admin_request(chosen, &description, requester);
    let mut reply = KeepDataReply::default();
    for (id, node) in &view.nodes {
        if *id != chosen
            && node.role != Role::Witness
            && send_choice(context, *id, chosen).await.is_err()
        {
            reply.unreachable.push(id.0);
        }
    }
    Ok(reply)
}

async fn make_primary(context: &Arc<NodeContext>, chosen: NodeId) -> Result<(), Status> {
    let refused = |error| Status::failed_precondition(format!("{error}"));
    let mut unmarked = ClusterView::clone(&context.cluster_view());
    unmarked.nodes.entry(chosen).or_default().differs.clear();
    choose_target(&unmarked, &context.members(), Some(chosen)).map_err(refused)?;
    send_choice(context, chosen, chosen).await?;
    context.shared.status_refresh.wait().await;
    // Without a primary, the only server that can be promoted now takes over by itself.
    if unmarked.primary.is_some() {
        switch_over_once(context, chosen).await.map_err(refused)?;
    }
    let mut view = context.serving.view();
    let serves = view.wait_for(|view| {
        view.nodes
            .get(&chosen)
            .is_some_and(|node| node.role == Role::Primary)
    });
    match timeout(CHOICE_TIMEOUT, serves).await {
        Ok(_) => Ok(()),
        Err(_) => Err(Status::unavailable(format!(
            "node {chosen} has not become the primary yet: check `quorate status`, and repeat the command"
        ))),
    }
}

async fn send_choice(context: &Arc<NodeContext>, to: NodeId, chosen: NodeId) -> Result<(), Status> {
    if to == context.node() {
        return record_choice(context, chosen).await;
    }
    let request = KeepDataRequest {
        node: chosen.0,
        by: None,
        is_from_leader: true,
    };
    let reply = timeout(REQUEST_TIMEOUT, client_of(context, to)?.keep_data(request)).await;
    let reply = reply.map_err(|_| Status::unavailable(format!("node {to} is unreachable")))?;
    reply_from(to, reply).map(drop)
}

/// Lets this node's server be promoted if it is the chosen one, and otherwise be cloned from that one.
async fn record_choice(context: &Arc<NodeContext>, chosen: NodeId) -> Result<(), Status> {
    if chosen != context.node() {
        let mut applied = context.raft.applied_state();
        let is_primary = applied.wait_for(|state| state.primary == Some(chosen));
        let epoch = match timeout(REQUEST_TIMEOUT, is_primary).await {
            Ok(Ok(state)) => state.epoch,
            _ => return Err(Status::aborted(format!("node {chosen} is not the primary"))),
        };
        let stored = mark_file::update(context, move |_, marks| marks.give_up(epoch));
        return stored.await.map_err(unavailable);
    }
    let (context, (done, is_done)) = (context.clone(), tokio::sync::oneshot::channel());
    // The choice must expire even if this request is cancelled.
    tokio::spawn(async move {
        mark_file::update_in_memory(&context, |marks| marks.is_chosen = true).await;
        let _ = done.send(());
        tokio::time::sleep(CHOICE_TIMEOUT).await;
        mark_file::update_in_memory(&context, |marks| marks.is_chosen = false).await;
    });
    is_done.await.map_err(unavailable)
}
