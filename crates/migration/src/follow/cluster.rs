//! Controls a `quorate follow` side that is a Quorate cluster. Requests can be sent to any node,
//! and are carried out by the current primary.

use std::time::Duration;

use anyhow::{Context, anyhow};
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::admin;
use quorate_client::output::time::{now, to_unix_ms};
use quorate_mysqld::{ComparisonStep, ComparisonStepResult};
use quorate_types::{ClusterWriteMode, Gtid, GtidSet};
use quorate_wire::v1::admin_client::AdminClient;
use quorate_wire::v1::{FollowReply, FollowRequest, WriterChange};
use quorate_wire::writer_to_wire;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;
use tonic::transport::Channel;

use super::state::{
    GtidAndReplicationStatus, OpenTransactionCheckMode, PendingXaAndDisabledEvents,
    ReplicationStatus, SwitchoverGtidsAndDisabledEvents,
};

/// Timeout of one request. After it, the request is retried on the next node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to keep retrying, for example while the cluster has no primary.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Admin API client for a cluster that acts as source or follower. Tries the nodes in turn until
/// one responds.
pub(super) struct ClusterAdminClient {
    /// The addresses of the nodes. Requests go to the first; the list is rotated after a failure.
    nodes: Vec<NodeAddressArgs>,
    client: Option<AdminClient<Channel>>,
    /// Distinguishes this command's comparison steps from those of other commands.
    comparison_id: u64,
}

impl ClusterAdminClient {
    pub(super) fn new(nodes: Vec<NodeAddressArgs>) -> Self {
        assert!(
            !nodes.is_empty(),
            "a cluster needs at least one node address"
        );
        Self {
            nodes,
            client: None,
            comparison_id: (to_unix_ms(now()) << 22) ^ u64::from(std::process::id()),
        }
    }

    pub(super) async fn fetch_state(&mut self) -> anyhow::Result<GtidAndReplicationStatus> {
        let reply = self.fetch_status().await?;
        let active_source = reply.following.as_ref();
        // After the source has refused replication, `source` is empty but the error must still be
        // reported.
        let active_source =
            active_source.filter(|following| !following.source.is_empty() || reply.is_stuck);
        Ok(GtidAndReplicationStatus {
            executed: GtidSet::try_from_wire(&reply.accepted_gtid_set)?,
            accepts_writes: reply.following.is_none(),
            replication: active_source.map(|following| ReplicationStatus {
                is_receiving: reply.is_receiving,
                is_stuck: reply.is_stuck,
                error: following.trouble.clone(),
                is_applying: reply.is_applying,
                is_refused: following.source.is_empty(),
                source_uuid: reply.source_uuid.clone(),
            }),
        })
    }

    /// Changes who may write to the cluster: clients, an external source, or nobody. Returns once
    /// the primary's server has been reconfigured.
    pub(super) async fn set_writer(
        &mut self,
        writer: &ClusterWriteMode,
        handover: &SwitchoverGtidsAndDisabledEvents,
    ) -> anyhow::Result<()> {
        let change = WriterChange {
            after: self.fetch_status().await?.writer_changes,
            following: writer_to_wire(writer),
            needed_gtid_set: handover.required_gtids.to_wire().into(),
            disabled_events: handover.disabled_events.clone().unwrap_or_default(),
            lists_disabled_events: handover.disabled_events.is_some(),
        };
        self.request(FollowRequest {
            change: Some(change),
            ..FollowRequest::default()
        })
        .await
        .map(drop)
    }

    pub(super) async fn fetch_pending_work(
        &mut self,
        scope: OpenTransactionCheckMode,
    ) -> anyhow::Result<PendingXaAndDisabledEvents> {
        let request = FollowRequest {
            asks_server: true,
            ends_transactions: scope == OpenTransactionCheckMode::OpenAndKill,
            ..FollowRequest::default()
        };
        let reply = self.request(request).await?;
        Ok(PendingXaAndDisabledEvents {
            may_commit: reply.may_commit,
            disabled_events: reply.disabled_events,
            unknown_events: reply.unknown_events,
        })
    }

    pub(super) async fn skip(&mut self, gtid: Gtid) -> anyhow::Result<()> {
        let skip = Some(gtid.to_string());
        self.request(FollowRequest {
            skip,
            ..FollowRequest::default()
        })
        .await
        .map(drop)
    }

    /// Runs a comparison step on the primary. The step is sent once, and has no timeout.
    pub(super) async fn run_comparison_step(
        &mut self,
        step: &ComparisonStep,
    ) -> anyhow::Result<ComparisonStepResult> {
        let request = FollowRequest {
            by: Some(admin::requester()),
            comparison_step: Some(serde_json::to_string(step)?),
            comparison_id: self.comparison_id,
            ..FollowRequest::default()
        };
        let reply = self.request_once(request).await?;
        let reply = reply.map_err(|status| anyhow!("{}", status.message()))?;
        let result = reply.comparison_result.context(
            "a node runs an older Quorate version that cannot compare the data; upgrade the nodes",
        )?;
        Ok(serde_json::from_str(&result)?)
    }

    pub(super) async fn fetch_status(&mut self) -> anyhow::Result<FollowReply> {
        self.request(FollowRequest::default()).await
    }

    /// Sends `request`, retrying until a primary responds. This is safe because a request takes
    /// effect only once, however often it is sent.
    async fn request(&mut self, mut request: FollowRequest) -> anyhow::Result<FollowReply> {
        request.by = Some(admin::requester());
        let started_at = Instant::now();
        loop {
            let last_error =
                match timeout(REQUEST_TIMEOUT, self.request_once(request.clone())).await {
                    Ok(Ok(Ok(reply))) => return Ok(reply),
                    Ok(Ok(Err(status))) => match permanent_error(&self.nodes[0], &status) {
                        Some(error) => return Err(error),
                        None => admin::status_error(&self.nodes[0], &status),
                    },
                    Ok(Err(error)) => error,
                    Err(_) => anyhow!("request to {} timed out", self.nodes[0].addr),
                };
            if started_at.elapsed() > RETRY_TIMEOUT {
                return Err(last_error);
            }
            self.nodes.rotate_left(1);
            sleep(RETRY_DELAY).await;
        }
    }

    async fn request_once(
        &mut self,
        request: FollowRequest,
    ) -> anyhow::Result<Result<FollowReply, tonic::Status>> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => admin::connect(&self.nodes[0]).await?,
        };
        let reply = client.follow(request).await;
        self.client = reply.is_ok().then_some(client);
        Ok(reply.map(tonic::Response::into_inner))
    }
}

/// Returns the error for a response that a retry would not change.
fn permanent_error(node: &NodeAddressArgs, status: &tonic::Status) -> Option<anyhow::Error> {
    match status.code() {
        Code::FailedPrecondition | Code::Aborted => Some(anyhow!("{}", status.message())),
        Code::Unimplemented => Some(anyhow!(
            "a node runs an older Quorate version that does not support this request"
        )),
        Code::PermissionDenied | Code::InvalidArgument => Some(admin::status_error(node, status)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use quorate_net::Endpoint;

    use super::*;

    #[test]
    fn refusals_and_old_nodes_are_not_retried() {
        let node = NodeAddressArgs {
            addr: Endpoint::Tcp("db1:7013".to_owned()),
            certs: None,
        };
        let error = |code| {
            let status = tonic::Status::new(code, "the reason");
            permanent_error(&node, &status).map(|error| error.to_string())
        };
        assert_eq!(error(Code::Unavailable), None);
        assert!(error(Code::Unimplemented).is_some());
        for code in [
            Code::FailedPrecondition,
            Code::Aborted,
            Code::PermissionDenied,
        ] {
            assert!(error(code).unwrap().contains("the reason"), "{code:?}");
        }
    }
}
