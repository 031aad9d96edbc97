//! Admin requests to add, promote, place or remove a member. Any node accepts them and forwards them to
//! the Raft leader.

use std::time::Duration;

use quorate_types::{NodeId, Placement, Priority, error_chain};
use quorate_wire::v1::change_member_request::Change;
use quorate_wire::v1::{ChangeMemberReply, ChangeMemberRequest, OrderedBy};
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::api::admin::AdminService;
use crate::api::audit::describe_requester;
use crate::core::leader::membership::MemberChangeError;
use crate::core::leader::switchover::{
    RETRY_INTERVAL, SwitchoverError, choose_target, switch_over_for_removal,
};
use crate::core::leadership::{LeaderLookupError, require_apply_level};
use crate::feature_state::FeatureState;
use crate::rpc::{forwarding_error, invalid};

/// How long to wait for the new Raft leader to become known after a switchover.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Short, because a later request could reach the next primary.
const HOLD_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason why an admin request to change the membership was not carried out.
#[derive(Debug, thiserror::Error)]
enum MembershipRequestError {
    #[error(transparent)]
    LeaderLookup(#[from] LeaderLookupError),
    #[error(transparent)]
    Refused(#[from] MemberChangeError),
    #[error("no other node can take over as primary: {0}")]
    NoSuccessor(SwitchoverError),
    #[error("the node is the Raft leader, and the switchover to another node failed: {0}")]
    Switchover(SwitchoverError),
    #[error("no other node has become the Raft leader")]
    NoNewLeader,
}

impl AdminService {
    /// Performs a membership change if this node is the Raft leader, and otherwise forwards the
    /// request to the leader.
    pub(crate) async fn handle_member_change(
        &self,
        request: ChangeMemberRequest,
    ) -> Result<ChangeMemberReply, Status> {
        let change = request
            .change
            .clone()
            .ok_or_else(|| invalid("the request has no membership change"))?;
        match self.remote_leader() {
            Ok(None) => {}
            Ok(Some(mut leader)) => {
                return Ok(leader
                    .change_member(request)
                    .await
                    .map_err(forwarding_error)?
                    .into_inner());
            }
            Err(error) => return Ok(self.member_change_reply(Err(error.into()))),
        }
        let (node, description, result) = match change {
            Change::Add(add) => {
                let node = NodeId(add.node);
                let added = self
                    .membership
                    .add(node, add.address, add.gate_address, add.votes);
                (node, format!("add node {node}"), added.await)
            }
            Change::Promote(node) => {
                let node = NodeId(node);
                let promoted = self.membership.promote(node).await;
                (node, format!("promote node {node} to voter"), promoted)
            }
            Change::Remove(node) => {
                let node = NodeId(node);
                let removed = self.membership.remove(node).await;
                (node, format!("remove node {node}"), removed)
            }
            Change::Place(place) => {
                let node = NodeId(place.node);
                let priority = place
                    .priority
                    .map(Priority::try_from)
                    .transpose()
                    .map_err(invalid)?;
                let placed = self
                    .membership
                    .place(node, priority, place.is_drained)
                    .await;
                let (description, result) = describe_placement(node, priority, place.is_drained);
                (node, description, placed.map(|()| result))
            }
            Change::HoldsPrimary(holds) => return Ok(self.set_hold(holds, request.by.as_ref())),
        };
        if matches!(result, Err(MemberChangeError::IsLeader(_))) {
            return self.switch_over_and_forward(request).await;
        }
        if result.is_ok() {
            let requester = describe_requester(request.by.as_ref());
            let recent = &self.context.recent;
            recent.record_admin_request(node, &description, requester);
        }
        Ok(self.member_change_reply(result.map_err(Into::into)))
    }

    fn set_hold(&self, holds: bool, by: Option<&OrderedBy>) -> ChangeMemberReply {
        let (node, epoch) = (
            self.context.node(),
            self.context.led_epoch().filter(|_| holds),
        );
        FeatureState::of(&self.context)
            .held_epoch
            .send_replace(epoch);
        if holds {
            // The history has the switchover that this belongs to.
            return self.member_change_reply(Ok(format!("the primary is held on node {node}")));
        }
        let description = format!("lift the hold on node {node}");
        self.context
            .recent
            .record_admin_request(node, &description, describe_requester(by));
        self.member_change_reply(Ok(
            "priorities decide again where the primary runs".to_owned()
        ))
    }

    /// Keeps the primary on the node that an operator has just switched over to. Returns false if that is not confirmed.
    pub(crate) async fn hold_primary(&self) -> bool {
        // Priorities cannot be set until then.
        if require_apply_level(&self.context.members(), Placement::APPLY_LEVEL).is_err() {
            return true;
        }
        let request = ChangeMemberRequest {
            change: Some(Change::HoldsPrimary(true)),
            by: None,
        };
        let hold = async {
            while !self
                .handle_member_change(request.clone())
                .await
                .is_ok_and(|reply| reply.accepted)
            {
                sleep(RETRY_INTERVAL).await;
            }
        };
        timeout(HOLD_TIMEOUT, hold).await.is_ok()
    }

    /// Handles a request to remove the Raft leader itself: switches over to another node, then
    /// forwards the request to that node.
    async fn switch_over_and_forward(
        &self,
        request: ChangeMemberRequest,
    ) -> Result<ChangeMemberReply, Status> {
        let to = match choose_target(&self.context.cluster_view(), &self.context.members(), None) {
            Ok(to) => to,
            Err(error) => {
                return Ok(
                    self.member_change_reply(Err(MembershipRequestError::NoSuccessor(error)))
                );
            }
        };
        if let Err(error) = switch_over_for_removal(&self.context, to).await {
            return Ok(self.member_change_reply(Err(MembershipRequestError::Switchover(error))));
        }
        let (local_node, mut view) = (self.context.node(), self.context.raft.view());
        let new_leader = view.wait_for(|view| {
            let leader = view.leader.map(|leader| leader.node);
            leader.is_some_and(|leader| leader != local_node)
        });
        let _ = timeout(NEW_LEADER_TIMEOUT, new_leader).await;
        match self.remote_leader() {
            Ok(Some(mut leader)) => Ok(leader
                .change_member(request)
                .await
                .map_err(forwarding_error)?
                .into_inner()),
            Ok(None) => Ok(self.member_change_reply(Err(MembershipRequestError::NoNewLeader))),
            Err(error) => Ok(self.member_change_reply(Err(error.into()))),
        }
    }

    fn member_change_reply(
        &self,
        result: Result<String, MembershipRequestError>,
    ) -> ChangeMemberReply {
        ChangeMemberReply {
            accepted: result.is_ok(),
            text: result.unwrap_or_else(|error| error_chain(&error)),
            leader: self.leader_hint(),
        }
    }
}

/// Returns the texts for the history and for the reply.
fn describe_placement(
    node: NodeId,
    priority: Option<Priority>,
    is_drained: Option<bool>,
) -> (String, String) {
    let priority = priority.map(|priority| {
        (
            format!("set the priority of node {node} to {priority}"),
            format!("node {node} has priority {priority}"),
        )
    });
    let drain = is_drained.map(|is_drained| match is_drained {
        true => (
            format!("drain node {node}"),
            format!("node {node} is drained"),
        ),
        false => (
            format!("undrain node {node}"),
            format!("node {node} is back in service"),
        ),
    });
    let (requests, results): (Vec<_>, Vec<_>) = priority.into_iter().chain(drain).unzip();
    (requests.join(", "), results.join(", "))
}
