//! Admin requests to add, promote or remove a member. Any node accepts them and forwards them to
//! the Raft leader.

use std::time::Duration;

use quorate_types::{NodeId, chain};
use quorate_wire::v1::change_member_request::Change;
use quorate_wire::v1::{ChangeMemberReply, ChangeMemberRequest};
use tokio::time::timeout;
use tonic::Status;

use crate::api::admin::AdminService;
use crate::api::orders::who;
use crate::leader::membership::Refused;
use crate::leader::switchover::{choose, switch};
use crate::rpc::invalid;

/// How long to wait for the new Raft leader to become known after a switchover.
const HANDED_OVER_MAX: Duration = Duration::from_secs(10);

impl AdminService {
    /// Performs a membership change if this node is the Raft leader, and otherwise forwards the
    /// request to the leader.
    pub(crate) async fn change(
        &self,
        request: ChangeMemberRequest,
    ) -> Result<ChangeMemberReply, Status> {
        let change = request.change.clone().ok_or_else(|| invalid("the request has no membership change"))?;
        match self.leads_elsewhere() {
            Ok(None) => {}
            Ok(Some(mut leader)) => return Ok(leader.change_member(request).await?.into_inner()),
            Err(why) => return Ok(self.reply(Err(why))),
        }
        let (node, what, done) = match change {
            Change::Add(add) => {
                let node = NodeId(add.node);
                let added = self.membership.add(node, add.address, add.gate_address);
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
        };
        if matches!(done, Err(Refused::Leads(_))) {
            return self.hand_over_and_pass_on(request).await;
        }
        if done.is_ok() {
            let (recent, by) = (&self.context.recent, who(request.by.as_ref()));
            recent.note_order(node, format!("admin request: {what}"), by);
        }
        Ok(self.reply(done.map_err(|refused| chain(&refused))))
    }

    /// Handles a request to remove the Raft leader itself: switches over to another node, then
    /// forwards the request to that node.
    async fn hand_over_and_pass_on(
        &self,
        request: ChangeMemberRequest,
    ) -> Result<ChangeMemberReply, Status> {
        let to = match choose(&self.context.cluster_view(), &self.context.members(), None) {
            Ok(to) => to,
            Err(why) => return Ok(self.reply(Err(format!("no other node can take over as primary: {why}")))),
        };
        if let Err(why) = switch(&self.context, to).await {
            let why = format!("the node is the Raft leader, and the switchover to another node \
                 failed: {why}");
            return Ok(self.reply(Err(why)));
        }
        let (own, mut view) = (self.context.node(), self.context.consensus.view());
        let another = view.wait_for(|view| {
            let leader = view.leader.map(|leader| leader.node);
            leader.is_some_and(|leader| leader != own)
        });
        let _ = timeout(HANDED_OVER_MAX, another).await;
        match self.leads_elsewhere() {
            Ok(Some(mut leader)) => Ok(leader.change_member(request).await?.into_inner()),
            Ok(None) => Ok(self.reply(Err("no other node has become the Raft leader".to_owned()))),
            Err(why) => Ok(self.reply(Err(why))),
        }
    }

    fn reply(&self, done: Result<String, String>) -> ChangeMemberReply {
        ChangeMemberReply {
            accepted: done.is_ok(),
            text: done.unwrap_or_else(|why| why),
            leader: self.hint(),
        }
    }
}
