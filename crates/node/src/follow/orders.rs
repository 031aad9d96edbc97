//! Handles `quorate follow` requests: status queries, changes of the writer, and skipping a
//! transaction. Nodes other than the primary forward them to the primary.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use quorate_mysqld::{ChannelStatus, Host};
use quorate_net::Net;
use quorate_types::{FollowingView, Gtid, GtidSet, Writer};
use quorate_wire::v1::{FollowReply, FollowRequest, WriterChange};
use quorate_wire::writer_from_wire;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tonic::Status;

use crate::context::Context;
use crate::leadership::{Leadership, STEP_MAX};
use crate::rpc::{Handler, invalid, unavailable};
use crate::server::Server;
use crate::server::logins::{ServerError, in_time};

/// Timeout for a change of the writer. It is long because a replication channel stops only after
/// its open transactions have finished.
const ANSWER_MAX: Duration = Duration::from_secs(60);

/// Callback that handles a `quorate follow` request, or forwards it to the primary.
pub(super) type Follow = Handler<FollowRequest, FollowReply>;

/// A request to change who writes to the cluster, with a channel for the result. See
/// [`WriterChange`] for the meaning of the fields.
#[derive(Debug)]
pub(super) struct Order {
    pub(super) after: u64,
    pub(super) writer: Writer,
    pub(super) needed: GtidSet,
    pub(super) disabled_events: Vec<String>,
    pub(super) answer: oneshot::Sender<Result<(), Status>>,
}

/// The state of replication from the external source, as last observed by the primary.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    /// The number of writer changes at the time of the observation, which identifies the writer
    /// that it applies to.
    pub(super) writer_changes: u64,
    pub(super) view: FollowingView,
    pub(super) channel: ChannelStatus,
    pub(super) at_source: Option<GtidSet>,
}

pub(super) fn service<N: Net, H: Host>(
    context: &Arc<Context>,
    server: &Arc<Server<N, H>>,
    to_keeper: mpsc::Sender<Order>,
    seen: watch::Receiver<Option<Seen>>,
) -> Follow {
    let (context, server) = (context.clone(), server.clone());
    Arc::new(move |request: FollowRequest| {
        let (context, to_keeper, seen) = (context.clone(), to_keeper.clone(), seen.clone());
        let server = server.clone();
        async move {
            let none = || Status::unavailable("the cluster currently has no primary");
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
            if let Some(gtid) = &request.skip {
                skip(&server, gtid).await?;
            }
            let mut reply = reply(&context, &seen).await?;
            let is_closed = server.closed.borrow().is_some();
            if reply.following.is_none() && is_closed {
                return Err(Status::unavailable(
                    "the primary does not accept writes yet: see the log of its node",
                ));
            }
            if request.asks_server {
                let ask = ask_server(&context, &server, request.ends_transactions, &mut reply);
                let asked = in_time("querying mysqld", STEP_MAX, ask).await;
                asked.map_err(unavailable)?;
            }
            Ok(reply)
        }
        .boxed()
    })
}

/// Passes a change of the writer to the control loop, and waits until mysqld is configured for it.
async fn give(to_keeper: &mpsc::Sender<Order>, change: WriterChange) -> Result<(), Status> {
    let needed = GtidSet::try_from_wire(&change.needed_gtid_set);
    let (answer, answered) = oneshot::channel();
    let order = Order {
        after: change.after,
        writer: writer_from_wire(change.following),
        needed: needed.map_err(invalid)?,
        disabled_events: change.disabled_events,
        answer,
    };
    let ask = async {
        to_keeper.send(order).await.ok()?;
        answered.await.ok()
    };
    let answer = timeout(ANSWER_MAX, ask).await.ok().flatten();
    answer.unwrap_or_else(|| Err(Status::unavailable("the request was not completed: the primary \
         changed or is busy")))
}

async fn reply(
    context: &Context,
    seen: &watch::Receiver<Option<Seen>>,
) -> Result<FollowReply, Status> {
    // Confirm leadership first: a partitioned primary would report stale state.
    let leads = Leadership::obtain(&context.consensus, STEP_MAX).await;
    leads.map_err(unavailable)?;
    let state = context.applied_state();
    let mut reply = FollowReply {
        cluster_id: context.cluster.0,
        nodes: state.members.keys().map(|node| node.0).collect(),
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
    reply.is_stuck = seen.channel.is_stuck() || matches!(state.settings.writer, Writer::Halted(_));
    reply.is_applying = seen.channel.applying;
    reply.source_uuid = seen.channel.source_uuid;
    reply.is_receiving = seen.channel.receiving;
    Ok(reply)
}

/// Adds to `reply` whether mysqld has transactions that may still commit, and which scheduled
/// events are disabled. With `end`, sessions with uncommitted writes are killed if client writes
/// have been stopped.
async fn ask_server<N: Net, H: Host>(
    context: &Context,
    server: &Server<N, H>,
    end: bool,
    reply: &mut FollowReply,
) -> Result<(), ServerError> {
    let (accepted, mut session) = (context.accepted(), server.session().await?);
    // A transaction is accepted shortly before it becomes visible on the server.
    while !session.executes(&accepted, 1.0).await? {}
    let is_source = context.applied_state().settings.writer == Writer::Nobody;
    // Check in this order, because an open transaction may become a prepared one in between.
    reply.may_commit =
        is_source && session.has_open_writes(end).await? || session.has_prepared().await?;
    reply.disabled_events = session.disabled_events(false).await?;
    Ok(())
}

/// Skips the source transaction at which the applier is stuck, by committing an empty transaction
/// with its GTID. That commit waits for the Raft log like any other. The control loop then restarts
/// the applier.
async fn skip<N: Net, H: Host>(server: &Server<N, H>, gtid: &str) -> Result<(), Status> {
    let gtid: Gtid = gtid.parse().map_err(|_| invalid("the transaction to skip is not a valid GTID"))?;
    let skip = async {
        let mut session = server.session().await?;
        if session.gtid_executed().await?.contains(gtid) {
            return Ok(true);
        }
        let channel = session.channel_status().await?.unwrap_or_default();
        if !channel.is_stuck_at(gtid) {
            return Ok(false);
        }
        session.verify_semi_sync_source().await?;
        session.commit_empty(gtid).await?;
        Ok::<_, ServerError>(true)
    };
    match in_time("skipping a transaction", STEP_MAX, skip).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(Status::failed_precondition(format!(
            "replication from the source is not stuck at {gtid}: see `quorate status`"
        ))),
        Err(error) => Err(unavailable(error)),
    }
}
