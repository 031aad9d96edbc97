//! What operators ask and order: any node passes it on to the primary.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_mysqld::ChannelStatus;
use quorate_types::{FollowingView, GtidSet, Writer};
use quorate_wire::v1::{FollowReply, FollowRequest, WriterChange};
use quorate_wire::writer_from_wire;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tonic::Status;

use crate::context::Context;
use crate::leadership::{Leadership, STEP_MAX};

/// A channel stops when its open transactions have ended.
const ANSWER_MAX: Duration = Duration::from_secs(60);

/// Answers, or has the primary do it.
pub(super) type Follow =
    Arc<dyn Fn(FollowRequest) -> BoxFuture<'static, Result<FollowReply, Status>> + Send + Sync>;

/// As [`WriterChange`].
#[derive(Debug)]
pub(super) struct Order {
    pub(super) after: u64,
    pub(super) writer: Writer,
    pub(super) needed: GtidSet,
    pub(super) answer: oneshot::Sender<Result<(), Status>>,
}

/// What the keeper saw last.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    /// Of the writer that it is about.
    pub(super) writer_changes: u64,
    pub(super) view: FollowingView,
    pub(super) channel: ChannelStatus,
    pub(super) at_source: Option<GtidSet>,
}

pub(super) fn service(
    context: &Arc<Context>,
    to_keeper: mpsc::Sender<Order>,
    seen: watch::Receiver<Option<Seen>>,
) -> Follow {
    let context = context.clone();
    Arc::new(move |request: FollowRequest| {
        let (context, to_keeper, seen) = (context.clone(), to_keeper.clone(), seen.clone());
        async move {
            let none = || Status::unavailable("there is no primary now");
            let primary = context.applied_state().primary.ok_or_else(none)?;
            if primary != context.node() {
                let client = context.clients.of(primary).filter(|_| !request.passed_on);
                let request = FollowRequest {
                    passed_on: true,
                    ..request
                };
                let reply = client.ok_or_else(none)?.follow(request).await?;
                return Ok(reply.into_inner());
            }
            if let Some(change) = request.change {
                give(&to_keeper, change).await?;
            }
            reply(&context, &seen).await
        }
        .boxed()
    })
}

async fn give(to_keeper: &mpsc::Sender<Order>, change: WriterChange) -> Result<(), Status> {
    let needed = GtidSet::try_from_wire(&change.needed_gtid_set);
    let (answer, answered) = oneshot::channel();
    let order = Order {
        after: change.after,
        writer: writer_from_wire(change.following),
        needed: needed.map_err(|error| Status::invalid_argument(error.to_string()))?,
        answer,
    };
    let ask = async {
        to_keeper.send(order).await.ok()?;
        answered.await.ok()
    };
    let answer = timeout(ANSWER_MAX, ask).await.ok().flatten();
    answer.unwrap_or_else(|| Err(Status::unavailable("the primary changed, or is busy")))
}

async fn reply(
    context: &Context,
    seen: &watch::Receiver<Option<Seen>>,
) -> Result<FollowReply, Status> {
    // A primary that was cut off would tell of the past.
    let leads = Leadership::obtain(&context.consensus, STEP_MAX).await;
    leads.map_err(|error| Status::unavailable(error.to_string()))?;
    let state = context.applied_state();
    let mut reply = FollowReply {
        cluster_id: context.cluster.0,
        writer_changes: state.settings.writer_changes,
        accepted_gtid_set: state.accepted.to_wire().into(),
        received_gtid_set: GtidSet::new().to_wire().into(),
        ..FollowReply::default()
    };
    if state.settings.writer == Writer::Clients {
        return Ok(reply);
    }
    let seen = seen.borrow().clone();
    let seen = seen.filter(|seen| seen.writer_changes == reply.writer_changes);
    let seen = seen.ok_or_else(|| Status::unavailable("the primary is not ready"))?;
    reply.following = Some(seen.view.into());
    reply.received_gtid_set = seen.channel.received.to_wire().into();
    reply.source_gtid_set = seen.at_source.map(|set| set.to_wire().into());
    reply.is_stuck = !seen.channel.applying && !seen.channel.apply_error.is_empty();
    reply.is_receiving = seen.channel.receiving;
    Ok(reply)
}
