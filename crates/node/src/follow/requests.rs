//! Handles `quorate follow` requests: status queries, changes of the writer, and skipping a
//! transaction. Nodes other than the primary forward them to the primary.

use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::Consensus;
use quorate_mysqld::EventHistory;
use quorate_mysqld::ExternalSourceChannelStatus;
use quorate_types::{ClusterWriteMode, FollowStatus, Gtid, GtidSet};
use quorate_wire::v1::{FollowReply, FollowRequest, WriterChange};
use quorate_wire::writer_from_wire;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tonic::Status;

use super::comparison::{ComparisonRunner, open_current_session};
use crate::core::context::NodeContext;
use crate::core::event_record::current_history;
use crate::core::leadership::{LEADER_STEP_TIMEOUT, LeaderHandle};
use crate::core::server::ServerHandle;
use crate::core::server::connector::{ServerAccessError, with_timeout};
use crate::rpc::{invalid, unavailable};

/// Timeout for a change of the writer. It is long because a replication channel stops only after
/// its open transactions have finished.
const WRITER_CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// A request to change who writes to the cluster, with a channel for the result. See
/// [`WriterChange`] for the meaning of the fields.
#[derive(Debug)]
pub(super) struct ClusterWriterChangeRequest {
    pub(super) after: u64,
    pub(super) writer: ClusterWriteMode,
    pub(super) required: GtidSet,
    pub(super) disabled_events: Option<Vec<String>>,
    pub(super) result_tx: oneshot::Sender<Result<(), Status>>,
}

/// The state of replication from the external source, as last observed by the primary.
#[derive(Clone, Debug)]
pub(super) struct ExternalReplicationState {
    /// The number of writer changes at the time of the observation, which identifies the writer
    /// that it applies to.
    pub(super) writer_changes: u64,
    pub(super) view: FollowStatus,
    pub(super) channel: ExternalSourceChannelStatus,
    pub(super) source_executed: Option<GtidSet>,
}

/// Handles `quorate follow` requests.
pub(crate) struct FollowHandler {
    pub(super) context: Arc<NodeContext>,
    pub(super) consensus: Consensus,
    pub(super) server: Arc<dyn ServerHandle>,
    pub(super) request_tx: mpsc::Sender<ClusterWriterChangeRequest>,
    pub(super) observation: watch::Receiver<Option<ExternalReplicationState>>,
    pub(super) comparison: ComparisonRunner,
}

impl FollowHandler {
    /// Reports or changes who writes to the cluster (clients, an external source or nobody), or
    /// forwards the request to the primary.
    pub(crate) async fn handle(&self, request: FollowRequest) -> Result<FollowReply, Status> {
        let (context, server) = (&self.context, &*self.server);
        let no_primary = || Status::unavailable("the cluster currently has no primary");
        let primary = context.applied_state().primary.ok_or_else(no_primary)?;
        if primary != context.node() {
            let client = context
                .clients
                .admin(primary)
                .filter(|_| !request.passed_on);
            let request = FollowRequest {
                passed_on: true,
                ..request
            };
            let reply = client.ok_or_else(no_primary)?.follow(request).await?;
            return Ok(reply.into_inner());
        }
        if let Some(change) = request.change {
            change_writer(&self.request_tx, change).await?;
        }
        if let Some(gtid) = &request.skip {
            skip_transaction(server, gtid).await?;
        }
        let mut comparison_result = None;
        if let Some(step) = &request.comparison_step {
            let result = self
                .comparison
                .run(context, server, request.comparison_id, step);
            comparison_result = Some(result.await?);
        }
        // This confirms that the node is still the leader, and so was during a comparison step.
        let mut reply = build_reply(context, &self.consensus, &self.observation).await?;
        reply.comparison_result = comparison_result;
        let is_closed = server
            .watch_write_state()
            .borrow()
            .is_closed_for_other_writer();
        if reply.following.is_none() && is_closed {
            return Err(Status::unavailable(
                "the primary does not accept writes yet: see the log of its node",
            ));
        }
        if request.asks_server {
            let pending = query_server(context, server, request.ends_transactions, &mut reply);
            let result = with_timeout("querying mysqld", LEADER_STEP_TIMEOUT, pending).await;
            result.map_err(unavailable)?;
        }
        Ok(reply)
    }
}

/// Passes a change of the writer to the control loop, and waits until mysqld is configured for it.
async fn change_writer(
    request_tx: &mpsc::Sender<ClusterWriterChangeRequest>,
    change: WriterChange,
) -> Result<(), Status> {
    let required = GtidSet::try_from_wire(&change.needed_gtid_set);
    let (answer, result_rx) = oneshot::channel();
    let request = ClusterWriterChangeRequest {
        after: change.after,
        writer: writer_from_wire(change.following),
        required: required.map_err(invalid)?,
        disabled_events: change
            .lists_disabled_events
            .then_some(change.disabled_events),
        result_tx: answer,
    };
    let pending = async {
        request_tx.send(request).await.ok()?;
        result_rx.await.ok()
    };
    let answer = timeout(WRITER_CHANGE_TIMEOUT, pending).await.ok().flatten();
    answer.unwrap_or_else(|| {
        Err(Status::unavailable(
            "the request was not completed: the primary \
         changed or is busy",
        ))
    })
}

async fn build_reply(
    context: &NodeContext,
    consensus: &Consensus,
    observation: &watch::Receiver<Option<ExternalReplicationState>>,
) -> Result<FollowReply, Status> {
    // Confirm leadership first: a partitioned primary would report stale state.
    let leadership = LeaderHandle::obtain(consensus, LEADER_STEP_TIMEOUT).await;
    leadership.map_err(unavailable)?;
    let state = context.applied_state();
    let mut reply = FollowReply {
        cluster_id: context.cluster.0,
        nodes: state.members.keys().map(|node| node.0).collect(),
        writer_changes: state.settings.writer_changes,
        accepted_gtid_set: state.accepted.to_wire().into(),
        received_gtid_set: GtidSet::new().to_wire().into(),
        ..FollowReply::default()
    };
    if state.settings.writer == ClusterWriteMode::Clients {
        return Ok(reply);
    }
    let observation = observation.borrow().clone();
    let observation =
        observation.filter(|observation| observation.writer_changes == reply.writer_changes);
    let observation = observation.ok_or_else(|| Status::unavailable("the primary is not ready"))?;
    reply.following = Some(observation.view.into());
    reply.received_gtid_set = observation.channel.received.to_wire().into();
    reply.source_gtid_set = observation.source_executed.map(|set| set.to_wire().into());
    reply.is_stuck = observation.channel.is_stuck()
        || matches!(state.settings.writer, ClusterWriteMode::Halted(_));
    reply.is_applying = observation.channel.applying;
    reply.source_uuid = observation.channel.source_uuid;
    reply.is_receiving = observation.channel.receiving;
    Ok(reply)
}

/// Adds to `reply` whether mysqld has transactions that may still commit, and which scheduled
/// events are disabled. With `kill_writers`, sessions with uncommitted writes are killed if client writes
/// have been stopped.
async fn query_server(
    context: &NodeContext,
    server: &dyn ServerHandle,
    kill_writers: bool,
    reply: &mut FollowReply,
) -> Result<(), ServerAccessError> {
    let mut session = open_current_session(context, server).await?;
    let is_source = context.applied_state().settings.writer == ClusterWriteMode::Nobody;
    // Check in this order, because an open transaction may become a prepared one in between.
    reply.may_commit = is_source && session.has_open_writes(kill_writers).await?
        || session.has_prepared_xa().await?;
    let events = session.scheduled_events().await?;
    // A primary that was promoted while writes were stopped has not taken the events over.
    let history = match events.iter().any(|event| event.is_replicated) {
        true => current_history(context).await.unwrap_or_default().0,
        false => EventHistory::default(),
    };
    for event in &events {
        let runs = match event.is_replicated {
            true => history.would_run(event, context.clock.wall_ms() / 1000),
            false => Some(event.is_enabled),
        };
        reply
            .disabled_events
            .extend((runs != Some(true)).then(|| event.quoted_name()));
        reply
            .unknown_events
            .extend(runs.is_none().then(|| event.quoted_name()));
    }
    Ok(())
}

/// Skips the source transaction at which the applier is stuck, by committing an empty transaction
/// with its GTID. That commit waits for the Raft log like any other. The control loop then restarts
/// the applier.
async fn skip_transaction(server: &dyn ServerHandle, gtid: &str) -> Result<(), Status> {
    let gtid: Gtid = gtid
        .parse()
        .map_err(|_| invalid("the transaction to skip is not a valid GTID"))?;
    let skip = async {
        let mut session = server.open_session().await?;
        if session.gtid_executed().await?.contains(gtid) {
            return Ok(true);
        }
        let channel = session.source_channel_status().await?.unwrap_or_default();
        if !channel.is_stuck_at(gtid) {
            return Ok(false);
        }
        session.verify_semi_sync_source().await?;
        session.commit_empty_with_gtid(gtid).await?;
        Ok::<_, ServerAccessError>(true)
    };
    match with_timeout("skipping a transaction", LEADER_STEP_TIMEOUT, skip).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(Status::failed_precondition(format!(
            "replication from the source is not stuck at {gtid}: see `quorate status`"
        ))),
        Err(error) => Err(unavailable(error)),
    }
}
