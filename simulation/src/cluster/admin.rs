//! Admin requests that a simulated operator sends: switchovers and membership changes.

use std::time::Duration;

use quorate_node::AdminConnection;
use quorate_types::{NodeId, Standing};
use quorate_wire::v1::change_member_request::Change;
use quorate_wire::v1::{
    AddMember, ChangeMemberRequest, PlaceMember, SwitchoverRequest, VerifyRequest,
};

use super::Cluster;
use crate::network::{MachineNet, address};
use crate::node::{GATE_PORT, GRPC_PORT};
use crate::world::SharedSimulationState;

/// Time after which the simulated operator abandons an admin request.
const ADMIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum interval between two membership changes for the same node.
const RETRY_INTERVAL: Duration = Duration::from_millis(700);

impl Cluster {
    /// Sends an admin request to a node in the background, and records the response in the trace.
    fn send_admin_request<F>(
        &mut self,
        to: NodeId,
        description: String,
        send: impl FnOnce(SharedSimulationState, AdminConnection) -> F + 'static,
    ) where
        F: Future<Output = String> + 'static,
    {
        self.record(&format!("ADMIN {description}"));
        let world = self.world.clone();
        let number = world.with(|state| {
            state.pending_requests += 1;
            state.trace.len()
        });
        let host = format!("operator{number}");
        self.spawn_near(to, &host, async move {
            let endpoint = quorate_net::Endpoint::Tcp(address(to, GRPC_PORT));
            let client = quorate_node::admin_client(&MachineNet::new(to), None, to, &endpoint);
            let response = send(world.clone(), client);
            let text = tokio::time::timeout(ADMIN_REQUEST_TIMEOUT, response).await;
            let text = text.unwrap_or_else(|_| "timed out".to_owned());
            world.trace(&format!("{description}: {text}"));
            world.with(|state| state.pending_requests -= 1);
        });
    }

    /// Requests a switchover to node `to`, without waiting for the result. Does nothing if there is
    /// no primary.
    pub fn switch_over(&mut self, to: NodeId) {
        let Some(from) = self.primary() else { return };
        let description = format!("switch over from n{from} to n{to}");
        self.send_admin_request(from, description, move |_, mut client| async move {
            let request = SwitchoverRequest {
                to: Some(to.0),
                by: None,
            };
            match client.switchover(request).await {
                Ok(reply) => format!("{:?}", reply.into_inner().accepted),
                Err(status) => status.message().to_owned(),
            }
        });
    }

    /// Sends node `through` a request to compare all tables, without waiting for the result.
    pub(crate) fn verify(&mut self, through: NodeId) {
        self.send_admin_request(
            through,
            format!("n{through}: verify"),
            |_, mut client| async move {
                let mut results = Vec::new();
                if let Ok(mut replies) = client.verify(VerifyRequest {}).await {
                    while let Ok(Some(reply)) = replies.get_mut().message().await {
                        results.push(reply.wrong);
                    }
                }
                results.join("; ")
            },
        );
    }

    fn change_members(&mut self, through: NodeId, description: String, change: Change) {
        let is_membership = !matches!(change, Change::Place(_) | Change::HoldsPrimary(_));
        self.send_admin_request(through, description, move |world, mut client| async move {
            let request = ChangeMemberRequest {
                change: Some(change),
                by: None,
            };
            match client.change_member(request).await {
                Ok(reply) => {
                    let reply = reply.into_inner();
                    world.with(|state| {
                        state.membership_changes += u64::from(reply.accepted && is_membership)
                    });
                    reply.text
                }
                Err(status) => status.message().to_owned(),
            }
        });
    }

    /// Sends node `through` a request to remove `node` from the cluster, without waiting for the
    /// result.
    pub fn remove_member(&mut self, through: NodeId, node: NodeId) {
        let description = format!("n{through}: remove n{node}");
        self.change_members(through, description, Change::Remove(node.0));
    }

    /// Sends node `through` a request to add `node` as a learner, without waiting for the result.
    pub fn add_member(&mut self, through: NodeId, node: NodeId) {
        let add = AddMember {
            node: node.0,
            address: address(node, GRPC_PORT),
            gate_address: address(node, GATE_PORT),
            votes: false,
        };
        let description = format!("n{through}: add n{node}");
        self.change_members(through, description, Change::Add(add));
    }

    /// Sends node `through` a request to promote the learner `node` to a voter, without waiting for
    /// the result.
    pub fn promote_member(&mut self, through: NodeId, node: NodeId) {
        let description = format!("n{through}: promote n{node}");
        self.change_members(through, description, Change::Promote(node.0));
    }

    /// Asks the primary to change the placement of `node`, without waiting for the result. Does nothing if there is no primary.
    pub fn place_member(&mut self, node: NodeId, priority: Option<u32>, is_drained: Option<bool>) {
        let Some(through) = self.primary() else {
            return;
        };
        let place = PlaceMember {
            node: node.0,
            priority,
            is_drained,
        };
        self.change_members(
            through,
            format!("n{through}: {place:?}"),
            Change::Place(place),
        );
    }

    /// Lifts the hold that a switchover has put on the primary, without waiting for the result.
    pub fn lift_hold(&mut self) {
        let Some(through) = self.primary() else {
            return;
        };
        self.change_members(
            through,
            format!("n{through}: lift the hold"),
            Change::HoldsPrimary(false),
        );
    }

    /// Takes the next step to make every node a voter again: adds removed members back, and
    /// promotes learners. Returns whether all nodes are voters. Call it repeatedly while advancing
    /// time.
    pub fn restore_members(&mut self) -> bool {
        for node in self.nodes() {
            let standing = self.standing(node);
            let now = self.elapsed();
            let sent_recently = self
                .last_member_change
                .get(&node)
                .is_some_and(|at| now < *at + RETRY_INTERVAL);
            let Some(through) = self.primary().filter(|_| !sent_recently) else {
                continue;
            };
            match standing {
                Some(Standing::Removed) => self.add_member(through, node),
                Some(Standing::Learner) => self.promote_member(through, node),
                Some(Standing::Voter) | None => continue,
            }
            self.last_member_change.insert(node, now);
        }
        self.all_vote()
    }
}
