//! Reads and changes the members of a cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_types::{Member, Members, NodeId, Placement};
use quorate_wire::v1::change_member_request::Change;
use quorate_wire::v1::{ChangeMemberRequest, MembersRequest};

use crate::cluster::address::NodeAddressArgs;
use crate::cluster::admin;

/// Timeout of a membership change. A change takes several Raft commits, and removing the primary
/// also takes a switchover.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn fetch_members(at: &NodeAddressArgs) -> anyhow::Result<BTreeMap<NodeId, Member>> {
    let reply = admin::call(at, async |client| client.members(MembersRequest {}).await).await?;
    let members: Result<_, _> = reply.members.into_iter().map(TryInto::try_into).collect();
    members.with_context(|| format!("failed to parse the response from {}", at.addr))
}

/// Fails unless every member knows priorities, drains and reporting replicas.
pub fn require_placement(members: &Members) -> anyhow::Result<()> {
    let older = members
        .iter()
        .find(|(_, member)| !member.supports(Placement::APPLY_LEVEL));
    match older {
        Some((node, _)) => bail!("node {node} runs an older version of Quorate; upgrade it first"),
        None => Ok(()),
    }
}

/// Requests a change, and returns the leader's description of it.
pub async fn change_members(at: &NodeAddressArgs, change: Change) -> anyhow::Result<String> {
    let request = ChangeMemberRequest {
        change: Some(change),
        by: Some(admin::requester()),
    };
    let call = admin::call(at, async |client| client.change_member(request).await);
    let timeout_secs = CHANGE_TIMEOUT.as_secs();
    let reply = tokio::time::timeout(CHANGE_TIMEOUT, call)
        .await
        .with_context(|| {
            format!(
                "{} did not respond within {timeout_secs} s; the change may have been applied, so check \
                 `quorate members list`",
                at.addr
            )
        })??;
    if !reply.accepted {
        bail!("refused: {}", reply.text);
    }
    Ok(reply.text)
}
